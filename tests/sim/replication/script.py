"""Histories written by hand: the nodes of a `World`, without faults of its own."""

from collections.abc import Callable
from itertools import count

from cluster.replication.group import Group
from cluster.replication.messages import (
    LogTail,
    Message,
    TakeOver,
    decode_messages,
    encode_messages,
)
from tests.sim.replication.disk import Disk, Killed
from tests.sim.replication.linearizability import Operation
from tests.sim.replication.maps import Maps
from tests.sim.replication.server import Process, Request
from tests.sim.replication.world import World

CALM: dict[str, object] = {
    "kills": 0.0,
    "crashes": 0.0,
    "ambushes": 0.0,
    "power_losses": 0.0,
    "power": "none",
    "resets": 0.0,
    "stalls": 0.0,
    "pauses": 0.0,
    "full_disks": 0.0,
    "hand_overs": 0.0,
    "moves": 0.0,
    "splits": 0.0,
    "trims": 0.0,
    "repairs": 0.0,
    "skew": 0.0,
    "background": 1.0,
    "tail_bytes_max": 10_000,
    "requests": 0.0,
    "reads": (99,),
}
STEP_S = 0.002


class Script(World):
    """A world in which only the test acts."""

    def __init__(
        self,
        *groups: str,
        power: str = "none",
        spare: str = "",
        maps: Maps | None = None,
        make_disk: Callable[[], Disk] = Disk,
    ) -> None:
        """Start the nodes.

        Args:
            groups: the replicas of each group, "ABC" if not given.
        """
        replicas = {number: tuple(names) for number, names in enumerate(groups or ("ABC",), 1)}
        super().__init__(
            1,
            changes={**CALM, "power": power},
            replicas=None if maps else replicas,
            maps=maps,
            spare=spare,
            make_disk=make_disk,
        )
        self._clients = count(1000)
        self._kill_at: tuple[str, int] | None = None
        self.slow_logs = self.slow_journals = ""
        """The nodes on which no fsync of this file ends."""

    def kill_at(self, name: str, place: int) -> None:
        """Kill a node when it has passed so many places at which a process can be killed."""
        self._kill_at = name, place

    def crash(self, process: Process) -> None:
        if self._kill_at is not None and self._kill_at[0] == process.name:
            name, place = self._kill_at
            self._kill_at = (name, place - 1) if place else None
            if not place:
                raise Killed

    def finish_syncs(self) -> None:
        for name, process in self.processes.items():
            if process.saves and name not in self.slow_journals:
                process.finish_save()
                process.is_woken = True
            if process.store.sync_offset is not None and name not in self.slow_logs:
                process.store.finish_sync()
                process.is_woken = True

    def run_ticks(
        self,
        names: str = "",
        *,
        until: Callable[[], bool] | None = None,
        seconds: float = 3.0,
        is_synced: bool = True,
    ) -> bool:
        """Run the nodes in turn, for some time or until a condition holds; return whether it does.

        Args:
            names: the nodes that run; all if not given.
            is_synced: each fsync ends at once.
        """
        end = self.now + seconds
        while self.now < end:
            if until is not None and until():
                return True
            self.connect_all()
            for name in names or self.names:
                self.now += STEP_S
                if is_synced:
                    self.finish_syncs()
                if name in self.processes:
                    try:
                        self.tick(self.processes[name])
                    except Killed:
                        self.stop(name)
        return until is None or until()

    def is_answered(
        self, operation: Operation, names: str = "", *, is_synced: bool = True
    ) -> bool:
        """Run nodes until a command is answered; return whether it is."""
        return self.run_ticks(names, until=lambda: operation.end is not None, is_synced=is_synced)

    def is_healed(self) -> bool:
        """Run all nodes until their replicas are equal; return whether they are."""
        return self.run_ticks(until=lambda: not self.find_difference())

    def has_kill(self) -> bool:
        """Whether a node was killed."""
        return self.counts["kills"] > 0

    def leads(self, name: str, group: int = 1) -> bool:
        """Whether a node serves a group."""
        process = self.processes.get(name)
        return (
            process is not None
            and group in process.core.groups
            and process.core.groups[group].is_serving
        )

    def elect(self, name: str, group: int = 1) -> Process:
        """Let a node become the leader of a group."""
        assert self.run_ticks(until=lambda: any(self.leads(n, group) for n in self.names))
        while not self.leads(name, group):
            current = self.processes[name].core.groups[group]
            if current.follows is not None:
                queue = self.processes[name].connections[current.follows.peer][0].queues[name]
                queue.append(encode_messages([TakeOver(group, current.term)]))
            self.run_ticks(seconds=0.02)
        assert self.is_healed()
        return self.processes[name]

    def send(
        self, name: str, *command: object, group: int = 1, need: int = 0, slot: int | None = None
    ) -> Operation:
        """Give a command to a node, under the term that the node knows."""
        operation = Operation(next(self._clients), command, self.now)
        term = self.processes[name].core.groups[group].term
        floor = self.checkers.acknowledged[group][0]
        if slot is None:
            slot = max(self.processes[name].core.groups[group].slots)  # a split takes it away
        request = Request(operation, slot, group, term, need, self.now, floor)
        self.clients.send(0, request, self.now)
        self.processes[name].requests.append(request)
        return operation

    def group(self, name: str, number: int = 1) -> Group:
        return self.processes[name].core.state.groups[number]

    def leader(self, group: int = 1) -> str:
        """Return a node that serves a group, or nothing."""
        return next((name for name in self.names if self.leads(name, group)), "")

    def write(self, value: bytes, *, key: bytes = b"k", group: int = 1, need: int = 0) -> None:
        """Set a key, and run all nodes until that is acknowledged."""
        assert self.run_ticks(until=lambda: bool(self.leader(group)))
        operation = self.send(self.leader(group), "SET", key, value, group=group, need=need)
        assert self.is_answered(operation)

    def cut_power(self, names: str) -> None:
        """Restart machines without anything that was not fsynced."""
        for name in names:
            disk = self.disks[name]
            del disk.records[disk.synced :]
            self.stop(name, is_power_lost=True)
        for name in names:
            self.start(name)

    def cut(self, *directions: str) -> None:
        """Hold back all messages in these directions: "AB" is from A to B."""
        self.stalled |= dict.fromkeys(directions, float("inf"))

    def hold_log_tail(self, direction: str) -> None:
        """Run all nodes until a leader sends a log tail. Hold it back for some ticks."""
        sender = direction[0]
        for _ in range(500):
            self.run_ticks(sender, seconds=STEP_S / 2)
            if self.unread(direction, LogTail):
                break
            self.run_ticks(self.names.replace(sender, ""), seconds=STEP_S / 2)
        assert self.unread(direction, LogTail)
        self.cut(direction)
        self.run_ticks(seconds=0.05)

    def drop_messages(self, name: str) -> None:
        """Lose what a node has sent and no peer has read."""
        for peer, (connection, _) in self.processes[name].connections.items():
            connection.queues[peer].clear()

    def deliver(self, name: str, senders: str) -> None:
        """Let a node read what others have sent, in this order, and end its tick."""
        process = self.processes[name]
        for sender in senders:
            process.receive(sender, 99, self.clock(name))
        self.tick(process)

    def isolate(self, name: str) -> None:
        """Hold back all messages from and to a node."""
        for other in self.names:
            self.cut(name + other, other + name)

    def inject(self, direction: str, *messages: Message) -> None:
        """Let a node receive messages that its peer has not sent, and run a few of its ticks."""
        sender, name = direction
        process = self.processes[name]
        process.core.receive(process.connections[sender][1], messages, self.clock(name))
        self.run_ticks(name, seconds=0.01)

    def unread[M](self, direction: str, kind: type[M]) -> list[M]:
        """Return the messages of a kind that are on their way."""
        sender, name = direction
        queue = self.processes[sender].connections[name][0].queues[name]
        return [m for data in queue if data for m in decode_messages(data) if type(m) is kind]
