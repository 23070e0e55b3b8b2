"""Decides which partitions to split and to move, and when the moves start.

All functions depend only on the map and on the set of live members, so a new leader of the
metadata log continues where the last one stopped.

A plan treats committed moves as finished. A member that is not live keeps its replicas, because it
may return, but gets no new ones.
"""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping
from functools import cache

from attrs import frozen

from cluster.identity import NodeId
from cluster.membership.events import MemberView
from cluster.metadata.commands import MoveSlots, PlanMoves, PlannedChange, ReplaceMember
from cluster.metadata.partition_changes import (
    halve,
    is_changing_home,
    may_own,
    splittable,
    started,
)
from cluster.metadata.spreading import spread_partitions
from cluster.metadata.values import (
    ClusterMap,
    MapMember,
    MapPartition,
    MemberState,
    Placements,
    leader_in,
    leading_datacenter,
    nodes_in,
    replicas_in,
    voters_wanted,
)
from cluster.placement.domains import Domains
from cluster.placement.keeping import keeping_copies, repairs
from cluster.placement.planner import partitions_wanted
from cluster.placement.substitutes import Substitutes
from cluster.reports import CopiesReport, NodeReport
from cluster.ring import RingNode
from cluster.slots import SLOT_COUNT, SlotSet


@frozen
class ClusterPlan:
    """The command that commits a plan, and remarks for the operator."""

    command: PlanMoves
    notes: tuple[str, ...] = ()

    @property
    def is_empty(self) -> bool:
        return not self.command.changes and not self.command.splits

    def __str__(self) -> str:
        splits = f", {len(self.command.splits)} are split" if self.command.splits else ""
        return f"{len(self.command.changes)} partitions move{splits}"


def live_members(current: ClusterMap, members: Iterable[MemberView]) -> frozenset[NodeId]:
    """Returns the live nodes that have confirmed that they belong to this cluster."""
    return frozenset(m.node for m in members if m.status.is_live and m.cluster == current.cluster)


def make_cluster_plan(
    current: ClusterMap, live: Collection[NodeId], *, away_from: NodeId | None = None
) -> ClusterPlan:
    """Returns the splits and moves that balance the cluster. Takes about 0.1 s for 16 nodes.

    Args:
        away_from: plan only for the partitions of this node.
    """
    takers = _taking_members(current, live)
    if not takers:
        return ClusterPlan(PlanMoves((), current.epoch), ("No active member can store data.",))
    splits = () if away_from else _splits(current, len(takers))
    partitions = halve(current, splits).partitions
    owners = {member.node for member in takers if member.replicates is None}
    pinned = {
        number: leader
        for number, partition in partitions.items()
        if (leader := leader_in(partition.target, current.home_datacenter)) is not None
        if partition.is_pinned and leader in owners and _may_stay(current, partition, leader)
    }
    old = {number: partition.target for number, partition in partitions.items()}
    changes, waiting, short = {}, {}, {}
    awaited: set[NodeId] = set()
    too_small: set[str] = set()
    spreads = spread_partitions(current, takers, old=old, pinned=pinned)
    substitutes = Substitutes(current, takers, live, spreads.values())
    for number, spread in spreads.items():
        if spread == old[number] or (away_from and away_from not in nodes_in(old[number])):
            continue
        if (new := keeping_copies(current, old[number], spread)) is None:
            waiting[number] = old[number]
            continue
        too_small |= dict(spread).keys() - dict(new).keys()
        if new == old[number]:
            continue
        down = set(nodes_in(new)).difference(partitions[number].nodes(), live)
        awaited |= down
        if not down:
            changes[number] = new
        elif (other := substitutes.find(old[number], new, down)) is not None:
            changes[number] = other
            if _lacks_voters(current, other, live):
                short[number] = other
        elif _are_remote(current, new, down):
            if (possible := _without_remote_moves(current, old[number], new)) is None:
                waiting[number] = old[number]
            elif possible != old[number]:
                changes[number] = possible
        elif _lacks_voters(current, old[number], live):
            short[number] = old[number]
    changes |= repairs(current, waiting | short, live)
    moves = tuple(PlannedChange(*pair) for pair in changes.items())
    notes = (*_obstacles(awaited, too_small, len(waiting)), *_notes(current, takers, len(pinned)))
    return ClusterPlan(PlanMoves(moves, current.epoch, splits), notes)


def voting_datacenter(current: ClusterMap) -> str:
    """Returns the datacenter with the most voters. With remote copies, returns the home."""
    home = current.home_datacenter
    if current.copies:
        return home
    counts = Counter(
        current.members[node].datacenter
        for partition in current.partitions.values()
        for node in voters_wanted(partition.target, home)
    )
    return min(counts, key=lambda name: (-counts[name], name != home, name), default=home)


def crowded_partitions(current: ClusterMap, live: Collection[NodeId]) -> set[int]:
    """Returns the partitions whose copies exceed the planner's caps per machine or rack."""
    takers = _taking_members(current, live)
    nodes = [RingNode(m.node, m.datacenter, m.rack, m.machine) for m in takers]

    @cache
    def domains_of(name: str, count: int) -> Domains:
        return Domains([node for node in nodes if node.datacenter == name], count)

    @cache
    def is_crowded(name: str, replicas: frozenset[NodeId]) -> bool:
        domains = domains_of(name, len(replicas))
        held = {node for node in replicas if node in domains.nodes}
        return not all(domains.has_room(held - {node}, node) for node in held)

    home, copies = current.home_datacenter, current.copies
    return {
        number
        for number, partition in current.partitions.items()
        for name, replicas in partition.target
        if name in copies or name == leading_datacenter(partition.target, home)
        if is_crowded(name, frozenset(replicas))
    }


def _may_stay(current: ClusterMap, partition: MapPartition, leader: NodeId) -> bool:
    """Whether a pin holds. Outside the home, it costs the partition all its copies at home.

    An operator can ask for that only without remote copies. A leader that restarts in another
    datacenter is no such request.
    """
    name = current.members[leader].datacenter
    is_chosen = not current.copies and leader in replicas_in(partition.target, name)
    return name == current.home_datacenter or is_chosen


def _lacks_voters(current: ClusterMap, placements: Placements, live: Collection[NodeId]) -> bool:
    """Whether a voter is missing, or is both down and emptied."""
    voters = voters_wanted(placements, current.home_datacenter)
    return sum(n in live or current.members[n].is_taking for n in voters) < current.replicas


def _are_remote(current: ClusterMap, placements: Placements, nodes: set[NodeId]) -> bool:
    """Whether the nodes are remote copies, or are placed outside the home without any data."""
    if at_home := replicas_in(placements, current.home_datacenter):
        return nodes.isdisjoint(at_home)
    return nodes.issubset(current.remote_of(placements))


def _without_remote_moves(
    current: ClusterMap, old: Placements, new: Placements
) -> Placements | None:
    """Returns only the change at home, which must not wait for another datacenter.

    Returns None if a node would stay under its former datacenter. Only a repair may do that.
    """
    home = current.home_datacenter
    nodes = replicas_in(new, home)
    lists = {**dict(old), home: nodes}
    if any(current.members[n].datacenter != name for name in lists for n in lists[name]):
        return None
    return tuple(sorted(lists.items())) if nodes else old


def copies_to_drop(current: ClusterMap, reports: Mapping[NodeId, NodeReport]) -> tuple[int, ...]:
    """Returns the partitions whose moves no longer need the remote copies that they replace.

    That is the case when all new copies are in sync, or if one is and none of the old ones is.
    """
    known = {node: it for node, it in reports.items() if isinstance(it, CopiesReport)}
    in_sync = _copies_in_sync(known.values())
    slots = {(c.number, node): c.slots for node, report in known.items() for c in report.held}

    def is_done(partition: MapPartition, name: str, placed: Collection[NodeId]) -> bool:
        number, staying = partition.number, set(replicas_in(partition.planned, name))
        leaving = set(placed) - staying
        if any(slots.get((number, node), partition.slots) != partition.slots for node in leaving):
            return False  # it has yet to apply a split, and has the data of another partition
        # A node with an older map would drop its new copy when it loses its leader.
        ready = {n for n in placed if n in known and known[n].epoch >= partition.epoch}
        ready = {node for node in ready if (number, node) in in_sync}
        return not leaving or staying <= ready or (bool(ready) and ready.isdisjoint(leaving))

    splitting = current.splitting()
    return tuple(
        partition.number
        for partition in awaiting_copies(current)
        if partition.number not in splitting
        if all(is_done(partition, name, placed) for name, placed in partition.placements)
    )


def _copies_in_sync(reports: Iterable[NodeReport]) -> set[tuple[int, NodeId]]:
    known = [report for report in reports if isinstance(report, CopiesReport)]
    in_sync = {(copy.number, copy.node) for report in known for copy in report.remote}
    return in_sync | {(p.number, n) for it in known for p in it.partitions for n in p.in_sync}


def needs_reports(current: ClusterMap) -> bool:
    """Whether `copies_to_drop` or `moves_to_start` depends on the state of the copies."""
    queued = [p for p in current.partitions.values() if p.planned]
    return any(started(current, p) == p or is_changing_home(current, p) for p in queued)


def awaiting_copies(current: ClusterMap) -> list[MapPartition]:
    """Returns the partitions whose started move waits for new remote copies."""
    return [p for p in current.partitions.values() if p.planned and started(current, p) == p]


def moves_to_start(
    current: ClusterMap,
    live: Collection[NodeId],
    moves_max: int,
    reports: Iterable[NodeReport] = (),
) -> tuple[int, ...]:
    """Returns the queued moves that may start, those of partitions with the fewest copies first.

    At most `moves_max` partitions are copied at a time. Moves that copy nothing do not count, nor
    do moves that wait for a node that is down.
    """
    partitions = current.partitions.values()
    if not any(p.planned for p in partitions):
        return ()
    running = [p for p in partitions if current.is_moving(p)]
    room = moves_max - sum(not awaited_nodes(current, p, live) for p in running)
    if 4 * room < moves_max:
        room = 0  # start them in batches, because every node must process each new map
    skipped = current.splitting() | {p.number for p in awaiting_copies(current)}
    queued = [p for p in partitions if p.planned and p.number not in skipped]
    numbers, in_sync = [], _copies_in_sync(reports)
    for partition in sorted(queued, key=lambda p: sum(node in live for node in p.voters)):
        wanted = voters_wanted(partition.planned, current.home_datacenter)
        if set(wanted) != set(partition.voters) and awaited_nodes(current, partition, live):
            continue
        if _awaits_switchover(current, partition, live, in_sync):
            continue
        if current.is_moving(partition) or not new_voters(current, partition):
            numbers.append(partition.number)
        elif room > 0:
            numbers.append(partition.number)
            room -= 1
    return tuple(numbers)


def _awaits_switchover(
    current: ClusterMap,
    partition: MapPartition,
    live: Collection[NodeId],
    in_sync: Collection[tuple[int, NodeId]],
) -> bool:
    """Whether a move would drop copies in the new home before their replacements are in sync.

    Until they vote, only their placement keeps them. But a switchover to a node that is down
    cannot finish without the move. Nor can one whose only lagging nodes the move replaces.
    """
    home = current.home_datacenter
    placed = set(partition.replicas(home))
    staying = placed.intersection(replicas_in(partition.planned, home))
    if staying == placed or not is_changing_home(current, partition):
        return False
    if not current.is_moving(partition):
        return False  # they vote already, and one has restarted in another datacenter
    ready = {node for node in placed if (partition.number, node) in in_sync}
    return placed.issubset(live) and not (ready and ready == staying)


def new_voters(current: ClusterMap, partition: MapPartition) -> list[NodeId]:
    """Returns the nodes to which the partition has yet to be copied."""
    wanted = voters_wanted(partition.target, current.home_datacenter)
    return [node for node in wanted if node not in current.voters_of(partition)]


def awaited_nodes(
    current: ClusterMap, partition: MapPartition, live: Collection[NodeId]
) -> list[NodeId]:
    """Returns the nodes that are down and keep the partition from reaching its target."""
    awaited = {node for node in new_voters(current, partition) if node not in live}
    wanted = voters_wanted(partition.target, current.home_datacenter)
    for voters in (current.voters_of(partition), wanted):
        down = [node for node in voters if node not in live]
        if 2 * len(down) >= len(voters):
            awaited.update(down)
    return sorted(awaited)


def awaited_remote_nodes(
    current: ClusterMap, partition: MapPartition, live: Collection[NodeId]
) -> list[NodeId]:
    """Returns the nodes that are down and keep `copies_to_drop` from ending a move."""
    replaced = set(current.remote_of(partition.placements)).difference(nodes_in(partition.target))
    awaited: set[NodeId] = set()
    for name, placed in partition.placements:
        leaving, staying = replaced.intersection(placed), set(replicas_in(partition.target, name))
        # If all old copies are down, one live copy that stays is enough.
        if leaving and (staying.isdisjoint(live) or not leaving.isdisjoint(live)):
            awaited |= staying.difference(live)
    return sorted(awaited)


def replacement(current: ClusterMap, live: Collection[NodeId]) -> ReplaceMember | None:
    """Finds a node that has lost its disk: a live, empty member whose predecessor is dead."""
    for node in sorted(live):
        old = predecessor(current, node) if node in current.members else None
        if old is not None and old.is_taking and old.node not in live:
            return ReplaceMember(old.node, node)
    return None


def predecessor(current: ClusterMap, node: NodeId) -> MapMember | None:
    """Returns the member whose copies this one should get, or is getting, after a lost disk.

    That is the only other member with its name, or else one with its address. Members without
    copies do not count. The result may be alive.
    """
    new = current.members[node]
    others = [
        m for m in current.members.values() if m is not new and m.datacenter == new.datacenter
    ]
    by_name = [m for m in others if new.name and m.name == new.name]
    by_name = [m for m in by_name if current.partitions_with(m.node)]
    by_address = [m for m in others if m.endpoint == new.endpoint]
    # A member that is already being replaced must not hide its successor.
    staying = [m for m in by_name if m.state is not MemberState.LEAVING]
    by_address.sort(key=lambda m: not m.is_taking)
    for old in by_address if len(staying) > 1 else (staying or by_name) + by_address:
        is_due = not (old.is_taking and current.partitions_with(node))
        if new.is_taking and is_due and current.partitions_with(old.node):
            return old
    return None


def slots_to_recall(current: ClusterMap) -> MoveSlots | None:
    """Finds slots whose wanted owner is outside the home, and gives some to a node at home.

    A switchover or the first remote copies can follow CLUSTER SETSLOT before the slots have moved.
    Before protocol version 12, `ApplyWantedOwners` would then drop all their copies at home.
    """
    home, members = current.home_datacenter, current.members
    away = SlotSet.union(
        slots for node, slots in current.wanted_owners.items() if members[node].datacenter != home
    )
    if not (away and current.copies):
        return None
    takers = [m for m in _taking_members(current, members) if may_own(current, m, away)]
    owners = [m.node for m in takers if m.datacenter == home and m.replicates is None]
    for node in owners:
        led = [p.slots for p in current.partitions.values() if leader_in(p.target, home) == node]
        if slots := away & SlotSet.union(led):
            return MoveSlots(slots, node)
    return MoveSlots(away, owners[0]) if owners else None


def _taking_members(current: ClusterMap, live: Collection[NodeId]) -> list[MapMember]:
    return [
        member
        for node, member in current.members.items()
        if member.is_taking and (node in live or current.partitions_with(node))
    ]


def _splits(current: ClusterMap, node_count: int) -> tuple[int, ...]:
    """Returns the partitions to halve, so that there are enough for this many nodes."""
    assigned = SLOT_COUNT - len(current.unassigned_slots())
    missing = partitions_wanted(node_count) * assigned // SLOT_COUNT - len(current.partitions)
    largest = sorted(current.partitions, key=lambda n: -len(current.partitions[n].slots))
    return tuple(sorted(splittable(current).intersection(largest[: max(0, missing)])))


def _obstacles(awaited: Iterable[NodeId], too_small: Iterable[str], waiting: int) -> Iterable[str]:
    for node in sorted(awaited):
        yield f"Node {node} is down, so moves to it are left out. Start it, or decommission it."
    for name in sorted(too_small):
        yield (
            f"Datacenter {name} gets no data, because it has too few nodes to take over. "
            "Check the `datacenter` of its nodes."
        )
    if waiting:
        yield (
            f"{waiting} partitions wait and are not balanced, so that they keep their copies. "
            "meridian-ctl status names the cause."
        )


def _notes(current: ClusterMap, takers: Collection[MapMember], pinned: int) -> Iterable[str]:
    at_home = sum(member.datacenter == current.home_datacenter for member in takers)
    if 0 < at_home < current.replicas:
        yield f"There are active members for only {at_home} of {current.replicas} copies."
    if pinned:
        yield (
            f"{pinned} partitions keep the leader that was chosen by hand. To balance them: "
            f"meridian-ctl settings unpin 0-{SLOT_COUNT - 1}"
        )
    if unassigned := current.unassigned_slots():
        yield f"{len(unassigned)} slots are unassigned; CLUSTER ADDSLOTS assigns them."
