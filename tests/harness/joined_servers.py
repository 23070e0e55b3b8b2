"""Whole servers that replicate to each other, with disks, network and clock in memory.

All their tasks run under Trio's virtual clock (the fixture `autojump_clock`). There is no control
plane: the test writes the map.
"""

from collections import deque
from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from contextlib import asynccontextmanager
from functools import partial
from random import Random
from typing import Any

import hiredis
import trio
import trio.testing
from msgspec.structs import replace

from cluster.identity import Endpoint
from cluster.metadata.commands import ChangeLibraries
from cluster.metadata.libraries import change_libraries
from cluster.metadata.values import ClusterMap
from cluster.replication.messages import JournalRecord
from cluster.slots import SLOT_COUNT, SlotSet, slot_of
from cluster.transport.messages import PeerMessage, decode_message, encode_message
from meridian_resp.keyspace.keyspace import Keyspace
from meridian_resp.server.cluster_serving import ClusterParts, ClusterServing
from storage.wakeup import Wakeup
from tests.harness.crashable_files import CrashableFileSystem
from tests.harness.fake_cluster import FakeCluster, gossip_endpoint, map_of, node_id
from tests.harness.histories import CLOSED, Error
from tests.harness.memory_io import START_MS, MemoryIo
from tests.harness.simulated_server import SimulatedServer, line

#: The slots of partitions 1 to 3. Each prefers the server with its number as leader.
THIRDS = {1: "0-5460", 2: "5461-10922", 3: "10923-16383"}
_STEP_S = 0.05
_PATIENCE_S = 30
#: The files of a server, the records of its groups in the journal, and its boot id.
_Disk = tuple[CrashableFileSystem, dict[int, Any], int]


def key_in(slots: range, prefix: str = "k") -> str:
    """Returns a key whose slot is one of these."""
    keys = (f"{prefix}{number}" for number in range(1_000_000))
    return next(key for key in keys if slot_of(key.encode()) in slots)


#: A key of each partition.
KEYS = {1: key_in(range(5461)), 2: key_in(range(5461, 10923)), 3: key_in(range(10923, 16384))}


def replicated_map(count: int = 3, replicas: int = 3) -> ClusterMap:
    """Returns a map with three partitions on servers 1 to `replicas`. Others have no data."""
    plain = map_of({number: THIRDS.get(number, "") for number in range(1, count + 1)})
    partitions = {}
    for number, partition in plain.partitions.items():
        nodes = tuple(node_id((number - 1 + step) % replicas + 1) for step in range(replicas))
        partitions[number] = replace(partition, placements=(("dc1", nodes),), voters=nodes)
    return replace(plain, replicas=replicas, partitions=partitions)


def with_partitions(current: ClusterMap, count: int) -> ClusterMap:
    """Divides the slots evenly, and uses the placements of the three partitions in turn."""
    partitions = {}
    for number in range(count):
        slots = f"{number * SLOT_COUNT // count}-{(number + 1) * SLOT_COUNT // count - 1}"
        model = current.partitions[number % 3 + 1]
        partitions[number] = replace(model, number=number, slots=SlotSet.parse(slots))
    return replace(current, partitions=partitions)


class Client:
    """A connection that decodes replies. Strings become `str`."""

    def __init__(self, server: JoinedServer) -> None:
        self.server = server
        self.socket = server.io.connect(buffer_bytes=1 << 24)
        self._reader = hiredis.Reader(encoding="utf-8", replyError=Error, notEnoughData=...)

    def send(self, *commands: str | bytes) -> None:
        self.socket.send(b"".join(map(line, commands)))

    async def write(self, data: bytes) -> None:
        self.socket.send(data)

    async def read(self) -> Any:
        """Returns the next reply as soon as it arrives, or `CLOSED`."""
        connection = self.socket.connection
        while (reply := self._reader.gets()) is ...:
            if self.server.is_killed or (connection.is_closed and not connection.outbound):
                return CLOSED
            if connection.outbound:
                self._reader.feed(self.socket.take())
            else:
                with trio.move_on_after(1):  # a killed server closes nothing
                    await connection.readers.park()
        return reply

    async def take(self) -> list[Any]:
        """Returns the replies that arrive without any time passing."""
        await trio.testing.wait_all_tasks_blocked()
        self._reader.feed(self.socket.take())
        return list(iter(self._reader.gets, ...))

    async def replies(self, count: int) -> list[Any]:
        """Waits for replies. If the server is killed, the missing ones are UNKNOWN."""
        found = await self.take()
        with trio.fail_after(_PATIENCE_S):
            while len(found) < count and not (self.server.is_killed or self.socket.is_closed):
                await trio.sleep(_STEP_S)
                found += await self.take()
        return found + [Error("UNKNOWN the connection has ended")] * (count - len(found))

    async def pipeline(self, *commands: str | bytes) -> list[Any]:
        self.send(*commands)
        return await self.replies(len(commands))

    async def ask(self, *commands: str | bytes) -> Any:
        """Returns the reply of the last command."""
        return (await self.pipeline(*commands))[-1]


class Link:
    """One end of a link. Implements `PeerLink`."""

    def __init__(self, owner: JoinedServer, peer: JoinedServer, other: Link | None = None) -> None:
        self.owner, self.peer = owner, peer
        self.node, self.endpoint, self.start = peer.cluster.own_id, peer.cluster.endpoint, id(peer)
        self.is_outgoing = other is None
        self.other: Link = other or Link(peer, owner, self)
        self.queue: deque[bytes] = deque()
        self.queued_bytes = 0
        self.number = -1
        self.is_up = True
        self.is_paused = False
        self.receiving_at: float | None = None

    def send(self, message: PeerMessage) -> bool:
        if self.is_up:
            self.queue.append(encode_message(message))
            self.queued_bytes += len(self.queue[-1])
            self.owner.servers.wakeup.ring()
        return self.is_up


class _Port(FakeCluster):
    """`ClusterPort` and `PeerIo` of a server."""

    def __init__(self, server: JoinedServer) -> None:
        super().__init__(server.number)
        self._server = server
        self.unsaved: list[Callable[[], None]] = []
        self.journal_wakeup = Wakeup()

    def save_groups(self, records: Sequence[JournalRecord], on_saved: Callable[[], None]) -> None:
        self.unsaved.append(partial(super().save_groups, records, on_saved))
        if self._server.number in self._server.servers.journal_fsync_s:
            self.journal_wakeup.ring()
        else:
            self.unsaved.pop()()

    async def write_journal(self) -> None:
        """One fsync covers all saves that were waiting when it began."""
        while True:
            await self.journal_wakeup.wait()
            saves, self.unsaved = self.unsaved, []
            await trio.sleep(self._server.servers.journal_fsync_s[self._server.number])
            for save in saves:
                save()

    def send(self, endpoint: Endpoint, message: PeerMessage) -> bool:
        source, servers = self._server, self._server.servers
        target = servers.running.get(endpoint.port - gossip_endpoint(0).port)
        if target is None or source.is_killed:
            return False
        place = source.number, target.number
        if place not in servers.links:
            servers.links[place] = Link(source, target)
        return servers.links[place].send(message)

    def drop(self, link: Link, reason: str) -> None:
        link.is_up = link.other.is_up = False
        self._server.servers.wakeup.ring()

    def handles(self, number: int) -> bool:
        return False

    def flush(self) -> None:
        pass

    def fill_buffers(self) -> None:
        pass


class _PausingIo(MemoryIo):
    """Keeps the reactor waiting until `paused_until`."""

    paused_until = 0.0

    @property
    def is_paused(self) -> bool:
        return trio.current_time() < self.paused_until

    def unsent_bytes(self, number: int) -> int:
        """Links have no socket buffers."""
        return 0 if number < 0 else super().unsent_bytes(number)

    def wall_ms(self) -> int:
        """The same on all servers, also after a restart."""
        return START_MS + int(trio.current_time() * 1000)

    async def wait(self) -> None:
        await super().wait()
        if self.is_paused:
            await trio.sleep_until(self.paused_until)


class JoinedServer(SimulatedServer):
    """One run of a server."""

    def __init__(
        self, servers: JoinedServers, number: int, files: CrashableFileSystem | None, boot: int
    ) -> None:
        io = _PausingIo(trio.current_time)
        super().__init__(files=files, io=io, cluster_enabled=True, **servers.options)
        self.servers, self.number, self.boot = servers, number, boot
        self.cluster = _Port(self)
        self.scope = trio.CancelScope()
        self.node_scope = trio.CancelScope()
        self.is_killed = False

    def cluster_parts(self, keyspace: Keyspace) -> ClusterParts:
        return ClusterParts(self.cluster, self.cluster, str(self.boot))

    @property
    def serving(self) -> ClusterServing:
        assert self.node.serving is not None
        return self.node.serving

    async def run(self, *, task_status: trio.TaskStatus[None]) -> None:
        with self.scope:
            async with trio.open_nursery() as nursery:
                await nursery.start(self.engine.run)
                nursery.start_soon(self.cluster.write_journal)
                self.open_node()
                self.node.context.random.seed(self.number)
                with self.node_scope:
                    await self.node.run(task_status=task_status)


class JoinedServers:
    """Servers with the numbers from 1 on.

    Attributes:
        held, delayed: (sender, receiver) pairs whose messages wait. `heal` clears the former.
        latency: returns how long the next messages are under way.
        journal_fsync_s: by server; those of the others take no time.
    """

    def __init__(self, start_task: Callable[..., Any], options: Mapping[str, Any]) -> None:
        self._start_task = start_task
        self.options = options
        self.map: ClusterMap | None = None
        self.running: dict[int, JoinedServer] = {}
        self.links: dict[tuple[int, int], Link] = {}
        self.held: set[tuple[int, int]] = set()
        self.delayed: set[tuple[int, int]] = set()
        self.latency: Callable[[], float] | None = None
        self.journal_fsync_s: dict[int, float] = {}
        self.wakeup = Wakeup()
        self._disks: dict[int, _Disk] = {}

    def __getitem__(self, number: int) -> JoinedServer:
        return self.running[number]

    def connect(self, number: int) -> Client:
        return Client(self[number])

    async def ask(self, number: int, *commands: str | bytes) -> Any:
        """Sends commands on a new connection; returns the last reply."""
        return await self.connect(number).ask(*commands)

    def commit_libraries_at_once(self) -> None:
        """Stands in for the metadata log when a node changes libraries or indexes."""

        def commit(asked: object) -> None:
            if isinstance(asked, ChangeLibraries):
                assert self.map is not None
                changed = change_libraries(self.map, asked)
                self.set_map(replace(changed, epoch=changed.epoch + 1))

        for server in self.running.values():
            server.cluster.on_request = commit

    def set_map(self, cluster_map: ClusterMap) -> None:
        self.map = cluster_map
        for server in self.running.values():
            server.cluster.set_map(cluster_map)

    async def settle(self) -> None:
        """Waits until all servers report no trouble, and the preferred leaders lead."""
        assert self.map is not None
        wanted = {n: one.placements[0][1][0] for n, one in self.map.partitions.items()}
        with trio.fail_after(_PATIENCE_S):
            while any(  # noqa: ASYNC110 # the servers have no event for it
                server.node.replication().troubles or server.serving.routing.leaders != wanted
                for server in self.running.values()
            ):
                await trio.sleep(_STEP_S)
        await trio.sleep(_STEP_S)

    # --- faults ---

    async def start(self, number: int, *, is_confirmed: bool = True) -> None:
        """Starts a server. Without `is_confirmed`, it has no map until the test sets one."""
        files, records, boot = self._disks.pop(number, (None, {}, 0))
        server = JoinedServer(self, number, files, boot)
        server.cluster.saved_groups = records
        server.cluster.is_starting = not is_confirmed
        await self._start_task(server.run)
        self.running[number] = server
        server.cluster.set_map(self.map if is_confirmed else None)

    def kill(self, number: int, *, loses_power: bool = False) -> None:
        server = self.running.pop(number)
        files = server.files
        disk = files.crash_clone(Random(0), "dropped") if loses_power else files.process_clone()
        self._disks[number] = disk, dict(server.cluster.saved_groups), server.boot + loses_power
        server.is_killed = True
        server.scope.cancel()
        self.disconnect(number)

    def back_up(self, number: int) -> _Disk:
        """Returns a snapshot of a running server's disk."""
        server = self[number]
        return server.files.process_clone(), dict(server.cluster.saved_groups), server.boot

    def restore(self, number: int, backup: _Disk) -> None:
        """Replaces the disk of a server that is down."""
        self._disks[number] = backup

    async def stop(self, number: int) -> None:
        """Stops a server gracefully, with the steps of `app`."""
        server = self[number]
        await server.serving.prepare_stop()
        server.node_scope.cancel()
        await trio.testing.wait_all_tasks_blocked()
        server.node.listeners.remove_all()
        with trio.fail_after(server.settings.shutdown_timeout_s):
            await server.reactor.drain()
        await server.serving.save_clean_stop(server.engine)
        await trio.sleep(_STEP_S)  # what it has sent still arrives
        self.kill(number)

    async def pause(self, number: int, seconds: float) -> None:
        """Lets a server neither read nor run ticks for a while, as after SIGSTOP."""
        self[number].io.paused_until = trio.current_time() + seconds
        await trio.sleep(seconds)
        self.wakeup.ring()

    def disconnect(self, *numbers: int) -> None:
        """Ends the links of a server, or between two. Queued messages are lost."""
        for place, link in self.links.items():
            if set(numbers) <= set(place):
                link.is_up = link.other.is_up = False
        self.wakeup.ring()

    def isolate(self, number: int) -> None:
        """Holds all messages from and to a server."""
        for other in self.running:
            self.held |= {(number, other), (other, number)}

    def heal(self) -> None:
        self.held.clear()
        self.wakeup.ring()

    def kill_after_delivery(self, number: int) -> None:
        """Kills a server. Its peers read its last messages and the end of the link at once."""
        for place in [place for place in self.links if number in place]:
            link = self.links.pop(place)
            end = link if place[0] == number else link.other
            while end.queue:
                self._deliver_next(end)
            link.is_up = link.other.is_up = False
            end.peer.serving.on_link_down(end.other)
        self.kill(number)

    async def throttle(self, source: int, target: int, bytes_per_s: int) -> None:
        """Limits the speed from one server to another, until cancelled."""
        self.delayed.add((source, target))
        arrived_bytes = 0.0
        while True:
            await trio.sleep(_STEP_S)
            link = self.links.get((min(source, target), max(source, target)))
            if link is None:
                continue
            end = link if source < target else link.other
            arrived_bytes += bytes_per_s * _STEP_S
            while end.queue and len(end.queue[0]) <= arrived_bytes:
                arrived_bytes -= len(end.queue[0])
                self._deliver_next(end)
            arrived_bytes *= bool(end.queue)
            end.other.receiving_at = end.peer.io.monotonic() if end.queue else None

    async def deliver(self) -> None:
        while True:
            await self.wakeup.wait()
            if self.latency is not None:
                await trio.sleep(self.latency())
            for place, link in sorted(self.links.items()):
                self._deliver(link)
                self._deliver(link.other)
                if not link.is_up:
                    del self.links[place]
                    for end in (link, link.other):
                        if not end.owner.is_killed:
                            end.owner.serving.on_link_down(end)

    def _deliver(self, end: Link) -> None:
        if (end.owner.number, end.peer.number) in self.delayed:
            return
        if end.queue and end.peer.io.is_paused:
            return
        while end.queue and end.is_up and (end.owner.number, end.peer.number) not in self.held:
            self._deliver_next(end)

    def _deliver_next(self, end: Link) -> None:
        data = end.queue.popleft()
        end.queued_bytes -= len(data)
        end.peer.serving.on_message(end.other, decode_message(data))
        end.peer.node.output.request_tick()
        if len(data) > 1 << 16:
            end.owner.node.output.request_tick()  # its socket has become writable


@asynccontextmanager
async def joined(
    count: int = 3, *, replicas: int = 3, partitions: int = 0, **options: Any
) -> AsyncIterator[JoinedServers]:
    """Runs servers with `replicated_map`, divided into `partitions` if that is given."""
    clock = trio.lowlevel.current_clock()
    assert isinstance(clock, trio.testing.MockClock), "the test must use autojump_clock"
    async with trio.open_nursery() as nursery:
        servers = JoinedServers(nursery.start, options)
        nursery.start_soon(servers.deliver)
        for number in range(1, count + 1):
            await servers.start(number)
        first = replicated_map(count, replicas)
        servers.set_map(with_partitions(first, partitions) if partitions else first)
        await servers.settle()
        yield servers
        nursery.cancel_scope.cancel()
