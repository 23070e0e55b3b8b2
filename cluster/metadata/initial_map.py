"""InitialCluster: the first map of a cluster, made of its founding members and what they claim.

Every voter makes the same map of the same genesis, so nothing here depends on anything else.
Without claims the planner spreads all slots over the members that store data: 128 partitions at
first, more where a member would lead fewer than 16.

With claims (CLUSTER ADDSLOTS on unformed nodes, as redis-cli --cluster create sends them) each
claimed slot goes to its claimant: the higher config epoch wins, of equal ones the lower node id.
A claimant's slots are cut into pinned partitions, in all at least as many as without claims where
there are as many slots; the planner adds replicas. What nobody claimed stays nobody's.

The home datacenter is that with the most members that store data, of equal ones the first by name.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from itertools import pairwise

from cluster.identity import NodeId
from cluster.metadata.spreading import Spread, spread_partitions
from cluster.metadata.values import (
    ClusterMap,
    InitialCluster,
    MapMember,
    MapPartition,
    voters_wanted,
)
from cluster.placement.partitions import first_partitions, partitions_wanted
from cluster.slots import SLOT_COUNT, SlotSet

FIRST_EPOCH = 1


def initial_map(initial: InitialCluster) -> ClusterMap:
    """Return the map of epoch 1."""
    epochs = {claim.node: claim.config_epoch for claim in initial.claims}
    members = {member.node: _founder(member, epochs) for member in initial.members}
    home = home_datacenter(tuple(members.values()))
    owned = claimed_slots(initial)
    storing = sum(member.is_storage for member in members.values())
    wanted = partitions_wanted(storing) if storing else 0
    pieces: list[tuple[SlotSet, NodeId | None]]
    if owned:
        pieces = list(_cut(owned, wanted))
    else:
        pieces = [(p.slots, None) for p in first_partitions(wanted)] if wanted else []
    spread = Spread(
        members=[member for member in members.values() if member.is_storage],
        home_datacenter=home,
        replicas=initial.replicas,
        old=dict.fromkeys(range(len(pieces)), ()),
        pinned={n: owner for n, (_, owner) in enumerate(pieces) if owner is not None},
    )
    placements = spread_partitions(spread)
    first = ClusterMap(
        initial.identifier,
        FIRST_EPOCH,
        home,
        replicas=initial.replicas,
        members=members,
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
    )
    first.check_invariants()
    return first


def home_datacenter(members: tuple[MapMember, ...]) -> str:
    """Return where partitions are led: most members that store data, then the first by name."""
    counts = Counter({member.datacenter: 0 for member in members})
    counts.update(member.datacenter for member in members if member.is_storage)
    return min(counts, key=lambda name: (-counts[name], name))


def claimed_slots(initial: InitialCluster) -> dict[NodeId, SlotSet]:
    """Return which member gets which of the claimed slots; members that get none are left out.

    The claim of a member that stores no data does not count.
    """
    storing = {member.node for member in initial.members if member.is_storage}
    owner: list[NodeId | None] = [None] * SLOT_COUNT
    # The strongest claim is laid down last.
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
    """Return a member as the first map has it: active, with the config epoch that it claimed."""
    fresh = MapMember(
        member.node, member.endpoint, config_epoch=epochs.get(member.node, member.config_epoch)
    )
    return fresh.with_metadata_of(member)


def _cut(owned: dict[NodeId, SlotSet], wanted: int) -> Iterator[tuple[SlotSet, NodeId]]:
    """Cut what each member owns into pieces, as equal as can be, in order of nodes and slots."""
    total = sum(len(slots) for slots in owned.values())
    for node, slots in owned.items():
        ordered = list(slots)
        count = min(len(ordered), -(-wanted * len(ordered) // total))
        bounds = [piece * len(ordered) // count for piece in range(count + 1)]
        for start, end in pairwise(bounds):
            yield SlotSet.of(ordered[start:end]), node
