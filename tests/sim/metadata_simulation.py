"""Simulates the metadata log under random faults: `python -m tests.sim.metadata_simulation`.

The seed determines nodes, faults and proposals. After the faults end, all nodes must converge on
one map and the right voters.
"""

import sys
from collections.abc import Sequence
from functools import partial

import attrs

from cluster.metadata.commands import RemoveMember, SetMemberState, SetSetting
from cluster.metadata.metadata_log import MetadataLog
from cluster.metadata.options import MetadataOptions
from cluster.metadata.values import MemberState
from cluster.metadata.voters import eligible_members, voters_wanted
from tests.sim.metadata_world import MetadataWorld, NetworkOptions, SimulatedNode, initial_of
from tests.sim.raft_checkers import Violation
from tests.sim.seeds import play_seeds

FAULTS_S = 30.0
HEALED_S = 60.0


class MetadataSimulation:
    def __init__(self, seed: int) -> None:
        options = MetadataOptions(voter_dead_s=4.0, snapshot_entries=15, kept_entries=4)
        options = attrs.evolve(options, kept_changes=6)
        self.world = MetadataWorld(seed, options, NetworkOptions())
        self.random = self.world.random
        self.world.network = NetworkOptions(
            loss=self.random.choice((0.0, 0.02, 0.1)),
            delay_max_s=self.random.choice((0.005, 0.05, 0.15)),
            disk_delay_max_s=self.random.choice((0.01, 0.1, 0.3)),
        )
        self.count = self.random.randint(3, 8)
        members = self.random.randint(1, self.count)
        voters = 1 if members < 3 else 3 if members < 7 else 5
        for number in range(1, self.count + 1):
            self.world.add(number)
        self.initial = initial_of(voters, members)
        self.has_faults = True
        self.kills = 0
        self._values = 0

    def run(self) -> None:
        world = self.world
        world.bootstrap(self.initial)
        world.after(0.1, world.gossip)
        world.after(0.5, self._work)
        world.after(self.random.uniform(0.5, 5.0), self._inject_fault)
        world.after(1.0, self._rewrite)
        world.run_for(FAULTS_S)
        self._heal()
        self._check_convergence()
        world.checkers.check_once()

    def _work(self) -> None:
        world = self.world
        running = [node for node in world.running() if node.log and node.log.map]
        if running:
            node = self.random.choice(running)
            self._values += 1
            name, value = f"name{self._values % 3}", f"value{self._values}"
            chance = self.random.random()
            if chance < 0.9 or not self.has_faults:
                command = SetSetting(name, value)
                world.propose(node, command)
            else:
                self._change_member(node)
        world.after(self.random.uniform(0.02, 0.4), self._work)

    def _change_member(self, node: SimulatedNode) -> None:
        assert node.log is not None and node.log.map is not None
        members = node.log.map.members
        target = self.random.choice(sorted(members))
        if self.random.random() < 0.5 or len(members) < 3:
            state = self.random.choice(list(MemberState))
            change = SetMemberState(target, state)
            self.world.propose(node, change)
        elif self.random.random() < 0.3:
            removal = RemoveMember(target)
            self.world.propose(node, removal)

    def _rewrite(self) -> None:
        self.world.rewrite(self.random.choice(list(self.world.nodes.values())))
        self.world.after(self.random.uniform(0.2, 2.0), self._rewrite)

    def _inject_fault(self) -> None:
        if not self.has_faults:
            return
        world = self.world
        chance = self.random.random()
        running = world.running()
        leader = world.leader()
        if chance < 0.5 and running:
            node = leader if leader and self.random.random() < 0.4 else self.random.choice(running)
            self.kills += 1
            world.crash(node)
            away = self.random.choice((0.05, 1.0, 3.0, 8.0))
            world.after(away, partial(self._restart, node))
        elif chance < 0.8:
            names = sorted(world.nodes)
            side = set(self.random.sample(names, self.random.randint(1, len(names) - 1)))
            world.blocked = {frozenset({a, b}) for a in side for b in names if b not in side}
            world.after(self.random.uniform(0.5, 5.0), world.blocked.clear)
        else:
            world.network.disk_delay_max_s = self.random.choice((0.01, 0.3, 1.0))
        world.after(self.random.uniform(0.2, 3.0), self._inject_fault)

    def _restart(self, node: SimulatedNode) -> None:
        if node.log is None:
            self.world.start(node)
            self._bootstrap_again(node)

    def _bootstrap_again(self, node: SimulatedNode) -> None:
        if node.node in self.initial.voters and node.log and node.log.map is None:
            self.world.call(node, MetadataLog.start, self.initial)

    def _heal(self) -> None:
        self.has_faults = False
        self.world.blocked.clear()
        self.world.network = NetworkOptions(loss=0.0, straggler=0.0)
        for node in self.world.nodes.values():
            self._restart(node)

    def _check_convergence(self) -> None:
        problem = ""
        for _ in range(int(HEALED_S / 2)):
            self.world.run_for(2.0)
            problem = self._problem()
            if not problem:
                return
        raise Violation(f"after everything healed, {problem}")

    def _problem(self) -> str:
        world = self.world
        leader, newest = world.leader(), world.newest()
        if leader is None or leader.log is None or newest is None:
            return "there is no leader"
        current = leader.log.map
        assert current is not None
        if leader.node in current.removed:
            return "the leader was removed"
        behind = [
            node.node
            for node in world.running()
            if node.node not in current.removed
            and (
                node.log is None or node.log.map is None or current.epoch - node.log.map.epoch > 20
            )
        ]
        if behind:
            return f"{behind} did not get the newest map of epoch {current.epoch}"
        left = [n for n in world.nodes if n not in current.members and n not in current.removed]
        if left:
            return f"{left} are no members"
        eligible = eligible_members(current)
        wanted = voters_wanted([("", "", current.members[node].machine) for node in eligible])
        status = leader.log.status
        is_settled = len(status.voters) == wanted and not status.learners
        if not (is_settled and set(status.voters) <= eligible):
            return f"voters {status.voters}, learners {status.learners}, of {eligible}"
        return ""


def run_seed(seed: int, *, is_traced: bool = False) -> str:
    """Returns a summary. An AssertionError says how to replay the seed."""
    simulation = MetadataSimulation(seed)
    if is_traced:
        simulation.world.trace = print
    try:
        simulation.run()
    except AssertionError as error:
        replay = f"python -m tests.sim.metadata_simulation --seed {seed} --trace"
        raise AssertionError(f"{str(error) or repr(error)}; replay with: {replay}") from error
    world = simulation.world
    newest = world.newest()
    assert newest is not None
    return (
        f"seed {seed}: {simulation.count} nodes, {world.events_count} events, "
        f"{simulation.kills} kills, {len(world.checkers.leaders)} leaders, epoch {newest.epoch} "
        f"({newest.digest().hex()[:8]}), {world.checkers.applied_results} applied, "
        f"{world.checkers.unknown_results} unknown"
    )


def main(arguments: Sequence[str] | None = None) -> int:
    return play_seeds(run_seed, __doc__, arguments)


if __name__ == "__main__":
    sys.exit(main())
