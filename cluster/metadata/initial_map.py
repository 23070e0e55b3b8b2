"""Computes the first map of a cluster. Every founder computes the same one.

Without claims, the planner spreads all slots over the members that store data. A node that has
keys founds its cluster alone, so at first it is the only voter of every partition.

With claims (CLUSTER ADDSLOTS, as `redis-cli --cluster create` sends it), each claimant is the
pinned leader of its slots. The higher config epoch wins a conflict, then the lower node id.
Unclaimed slots stay unassigned.

A founder that still has partitions of a former cluster makes one claim for each of them. Each of
these claims becomes one partition of the new cluster.
"""

from collections import Counter
from collections.abc import Iterator

from msgspec.structs import replace

from cluster.identity import NodeId
from cluster.metadata.spreading import spread_partitions
from cluster.metadata.values import (
    ClusterMap,
    InitialCluster,
    MapMember,
    MapPartition,
    voters_wanted,
)
from cluster.placement.planner import partitions_wanted
from cluster.slots import ALL_SLOTS, SLOT_COUNT, SlotSet

FIRST_EPOCH = 1


def initial_map(initial: InitialCluster) -> ClusterMap:
    """Returns the map of epoch 1."""
    epochs = {claim.node: claim.config_epoch for claim in initial.claims}
    members = {member.node: _founder(member, epochs) for member in initial.members}
    home = home_datacenter(tuple(members.values()))
    owned = claimed_slots(initial)
    storing = sum(member.is_storage for member in members.values())
    wanted = partitions_wanted(storing) if storing else 0
    pieces: list[tuple[SlotSet, NodeId | None]]
    if owned and initial.has_claim_per_copy:
        pieces = [(claim.slots, None) for claim in initial.claims if claim.slots]
    elif owned:
        pieces = list(_cut(owned, wanted))
    else:
        pieces = [(slots, None) for slots in ALL_SLOTS.pieces(wanted)]
    first = ClusterMap(initial.identifier, FIRST_EPOCH, home, initial.replicas, members)
    placements = spread_partitions(
        first,
        [member for member in members.values() if member.is_storage],
        old=dict.fromkeys(range(len(pieces)), ()),
        pinned={n: owner for n, (_, owner) in enumerate(pieces) if owner is not None},
    )
    first = replace(
        first,
        partitions={
            number: MapPartition(
                number,
                slots,
                placements[number],
                FIRST_EPOCH,
                voters=voters_wanted(placements[number], home),
                is_pinned=owner is not None,
            )
            for number, (slots, owner) in enumerate(pieces)
        },
        next_partition=len(pieces),
        settings=dict(initial.settings),
        protocol=min(member.protocol_max for member in initial.members),
    )
    first.check_invariants()
    return first


def home_datacenter(members: tuple[MapMember, ...]) -> str:
    """Returns the datacenter with the most members that store data. Ties are broken by name."""
    counts = Counter({member.datacenter: 0 for member in members})
    counts.update(member.datacenter for member in members if member.is_storage)
    return min(counts, key=lambda name: (-counts[name], name))


def claimed_slots(initial: InitialCluster) -> dict[NodeId, SlotSet]:
    """Returns which member gets which of the claimed slots; members that get none are left out.

    The claim of a member that stores no data does not count.
    """
    storing = {member.node for member in initial.members if member.is_storage}
    owner: list[NodeId | None] = [None] * SLOT_COUNT
    # The strongest claim is written last.
    for claim in sorted(initial.claims, key=lambda c: (-c.config_epoch, c.node), reverse=True):
        if claim.node in storing:
            for first, last in claim.slots.ranges:
                owner[first : last + 1] = [claim.node] * (last - first + 1)
    slots: dict[NodeId, list[int]] = {}
    for slot, node in enumerate(owner):
        if node is not None:
            slots.setdefault(node, []).append(slot)
    return {node: SlotSet.of(slots[node]) for node in sorted(slots)}


def _founder(member: MapMember, epochs: dict[NodeId, int]) -> MapMember:
    """Returns a member as the first map has it: active, with the config epoch that it claimed."""
    fresh = MapMember(
        member.node, member.endpoint, config_epoch=epochs.get(member.node, member.config_epoch)
    )
    return fresh.with_metadata_of(member)


def _cut(owned: dict[NodeId, SlotSet], wanted: int) -> Iterator[tuple[SlotSet, NodeId]]:
    """Divides each member's slots into pieces of similar size, ordered by node and slot."""
    total = sum(len(slots) for slots in owned.values())
    for node, slots in owned.items():
        for piece in slots.pieces(-(-wanted * len(slots) // total)):
            yield piece, node
