"""The map without members that are lost for good."""

from random import Random

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from msgspec.structs import replace

from cluster.metadata.commands import (
    AcceptLoss,
    AddMember,
    PlanMoves,
    PlannedChange,
    ReportVoters,
    SplitPartitions,
    StartMoves,
    VoterReport,
)
from cluster.metadata.loss import describe_loss
from cluster.metadata.values import ClusterMap, Placements
from cluster.reports import CopiesReport, CopyReport
from cluster.versions import PROTOCOL_MAX
from tests.cluster.metadata.maps import (
    apply,
    first_map,
    grown_map,
    member,
    node_id,
    refusal,
    run,
)

A, B, C = (node_id(number) for number in range(3))


def with_protocol(current: ClusterMap, protocol: int) -> ClusterMap:
    members = {node: replace(it, protocol_max=protocol) for node, it in current.members.items()}
    return replace(current, members=members, protocol=protocol)


@settings(max_examples=30, deadline=None)
@given(st.integers(0, 2**32))
@example(1_246_468_131)  # a child is placed only on lost members
def test_only_partitions_without_a_surviving_voter_are_replaced(seed: int) -> None:
    rng = Random(seed)
    before = with_protocol(run(grown_map(rng), AddMember(member(30))), PROTOCOL_MAX)
    others = sorted(before.members)[:-1]
    lost = tuple(rng.sample(others, rng.randint(1, len(others))))
    after = run(before, AcceptLoss(lost, before.epoch))
    assert after.unassigned_slots() == before.unassigned_slots()
    for number, partition in before.partitions.items():
        survivors = set(before.voters_of(partition)) - set(lost)
        assert (number in after.partitions) == bool(survivors)
        if survivors:
            assert set(after.voters_of(after.partitions[number])) == survivors
    assert set(lost) <= set(after.removed)


def test_an_unreported_child_survives_with_its_parent() -> None:
    current = run(first_map(3), SplitPartitions((0,), 1), AcceptLoss((A, B), 0))
    assert current.partitions[128].placements == (("dc1", (C,)),)


@pytest.mark.parametrize(("protocol", "placements"), [(8, ()), (9, (("dc1", (C,)),))])
def test_a_child_that_is_placed_only_on_lost_members_follows_its_voters_from_version_9(
    protocol: int, placements: Placements
) -> None:
    current = run(first_map(2), AddMember(member(2)), SplitPartitions((0,), 1))
    current = run(current, ReportVoters((VoterReport(0, (A, C), 2),)))
    current = with_protocol(current, protocol)
    after, _ = apply(current, AcceptLoss((A, B), current.epoch))
    assert after.partitions[128].placements == placements


def test_a_move_to_a_lost_member_is_cancelled() -> None:
    current = run(first_map(2), AddMember(member(2)))
    change = PlannedChange(0, (("dc1", (C, A)),))
    moving = run(current, PlanMoves((change,), current.epoch), StartMoves((0,)))
    after = run(moving, AcceptLoss((C,), moving.epoch))
    assert after.partitions[0].placements == current.partitions[0].placements


def test_a_loss_that_the_operator_has_not_seen_is_refused() -> None:
    seen = run(first_map(2), AddMember(member(2)))
    later = run(seen, AcceptLoss((B,), seen.epoch))
    assert "look again" in refusal(later, AcceptLoss((A,), seen.epoch))


def test_the_description_distinguishes_certain_from_possible_loss() -> None:
    current = run(first_map(3), AddMember(member(3)))
    assert "no key is lost" in describe_loss(current, [A])[0]
    assert "128 of 128 partitions continue from a minority" in describe_loss(current, [A, B])[0]
    assert "126, 127 (slots 0-16383)" in describe_loss(current, [A, B, C])[0]


def test_the_description_warns_if_only_damaged_copies_remain() -> None:
    current = first_map(3)
    copy = CopyReport(current.partitions[0].slots, 0, 1, 1, 0, is_damaged=True)
    report = CopiesReport(held=(copy,))
    assert "no key is lost" in describe_loss(current, [A], {B: report})[0]
    (warning, *_) = describe_loss(current, [A], {B: report, C: report})
    assert "In 1 of 128 partitions, the copies that continue are all damaged" in warning


def test_unknown_and_last_members_are_refused() -> None:
    current = first_map(2)
    assert "no member would be left" in refusal(current, AcceptLoss((A, B), 1))
    assert "no node is named" in refusal(current, AcceptLoss((), 1))
    assert "member" in refusal(current, AcceptLoss((C,), 1))
