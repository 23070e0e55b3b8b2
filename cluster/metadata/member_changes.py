"""Applies the commands about members to the map.

A removed node can return only under a new id, so old messages never apply to the new member.
"""

from collections.abc import Collection

from msgspec.structs import replace

from cluster.identity import NodeId
from cluster.membership.node_metadata import WEIGHT_MIN
from cluster.metadata.commands import (
    AddMember,
    BumpEpoch,
    RemoveMember,
    ReplaceMember,
    SetConfigEpoch,
    SetMemberState,
    SetReplicates,
    SetWeight,
    UpdateMember,
)
from cluster.metadata.partition_changes import with_partitions, with_target
from cluster.metadata.rejection import known_member, require, taking_member
from cluster.metadata.start_history import with_ended_start, without_starts
from cluster.metadata.values import (
    CANCELLED_PREFIX,
    CATCHING_UP_PREFIX,
    COUNTER_MAX,
    ClusterMap,
    MapMember,
    MemberState,
    Placements,
    nodes_in,
)
from cluster.slots import SlotSet

MEMBERS_MAX = 1000


def with_member(current: ClusterMap, member: MapMember) -> ClusterMap:
    """Adds or replaces a member."""
    former = current.members.get(member.node, member)
    if former.start != member.start:
        current = with_ended_start(current, former)
    return replace(current, members={**current.members, member.node: member})


def without_members(current: ClusterMap, nodes: Collection[NodeId]) -> ClusterMap:
    """Removes members. The caller removes them from the partitions."""
    members = {
        node: replace(member, replicates=None) if member.replicates in nodes else member
        for node, member in current.members.items()
        if node not in nodes
    }
    require(bool(members), "no member would be left")
    for node in nodes:
        for prefix in (CANCELLED_PREFIX, CATCHING_UP_PREFIX):
            current = current.with_slots_in(prefix + node, SlotSet())
    return replace(
        without_starts(current, nodes),
        members=members,
        removed=(*current.removed, *sorted(nodes)),
        wanted_owners={n: slots for n, slots in current.wanted_owners.items() if n in members},
    )


def add_member(current: ClusterMap, command: AddMember) -> ClusterMap:
    given = command.member
    require(
        given.node not in current.removed,
        f"{given.node} was removed and cannot come back under this id (CLUSTER RESET HARD)",
    )
    if given.node in current.members:
        return current
    require(len(current.members) < MEMBERS_MAX, f"there are {MEMBERS_MAX} members already")
    fresh = MapMember(given.node, given.endpoint, config_epoch=given.config_epoch)
    return with_member(current, fresh.with_metadata_of(given))


def update_member(current: ClusterMap, command: UpdateMember) -> ClusterMap:
    member = known_member(current, command.member.node)
    return with_member(current, member.with_metadata_of(command.member))


def set_member_state(current: ClusterMap, command: SetMemberState) -> ClusterMap:
    member = known_member(current, command.node)
    return with_member(current, replace(member, state=command.state))


def set_weight(current: ClusterMap, command: SetWeight) -> ClusterMap:
    is_weight = not command.weight or command.weight >= WEIGHT_MIN
    require(is_weight, f"a weight is at least {WEIGHT_MIN}")
    member = known_member(current, command.node)
    return with_member(current, replace(member, chosen_weight=command.weight or None))


def remove_member(current: ClusterMap, command: RemoveMember) -> ClusterMap:
    if command.node in current.removed:
        return current
    known_member(current, command.node)
    held = current.partitions_with(command.node)
    require(
        not held,
        f"{command.node} still has replicas of {len(held)} partitions; meridian-ctl decommission "
        "moves them",
    )
    require(
        command.node not in current.cancelled_moves,
        f"{command.node} may still have replicas, because a move to it was cancelled; try again "
        "when all partitions are served",
    )
    return without_members(current, [command.node])


def replace_member(current: ClusterMap, command: ReplaceMember) -> ClusterMap:
    old, new = known_member(current, command.old), taking_member(current, command.new)
    require(old.node != new.node, "a member cannot replace itself")
    require(
        old.datacenter == new.datacenter,
        f"{old.node} is in datacenter {old.datacenter}, {new.node} in {new.datacenter}",
    )
    moved = [
        with_target(partition, _replaced(partition.target, old.node, new.node))
        for partition in current.partitions.values()
        if old.node in nodes_in(partition.target)
    ]
    members = {
        node: replace(member, replicates=new.node) if member.replicates == old.node else member
        for node, member in current.members.items()
    }
    members[old.node] = replace(old, state=MemberState.LEAVING, replicates=None)
    members[new.node] = replace(new, replicates=None)
    return with_partitions(replace(current, members=members), *moved)


def _replaced(placements: Placements, old: NodeId, new: NodeId) -> Placements:
    """Swaps the two nodes.

    If `new` has a replica already, `old` stays until the next plan finds another node for it.
    """
    swap = {old: new, new: old}
    return tuple((name, tuple(swap.get(n, n) for n in replicas)) for name, replicas in placements)


def set_config_epoch(current: ClusterMap, command: SetConfigEpoch) -> ClusterMap:
    member = known_member(current, command.node)
    taken = {m.config_epoch for n, m in current.members.items() if n != command.node}
    require(
        command.config_epoch == 0 or command.config_epoch not in taken,
        f"another member has config epoch {command.config_epoch}",
    )
    return with_member(current, replace(member, config_epoch=command.config_epoch))


def bump_epoch(current: ClusterMap, command: BumpEpoch) -> ClusterMap:
    member = known_member(current, command.node)
    greatest = max(
        (m.config_epoch for n, m in current.members.items() if n != command.node), default=0
    )
    if member.config_epoch > greatest:
        return current
    require(greatest < COUNTER_MAX, "there is no greater config epoch")
    return with_member(current, replace(member, config_epoch=greatest + 1))


def set_replicates(current: ClusterMap, command: SetReplicates) -> ClusterMap:
    node, member = command.node, known_member(current, command.node)
    if command.master not in (None, member.replicates):
        assert command.master is not None
        master = known_member(current, command.master)
        taking_member(current, node)
        require(command.master != node, "a member cannot replicate itself")
        require(master.replicates is None, f"{command.master} is a replica itself")
        require(
            all(other.replicates != node for other in current.members.values()),
            f"other members replicate {node}",
        )
    return with_member(current, replace(member, replicates=command.master))
