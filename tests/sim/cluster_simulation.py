"""Simulates whole control planes under a profile of faults, then checks that they converge.

    python -m tests.sim.cluster_simulation --seeds 1000
    python -m tests.sim.cluster_simulation --faults mixed --seed 7 --trace

A violation prints the command that replays it.
"""

import argparse
import sys
import time
from collections import Counter
from collections.abc import Sequence
from functools import partial

from attrs import frozen

from cluster.metadata.commands import AssignSlots, SetConfigEpoch
from cluster.metadata.options import MetadataOptions
from cluster.options import ControlOptions
from cluster.requests import Meet, Reset
from cluster.slots import SLOT_COUNT, SlotSet
from tests.sim.cluster_checkers import Convergence, Violation
from tests.sim.cluster_faults import Faults, load, names
from tests.sim.cluster_nemeses import Nemeses
from tests.sim.cluster_network import Network
from tests.sim.cluster_workloads import Workloads
from tests.sim.cluster_world import SimulatedMachine, World

#: Small, so that the journal is compacted in a short history.
_JOURNAL_REWRITE_BYTES = 20_000
#: The final check waits until no map has changed for `_CALM_S`.
_CALM_S = 10.0
_CALM_MAX_S = 600.0


@frozen
class Outcome:
    """`digest` hashes the trace. `formed_s` is when all initial machines had a map."""

    seed: int
    faults: str
    digest: str
    events: int
    epochs: int
    terms: int
    formed_s: float | None


class Simulation:
    def __init__(self, seed: int, name: str) -> None:
        self.seed, self.name = seed, name
        self.faults: Faults = load(name)
        self.network = Network(seed, self.faults.network)
        self.world = World(self.network, self.faults.disk_s)
        self.formed_s: float | None = None
        self._rng = self.network.random
        self._first: list[SimulatedMachine] = []

    def options(self) -> ControlOptions:
        """Draws the options of a machine. Most take snapshots within a short history."""
        metadata = MetadataOptions(
            snapshot_entries=self._rng.choice((1, 3, 10, 1000)),
            snapshot_bytes=self._rng.choice((2000, 4 << 20)),
            kept_entries=self._rng.choice((0, 2, 200)),
            kept_changes=self._rng.choice((1, 128)),
        )
        return ControlOptions(metadata=metadata, journal_rewrite_bytes=_JOURNAL_REWRITE_BYTES)

    def run(self) -> Outcome:
        faults, network, world = self.faults, self.network, self.world
        count = faults.draw_nodes(self._rng)
        for _ in range(count):
            drift = self._rng.uniform(-faults.clock_drift, faults.clock_drift)
            self._first.append(world.add(self.options(), clock_rate=1.0 + drift))
        self._introduce()
        nemeses = Nemeses(world, faults)
        workloads = Workloads(world, faults, self.options)
        nemeses.begin()
        workloads.begin()
        self._watch_bootstrap()
        network.run_until(faults.duration_s)
        nemeses.end()
        workloads.end()
        network.run_until(faults.duration_s + faults.settle_s)
        self._reset_smaller_clusters()
        self._wait_calm()
        Convergence().at_end(world.seen())
        return Outcome(
            self.seed,
            self.name,
            network.digest(),
            network.events_count,
            world.one_map.epochs,
            world.one_leader.terms,
            self.formed_s,
        )

    def _reset_smaller_clusters(self) -> None:
        """Do what an operator does after a partition has led to several clusters."""
        formed = [m for m in self.world.running() if m.map is not None and not m.has_left]
        clusters = Counter(machine.map.cluster for machine in formed if machine.map is not None)
        largest = max(clusters, key=lambda cluster: clusters[cluster], default=None)
        for machine in formed:
            if machine.map is not None and machine.map.cluster != largest:
                self.world.ask(machine, Reset())
                self.network.run_until(self.network.now + _CALM_S)

    def _wait_calm(self) -> None:
        epochs, end = -1, self.network.now + _CALM_MAX_S
        while epochs != self.world.one_map.epochs and self.network.now < end:
            epochs = self.world.one_map.epochs
            self.network.run_until(self.network.now + _CALM_S)

    def _introduce(self) -> None:
        if self.faults.start == "claims":
            share = SLOT_COUNT // len(self._first)
            for number, machine in enumerate(self._first):
                last = SLOT_COUNT - 1 if number == len(self._first) - 1 else None
                end = last if last is not None else (number + 1) * share - 1
                self.world.ask(
                    machine, AssignSlots(machine.state.own_id, SlotSet.span(number * share, end))
                )
                self.world.ask(machine, SetConfigEpoch(machine.state.own_id, number + 1))
        first = self._first[0]
        for number, machine in enumerate(self._first[1:]):
            # CLUSTER MEET must work in both directions.
            pair = (first, machine) if number % 2 else (machine, first)
            self.network.after(0.2, partial(self._introduce_again, *pair))

    def _introduce_again(self, one: SimulatedMachine, other: SimulatedMachine) -> None:
        """Repeats CLUSTER MEET, because an unformed node loses its contacts in a crash."""
        if (one.map is None or other.map is None) and one.process is not None:
            self.world.ask(one, Meet((other.port.endpoint,)))
        if self.network.now < self.faults.duration_s + self.faults.settle_s / 2:
            self.network.after(5.0, partial(self._introduce_again, one, other))

    def _watch_bootstrap(self) -> None:
        machines = self._first
        if all(m.map is not None or m.process is None for m in machines):
            self.formed_s = self.network.now
            return
        self.network.after(0.1, self._watch_bootstrap)


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.sim.cluster_simulation",
        description="Play seeded histories of a cluster under faults.",
        epilog="example: python -m tests.sim.cluster_simulation --faults mixed --seed 7 --trace",
    )
    parser.add_argument("--faults", choices=names(), action="append", help="profiles; default all")
    parser.add_argument("--seed", type=int, help="play this seed only")
    parser.add_argument("--seeds", type=int, default=20, help="how many seeds (default 20)")
    parser.add_argument("--first", type=int, default=1, help="the first seed (default 1)")
    parser.add_argument("--trace", action="store_true", help="print everything that happens")
    given = parser.parse_args(arguments)
    profiles = given.faults or names()
    seeds = (
        [given.seed] if given.seed is not None else range(given.first, given.first + given.seeds)
    )
    failures = 0
    started = time.perf_counter()
    for seed in seeds:
        name = profiles[seed % len(profiles)]
        simulation = Simulation(seed, name)
        if given.trace:
            simulation.network.print_line = lambda line: print(line)
        try:
            outcome = simulation.run()
        except AssertionError as failure:
            failures += 1
            kind = "violation" if isinstance(failure, Violation) else "broken invariant"
            sys.stderr.write(
                f"{kind} at {simulation.network.now:.3f} s: {failure}\n"
                f"  replay: python -m tests.sim.cluster_simulation --faults {name} "
                f"--seed {seed} --trace\n"
            )
            if given.seed is not None:
                raise
            continue
        formed = "-" if outcome.formed_s is None else f"{outcome.formed_s:.1f} s"
        sys.stdout.write(
            f"seed {seed:5} {name:10} {outcome.events:8} events, {outcome.epochs:4} maps, "
            f"{outcome.terms:3} leaders, formed after {formed}, {outcome.digest[:12]}\n"
        )
    took = time.perf_counter() - started
    sys.stdout.write(f"{len(list(seeds))} histories, {failures} violations, {took:.0f} s\n")
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
