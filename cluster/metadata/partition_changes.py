"""Applies the commands about slots and partitions to the map.

Slots never move between existing partitions, because each partition has its own log. To give slots
to another node, the map splits them off and moves the new partition.

A split and a move of the same partition exclude each other. So until a new child partition reports
its own voters, its data is always on the voters of its parent.

A group may finish a move although the map has cancelled it. So the map remembers the nodes of a
cancelled move until the group has reported its voters again.
"""

from collections import defaultdict
from collections.abc import Mapping, Sequence

from msgspec.structs import replace

from cluster.identity import NodeId
from cluster.metadata import commands
from cluster.metadata.rejection import (
    known_member,
    known_partition,
    require,
    some_slots,
    taking_member,
)
from cluster.metadata.spreading import spread_partitions, would_lead
from cluster.metadata.values import (
    CANCELLED_PREFIX,
    TAKEN_BACK_PREFIX,
    ClusterMap,
    MapMember,
    MapPartition,
    Placements,
    Replicas,
    leader_in,
    leading_datacenter,
    nodes_in,
    replicas_in,
    voters_wanted,
    without_nodes,
)
from cluster.placement.planner import PARTITIONS_MIN
from cluster.slots import SLOT_COUNT, SlotSet

#: The first protocol version in which the map checks that wanted owners and switchovers keep the
#: voters of each partition, and in which a plan may leave a node under its former datacenter.
CHECKING_PROTOCOL = 12
#: The first one in which the map remembers cancelled moves.
_CANCELLING_PROTOCOL = 16
_SLOTS_PER_PARTITION = SLOT_COUNT // PARTITIONS_MIN


def with_partitions(current: ClusterMap, *changed: MapPartition) -> ClusterMap:
    """Add or replace partitions. Those that differ from the map get the next epoch."""
    if not changed:
        return current
    partitions = dict(current.partitions)
    for partition in changed:
        if partitions.get(partition.number) != partition:
            partitions[partition.number] = replace(partition, epoch=current.epoch + 1)
    next_partition = max([current.next_partition, *(p.number + 1 for p in changed)])
    wanted = {
        new.number: voters_wanted(new.placements, current.home_datacenter)
        for new in changed
        if current.partitions.get(new.number, new).placements != new.placements
    }
    current = with_cancelled_moves(current, wanted)
    return replace(current, partitions=partitions, next_partition=next_partition)


def with_cancelled_moves(current: ClusterMap, wanted: Mapping[int, Replicas]) -> ClusterMap:
    """Notes the members that were about to become voters, and are no longer wanted.

    Args:
        wanted: the next wanted voters of some partitions, by number.
    """
    if current.protocol < _CANCELLING_PROTOCOL:
        return current
    home, dropped = current.home_datacenter, defaultdict(list)
    for number, new in wanted.items():
        old = current.partitions[number]
        if voters := current.voters_of(old):  # otherwise a failover compares all copies
            for node in voters_wanted(old.placements, home):
                if node not in voters + new and node in current.members:
                    dropped[CANCELLED_PREFIX + node].append(old.slots)
    for setting, slots in dropped.items():
        current = current.with_slots_in(setting, current.slots_in(setting) | SlotSet.union(slots))
    return current


def with_empty_partitions(
    current: ClusterMap, pieces: Sequence[SlotSet], owner: NodeId | None = None
) -> ClusterMap:
    """Creates a partition for each set of unassigned slots, if any member stores data."""
    storing = [member for member in current.members.values() if member.is_storage]
    if not storing or not pieces:
        return current
    slots = dict(enumerate(pieces, current.next_partition))
    placements = spread_partitions(
        current,
        [member for member in storing if member.is_taking] or storing,
        old=dict.fromkeys(slots, ()),
        pinned={} if owner is None else dict.fromkeys(slots, owner),
    )
    created = [
        MapPartition(
            number,
            slots[number],
            placed,
            current.epoch,
            voters=voters_wanted(placed, current.home_datacenter),
            is_pinned=owner is not None,
        )
        for number, placed in placements.items()
    ]
    return with_partitions(current, *created)


# Moves.


def with_target(partition: MapPartition, target: Placements) -> MapPartition:
    """Queue a move of the partition, in place of any other queued move."""
    return replace(partition, planned=() if target == partition.placements else target)


def plan_moves(current: ClusterMap, command: commands.PlanMoves) -> ClusterMap:
    require(
        command.at_epoch == current.epoch,
        f"the map has moved on from epoch {command.at_epoch} to {current.epoch}",
    )
    current = halve(current, command.splits)
    home, changed = current.home_datacenter, []
    for change in command.changes:
        partition = known_partition(current, change.partition)
        _check_placements(current, change.new, partition.target)
        if leader_in(change.new, home) != leader_in(partition.target, home):
            partition = replace(partition, is_pinned=False)
        changed.append(with_target(partition, change.new))
    return with_partitions(current, *changed)


def start_moves(current: ClusterMap, command: commands.StartMoves) -> ClusterMap:
    numbers = set(command.partitions) - current.splitting()
    queued = [p for number, p in current.partitions.items() if number in numbers]
    return with_partitions(current, *(started(current, p) for p in queued))


def started(current: ClusterMap, partition: MapPartition) -> MapPartition:
    """Returns the partition with its queued move started.

    Remote copies that the move replaces stay placed, and the move queued, until `DropCopies`.
    """
    target = partition.target
    leaving = set(current.remote_of(partition.placements)).difference(nodes_in(target))
    lists = dict(target)
    for name, replicas in partition.placements:
        if kept := tuple(node for node in replicas if node in leaving):
            lists[name] = lists.get(name, ()) + kept
    return with_target(replace(partition, placements=tuple(sorted(lists.items()))), target)


def cancel_move(current: ClusterMap, command: commands.CancelMove) -> ClusterMap:
    partition = known_partition(current, command.partition)
    if current.is_moving(partition):
        is_local = not is_changing_home(current, partition)
        require(is_local, f"partition {partition.number} follows a change of the home datacenter")
        partition = placed_on_voters(current, partition)
    else:
        require(bool(partition.planned), f"partition {partition.number} is not moving")
    return with_partitions(current, replace(partition, planned=()))


def is_changing_home(current: ClusterMap, partition: MapPartition) -> bool:
    """Returns whether a switchover or a failover has yet to bring the voters home."""
    places = {current.members[node].datacenter for node in current.voters_of(partition)}
    return bool(current.copies) and places != {current.home_datacenter}


def placed_on_voters(current: ClusterMap, partition: MapPartition) -> MapPartition:
    """Returns the partition with its placements reset to its current voters."""
    voters = current.voters_of(partition)
    datacenter = current.members[voters[0]].datacenter
    placements = _with_voters(current, partition.placements, datacenter, voters)
    return replace(partition, placements=placements)


def report_voters(current: ClusterMap, command: commands.ReportVoters) -> ClusterMap:
    changed = []
    for report in sorted(command.reports, key=lambda report: report.configuration):
        partition = current.partitions.get(report.partition)
        voters = tuple(dict.fromkeys(report.voters))
        if partition is None or current.members.keys().isdisjoint(voters):
            continue
        if not current.voters_of(partition):
            continue  # an orphan, whose copies are frozen
        if not partition.voters or report.configuration > partition.configuration:
            changed.append(replace(partition, voters=voters, configuration=report.configuration))
    return with_partitions(with_known_voters(current, changed), *changed)


def with_known_voters(current: ClusterMap, partitions: Sequence[MapPartition]) -> ClusterMap:
    """Notes that no cancelled move or switchover can change these partitions any more."""
    known = SlotSet.union(partition.slots for partition in partitions)
    for prefix in (TAKEN_BACK_PREFIX, CANCELLED_PREFIX):
        for name, slots in current.slots_by_suffix(prefix).items():
            current = current.with_slots_in(prefix + name, slots - known)
    return current


def _check_placements(current: ClusterMap, placements: Placements, old: Placements) -> None:
    names = [datacenter for datacenter, _ in placements]
    nodes = nodes_in(placements)
    require(bool(nodes), "a partition needs at least one replica")
    require(names == sorted(set(names)), "datacenters are not in order")
    require(len(nodes) == len(set(nodes)), "a node is named twice")
    for datacenter, replicas in placements:
        require(bool(replicas), f"datacenter {datacenter} has no replicas")
        staying = replicas_in(old, datacenter) if current.protocol >= CHECKING_PROTOCOL else ()
        for node in replicas:
            is_there = known_member(current, node).datacenter == datacenter or node in staying
            require(is_there, f"{node} is not in datacenter {datacenter}")


def _with_voters(
    current: ClusterMap, placements: Placements, datacenter: str, voters: Sequence[NodeId]
) -> Placements:
    """Change placements so that `voters_wanted` returns these voters."""
    others = {
        name: replicas
        for name, replicas in without_nodes(placements, voters)
        if not would_lead(name, datacenter, current.home_datacenter)
    }
    return tuple(sorted({**others, datacenter: tuple(voters)}.items()))


# Splits.


def splittable(current: ClusterMap) -> set[int]:
    """Returns the partitions that can be split now."""
    return {
        number
        for number, partition in current.partitions.items()
        if len(partition.slots) > 1 and not current.is_moving(partition)
    } - current.splitting()


def split_partitions(current: ClusterMap, command: commands.SplitPartitions) -> ClusterMap:
    for number in command.partitions:
        is_unchanged = known_partition(current, number).epoch <= command.at_epoch
        require(is_unchanged, f"partition {number} has changed since epoch {command.at_epoch}")
    return halve(current, command.partitions)


def halve(current: ClusterMap, numbers: Sequence[int]) -> ClusterMap:
    """Split the upper half off each partition. The children are numbered in this order."""
    allowed, changed = splittable(current), []
    for child, number in enumerate(numbers, current.next_partition):
        partition = known_partition(current, number)
        require(number in allowed, f"partition {number} is moving, splitting, or has one slot")
        allowed.remove(number)
        changed += _split(partition, partition.slots.pieces(2), child)
    return with_partitions(current, *changed)


def _split(
    parent: MapPartition, pieces: Sequence[SlotSet], first_child: int
) -> list[MapPartition]:
    """Return one partition per piece; the parent keeps the first."""
    child = replace(parent, parent=parent.number, voters=(), configuration=0)
    return [
        replace(parent, slots=pieces[0]),
        *(replace(child, number=n, slots=s) for n, s in enumerate(pieces[1:], first_child)),
    ]


# Slots that operators place by hand.


def assign_slots(current: ClusterMap, command: commands.AssignSlots) -> ClusterMap:
    slots = some_slots(command.slots)
    free = current.unassigned_slots() - SlotSet.union(current.wanted_owners.values())
    require(not slots - free, f"slots are assigned already: {slots - free}")
    _check_owner(current, command.node)
    if len(slots) >= _SLOTS_PER_PARTITION:
        return _with_assigned(current, slots, command.node)
    # Some scripts send one command per slot, which must not create 16384 partitions.
    return _with_wanted_owner(current, slots, command.node)


def move_slots(current: ClusterMap, command: commands.MoveSlots) -> ClusterMap:
    _check_owner(current, command.node)
    owner = current.members[command.node]
    require(
        may_own(current, owner, command.slots),
        f"Target node has changed its datacenter, or {owner.datacenter} has too few active nodes, "
        "so the slots would lose copies",
    )
    # Pin all partitions. Otherwise the next plan would restore the former balance with other
    # slots, and a node that was emptied for `redis-cli --cluster del-node` would fill up again.
    pinned = [replace(p, is_pinned=True) for p in current.partitions.values() if not p.is_pinned]
    current = with_partitions(current, *pinned)
    return _with_wanted_owner(current, some_slots(command.slots), command.node)


def may_own(current: ClusterMap, owner: MapMember, slots: SlotSet) -> bool:
    """Whether the slots would keep their copies with this member as their leader."""
    partitions = current.partitions.values()
    return all(_may_lead(current, p, owner) or not p.slots & slots for p in partitions)


def apply_wanted_owners(current: ClusterMap, command: commands.ApplyWantedOwners) -> ClusterMap:
    """Splits off the slots that have a wanted owner, and queues their moves.

    Slots of partitions that cannot be split now keep their wanted owner for a later attempt.
    Slots stay where they are if their wanted owner may no longer lead them.
    """
    wanted = {n: it for n, it in current.wanted_owners.items() if current.members[n].is_taking}
    allowed, unassigned, postponed = splittable(current), current.unassigned_slots(), SlotSet()
    for partition in list(current.partitions.values()):
        owner = leader_in(partition.target, current.home_datacenter)
        parts = {
            node: common
            for node, slots in wanted.items()
            if node != owner and (common := slots & partition.slots)
            if _may_lead(current, partition, current.members[node])
        }
        if not parts:
            continue
        rest = partition.slots - SlotSet.union(parts.values())
        pieces = [slots for slots in (rest, *parts.values()) if slots]
        if len(pieces) > 1 and partition.number not in allowed:
            postponed |= partition.slots
            continue
        changed = _split(partition, pieces, current.next_partition)
        for place, node in enumerate(parts, 1 if rest else 0):
            changed[place] = _led_by(current, changed[place], current.members[node])
        current = with_partitions(current, *changed)
    for node, slots in wanted.items():
        is_ignored = current.protocol >= CHECKING_PROTOCOL and _is_remote(current, node)
        current = _with_assigned(current, slots & unassigned, None if is_ignored else node)
    left = {node: rest for node, slots in wanted.items() if (rest := slots & postponed)}
    return replace(current, wanted_owners=left)


def unpin(current: ClusterMap, command: commands.Unpin) -> ClusterMap:
    slots = some_slots(command.slots)
    touched = [p for p in current.partitions.values() if p.slots & slots]
    return with_partitions(current, *(replace(p, is_pinned=False) for p in touched))


def _check_owner(current: ClusterMap, node: NodeId) -> None:
    member, home = taking_member(current, node), current.home_datacenter
    require(member.replicates is None, "Target node is not a master")
    require(not _is_remote(current, node), f"Target node is not in the home datacenter {home}")


def _is_remote(current: ClusterMap, node: NodeId) -> bool:
    return current.members[node].datacenter != current.home_datacenter and bool(current.copies)


def _may_lead(current: ClusterMap, partition: MapPartition, owner: MapMember) -> bool:
    """Whether the partition would keep its number of voters, and its remote copies."""
    if current.protocol < CHECKING_PROTOCOL:
        return True
    if _is_remote(current, owner.node) or owner.node in current.remote_of(partition.target):
        return False
    here = leading_datacenter(partition.target, current.home_datacenter)
    needed = min(current.replicas, len(replicas_in(partition.target, here)))
    return owner.datacenter == here or len(_takers_in(current, owner.datacenter)) >= needed


def _takers_in(current: ClusterMap, datacenter: str) -> list[NodeId]:
    return [n for n, m in current.members.items() if m.is_taking and m.datacenter == datacenter]


def _with_wanted_owner(current: ClusterMap, slots: SlotSet, node: NodeId) -> ClusterMap:
    wanted = {other: rest for other, own in current.wanted_owners.items() if (rest := own - slots)}
    wanted[node] = wanted.get(node, SlotSet()) | slots
    return replace(current, wanted_owners=wanted)


def _with_assigned(current: ClusterMap, slots: SlotSet, owner: NodeId | None) -> ClusterMap:
    count = -(-len(slots) // _SLOTS_PER_PARTITION)
    return with_empty_partitions(current, slots.pieces(count), owner)


def _led_by(current: ClusterMap, partition: MapPartition, owner: MapMember) -> MapPartition:
    """Queues a move that makes `owner` the preferred leader.

    If `owner` has no replica and the partition has enough, `owner` takes the old leader's replica.
    """
    replicas = dict(partition.target).get(owner.datacenter, ())
    others = [node for node in replicas if node != owner.node]
    if len(others) >= current.replicas:
        del others[0]
    here = leading_datacenter(partition.target, current.home_datacenter)
    if current.protocol >= CHECKING_PROTOCOL and owner.datacenter != here:
        # The list of a datacenter without data may be missing or outdated.
        takers = _takers_in(current, owner.datacenter)
        takers.sort(key=lambda node: node not in others)
        others = [node for node in takers if node != owner.node][: current.replicas - 1]
    target = _with_voters(current, partition.target, owner.datacenter, (owner.node, *others))
    return with_target(replace(partition, is_pinned=True), target)
