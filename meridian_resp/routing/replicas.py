"""The replicas on this node: connects the replication core with the keyspace.

A partition is *served* while this node may run commands for it. It then has a `Database`, whose
changes become one log entry per tick. When the core stops serving, or an append fails, the
partition is closed and its cached values are dropped; that is the only undo.

The core changes only before the first command of a tick and in `commit`. `refresh` is called after
both, so no command sees a partition that the core no longer serves.
"""

import logging
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Final, Protocol, cast

import trio

from cluster.raft import Role
from cluster.replication.copies import Adopted
from cluster.replication.quorum_waits import Failed, Failure
from cluster.replication.replicator import Replicator
from cluster.replication.sender import Write
from cluster.safety_copies import save_moved_partitions
from cluster.slots import SLOT_COUNT
from cluster.transfers import Transfers
from meridian_resp.config.component_options import replication_options
from meridian_resp.errors import CommandError, append_failed
from meridian_resp.protocol.replies import error
from meridian_resp.session.cluster_port import is_outside
from storage.entry_format import KeyCounts
from storage.errors import BatchTooLargeError, StorageError
from storage.options import MEGABYTE
from storage.wakeup import Wakeup

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable
    from random import Random

    from cluster.metadata.values import ClusterMap, MapPartition
    from cluster.replication.group import Group
    from cluster.replication.link import Link
    from cluster.replication.messages import Message
    from meridian_resp.config.settings import Settings
    from meridian_resp.keyspace.keyspace import Keyspace
    from meridian_resp.keyspace.partitions import PartitionDatabase
    from meridian_resp.session.cluster_port import ClusterPort
    from meridian_resp.session.session import Session
    from storage.engine import Engine

logger = logging.getLogger(__name__)

#: The levels that need a single replica.
ONE: Final = frozenset({"ONE", "1"})
_QUORUM: Final = frozenset({"QUORUM", "LOCAL_QUORUM"})
#: For this long, a partition is expected to return to its preferred leader. A restart takes less.
_BORROWED_S: Final = 60.0
LEADERSHIP_LOST: Final = (
    "NOQUORUM the leader lost its majority before enough replicas had answered; the write may "
    "still take effect"
)


class Held(Protocol):
    """A reply or message that waits until enough replicas have acknowledged its tick."""

    def release(self) -> None: ...

    def fail(self, text: str, failed: Failed) -> None:
        """The quorum was not reached. `text` is the error for clients."""


class Replying(Protocol):
    """The part of the server that sends replies (`server.output.Output`)."""

    late_errors: list[tuple[Session, str]]

    def mark_dirty(self, session: Session) -> None: ...

    def close_after_output(self, session: Session, reason: str) -> None: ...

    def request_tick(self) -> None: ...


class Partition:
    """A served partition. Each time serving resumes, a new object is created.

    Attributes:
        is_full: too much of its log is uncommitted, so new commands wait.
        full_at: when it last became full, plus the pauses of this node since then.
        is_overdue: it has been full for `cluster-forward-timeout`, so commands that cannot be
            forwarded fail instead of waiting. Forwarded requests have their own timeout.
    """

    __slots__ = (
        "database", "first", "full_at", "group", "is_closed", "is_full", "is_overdue", "number",
        "opened_at", "slots", "term",
    )  # fmt: skip

    def __init__(self, group: Group, database: PartitionDatabase, opened_at: float) -> None:
        self.opened_at = self.full_at = opened_at
        self.group = group
        self.number, self.term, self.first = group.number, group.term, group.first
        self.slots = group.slots
        self.database = database
        self.is_full = self.is_overdue = self.is_closed = False

    @property
    def is_current(self) -> bool:
        group = self.group
        is_same = (group.term, group.first, group.slots) == (self.term, self.first, self.slots)
        return is_same and group.is_serving


#: A command's use of a partition: the session, the position of the reply among those of the tick,
#: and the quorum that the reply needs (group and number of replicas).
_Use = tuple["Session", int, tuple["Group", int]]


class _HeldReplies:
    """The replies of a client in one tick. Implements `Held`."""

    __slots__ = ("_has_changed", "_has_changed_in_exec", "_output", "_place", "_session", "_uses")

    def __init__(self, session: Session, output: Replying, uses: list[_Use], tick: int) -> None:
        self._uses = uses
        self._session = session
        self._output = output
        self._place = session.replies.hold_tick()
        self._has_changed = session.queue is not None or session.changed_in_tick == tick
        self._has_changed_in_exec = session.changed_by_exec_in_tick == tick

    def release(self) -> None:
        self._place.is_settled = True
        if not self._session.is_gone:
            self._output.mark_dirty(self._session)

    def fail(self, text: str, failed: Failed) -> None:
        session = self._session
        reply = error(text)
        positions: Iterable[int] = range(len(self._place.parts))
        if failed.unmet is not None:
            positions = [at for s, at, need in self._uses if s is session and need in failed.unmet]
        session.replies.fail_held(self._place, reply, positions)
        self._output.late_errors += [(session, text)] * self._place.parts.count(reply)
        must_close = self._has_changed if failed.unmet is None else self._has_changed_in_exec
        if must_close and any(self._place.parts) and not session.is_gone:
            # The error may have replaced the reply to MULTI or CONSISTENCY, so the client cannot
            # tell that its transaction is still open, or which level it uses.
            reason = "a write failed while the state of the connection changed"
            self._output.close_after_output(session, reason)
        self.release()


def note_write(session: Session, group: int, term: int, level: str) -> None:
    """Records a write for WAIT and WAITAOF, with its term if a later leader could lack it."""
    if not session.written.get(group):
        session.written[group] = term if level in ONE else 0
    if group not in session.unfsynced and term and level != "LINEARIZABLE":
        session.unfsynced[group] = term


class Replicas:
    """The replication core of a node, and the partitions that it serves.

    Args:
        boot: see `os_files.boot_id`.
        find_tick: returns `Context.ticks`.

    Attributes:
        map: the cluster map that the core has.
        by_slot: the served partition of each slot. The list object never changes.
        has_changed: leaders or served partitions have changed. The server resets it.
        must_wake_waiters: a partition is no longer full, or is overdue. The server resets it.
        overfilled: the full partitions that a script without declared keys has written to.
    """

    def __init__(
        self,
        port: ClusterPort,
        engine: Engine,
        keyspace: Keyspace,
        settings: Settings,
        output: Replying,
        *,
        boot: str,
        random: Random,
        monotonic: Callable[[], float],
        find_tick: Callable[[], int],
    ) -> None:
        self._port = port
        self._engine = engine
        self._keyspace = keyspace
        self._settings = settings
        self._output = output
        self._boot = boot
        self._random = random
        self._monotonic = monotonic
        self._find_tick = find_tick
        self.partitions = keyspace.divide()
        self.options = replication_options(settings)
        self.default_level: str = settings.consistency_default.value
        self.core, self.transfers = self._new_core()
        self._transferring = trio.CancelScope()
        #: The former core is installing a snapshot, so the new one must not open the logs yet.
        self._is_store_busy = False
        self.map: ClusterMap | None = None
        self.by_slot: list[Partition | None] = [None] * SLOT_COUNT
        self.served: dict[int, Partition] = {}
        self.has_changed = self.must_wake_waiters = False
        #: Groups that will be served when their waiting entries are applied.
        self._unopened: list[int] = []
        self._full: list[Partition] = []
        self.overfilled: set[Partition] = set()
        #: The commands that have used a partition in this tick.
        self._uses: list[_Use] = []

    def _new_core(self) -> tuple[Replicator, Transfers]:
        wakeup = Wakeup()
        core = Replicator(
            self._port.own_id,
            replication_options(self._settings),
            self._engine.groups,
            self._port.group_records(),
            boot=self._boot,
            random=self._random,
            now=self._monotonic(),
            on_background_work=wakeup.ring,
        )
        return core, Transfers(
            core.state,
            self._engine,
            wakeup,
            self._output.request_tick,
            lambda: self._settings.transfer_throughput_mb * MEGABYTE,
            lambda: self._settings.repair_interval_s,
        )

    async def run(self) -> None:
        """Does the background work of the current core, until cancelled."""
        while True:
            with trio.CancelScope() as self._transferring:
                await self.transfers.run()
            if self._is_store_busy:
                self._is_store_busy = False
                self._place()
                self._output.request_tick()

    # --- which partitions are served ---

    def change_map(self, cluster_map: ClusterMap | None) -> None:
        """Passes a map to the core. Close all connections before passing None."""
        if cluster_map is None or self.map is None:
            for partition in list(self.served.values()):
                self._close(partition)
            self._fail(self.core.give_up_waits(), "")
            self._is_store_busy |= bool(self.core.state.installing)
            self._transferring.cancel()
            self.core, self.transfers = self._new_core()
        if cluster_map is not None:
            save_moved_partitions(self.core.state, cluster_map, self._engine)
        self.map = cluster_map
        self._place()

    def _place(self) -> None:
        if self.map is not None and not self._is_store_busy:
            own = self._keyspace.undivided
            counts = KeyCounts(own.keyspace_id, own.count, own.expiring)
            adopted = Adopted(counts, self._keyspace.state.version) if own.count else None
            self.core.place(self.map, self._monotonic(), adopted)
        self.has_changed = True

    def refresh(self) -> None:
        """Opens the partitions that the core has started to serve, and closes the others."""
        numbers = self.core.take_changed()
        if numbers:
            self.has_changed = True
        elif not self._unopened:
            return
        numbers, self._unopened = [*dict.fromkeys(numbers + self._unopened)], []
        groups = self.core.groups
        if self._keyspace.undivided.count:
            self._end_adoption()
        # Close first: after a split, a new partition gets slots of an old one.
        for partition in filter(None, map(self.served.get, numbers)):
            if groups.get(partition.number) is not partition.group or not partition.is_current:
                self._close(partition)
        for group in filter(None, map(groups.get, numbers)):
            if group.is_serving and group.number not in self.served:
                if group.log.waiting:
                    self._unopened.append(group.number)
                else:
                    self._open(group)

    def _end_adoption(self) -> None:
        """Empties the former single-node database once partitions have adopted its records."""
        keyspace, own = self._keyspace, self._keyspace.undivided
        if any(g.log.counts.keyspace == own.keyspace_id for g in self.core.groups.values()):
            with suppress(StorageError):  # it is tried again before a partition is opened
                keyspace.numbered.forget_undivided()

    def _open(self, group: Group) -> None:
        database = self.partitions.open(group.log, group.slots.ranges)
        partition = self.served[group.number] = Partition(group, database, self._monotonic())
        self._set_slots(partition, partition)

    def _close(self, partition: Partition) -> None:
        partition.is_closed = True
        del self.served[partition.number]
        self.partitions.close(partition.database)
        self._set_slots(partition, None)

    def _set_slots(self, partition: Partition, value: Partition | None) -> None:
        self.has_changed = True
        for first, last in partition.slots.ranges:
            self.by_slot[first : last + 1] = [value] * (last - first + 1)

    def decline_if_refusing(self) -> None:
        """Gives up leaderships while the engine refuses writes, even if no append has failed."""
        shortage = self._engine.space.shortage
        is_refusing = self._engine.refusal is not None or bool(shortage and shortage.is_acute)
        self.core.set_fsync_failed(self._engine.store.log.sync_failed)
        self.core.set_refusing(is_refusing, is_short=shortage is not None)

    def serves(self, partition: MapPartition) -> bool:
        """Returns whether this node serves a partition, and log and map agree on its slots."""
        served = self.served.get(partition.number)
        return served is not None and served.slots == partition.slots

    def find_borrowed(self) -> list[PartitionDatabase]:
        """Returns the partitions that this node has recently begun to lead in place of another."""
        own, since = (self.core.state.name,), self._monotonic() - _BORROWED_S
        return [
            partition.database
            for partition in self.served.values()
            if partition.opened_at > since and partition.group.members[:1] != own
        ]

    def is_ahead_of_map(self, number: int) -> bool:
        """Returns whether this node's copy has split off slots that the map still gives to it."""
        partition = None if self.map is None else self.map.partitions.get(number)
        if partition is None:
            return False
        slots = self.core.groups[number].slots
        return slots != partition.slots and bool(partition.slots - slots)

    def will_serve(self, number: int, term: int, slot: int) -> bool:
        """Returns whether this node leads a group in this term, and the group has the slot."""
        group = self.core.groups.get(number)
        if group is None or group.role is not Role.LEADER:
            return False
        return group.term == term and slot in group.slots

    def find_copy(self, slot: int) -> Group | None:
        """Returns this node's complete, but possibly stale, replica of a slot."""
        view = self._port.slot_view()
        number = None if view is None else view.partition_of[slot]
        group = None if number is None else self.core.groups.get(number)
        if group is None or slot not in group.slots:
            return None
        if group.name not in group.replicas and group.name not in group.target.remote:
            return None
        is_avoided = group.is_damaged and group.follows is not None
        return None if is_avoided or group.number in self.core.state.installing else group

    @property
    def awaits_map(self) -> bool:
        """Whether this node has no confirmed map, although it may have to answer for keys."""
        if self.map is not None:
            return False
        port, settings = self._port, self._settings
        if is_outside(port, settings.seeds) and not settings.cluster_redirects:
            return True
        return port.is_starting or count_stored_keys(self._engine, self._keyspace) > 0

    # --- consistency levels ---

    def level_of(self, session: Session, is_write: bool) -> str:
        """Returns the level of a request. An EXEC that writes keeps its level after WATCH."""
        level = session.consistency or self.default_level
        if is_write:
            if session.queue is not None:
                return level
        elif session.is_readonly and not session.consistency:
            level = "ONE"
        # The check saves a call for most requests.
        return level_after_watch(session, level) if session.watch_requests else level

    def use(self, session: Session, partition: Partition, level: str, is_write: bool) -> None:
        """Holds the session's replies of this tick until the consistency level is satisfied.

        Raises:
            CommandError: the partition has fewer replicas than the level needs.
        """
        group = partition.group
        if level in _QUORUM:
            need = self._settings.write_quorum if is_write else self._settings.read_quorum
            if need <= group.majority:
                need = group.majority
            else:
                need = max(group.majority, min(need, len(group.replicas)))
        else:
            need = _need_of(group, level)
        session.needs.append(pair := (group, need))
        self._uses.append((session, len(session.replies.ready), pair))
        if is_write:
            note_write(session, partition.number, partition.term, level)

    # --- timeouts ---

    def excuse_pause(self, seconds: float) -> None:
        """Extends the timeouts by a pause in which this node read no acknowledgements."""
        self.core.excuse_pause(seconds)
        for partition in self._full:
            partition.full_at += seconds
        for job in self._keyspace.jobs.by_name.values():
            job.advanced_at += seconds

    def refuse_stalled_jobs(self, now: float, text: str) -> None:
        """Fails the commands whose jobs have waited too long for a commit."""
        settings = self._settings
        timeout_ms = max(settings.cluster_forward_timeout_ms, settings.quorum_timeout_ms)
        self._keyspace.jobs.refuse_stalled(now, timeout_ms / 1000, text)

    # --- the end of a tick ---

    @property
    def is_tick_abandoned(self) -> bool:
        return self._keyspace.is_abandoned

    def take_writes(self) -> list[Write]:
        """Returns what the commands of the tick have changed."""
        changes = self._keyspace.take_writes()
        if not changes:
            return []
        served, version = self.served, self._keyspace.state.version
        return [Write(served[n].group, version, effects, counts) for n, effects, counts in changes]

    def commit(self, writes: list[Write], now: float) -> list[tuple[Link, list[Message]]]:
        """Appends the writes of the tick, and releases the replies that have their quorum.

        Returns the replication messages to send, by link.
        """
        core, tick = self.core, self._find_tick()
        uses, self._uses = self._uses, []
        for session, _, _ in uses:
            if session.needs:
                if session.replies.ready:
                    core.wait(_HeldReplies(session, self._output, uses, tick), session.needs)
                session.needs = []
        refusal = self._keyspace.take_abandonment() or (self._check_room(writes) if writes else "")
        if refusal:
            logger.error("The last commands were undone: %s", refusal)
            self._fail(core.give_up_tick(), refusal)
        result = core.finish(now, () if refusal else writes)
        if result.error is not None and writes:
            logger.error("The log could not be written, so writes were undone: %s", result.error)
        if refusal or result.error is not None:
            self._keyspace.discount_evictions()
            for write in writes:
                self._close(self.served[write.group.number])
                self._unopened.append(write.group.number)
        elif writes or self._full:
            self._limit_uncommitted(writes, now)
        if result.failed:
            self._fail(result.failed, append_failed(result.error) if result.error else "")
        for held in cast("list[Held]", result.released):
            held.release()
        if result.save is not None:
            on_saved = partial(self._on_saved, core, result.save.number)
            self._port.save_groups(result.save.records, on_saved)
        return result.messages

    def _check_room(self, writes: list[Write]) -> str:
        """Returns an error if the writes do not fit on this node's disk."""
        size = 0
        for write in writes:
            size += sum(map(len, chain.from_iterable(write.effects)))
        try:
            self._engine.store.check_room(size)
        except BatchTooLargeError as failure:
            return append_failed(failure)
        return ""

    def _on_saved(self, core: Replicator, number: int) -> None:
        core.saved(number)
        self._output.request_tick()

    def _limit_uncommitted(self, writes: list[Write], now: float) -> None:
        # Each new segment of the log begins with a copy of all uncommitted entries, so together
        # they may take only a quarter of a segment.
        share = self._engine.store.options.segment_bytes // (4 * len(self.served) + 1)
        bytes_max = min(self.options.uncommitted_bytes_max, share)
        if self._full:
            overdue_at = now - self._settings.cluster_forward_timeout_ms / 1000
            for partition in self._full:
                if partition.is_closed or partition.group.log.waiting_bytes <= bytes_max:
                    partition.is_full, partition.group.log.full_index = False, 0
                    partition.is_overdue, self.must_wake_waiters = False, True
                    self.overfilled.discard(partition)
                elif partition.full_at <= overdue_at and not partition.is_overdue:
                    partition.is_overdue = self.must_wake_waiters = True
            self._full = [partition for partition in self._full if partition.is_full]
        for write in writes:
            if write.group.log.waiting_bytes > bytes_max:
                partition = self.served[write.group.number]
                if not partition.is_full:
                    partition.is_full, write.group.log.full_index = True, write.group.log.last
                    partition.full_at = now
                    self._full.append(partition)

    def _fail(self, failures: list[Failed], refusal: str) -> None:
        for failed in failures:
            if failed.reason is Failure.NOT_APPENDED:
                text = refusal
            elif failed.reason is Failure.LEADERSHIP_LOST:
                text = LEADERSHIP_LOST
            else:
                replicas = max(len(failed.group.replicas), failed.needed)  # a move may add one
                text = (
                    f"NOQUORUM needed {failed.needed} of {replicas} replicas, "
                    f"got {failed.acknowledged} within {self._settings.quorum_timeout_ms} ms; "
                    "the write may still take effect"
                )
            cast("Held", failed.place).fail(text, failed)


def count_stored_keys(engine: Engine, keyspace: Keyspace) -> int:
    """Returns the number of keys in a node's replicas and in its former single-node database."""
    logs = engine.groups.logs.values()
    return keyspace.undivided.count + sum([max(log.counts.keys, log.expects_keys) for log in logs])


def level_after_watch(session: Session, level: str) -> str:
    """Returns QUORUM instead of ONE after a WATCH, unless that WATCH has failed.

    At ONE, a value could be older than the watched version, or be undone later. EXEC would succeed
    in both cases. This includes the values that writes such as EVAL and GETEX return.
    """
    if session.watch_requests and level in ONE and not _has_failed_watch(session):
        return "QUORUM"
    return level


def _has_failed_watch(session: Session) -> bool:
    """Returns whether the newest WATCH has failed. EXEC then fails too.

    Clients send no UNWATCH in that case, so the connection may keep its watches for a long time.
    """
    newest = next(reversed(session.watch_requests.values()))
    return bool(newest.is_settled and newest.versions is None)


def _need_of(group: Group, level: str) -> int:
    """Converts a level other than QUORUM to a number of voters for `Replicator.wait`."""
    if level in ONE:
        return 1
    if level == "LINEARIZABLE":
        return -group.majority
    voters = len(group.replicas)
    need = voters if level == "ALL" else int(level)
    if need > voters:
        raise CommandError(
            f"NOQUORUM needed {need} replicas, but the key has only {voters}; nothing was done"
        )
    return max(need, group.majority)
