"""Applies the snapshot and the commands of a primary, in ticks of their own.

Only the primary decides that a key has expired. A command arrives later than the primary ran it,
so in these ticks the clock of the keyspace stands at the epoch, and no key counts as expired.
Clients get no turn in them.

Each tick writes the position in the stream with its changes. So after a crash, the position says
exactly which commands the data has. Any error undoes the tick: no write to a key is ever skipped.
"""

import logging
import math
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Final

import msgspec
import trio

from meridian_resp.commands.transactions import prepare_keys
from meridian_resp.errors import CommandError, wrong_arguments
from meridian_resp.keyspace.jobs import NotInMemory, Steps, finish
from meridian_resp.keyspace.staging import Staging
from meridian_resp.keyspace.values import Entry
from meridian_resp.server.faults import report_fault
from meridian_resp.session.outcomes import Later, Slices, WaitForKeys, run_to_end
from meridian_resp.session.registry import WRITING, Flag
from meridian_resp.session.session import InternalSession
from meridian_resp.transfer.commands import restore
from meridian_resp.transfer.psync import LinkError, printable
from meridian_resp.transfer.received import (
    INDEXES_MARK,
    Unit,
    deletes_inside_document,
    drop_unsupported,
    estimate_written,
    for_replay,
)
from storage import StorageError

if TYPE_CHECKING:
    from meridian_resp.keyspace.system_records import Position
    from meridian_resp.server.conditions import Conditions
    from meridian_resp.server.dispatch import Dispatcher
    from meridian_resp.server.output import Output
    from meridian_resp.server.reactor import Reactor
    from meridian_resp.session.context import Context
    from meridian_resp.session.runnable import Runnable
    from meridian_resp.transfer.rdb import Key
    from storage.engine import Engine

logger = logging.getLogger(__name__)

#: Before every expiry time: `SET k v PXAT 1` is valid.
_EPOCH_MS: Final = 0
_POLL_S: Final = 0.02
#: After this many loads for one command, the next one runs without serving clients in between.
_LOADS_MAX: Final = 8
#: The highest value of `transaction-size-max-bytes`.
_TRANSACTION_BYTES_MAX: Final = 1 << 30
#: Besides writes, a primary may send only these. It must not be able to run CONFIG SET here.
_HARMLESS: Final = frozenset({"select", "ping", "pfcount", "script|load", "script|flush"})


class CannotApply(Exception):
    """This server cannot have the data of the primary. The message is for the operator.

    Attributes:
        is_storage: the disk is the cause, so the same command may succeed later.
    """

    def __init__(self, text: str, *, is_storage: bool = False) -> None:
        super().__init__(text)
        self.is_storage = is_storage


class Replaying:
    """The methods that wait raise CannotApply. If cancelled, they stop between two ticks."""

    def __init__(
        self,
        context: Context,
        conditions: Conditions,
        dispatcher: Dispatcher,
        engine: Engine,
        reactor: Reactor,
        output: Output,
    ) -> None:
        self._context = context
        self._keyspace = context.keyspace
        self._monotonic = context.server.monotonic
        self._conditions = conditions
        self._dispatcher = dispatcher
        self._engine = engine
        self._reactor = reactor
        self._output = output
        self._session = InternalSession(context.keyspace.databases[0], output, "master")
        self._staging: Staging | None = None
        self._until_s = 0.0
        self._omissions: set[str] = set()

    # --- a snapshot ---

    async def begin_load(self) -> None:
        await self._run(self._stage())

    def _stage(self) -> Steps[None]:
        self._staging = Staging(self._keyspace, self._engine.discardable_tables())
        yield from ()

    async def load(self, keys: Iterable[Key]) -> None:
        """Adds keys to the staged databases. Clients do not notice."""
        await self._run(self._load(keys), is_observed=False)

    def _load(self, keys: Iterable[Key]) -> Steps[None]:
        assert self._staging is not None
        databases = self._staging.databases
        for key in keys:
            try:
                if key.problem:
                    raise CommandError(key.problem)
                if key.database >= len(databases):
                    raise CommandError("this server does not have its database (option databases)")
                self._session.database = databases[key.database]
                yield from self._when_loaded(partial(self._restore, key))
            except CommandError as failure:
                name = f'"{printable(key.name, 64)}" in database {key.database}'
                raise CannotApply(f"cannot load the key {name}: {failure.text}") from None
            if self._monotonic() > self._until_s:
                yield

    def _restore(self, key: Key) -> None:
        at_ms = 0 if key.expire_at_ms is None else max(key.expire_at_ms, _EPOCH_MS + 1)
        self._context.enter(self._session)
        restore(self._context, [b"RESTORE", key.name, b"%d" % at_ms, key.payload, b"ABSTTL"])
        self._keyspace.apply()

    async def install(
        self, libraries: list[bytes], position: Position, indexes: bytes | None = None
    ) -> None:
        """Replaces all keys and libraries in one batch, and the indexes if they are given."""
        assert self._staging is not None
        damaged_tables = self._staging.damaged_tables
        await self._run(self._install(libraries, position, indexes))
        self._engine.discard_tables(damaged_tables)

    def _install(
        self, libraries: list[bytes], position: Position, indexes: bytes | None
    ) -> Steps[None]:
        assert self._staging is not None
        try:
            self._context.server.functions.restore(libraries, b"FLUSH")
        except CommandError as failure:
            raise CannotApply(f"cannot load the libraries: {failure.text}") from None
        try:
            if indexes is not None:
                self._context.server.search.replace(indexes)
        except CommandError as failure:
            raise CannotApply(f"cannot load the indexes: {failure.text}") from None
        self._staging.install()
        self._keyspace.numbered.set_position(position)
        yield from ()

    def end_load(self) -> None:
        """Must follow `begin_load`, also after an error. May be repeated."""
        if self._staging is not None:
            self._staging.close()
        self._staging, self._session.database = None, self._keyspace.databases[0]

    # --- commands ---

    async def apply(self, units: Iterator[Unit], history: str) -> None:
        """Applies the units after the stored position, which belong to the stream `history`."""
        await self._run(self._apply(units, history), obeys_pause=True)

    def _apply(self, units: Iterator[Unit], history: str) -> Steps[None]:
        numbered, session = self._keyspace.numbered, self._session
        position = numbered.position
        assert position is not None
        if position.database >= len(self._keyspace.databases):
            raise CannotApply(f"this server has no database {position.database}")
        session.database = self._keyspace.databases[position.database]
        for unit in units:
            run = self._transaction if unit.is_transaction else self._commands
            commands, omissions = drop_unsupported(unit.commands)
            for omission in sorted(omissions - self._omissions):
                self._omissions.add(omission)
                logger.warning("This replica does not have %s", omission)
            yield from self._when_loaded(partial(run, commands))
            position = numbered.position or position  # clients may have written meanwhile
            numbered.set_position(
                msgspec.structs.replace(
                    position, history=history, offset=unit.end, database=session.database.index
                )
            )
            if self._monotonic() > self._until_s:
                yield

    def _transaction(self, commands: list[list[bytes]]) -> None:
        context, keyspace = self._context, self._keyspace
        context.enter(self._session)
        prepare_keys(context, [(self._find(command).spec, command) for command in commands])
        keyspace.begin_transaction()
        context.server.is_in_transaction = True
        # The limit grows with the commands, which are in memory already. Without a limit,
        # a few COPY commands could exhaust the memory, and again after each restart.
        configured = keyspace.transaction_bytes_max
        bytes_max = min(configured + estimate_written(commands), _TRANSACTION_BYTES_MAX)
        keyspace.transaction_bytes_max = bytes_max
        try:
            for command in commands:
                while (missing := self._try(partial(self._call, command))) is not None:
                    finish(missing.load)
                if keyspace.limit_transaction():
                    raise CannotApply("a transaction exceeds transaction-size-max-bytes")
        finally:
            context.server.is_in_transaction = False
            keyspace.end_transaction()
            keyspace.transaction_bytes_max = configured

    def _commands(self, commands: list[list[bytes]]) -> None:
        for command in commands:  # at most one
            self._call(command)

    def _find(self, command: list[bytes]) -> Runnable:
        try:
            runnable = self._dispatcher.find(command)
        except CommandError:
            raise _refusal(command, "this server does not have the command") from None
        flags = runnable.spec.flags
        if not (flags & WRITING or runnable.name in _HARMLESS) or Flag.SCRIPT in flags:
            raise _refusal(command, "a replica runs only the effects of writes")
        if not runnable.least <= len(command) <= runnable.most:
            raise _refusal(command, wrong_arguments(runnable.name))
        return runnable

    def _call(self, given: list[bytes]) -> None:
        context, session, command = self._context, self._session, for_replay(given)
        runnable, started_s = self._find(command), self._monotonic()
        context.enter(session)
        context.command = runnable.spec, command
        try:
            outcome = runnable.handler(context, command)
            if isinstance(outcome, Slices):
                outcome = run_to_end(outcome)
            if isinstance(outcome, (Later, WaitForKeys)):
                raise CommandError("it would have to wait")
            if deletes_inside_document(command):
                self._require_document()
            if command[0] == b"PING" and command[-1].startswith(INDEXES_MARK):
                context.server.search.replace(command[-1].removeprefix(INDEXES_MARK))
            self._keyspace.apply()
        except CommandError as failure:
            raise _refusal(command, failure.text) from None
        self._dispatcher.account(session, runnable, command, self._monotonic() - started_s)
        if self._conditions.monitors:
            self._dispatcher.accounting.feed_monitors(session, command)

    def _require_document(self) -> None:
        position = self._keyspace.numbered.position
        is_deleted = any(change is None for _, _, change in self._context.effects.pending)
        if is_deleted and position is not None and not position.is_redis_8:
            raise CommandError("before Redis 8, the primary keeps a document that becomes empty")

    # --- ticks ---

    def _try(self, attempt: Callable[[], None]) -> NotInMemory | None:
        try:
            attempt()
        except NotInMemory as missing:
            self._context.effects.clear()
            return missing.with_traceback(None)
        return None

    def _when_loaded(self, attempt: Callable[[], None]) -> Steps[None]:
        """Repeats an attempt until it has all data that it needs."""
        loads, is_waiting = 0, True
        try:
            while (missing := self._try(attempt)) is not None:
                loads += 1
                self._keyspace.jobs.add_waiter(missing, lambda: is_waiting)
                if missing.job is None:
                    yield  # it may only need a new tick
                if loads > _LOADS_MAX:
                    finish(missing.load)
                yield from missing.load
        finally:
            is_waiting = False

    async def _run(
        self, steps: Steps[None], *, is_observed: bool = True, obeys_pause: bool = False
    ) -> None:
        """Runs each slice in a tick."""
        try:
            while True:
                await self._wait_for_turn(obeys_pause)
                if not self._tick(steps, is_observed):
                    return
        finally:
            steps.close()

    async def _wait_for_turn(self, obeys_pause: bool) -> None:
        """Follows CLIENT PAUSE and the back-pressure of the engine, as clients do.

        A snapshot ignores the pause, or clients would get LOADING until its end.
        """
        if delay_s := self._engine.delay_s():
            await trio.sleep(delay_s)
        until_s = self._monotonic() + self._context.settings.repl_timeout_s
        while True:
            await trio.lowlevel.checkpoint()  # must come last, so that no tick follows a promotion
            refusal = self._engine.refusal
            if refusal is None and not (obeys_pause and self._conditions.is_paused):
                return
            if refusal is not None and self._monotonic() > until_s:
                raise CannotApply(f"cannot write to the log: {refusal}", is_storage=True)
            await trio.sleep(_POLL_S)

    def _tick(self, steps: Steps[None], is_observed: bool) -> bool:
        """Returns whether there are more slices."""
        keyspace, state, reactor = self._keyspace, self._keyspace.state, self._reactor
        if keyspace.has_changes:  # of other tasks; they must not be undone with these
            reactor.begin_tick()
            reactor.end_tick()
        self.reveal_hidden_fields()
        reactor.begin_tick()
        self._until_s = self._monotonic() + self._context.settings.tick_time_max_us / 1e6
        now_ms, observers = state.now_ms, state.observers
        state.now_ms, state.may_log, reactor.failure = _EPOCH_MS, True, ""
        state.observers = observers if is_observed else None
        # A replica must store what its primary has, even in the reserve of its disk.
        spare_bytes, keyspace.large.spare_disk_bytes = keyspace.large.spare_disk_bytes, math.inf
        try:
            has_more = next(steps, False) is None
        except Exception as failure:
            keyspace.effects.clear()
            keyspace.take_abandonment()
            if keyspace.has_changes:
                keyspace.abandon_tick("ERR a command of the primary could not be applied")
            raise _explained(failure) from None
        finally:
            state.now_ms, keyspace.large.spare_disk_bytes = now_ms, spare_bytes
            state.observers = state.observers if is_observed else observers
            reactor.end_tick()
            if keyspace.ready:
                self._output.request_tick()
        if reactor.failure:
            raise CannotApply(f"cannot write to the log: {reactor.failure}", is_storage=True)
        return has_more

    def reveal_hidden_fields(self) -> None:
        """Gives the cached hashes their expired fields back. The tick must have no changes.

        The next command of the primary may give such a field a later expiry.
        """
        state = self._keyspace.state
        while state.with_hidden_fields:
            database, key = state.with_hidden_fields.pop()
            state.jobs.changed(database, key)
            live = database.find_cached(key)
            # Uncommitted values must stay cached. An index that reads the key adds it again.
            if database.log is None or not database.log.waiting:
                database.reveal_fields(key)
            # After the clock was set back, the fields exist again.
            is_due = isinstance(live, Entry) and live.fields_due_ms <= state.now_ms
            if state.on_undone is not None and not is_due:
                state.on_undone(database, key)


def _refusal(command: list[bytes], reason: str) -> CannotApply:
    words = [printable(command[0], 32), *[f'"{printable(key, 64)}"' for key in command[1:2]]]
    return CannotApply(f"cannot apply {' '.join(words)}: {reason}")


def _explained(failure: Exception) -> CannotApply:
    if isinstance(failure, (CannotApply, LinkError)):
        return CannotApply(str(failure))
    if isinstance(failure, StorageError):
        return CannotApply(f"cannot read the data: {failure}")
    report_fault(failure, "a command of the primary")
    return CannotApply(f"internal error ({type(failure).__name__})")
