"""Histories with several datacenters: `python -m tests.sim.replication.simulation --datacenters`.

Besides the faults of `World`, datacenters are delayed and cut off, the home changes, and a
datacenter is lost. Its nodes may go on running, and may reach the others for a while.

In a *confirmed* history each reply waits for a remote copy, as with WAIT. Such a history must be
linearizable across the failover. In the others, the clients begin again with new keys, and each
group must keep all that any remaining node had applied.

In all histories, a datacenter that has had a copy of each slot must always have one, and a
failover may empty only the slots that the operator was shown.
"""

from collections.abc import Callable, Mapping, Sequence
from itertools import product
from random import Random

import attrs
from msgspec.structs import replace

from cluster.identity import Endpoint, NodeId
from cluster.metadata import commands, failover
from cluster.metadata.loss import slots_left_empty
from cluster.metadata.partition_changes import with_empty_partitions
from cluster.metadata.state_machine import apply_command
from cluster.metadata.values import COPIES_PREFIX, ClusterMap, MapMember, replicas_in
from cluster.placement.planning import copies_to_drop, moves_to_start
from cluster.replication.quorum_waits import WITH_REMOTE
from cluster.replication.remote import extend_report
from cluster.reports import NodeReport, PartitionReport
from cluster.slots import SlotSet
from cluster.versions import PROTOCOL_MAX
from tests.sim.replication.checkers import Checkers, Violation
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
        self.is_deaf = False
        """Reports of voters are lost."""
        self.withholds_moves = False
        """Reports of voters are lost, except those that end a split."""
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
        partition = self.newest.partitions.get(report.partition)
        if not (self.is_deaf or (self.withholds_moves and partition and partition.voters)):
            self.apply(commands.ReportVoters((report,)))

    def record_start(self, name: str) -> None:
        """Notes that an accepted older copy has started."""
        members = self.newest.members
        self.change(members={**members, name: replace(members[name], is_set_back=False)})

    def do_duties(self, reports: Mapping[NodeId, NodeReport]) -> bool:
        """Does what the leader of the metadata log does. Returns whether a failover has ended."""
        current = self.newest
        if orphans := current.orphans():
            if failover.awaited_members(current, reports):
                return False
            assert self.apply(failover.choose_sources(current, orphans, reports))
            return True
        if numbers := moves_to_start(current, current.members, 32, reports.values()):
            self.apply(commands.StartMoves(numbers))
        elif numbers := copies_to_drop(current, reports):
            self.apply(commands.DropCopies(numbers, current.epoch))
        return False


def datacenter_map(
    nodes: Mapping[str, str], groups: Sequence[str], protocol: int = PROTOCOL_MAX
) -> ClusterMap:
    """Returns a first map, whose home is dc1.

    Args:
        nodes: the nodes of each datacenter.
        groups: the nodes of each partition.
    """
    members = {
        name: MapMember(name, Endpoint(name, 1), datacenter=dc, protocol_max=protocol)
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
        protocol=protocol,
    )


def reports_of(processes: Mapping[str, Process]) -> dict[NodeId, NodeReport]:
    reports = {}
    for name, process in processes.items():
        led = process.core.statistics().led.items()
        own = NodeReport(partitions=tuple(PartitionReport(n, 0, 0, it.in_sync) for n, it in led))
        reports[name] = extend_report(process.core.state, own)
    return reports


class DatacenterWorld(World):
    """One history.

    `changes` may also set `switchovers`, `is_confirmed`, `loses`, `checks_copies`, and `prelude`,
    which is what happens just before the loss: "split", "switchover" or "".
    """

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
        self.checks_copies = changes.pop("checks_copies", True)
        preludes = ("", "split", "switchover" if self.switchovers else "split")
        self.prelude = changes.pop("prelude", Random(f"prelude {seed}").choice(preludes))
        self.lost = ""
        self.slots = SlotSet()
        """The slots of which each datacenter must have a copy."""
        self.shown_empty = SlotSet()
        self.late = ""
        """Nodes that cannot reach the metadata log."""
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
            self.slots = SlotSet.union(p.slots for p in self.maps.newest.partitions.values())
        if self.loses:
            self.run_steps(self.random.randint(0, self.mixture.steps))
            name = self.random.choice([self.maps.newest.home_datacenter] * 5 + list(self.nodes))
            if self.prelude == "split":
                self._miss_split()
            elif self.prelude == "switchover":
                name = self._take_back_switchover()
            self._lose_datacenter(name)
        super().run()

    def _is_led_from(self, names: str) -> bool:
        cores = [process.core for name, process in self.processes.items() if name in names]
        return any(group.is_settled for core in cores for group in core.groups.values())

    def step(self) -> None:
        super().step()
        if self.checkers.ignored:
            self._check_fence()
        if self.random.random() < self.mixture.background / 5:
            self._do_duties()

    def _do_duties(self) -> None:
        before = self.maps.newest
        if self.checks_copies and not self.lost:
            self._check_copies()
        if self.maps.do_duties(reports_of(self.processes)):
            self._check_emptied(before)
            self._begin_era({partition.number for partition in before.orphans()})

    def _check_fence(self) -> None:
        """A leader among the lost nodes would replace what was written since the loss."""
        for name, process in self.processes.items():
            for number, group in process.core.groups.items() if name not in self.lost else ():
                link, (index, term) = group.follows, self.checkers.acknowledged[number]
                is_new = (number, term) in self.checkers.leaders
                if link is not None and link.peer in self.lost and is_new:
                    raise Violation(
                        f"{name} follows the lost node {link.peer} in group {number}, although "
                        f"entry {index} of term {term} was acknowledged after the loss"
                    )

    def _check_copies(self) -> None:
        for datacenter, names in self.nodes.items():
            logs = [log for name in names for log in self.stores[name].logs.values()]
            if missing := self.slots - SlotSet.union(SlotSet(log.slots) for log in logs):
                raise Violation(f"{datacenter} no longer has a copy of the slots {missing}")

    def _check_emptied(self, before: ClusterMap) -> None:
        partitions = self.maps.newest.partitions.values()
        new = [p for p in partitions if p.number not in before.partitions and not p.configuration]
        if emptied := SlotSet.union(p.slots for p in new) - self.shown_empty:
            raise Violation(f"the slots {emptied} were emptied without consent")
        unassigned = self.maps.newest.unassigned_slots() - before.unassigned_slots()
        gone = self.slots & SlotSet.union([unassigned, *(p.slots for p in new)])
        if gone and self.checks_copies:
            raise Violation(f"the failover has not used the copies of the slots {gone}")
        if unassigned:
            self.counts["slots left unassigned"] += 1
            assigned = with_empty_partitions(self.maps.newest, [unassigned])
            self.maps.all[-1] = assigned  # the operator assigns them

    def draw_need(self) -> int:
        need = super().draw_need()
        if not self.is_confirmed or self.counts["failovers"]:
            return need
        return -WITH_REMOTE - 2 if need else WITH_REMOTE + 2

    def work(self, process: Process) -> None:
        if process.name in self.late:
            process.work(self.processes)
        elif process.name not in self.lost:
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

    def _miss_split(self) -> None:
        """Remote nodes miss a split. The loss comes while they get their snapshots."""
        random, home = self.random, self.nodes[self.maps.newest.home_datacenter]
        others = [name for name in self.names if name not in home]
        away = _sample(random, others, random.choice((1, 2, 9)))
        pairs = ["".join(pair) for a in away for b in home for pair in ((a, b), (b, a))]
        self._hold(pairs, 1e9)
        for _ in range(random.choice((1, 1, 2))):
            self.split()
            self.run_until(lambda: not self.maps.newest.splitting(), 1)
            for _ in range(random.choice((0, 0, 4))):
                self.move()
                self.run_steps(60)
        for name in home:
            self.trim(name, "")
        for pair in pairs:
            self.reset(*pair)
            self.stalled[pair] = self.now + random.choice((0, 0, 0.1))
        made = self.counts["snapshots made"] + random.randint(0, 3)
        self.run_until(lambda: self.counts["snapshots made"] >= made, 0.5)

    def _take_back_switchover(self) -> str:
        """Takes a switchover back before the map has its voters. Returns its target."""
        random, home = self.random, self.nodes[self.maps.newest.home_datacenter]
        switchovers = self.counts["switchovers"]
        self.faults = tuple(pair for pair in self.faults if pair[0] != self.switch_over)
        if random.random() < 0.6:  # other faults seldom leave time for all these steps
            self.faults = ()
            self.mixture = attrs.evolve(self.mixture, crashes=0.0, ambushes=0.0)
            for disk in self.disks.values():
                disk.is_full = False
            self.run_until(lambda: not self.maps.newest.has_moves, 1)
        self.switch_over()
        target = self.maps.newest.home_datacenter
        if self.counts["switchovers"] > switchovers:
            self.maps.is_deaf = True
            self.run_until(
                lambda: self._is_led_from(self.nodes[target]), random.choice((0.1, 1, 1))
            )
            self.maps.is_deaf, self.late = False, self.nodes[target]
            pairs = self._pairs(home[0])
            self._hold(pairs + [pair[::-1] for pair in pairs], random.uniform(1.5, 2.5))
            self.switch_over()
            for name in self.nodes[target]:  # their terms rise
                self.hand_over(name, "")
                self.run_steps(40)
            self.late = "".join(_sample(random, home, random.choice((0, 2, 2, 2))))
        return target

    def _lose_datacenter(self, name: str) -> None:
        """Declares a datacenter lost, and runs until its nodes have stopped."""
        random, lost = self.random, self.nodes[name]
        self.shown_empty = slots_left_empty(self.maps.newest, lost, reports_of(self.processes))
        self.run_steps(random.choice((0, 20, 100)) * (not self.late))  # the command takes time
        self.lost = lost
        if random.random() < (0.1 if self.late else 0.5):
            self._remove_lost()
            self.run_steps(random.choice((0, 100)))
        self.log(f"the loss of {name} is accepted")
        if not failover_of(self.maps, lost, self.shown_empty):
            self._forget_lost()
            self.counts["failovers"] += 1
        self.run_steps(200)
        if self.late:  # the link returns before these nodes have the map
            answers = self.counts["answers"]
            self.run_until(lambda: self.counts["answers"] > answers + 5, 1)
            self.stalled.clear()
            self.run_steps(300)
            self.late = ""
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


def failover_of(maps: DatacenterMaps, lost: str, empty: SlotSet) -> bool:
    """Accepts the loss of nodes. Returns whether partitions have lost all voters."""
    assert maps.apply(commands.AcceptLossOfSlots(tuple(lost), maps.newest.epoch, empty))
    return bool(maps.newest.orphans())


def _sample(random: Random, names: Sequence[str], count: int) -> list[str]:
    return random.sample(names, min(count, len(names)))
