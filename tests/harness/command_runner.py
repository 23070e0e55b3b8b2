"""Runs commands on a keyspace in memory, without a server: one call, one encoded reply.

The runner does what dispatch does for the plain case: it looks the command up, checks its arity,
calls the handler, applies the effects and commits a tick per command (or leaves the tick open
with `commits=False`). MULTI queues as in the server. Time stands still until a test moves it.
"""

import copy
import functools
import random
from typing import cast

from meridian_resp.commands.transactions import give_up
from meridian_resp.config.settings import Settings
from meridian_resp.errors import CommandError, wrong_arguments
from meridian_resp.keyspace.jobs import NotInMemory, finish
from meridian_resp.keyspace.keyspace import Keyspace
from meridian_resp.protocol.replies import QUEUED, array, encode, error
from meridian_resp.server.command_table import build_table
from meridian_resp.session.context import Context, ServerPort
from meridian_resp.session.handlers import Command
from meridian_resp.session.notifications import Notifications
from meridian_resp.session.outcomes import Later, Slices, run_to_end
from meridian_resp.session.registry import CommandSpec, CommandTable
from meridian_resp.session.session import NoSocket, Session
from meridian_resp.types import collection_classes
from tests.harness.memory_store import MemoryStore

#: 2023-11-14, a round number of milliseconds.
START_MS = 1_700_000_000_000
EXECUTED_AT_ONCE = frozenset({"exec", "discard", "multi", "watch"})


class NoScripts:
    """A fake script runner that never has a running script."""

    is_running = False

    def abandon(self) -> None: ...

    def source_bytes(self) -> int:
        return 0


class RunnerServer:
    """The part of the server that data commands ask for."""

    def __init__(self, runner: CommandRunner) -> None:
        self.runner = runner
        self.cluster = None
        self.is_in_transaction = False
        self.scripts = NoScripts()
        self.notifications = Notifications(runner)
        #: Sessions whose state changed, in order.
        self.changed: list[Session] = []

    def change_state(self, session: Session) -> None:
        """Records the session."""
        self.changed.append(session)

    def keep_alive(self) -> None: ...

    def execute_queued(self, session: Session) -> bytes:
        """Run the queue as the server does."""
        queue, session.queue = session.queue or [], None
        return array([self.runner.call(session, spec, arguments) for spec, arguments in queue])


class NoOutlet:
    """Sends nothing; tests read the replies directly."""

    def end_tick(self, session: Session, wait_offset: int | None) -> None: ...


class CommandRunner(Context):
    """Has a keyspace and any number of sessions. Handlers get the runner as their context."""

    def __init__(
        self,
        store: MemoryStore | None = None,
        *,
        settings: Settings | None = None,
        databases: int = 16,
        cache_bytes_max: int = 1 << 30,
        table: CommandTable[Command] | None = None,
        now_ms: int = START_MS,
    ) -> None:
        self.store = store or MemoryStore()
        settings = settings or Settings()
        keyspace = Keyspace(
            self.store,
            collection_classes(),
            databases=databases,
            cache_bytes_max=cache_bytes_max,
        )
        keyspace.open(now_ms)
        keyspace.key_bytes_max = settings.key_size_max_bytes
        self.recorder = RunnerServer(self)
        server = cast(ServerPort, self.recorder)
        super().__init__(keyspace, settings, table or command_table(), server, random.Random(1))
        self.now_ms = now_ms
        self.commits = True
        self.session = self.new_session()
        self.database = self.session.database

    def new_session(self) -> Session:
        """Another client, in database 0."""
        session = Session(
            1,
            NoSocket(),
            None,  # type: ignore[arg-type] # nothing is ever parsed
            self.keyspace.databases[0],
            NoOutlet(),
            address="127.0.0.1:1",
            local_address="127.0.0.1:2",
            is_unix=False,
            now_s=self.now_ms / 1000,
        )
        session.is_authenticated = True
        return session

    def pass_ms(self, duration_ms: int) -> None:
        """Advances the clock and begins a new tick."""
        self.now_ms += duration_ms
        self.keyspace.set_time(self.now_ms)

    def run(self, *arguments: bytes | str | int, session: Session | None = None) -> bytes:
        """Runs a command; returns its encoded reply. A single string is split into words."""
        if len(arguments) == 1 and isinstance(arguments[0], str):
            words = [word.encode() for word in arguments[0].split()]
        else:
            words = [item if isinstance(item, bytes) else str(item).encode() for item in arguments]
        return self._run(session or self.session, words)

    def _run(self, session: Session, words: list[bytes]) -> bytes:
        spec = self.commands.find(words[0])
        assert spec is not None, f"unknown command {words[0]!r}"
        if spec.subcommands and len(words) > 1:
            spec = self.commands.find_subcommand(spec, words[1]) or spec
        if not spec.accepts(len(words)):
            if spec.name == "exec":
                give_up(self._context_of(session))
                reason = wrong_arguments("exec").removeprefix("ERR ")
                return error(f"EXECABORT Transaction discarded because of: {reason}")
            session.queue_error = session.queue is not None
            return error(wrong_arguments(spec.full_name))
        if session.queue is not None and spec.name not in EXECUTED_AT_ONCE:
            session.queue.append((spec, words))
            return QUEUED
        reply = self.call(session, spec, words)
        if self.commits:
            self.keyspace.commit()
        return reply

    def _context_of(self, session: Session) -> CommandRunner:
        self.session, self.database = session, session.database
        return self

    def call(self, session: Session, spec: CommandSpec, words: list[bytes]) -> bytes:
        """Run a handler and apply its effects."""
        try:
            outcome = spec.handler(self._context_of(session), words)
            if isinstance(outcome, Slices):
                outcome = run_to_end(outcome)
            assert not isinstance(outcome, Later)
            reply = encode(outcome, session.protocol)
            self.keyspace.apply()
        except NotInMemory as missing:
            self.effects.clear()
            finish(missing.load)
            return self.call(session, spec, words)
        except CommandError as refusal:
            self.effects.clear()
            return error(refusal.text)
        return reply


def command_table() -> CommandTable[Command]:
    """Returns a table of all commands that the caller may change, faster than `build_table`."""
    table = copy.copy(_shared_table())
    vars(table).update({name: copy.copy(value) for name, value in vars(table).items()})
    return table


_shared_table = functools.cache(build_table)
