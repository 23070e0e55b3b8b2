"""Serves the clients that have sent SYNC or PSYNC: an RDB file, and then all later writes.

The stream of commands starts first. Then the tables are pinned. They hold the log up to some
offset, so the replica gets the commands of exactly the ticks after it. These commands wait in the
client's reply queue behind a pending reply, where they count towards its output limit. The pieces
of the file are put in front of that reply, one at a time, when the socket has taken the last one.

A replica whose position is in the backlog gets the missing commands in place of the file. So the
stream goes on for `repl-backlog-ttl` after the last replica has left. A cluster node sends only
the file. docs/redis-replicas.md describes the behaviour.
"""

import logging
from contextlib import AsyncExitStack
from typing import TYPE_CHECKING, Final

import attrs
import trio

from cluster.slots import SlotSet
from meridian_resp.commands.cluster.picture import picture
from meridian_resp.config.errors import ValueRefusedError
from meridian_resp.errors import CommandError
from meridian_resp.keyspace.system_records import Position
from meridian_resp.protocol.replies import bulks, error
from meridian_resp.server.command_stream import TICK_TOO_LONG, CommandStream, Tick
from meridian_resp.server.faults import report_fault
from meridian_resp.session.replies import LongReply, PendingReply
from meridian_resp.session.statistics import StreamStatistics
from meridian_resp.transfer.backups import require_current
from meridian_resp.transfer.history import History
from meridian_resp.transfer.payloads import Extension
from meridian_resp.transfer.rdb_files import RdbFile
from meridian_resp.transfer.received import indexes_command
from storage import StorageError
from storage.wakeup import Wakeup

if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator

    from meridian_resp.server.backups import Backups
    from meridian_resp.server.conditions import Conditions
    from meridian_resp.server.output import Output
    from meridian_resp.server.reactor import Reactor
    from meridian_resp.session.context import Context
    from meridian_resp.session.runnable import Runnables
    from meridian_resp.session.session import ReplicaState, Session
    from storage.backups import PinnedTables
    from storage.engine import Engine

logger = logging.getLogger(__name__)

REPLICAS_MAX: Final = 16
_SLICE_S: Final = 0.001
_POLL_S: Final = 0.005
#: Until the file begins, a replica gets an empty line this often, so that it does not time out.
_KEEPALIVE_S: Final = 1.0
#: A Redis that cannot load its file asks again at once, and each file costs a flush.
_PSYNC_GAP_S: Final = 1.0
_REFUSAL_GAP_S: Final = 5.0
_PING: Final = bulks([b"PING"])
_GET_ACKNOWLEDGEMENT: Final = bulks([b"REPLCONF", b"GETACK", b"*"])
_NO_CHAIN: Final = "NOMASTERLINK This server is a replica itself. Connect to its primary"
_NO_STREAM: Final = (
    "ERR A cluster node sends a snapshot of its slots, but no stream of writes. Stop the programs"
    " that write, then use meridian-ctl export or redis-cli --cluster backup"
)
_NO_SLOTS: Final = (
    "ERR This node is a replica and leads no slots, so its snapshot would have no keys. Use"
    " meridian-ctl backup or redis-cli --cluster backup"
)
_OTHER_SLOTS: Final = (
    "TRYAGAIN The slots that this node leads have changed since this client connected, or are"
    " changing. Connect again, and repeat the backup of all nodes"
)


@attrs.define(eq=False)
class _Replica:
    """A client after SYNC or PSYNC.

    Attributes:
        due: the commands of ticks that are not in the reply queue yet, each with its log offset.
        is_pinned: the first tick after the file is known.
        known: the extensions in its file; None until that is measured.
        needed: the extensions in the commands.
        missed: if it continues without a file, the reply to PSYNC and its part of the backlog,
            until they are in the reply queue.
        silent_beats: how often `beat` has found `active_at_s` unchanged. Unlike a time, this does
            not grow while the server itself is paused.
    """

    session: Session
    state: ReplicaState
    has_stream: bool
    due: list[tuple[int, bytes]] = attrs.Factory(list)
    due_bytes: int = 0
    is_pinned: bool = False
    known: set[Extension] | None = None
    needed: set[Extension] = attrs.Factory(set)
    missed: LongReply | None = None
    scope: trio.CancelScope = attrs.Factory(trio.CancelScope)
    active_at_s: float = 0.0
    silent_beats: int = 0


class RedisReplicas:
    """Implements `ReplicaPort`, and `Outlet` for the sessions of replicas."""

    def __init__(
        self,
        context: Context,
        runnables: Runnables,
        conditions: Conditions,
        engine: Engine,
        reactor: Reactor,
        output: Output,
        backups: Backups,
        identifier: str,
    ) -> None:
        self._context = context
        self._keyspace = context.keyspace
        self._monotonic = context.server.monotonic
        self._engine = engine
        self._reactor = reactor
        self._output = output
        self._conditions = conditions
        self._backups = backups
        self._stream = CommandStream(context, runnables)
        self.history = History(identifier)
        self._is_streaming = False
        #: When a replica that may continue was last connected; None if the stream has had none.
        self._left_at_s: float | None = None
        self._awaited_until_s = 0.0
        self.reset_statistics()
        self._replicas: dict[Session, _Replica] = {}
        self._new: list[_Replica] = []
        self._wakeup = Wakeup()
        #: The replicas that get the ticks.
        self._followers: list[_Replica] = []
        #: The offsets after the last write, and after the last REPLCONF GETACK.
        self._written_offset, self._asked_offset = 0, -1
        self._acknowledged = trio.Event()
        self._pinged_at_s = self._next_psync_s = 0.0
        #: In a cluster, the slots that this node leads, and since when.
        self._led, self._led_since_s = SlotSet(), 0.0

    # --- ReplicaPort ---

    @property
    def is_lacking(self) -> bool:
        return self._conditions.lacks_replicas

    @property
    def has_successor(self) -> bool:
        return any(one.state.is_psync and one.state.is_online for one in self._followers)

    @property
    def offset(self) -> int:
        return self.history.end

    def statistics(self) -> StreamStatistics:
        history = self.history
        return StreamStatistics(
            identifier=history.identifier,
            offset=history.end,
            former_identifier=history.former_identifier,
            former_offset=history.former_end,
            has_backlog=self._is_streaming or history.start < history.end,
            backlog_bytes=history.end - history.start,
            full_syncs=self._full_syncs,
            partial_syncs=self._partial_syncs,
            refused_partial_syncs=self._refused_partial_syncs,
        )

    def reset_statistics(self) -> None:
        self._full_syncs = self._partial_syncs = self._refused_partial_syncs = 0

    def sessions(self) -> list[Session]:
        return [session for session in self._replicas if not session.is_gone]

    def attach(self, session: Session, state: ReplicaState, identifier: str, offset: int) -> None:
        if len(self._replicas) >= REPLICAS_MAX:
            raise CommandError(f"TRYAGAIN This server has {REPLICAS_MAX} replicas already")
        if self._context.settings.replicaof is not None and not state.is_rdb_only:
            raise CommandError(_NO_CHAIN)
        require_current(self._context)
        port = self._context.server.cluster
        is_in_cluster = port is not None
        # Redis sends SYNC after a refused PSYNC.
        if is_in_cluster and (state.is_psync or state.is_server) and not state.is_rdb_only:
            raise CommandError(_NO_STREAM)
        if port is not None:
            self._check_slots(session)
            if state.wants_keys and picture(port, 0).own.master is not None:
                raise CommandError(_NO_SLOTS)
        replica = _Replica(session, state, has_stream=not (is_in_cluster or state.is_rdb_only))
        self._replicas[session] = replica
        session.is_replica, session.outlet = True, self
        state.acknowledged_at_s = self._monotonic()
        history = self.history
        may_continue = replica.has_stream and self._is_streaming
        if may_continue and history.has(identifier, offset, is_meridian=state.has_all_types):
            head = b"+CONTINUE %b\r\n" % history.identifier.encode()
            replica.missed, state.is_online = LongReply([head, *history.after(offset)]), True
            replica.is_pinned, replica.known = True, set(Extension) - history.unproven
            self._follow(replica)
            self.recount()
            self._left_at_s = self._monotonic()
            self._partial_syncs += 1
            logger.info("Replica %s continues at offset %d", session.address, offset)
        else:
            session.replies.waiting.append(PendingReply())
            self._full_syncs += 1
            self._refused_partial_syncs += identifier not in ("", "?")
            self._new.append(replica)
            self._wakeup.ring()

    def note_acknowledgement(self) -> None:
        self._acknowledged.set()
        self._acknowledged = trio.Event()

    async def wait_acknowledged(self, wanted: int, timeout: trio.CancelScope) -> int:
        """Waits until this many replicas have all committed writes; returns how many have."""
        # A replica may acknowledge 0 before it has loaded its file.
        offset = max(self._written_offset, 1)

        def count() -> int:
            states = [one.state for one in self._followers if one.state.is_online]
            return sum([state.offset >= offset for state in states])

        if self._followers and count() < wanted and self._asked_offset != self.offset:
            self._publish(_GET_ACKNOWLEDGEMENT)
            self._asked_offset = self.offset
            self._output.request_tick()
        with timeout:
            while count() < wanted:
                await self._acknowledged.wait()
        return count()

    def take_over(self, position: Position) -> None:
        """Continues the stream of the former primary. The data must be exactly at `position`."""
        self.history.inherit(position.history, position.offset)
        self._start()
        # The stream slows down writes, so it does not wait long for replicas that may not exist.
        self._awaited_until_s = self._monotonic() + self._context.settings.repl_timeout_s
        # The replicas of a Redis have indexes of their own.
        self._publish(bulks(indexes_command(self._keyspace.numbered.indexes.entries)))

    def step_down(self) -> Position | None:
        """Must be called when this server becomes a replica; returns the end of its stream."""
        for replica in self._replicas.values():
            self._disconnect(replica, "this server has become a replica")
        if not self._is_streaming:
            return None
        # The stream of a promoted server begins with SELECT.
        end = Position(self.history.identifier, self.offset, database=0, is_redis_8=False)
        self._stop()
        return end

    def forget(self, session: Session) -> None:
        """Must be called when a session is closed."""
        replica = self._replicas.pop(session, None)
        if replica is not None:
            logger.info("Replica %s is disconnected: %s", session.address, session.close_reason)
            replica.scope.cancel()
            if replica in self._followers:
                self._followers.remove(replica)
                if replica.state.is_psync and self._left_at_s is not None:
                    self._left_at_s = self._monotonic()
                self._stop_if_unused()
            self.recount()

    def recount(self) -> None:
        """Applies `min-replicas-to-write`. Raises ValueRefusedError if a cluster has it."""
        settings, now_s = self._context.settings, self._monotonic()
        wanted, lag_s = settings.min_replicas_to_write, settings.min_replicas_max_lag_s
        if wanted and self._context.server.cluster is not None:
            raise ValueRefusedError("it must be 0 in a cluster; use consistency-default")
        states = [replica.state for replica in self._followers if replica.state.is_online]
        count = sum([int(now_s - state.acknowledged_at_s) <= lag_s for state in states])
        self._conditions.set_lacking_replicas(
            count < wanted and lag_s > 0 and not settings.replicaof
        )

    # --- the stream ---

    def _follow(self, replica: _Replica) -> None:
        if not self._is_streaming:
            self._start()
        if not self._followers:
            self._pinged_at_s = self._monotonic()
        self._stream.select_again()
        self._followers.append(replica)

    def _start(self) -> None:
        self._is_streaming, self._reactor.commit_keyspace = True, self._commit
        self._written_offset, self._asked_offset = self.offset, -1  # the offset may have gone back
        self._stream.start()

    def _stop_if_unused(self) -> None:
        now_s, left_at_s = self._monotonic(), self._left_at_s
        if self._is_streaming and not self._followers and now_s >= self._awaited_until_s:
            ttl_s = self._context.settings.repl_backlog_ttl_s
            if left_at_s is None or 0 < ttl_s <= now_s - left_at_s:
                self._stop()

    def _stop(self) -> None:
        """Later writes are missing from the stream, so it gets a new id."""
        self._is_streaming, self._reactor.commit_keyspace = False, self._keyspace.commit
        self._stream.stop()
        self._followers, self._left_at_s, self._awaited_until_s = [], None, 0.0
        self._written_offset = 0  # the file of any later replica has these writes
        self.history.rename(self._new_identifier())
        self.history.clear(self.offset)

    def _new_identifier(self) -> str:
        return f"{self._context.random.getrandbits(160):040x}"

    def _commit(self) -> int | None:
        """Calls `Keyspace.commit`, and passes the commands of the tick on if it succeeds."""
        try:
            log_offset = self._keyspace.commit()
        except StorageError:
            self._stream.drop_tick()
            raise
        tick = self._stream.take_tick()
        if tick.failure:
            for replica in self._followers:
                if tick.failure == TICK_TOO_LONG and not replica.session.is_gone:
                    self._output.overflow_count += 1
                self._disconnect(replica, tick.failure)
            logger.warning("All replicas need a new snapshot: %s", tick.failure)
            self._stop()
        elif tick.pieces:
            self._publish(b"".join(tick.pieces), tick)
            self._written_offset = self.offset
        return log_offset

    def _publish(self, data: bytes, tick: Tick | None = None) -> None:
        self.history.append(data, self._context.settings.repl_backlog_size_bytes)
        if tick is not None and tick.extensions:
            self.history.note_extensions(tick.extensions)
        for replica in self._followers:
            replica.due.append((self._engine.appended_offset, data))
            replica.due_bytes += len(data)
            self._output.mark_dirty(replica.session)
            if not replica.is_pinned:
                self._stream.select_again()  # any tick may become its first one
            if tick is not None and tick.extensions:
                replica.needed |= tick.extensions
                self._check_extensions(replica)

    def _check_extensions(self, replica: _Replica) -> None:
        """A Redis replica skips a command that it does not have, but refuses such a file."""
        state = replica.state
        may_skip = (state.is_psync or state.is_server) and not state.has_all_types
        if may_skip and replica.known is not None:
            for extension in replica.needed - replica.known:
                self._disconnect(replica, f"it needs a new snapshot with {extension.value}")
            if replica.has_stream and not replica.session.is_gone:
                self.history.unproven |= set(Extension) - replica.known

    def _measure(self, file: RdbFile, state: ReplicaState) -> Iterator[bytes]:
        """Raises CommandError if the replica may be unable to load the file.

        Redis deletes its data before it loads a file.
        """
        settings = self._context.settings
        options = {
            Extension.JSON: ("repl-json", settings.repl_json),
            Extension.FIELD_EXPIRY: ("repl-field-expiry", settings.repl_field_expiry),
        }
        for _ in file.measure():
            for extension in (
                file.extensions if state.is_server and not state.has_all_types else ()
            ):
                name, is_allowed = options[extension]
                if not is_allowed:
                    self._next_psync_s = self._monotonic() + _REFUSAL_GAP_S
                    raise CommandError(
                        f"NOMASTERLINK This server has {extension.value}. If all replicas support"
                        f" them, set {name} to yes"
                    )
            yield b""

    def _disconnect(self, replica: _Replica, reason: str) -> None:
        if not replica.session.is_gone:
            logger.warning("Disconnecting replica %s: %s", replica.session.address, reason)
            self._output.close_later(replica.session, reason)
            self._output.request_tick()

    def end_tick(self, session: Session, wait_offset: int | None) -> None:
        if session.is_gone:
            return
        replica, ready = self._replicas[session], session.replies.ready
        has_replies = any(ready) or session.replies.has_places
        ready.clear()
        if has_replies:
            self._disconnect(replica, "it has sent a command whose reply would corrupt the stream")
        elif session.is_closing and not replica.state.is_online:
            self._output.close_later(session, session.close_reason)
        elif replica.is_pinned:
            if replica.missed is not None:
                session.replies.put(replica.missed)
                replica.missed = None
            ready += [data for _, data in replica.due]
            replica.state.streamed_bytes += replica.due_bytes
            replica.due, replica.due_bytes = [], 0
            self._output.end_tick(session, wait_offset)
        else:
            self._output.check_limits(session, replica.due_bytes)

    def beat(self, now_s: float) -> None:
        """Must be called once a second, between ticks."""
        self.recount()
        self._stop_if_unused()
        self.history.trim(self._context.settings.repl_backlog_size_bytes)
        period_s = self._context.settings.repl_ping_replica_period_s
        if self._followers and now_s - self._pinged_at_s >= period_s - _KEEPALIVE_S / 2:
            self._pinged_at_s = now_s
            self._publish(_PING)
            self._output.request_tick()
        for session, replica in self._replicas.items():
            if replica.known is None and not (session.is_gone or session.replies.is_sendable):
                self._put(session, b"\n")
            # It sends an acknowledgement each second, or an empty line while it loads the file.
            if replica.state.is_psync and replica.state.is_online:
                is_silent = session.last_active_s == replica.active_at_s
                replica.active_at_s = session.last_active_s
                replica.silent_beats = replica.silent_beats + 1 if is_silent else 0
                if replica.silent_beats > self._context.settings.repl_timeout_s:
                    self._disconnect(replica, "it has sent nothing for repl-timeout")

    # --- the file ---

    async def run(self) -> None:
        """Starts a task for each replica that needs a file, until cancelled."""
        async with trio.open_nursery() as nursery:
            while True:
                await self._wakeup.wait()
                while self._new:
                    nursery.start_soon(self._serve, self._new.pop(0))

    async def _serve(self, replica: _Replica) -> None:
        session = replica.session
        if replica.state.is_psync or replica.state.is_server:
            await trio.sleep(max(self._next_psync_s - self._monotonic(), 0))
            self._next_psync_s = self._monotonic() + _PSYNC_GAP_S
        if self._keyspace.has_changes:  # neither the tables nor the stream would have them
            self._reactor.begin_tick()
            self._reactor.end_tick()
        if session.is_gone:
            return
        try:
            with replica.scope:
                async with AsyncExitStack() as pins:
                    await self._send_file(replica, pins)
        except CommandError as failure:
            self._refuse(replica, failure.text)
        except (StorageError, OSError) as failure:
            self._refuse(replica, f"ERR The snapshot has failed: {failure}")
        except Exception as failure:
            report_fault(failure, "a snapshot")
            self._refuse(replica, f"ERR internal error ({type(failure).__name__})")
        finally:
            if not replica.state.is_online:
                self._output.close_later(session, "its snapshot was interrupted")
                self._output.request_tick()

    def _refuse(self, replica: _Replica, text: str) -> None:
        if replica.known is None and not replica.session.is_gone:
            self._put(replica.session, error(text))
        self._disconnect(replica, text)

    async def _send_file(self, replica: _Replica, pins: AsyncExitStack) -> None:
        session, state = replica.session, replica.state
        logger.info("Replica %s asks for a snapshot", session.address)
        if self._context.server.cluster is None:
            tables = [await self._pin_all(replica, pins)]
        else:
            tables = await self._pin_partitions(session, pins)
        # A file without a stream has no exact offset, so no replica must continue from it.
        identifier = self.history.identifier if replica.has_stream else self._new_identifier()
        head = b"+FULLRESYNC %b %d\r\n" % (identifier.encode(), self._begin(replica, tables))
        described = [self._backups.describe(one) for one in tables]
        sources = [(one, its.keyspaces) for one, its in zip(tables, described, strict=True)]
        libraries = described[0].libraries.values() if described else self._libraries()
        file = RdbFile(
            sources if state.wants_keys else [],
            libraries if state.wants_functions else [],
            self._keyspace.state.collections,
            # After a failed SELECT, Redis would write to the previous database.
            len(self._keyspace.databases) if state.is_server else 0,
            described[0].indexes if described and state.has_all_types else None,
        )
        await self._send(session, self._measure(file, state))
        if self._context.server.cluster is not None:
            self._check_slots(session)  # a leader that was cut off has stepped down by now
        replica.known = file.extensions
        self._check_extensions(replica)
        await self._send(session, [head * state.is_psync + b"$%d\r\n" % file.length])
        await self._send(session, file.pieces())
        logger.info("Replica %s has got a snapshot of %d bytes", session.address, file.length)
        if state.is_psync and replica in self._followers:
            self._left_at_s = self._monotonic()
        self._go_online(replica)

    def _go_online(self, replica: _Replica) -> None:
        session, state = replica.session, replica.state
        state.is_online, state.acknowledged_at_s = True, self._monotonic()
        self.recount()
        session.replies.waiting.popleft()  # the pending reply
        if replica.has_stream:
            self._output.mark_dirty(session)
        else:
            if not state.is_rdb_only:
                self._put(session, error(_NO_STREAM))
            self._output.close_after_output(session, "it has got its snapshot")
        self._output.request_tick()

    def _libraries(self) -> list[bytes]:
        return self._context.server.functions.codes()

    async def _pin_all(self, replica: _Replica, pins: AsyncExitStack) -> PinnedTables:
        failures = self._engine.statistics().sync_failures
        if replica.has_stream:
            self._follow(replica)
        tables = await pins.enter_async_context(self._engine.backups.pin_all())
        if self._engine.statistics().sync_failures != failures:
            # The log was rewritten, so the tables may have records beyond their offset.
            raise CommandError("TRYAGAIN The log could not be synced during the snapshot")
        return tables

    def _begin(self, replica: _Replica, tables: list[PinnedTables]) -> int:
        """Drops the ticks that the file has; returns the offset of the first other one."""
        if replica.has_stream:
            replica.due = [one for one in replica.due if one[0] > tables[0].log_offset]
            replica.due_bytes = sum([len(data) for _, data in replica.due])
        replica.is_pinned = True
        return self.offset - replica.due_bytes

    async def _send(self, session: Session, pieces: Iterable[bytes]) -> None:
        """Sends each piece when the last one has left. Other tasks run between slices."""
        pause_at_s = 0.0
        for piece in pieces:
            if piece:
                await self._wait_sent(session)
                self._put(session, piece)
            if self._monotonic() >= pause_at_s:
                await trio.lowlevel.checkpoint()
                pause_at_s = self._monotonic() + _SLICE_S
        await self._wait_sent(session)

    async def _wait_sent(self, session: Session) -> None:
        """Raises CommandError after `repl-timeout`. Never returns for a closed session."""
        started_s = self._monotonic()
        while session.is_gone or session.replies.is_sendable:
            if self._monotonic() - started_s > self._context.settings.repl_timeout_s:
                raise CommandError("ERR the replica has read nothing for repl-timeout")
            await trio.sleep(_POLL_S)

    def _put(self, session: Session, data: bytes) -> None:
        """Sends bytes ahead of the commands, unless earlier bytes have yet to be sent."""
        if not session.replies.is_sendable:
            session.replies.give_back(data)
            self._output.send_waiting(session)
            if session.is_gone:
                self._output.request_tick()

    # --- in a cluster ---

    def follow_partitions(self) -> None:
        """Must be called when the partitions that this node leads may have changed."""
        partitions = self._keyspace.partitions
        assert partitions is not None
        led = SlotSet.union(SlotSet.span(*one) for part in partitions.led for one in part.ranges)
        if led != self._led:
            self._led, self._led_since_s = led, self._monotonic()

    def _check_slots(self, session: Session) -> None:
        """Raises CommandError unless the file has the slots that CLUSTER NODES has shown.

        `redis-cli --cluster backup` connects to all nodes first, and then reads one after the
        other. A slot that moves in between could be missing from all files.
        """
        port = self._context.server.cluster
        assert port is not None
        if port.is_starting or port.map() is None:
            raise CommandError("CLUSTERDOWN This node does not have the current cluster map")
        self.follow_partitions()
        is_as_shown = picture(port, 0).own.slots == self._led
        if not is_as_shown or self._led_since_s > session.created_at_s:
            raise CommandError(_OTHER_SLOTS)

    async def _pin_partitions(self, session: Session, pins: AsyncExitStack) -> list[PinnedTables]:
        self._check_slots(session)
        partitions, pin = self._keyspace.partitions, self._engine.backups.pin_group
        assert partitions is not None
        # With indexes of one moment, one flush usually serves all partitions.
        ends = [(part.log, part.log.last) for part in partitions.led]
        tables = [await pins.enter_async_context(pin(log, index)) for log, index in ends]
        if SlotSet.union(SlotSet.span(*span) for one in tables for span in one.slots) != self._led:
            raise CommandError(_OTHER_SLOTS)
        return tables
