"""Random histories under faults, and rules that are switched off so that some history fails."""

import time
from collections import Counter

import pytest

from tests.harness.effort import effort
from tests.sim.replication import idle
from tests.sim.replication.datacenters import DatacenterWorld
from tests.sim.replication.missed_moves import MissedMoveWorld
from tests.sim.replication.missed_splits import MissedSplitWorld
from tests.sim.replication.planted_bugs import BUGS, planted
from tests.sim.replication.simulation import run_seed
from tests.sim.replication.world import World

#: Tried first, to save time. If a change of the simulator spoils one, the search begins at 0.
KNOWN_SEEDS = {
    "append_before_send": 19,
    "save_before_vote": 68,
    "commit_own_term": 27,
    "report_out_of_sync": 4,
    "fsync_before_in_sync": 20,
    "serve_after_commit": 5,
    "drop_cache": 30,
    "marked_votes": 213,
    "compare_logs": 7,
    "joint_configuration": 6,
    "learners_do_not_count": 6,
    "count_self_as_voter": 33,
    "vote_with_floor": 22,
    "separate_slots": 19,
    "pause_for_split": 5,
    "commit_with_tail": 1,
    "remainder_at_installation": 18,
    "remainder_before_split": 252,
    "missed_configuration": 5,
    "remote_copies_do_not_count": 3,
    "remote_wait": 2,
    "remote_longest_log": 2,
    "remote_frozen_copies": 23,
    "remote_whole_copies": 16,
    "remote_consent": 13,
    "remote_taken_back": 26,
}


@pytest.mark.slow
@pytest.mark.parametrize("first", range(0, effort(50, 1000), 50))
def test_histories(first: int) -> None:
    """No acknowledged write is lost, reads never go back, replicas become equal."""
    histories = [run_seed(seed) for seed in range(first, first + 50)]
    assert not any(counts["undecided"] for counts in histories)
    assert sum(counts["missed splits"] > 0 for counts in histories) >= 2
    assert sum(counts["histories with remainders"] for counts in histories) >= 2


@pytest.mark.slow
def test_histories_with_datacenters() -> None:
    counts = sum((run_seed(s, has_datacenters=True) for s in range(effort(12, 500))), Counter())
    assert counts["failovers"] and counts["switchovers"] and not counts["undecided"]


@pytest.mark.slow
def test_histories_with_a_recovery_from_an_old_map() -> None:
    for seed in range(effort(32, 500)):
        run_seed(seed, has_old_maps=True)


@pytest.mark.slow
def test_histories_with_old_maps_after_a_recovery() -> None:
    for seed in range(effort(40, 500)):
        run_seed(seed, has_missed_moves=True)


def test_histories_with_the_storage_engine() -> None:
    for seed in range(effort(8, 200)):
        run_seed(seed, has_engine=True)


def test_a_seed_fixes_the_history() -> None:
    traces: list[list[str]] = [[], []]
    for lines in traces:
        World(3, trace=lines.append).run()
    assert traces[0] == traces[1]
    assert len(traces[0]) > 20


@pytest.mark.slow
@pytest.mark.timeout(300)
@pytest.mark.parametrize("name", [name for name, bug in BUGS.items() if bug.seeds])
def test_planted_bugs_are_found(name: str) -> None:
    """Each rule is necessary, and the simulator shows it within a fixed number of histories."""
    started = time.process_time()
    kinds = {"remote": DatacenterWorld, "remainder": MissedSplitWorld, "missed": MissedMoveWorld}
    kind = kinds.get(name.partition("_")[0], World)
    with planted(name):
        for seed in (effort(KNOWN_SEEDS.get(name, 0), 0), *range(BUGS[name].seeds)):
            try:
                kind(seed, changes=BUGS[name].changes).run()
            except AssertionError:
                print(f"{name}: seed {seed}, {time.process_time() - started:.1f} s")
                return
    pytest.fail(f"{BUGS[name].seeds} histories passed without this rule: {BUGS[name].rule}")


def test_needless_safety_copies_are_found(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("storage.group_log.TRIMMED_TERMS_MAX", 0)
    with pytest.raises(AssertionError, match="needless safety copy"):
        for seed in range(13, 100):
            run_seed(seed)


def test_an_idle_node_sends_each_peer_at_most_four_messages_a_second() -> None:
    assert 1 < idle.measure(nodes=10, partitions=100, seconds=3).messages_per_s <= 4
