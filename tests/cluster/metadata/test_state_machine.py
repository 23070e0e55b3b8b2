from random import Random
from typing import get_args

from hypothesis import given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from cluster.encoding import encode
from cluster.metadata import commands
from cluster.metadata.commands import (
    AddMember,
    BumpEpoch,
    Proposal,
    SetSetting,
    SetWeight,
)
from cluster.metadata.deltas import DeltaLog, follow
from cluster.metadata.state_machine import NAMES_MAX, apply_command
from cluster.metadata.values import RESULTS_MAX, CommandResult
from tests.cluster.metadata.maps import (
    apply,
    first_map,
    member,
    node_id,
    refusal,
    run,
    some_command,
    some_map,
)

seeds = st.integers(0, 2**32)


@settings(max_examples=30)
@given(seeds)
def test_random_commands_keep_the_invariants_and_are_deterministic(seed: int) -> None:
    rng = Random(seed)
    first = current = some_map(rng)
    held = first
    log: list[Proposal] = []
    deltas = DeltaLog()
    for _ in range(60):
        proposal = Proposal(rng.getrandbits(62), some_command(rng, current))
        before = current
        current, result = apply_command(before, proposal.identifier, proposal.command)
        current.check_invariants()
        for number, partition in current.partitions.items():
            if number < before.next_partition:
                assert not partition.slots - before.partitions[number].slots, proposal
        if not isinstance(proposal.command, commands.AcceptLoss):
            assert before.partitions.keys() <= current.partitions.keys(), proposal
            assert not current.unassigned_slots() - before.unassigned_slots(), proposal
        log.append(proposal)
        if current.epoch != before.epoch:
            deltas.note(before.epoch, proposal)
        is_changed = replace(current.published(), epoch=before.epoch) != before.published()
        assert before.epoch + is_changed == current.epoch == result.epoch, proposal
        assert result.is_applied or not is_changed, proposal
        assert bool(result.text) or result.is_applied, proposal
        if rng.random() < 0.2 and current.epoch > held.epoch:
            delta = deltas.delta_since(held.epoch, current)
            assert delta is not None
            held = follow(held, delta)
            assert current.published() == held
    again = first
    for proposal in log:
        again, _ = apply_command(again, proposal.identifier, proposal.command)
    assert current == again
    assert encode(current) == encode(again)


def test_all_commands_are_drawn() -> None:
    applied: set[type] = set()
    rejected: set[type] = set()
    for seed in range(30):
        rng = Random(seed)
        current = some_map(rng)
        for _ in range(60):
            command = some_command(rng, current)
            current, result = apply(current, command)
            (applied if result.is_applied else rejected).add(type(command))
    # These need members with later protocol versions; see test_datacenters.py, test_restores.py.
    known = set(get_args(commands.MapCommand)) - {
        commands.SetCopies,
        commands.SetHome,
        commands.DropCopies,
        commands.ContinueFromCopies,
        commands.AcceptLossOfSlots,
        commands.ReportCaughtUp,
        commands.ReportVotersSince,
    }
    assert known == applied
    assert known - rejected <= {
        BumpEpoch,
        commands.SetWeight,
        commands.ReportVoters,
        commands.StartMoves,
        commands.ApplyWantedOwners,
    }


def test_a_retried_command_is_carried_out_once() -> None:
    current, first = apply_command(first_map(2), 7, SetSetting("name", "one"))
    current = run(current, SetSetting("name", "two"))
    after, again = apply_command(current, 7, SetSetting("name", "one"))
    assert after is current
    assert first == again
    assert after.settings == {"name": "two"}


def test_a_rejection_is_remembered_too() -> None:
    current, first = apply_command(first_map(2), 7, SetWeight(node_id(5), 2.0))
    assert not first.is_applied
    current = run(current, AddMember(member(5)))
    _, again = apply_command(current, 7, SetWeight(node_id(5), 2.0))
    assert first == again


def test_results_are_remembered_within_a_bound() -> None:
    current = first_map(1)
    for number in range(RESULTS_MAX + 1):
        current, _ = apply_command(current, number, SetSetting("name", str(number + 1)))
    assert tuple(range(1, RESULTS_MAX + 1)) == current.applied_ids
    current, _ = apply_command(current, 0, SetSetting("name", "again"))
    assert current.settings == {"name": "again"}


def test_a_command_without_effect_keeps_the_epoch() -> None:
    current = run(first_map(1), SetSetting("name", "value"))
    after, result = apply(current, SetSetting("name", "value"))
    assert CommandResult(True, "", current.epoch) == result
    assert current.epoch == after.epoch


def test_an_empty_value_removes_a_setting() -> None:
    current = run(first_map(1), SetSetting("name", "value"))
    assert current.settings == {"name": "value"}
    assert not run(current, SetSetting("name", "")).settings


def test_settings_have_limits() -> None:
    current = first_map(1)
    assert "name" in refusal(current, SetSetting("", "value"))
    assert "name" in refusal(current, SetSetting("n" * 65, "value"))
    assert "name" in refusal(current, SetSetting("two words", "value"))
    assert "value" in refusal(current, SetSetting("name", "v" * 1025))
    for number in range(NAMES_MAX):
        current = run(current, SetSetting(f"s{number}", "1"))
    assert "already" in refusal(current, SetSetting("more", "1"))


def test_bumpepoch_returns_bumped_or_still() -> None:
    current, result = apply(first_map(2), BumpEpoch(node_id(0)))
    assert result.text == "BUMPED 1"
    after, again = apply(current, BumpEpoch(node_id(0)))
    assert ("STILL 1", current.epoch) == (again.text, after.epoch)
    _, other = apply(current, BumpEpoch(node_id(1)))
    assert other.text == "BUMPED 2"
