"""The map lists each node that a move may have made a voter."""

from random import Random

import pytest
from msgspec.structs import replace

from cluster.metadata.commands import (
    AcceptLoss,
    AcceptOldCopy,
    CancelMove,
    RemoveMember,
    StartMoves,
)
from cluster.metadata.values import CANCELLED_PREFIX, ClusterMap, voters_wanted
from cluster.slots import SlotSet
from cluster.versions import PROTOCOL_MAX
from tests.cluster.metadata.maps import apply, some_command, some_map
from tests.sim.replication.datacenters import DatacenterMaps, datacenter_map


def cancel_move_to_d(protocol: int = PROTOCOL_MAX) -> DatacenterMaps:
    maps = DatacenterMaps(datacenter_map({"dc1": "ABCDE"}, ["ABC"], protocol))
    maps.move(1, "ABD")
    assert maps.apply(StartMoves((1,))) and maps.apply(CancelMove(1))
    return maps


@pytest.mark.parametrize("seed", range(20))
def test_no_command_drops_a_wanted_voter_before_the_next_report(seed: int) -> None:
    rng = Random(seed)
    current = some_map(rng)
    members = {n: replace(it, protocol_max=PROTOCOL_MAX) for n, it in current.members.items()}
    current = replace(current, members=members, protocol=PROTOCOL_MAX)
    for _ in range(200):
        before, command = current, some_command(rng, current)
        if isinstance(command, AcceptOldCopy):
            continue  # its placeholders have the ids of these members
        current = apply(current, command)[0]
        current.check_invariants()
        for number, old in before.partitions.items():
            new = current.partitions.get(number)
            if new is not None and (new.voters, new.slots) == (old.voters, old.slots):
                assert find_possible_voters(before, number) & current.members.keys() <= (
                    find_possible_voters(current, number)
                ), command


def find_possible_voters(current: ClusterMap, number: int) -> set[str]:
    partition = current.partitions[number]
    return {
        *current.voters_of(partition),
        *voters_wanted(partition.placements, current.home_datacenter),
        *(node for node, slots in current.cancelled_moves.items() if slots & partition.slots),
    }


def test_the_move_is_forgotten_with_its_partition() -> None:
    maps = cancel_move_to_d()
    assert not maps.apply(RemoveMember("D"))
    assert maps.apply(AcceptLoss(tuple("ABC"), maps.newest.epoch))
    assert not maps.newest.cancelled_moves


def test_a_restored_node_of_the_move_has_to_catch_up() -> None:
    maps = cancel_move_to_d()
    assert maps.apply(AcceptOldCopy("D"))
    assert maps.newest.catching_up("D") == maps.newest.partitions[1].slots


def test_earlier_protocol_versions_keep_their_effects() -> None:
    maps = cancel_move_to_d(15)
    assert not maps.newest.cancelled_moves and maps.apply(RemoveMember("D"))


@pytest.mark.parametrize(("node", "slots"), [("D", "all"), ("X", str(SlotSet.span(4, 7)))])
def test_a_malformed_setting_is_a_flaw(node: str, slots: str) -> None:
    current = replace(cancel_move_to_d().newest, settings={CANCELLED_PREFIX + node: slots})
    assert any(current.flaws())
