"""Short histories of a few nodes with many faults and elections.

In each step, some time passes and one node runs one tick. A seed fixes everything: the cluster,
the mixture of faults, and what happens in which order. At the end the faults stop, and then all
replicas must become equal.
"""

import copy
from collections import Counter
from collections.abc import Callable, Sequence
from random import Random

import attrs

from cluster.metadata.values import MapPartition
from cluster.raft import Role
from cluster.replication.messages import TakeOver, encode_messages
from storage.errors import CorruptionError
from tests.sim.replication.checkers import Checkers, Violation, quorum_of, see_follower
from tests.sim.replication.clients import Clients
from tests.sim.replication.disk import Disk, Killed, Store
from tests.sim.replication.maps import Maps
from tests.sim.replication.mixture import OPTIONS, Mixture
from tests.sim.replication.server import Connection, Process, Request

NAMES = "ABCDEF"


class World:
    """One history."""

    behind: Sequence[str] = ()
    """The nodes that are cut off from the metadata log, and get no newer map."""

    def __init__(
        self,
        seed: int,
        *,
        changes: dict[str, object] | None = None,
        replicas: dict[int, tuple[str, ...]] | None = None,
        spare: str = "",
        maps: Maps | None = None,
        make_disk: Callable[[], Disk] = Disk,
        trace: Callable[[str], None] | None = None,
    ) -> None:
        """Start all nodes.

        Args:
            changes: values that replace those of the drawn mixture.
            replicas: of each group; drawn if not given.
            spare: further nodes, which have no replicas at first.
            maps: replaces `replicas` and `spare`.
            make_disk: `EngineDisk` runs the real storage engine.
        """
        self.random = random = Random(seed)
        self.trace = trace
        self.mixture = attrs.evolve(Mixture.draw(random), **changes or {})
        self.options = attrs.evolve(
            OPTIONS,
            tail_bytes_max=self.mixture.tail_bytes_max,
            message_bytes_max=self.mixture.message_bytes_max,
        )
        self.names = NAMES[: random.choice((4, 5, 6) if self.mixture.moves else (3, 3, 3, 4, 5))]
        self.maps = maps or Maps(replicas or self._place_groups())
        if maps is not None:
            self.names = "".join(maps.newest.members)
        if replicas is not None:
            self.names = "".join(sorted(set(spare).union(*replicas.values())))
        self.now = 0.0
        self.counts: Counter[str] = Counter()
        self.disks = {name: make_disk() for name in self.names}
        for disk in self.disks.values():
            disk.random, disk.kill_chance = random, self.mixture.crashes / 5
        self.processes: dict[str, Process] = {}
        self.stores: dict[str, Store] = {}
        """Of each node; of a stopped one, what its next process will find."""
        skew = self.mixture.skew
        self.clock_rates = {name: random.uniform(1 - skew, 1 + skew) for name in self.names}
        self.stalled: dict[str, float] = {}
        self.paused: dict[str, float] = {}
        self.refusing: set[str] = set()
        """Machines on which no process listens, as their peers notice at once."""
        self.absent: set[str] = set()
        """Stopped nodes that do not start again by themselves."""
        self.is_healing = False
        drawn = self.mixture
        self.faults = self._list_faults(drawn)
        self.clients = Clients(list(self.maps.newest.partitions), drawn.clients, random)
        self.checkers = Checkers(self.disks, self.stores, is_committed_kept=drawn.power != "many")
        for name in self.names:
            self.start(name)

    def _list_faults(self, drawn: Mixture) -> tuple[tuple[Callable[[str, str], None], float], ...]:
        return (
            (self.kill, drawn.kills),
            (self.lose_power, drawn.power_losses),
            (self.reset, drawn.resets),
            (self.stall, drawn.stalls),
            (self.pause, drawn.pauses),
            (self.fill_disk, drawn.full_disks),
            (self.hand_over, drawn.hand_overs),
            (self.move, drawn.moves),
            (self.split, drawn.splits),
            (self.trim, drawn.trims),
            (self.damage, drawn.repairs),
        )

    def _place_groups(self) -> dict[int, tuple[str, ...]]:
        count = 5 if len(self.names) == 5 and self.random.random() < 0.3 else 3
        groups = range(1, self.random.choice((1, 2, 3)) + 1)
        return {group: tuple(self.random.sample(self.names, count)) for group in groups}

    def log(self, text: str) -> None:
        if self.trace is not None:
            self.trace(f"{self.now:7.3f} {text}")

    def clock(self, name: str) -> float:
        """The node's own clock."""
        return self.now * self.clock_rates[name]

    # Machines.

    def start(self, name: str) -> None:
        cluster_map = self.maps.all[self.disks[name].epoch - 1]
        process = self.processes[name] = Process(
            name, self.disks[name], cluster_map, self.options, self.random, self.clock(name)
        )
        self.stores[name] = process.store
        self.log(f"{name} starts")

    def stop(self, name: str, *, is_power_lost: bool = False) -> None:
        """End the process; its peers will notice."""
        process = self.processes.pop(name)
        process.end()
        for request in (*process.requests, *process.waiting):
            self.clients.give_up(request)
        for connection, _ in process.connections.values():
            self.end_connection(connection)
        self.refusing.add(name)
        if is_power_lost:
            self.refusing.discard(name)
            self.disks[name].lose_power(self.random)
        self.stores[name] = self.disks[name].open_store()
        self.counts["power losses" if is_power_lost else "kills"] += 1
        self.log(f"{name} {'loses power' if is_power_lost else 'is killed'}")

    def back_up(self, name: str) -> Disk:
        """Stops a node, and returns a copy of its disk."""
        self.kill(name, "")
        return copy.deepcopy(self.disks[name], {id(self.random): self.random})

    def end_connection(self, connection: Connection) -> None:
        """Delivers some of the queued messages, then closes the connection."""
        for queue in connection.queues.values():
            if not queue or queue[-1] is not None:
                for _ in range(self.random.randint(0, len(queue))):
                    queue.pop()
                queue.append(None)

    def connect_all(self) -> None:
        """Each process connects to the others if it has no connection."""
        for name, process in self.processes.items():
            for peer in self.names:
                other = self.processes.get(peer)
                if other is None:
                    if peer not in process.connections and peer in self.refusing:
                        process.core.refuse(peer)
                elif peer > name and (
                    peer not in process.connections or name not in other.connections
                ):
                    connection = Connection(name, peer)
                    process.connect(peer, connection, self.clock(name))
                    other.connect(name, connection, self.clock(peer))

    # Steps.

    def run(self) -> None:
        """Run the history.

        Raises:
            AssertionError: something is wrong.
        """
        self.run_steps(self.mixture.steps)
        self.heal()
        self.clients.read_all(self.read, self.now)
        operations, undecided = self.clients.check()
        self.counts["commands"] += operations
        self.counts["undecided"] += undecided

    def run_steps(self, count: int) -> None:
        for _ in range(count):
            self.step()

    def run_until(self, is_done: Callable[[], bool], seconds: float) -> None:
        end = self.now + seconds
        while self.now < end and not is_done():
            self.step()

    def step(self) -> None:
        chance, mixture = self.random.random, self.mixture
        if not self.is_healing:
            self.strike()
        stopped = [n for n in self.names if n not in self.processes and n not in self.absent]
        if stopped and chance() < (0.5 if self.is_healing else 0.1):
            self.start(self.random.choice(stopped))
        if chance() < 0.3:
            self.connect_all()
            self.clients.lose_patience(self.now - 80 * mixture.step_s)
        if chance() < mixture.requests:
            self.request()
        if chance() < mixture.syncs:
            self.finish_syncs()
        process = self.choose()
        if process is not None:
            try:
                self.tick(process)
                see_follower(process, self.processes)  # not in `tick`: scripts drop messages
            except Killed:
                self.stop(process.name)
            except CorruptionError as error:
                raise Violation(f"{process.name} refuses a message: {error}") from error

    def finish_syncs(self) -> None:
        """An fsync ends on each node that waits for one."""
        for process in self.processes.values():
            if process.saves:
                process.finish_save()
                process.is_woken = True
            if process.store.sync_offset is not None:
                process.store.finish_sync()
                process.is_woken = True

    def choose(self) -> Process | None:
        """Let time pass, and return the node whose turn it is: mostly one that has work."""
        chance = self.random.random
        self.now += self.mixture.step_s * 2 * chance()
        able = [p for p in self.processes.values() if self.paused.get(p.name, 0) <= self.now]
        if not able:
            return None
        busy = [process for process in able if self.has_work(process)] if chance() < 0.9 else able
        if busy:
            return busy[int(chance() * len(busy))]
        process = min(able, key=lambda process: process.core.deadline)
        self.now = max(self.now, process.core.deadline / self.clock_rates[process.name])
        return process

    def has_work(self, process: Process) -> bool:
        name = process.name
        if process.is_woken or any(r.arrives_at <= self.now for r in process.requests):
            return True
        for peer, (connection, _) in process.connections.items():
            if connection.queues[name] and self.stalled.get(peer + name, 0) <= self.now:
                return True
        return False

    def tick(self, process: Process) -> None:
        """Run one tick of a node."""
        chance, name = self.random.random, process.name
        now = self.clock(name)
        process.is_woken = False
        luck = chance()
        if luck < 0.1:
            process.store.request_sync()
        elif luck < 0.2:
            process.store.write_committed()
        peers = list(process.connections)
        if luck < 0.5:
            peers.reverse()
        reads = self.mixture.reads
        for peer in peers:
            if self.stalled.get(peer + name, 0) <= self.now:
                process.receive(peer, reads[int(chance() * len(reads))], now)
        if chance() < self.mixture.background:
            self.work(process)
        process.run_commands(1 if luck < 0.5 else 9, self.now, self.clients.refuse)
        result = process.finish(now, self.crash)
        for place in result.released:
            assert isinstance(place, Request)
            del process.waiting[place]
            if self.clients.answer(place, self.now):
                self.counts["answers"] += 1
                self.log(f"{name} answers {place.operation}")
                self.checkers.see_answer(place)
        for failed in result.failed:
            assert isinstance(failed.place, Request)
            del process.waiting[failed.place]
            self.clients.give_up(failed.place)
        self.checkers.see_process(process)

    def work(self, process: Process) -> None:
        """Exchange reports and maps with the metadata log, and go on with transfers."""
        if process.name not in self.behind:
            self._exchange_maps(process)
        for step in filter(None, process.work(self.processes)):
            self.log(f"{process.name}: {step}")
            self.counts[step] += 1

    def _exchange_maps(self, process: Process) -> None:
        if command := process.core.take_reports():
            self.log(f"{process.name} reports {command}")
            self.counts["reports"] += len(command.reports)
            self.maps.report_all(command)
        if caught_up := process.core.take_caught_up():
            self.log(f"{process.name} reports {caught_up}")
            self.maps.report_caught_up(caught_up)
        disk = process.disk
        if disk.epoch < self.maps.newest.epoch:
            disk.epoch = self.random.randint(disk.epoch + 1, self.maps.newest.epoch)
            process.core.place(self.maps.all[disk.epoch - 1], self.clock(process.name))

    def request(self) -> None:
        """A client sends a command to the leader that some node names."""
        random = self.random
        chosen = self.clients.choose()
        if chosen is None or not self.processes:
            return
        number, slot, operation = chosen
        contact = self.processes[random.choice(list(self.processes))]
        partitions = self.maps.all[contact.disk.epoch - 1].partitions
        group = next(number for number, p in partitions.items() if slot in p.slots)
        term, leader = contact.core.leaders[group]
        if leader is None or leader not in self.processes or leader in self.checkers.ignored:
            return
        need = self.draw_need()
        delay = 300 * self.mixture.step_s if random.random() < 0.05 else 0
        arrives_at = self.now + delay * random.random()
        floor = self.checkers.acknowledged[group][0]
        request = Request(
            operation, slot, group, term, need, arrives_at, floor, self.checkers.owners[slot]
        )
        self.clients.send(number, request, self.now)
        self.processes[leader].requests.append(request)

    def draw_need(self) -> int:
        return -1 if self.random.random() < self.mixture.linearizable else 0

    # Faults. Each gets two names and may use the first only.

    def crash(self, process: Process) -> None:
        """A place in a tick at which the process may be killed; more often a new leader."""
        if self.is_healing:
            return
        luck = self.random.random()
        if luck < self.mixture.crashes / 5 or (
            luck < self.mixture.ambushes
            and any(
                group.role is Role.LEADER and not group.is_serving
                for group in process.core.groups.values()
            )
        ):
            raise Killed

    def strike(self) -> None:
        """Let a fault happen, or none; mostly where a leader is."""
        luck = self.random.random()
        for fault, share in self.faults:
            if luck < share:
                one, other = self.random.sample(self.names, 2)
                leaders = self.find_leaders()
                if leaders and self.random.random() < 0.7:
                    one = self.random.choice(leaders)
                    other = self.random.choice([name for name in self.names if name != one])
                fault(one, other)
                return
            luck -= share

    def find_leaders(self) -> list[str]:
        """Return the nodes that lead something."""
        return [
            name
            for name, process in self.processes.items()
            if any(group.role is Role.LEADER for group in process.core.groups.values())
        ]

    def kill(self, one: str, _: str) -> None:
        if one in self.processes:
            self.stop(one)

    def reset(self, one: str, other: str) -> None:
        if one in self.processes:
            connection = self.processes[one].connections.get(other)
            if connection is not None:
                self.log(f"the connection of {one} and {other} ends")
                self.end_connection(connection[0])

    def stall(self, one: str, other: str) -> None:
        self.stalled[one + other] = self.now + self.draw_duration()

    def pause(self, one: str, _: str) -> None:
        self.paused[one] = self.now + self.draw_duration()

    def draw_duration(self) -> float:
        """Some steps, or longer than an election timeout."""
        return self.random.choice((0.5, 10 * self.mixture.step_s, 40 * self.mixture.step_s))

    def fill_disk(self, one: str, _: str) -> None:
        self.disks[one].is_full = not self.disks[one].is_full

    def lose_power(self, one: str, _: str) -> None:
        """One machine loses power, or several of them."""
        if self.mixture.power == "many":
            count = self.random.randint(1, len(self.names))
            names = self.random.sample(self.names, count)
        else:
            names = [one] if self.may_lose_power(one) else []
        for name in names:
            if name in self.processes:
                self.stop(name, is_power_lost=True)

    def may_lose_power(self, name: str) -> bool:
        """Whether only a minority of each group would be recovering."""
        if name in self.processes and any(
            group.is_source for group in self.processes[name].core.groups.values()
        ):
            return False  # a failover has made it the only voter, which its log does not show yet
        for store in self.stores.values():
            for group, log in store.logs.items():
                for voters, _ in quorum_of(log).sets:
                    disks = [self.disks[n] for n in voters if n != name and n in self.disks]
                    if 2 * sum(not disk.is_recovering(group) for disk in disks) <= len(voters):
                        return False
        return True

    def move(self, *_: str) -> None:
        """Starts or cancels a move, possibly during another one."""
        random = self.random
        partition = random.choice(list(self.maps.newest.partitions.values()))
        count = 3 if self.mixture.power == "minority" else random.choice((1, 2, 3, 3, 3, 4))
        names = random.sample(self.names, min(count, len(self.names)))
        if partition.voters and random.random() < 0.2:
            names = list(partition.voters)
        self.log(f"group {partition.number} should be on {names}")
        self.maps.move(partition.number, names)

    def split(self, *_: str) -> None:
        number = self.random.choice(list(self.maps.newest.partitions))
        self.log(f"group {number} should be split")
        self.maps.split(number)

    def damage(self, one: str, _: str) -> None:
        if one in self.processes:
            state = self.processes[one].core.state
            for group in state.copies.values():
                group.is_damaged = True
            state.review()

    def trim(self, one: str, _: str) -> None:
        for log in self.stores[one].logs.values():
            log.forget(log.applied)

    def hand_over(self, name: str, _: str) -> None:
        """Delivers a leadership transfer to this node, possibly late."""
        process = self.processes.get(name)
        for group in process.core.groups.values() if process is not None else ():
            if group.follows is not None and process is not None:
                queue = process.connections[group.follows.peer][0].queues[name]
                if None not in queue:
                    queue.append(encode_messages([TakeOver(group.number, group.term)]))

    # The end.

    def heal(self) -> None:
        """End all faults, and wait until all replicas are equal."""
        self.log("healing")
        self.is_healing = True
        self.stalled, self.paused = {}, {}
        self.mixture = attrs.evolve(
            self.mixture, reads=(99,), syncs=1.0, background=1.0, requests=0.1
        )
        for process in self.processes.values():
            for group in process.core.groups.values():
                group.is_damaged = False  # there may be no intact copy
            process.core.state.review()
        for disk in self.disks.values():
            disk.is_full, disk.kill_chance = False, 0.0
        # A running installation passes the damage from before on to its remainders.
        states = [process.core.state for process in self.processes.values()]
        installing = [(state, number) for state in states for number in state.installing]
        difference = ""
        for count in range(3000):
            self.step()
            for state, number in installing:
                if (group := state.copies.get(number)) and group.is_damaged:
                    group.is_damaged = False
                    state.review()
            installing = [(state, n) for state, n in installing if n in state.installing]
            if count == 30:
                self.mixture = attrs.evolve(self.mixture, requests=0.0)
            if count % 10 == 9:
                difference = self.find_difference()
                if not difference and count > 30:
                    return
        raise Violation(f"after healing: {difference}")

    def find_difference(self) -> str:
        """Return how the replicas differ from each other or from the map, or nothing."""
        if self.processes.keys() != set(self.names) - set(self.maps.newest.removed):
            return "not all nodes run"
        for partition in self.maps.newest.partitions.values():
            difference = self._compare(partition)
            if difference:
                return f"group {partition.number}, placed {partition.placements}, {difference}"
        return ""

    def _compare(self, partition: MapPartition) -> str:
        number = partition.number
        logs = {n: log for n, log in self.checkers.logs(number).items() if n in self.processes}
        voters, remote = set(partition.voters), set(self.maps.remote(partition))
        if partition.planned:
            return "has a queued move"
        if voters != set(self.maps.wanted(partition)) or logs.keys() != voters | remote:
            return f"has the voters {partition.voters} and copies on {list(logs)}"
        groups = [self.processes[name].core.groups.get(number) for name in logs]
        serving = [group.name for group in groups if group and group.is_settled]
        if len(serving) != 1:
            return f"is served by {serving}"
        led = self.processes[serving[0]].core.groups[number]
        if (len(led.in_sync), len(led.remote_in_sync)) != (len(voters) - 1, len(remote)):
            return "has copies that are not in sync"
        ends = {(log.last, log.applied) for log in logs.values()}
        if len(ends) != 1 or len(set(*ends)) != 1:
            return f"has logs that end at {ends}"
        values = [self.stores[name].scan(log.slots) for name, log in logs.items()]
        if any(other != values[0] for other in values[1:]):
            return f"has the records {values}"
        states = {(log.slots, log.counts.keys, log.is_estimate) for log in logs.values()}
        if states != {(partition.slots.ranges, len(values[0]), False)}:
            return f"has {len(values[0])} keys, and the slots and counts {states}"
        return ""

    def read(self, slot: int, key: bytes) -> bytes | None:
        """Return a value after healing."""
        partition = next(p for p in self.maps.newest.partitions.values() if slot in p.slots)
        records = self.stores[partition.voters[0]].scan(((slot, slot),))
        return next((record[9:] for full, record in records.items() if full[6:-2] == key), None)

    def values(self, group: int = 1) -> list[dict[bytes, bytes]]:
        """Return what each voter has applied."""
        partition = self.maps.newest.partitions[group]
        scans = [self.stores[name].scan(partition.slots.ranges) for name in partition.voters]
        return [{key[6:-2]: record[9:] for key, record in scan.items()} for scan in scans]
