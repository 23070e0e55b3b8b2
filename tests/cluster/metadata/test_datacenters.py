"""What the commands about datacenters do to the map."""

from random import Random

import pytest
from msgspec.structs import replace

from cluster.identity import NodeId
from cluster.membership.node_metadata import ALL_ROLES, Role
from cluster.metadata import commands
from cluster.metadata.failover import awaited_members, choose_sources
from cluster.metadata.initial_map import initial_map
from cluster.metadata.loss import describe_loss
from cluster.metadata.values import ClusterMap, MapMember
from cluster.metadata.views import SlotView
from cluster.metadata.voters import eligible_members
from cluster.overview import Overview
from cluster.placement.planning import make_cluster_plan, moves_to_start
from cluster.reports import CopiesReport, CopyReport
from cluster.slots import SlotSet
from tests.cluster.metadata.maps import (
    apply,
    finish_moves,
    initial_of,
    member,
    node_id,
    refusal,
    run,
    some_command,
)

HOME, OTHERS = tuple(map(node_id, range(4))), tuple(map(node_id, range(4, 7)))


def capable(number: int, datacenter: str = "dc1", roles: Role = ALL_ROLES) -> MapMember:
    return replace(member(number, datacenter, roles=roles), protocol_max=6)


def first_map(protocol: int = 6) -> ClusterMap:
    members = [member(number, "dc1" if number < 4 else "dc2") for number in range(7)]
    return initial_map(initial_of([replace(it, protocol_max=protocol) for it in members]))


@pytest.fixture(scope="module")
def copied() -> ClusterMap:
    return run(first_map(), commands.SetCopies("dc2", 3))


def test_another_datacenter_has_no_copies_and_may_vote_until_it_is_asked_to_have_some() -> None:
    plain = first_map()
    assert not any(plain.remote_of(p.placements) for p in plain.partitions.values())
    assert eligible_members(plain) == {*HOME, *OTHERS}
    changed = run(plain, commands.SetCopies("dc2", 2))
    assert {len(changed.remote_of(p.placements)) for p in changed.partitions.values()} == {2}
    assert eligible_members(changed) == set(HOME)
    planned = run(changed, make_cluster_plan(changed, changed.members).command)
    assert {len(planned.remote_of(p.target)) for p in planned.partitions.values()} == {2}
    assert "only 2 of 3 copies" in refusal(changed, commands.SetHome("dc2"))
    assert not run(changed, commands.SetCopies("dc2", 0)).copies


@pytest.mark.parametrize("at_home", [3, 4])
def test_a_node_that_leaves_the_home_may_vote_while_it_keeps_its_copies(at_home: int) -> None:
    """Two members would give the metadata log a single voter."""
    members = [*map(capable, range(at_home)), capable(5, "dc2")]
    current = run(initial_map(initial_of(members)), commands.SetCopies("dc2", 1))
    current = run(current, commands.UpdateMember(capable(0, "typo")))
    current = finish_moves(run(current, make_cluster_plan(current, current.members).command))
    assert eligible_members(current) == set(HOME[:3] if at_home == 3 else HOME[1:])


def test_what_cannot_work_is_refused(copied: ClusterMap) -> None:
    assert "protocol version 5" in refusal(first_map(4), commands.SetCopies("dc2", 3))
    assert "is the home" in refusal(copied, commands.SetCopies("dc1", 1))
    assert "no member" in refusal(copied, commands.SetCopies("dc3", 1))
    assert "no spaces" in refusal(copied, commands.SetSetting("copies dc2", "x"))
    assert "not in the home" in refusal(copied, commands.MoveSlots(SlotSet.of([1]), OTHERS[0]))
    assert any(replace(copied, settings={"copies dc2": "x"}).flaws())


def test_a_switchover_keeps_the_former_home_as_copies(copied: ClusterMap) -> None:
    switching = run(copied, commands.SetHome("dc2"))
    assert "change of the home" in refusal(switching, commands.CancelMove(0))
    assert "switching over" in describe_loss(switching, OTHERS[:2])[0]
    assert "128 of 128 partitions have lost all voters" in describe_loss(switching, OTHERS)[1]
    assert not run(switching, commands.SetHome("dc1")).has_moves
    switched = finish_moves(switching)
    assert eligible_members(switched) == set(OTHERS)
    for number, partition in switched.partitions.items():
        assert set(partition.voters) == set(OTHERS)
        assert switched.remote_of(partition.placements) == copied.partitions[number].voters


def test_a_switchover_postpones_only_moves_off_its_live_nodes(copied: ClusterMap) -> None:
    spare = capable(7, "dc2")
    current = run(copied, commands.AddMember(spare), commands.SetHome("dc2"))
    old, new = current.partitions[0].placements
    targets = [
        (old, ("dc2", (*OTHERS[1:], spare.node))),
        (old, ("dc2", (*OTHERS, spare.node))),
        (("dc1", HOME), new),
    ]
    changes = tuple(commands.PlannedChange(*pair) for pair in enumerate(targets))
    current = run(current, commands.PlanMoves(changes, current.epoch))
    assert moves_to_start(current, current.members, 32) == (1, 2)
    assert 0 in moves_to_start(current, current.members.keys() - {OTHERS[0]}, 32)


@pytest.mark.parametrize(("protocol", "is_kept"), [(8, False), (9, True)])
def test_a_switchover_places_the_voters_that_a_move_leaves(protocol: int, is_kept: bool) -> None:
    current = run(first_map(protocol), commands.SetCopies("dc2", 3))
    partition = current.partitions[0]
    (spare,) = set(HOME) - set(partition.voters)
    new = (("dc1", (spare, *partition.voters[1:])), partition.placements[1])
    plan = commands.PlanMoves((commands.PlannedChange(0, new),), current.epoch)
    current = run(current, plan, commands.StartMoves((0,)), commands.SetHome("dc2"))
    assert (partition.voters[0] in current.partitions[0].replicas("dc1")) == is_kept
    assert current.partitions[0].target == new


def test_a_dead_remote_node_holds_up_no_move_at_home(copied: ClusterMap) -> None:
    draining = run(
        copied,
        commands.SetCopies("dc2", 1),
        commands.SetMemberState(HOME[0], commands.MemberState.DRAINING),
    )
    one = [
        commands.PlannedChange(n, (p.placements[0], ("dc2", (OTHERS[n == 0],))))
        for n, p in draining.partitions.items()
    ]
    draining = finish_moves(run(draining, commands.PlanMoves(tuple(one), draining.epoch)))
    draining = run(draining, commands.DropCopies(tuple(draining.partitions), draining.epoch))
    planned = run(draining, make_cluster_plan(draining, HOME).command)
    assert not finish_moves(planned).partitions_with(HOME[0])


def test_the_loss_of_the_home_says_what_is_lost_and_keeps_the_partitions(
    copied: ClusterMap,
) -> None:
    held = tuple(CopyReport(p.slots, n, 1, 1, 0) for n, p in copied.partitions.items() if n)
    reports = dict.fromkeys(OTHERS[:2], CopiesReport(held=held))
    home, writes, keys, awaited = describe_loss(copied, HOME, reports)
    assert home == "Datacenter dc2 becomes the home."
    assert "even if they were acknowledged" in writes
    assert "slots 0-127 are lost" in keys
    assert copied.members[OTHERS[2]].label in awaited
    lost = run(copied, commands.AcceptLoss(HOME, copied.epoch))
    assert lost.partitions.keys() == copied.partitions.keys()
    overview = Overview(lost, OTHERS, {})
    assert "the failover waits for" in overview.unserved()[-1]
    assert overview.moves().running == 128
    assert set(SlotView(lost).leaders) == set(OTHERS)
    late = commands.VoterReport(0, OTHERS, 9)
    assert len(run(lost, commands.ReportVoters((late,))).orphans()) == 128
    assert "failover is not finished" in refusal(lost, commands.SetCopies("dc2", 0))


def test_random_commands_keep_the_invariants(copied: ClusterMap) -> None:
    applied = set()
    for seed in range(12):
        rng, current = Random(seed), copied
        for _ in range(40):
            name, nodes = rng.choice(("dc1", "dc2")), sorted(current.members)
            orphans = current.orphans()
            held = tuple(CopyReport(p.slots, p.number, 1, 1, 0) for p in orphans[1:])
            command = rng.choice(
                (
                    *[some_command(rng, current) for _ in range(6)],
                    commands.SetCopies(name, rng.randrange(4)),
                    commands.SetHome(name),
                    commands.DropCopies(tuple(current.partitions), current.epoch),
                    commands.AcceptLoss(tuple(nodes[: rng.randrange(4)]), current.epoch),
                    commands.AcceptLossOfSlots(
                        tuple(nodes[:4]), current.epoch, SlotSet.span(0, 9)
                    ),
                    choose_sources(current, orphans, {nodes[0]: CopiesReport(held=held)}),
                )
            )
            before, (current, _) = current, apply(current, command)
            current.check_invariants()
            if current.epoch > before.epoch:
                applied.add(type(command))
    assert applied >= {commands.SetCopies, commands.SetHome, commands.ContinueFromCopies}


def test_a_switchover_that_was_taken_back_may_have_left_writes_behind(copied: ClusterMap) -> None:
    held = (CopyReport(copied.partitions[0].slots, 0, 1, 1, configuration=2),)
    (line,) = describe_loss(copied, OTHERS, {HOME[0]: CopiesReport(held=held)})
    assert line.startswith("1 of 128 partitions may have been switching over")
    assert "no key is lost" in describe_loss(copied, OTHERS, {HOME[0]: CopiesReport()})[0]
    number, partition = next(iter(copied.partitions.items()))
    damaged = CopiesReport(held=(CopyReport(partition.slots, number, 1, 1, 0, is_damaged=True),))
    assert "all damaged" in describe_loss(copied, OTHERS, dict.fromkeys(HOME, damaged))[0]


def test_partitions_fail_over_with_the_target_of_a_switchover_until_they_have_reported(
    copied: ClusterMap,
) -> None:
    back = run(copied, commands.SetHome("dc2"), commands.SetHome("dc1"))
    assert "yet to confirm" in refusal(back, commands.SetCopies("dc2", 0))
    reports = [commands.VoterReport(n, p.voters, 1) for n, p in back.partitions.items() if n > 1]
    back = run(back, commands.ReportVoters(tuple(reports)))
    back = run(back, commands.SplitPartitions((1, 2), back.epoch))
    lost = run(back, commands.AcceptLoss(OTHERS, back.epoch))
    assert [partition.number for partition in lost.orphans()] == [0, 1, 128]
    assert not lost.taken_back
    assert not run(back, commands.AcceptLoss(HOME[:1], back.epoch)).orphans()
    assert any(replace(copied, settings={"taken back dc2": "x"}).flaws())


def test_maps_of_version_5_change_as_in_older_builds() -> None:
    old = run(first_map(5), commands.SetCopies("dc2", 3))
    assert not run(old, commands.SetHome("dc2"), commands.SetHome("dc1")).taken_back
    lost = run(old, commands.AcceptLoss(HOME, old.epoch))
    assert not run(lost, choose_sources(lost, lost.orphans(), {})).unassigned_slots()


@pytest.mark.parametrize(("named", "unassigned"), [("", "0-255"), ("0-127 999", "128-255")])
def test_frozen_copies_decide_which_slots_are_lost_and_only_named_ones_are_emptied(
    copied: ClusterMap, named: str, unassigned: str
) -> None:
    lost = run(copied, commands.AcceptLossOfSlots(HOME, copied.epoch, SlotSet.parse(named)))
    held = tuple(CopyReport(p.slots, n, 1, 1, 0) for n, p in copied.partitions.items() if n > 1)
    done = run(lost, choose_sources(lost, lost.orphans(), {OTHERS[0]: CopiesReport(held=held)}))
    assert str(done.unassigned_slots()) == unassigned
    assert not done.orphans() and done.settings.keys() == {"copies dc1", "copies dc2"}
    assert not run(
        done, commands.AssignSlots(OTHERS[0], done.unassigned_slots())
    ).unassigned_slots()


def test_each_slot_continues_from_the_newest_copy_that_has_it(copied: ClusterMap) -> None:
    """Partition 0 was split into 0 and 128, and that one into 128 and 129."""
    lost = run(copied, commands.AcceptLoss(HOME, copied.epoch))
    copies = [(0, "0-127", 5), (128, "64-127", 20), (128, "64-95", 30)]
    reports = {
        node: CopiesReport(held=(CopyReport(SlotSet.parse(slots), number, 1, index, 0),))
        for node, (number, slots, index) in zip(OTHERS, copies, strict=True)
    }
    sources = choose_sources(lost, lost.orphans(), reports).sources
    assert {(it.partition, str(it.slots), it.node) for it in sources} == {
        (0, "0-63", OTHERS[0]),
        (129, "96-127", OTHERS[1]),
        (128, "64-95", OTHERS[2]),
    }


def test_a_remainder_continues_only_if_no_other_copy_has_its_slots(copied: ClusterMap) -> None:
    lost = run(copied, commands.AcceptLoss(HOME, copied.epoch))
    remainder = CopyReport(SlotSet.parse("64-127"), 128, 0, 7, 0)
    reports = {OTHERS[0]: CopiesReport(held=(remainder,))}
    assert [it.partition for it in choose_sources(lost, lost.orphans(), reports).sources] == [128]
    reports[OTHERS[1]] = CopiesReport(held=(CopyReport(SlotSet.parse("0-127"), 0, 1, 9, 0),))
    assert [it.node for it in choose_sources(lost, lost.orphans(), reports).sources] == [OTHERS[1]]


def test_a_removed_datacenter_is_not_shown(copied: ClusterMap) -> None:
    assert [it.name for it in Overview(copied, HOME, {}).datacenters()] == ["dc2"]
    for lost, left in ((HOME, OTHERS), (OTHERS, HOME)):
        changed = run(copied, commands.AcceptLoss(lost, copied.epoch))
        assert not Overview(changed, left, {}).datacenters()


def test_a_loss_says_that_a_switchover_ends_with_fewer_voters(copied: ClusterMap) -> None:
    """The new home has enough other nodes, but they have no copies yet."""
    grown = run(copied, *[commands.AddMember(capable(number, "dc2")) for number in (7, 8)])
    switching = run(grown, commands.SetHome("dc2"))
    warning = describe_loss(switching, OTHERS[:2])[-1]
    assert "128 of 128 partitions finish their switchover with fewer voters" in warning
    assert "one machine can lose acknowledged writes" in warning
    for current, lost in ((grown, OTHERS[:2]), (switching, OTHERS), (switching, HOME[:1])):
        assert "fewer voters" not in " ".join(describe_loss(current, lost))


@pytest.mark.parametrize(
    ("replicas", "at_home", "is_warned"),
    [(1, 1, False), (2, 2, False), (3, 3, False), (3, 2, True)],
)
def test_only_a_home_with_fewer_nodes_than_replicas_is_warned_of(
    replicas: int, at_home: int, is_warned: bool
) -> None:
    members = [
        *map(capable, range(at_home)),
        capable(5, "dc2"),
        capable(6, roles=Role.COORDINATOR),
    ]
    first = initial_map(replace(initial_of(members), replicas=replicas))
    current = run(first, commands.SetCopies("dc2", 1))
    assert bool(Overview(current, current.members).degraded()) == is_warned
    assert len(describe_loss(current, [node_id(6)])) == 1 + is_warned


@pytest.mark.parametrize(("protocol", "is_at_home"), [(11, False), (12, True)])
def test_wanted_owners_take_no_slots_out_of_a_new_home(protocol: int, is_at_home: bool) -> None:
    current = run(first_map(protocol), commands.SetCopies("dc2", 3))
    current = replace(current, partitions={n: p for n, p in current.partitions.items() if n})
    reshard = commands.MoveSlots(SlotSet.span(0, 1023), HOME[0])  # 0-127 are unassigned
    current = run(current, reshard, commands.SetHome("dc2"), commands.ApplyWantedOwners())
    assert not current.wanted_owners and not current.unassigned_slots()
    assert all(dict(p.target).get("dc2") for p in current.partitions.values()) == is_at_home


@pytest.mark.parametrize(("protocol", "voters"), [(11, 1), (12, 3)])
def test_a_reshard_to_another_datacenter_keeps_the_number_of_voters(
    protocol: int, voters: int
) -> None:
    """No plan has placed anything in dc3."""
    added = [replace(member(number, "dc3"), protocol_max=protocol) for number in (7, 8, 9)]
    reshard = commands.MoveSlots(SlotSet.span(0, 127), added[0].node)
    current = run(first_map(protocol), *map(commands.AddMember, added), reshard)
    moved = finish_moves(run(current, commands.ApplyWantedOwners()))
    assert len(moved.partitions[0].voters) == voters
    assert moved.leader_of(0) == added[0].node


def test_a_reshard_to_a_datacenter_with_too_few_nodes_is_refused_or_dropped() -> None:
    reshard = commands.MoveSlots(SlotSet.span(0, 127), OTHERS[0])
    drain = commands.SetMemberState(OTHERS[1], commands.MemberState.DRAINING)
    assert "would lose copies" in refusal(run(first_map(12), drain), reshard)
    assert not run(first_map(12), reshard, drain, commands.ApplyWantedOwners()).has_moves
    assert run(first_map(11), drain, reshard, commands.ApplyWantedOwners()).has_moves


def test_a_reshard_does_not_turn_a_remote_copy_into_a_voter() -> None:
    moved = commands.UpdateMember(replace(member(4), protocol_max=12))
    current = run(first_map(12), commands.SetCopies("dc2", 3), moved)
    assert "would lose copies" in refusal(current, commands.MoveSlots(SlotSet.of([1]), OTHERS[0]))


@pytest.mark.parametrize(("protocol", "is_applied"), [(11, True), (12, False)])
def test_the_map_refuses_a_switchover_that_would_place_a_node_twice(
    protocol: int, is_applied: bool
) -> None:
    moved = commands.UpdateMember(replace(member(0, "dc2"), protocol_max=protocol))
    current = run(first_map(protocol), commands.SetCopies("dc2", 3), commands.SetHome("dc2"))
    _, result = apply(run(current, moved), commands.SetHome("dc1"))
    assert result.is_applied == is_applied


@pytest.mark.parametrize("is_role_lost_first", [True, False])
def test_a_failover_continues_from_members_that_have_lost_the_storage_role(
    is_role_lost_first: bool,
) -> None:
    current = run(first_map(18), commands.SetCopies("dc2", 3))
    current = without_storage(current, *(OTHERS if is_role_lost_first else ()))
    current = run(current, commands.AcceptLoss(HOME, current.epoch))
    current = without_storage(current, *(() if is_role_lost_first else OTHERS))
    assert (current.home_datacenter, len(current.orphans())) == ("dc2", 128)
    assert awaited_members(current, {}) == list(OTHERS)
    held = tuple(CopyReport(p.slots, n, 1, 1, 0) for n, p in current.partitions.items())
    reports = dict.fromkeys(OTHERS, CopiesReport(held=held))
    current = run(current, choose_sources(current, current.orphans(), reports))
    assert len(current.partitions) == 128 and not current.orphans()


def without_storage(current: ClusterMap, *nodes: NodeId) -> ClusterMap:
    members = [replace(current.members[node], roles=ALL_ROLES & ~Role.STORAGE) for node in nodes]
    return run(current, *map(commands.UpdateMember, members))


def test_a_member_without_the_storage_role_does_not_keep_the_home_from_failing_over() -> None:
    current = without_storage(run(first_map(18), commands.SetCopies("dc2", 3)), HOME[3])
    assert run(current, commands.AcceptLoss(HOME[:3], current.epoch)).home_datacenter == "dc2"


def test_orphans_without_a_copy_are_placed_although_no_storage_member_is_left() -> None:
    current = without_storage(run(first_map(18), commands.SetCopies("dc2", 1)), *OTHERS[1:])
    current = run(current, commands.AcceptLoss((*HOME, OTHERS[0]), current.epoch))
    assert all(partition.placements for partition in current.partitions.values())
