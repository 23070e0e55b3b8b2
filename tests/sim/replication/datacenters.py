"""Histories with several datacenters: `python -m tests.sim.replication.simulation --datacenters`.

Besides the faults of `World`, datacenters are delayed and cut off, the home changes, and a
datacenter is lost. Its nodes may go on running, and may reach the others for a while.

In a *confirmed* history each reply waits for a remote copy, as with WAIT. Such a history must be
linearizable across the failover. In the others, the clients begin again with new keys, and each
group must keep all that any remaining node had applied.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from itertools import product
from random import Random

import attrs
from msgspec.structs import replace

from cluster.identity import Endpoint, NodeId
from cluster.metadata import commands, failover
from cluster.metadata.loss import partitions_lost_with
from cluster.metadata.state_machine import apply_command
from cluster.metadata.values import COPIES_PREFIX, ClusterMap, MapMember, replicas_in
from cluster.placement.planning import copies_to_drop, moves_to_start
from cluster.replication.quorum_waits import WITH_REMOTE
from cluster.replication.remote import extend_report
from cluster.reports import NodeReport, PartitionReport
from cluster.versions import PROTOCOL_MAX
from tests.sim.replication.checkers import Checkers
from tests.sim.replication.clients import Clients
from tests.sim.replication.disk import Disk
from tests.sim.replication.maps import Maps
from tests.sim.replication.mixture import Mixture
from tests.sim.replication.server import Process
from tests.sim.replication.world import World


class DatacenterMaps(Maps):
    """Maps that change only by the commands of the metadata log."""

    def __init__(self, first: ClusterMap) -> None:
        self.all = [first]
        first.check_invariants()

    def apply(self, command: commands.MapCommand) -> bool:
        changed, result = apply_command(self.newest, 1, command)
        if changed.epoch > self.newest.epoch:
            changed.check_invariants()
            self.all.append(changed.published())
        return result.is_applied

    def nodes_in(self, datacenter: str) -> list[NodeId]:
        return [n for n, member in self.newest.members.items() if member.datacenter == datacenter]

    def move(self, number: int, names: Sequence[str]) -> None:
        """Queues a move within the datacenter of these nodes."""
        current = self.newest
        datacenter = current.members[names[0]].datacenter
        new = {**dict(current.partitions[number].target), datacenter: tuple(names)}
        change = commands.PlannedChange(number, tuple(sorted(new.items())))
        assert self.apply(commands.PlanMoves((change,), current.epoch))

    def split(self, number: int) -> None:
        self.apply(commands.SplitPartitions((number,), self.newest.epoch))

    def report(self, report: commands.VoterReport) -> None:
        self.apply(commands.ReportVoters((report,)))

    def do_duties(self, reports: Mapping[NodeId, NodeReport]) -> bool:
        """Does what the leader of the metadata log does. Returns whether a failover has ended."""
        current = self.newest
        if orphans := current.orphans():
            if failover.awaited_members(current, reports):
                return False
            assert self.apply(failover.choose_sources(current, orphans, reports))
            return True
        if numbers := moves_to_start(current, current.members, 32):
            self.apply(commands.StartMoves(numbers))
        elif numbers := copies_to_drop(current, reports):
            self.apply(commands.DropCopies(numbers, current.epoch))
        return False


def datacenter_map(nodes: Mapping[str, str], groups: Sequence[str]) -> ClusterMap:
    """Returns a first map, whose home is dc1.

    Args:
        nodes: the nodes of each datacenter.
        groups: the nodes of each partition.
    """
    members = {
        name: MapMember(name, Endpoint(name, 1), datacenter=dc, protocol_max=PROTOCOL_MAX)
        for dc, names in nodes.items()
        for name in names
    }
    first = Maps(dict(enumerate(groups, 1))).newest
    partitions = {}
    for number, partition in first.partitions.items():
        lists = [(dc, tuple(n for n in partition.voters if n in nodes[dc])) for dc in nodes]
        placements = tuple(pair for pair in lists if pair[1])
        partitions[number] = replace(partition, placements=placements, voters=placements[0][1])
    return replace(
        first,
        home_datacenter="dc1",
        members=members,
        partitions=partitions,
        settings={COPIES_PREFIX + dc: "3" for dc in nodes if dc != "dc1"},
        protocol=PROTOCOL_MAX,
    )


def reports_of(processes: Mapping[str, Process]) -> dict[NodeId, NodeReport]:
    reports = {}
    for name, process in processes.items():
        led = process.core.statistics().led.items()
        own = NodeReport(partitions=tuple(PartitionReport(n, 0, 0, it.in_sync) for n, it in led))
        reports[name] = extend_report(process.core.state, own)
    return reports


class DatacenterWorld(World):
    """One history. `changes` may also set `switchovers`, `is_confirmed` and `loses`."""

    def __init__(
        self,
        seed: int,
        *,
        changes: dict[str, object] | None = None,
        make_disk: Callable[[], Disk] = Disk,
        trace: Callable[[str], None] | None = None,
    ) -> None:
        random, changes = Random(-seed - 1), dict(changes or {})
        self.switchovers = changes.pop("switchovers", random.choice((0, 0, 0.005, 0.03)))
        self.is_confirmed = changes.pop("is_confirmed", random.random() < 0.4)
        self.loses = changes.pop("loses", random.random() < 0.75)
        self.lost = ""
        self.nodes = {
            "dc1": random.choice(("ABC", "ABCD")),
            "dc2": random.choice(("EFG", "EFGH") if self.switchovers else ("E", "EF", "EFG")),
            **random.choice(({}, {}, {"dc3": "I"})),
        }
        counts = {"dc1": 3, "dc2": 3 if self.switchovers else random.choice((1, 2)), "dc3": 1}
        groups = [
            [n for dc, own in self.nodes.items() for n in _sample(random, own, counts[dc])]
            for _ in range(random.choice((1, 2)))
        ]
        drawn = attrs.evolve(Mixture.draw(Random(seed)), **changes)
        changes["step_s"] = drawn.step_s / 2  # there are twice as many nodes
        changes["steps"] = 2 * drawn.steps
        if self.is_confirmed:
            changes["linearizable"] = float(drawn.power != "none")
            if drawn.splits:
                # A copy that gets a snapshot after it has missed a split loses the slots of the
                # new group until that is copied too.
                changes |= {"trims": 0.0, "moves": 0.0, "repairs": 0.0}
        maps = DatacenterMaps(datacenter_map(self.nodes, groups))
        super().__init__(seed, changes=changes, maps=maps, make_disk=make_disk, trace=trace)

    def _list_faults(self, drawn: Mixture) -> tuple[tuple[Callable[[str, str], None], float], ...]:
        own = (self.delay, 0.05), (self.cut_off, 0.003), (self.switch_over, self.switchovers)
        return *((fault, share / 2) for fault, share in super()._list_faults(drawn)), *own

    def run(self) -> None:
        if self.is_confirmed or self.random.random() < 0.8:
            mixture = self.mixture
            self.heal()  # the remote copies are made
            self.mixture, self.is_healing = mixture, False
        if self.loses:
            self._run_steps(self.random.randint(0, self.mixture.steps))
            self._lose_datacenter()
        super().run()

    def _run_steps(self, count: int) -> None:
        for _ in range(count):
            self.step()

    def step(self) -> None:
        super().step()
        if self.random.random() < self.mixture.background / 5:
            self._do_duties()

    def _do_duties(self) -> None:
        before = self.maps.newest
        if self.maps.do_duties(reports_of(self.processes)):
            self._begin_era({partition.number for partition in before.orphans()})

    def draw_need(self) -> int:
        need = super().draw_need()
        if not self.is_confirmed or self.counts["failovers"]:
            return need
        return -WITH_REMOTE - 2 if need else WITH_REMOTE + 2

    def work(self, process: Process) -> None:
        if process.name not in self.lost:
            super().work(process)
        known = self.maps.all[process.disk.epoch - 1]
        if known.removed and self.random.random() < 0.1:
            for name in known.removed:  # the server closes their connections a little later
                self.stalled |= dict.fromkeys((name + process.name, process.name + name), 1e9)

    # Faults.

    def _pairs(self, one: str) -> list[str]:
        """Returns the directions from the datacenter of a node to the others."""
        inside = next(names for names in self.nodes.values() if one in names)
        return [a + b for a, b in product(inside, self.names) if b not in inside]

    def _hold(self, pairs: list[str], seconds: float) -> None:
        for pair in pairs:
            self.stalled[pair] = max(self.stalled.get(pair, 0), self.now + seconds)

    def delay(self, one: str, _: str) -> None:
        self._hold(self._pairs(one), self.random.uniform(0, 0.05))

    def cut_off(self, one: str, _: str) -> None:
        self.log(f"the datacenter of {one} is cut off")
        pairs = self._pairs(one)
        self._hold(pairs + [pair[::-1] for pair in pairs], self.draw_duration())

    def switch_over(self, *_: str) -> None:
        name = "dc2" if self.maps.newest.home_datacenter == "dc1" else "dc1"
        if self.maps.apply(commands.SetHome(name)):
            self.log(f"{name} should be the home")
            self.counts["switchovers"] += 1

    def move(self, *_: str) -> None:
        current = self.maps.newest
        partition = self.random.choice(list(current.partitions.values()))
        name, _ = self.random.choice(partition.target)
        count = len(replicas_in(partition.target, name))
        names = _sample(self.random, self.maps.nodes_in(name), count)
        self.log(f"group {partition.number} should be on {names}")
        self.maps.move(partition.number, names)

    def _lose_datacenter(self) -> None:
        """Declares a datacenter lost, mostly the home, and runs until the failover has ended."""
        random, current = self.random, self.maps.newest
        name = random.choice([current.home_datacenter] * 5 + list(self.nodes))
        self.lost = self.nodes[name]
        # Only orphans are frozen. Other partitions rely on the lost nodes being down.
        is_frozen = len(partitions_lost_with(current, self.lost)) == len(current.partitions)
        may_run = is_frozen or not self.counts["switchovers"]
        if not may_run or random.random() < 0.5:
            self._remove_lost()
            self._run_steps(random.choice((0, 100)))
        self.log(f"the loss of {name} is accepted")
        orphans = failover_of(self.maps, self.lost)
        if not may_run or not orphans:
            self._forget_lost()
        if not orphans:
            self.counts["failovers"] += 1
        self._run_steps(200)
        self._remove_lost()

    def _remove_lost(self) -> None:
        for name in self.lost:
            if name in self.processes:
                self.stop(name)
        self.names = "".join(name for name in self.names if name not in self.lost)
        if len(self.names) < 2:
            self.faults = ()

    def _forget_lost(self) -> None:
        """Drops what the checkers know of logs that may not continue."""
        old = self.checkers
        self.checkers = Checkers(self.disks, self.stores, is_committed_kept=False)
        self.checkers.ignored = self.lost
        if self.is_confirmed:
            self.checkers.acknowledged = old.acknowledged
            return
        groups = [1] if len(self.maps.all[0].partitions) == 1 else [1, 2]
        prefix = b"%d" % self.maps.newest.epoch
        self.clients = Clients(groups, self.mixture.clients, self.random, prefix)
        for process in self.processes.values():
            process.requests.clear()

    def _begin_era(self, orphans: set[int]) -> None:
        self.log(f"the failover has chosen {self.maps.newest.partitions}")
        self.counts["failovers"] += 1
        self._forget_lost()
        for number in orphans if self.mixture.power != "many" else ():
            for log in self.checkers.logs(number).values():
                applied = log.applied, log.term_at(log.applied)
                self.checkers.acknowledged[number] = max(
                    self.checkers.acknowledged[number], applied
                )


def failover_of(maps: DatacenterMaps, lost: str) -> bool:
    """Accepts the loss of nodes. Returns whether partitions have lost all voters."""
    assert maps.apply(commands.AcceptLoss(tuple(lost), maps.newest.epoch))
    return bool(maps.newest.orphans())


def _sample(random: Random, names: Sequence[str], count: int) -> list[str]:
    return random.sample(names, min(count, len(names)))
