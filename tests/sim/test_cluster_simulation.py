"""The simulator of control planes, its fault profiles and its checkers."""

from functools import partial
from random import Random

import pytest
from attrs import evolve
from msgspec.structs import replace

from cluster.identity import ClusterId, Endpoint, NodeId, new_id
from cluster.metadata.initial_map import initial_map
from cluster.metadata.values import ClusterMap, InitialCluster, MapMember
from cluster.raft import Entry, Snapshot
from cluster.requests import Form
from tests.harness.effort import effort
from tests.sim import cluster_simulation
from tests.sim.cluster_checkers import (
    Convergence,
    LogsMatch,
    MapsNeverGoBack,
    OneLeaderPerTerm,
    OneMapPerEpoch,
    Seen,
    Violation,
)
from tests.sim.cluster_faults import FaultsError, names, parse
from tests.sim.cluster_simulation import Simulation

NODE, OTHER = (NodeId(new_id(Random(seed))) for seed in range(2))
CLUSTER = ClusterId(new_id(Random(7)))


def a_map() -> ClusterMap:
    member = MapMember(NODE, Endpoint("h", 7400))
    return initial_map(InitialCluster(CLUSTER, NODE, (NODE,), (member,)))


def shortened(seed: int, name: str, duration_s: float) -> Simulation:
    simulation = Simulation(seed, name)
    short = evolve(simulation.faults, nodes=(4, 4), duration_s=duration_s, settle_s=30.0)
    simulation.faults = effort(short, simulation.faults)
    return simulation


def test_a_seed_replays_exactly() -> None:
    first, again, other = (shortened(seed, "power", 15.0).run().digest for seed in (5, 5, 6))
    assert first == again != other


@pytest.mark.slow
@pytest.mark.parametrize("name", names())
def test_no_profile_of_faults_violates_an_invariant(name: str) -> None:
    outcome = shortened(1, name, 60.0).run()
    assert outcome.formed_s is not None
    assert outcome.epochs >= 1 and outcome.terms >= 1


def test_several_clusters_end_as_one(monkeypatch: pytest.MonkeyPatch) -> None:

    def form_two(self: Simulation) -> None:
        first, second, *others = self._first
        for machine in (first, second):
            self.world.ask(machine, Form())
        for machine in others:
            self.network.after(5.0, partial(self._introduce_again, first, machine))

    monkeypatch.setattr(Simulation, "_introduce", form_two)
    simulation = Simulation(1, "calm")
    simulation.run()
    clusters = {m.map.cluster for m in simulation.world.running() if m.map is not None}
    assert len(clusters) == 1


def test_a_violation_prints_the_command_that_replays_it(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:

    def broken(self: Simulation) -> None:
        raise Violation("two maps")

    monkeypatch.setattr(Simulation, "run", broken)
    assert cluster_simulation.main(["--faults", "calm", "--seeds", "1", "--first", "3"]) == 1
    assert "--faults calm --seed 3 --trace" in capsys.readouterr().err


@pytest.mark.parametrize(
    "line",
    ["nodes", "nodes 5..3", "nemesis flood every 1..2", "nemesis kill 3", "network loss",
     "start never", "workload join every 1..2 until 3", "nodes five"],
)  # fmt: skip
def test_an_invalid_line_of_a_profile_is_named(line: str) -> None:
    with pytest.raises(FaultsError, match="profile:2: invalid line"):
        parse(f"duration 3\n{line}", "profile")


def test_profiles_may_have_ranges_and_comments() -> None:
    faults = parse(
        "nodes 5..7 # machines\nnetwork loss 0.1 delay 0.1\nnemesis kill every 1..2 for 3"
    )
    assert (faults.nodes, faults.network.loss) == ((5, 7), 0.1)
    assert faults.network.delay_s == (0.1, 0.1)
    assert faults.recurring[0].lasts_s == (3, 3)


def test_two_maps_of_one_epoch_are_noticed() -> None:
    checker, first = OneMapPerEpoch(), a_map()
    checker.map_changed(NODE, first)
    checker.map_changed(OTHER, first)
    with pytest.raises(Violation, match="another map of epoch 1"):
        checker.map_changed(OTHER, replace(first, settings={"color": "blue"}))


def test_a_map_that_goes_back_is_noticed() -> None:
    checker, first = MapsNeverGoBack(), a_map()
    checker.map_changed(NODE, replace(first, epoch=3))
    with pytest.raises(Violation, match="went back from epoch 3 to 2"):
        checker.map_changed(NODE, replace(first, epoch=2))
    checker.map_changed(NODE, None)
    checker.map_changed(NODE, first)


def test_two_leaders_of_a_term_are_noticed() -> None:
    checker = OneLeaderPerTerm()
    checker.leads(NODE, CLUSTER, 1)
    checker.leads(OTHER, CLUSTER, 2)
    with pytest.raises(Violation, match="both lead in term 1"):
        checker.leads(OTHER, CLUSTER, 1)


def test_logs_that_do_not_match_are_noticed() -> None:
    checker = LogsMatch()
    checker.saved(NODE, CLUSTER, [Entry(2, 1, b"a"), Entry(3, 2, b"b")])
    checker.saved(OTHER, CLUSTER, [Entry(2, 1, b"a"), Entry(3, 2, b"b")])
    with pytest.raises(Violation, match="another entry 3"):
        checker.saved(OTHER, CLUSTER, [Entry(3, 2, b"c")])
    checker = LogsMatch()
    checker.saved(NODE, CLUSTER, [Entry(2, 1, b"a"), Entry(3, 4, b"b")])
    with pytest.raises(Violation, match="before 3"):
        checker.saved(OTHER, CLUSTER, [Entry(2, 2, b"x"), Entry(3, 4, b"b")])


def test_a_snapshot_replaces_the_entries_that_it_contradicts() -> None:
    checker = LogsMatch()
    checker.saved(NODE, CLUSTER, [Entry(2, 4, b"a"), Entry(3, 4, b"b")])
    checker.saved(OTHER, CLUSTER, [Entry(2, 1, b"never committed")])
    checker.saved_snapshot(OTHER, CLUSTER, Snapshot(2, 4))
    checker.saved(OTHER, CLUSTER, [Entry(3, 4, b"b")])
    checker.saved_snapshot(OTHER, CLUSTER, Snapshot(2, 3))
    with pytest.raises(Violation, match="before 3"):
        checker.saved(OTHER, CLUSTER, [Entry(3, 4, b"b")])


def test_disagreement_in_the_end_is_noticed() -> None:
    first = a_map()
    well = {NODE: "alive", OTHER: "alive"}
    good = [Seen(NODE, first, well, False), Seen(OTHER, first, well, False)]
    Convergence().at_end(good)
    for bad in (
        evolve(good[1], map=None),
        evolve(good[1], map=replace(first, epoch=2)),
        evolve(good[1], members={NODE: "dead", OTHER: "alive"}),
    ):
        with pytest.raises(Violation):
            Convergence().at_end([good[0], bad])
