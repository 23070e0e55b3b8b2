"""Makes this server a replica of another one: its role, and the connection to the primary.

The role is the option `replicaof`. The data is always one whole state of a primary, or what the
server had before, because a snapshot is loaded beside it (keyspace/staging.py). So a promotion is
possible at any moment. The stored position exists only while the data is a copy of a primary that
can follow its stream. docs/replicas.md describes the behaviour.
"""

import logging
import math
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING, BinaryIO, Final

import attrs
import trio

from cluster.metadata.libraries import CODE_BYTES_MAX
from meridian_resp.config.choices import AppendFsync
from meridian_resp.errors import READ_ONLY_REPLICA, CommandError, append_failed
from meridian_resp.keyspace.system_records import Position
from meridian_resp.server.faults import report_fault
from meridian_resp.server.replaying import CannotApply, Replaying
from meridian_resp.server.tls_contexts import load_replica_context
from meridian_resp.session.outcomes import NotYet
from meridian_resp.session.primary_port import LinkState, LinkStatus
from meridian_resp.session.registry import Flag
from meridian_resp.transfer.psync import Backlog, LinkError, Location, Source, printable
from meridian_resp.transfer.rdb import Key, Library, ModuleData, RdbError, RdbReader
from meridian_resp.transfer.received import PRODUCER_IDS_NOTE, CommandReader
from meridian_resp.transfer.replication import ALL_TYPES
from storage import StorageError
from storage.blocking import NoThreadError, run_in_thread, run_only_in_thread
from storage.wakeup import Wakeup

if TYPE_CHECKING:
    from meridian_resp.config.replica_parameters import Primary
    from meridian_resp.server.blocked_clients import BlockedClients
    from meridian_resp.server.conditions import Conditions
    from meridian_resp.server.redis_replicas import RedisReplicas
    from meridian_resp.session.context import Context
    from storage.engine import Engine

logger = logging.getLogger(__name__)


_RETRY_S: Final = 1.0
#: After data that cannot be applied, the pause doubles up to this: each attempt costs a snapshot.
_RETRY_S_MAX: Final = 60.0
_WAIT_S: Final = 1.0
_POLL_S: Final = 0.02
#: How long clients still get LOADING while damaged tables of the replaced data are being removed.
_DISCARD_WAIT_S: Final = 30.0
#: How long the link waits if no thread can be started.
_THREAD_WAIT_S: Final = 5.0
_BATCH_KEYS, _BATCH_BYTES = 500, 1 << 20
#: The payload of a string also has a type, a length and a footer.
_STRING_FRAMING_BYTES: Final = 1 + 9 + 10
#: Attempts to connect cannot be interrupted, so they may outlive their link.
_CONNECTING_MAX: Final = 8
_HIDDEN_MAX: Final = 10_000
_NOTES_MAX: Final = 100
#: No library with a function has fewer than 50 bytes.
_LIBRARIES_MAX: Final = CODE_BYTES_MAX // 50
_UNBLOCKED: Final = (
    "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)"
)


@attrs.define(eq=False)
class _Link:
    """The state since one REPLICAOF.

    Attributes:
        own, changes: the end of the stream that this server had as a primary, and the number of
            changes of the keyspace at that point.
        down_at_s: when the link was last up, also to an earlier primary. Sentinel takes this for
            the age of the data.
        attempt: the scope of the current connection. A promotion gives it a deadline.
        fed: the offset up to which all whole commands and transactions are applied.
        received: the offset that the last connection had received at its end.
        problem: why the link is down.
        has_failed: the last attempt has ended with CannotApply.
    """

    primary: Primary
    own: Position | None
    changes: int
    down_at_s: float | None
    state: LinkState = LinkState.CONNECT
    scope: trio.CancelScope = attrs.Factory(trio.CancelScope)
    attempt: trio.CancelScope = attrs.Factory(trio.CancelScope)
    source: Source | None = None
    backlog: Backlog | None = None
    fed: int = 0
    received: int = 0
    downloaded_bytes: int = 0
    up_at_s: float | None = None
    problem: str = ""
    has_failed: bool = False


class PrimaryLink:
    """Implements `PrimaryPort`.

    Args:
        on_role_changed: called after `replicaof` has changed.
        wake_waiting: runs the commands again that have raised `NotYet`.
    """

    def __init__(
        self,
        context: Context,
        conditions: Conditions,
        engine: Engine,
        replaying: Replaying,
        replicas: RedisReplicas,
        blocked: BlockedClients,
        on_role_changed: Callable[[], None],
        wake_waiting: Callable[[], None],
    ) -> None:
        self._context = context
        self._settings = context.settings
        self._numbered = context.keyspace.numbered
        self._conditions = conditions
        self._engine = engine
        self._replaying = replaying
        self._replicas = replicas
        self._blocked = blocked
        #: A replica records the stream, for the other replicas after its promotion.
        self._history = replicas.history
        self._on_role_changed = on_role_changed
        self._wake_waiting = wake_waiting
        self._wakeup = Wakeup()
        self._connecting = trio.CapacityLimiter(_CONNECTING_MAX)
        self._link: _Link | None = None
        self._take_role()
        for name in ("replica-read-only", "replica-serve-stale-data"):
            self._settings.on_change(name, self._tell_conditions)
        self._settings.on_change("replica-read-only", self._refuse_blocked_writes)

    # --- PrimaryPort ---

    def prepare_promotion(self) -> None:
        link, timeout_s = self._link, self._settings.replica_promotion_timeout_s
        if link is None or link.backlog is None or link.backlog.received == link.fed:
            return
        if timeout_s and self.disconnect():  # the attempt ends when it has applied the rest
            link.attempt.deadline = min(link.attempt.deadline, trio.current_time() + timeout_s)
            raise NotYet

    def follow(self, primary: Primary | None) -> None:
        server, own = self._context.server, None
        if primary is None:
            self._promote()
        else:
            for session in server.sessions():
                if session.is_blocked:
                    server.end_blocking(session, _UNBLOCKED)
            own = self._replicas.step_down()
        self._settings.replicaof = primary
        self._take_role(own)
        self._replicas.recount()
        self._on_role_changed()

    def _promote(self) -> None:
        link, status, position = self._link, self.status(), self._numbered.position
        assert link is not None and status is not None
        try:
            self._numbered.drop_position()
        except StorageError as failure:
            raise CommandError(append_failed(failure)) from None
        has_changes = self._context.keyspace.has_changes
        if not has_changes:
            # The stream must delete expired fields, and a write must keep those that are valid
            # again because the clock was set back.
            self._replaying.reveal_hidden_fields()
        if position is None or position.has_own_writes or has_changes:
            # Sentinel compares offsets, so they must not go back after a promotion.
            self._history.clear(max(self._history.end, status.offset))
        else:
            self._replicas.take_over(position)
        logger.warning("This server is no longer a replica, and accepts writes")
        received = status.received_offset if link.state is LinkState.CONNECTED else link.received
        if position is not None and (lost := received - position.offset) > 0:
            logger.warning("%d bytes of commands were received but not applied", lost)

    def disconnect(self) -> bool:
        link = self._link
        if link is None or link.source is None or link.state is not LinkState.CONNECTED:
            return False
        link.source.interrupt()
        return True

    def refusal(self, *, is_write: bool, allows_stale: bool) -> str | None:
        return self._conditions.replica_refusal(is_write=is_write, allows_stale=allows_stale)

    def status(self) -> LinkStatus | None:
        link, position, refusal = self._link, self._numbered.position, self._engine.refusal
        if link is None:
            return None
        source = link.source
        offset = 0 if position is None else position.offset
        is_fit = position is not None and not (link.has_failed or refusal)
        is_fit = is_fit and link.state is not LinkState.LOADING
        return LinkStatus(
            primary=link.primary,
            state=link.state,
            history="" if position is None else position.history,
            offset=offset,
            received_offset=offset if link.backlog is None else link.backlog.received,
            silent_s=-1 if source is None else int(time.monotonic() - source.heard_at_s),
            down_s=-1 if link.down_at_s is None else int(trio.current_time() - link.down_at_s),
            snapshot_bytes=0 if source is None else source.snapshot_bytes,
            downloaded_bytes=link.downloaded_bytes,
            priority=self._settings.replica_priority if is_fit else 0,
            is_announced=self._settings.replica_announced,
            problem=link.problem or refusal or "",
        )

    # --- the role ---

    def _take_role(self, own: Position | None = None) -> None:
        down_at_s = None
        if (former := self._link) is not None:
            former.scope.cancel()
            is_up = former.state is LinkState.CONNECTED
            down_at_s = trio.current_time() if is_up else former.down_at_s
        self._replaying.end_load()
        primary = self._settings.replicaof
        changes = self._context.keyspace.state.changes
        self._link = None if primary is None else _Link(primary, own, changes, down_at_s)
        self._context.keyspace.state.keeps_expired = self._keeps_expired if primary else None
        self._context.keyspace.state.listings.clear()
        self._tell_conditions()
        self._wakeup.ring()

    def _keeps_expired(self) -> bool:
        """A write of a client must delete an expired key first, or it would change that key."""
        context = self._context
        may_write = context.server.is_in_transaction or not self._settings.replica_read_only
        return not (may_write and Flag.WRITE in context.command[0].flags)

    def _refuse_blocked_writes(self) -> None:
        """A blocked command runs again without the check for a read-only replica."""
        server = self._context.server
        if self._link is not None and self._settings.replica_read_only:
            for session in server.sessions():
                if (command := self._blocked.find(session)) and Flag.WRITE in command[0].flags:
                    server.unblock(session, READ_ONLY_REPLICA)

    def _set_state(self, link: _Link, state: LinkState) -> None:
        link.state = state
        self._tell_conditions()

    def _tell_conditions(self) -> None:
        state, settings = None if self._link is None else self._link.state, self._settings
        # It stays set until a snapshot, because the slices of a long command may write later.
        self._numbered.takes_own_writes |= not settings.replica_read_only
        self._conditions.set_replica(
            is_replica=state is not None,
            is_read_only=settings.replica_read_only,
            is_stale=state is not LinkState.CONNECTED and not settings.replica_serve_stale_data,
            is_loading=state is LinkState.LOADING,
        )

    def beat(self) -> None:
        """Must be called once a second, between ticks."""
        if self._link is not None and self._link.source is not None:
            self._link.source.set_timeout(self._settings.repl_timeout_s)
        keyspace = self._context.keyspace
        count = len(keyspace.state.with_hidden_fields)
        if count > (_HIDDEN_MAX if self._link else 0) and not keyspace.has_changes:
            self._replaying.reveal_hidden_fields()

    # --- connections ---

    async def run(self) -> None:
        """Follows the primary whenever there is one, until cancelled."""
        while True:
            await self._wakeup.wait()
            if (link := self._link) is not None and not link.scope.cancel_called:
                with link.scope:
                    await self._keep_connected(link)

    async def _keep_connected(self, link: _Link) -> None:
        logger.info("This server is a replica of %s port %d", *attrs.astuple(link.primary))
        pause_s = _RETRY_S
        while True:
            failure = await self._attempt(link)
            await trio.lowlevel.checkpoint()  # the role may have changed
            problem = printable(str(failure).encode(errors="replace"), 500)
            if problem != link.problem:
                level = logging.ERROR if isinstance(failure, CannotApply) else logging.WARNING
                logger.log(level, "The link to the primary is down: %s", problem)
            link.problem = problem
            if link.up_at_s is not None and time.monotonic() - link.up_at_s > _RETRY_S_MAX:
                pause_s = _RETRY_S
            link.up_at_s = None
            if isinstance(failure, CannotApply):
                await trio.sleep(pause_s)
                pause_s = min(2 * pause_s, _RETRY_S_MAX)
            else:
                await trio.sleep(_RETRY_S)

    async def _attempt(self, link: _Link) -> Exception:
        """Connects and follows; returns why that has ended."""
        resources, failure = ExitStack(), None
        try:
            async with trio.open_nursery() as nursery:
                link.attempt = nursery.cancel_scope
                try:
                    source = await self._connect(link, resources)
                    nursery.start_soon(_interrupt_when_cancelled, source)
                    await self._follow(link, source, resources)
                except Exception as caught:
                    failure = self._note_failure(link, caught)
                nursery.cancel_scope.cancel()
        finally:
            if link.state is LinkState.CONNECTED:
                link.down_at_s = trio.current_time()
                link.received = link.backlog.received if link.backlog else 0
            if link.attempt.deadline < math.inf:
                self._wake_waiting()
            link.source = link.backlog = None
            self._set_state(link, LinkState.CONNECT)
            # Closing a temporary file can report an earlier write, whose data is not needed now.
            with trio.CancelScope(shield=True), suppress(OSError):
                await run_in_thread(resources.close)  # deleting large files is slow
        return failure or LinkError("interrupted")

    def _note_failure(self, link: _Link, caught: Exception) -> Exception:
        """Returns a copy without the traceback, which would keep a snapshot's values alive."""
        if isinstance(caught, (LinkError, NoThreadError)):
            return LinkError(str(caught))
        link.has_failed = True
        if isinstance(caught, (OSError, StorageError)):
            return CannotApply(f"cannot store the data of the primary: {caught}")
        if not isinstance(caught, (CannotApply, RdbError)):
            report_fault(caught, "the link to the primary")
        is_storage = isinstance(caught, CannotApply) and caught.is_storage
        if link.state is LinkState.CONNECTED and not is_storage:
            # The stream cannot continue here. Also after a restart, only a snapshot helps.
            try:
                self._numbered.drop_position()
            except StorageError as failure:
                logger.error("The position in the stream could not be deleted: %s", failure)
        return CannotApply(str(caught) or type(caught).__name__)

    async def _connect(self, link: _Link, resources: ExitStack) -> Source:
        if (refusal := self._engine.refusal) is not None:
            raise CannotApply(f"cannot write to the log: {refusal}", is_storage=True)
        self._set_state(link, LinkState.CONNECTING)
        source = link.source = await run_only_in_thread(
            self._open, link.primary, abandon_on_cancel=True, limiter=self._connecting
        )
        resources.callback(source.close)
        return source

    def _open(self, primary: Primary) -> Source:
        settings = self._settings
        user, password = settings.masteruser.encode(errors="surrogateescape"), settings.masterauth
        credentials = ((user, password) if user else (password,)) if password else ()
        try:
            tls = load_replica_context(settings) if settings.tls_replication else None
        except OSError as failure:
            raise LinkError(str(failure)) from None
        location = Location(primary.host, primary.port, credentials, settings.repl_timeout_s, tls)
        return Source(location, "the primary")

    async def _follow(self, link: _Link, source: Source, resources: ExitStack) -> None:
        settings, position = self._settings, self._numbered.position or self._own_position(link)
        own_port = (settings.tls_replication and settings.tls_port) or settings.port
        options = {
            b"listening-port": b"%d" % (settings.replica_announce_port or own_port),
            b"capa": ALL_TYPES,
        }
        if settings.replica_announce_ip:
            options[b"ip-address"] = settings.replica_announce_ip.encode()
        self._set_state(link, LinkState.HANDSHAKE)
        known = "", 0
        if position is not None and not position.has_own_writes:
            known = position.history, position.offset
        snapshot = None
        if await _in_thread(source.request, options, *known):
            self._set_state(link, LinkState.SYNC)
            snapshot = await _in_thread(self._download, link, source, resources)
        elif self._numbered.position is None:
            if self._own_position(link) is None:
                raise LinkError("a client has written since this server became a replica")
            self._numbered.commit_position(position)
            link.own = None  # or it would replace a position that an error has dropped
        backlog = link.backlog = await _in_thread(self._open_backlog, source, resources)
        if snapshot is not None:
            link.received = 0  # of another stream
            self._history.clear(source.offset)
            await self._load(link, source, snapshot)
            await _in_thread(snapshot.truncate, 0)
            # A command that reads a damaged table would cause another snapshot.
            with trio.move_on_after(_DISCARD_WAIT_S):
                while self._engine.is_discarding:  # noqa: ASYNC110 (only after damage)
                    await trio.sleep(_POLL_S)
        how = "after a snapshot" if snapshot else "without a snapshot"
        logger.info("The link to the primary is up, %s, at offset %d", how, source.offset)
        link.problem, link.has_failed, link.up_at_s = "", False, time.monotonic()
        self._set_state(link, LinkState.CONNECTED)
        reader, link.fed = CommandReader(source.offset), source.offset
        self._history.cut(source.offset)
        while True:
            if self._settings.appendfsync is AppendFsync.ALWAYS:
                await self._engine.sync()
            assert self._numbered.position is not None or link.scope.cancel_called
            backlog.acknowledge(self._numbered.position.offset if self._numbered.position else 0)
            if data := await _in_thread(backlog.take, _WAIT_S):
                self._history.append(data, settings.repl_backlog_size_bytes)
                await self._replaying.apply(reader.feed(data), source.history)
                link.fed = reader.fed

    def _own_position(self, link: _Link) -> Position | None:
        """Returns the position of a former primary, unless its data has changed or may change.

        The rest of a transaction, and a long command, still write after REPLICAOF.
        """
        keyspace, sessions = self._context.keyspace, self._context.server.sessions()
        has_changed = keyspace.has_changes or keyspace.state.changes != link.changes
        has_changed |= keyspace.state.had_unlogged_fields
        return None if has_changed or any(one.must_finish for one in sessions) else link.own

    def _temporary_file(self, resources: ExitStack) -> BinaryIO:
        """It has no name, so a crash leaves nothing behind."""
        return resources.enter_context(tempfile.TemporaryFile(buffering=0, dir=self._settings.dir))

    def _open_backlog(self, source: Source, resources: ExitStack) -> Backlog:
        file, limit = self._temporary_file(resources), self._settings.replica_backlog_max_bytes
        return resources.enter_context(Backlog(source, file, limit, "option replica-backlog-max"))

    def _download(self, link: _Link, source: Source, resources: ExitStack) -> BinaryIO:
        file, link.downloaded_bytes = self._temporary_file(resources), 0
        for piece in source.snapshot():
            link.downloaded_bytes += len(piece)
            while piece:
                piece = piece[file.write(piece) :]
        return file

    async def _load(self, link: _Link, source: Source, file: BinaryIO) -> None:
        logger.info("Loading a snapshot of %d bytes from the primary", link.downloaded_bytes)
        settings = self._settings
        limit = min(settings.proto_max_bulk_len_bytes, settings.client_query_buffer_limit_bytes)
        reader = RdbReader(file, limit + _STRING_FRAMING_BYTES)
        items, libraries, notes = reader.items(), list[bytes](), set[str]()
        self._set_state(link, LinkState.LOADING)
        try:
            await self._replaying.begin_load()
            while keys := await _in_thread(_next_keys, items, libraries, notes):
                await self._replaying.load(keys)
            if reader.has_producers:
                notes.add(PRODUCER_IDS_NOTE)
            for note in sorted(notes):
                logger.warning("This replica does not have %s", note)
            position = Position(
                source.history, source.offset, reader.stream_database, reader.is_redis_8
            )
            await self._replaying.install(libraries, position, reader.indexes)
            if settings.replica_read_only:
                self._numbered.takes_own_writes = False
            self._context.keyspace.state.had_unlogged_fields = False
        finally:
            self._replaying.end_load()


def _next_keys(
    items: Iterator[Key | Library | ModuleData], libraries: list[bytes], notes: set[str]
) -> list[Key]:
    """Returns no keys only when the whole file was read, and its checksum is right."""
    keys, size = [], 0
    for item in items:
        if isinstance(item, Key):
            keys.append(item)
            size += len(item.name) + len(item.payload)
            if len(keys) >= _BATCH_KEYS or size > _BATCH_BYTES:
                break
        elif isinstance(item, Library):
            libraries.append(item.code)
            if sum(map(len, libraries)) > CODE_BYTES_MAX or len(libraries) > _LIBRARIES_MAX:
                raise CannotApply("cannot load the snapshot: its libraries exceed the limits")
        elif len(notes) < _NOTES_MAX:
            notes.add(item.description)
    return keys


async def _in_thread[T](call: Callable[..., T], *arguments: object) -> T:
    """Never abandons the thread, because the descriptors that it uses are closed afterwards.

    If no thread can be started, it retries for `_THREAD_WAIT_S`: a file operation may soon free
    one, and a failed link can cost a full sync.
    """
    give_up_at_s = trio.current_time() + _THREAD_WAIT_S
    while True:
        try:
            result = await run_only_in_thread(call, *arguments)
        except NoThreadError:
            if trio.current_time() >= give_up_at_s:
                raise
            await trio.sleep(0.01)
        else:
            await trio.lowlevel.checkpoint_if_cancelled()
            return result


async def _interrupt_when_cancelled(source: Source) -> None:
    try:
        await trio.sleep_forever()
    finally:
        source.interrupt()
