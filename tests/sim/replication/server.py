"""A simulated machine: its disk, and a small server with the real replication core.

The server does what Meridian's server must do with the core, in the same order. Its cached values
are ahead of the storage engine, so a leader sees its uncommitted writes.
"""

from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from random import Random

import attrs

from cluster.metadata.values import ClusterMap
from cluster.replication import copies, installs
from cluster.replication.group import Group
from cluster.replication.link import Link
from cluster.replication.messages import Vote, decode_messages, encode_messages
from cluster.replication.options import ReplicationOptions
from cluster.replication.replicator import Replicator, TickResult
from cluster.replication.sender import Write
from cluster.replication.state import Save
from storage.errors import StorageError
from storage.keys import PACK_SHORT_KEY
from storage.records import encode_string
from tests.sim.replication.commands import run
from tests.sim.replication.disk import Disk, Snapshot, Store
from tests.sim.replication.linearizability import Operation


@attrs.define(eq=False)
class Request:
    """A command on its way to the leader of a term."""

    operation: Operation
    slot: int
    group: int
    term: int
    need: int
    """As in `Replicator.wait`; 0 for a majority, -1 for one that has fsynced."""
    arrives_at: float = 0.0
    """The network may be slow."""
    floor: int = 0
    """Newest entry that was acknowledged when the request was made."""
    owner: int = 0
    """Newest group that had answered for the slot at that time."""
    end: tuple[int, int] = (0, 0)
    """(index, term) of the last entry that it has read or written."""


class Connection:
    """A data connection: what is on its way in each direction. None marks its end."""

    def __init__(self, one: str, other: str) -> None:
        self.queues: dict[str, deque[bytes | None]] = {one: deque(), other: deque()}
        """By receiver."""


class Cache:
    """A partition's values on its leader."""

    def __init__(self, store: Store, group: Group) -> None:
        self.store = store
        self.opened = group.term, group.first
        self.counts = group.log.counts
        self.cached: dict[bytes, bytes] = {}
        self.effects: dict[bytes, bytes] = {}
        self.is_blocked = group.first <= group.log.applied < group.log.last
        """An append or a hand-over has failed: wait until all earlier entries are applied."""

    def read(self, slot: int, key: bytes) -> bytes | None:
        key = PACK_SHORT_KEY[len(key)](slot, self.counts.keyspace, key)
        record = self.cached.get(key) or self.store.get(key)
        return record and record[9:]

    def write(self, slot: int, key: bytes, value: bytes) -> None:
        if self.read(slot, key) is None:
            self.counts = self.counts._replace(keys=self.counts.keys + 1)
        key = PACK_SHORT_KEY[len(key)](slot, self.counts.keyspace, key)
        self.cached[key] = self.effects[key] = encode_string(1, value)


class Process:
    """One run of the server."""

    def __init__(
        self,
        name: str,
        disk: Disk,
        cluster_map: ClusterMap,
        options: ReplicationOptions,
        random: Random,
        now: float,
    ) -> None:
        self.name = name
        self.disk = disk
        self.random = random
        self.store = disk.open_store()
        self.core = Replicator(
            name, options, self.store, disk.journal, boot=str(disk.boot), random=random, now=now
        )
        self.core.place(cluster_map, now)
        self.jobs: dict[tuple[str, int], Iterator[str]] = {}
        """Background work by kind and group. Each yields the steps that it has finished."""
        self.received: dict[copies.Need, Snapshot] = {}
        """Snapshots that wait for others."""
        self.connections: dict[str, tuple[Connection, Link]] = {}
        self.caches: dict[int, Cache] = {}
        self.requests: deque[Request] = deque()
        self.waiting: dict[Request, None] = {}
        """Commands that ran, and whose replies wait."""
        self.saves: deque[Save] = deque()
        self.votes: list[tuple[int, int, str]] = []
        """(group, term, candidate) of the votes sent in this tick."""
        self.is_woken = False
        """An fsync has ended since the last tick."""

    # Connections.

    def connect(self, peer: str, connection: Connection, now: float) -> None:
        if peer in self.connections:
            self.disconnect(peer, now)
        self.connections[peer] = connection, self.core.connect(peer, now)

    def disconnect(self, peer: str, now: float) -> None:
        _, link = self.connections.pop(peer)
        self.core.disconnect(link, now)

    # A tick.

    def receive(self, peer: str, count: int, now: float) -> None:
        """Read some of what a peer has sent."""
        connection, link = self.connections[peer]
        queue = connection.queues[self.name]
        for _ in range(min(count, len(queue))):
            data = queue.popleft()
            if data is None:
                self.disconnect(peer, now)
                return
            self.core.receive(link, decode_messages(data), now)

    def run_commands(self, count: int, now: float, refuse: Callable[[Request], None]) -> None:
        """Run commands for partitions that are served here."""
        self.update_caches()
        for _ in range(min(count, len(self.requests))):
            request = self.requests.popleft()
            group = self.core.groups.get(request.group)
            cache = self.caches.get(request.group)
            if request.arrives_at > now or (cache is not None and cache.is_blocked):
                self.requests.append(request)
            elif (
                group is None
                or cache is None
                or group.term != request.term
                or request.slot not in group.slots
            ):
                refuse(request)
            else:
                operation = request.operation
                read, write = partial(cache.read, request.slot), partial(cache.write, request.slot)
                operation.result = run(operation.command, read, write)
                request.end = group.log.last + bool(cache.effects), group.term
                need = {0: group.majority, -1: -group.majority}.get(request.need, request.need)
                peers = [None, *group.receivers]
                via = peers[operation.client % len(peers)]
                self.core.wait(request, [(group, need)], via)
                self.waiting[request] = None

    def update_caches(self) -> None:
        """Cached values exist only while this node serves the partition."""
        for number in self.core.take_changed():
            group = self.core.groups.get(number)
            is_serving = group is not None and group.is_serving
            if not is_serving:
                self.caches.pop(number, None)
            elif number not in self.caches or self.caches[number].opened != (
                group.term,
                group.first,
            ):
                self.caches[number] = Cache(self.store, group)
        for number, cache in self.caches.items():
            if cache.is_blocked and not self.store.logs[number].waiting:
                self.caches[number] = Cache(self.store, self.core.groups[number])

    def take_writes(self) -> list[Write]:
        """Return what this tick's commands have changed."""
        writes = []
        for number, cache in self.caches.items():
            if cache.effects:
                group = self.core.groups[number]
                version = 1 + round(self.core.state.now * 1e6)
                writes.append(Write(group, version, list(cache.effects.items()), [cache.counts]))
                cache.effects = {}
        return writes

    def finish(self, now: float, crash: Callable[[Process], None]) -> TickResult:
        """End the tick and send the messages."""
        writes = self.take_writes()
        crash(self)
        result = self.core.finish(now, writes)
        if result.error is not None:
            for write in writes:
                if write.group.number in self.caches:
                    self.caches[write.group.number].is_blocked = True
        if result.save is not None:
            self.saves.append(result.save)
        crash(self)
        for link, messages in result.messages:
            self.votes += [
                (message.group, message.term, link.peer)
                for message in messages
                if type(message) is Vote and not message.is_pre_vote
            ]
            connection, current = self.connections[link.peer]
            assert current is link
            connection.queues[link.peer].append(encode_messages(messages))
            crash(self)
        return result

    def work(self, processes: Mapping[str, Process]) -> list[str]:
        """Take one step of what `Transfers` does in the server; return the steps."""
        state = self.core.state
        if state.held_drops:  # the safety copy is not simulated
            state.held_drops.clear()
            state.review()
        if state.unverified:  # neither is the comparison
            state.verified |= {g: name for g, name in state.unverified.items() if g.is_serving}
            state.unverified.clear()
            state.review()
        for need in copies.find_needs(state) if state.needing else ():
            self.jobs.setdefault(("copy", need.group.number), self._copy(need, processes))
        for number, group in state.copies.items():
            if group.log.is_estimate and group.is_serving:
                self.jobs.setdefault(("count", number), self._count(group))
        steps = []
        for key, job in list(self.jobs.items()):
            self.is_woken = True
            try:
                steps.append(next(job))
            except StopIteration, StorageError:
                del self.jobs[key]
        return steps

    def _copy(self, need: copies.Need, processes: Mapping[str, Process]) -> Iterator[str]:
        state, number, sender = self.core.state, need.group.number, processes.get(need.leader)
        if sender is None or not installs.has_room(state, need, self.received):
            return
        if not copies.may_send(sender.core.state, self.name, number, need.term):
            return
        led = sender.core.groups[number]
        index = copies.snapshot_index_min(sender.core.state, self.name, led)
        snapshot = sender.store.make_snapshot(led.log, index)
        yield "snapshots made"
        self.received[need] = snapshot
        install = None
        try:
            while install is None:
                if need not in self.received:
                    return  # it is installed with another one
                if not installs.is_usable(state, need, snapshot[0]):
                    yield "snapshots discarded"
                    return
                states = {one: it[0] for one, it in self.received.items()}
                install = installs.begin_install(state, need, states)
                if install is None:
                    yield ""
            snapshots = {one.group.number: self.received.pop(one) for one in install.needs}
        finally:
            self.received.pop(need, None)
        while state.saved_number < install.save:
            yield ""
        with suppress(StorageError):
            self.store.install(snapshots, install)
            for one in install.needs:
                yield "repairs" if install.keeps_log else "snapshots installed"
                one.group.is_damaged = False
            if install.dropped or len(snapshots) > 1:
                yield "missed splits"
            if install.remainders:
                yield "remainders"
        installs.end_install(state, install)

    def _count(self, group: Group) -> Iterator[str]:
        leadership, correction = (group.term, group.first), self.store.count_error(group.log)
        yield "recounts"
        if leadership == (group.term, group.first):
            self.core.state.corrections[group] = correction
            self.core.state.review()

    def finish_save(self) -> None:
        """The journal has fsynced its oldest records."""
        save = self.saves.popleft()
        self.write_journal(save)
        self.core.saved(save.number)

    def write_journal(self, save: Save) -> None:
        for record in save.records:
            self.disk.journal[record.group] = record

    def end(self) -> None:
        """The process ends. The journal may have written records that it did not report."""
        for _ in range(self.random.randint(0, len(self.saves))):
            self.write_journal(self.saves.popleft())
