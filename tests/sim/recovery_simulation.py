"""Simulates the permanent loss of nodes, with further faults during the recovery.

    python -m tests.sim.recovery_simulation --seeds 200

An operator repeats the recovery at random nodes until it succeeds. The remaining nodes must then
be one cluster with their partitions, and lost nodes that return must serve nothing.
"""

import argparse
import sys
from collections.abc import Callable
from functools import partial

from cluster import requests as r
from cluster.identity import NodeId
from cluster.metadata.commands import AcceptLoss
from cluster.metadata.views import SlotView
from cluster.options import ControlOptions
from cluster.placement.planner import PARTITIONS_MIN
from cluster.slots import SLOT_COUNT
from tests.harness.crashable_files import CrashableFileSystem
from tests.sim.cluster_checkers import Violation
from tests.sim.cluster_network import Network, NetworkOptions
from tests.sim.cluster_world import SimulatedMachine, World

_KEYS_PER_NODE = 20


class RecoverySimulation:
    def __init__(self, seed: int) -> None:
        self.network = Network(seed, NetworkOptions())
        self.rng = rng = self.network.random
        self.network.options.loss = rng.choice((0.0, 0.02, 0.1))
        self.network.options.duplication = rng.choice((0.0, 0.1))
        self.network.options.delay_s = (0.0005, rng.choice((0.002, 0.1)))
        self.world = World(self.network, (0.001, rng.choice((0.005, 0.3))))
        self.machines = [self.world.add(ControlOptions()) for _ in range(rng.randint(3, 6))]
        self.lost: list[SimulatedMachine] = []
        self.lost_ids: list[NodeId] = []
        self.is_calm = False
        self.attempts = 0

    @property
    def remaining(self) -> list[SimulatedMachine]:
        return [machine for machine in self.machines if machine not in self.lost]

    def run(self) -> None:
        self._form()
        for machine in self.rng.sample(self.machines, self.rng.randint(1, len(self.machines) - 1)):
            self._lose(machine)
        self.network.after(self.rng.uniform(1, 20), self._inject_fault)
        self._recover()
        self.is_calm = True
        self.network.heal()
        for machine in self.remaining:
            self._restart(machine)
        self._wait("the remaining nodes agree", self._is_recovered, 200.0)
        self._check_keys()
        self._return_the_lost()
        self._replace_the_lost()

    def _form(self) -> None:
        first = self.machines[0]
        for machine in self.machines[1:]:
            self._introduce(first, machine)
        self._wait("one cluster", lambda: self._is_agreed(self.machines), 120.0)
        for machine in self.machines:
            assert machine.map is not None and machine.node is not None
            led = list(SlotView(machine.map).ranges_of(machine.node))
            for slot in self.rng.sample(led, min(len(led), _KEYS_PER_NODE)):
                machine.data.keys[slot] = 1

    def _lose(self, machine: SimulatedMachine) -> None:
        assert machine.node is not None
        self.lost.append(machine)
        self.lost_ids.append(machine.node)
        self.world.crash(machine, "kept")

    def _recover(self) -> None:
        self._run(self.rng.uniform(0, 40))
        while not any(self._has_removed_the_lost(machine) for machine in self.remaining):
            self.attempts += 1
            if self.attempts > 200:
                raise Violation("the loss is never accepted")
            running = [machine for machine in self.remaining if machine.process is not None]
            if running:
                self._accept_at(self.rng.choice(running))
            self._run(self.rng.uniform(0.1, 3))

    def _accept_at(self, asked: SimulatedMachine) -> None:
        shown = self._ask(asked, r.ShowLoss(tuple(self.lost_ids)))
        if not isinstance(shown, r.Done) or asked.process is None:
            return
        accepted = self._ask(asked, AcceptLoss(tuple(self.lost_ids), shown.epoch))
        is_last = len(self.remaining) == 1
        if isinstance(accepted, r.Done) and not is_last and self.rng.random() < 0.3:
            # It is lost too, perhaps before any other node has heard of the new cluster.
            self._lose(asked)
            self._run(40.0)

    def _return_the_lost(self) -> None:
        for machine in self.lost:
            self.world.start(machine)

        def have_left() -> bool:
            nodes = {machine.node for machine in self.lost}
            return not nodes & set(self.lost_ids) and all(m.map is None for m in self.lost)

        self._wait("nodes that were given up serve nothing", have_left, 120.0)

    def _replace_the_lost(self) -> None:
        for machine in self.lost:
            self.world.crash(machine, "kept")
            machine.disk = CrashableFileSystem()
            machine.data.keys.clear()
            self.world.start(machine)
            self._introduce(self.remaining[0], machine)
        self._wait("new nodes are members", lambda: self._is_agreed(self.machines), 200.0)

    def _inject_fault(self) -> None:
        if self.is_calm:
            return
        running = [machine for machine in self.remaining if machine.process is not None]
        if running and self.rng.random() < 0.6:
            machine = self.rng.choice(running)
            self.world.crash(machine, self.rng.choice(("kept", "dropped", "torn")))
            self.network.after(self.rng.uniform(0.1, 10), partial(self._restart, machine))
        else:
            self.network.divide({self.rng.choice(self.remaining).port.number})
            self.network.after(self.rng.uniform(0.1, 10), self.network.heal)
        self.network.after(self.rng.choice((1.0, 30.0)) * self.rng.random(), self._inject_fault)

    def _restart(self, machine: SimulatedMachine) -> None:
        if machine.process is None and machine not in self.lost:
            self.world.start(machine)

    def _has_removed_the_lost(self, machine: SimulatedMachine) -> bool:
        held = machine.map
        return held is not None and not set(self.lost_ids) & held.members.keys()

    def _is_recovered(self) -> bool:
        return self._is_agreed(self.remaining) and all(
            map(self._has_removed_the_lost, self.remaining)
        )

    def _is_agreed(self, machines: list[SimulatedMachine]) -> bool:
        maps = [machine.map for machine in machines]
        return (
            all(held is not None for held in maps)
            and len({(held.cluster, held.epoch) for held in maps if held is not None}) == 1
            and all(held is not None and len(held.members) == len(machines) for held in maps)
        )

    def _check_keys(self) -> None:
        for machine in self.remaining:
            assert machine.map is not None
            view = SlotView(machine.map)
            if None in view.leaders:
                raise Violation("a slot has no owner")
            for slot in machine.data.keys:
                if view.partition_of[slot] != slot * PARTITIONS_MIN // SLOT_COUNT:
                    raise Violation(f"a partition with a copy on {machine.name} was replaced")

    def _introduce(self, first: SimulatedMachine, machine: SimulatedMachine) -> None:
        if machine.map is None:
            if machine.process is not None:
                self.world.ask(machine, r.Meet((first.port.endpoint,)))
            self.network.after(5.0, partial(self._introduce, first, machine))

    def _ask(self, machine: SimulatedMachine, request: r.Request) -> r.Answer | None:
        answers: list[r.Answer] = []
        self.world.ask(machine, request, answers.append)
        end = self.network.now + 15.0
        while not answers and self.network.now < end:
            self._run(0.01)
        return answers[0] if answers else None

    def _run(self, seconds: float) -> None:
        self.network.run_until(self.network.now + seconds)

    def _wait(self, what: str, condition: Callable[[], bool], within_s: float) -> None:
        end = self.network.now + within_s
        while not condition():
            if self.network.now >= end:
                raise Violation(f"not within {within_s} s: {what}")
            self._run(0.2)


def run_recovery(seed: int) -> RecoverySimulation:
    simulation = RecoverySimulation(seed)
    try:
        simulation.run()
    except AssertionError as failure:
        raise AssertionError(
            f"seed {seed} at {simulation.network.now:.1f} s: {failure}"
        ) from failure
    return simulation


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m tests.sim.recovery_simulation")
    parser.add_argument("--seeds", type=int, default=20, help="how many seeds (default 20)")
    parser.add_argument("--first", type=int, default=1, help="the first seed (default 1)")
    parser.add_argument("--trace", action="store_true", help="print everything that happens")
    given = parser.parse_args()
    failures = 0
    for seed in range(given.first, given.first + given.seeds):
        simulation = RecoverySimulation(seed)
        if given.trace:
            simulation.network.print_line = lambda line: print(line)
        try:
            simulation.run()
        except AssertionError as failure:
            failures += 1
            sys.stdout.write(f"seed {seed} at {simulation.network.now:.1f} s: {failure}\n")
    sys.stdout.write(f"{given.seeds} histories, {failures} violations\n")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
