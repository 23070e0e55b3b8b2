"""Histories in which voters miss splits and return when the logs are trimmed.

Besides the faults of `World`, appends fail at random. Other voters are down when these nodes
return, so some parts have no majority and become remainders. The other voters return later, or
their loss is accepted. In half of the histories with a loss, no move is reported until then.

Each slot gets a marker key at the start. A voter must always have the markers of its slots. At the
end all copies must have them, unless a partition has lost all its voters.
"""

from collections.abc import Callable
from random import Random

import attrs

from cluster.metadata.commands import AcceptLossOfSlots
from cluster.metadata.loss import partitions_lost_with
from cluster.metadata.unreported_moves import find_unreported_moves, nodes_to_ask
from cluster.metadata.values import replicas_in
from cluster.slots import ALL_SLOTS, SlotSet
from tests.sim.replication.checkers import Checkers, Violation
from tests.sim.replication.clients import Clients
from tests.sim.replication.datacenters import DatacenterMaps, datacenter_map, reports_of
from tests.sim.replication.disk import Disk
from tests.sim.replication.linearizability import Operation
from tests.sim.replication.mixture import Mixture
from tests.sim.replication.server import Process, Request
from tests.sim.replication.world import World

MARKER = b"marker"


class MissedSplitWorld(World):
    """One history. `changes` may also set `loses`, `withholds_moves` and `has_datacenters`."""

    homes: tuple[str, ...] = ("ABCD", "ABCDE")
    """The choices for the nodes of the home datacenter."""
    remote_nodes, remote_copies = "FG", 1

    def __init__(
        self,
        seed: int,
        *,
        changes: dict[str, object] | None = None,
        make_disk: Callable[[], Disk] = Disk,
        trace: Callable[[str], None] | None = None,
    ) -> None:
        random, changes = Random(f"missed splits {seed}"), dict(changes or {})
        self.loses = changes.pop("loses", random.random() < 0.5)
        withholds = self.loses and Random(f"withheld moves {seed}").random() < 0.5
        self.withholds_moves = changes.pop("withholds_moves", withholds)
        self.error_chance = random.choice((0, 0.01, 0.05))
        nodes = {"dc1": random.choice(self.homes)}
        count = 5 if len(nodes["dc1"]) == 5 and random.random() < 0.2 else 3
        groups = [random.sample(nodes["dc1"], count) for _ in range(random.choice((1, 1, 2)))]
        if changes.pop("has_datacenters", False):
            nodes["dc2"] = remote = self.remote_nodes
            groups = [names + random.sample(remote, self.remote_copies) for names in groups]
        self.marked = SlotSet()
        """The slots whose markers must survive."""
        self.kept: dict[str, SlotSet] = {}
        """By node: the slots of which it is a voter and has had a copy."""
        self._is_trimmed = False
        self._seen: dict[str, object] = {}
        drawn = Mixture.draw(Random(seed))
        changes = {"steps": 150, "moves": drawn.moves / 3, "splits": 0.0, **changes}
        maps = DatacenterMaps(datacenter_map(nodes, groups))
        super().__init__(seed, changes=changes, maps=maps, make_disk=make_disk, trace=trace)

    def run(self) -> None:
        random, faulty = self.random, self.mixture
        self._write_markers()
        self.maps.withholds_moves = self.withholds_moves
        voters = random.choice(list(self.maps.newest.partitions.values())).voters
        away = random.sample(voters, random.randint(1, len(voters) // 2))
        self._keep_down(away)
        if random.random() < 0.3:  # with faults, the splits and moves often take too long
            self._begin_faults(faulty)
        self._split_and_move(away)
        self._is_trimmed = random.random() < 0.9
        for name in self.names:
            self.trim(name, "")
        down = self._choose_down(away)
        self._begin_faults(faulty)
        self._keep_down(down)
        if self.loses and random.random() < 0.5:
            self._recover(down)
        self.absent -= set(away)
        self.run_steps(random.choice((50, 200, 300)))
        if self.loses and not self.checkers.ignored:
            self._recover(down)
        if self.checkers.ignored:
            self._restart_clients()
        self.absent.clear()
        super().run()
        for slot in self.marked:
            if self.read(slot, MARKER) is None:
                raise Violation(f"the marker of slot {slot} is lost")

    def start(self, name: str) -> None:
        super().start(name)
        if self._is_trimmed:  # the simulated disk has kept the backlog
            self.trim(name, "")

    def heal(self) -> None:
        for disk in self.disks.values():
            disk.error_chance = 0.0
        super().heal()

    def _begin_faults(self, faulty: Mixture) -> None:
        self.mixture, self.is_healing = faulty, False
        for disk in self.disks.values():
            disk.error_chance, disk.kill_chance = self.error_chance, faulty.crashes / 5

    def _write_markers(self) -> None:
        """Afterwards each copy has the markers in its tables, and so has each snapshot."""
        self.heal()
        slots = SlotSet.union(p.slots for p in self.maps.newest.partitions.values())
        while missing := [slot for slot in slots if self.read(slot, MARKER) is None]:
            self._request_markers(SlotSet.of(missing), 1)
            self.heal()
        for store in self.stores.values():
            for log in store.logs.values():
                store.make_snapshot(log, log.applied)  # this flushes
        self.marked = slots
        self.mixture = attrs.evolve(self.mixture, requests=0.3)

    def _request_markers(self, slots: SlotSet, value: int) -> None:
        for process in self.processes.values():
            for group in process.core.groups.values():
                for slot in group.slots & slots if group.is_serving else ():
                    operation = Operation(-1, ("SET", MARKER, b"%d" % value), self.now)
                    process.requests.append(Request(operation, slot, group.number, group.term, 0))

    def _keep_down(self, names: list[str]) -> None:
        self.absent.update(names)
        for name in names:
            self.kill(name, "")

    def _split_and_move(self, away: list[str]) -> None:
        random, maps = self.random, self.maps
        for _ in range(random.choice((1, 1, 2, 3))):
            numbers = [n for n, p in maps.newest.partitions.items() if away[0] in p.voters]
            maps.split(random.choice(numbers or list(maps.newest.partitions)))
            self.run_until(lambda: not maps.newest.splitting(), 1)
            for number, partition in maps.newest.partitions.items():
                if away[0] in partition.voters and random.random() < 0.7:
                    staying = away[: random.random() < 0.8]
                    others = [name for name in maps.nodes_in("dc1") if name not in away]
                    maps.move(number, staying + random.sample(others, 3 - len(staying)))
            self.run_until(lambda: not maps.newest.has_moves, random.choice((0.1, 1, 1, 1)))

    def _choose_down(self, away: list[str]) -> list[str]:
        """Returns the other voters of a partition, mostly of a new one, or only one of them."""
        random, current = self.random, self.maps.newest
        parts = [p for p in current.partitions.values() if p.parent and away[0] in p.voters]
        if not parts or random.random() < 0.2:
            parts = list(current.partitions.values())
        others = [name for name in current.voters_of(random.choice(parts)) if name not in away]
        if current.copies and random.random() < 0.5:  # some partitions may need a failover
            return [name for name in self.maps.nodes_in("dc1") if name not in away]
        return others if random.random() < 0.9 else others[:1]

    def _recover(self, lost: list[str]) -> None:
        """Does what cluster/recovery.py does while the metadata log has a leader."""
        for name in nodes_to_ask(self.maps.newest, lost):
            if name not in self.processes:
                self.start(name)  # the command is refused until then
        moves = find_unreported_moves(self.maps.newest, lost, reports_of(self.processes))
        self.maps.withholds_moves = False
        if moves.reports:
            self.log(f"the recovery reports {moves.reports}")
            self.counts["unreported moves"] += len(moves.reports)
            assert self.maps.apply(moves)
            self.run_steps(self.random.choice((0, 0, 10, 100)))
        self._accept_loss(lost)

    def _accept_loss(self, lost: list[str]) -> None:
        self.log(f"the loss of {lost} is accepted")
        self.counts["accepted losses"] += 1
        self.names = "".join(name for name in self.names if name not in lost)
        if len(self.names) < 2:
            self.faults = ()
        self.checkers.ignored += "".join(lost)
        self._forget_logs()
        current = self.maps.newest
        self.marked -= SlotSet.union(p.slots for p in partitions_lost_with(current, lost))
        assert self.maps.apply(AcceptLossOfSlots(tuple(lost), current.epoch, ALL_SLOTS))

    def _forget_logs(self) -> None:
        before = self.checkers
        self.checkers = Checkers(self.disks, self.stores, is_committed_kept=False)
        self.checkers.ignored, self.checkers.has_old_copies = before.ignored, before.has_old_copies

    def _restart_clients(self) -> None:
        """Once all nodes know of the loss, the clients begin again with new keys."""
        for disk in self.disks.values():
            disk.is_full = False
        while self.maps.newest.orphans():
            self._run_without_clients()
        epoch = self.maps.newest.epoch
        while any(self.disks[name].epoch < epoch for name in self.names):
            self._run_without_clients()
        self._begin_clients()

    def _begin_clients(self) -> None:
        self._forget_logs()
        groups = list(self.maps.all[0].partitions)
        self.clients = Clients(groups, self.mixture.clients, self.random, b"new")
        for process in self.processes.values():
            process.requests.clear()

    def _run_without_clients(self) -> None:
        if self.now > 100:
            raise Violation("the failover does not end")
        self.step()

    def request(self) -> None:
        if not self.checkers.ignored or self.clients.prefix:
            super().request()

    def step(self) -> None:
        super().step()
        is_due = self.random.random() < self.mixture.background / 5
        if is_due and self.maps.do_duties(reports_of(self.processes)):
            self.counts["failovers"] += 1
            self._forget_logs()

    def move(self, *_: str) -> None:
        partition = self.random.choice(list(self.maps.newest.partitions.values()))
        name, _ = self.random.choice(partition.target)
        nodes = self.maps.nodes_in(name)
        names = self.random.sample(
            nodes, min(len(nodes), len(replicas_in(partition.target, name)))
        )
        self.log(f"group {partition.number} should be on {names}")
        self.maps.move(partition.number, names)

    def tick(self, process: Process) -> None:
        super().tick(process)
        logs = process.store.logs
        seen = process, process.disk.epoch, [(log, log.slots) for log in logs.values()]
        if self.marked and seen != self._seen.get(process.name):
            self._seen[process.name] = seen
            self._check_markers(process)

    def _check_markers(self, process: Process) -> None:
        """A voter has the records of its slots, at least those from before it went away."""
        name, store = process.name, process.store
        known = self.maps.all[process.disk.epoch - 1]
        voting = [p.slots for p in known.partitions.values() if name in known.voters_of(p)]
        used = [group.slots for group in process.core.groups.values()]
        kept = SlotSet.union([self.kept.get(name, SlotSet()), *used])
        kept = self.kept[name] = kept & SlotSet.union(voting) & self.marked
        keys = [key for log in store.logs.values() for key in store.scan(log.slots)]
        if missing := kept - SlotSet.of(int.from_bytes(k[:2]) for k in keys if MARKER in k):
            raise Violation(f"the voter {name} has given up its records of the slots {missing}")
        if any(log.last_term == 0 < log.last for log in store.logs.values()):
            self.counts["histories with remainders"] = 1
