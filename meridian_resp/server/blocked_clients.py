"""Clients whose command waits until a key has elements.

The keyspace adds awaited keys that have changed to `Keyspace.ready`. After each command, dispatch
serves them: keys in the order in which they became ready, the clients of a key in order of
arrival. Serving a client runs its command again, so there is a single implementation of each
command. A BLMOVE that is served in this way can make further keys ready.

Invariant: `Database.awaited` has exactly the keys that have a queue here.
"""

import heapq
import itertools
import weakref
from collections import Counter, OrderedDict
from collections.abc import Callable, Hashable
from typing import TYPE_CHECKING, Final

import attrs

from meridian_resp.commands.consistency import at_level
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.session.outcomes import with_timeout
from storage import StorageError

if TYPE_CHECKING:
    from meridian_resp.keyspace.database import Database
    from meridian_resp.keyspace.keyspace import Keyspace
    from meridian_resp.session.outcomes import WaitForKeys
    from meridian_resp.session.registry import CommandSpec
    from meridian_resp.session.runnable import Runnable
    from meridian_resp.session.session import Session

#: Outdated deadlines are removed when there are more than this, and they are the majority.
_STALE_DEADLINES_MAX: Final = 1000


@attrs.frozen(eq=False)
class BlockedCommand:
    """A command that waits for keys, with its consistency level.

    It runs again here with `arguments`, and at another leader with `restart_arguments`. SLOWLOG
    shows `given_arguments`, which still have the `$` of XREAD.
    """

    session: Session
    runnable: Runnable
    given_arguments: list[bytes]
    arguments: list[bytes]
    restart_arguments: list[bytes]
    level: str
    database: Database
    wait: WaitForKeys

    def remainder(self, now_ms: int) -> list[bytes]:
        """Returns the arguments for a restart, with the remaining timeout and the same level."""
        arguments = self.restart_arguments
        if self.wait.until_ms:
            left_s = (self.wait.until_ms - now_ms) / 1000
            arguments = with_timeout(self.runnable.spec, arguments, left_s)
        return at_level(self.level, arguments)


class BlockedClients:
    """All blocked clients of a node."""

    def __init__(self, keyspace: Keyspace) -> None:
        self._keyspace = keyspace
        self._commands: dict[Session, BlockedCommand] = {}
        #: In order of arrival. Repeatedly removing the first entry of a plain dict would become
        #: slower each time.
        self._queues: dict[tuple[Database, bytes], OrderedDict[BlockedCommand, None]] = {}
        #: How many commands of each queue have `WaitForKeys.needs_keys`.
        self._needing: Counter[tuple[Database, bytes]] = Counter()
        #: (Unix ms, number of the wait, command), a heap. An entry outlives its wait, and must not
        #: keep the session and its buffers in memory.
        self._deadlines: list[tuple[int, int, weakref.ref[BlockedCommand]]] = []
        self._numbers = itertools.count()

    def add(self, command: BlockedCommand) -> None:
        """Adds the command of a session that is not blocked yet."""
        session, database, wait = command.session, command.database, command.wait
        self._commands[session] = command
        for key in wait.keys:
            database.awaited.add(key)
            self._queues.setdefault((database, key), OrderedDict())[command] = None
        if wait.needs_keys:
            self._needing.update({(database, key) for key in wait.keys})
        if wait.until_ms:
            entry = wait.until_ms, next(self._numbers), weakref.ref(command)
            heapq.heappush(self._deadlines, entry)
            if len(self._deadlines) > 2 * len(self._commands) + _STALE_DEADLINES_MAX:
                self._deadlines = [one for one in self._deadlines if one[2]() is not None]
                heapq.heapify(self._deadlines)

    def find(self, session: Session) -> tuple[CommandSpec, list[bytes]] | None:
        """Returns the blocked command of a session, with its arguments."""
        command = self._commands.get(session)
        return None if command is None else (command.runnable.spec, command.arguments)

    def is_waiting(self, command: BlockedCommand) -> bool:
        return self._commands.get(command.session) is command

    def remove(self, session: Session) -> BlockedCommand | None:
        """Removes the command of a session; returns it, or None if there is none."""
        command = self._commands.pop(session, None)
        if command is not None:
            for key in set(command.wait.keys):
                place = command.database, key
                queue = self._queues[place]
                del queue[command]
                if command.wait.needs_keys:
                    self._needing[place] -= 1
                if not queue:
                    del self._queues[place], self._needing[place]
                    command.database.awaited.remove(key)
        return command

    def take_orphans(self) -> list[BlockedCommand]:
        """Removes and returns the commands whose databases no longer exist."""
        existing = set(self._keyspace.state.all_databases)
        orphans = [one for one in self._commands.values() if one.database not in existing]
        for command in orphans:
            self.remove(command.session)
        return orphans

    def take_due(self, now_ms: int) -> list[BlockedCommand]:
        """Removes and returns the commands whose timeout has passed."""
        due = []
        deadlines = self._deadlines
        while deadlines and deadlines[0][0] <= now_ms:
            command = heapq.heappop(deadlines)[2]()
            if command is not None and self.is_waiting(command):
                self.remove(command.session)
                due.append(command)
        return due

    def has_due(self, by_ms: int) -> bool:
        """Returns whether a command times out by this time."""
        return bool(self._deadlines) and self._deadlines[0][0] <= by_ms

    def serve(self, run_again: Callable[[BlockedCommand], bool]) -> None:
        """Runs the commands that wait for ready keys, until no key is ready.

        `run_again` returns False if the command must still wait; it then keeps its place in the
        queue.
        """
        ready = self._keyspace.ready
        while ready:
            place, _ = ready.popitem(last=False)
            if place in self._queues:
                self._serve_key(place, run_again)

    def _serve_key(
        self, place: tuple[Database, bytes], run_again: Callable[[BlockedCommand], bool]
    ) -> None:
        queue = self._queues[place]
        kept, kind = [], _kind_at(*place)
        unanswered: set[Hashable] = set()
        for _ in range(len(queue)):
            if kind == Kind.ABSENT and not self._needing[place]:
                break
            command = next(iter(queue))
            wait = command.wait
            if (kind in (wait.kind, None) or wait.needs_keys) and wait.question not in unanswered:
                is_served = run_again(command)
                kind = _kind_at(*place)
                if is_served:
                    self.remove(command.session)
                    continue
                if wait.question is not None:
                    unanswered.add(wait.question)
            queue.move_to_end(command)
            kept.append(command)
        for command in reversed(kept):
            queue.move_to_end(command, last=False)


def _kind_at(database: Database, key: bytes) -> int | None:
    """Returns the type of a key; None after a read error, so that the commands run and fail."""
    try:
        live = database.peek(key)
    except StorageError:
        return None
    return Kind.STRING if isinstance(live, bytes) else live.kind
