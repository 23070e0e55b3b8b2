"""Decides when received snapshots replace the copies on this node.

A copy that has missed a split has the slots of several partitions, and may be the last one of them
that survives. So a snapshot waits until there are snapshots of all its slots that the map wants on
this node. They replace the copy together. The exception: a part whose voters are down does not
hold up a part that needs this node for its majority, and a part that has lost its majority holds
up nothing. Its old records become a remainder (remainders.py).
"""

from collections.abc import Collection, Mapping

import attrs

from cluster.replication.configuration import Configuration, Quorum, decode_configuration
from cluster.replication.copies import Need, detach, is_abandoned, save_floor
from cluster.replication.group import Group
from cluster.replication.remainders import find_remainders, needs_remainder
from cluster.replication.state import NodeState
from cluster.slots import SlotSet
from storage.errors import CorruptionError
from storage.group_state import GroupState

#: Waiting snapshots take disk space. With so many, only the copies that they replace get more.
WAITING_MAX = 8


@attrs.frozen
class Install:
    """One atomic change of the store."""

    needs: tuple[Need, ...]
    """Their snapshots are installed."""
    dropped: tuple[int, ...]
    """Groups that this node has left. Their copies only stood in for those that are installed."""
    remainders: Mapping[int, GroupState]
    """The groups that keep records of the replaced copies."""
    damaged: SlotSet
    """The slots of the replaced copies that were damaged."""
    keeps_log: bool
    """The only snapshot repairs the records of a damaged copy."""
    save: int
    """The number of the save that must be finished first."""


def has_room(state: NodeState, need: Need, waiting: Collection[Need]) -> bool:
    """Whether a snapshot may replace the other local copies that have some of its slots.

    A copy that can catch up creates the needed one when it applies the split.

    Args:
        waiting: their snapshots are complete, and wait for others.
    """
    partitions = state.layout.partitions if state.layout else {}
    partition = partitions.get(need.group.number)
    if partition is None or _is_busy(state, need.group, partition.slots):
        return False
    if _is_held_up(state, need.group, partition.slots):
        return need in waiting  # then `is_usable` frees its room
    if len(waiting) >= WAITING_MAX:
        old = SlotSet.union(group.slots for group in _overlapping(state, partition.slots))
        begun = [partitions[n].slots for it in waiting if (n := it.group.number) in partitions]
        if old - partition.slots and not old & SlotSet.union(begun):
            return False
    return _may_replace(state, need.group, partition.slots)


def is_usable(state: NodeState, need: Need, snapshot: GroupState) -> bool:
    """Whether a received snapshot is worth keeping. Updates `Group.blocked_term`.

    Raises:
        CorruptionError: the snapshot is not from a correct leader of the group.
    """
    assert state.layout is not None
    group, slots = need.group, SlotSet(snapshot.slots)
    decode_configuration(snapshot.configuration[1])
    partition = state.layout.partitions.get(group.number)
    is_same = partition and partition.slots & slots and snapshot.cluster == state.layout.cluster
    if not is_same or snapshot.terms[-1][1] > need.term:
        raise CorruptionError("", None, f"this is not a snapshot of partition {group.number}")
    group.blocked_term = need.term if _lacks_split(state, group, slots) else 0
    return _is_current(state, need, snapshot) and not _is_held_up(state, group, slots)


def _is_current(state: NodeState, need: Need, snapshot: GroupState) -> bool:
    group, slots = need.group, SlotSet(snapshot.slots)
    if group not in state.needing or group.term != need.term:
        return False  # it may have caught up from the log
    if _lacks_split(state, group, slots):
        return False
    state.append_received()
    if _keeps_log(group, snapshot):
        # Otherwise the snapshot has arrived before the commit index.
        return snapshot.applied <= group.log.applied and slots == group.slots
    return True


def _lacks_split(state: NodeState, group: Group, slots: SlotSet) -> bool:
    """Whether a snapshot has slots that this node has already split off the group."""
    if group.has_copy and slots - group.slots:
        return True
    return any(other.number > group.number for other in _overlapping(state, slots))


def begin_install(
    state: NodeState, need: Need, received: Mapping[Need, GroupState]
) -> Install | None:
    """Stops using the copies that a usable snapshot replaces, until `end_install`.

    Args:
        received: this snapshot, and all others that wait.

    Returns:
        None if the snapshot must wait, too.
    """
    chosen = _choose(state, need, received)
    if not chosen:
        return None
    keeps_log = _keeps_log(need.group, received[need])
    groups = {one.group: slots for one, slots in chosen.items()}
    covered = SlotSet.union(groups.values())
    dropped = [group for group in _overlapping(state, covered) if group not in groups]
    remainders = _find_remainders(state, covered)
    state.installing |= {number: SlotSet(it.slots) for number, it in remainders.items()}
    damaged = SlotSet.union(g.slots for g in _overlapping(state, covered) if g.is_damaged)
    for group, slots in (groups | {group: group.slots for group in dropped}).items():
        state.stop_following(group)  # a damaged copy was still following
        state.installing[group.number] = slots
        state.commits.pop(group, None)
        if not keeps_log:
            save_floor(state, group)
    save = state.saved_number if keeps_log else state.save_number + 1
    numbers = tuple([group.number for group in dropped])
    return Install(tuple(chosen), numbers, remainders, damaged, keeps_log, save)


def end_install(state: NodeState, install: Install) -> None:
    """Resumes with the installed snapshots, or with the old copies after a failure."""
    for number in install.dropped:
        del state.installing[number]
        if number not in state.store.logs:
            detach(state, state.groups[number])
    for number in install.remainders:
        del state.installing[number]
        if number in state.store.logs:
            state.attach(group := state.groups[number], state.store.logs[number])
            group.is_damaged = bool(group.slots & install.damaged)
    for need in install.needs:
        del state.installing[need.group.number]
        log = state.store.logs.get(need.group.number)
        if log is not None:
            if log is not need.group.log:
                need.group.snapshot_term = need.term
            state.attach(need.group, log)
    state.review()


def _choose(
    state: NodeState, first: Need, received: Mapping[Need, GroupState]
) -> dict[Need, SlotSet]:
    """Returns the snapshots that must be installed with this one; none if some are missing."""
    ready = {
        need: slots
        for need, snapshot in received.items()
        if _is_current(state, need, snapshot)
        if not _is_busy(state, need.group, slots := SlotSet(snapshot.slots))
        if _may_replace(state, need.group, slots)
    }
    chosen: dict[Need, SlotSet] = {}
    need = first if first in ready else None
    while need is not None:
        chosen[need] = ready[need]
        covered = SlotSet.union(chosen.values())
        replaced = _overlapping(state, covered)
        missing = _wanted_slots(state, replaced) - covered
        if missing and _is_urgent(state, first.group, missing):
            remainders = _find_remainders(state, covered).values()
            kept = [SlotSet(remainder.slots) for remainder in remainders]
            missing -= SlotSet.union(slots for slots in kept if _stranded(state, slots))
        if not missing:
            groups = {need.group for need in chosen}
            return chosen if all(g in groups or is_abandoned(state, g) for g in replaced) else {}
        need = next((n for n, s in ready.items() if s & missing and not s & covered), None)
    return {}


def _find_remainders(state: NodeState, covered: SlotSet) -> dict[int, GroupState]:
    """Returns what must stay of the copies that snapshots of these slots replace."""
    remainders: dict[int, GroupState] = {}
    for old in _overlapping(state, covered):
        if left := old.slots - covered:
            remainders |= find_remainders(state, old.number, old.log.state(), left)
    return remainders


def _wanted_slots(state: NodeState, groups: list[Group]) -> SlotSet:
    assert state.layout is not None
    return SlotSet.union(state.layout.wanted_slots(group.number, group.slots) for group in groups)


def _is_held_up(state: NodeState, group: Group, slots: SlotSet) -> bool:
    """Whether a snapshot would have to wait until the voters of another part are back."""
    others = _wanted_slots(state, _overlapping(state, slots)) - slots
    return bool(others and _stranded(state, others)) and not _is_urgent(state, group, others)


def _is_urgent(state: NodeState, group: Group, others: SlotSet) -> bool:
    """Whether the group, or a part in the other slots, is not served until the installation."""
    return _lacks_majority(state, group) or needs_remainder(state, others)


def _stranded(state: NodeState, slots: SlotSet) -> SlotSet:
    """Returns those of the slots of which no snapshot can come, because their voters are down."""
    assert state.layout is not None
    parts = [(state.groups[p.number], p.slots) for p in state.layout.own if p.slots & slots]
    return slots & SlotSet.union(
        own
        for group, own in parts
        if group.leader is None and group.target.reported and not group.target.is_frozen
        if not _has_majority(state, group, counts_self=True) or needs_remainder(state, own)
    )


def _lacks_majority(state: NodeState, group: Group) -> bool:
    """Whether a group is not served until this node has its snapshot."""
    is_voter = state.name in group.target.reported
    return is_voter and not _has_majority(state, group, counts_self=False)


def _has_majority(state: NodeState, group: Group, *, counts_self: bool) -> bool:
    """Whether enough of the map's voters are alive, among them another node."""
    quorum = Quorum.of(Configuration(group.target.reported), group.target.removed)
    alive = {name: state.is_alive(name) for name in quorum.voters if name != state.name}
    return any(alive.values()) and bool(quorum.reached(alive | {state.name: counts_self}))


def _may_replace(state: NodeState, group: Group, slots: SlotSet) -> bool:
    """Whether all other copies with these slots have missed a split, and will never apply it."""
    return all(
        other.number < group.number
        and ((other in state.needing and not other.can_catch_up) or is_abandoned(state, other))
        for other in _overlapping(state, slots)
        if other is not group
    )


def _is_busy(state: NodeState, group: Group, slots: SlotSet) -> bool:
    """Whether a drop is pending, or an installation changes these slots."""
    if state.dropping or group.number in state.installing:
        return True
    return any((slots & (new | state.groups[n].slots)) for n, new in state.installing.items())


def _overlapping(state: NodeState, slots: SlotSet) -> list[Group]:
    return [group for group in state.copies.values() if (group.slots & slots).ranges]


def _keeps_log(group: Group, snapshot: GroupState) -> bool:
    """Whether a snapshot replaces only a copy's records.

    A damaged copy acknowledges entries while it receives the snapshot. If it gave them up, the
    leader might have their only copy.
    """
    return group.has_copy and group.can_catch_up and snapshot.applied <= group.log.last
