"""Connects the parts of a node, and implements the interface of commands to the server.

`Node` creates the keyspace, dispatch, reactor and background tasks for an open engine, and
implements `ServerPort`. Its methods only call the responsible part.
"""

import logging
import random
from collections.abc import Callable, Iterable
from typing import Final

import trio

from cluster.overview import Event
from cluster.replication.messages import Comparison
from cluster.slots import SLOT_COUNT
from meridian_resp.commands.client import client_line
from meridian_resp.config.choices import AppendFsync
from meridian_resp.config.component_options import CHANGEABLE_STORAGE_OPTIONS, storage_options
from meridian_resp.config.settings import Settings
from meridian_resp.keyspace.keyspace import Keyspace
from meridian_resp.keyspace.system_records import (
    has_only_partitions,
    is_uncounted,
    recount,
    recount_partitions,
)
from meridian_resp.protocol.request_limits import RequestLimits
from meridian_resp.routing.forward_execution import ForwardExecution
from meridian_resp.routing.publications import PUBLICATION_BYTES_MAX
from meridian_resp.routing.routed_commands import RoutedCommands
from meridian_resp.scripting.function_libraries import FunctionLibraries
from meridian_resp.scripting.scripts import Scripts
from meridian_resp.search.service import Search
from meridian_resp.server.accounting import Accounting
from meridian_resp.server.backups import Backups
from meridian_resp.server.beats import REST_S, Beats, next_beat
from meridian_resp.server.busy_serving import BusyServing
from meridian_resp.server.cluster_serving import (
    ClusterParts,
    ClusterServing,
    DataPlane,
)
from meridian_resp.server.cluster_settings import follow_settings
from meridian_resp.server.collecting import StatisticsSources, collect_statistics
from meridian_resp.server.conditions import Conditions
from meridian_resp.server.dispatch import Dispatcher
from meridian_resp.server.expiry import Expiry
from meridian_resp.server.faults import run_ticks
from meridian_resp.server.io import Io
from meridian_resp.server.late_replies import LateReplies
from meridian_resp.server.listeners import Listeners
from meridian_resp.server.long_commands import LongCommands
from meridian_resp.server.open_files import ClientLimit
from meridian_resp.server.output import Output
from meridian_resp.server.primary_link import PrimaryLink
from meridian_resp.server.reactor import Reactor
from meridian_resp.server.redis_replicas import RedisReplicas
from meridian_resp.server.replaying import Replaying
from meridian_resp.server.saving import Saving
from meridian_resp.server.script_calls import ScriptCalls
from meridian_resp.server.sessions import Sessions
from meridian_resp.server.tls_contexts import TlsContextSource
from meridian_resp.server.turns import Turns
from meridian_resp.server.user_changes import follow_users
from meridian_resp.server.value_loading import ValueLoading
from meridian_resp.session.access_log import AccessLog
from meridian_resp.session.cluster_port import ReplicationStatus, SlotMarks
from meridian_resp.session.context import Context
from meridian_resp.session.handlers import Command
from meridian_resp.session.latency import LatencyMonitor
from meridian_resp.session.notifications import Notifications
from meridian_resp.session.pubsub import PubSub
from meridian_resp.session.registry import CommandTable
from meridian_resp.session.runnable import Runnables
from meridian_resp.session.session import Session
from meridian_resp.session.slow_log import SlowLog
from meridian_resp.session.statistics import Rates, ServerStatistics
from meridian_resp.session.tracking import Tracking
from meridian_resp.types import collection_classes
from storage import StorageError, StorageStatistics
from storage.blocking import run_in_thread
from storage.engine import Engine
from storage.wakeup import Wakeup

logger = logging.getLogger(__name__)

_TENTH_S: Final = 0.1
#: How long commands wait for the map after a restart, at most.
_STARTING_S: Final = 20.0


def open_keyspace(engine: Engine, settings: Settings, now_ms: int) -> Keyspace:
    """Opens the databases of a recovered engine.

    Raises:
        StorageError: the system records cannot be read, or there are keys in databases that are
            not configured.
    """
    if is_uncounted(engine.store):
        logger.warning("Counting the keys after `meridian-ctl sstable repair --accept-loss`")
        try:
            (recount_partitions if has_only_partitions(engine.store) else recount)(engine.store)
        except StorageError as error:
            logger.error("The counts of keys may be wrong until the next start: %s", error)
    keyspace = Keyspace(
        engine.store,
        collection_classes(),
        databases=settings.databases,
        cache_bytes_max=settings.share(settings.cache_size_mb << 20),
    )
    keyspace.open(now_ms)
    if settings.replicaof is None and keyspace.numbered.position is not None:
        logger.warning("This server was a replica. Without the option replicaof it accepts writes")
        keyspace.numbered.drop_position()
    return keyspace


class Node:
    """All parts of a server above storage. Implements `ServerPort`.

    Args:
        cluster: None on a node without a cluster.

    Raises:
        OSError: the files for `tls-port` are missing or invalid.
    """

    def __init__(
        self,
        engine: Engine,
        io: Io,
        keyspace: Keyspace,
        settings: Settings,
        table: CommandTable[Command],
        rng: random.Random,
        cluster: ClusterParts | None = None,
    ) -> None:
        self.engine = engine
        self.io = io
        self.settings = settings
        self.keyspace = keyspace
        self.run_id = f"{rng.getrandbits(160):040x}"
        self.started_at_s = io.wall_ms() / 1000
        self.limits = RequestLimits(bulk_bytes_max=settings.proto_max_bulk_len_bytes)
        self.runnables = Runnables(table, is_in_cluster=cluster is not None)
        self.conditions = Conditions(keyspace, self.runnables.allowed)
        self.slow_log = SlowLog(settings.slowlog_log_slower_than_us, settings.slowlog_max_len)
        self.access_log = AccessLog(settings, io.monotonic, io.wall_ms, client_line)
        self.tls_contexts = TlsContextSource(settings, io.wall_ms)
        self.latency = LatencyMonitor(settings.latency_monitor_threshold_ms)
        #: A transaction or script is running; see `ServerPort`.
        self.is_in_transaction = False
        self.cluster = None if cluster is None else cluster.port
        self.slot_marks = SlotMarks()
        self.cluster_events: list[Event] = []
        #: SHUTDOWN was called.
        self.stop_wanted = Wakeup()
        self.context = Context(keyspace, settings, table, self, rng)
        self.notifications = Notifications(self.context)
        self.output = Output(io)
        self.pubsub = PubSub(
            self.output.mark_dirty,
            self.output.close_flooded,
            forwarded_bytes_max=None if cluster is None else PUBLICATION_BYTES_MAX,
            # They are sent at once, and must leave room on each link for other messages.
            queued_bytes_max=settings.peer_queue_max_bytes // 2,
        )
        self.tracking = Tracking(
            keyspace.state, settings, table,
            find_writer=self.context.find_writer, find_session=self.find_session,
            mark_dirty=self.output.mark_dirty, request_tick=self.output.request_tick,
        )  # fmt: skip
        self._sync_wanted = Wakeup()
        self._map_changed = Wakeup(), Wakeup()
        self._build_turns(cluster)
        self._build_reactor()
        self._build_scripts(rng)
        self.saving = Saving(engine, keyspace, io.wall_ms)
        self.rates = Rates()
        self._tenth_at_s = self._second_at_s = 0.0
        engine.on_synced = self.reactor.on_synced
        engine.live_keyspaces = lambda: keyspace.numbered.live_keyspace_ids
        engine.on_expired = keyspace.enter_reported
        self._follow_settings()

    def _build_turns(self, cluster: ClusterParts | None) -> None:
        """Creates the parts that run commands."""
        io, output = self.io, self.output
        self._router: RoutedCommands | None = None
        plane = None
        if cluster is not None:
            plane = DataPlane(cluster, self.engine, self.context, output, io.monotonic)
            self._router = plane.commands
            self._router.install(self.runnables)
        self.accounting = Accounting(
            self.context, self.conditions, self.slow_log, self.latency, output
        )
        self.long_commands = LongCommands(self.context, output, self.accounting)
        self.dispatcher = Dispatcher(
            self.context,
            self.runnables,
            self.conditions,
            self.accounting,
            output,
            self.long_commands,
            router=self._router,
            monotonic=io.monotonic,
        )
        self.turns = Turns(
            io, self.dispatcher, self.keyspace.state, output, self.settings, self.unblock
        )
        self._starting_until_s = io.monotonic() + _STARTING_S
        self._repaired = 0
        #: None without a cluster.
        self.serving: ClusterServing | None = None
        if cluster is not None and plane is not None:
            follow_settings(cluster.port, self.settings)
            self.conditions.set_starting(cluster.port.is_starting)
            self.serving = ClusterServing(
                cluster,
                plane,
                ForwardExecution(self.context, plane.replicas, self.turns, forget=self._forget),
                output,
                LateReplies(self.runnables, self.accounting, output),
                self.pubsub,
                self.settings,
                monotonic=io.monotonic,
                on_partitions_changed=lambda: self._follow_partitions(cluster),
            )

    def _forget(self, session: Session) -> None:
        """Stops the long or blocked command of a session."""
        self.long_commands.forget(session)
        self.dispatcher.blocked.remove(session)

    def _follow_partitions(self, cluster: ClusterParts) -> None:
        if not cluster.port.is_starting:
            self._end_start()
        self.dispatcher.restart_orphans()
        if self.serving is not None:  # not while the node is being built
            self.redis_replicas.follow_partitions()
            self.search.follow()
        for wakeup in self._map_changed:
            wakeup.ring()
        if self.keyspace.memory_limit.bytes_max:
            if self.keyspace.memory_limit.bytes_max != self._memory_bytes_max():
                self._take_memory_limit()
            self.value_loading.wake()

    def _build_reactor(self) -> None:
        """Creates the parts that own the sockets."""
        io, keyspace, settings = self.io, self.keyspace, self.settings
        forgetting = [
            self._forget,
            self.conditions.remove_monitor,
            keyspace.watches.forget,
            self.pubsub.forget,
            self.tracking.stop,
            lambda session: self.redis_replicas.forget(session),
        ]
        if self.serving is not None:
            forgetting.append(self.serving.forwarding.forget)
        self.registry = Sessions(
            settings,
            self.limits,
            self.conditions,
            keyspace.databases[0],
            self.output,
            limit=ClientLimit(settings, io.open_files_max, self.engine.open_table_count),
            on_remove=forgetting,
        )
        self.listeners = Listeners(io, self.registry)
        self._activity_seen = 0, 0
        self.beats = Beats(
            self._beat, lambda: min(_TENTH_S, 1 / settings.hz), io.monotonic, self._may_rest
        )
        self.reactor: Reactor = Reactor(
            io,
            self.engine,
            self.context,
            self.dispatcher,
            self.turns,
            self.long_commands,
            self.output,
            self.registry,
            self.listeners,
            settings,
            conditions=self.conditions,
            beats=self.beats,
            sync_wanted=self._sync_wanted,
            cluster=self.serving,
        )
        find_borrowed = list if self.serving is None else self.serving.replicas.find_borrowed
        self.value_loading = ValueLoading(keyspace, self.reactor, find_borrowed)
        self.expiry = Expiry(
            self.engine,
            keyspace,
            self.reactor,
            self.conditions,
            settings,
            io.monotonic,
            self.value_loading.has_all_keys,
        )

    def _build_scripts(self, rng: random.Random) -> None:
        """Creates the parts that run scripts, and that serve other clients in the meantime."""
        self.busy = BusyServing(self.io, self.reactor, self.turns, self.output, self.conditions)
        calls = ScriptCalls(
            self.context, self.runnables, self.dispatcher, self.conditions, self.busy, self._router
        )
        keep_alive = None if self.serving is None else self.serving.keep_alive
        self.scripts = Scripts(
            self.context, self.settings, calls, self.io.monotonic, rng, keep_alive
        )
        self.functions = FunctionLibraries(self.context, self.scripts, self.engine.sync)
        ask = None if self.serving is None else self.serving.gathering.ask_all
        self.search: Search = Search(self.context, self.engine.sync, self.turns.run_soon, ask)
        stores = self.functions.store, self.search.store
        self.backups = Backups(self.engine.backups, self.context, *stores)
        self.redis_replicas: RedisReplicas = RedisReplicas(
            self.context, self.runnables, self.conditions, self.engine, self.reactor, self.output,
            self.backups, self.run_id,
        )  # fmt: skip
        replaying = Replaying(
            self.context, self.conditions, self.dispatcher, self.engine, self.reactor, self.output
        )
        self.primary: PrimaryLink = PrimaryLink(
            self.context, self.conditions, self.engine, replaying, self.redis_replicas,
            self.dispatcher.blocked, self._take_memory_limit, self._wake_waiting,
        )  # fmt: skip

    def _follow_settings(self) -> None:
        """Applies settings now and whenever CONFIG SET changes them."""
        followed: list[tuple[tuple[str, ...], Callable[[], None]]] = [
            (("slowlog-log-slower-than", "latency-monitor-threshold"), self._take_thresholds),
            (("consistency-default",), self._take_default_level),
            (("cache-size-mb",), self._take_cache_size),
            (("maxmemory", "maxmemory-policy"), self._take_memory_limit),
            (("key-size-max-bytes", "transaction-size-max-bytes"), self._take_sizes),
            (("proto-max-bulk-len",), self._take_bulk_length),
            (("client-output-buffer-limit",), self._take_output_limits),
            (("min-replicas-to-write", "min-replicas-max-lag"), self.redis_replicas.recount),
            (("notify-keyspace-events",), self._take_events),
            (CHANGEABLE_STORAGE_OPTIONS, self._take_storage_options),
        ]
        for names, hook in followed:
            hook()
            for name in names:
                self.settings.on_change(name, hook)
        follow_users(self.context, self.dispatcher.blocked, self.serving)

    def _take_thresholds(self) -> None:
        settings = self.settings
        self.slow_log.threshold_usec = settings.slowlog_log_slower_than_us
        self.latency.threshold_ms = settings.latency_monitor_threshold_ms
        self.conditions.set_slow_threshold(
            settings.slowlog_log_slower_than_us, settings.latency_monitor_threshold_ms
        )

    def _take_default_level(self) -> None:
        for runnable in self.runnables.by_full_name.values():
            runnable.leave_level(self.conditions.default_level)
        self.conditions.set_default_level(self.settings.consistency_default.value)

    def _take_cache_size(self) -> None:
        self.keyspace.cache_bytes_max = self.settings.share(self.settings.cache_size_mb << 20)

    def _take_memory_limit(self) -> None:
        self.keyspace.memory_limit.set(self._memory_bytes_max(), self.settings.maxmemory_policy)
        self.dispatcher.follow_memory()
        self.value_loading.wake()

    def _memory_bytes_max(self) -> int:
        """Returns this node's part of `maxmemory`.

        A worker gets more than an equal part while it leads more slots. Otherwise it would evict
        the keys that are about to move to a new worker.
        """
        total = 0 if self.settings.replicaof else self.settings.maxmemory_bytes  # primaries evict
        served = self.serving.replicas.served.values() if self.serving else ()
        slots = sum([len(partition.slots) for partition in served])
        return max(self.settings.share(total), total * slots // SLOT_COUNT)

    def _take_sizes(self) -> None:
        self.keyspace.key_bytes_max = self.settings.key_size_max_bytes
        self.keyspace.transaction_bytes_max = self.settings.transaction_size_max_bytes

    def _take_bulk_length(self) -> None:
        self.limits.bulk_bytes_max = self.settings.proto_max_bulk_len_bytes

    def _take_output_limits(self) -> None:
        self.output.limits = self.settings.client_output_buffer_limit

    def _take_events(self) -> None:
        self.notifications.select(self.settings.notify_keyspace_events)
        self.conditions.set_notifying(self.notifications.is_on)

    def _take_storage_options(self) -> None:
        self.engine.reconfigure(storage_options(self.settings))
        self.reactor.waits_for_sync = self.settings.appendfsync is AppendFsync.ALWAYS
        # Earlier replies may still wait for an fsync because of `always`.
        self._sync_wanted.ring()

    # --- running ---

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Serves clients until cancelled: runs the reactor, expiry, long commands and periodic
        work.
        """
        async with trio.open_nursery() as nursery:
            await nursery.start(self.long_commands.run, self.turns)
            await nursery.start(self.saving.run)
            nursery.start_soon(self.backups.run)
            nursery.start_soon(self.redis_replicas.run)
            nursery.start_soon(self.primary.run)
            nursery.start_soon(run_ticks, self.expiry.run)
            nursery.start_soon(run_ticks, self.value_loading.run)
            nursery.start_soon(run_ticks, self.beats.run)
            nursery.start_soon(self._sync_on_request)
            if self.serving is not None:
                nursery.start_soon(self.serving.run)
                nursery.start_soon(self.serving.replicas.run)
                nursery.start_soon(self.functions.store.run, self._map_changed[0])
                nursery.start_soon(self.search.store.run, self._map_changed[1])
            task_status.started()
            await run_ticks(self.reactor.run)

    async def _sync_on_request(self) -> None:
        """Syncs the log for replies that wait for it although `appendfsync` is not `always`."""
        while True:
            await self._sync_wanted.wait()
            try:
                await self.engine.sync()
            except StorageError as failure:
                logger.error("The log could not be synced: %s", failure)
                await trio.sleep(1)
                self._sync_wanted.ring()
                continue
            self.reactor.on_synced()

    def _beat(self, now_s: float) -> None:
        """Runs expiry `hz` times a second, and other periodic work every 0.1 s or 1 s."""
        self.expiry.beat(now_s)
        if now_s >= self._tenth_at_s:
            self._tenth_at_s = next_beat(now_s, _TENTH_S)
            self._each_tenth(now_s)
        if now_s >= self._second_at_s:
            self._second_at_s = next_beat(now_s, 1.0)
            self._each_second(now_s)

    def _may_rest(self) -> bool:
        """Returns whether the server is idle and no timer is due within a second."""
        # A follower runs no commands, but must watch its disk while its log grows.
        activity = self.accounting.total_calls, self.engine.appended_offset
        keyspace = self.keyspace
        soon_ms = self.io.wall_ms() + round(REST_S * 1000)
        is_idle = activity == self._activity_seen
        self._activity_seen = activity
        return is_idle and not (
            keyspace.state.is_paused
            or self.engine.store.is_tight  # background work can fill the disk within a second
            or keyspace.must_trim
            or keyspace.expiry_index.has_due(soon_ms)
            or keyspace.state.field_index.has_due(soon_ms)
            or self.dispatcher.blocked.has_due(soon_ms)
        )

    def _each_tenth(self, now_s: float) -> None:
        self.rates.sample(
            now_s,
            self.accounting.total_calls,
            self.turns.input_bytes,
            self.output.total_bytes,
        )
        self.engine.space.check()
        self.keyspace.large.spare_disk_bytes = self.engine.space.spare_bytes
        if (shortage := self.engine.space.shortage) != self.conditions.shortage:
            self.conditions.set_shortage(shortage)
            self.keyspace.jobs.pause_removals(shortage is not None and shortage.is_acute)
            self.output.request_tick()
        if self.serving is not None:
            find = self.serving.replicas.core.find_cramped
            self.conditions.set_cramped(find(for_growth=False), find(for_growth=True))
            if self.keyspace.memory_limit.cramped != self.conditions.cramped:
                self.keyspace.memory_limit.cramped = self.conditions.cramped
                self.output.request_tick()  # it may evict the keys of these partitions again
        if self.conditions.end_pause_if_over(self.io.wall_ms()):
            self._wake_waiting()
        if self.dispatcher.blocked.has_due(self.io.wall_ms()):
            self.turns.run_soon(self.dispatcher.time_out_blocked)
        if self.keyspace.ready:
            self.output.request_tick()  # awaited keys changed while writes were refused or paused
        self.keyspace.trim_if_idle()
        self.keyspace.state.listings.trim(self.io.wall_ms())
        self.value_loading.resume()

    def _each_second(self, now_s: float) -> None:
        if now_s >= self._starting_until_s:
            self._end_start()
        if self.serving is not None:
            repaired = self.serving.replicas.transfers.repaired
            self._forget_repaired_failures(repaired + self.engine.snapshots.recovered)
        else:
            self._forget_repaired_failures(self.engine.discarded_count)
        self.engine.check_syncs()
        self.listeners.accept_again()
        self.listeners.close_stalled()
        self.output.close_slow(now_s)
        self.redis_replicas.beat(now_s)
        self.primary.beat()
        limit_s = self.settings.timeout_s
        if limit_s:
            for session in list(self.registry.all()):
                has_work = session.is_held_up or session.is_queued_to_run or session.is_parked
                is_listening = session.is_monitor or session.is_subscriber
                is_patient = has_work or (is_listening and not session.is_closing)
                is_idle = now_s - session.last_active_s > limit_s and not is_patient
                if is_idle and not (session.is_replica or session.replies.has_pending):
                    self.output.close_later(session, f"idle for more than {limit_s} s")
        if self.output.closing:
            self.reactor.begin_tick()
            self.reactor.end_tick()

    def _forget_repaired_failures(self, repaired: int) -> None:
        """Lets the health checks succeed again once damaged tables are replaced or readable."""
        if repaired != self._repaired and not self.engine.statistics().damaged_tables:
            self._repaired = repaired
            self.accounting.read_failures, self.accounting.last_read_failure = 0, ""

    def _end_start(self) -> None:
        if self.conditions.is_starting:
            self.conditions.set_starting(False)
            self._wake_waiting()

    def _wake_waiting(self) -> None:
        proxies = () if self.serving is None else self.serving.execution.running
        for session in (*self.registry.all(), *proxies):
            if session.is_waiting:
                self.turns.queue_to_run(session)

    # --- ServerPort ---

    def monotonic(self) -> float:
        return self.io.monotonic()

    async def sleep(self, seconds: float) -> None:
        await trio.sleep(seconds)

    async def compute[T](self, work: Callable[[], T]) -> T:
        return await run_in_thread(work)

    def set_active_expiry(self, is_enabled: bool) -> None:
        self.expiry.is_active = is_enabled

    def remove_monitor(self, session: Session) -> None:
        self.conditions.remove_monitor(session)

    def sessions(self) -> Iterable[Session]:
        return [session for session in self.registry.all() if not session.is_gone]

    def find_session(self, identifier: int) -> Session | None:
        session = self.registry.find(identifier)
        return None if session is None or session.is_gone else session

    def close_session(self, session: Session) -> None:
        if session is self.context.session:
            self.output.close_after_output(session, "closed by its own command")
        else:
            # Do not wait for its output: the client may be killed because it does not read.
            self.output.close_later(session, "closed by another client's command")
            self.pubsub.forget(session)
            if self.serving is not None:  # the leader must learn of it before the next push
                self.serving.end_wait(session)

    def pause(self, until_ms: int, *, writes_only: bool) -> None:
        was_paused = self.keyspace.state.is_paused
        self.conditions.pause(until_ms, writes_only=writes_only)
        if self.is_in_transaction and not was_paused:
            # Its remaining commands still write, so they must be able to delete expired keys.
            self.keyspace.state.is_paused = False

    def unblock(self, session: Session, refusal: str | None) -> bool:
        wait = self.long_commands.waits.get(session)
        if wait is None or wait.timeout.cancel_called:
            if self.dispatcher.unblock(session, refusal):
                return True
            return self.serving is not None and self.serving.end_wait(session, refusal or "")
        wait.timeout.cancel()
        if refusal is not None:
            wait.refusal = self.accounting.count_error(refusal)
        return True

    def end_blocking(self, session: Session, refusal: str) -> None:
        if self.unblock(session, refusal) and session not in self.long_commands.waits:
            self.output.close_after_output(session, "the role of the server has changed")

    def unpause(self) -> None:
        self.conditions.unpause()
        self._wake_waiting()

    def add_monitor(self, session: Session) -> None:
        self.conditions.add_monitor(session)

    def change_state(self, session: Session) -> None:
        session.parser.authenticated = session.is_authenticated
        self.conditions.change_state(session)

    def finish_now(self, steps: Iterable[None]) -> None:
        for _ in steps:
            self.keep_alive()

    def keep_alive(self) -> None:
        if self.serving is not None:
            self.serving.keep_alive()

    def execute_queued(self, session: Session) -> bytes:
        self.is_in_transaction = True
        try:
            return self.dispatcher.execute_queued(session)
        finally:
            self.is_in_transaction = False
            self.keyspace.state.is_paused = self.conditions.is_paused

    def replication(self) -> ReplicationStatus | None:
        return None if self.serving is None else self.serving.health.status(self.io.monotonic())

    async def compare_copies(self, partition: int) -> Comparison:
        assert self.serving is not None
        replicas = self.serving.replicas
        if replicas.map is not None and partition in replicas.map.partitions:
            self.serving.routing.wanted.update(replicas.map.partitions[partition].voters)
        return await replicas.transfers.repairs.compare(partition)

    async def wait_copies(
        self, session: Session, wanted: int, timeout_s: float, *, is_fsynced: bool
    ) -> int:
        timeout = self.long_commands.waits[session].timeout
        timeout.relative_deadline = timeout_s
        if self.serving is not None:
            gathering = self.serving.gathering
            return await gathering.wait_copies(session, wanted, timeout, is_fsynced=is_fsynced)
        if not is_fsynced:
            return 1 + await self.redis_replicas.wait_acknowledged(wanted - 1, timeout)
        copies = 0
        with timeout:
            await self.engine.sync()
            copies = 1
            if wanted > copies:
                await trio.sleep_forever()
        return copies

    def statistics(self) -> ServerStatistics:
        sources = StatisticsSources(
            run_id=self.run_id,
            started_at_s=self.started_at_s,
            io=self.io,
            settings=self.settings,
            keyspace=self.keyspace,
            registry=self.registry,
            reactor=self.reactor,
            rates=self.rates,
            runnables=self.runnables,
            conditions=self.conditions,
            turns=self.turns,
            output=self.output,
            accounting=self.accounting,
            expiry=self.expiry,
            pubsub=self.pubsub,
            tracking=self.tracking,
            scripts=self.scripts,
            functions=self.functions,
            search=self.search,
            saving=self.saving,
            slow_log=self.slow_log,
            tls_contexts=self.tls_contexts,
            link=self.primary.status(),
            serving=self.serving,
        )
        return collect_statistics(sources, self.replication())

    def storage_statistics(self) -> StorageStatistics:
        return self.engine.statistics()

    def reset_statistics(self) -> None:
        for runnable in self.runnables.by_full_name.values():
            runnable.reset()
        self.accounting.touched.clear()  # these commands now have no calls in this tick
        self.accounting.total_calls = 0
        self.accounting.errors_by_code.clear()
        self.registry.accepted_count = self.registry.rejected_count = 0
        self.turns.input_bytes = self.output.total_bytes = self.output.overflow_count = 0
        self.keyspace.counters.reset()
        self.expiry.spent_s = 0.0
        self.redis_replicas.reset_statistics()

    async def flush_storage(self) -> None:
        await self.saving.flush()

    def start_background_flush(self) -> bool:
        return self.saving.start()

    def last_save(self) -> tuple[int, bool]:
        return self.saving.last_s, self.saving.was_good

    def is_saving(self) -> bool:
        return self.saving.is_running

    def shutdown(self) -> None:
        self.stop_wanted.ring()
