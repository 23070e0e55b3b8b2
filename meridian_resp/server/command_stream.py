"""Collects the commands that Redis replicas get for the writes of a tick.

The stream observes the keyspace, so it gets every change, whichever code has made it. It also
wraps the handlers of writing commands, to learn which changes belong to one command or one
transaction. Both happen only between `start` and `stop`, so a server without replicas has no
extra work. transfer/propagation.py chooses the commands.
"""

import logging
from collections.abc import Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING, Any, Final

import attrs

from meridian_resp.keyspace.changes import Change, Removed
from meridian_resp.protocol.replies import bulks
from meridian_resp.session.registry import WRITING, Group
from meridian_resp.transfer.propagation import (
    REWRITES,
    Extended,
    GroupPosition,
    Indescribable,
    Rewrite,
    Words,
    as_given,
    describe,
    library_commands,
)
from meridian_resp.transfer.received import indexes_command

if TYPE_CHECKING:
    from meridian_resp.keyspace.database import Database
    from meridian_resp.session.context import Context
    from meridian_resp.session.handlers import Command
    from meridian_resp.session.outcomes import Outcome
    from meridian_resp.session.runnable import Runnables
    from meridian_resp.transfer.payloads import Extension

logger = logging.getLogger(__name__)

_MULTI, _EXEC = bulks([b"MULTI"]), bulks([b"EXEC"])
#: The limit for one tick if replicas have no output limit.
_TICK_BYTES_MAX: Final = 2 << 30
TICK_TOO_LONG: Final = "the writes of one tick exceed client-output-buffer-limit"


@attrs.define
class Tick:
    """The commands of one tick.

    Attributes:
        extensions: what a replica must support to run them.
        failure: if not empty, why a write is missing. Replicas then need a new snapshot.
    """

    pieces: list[bytes] = attrs.Factory(list)
    size: int = 0
    extensions: set[Extension] = attrs.Factory(set)
    failure: str = ""


class CommandStream:
    """Implements `Observer`. Only for a server without a cluster."""

    def __init__(self, context: Context, runnables: Runnables) -> None:
        self._context = context
        self._keyspace = context.keyspace
        self._allowed, self._plain = runnables.allowed, dict(runnables.plain)
        self._wrapped = [
            runnable
            for runnable in runnables.by_full_name.values()
            if runnable.spec.flags & WRITING or runnable.name == "exec"
        ]
        self._tick = Tick()
        #: The database that the replicas have selected; None if that is unknown.
        self._selected: int | None = None
        self._libraries = self._keyspace.numbered.libraries.entries
        self._indexes = self._keyspace.numbered.indexes.entries
        #: The encoded commands of the running command or transaction, with their databases.
        self._unit: list[tuple[int, bytes]] = []
        #: False while the unit has only deletions that no command has asked for.
        self._is_atomic = False
        #: The last position of each consumer group in a series of XCLAIM.
        self._positions: dict[tuple[int, bytes, bytes], bytes] = {}
        #: The keys and changes of a running command that is in `REWRITES`; otherwise None.
        self._changes: list[tuple[bytes, Change]] | None = None

    def start(self) -> None:
        """The current tick must have no changes so far."""
        self.drop_tick()
        self._keyspace.state.observe(self)
        self._keyspace.state.on_fields_expired = self._fields_expired
        # The wrapper applies the effects, so only the gated path would serve blocked clients.
        plain = self._plain.items()
        self._allowed.replace({name: one for name, one in plain if not one.spec.flags & WRITING})
        for runnable in self._wrapped:
            runnable.handler = partial(self._run, runnable.spec, REWRITES.get(runnable.name))

    def stop(self) -> None:
        """Drops the commands of the current tick."""
        self._keyspace.state.unobserve(self)
        self._keyspace.state.on_fields_expired = None
        self._allowed.replace(self._plain)
        for runnable in self._wrapped:
            runnable.handler = runnable.spec.handler
        self.drop_tick()

    def take_tick(self) -> Tick:
        """Must be called when the tick is committed."""
        self._end_unit()
        tick, self._tick = self._tick, Tick()
        return tick

    def drop_tick(self) -> None:
        """Must be called when the tick was undone."""
        self._tick, self._unit, self._positions, self._is_atomic = Tick(), [], {}, False
        self._libraries = self._keyspace.numbered.libraries.entries
        self._indexes = self._keyspace.numbered.indexes.entries
        self.select_again()

    def select_again(self) -> None:
        """Makes the next command begin with SELECT, so that a replica can start there."""
        self._selected = None

    # --- commands ---

    def _run(
        self, spec: Command, rewrite: Rewrite | None, context: Context, arguments: Words
    ) -> Outcome:
        state, index = self._keyspace.state, context.database.index
        is_outermost = not context.server.is_in_transaction
        if is_outermost:
            self._end_unit()
        if state.is_paused or not state.may_log:
            rewrite = None  # an expired key counts as missing here, but the replica still has it
        changes: list[tuple[bytes, Change]] = []
        self._changes = None if rewrite is None else changes
        try:
            outcome = spec.handler(context, arguments)
            if state.pending:
                self._keyspace.apply()
        except Exception:
            if changes:
                self._tick.failure = f"{spec.full_name} has failed after a change"
            raise
        finally:
            self._changes = None
        if changes:
            assert rewrite is not None
            self._describe(index, lambda: [rewrite(spec, arguments, *changes[0])])
        elif spec.group is Group.PUBSUB:
            self._describe(index, lambda: [as_given(spec, arguments)])
        self._follow_records(index)
        if is_outermost:
            self._end_unit()
        return outcome

    def _follow_records(self, index: int) -> None:
        before, after = self._libraries, self._keyspace.numbered.libraries.entries
        if after is not before:
            self._libraries = after
            self._describe(index, library_commands, before, after)
        if (indexes := self._keyspace.numbered.indexes.entries) is not self._indexes:
            self._indexes = indexes
            self._describe(index, lambda: [indexes_command(indexes)])

    # --- changes ---

    def changed(self, database: Database, key: bytes, change: Change, *, is_new: bool) -> None:
        if isinstance(change, Removed):
            if database.is_absent(key):
                self._add(database.index, [b"DEL", key])
        elif self._changes is not None:
            self._changes.append((key, change))
        else:
            self._describe(database.index, describe, key, change, database.peek(key))

    def emptying(self, database: Database, replacement: Database | None) -> None:
        index = database.index
        if self._changes is not None:
            self._changes.append((b"", None))
        elif replacement is None:
            self._describe(index, lambda: [[b"FLUSHDB"]])
        elif index < replacement.index:  # the other database is reported, too
            self._describe(index, lambda: [[b"SWAPDB", b"%d" % index, b"%d" % replacement.index]])

    def _fields_expired(self, database: Database, key: bytes, fields: list[bytes]) -> None:
        self._add(database.index, [b"HDEL", key, *fields])

    # --- encoding ---

    def _describe(self, index: int, make: Callable[..., Iterable[Words]], *given: Any) -> None:
        """Never raises, because the write itself must not fail halfway."""
        if self._tick.failure:
            return
        self._is_atomic = True
        try:
            for words in make(*given):
                self._add(index, words)
        except Indescribable:
            self._tick.failure = "a value is too large for the stream"
        except Exception as failure:
            logger.error("A write could not be described for replicas", exc_info=failure)
            self._tick.failure = "an internal error"

    def _add(self, index: int, words: Words) -> None:
        tick, encoded = self._tick, bulks(words)
        tick.size += len(encoded)
        limit = self._context.settings.client_output_buffer_limit.replica.hard_bytes
        if tick.size > (limit or _TICK_BYTES_MAX):
            tick.failure = TICK_TOO_LONG
        elif isinstance(words, GroupPosition):
            self._positions[index, words[2], words[3]] = encoded
        else:
            if isinstance(words, Extended):
                tick.extensions.add(words.extension)
            if self._positions and words[0] != b"XCLAIM":
                self._unit += self._take_positions()
            self._unit.append((index, encoded))

    def _take_positions(self) -> list[tuple[int, bytes]]:
        positions, self._positions = self._positions, {}
        return [(index, encoded) for (index, _, _), encoded in positions.items()]

    def _end_unit(self) -> None:
        self._follow_records(self._selected or 0)
        unit = self._unit
        if unit:
            if self._is_atomic and len(unit) > 1:
                unit = [(unit[0][0], _MULTI), *unit, (unit[-1][0], _EXEC)]
            pieces = self._tick.pieces
            for index, encoded in unit + self._take_positions():
                if index != self._selected:
                    self._selected = index
                    pieces.append(bulks([b"SELECT", b"%d" % index]))
                pieces.append(encoded)
            self._unit = []
        self._is_atomic = False
