"""Keeps the records of a copy that has missed a split, for partitions that cannot replace them.

A *remainder* is a copy of such a partition with the applied records of the old copy. It has term 0
and an index above 0, which no other log has. So it loses each election against a real copy, and no
leader's log continues it: a snapshot replaces it. It leads only after the loss of all real copies
was accepted.
"""

from msgspec.structs import replace

from cluster.raft.quorum import majority_of
from cluster.replication.configuration import Configuration, Quorum, encode_configuration
from cluster.replication.group import Group
from cluster.replication.state import NodeState
from cluster.slots import SlotSet
from storage.group_log import GroupLog
from storage.group_state import GroupState, share_counts


def needs_remainder(state: NodeState, slots: SlotSet) -> bool:
    """Whether a partition in these slots has lost its majority, and this voter has no copy."""
    layout = state.layout
    assert layout is not None
    return any(
        Quorum.of(Configuration(part.voters), layout.removed).has_lost_majority
        for part in layout.own
        if part.slots & slots and state.name in part.voters
        if not state.groups[part.number].has_copy and state.groups[part.number].leader is None
    )


def has_later_records(state: NodeState, group: Group, index: int) -> bool:
    """Whether this voter has a group's slots in an older group's copy, with entries after `index`.

    That copy has yet to apply the split or to leave a remainder.
    """
    if group.has_copy or state.name not in group.target.reported:
        return False
    assert state.layout is not None
    slots = state.layout.partitions[group.number].slots
    return any(
        number <= group.number and log.last > index and not slots - SlotSet(log.slots)
        for number, log in state.store.logs.items()
    )


def apply_splits(state: NodeState, log: GroupLog, index: int) -> None:
    """Applies a log up to `index`. Slots that a split gives to no group become remainders.

    Raises:
        StorageError: such a split and the entries after it were not applied.
    """
    store = state.store
    for split in log.waiting_splits():
        if split.at > index:
            break
        store.apply(log, split.at - 1)
        left = SlotSet(log.slots) - SlotSet.union(SlotSet(part.slots) for part in split.parts)
        # A leader gives up slots before it serves, so its term has not changed their records.
        before = max(log.state().terms[-1][0] - 1, 0)
        old = GroupState(log.cluster, left.ranges, log.counts, version=log.version, applied=before)
        if remainders := find_remainders(state, log.group, old, left):
            store.shed(log, remainders)
        else:
            store.apply(log, split.at)
    if index > log.applied:
        store.apply(log, index)


def is_map_too_old(state: NodeState, log: GroupLog, index: int) -> bool:
    """Whether a split up to `index` gives up slots, and the map lacks their new partitions.

    The node cannot tell then whether it has their last copy.
    """
    layout, slots = state.layout, SlotSet(log.slots)
    assert layout is not None
    for split in log.waiting_splits():
        left = slots - SlotSet.union(SlotSet(part.slots) for part in split.parts)
        is_known = log.group in layout.partitions
        if left and split.at <= index and (not is_known or left & layout.logged_slots(log.group)):
            return True
        slots = SlotSet(split.parts[0].slots)
    return False


def may_shed_early(state: NodeState, group: Group) -> bool:
    """Whether a new leader may commit a missed split without the voters that it blocks.

    A group that has lost its majority commits with all remaining voters. But a voter with a copy
    of the split-off part cannot install a snapshot until the leader has given up those slots.
    A majority of the remaining voters is enough to put the entry into the next leader's log.
    """
    if not group.quorum.has_lost_majority or group.log.applied >= group.first:
        return False
    ticks = state.fsynced_ticks(group)
    stored = {name for name, tick in ticks.items() if tick >= group.fsync_tick}
    blocked = {name for name, link in state.links.items() if group.number in link.blocked}
    return all(
        len(stored.intersection(voters)) >= majority_of(len(voters))
        and (stored | blocked).issuperset(voters)
        for voters, _ in group.quorum.sets
    ) and _has_spare_slots(state, group, stored)


def find_remainders(
    state: NodeState, number: int, old: GroupState, slots: SlotSet
) -> dict[int, GroupState]:
    """Returns a remainder of each partition within these slots that the map wants on this node.

    Args:
        number, old: the group whose copy has the records, and the state of that copy.
    """
    layout = state.layout
    assert layout is not None
    wanted, remainders = layout.wanted_slots(number, slots & SlotSet(old.slots)), {}
    index = max(old.applied, 1)  # of several remainders, the highest index wins
    for part in layout.own if wanted else ():
        if part.number <= number or not part.voters or part.slots - wanted:
            continue
        if part.number in state.store.logs or part in layout.continued:
            continue
        own = (layout.logged_slots(part.number) & slots).ranges
        # A majority of these voters has a real copy, or its floor. The lower number keeps the
        # configuration outdated, so only the map can declare that majority lost.
        voters = Configuration(tuple(map(str, part.voters)), (), max(part.configuration - 1, 0))
        remainders[part.number] = replace(
            old,
            slots=own,
            counts=share_counts(old.counts, [own, old.slots])[0],
            is_estimate=True,
            configuration=(0, encode_configuration(voters)),
            applied=index,
            terms=((index, 0),),
            trimmed_terms=(),
        )
    return remainders


def _has_spare_slots(state: NodeState, group: Group, stored: set[str]) -> bool:
    """Whether a copy has slots of other partitions, and no peer needs its records of them.

    Each of these partitions must get an intact remainder on this voter, or be led. Without a
    majority, a led one needs an intact remainder on one of its voters.

    Args:
        stored: the nodes that have fsynced the entry which gives up these slots.
    """
    layout = state.layout
    assert layout is not None
    if group.number not in layout.partitions:
        return False
    left = group.slots - layout.logged_slots(group.number)
    remainders = find_remainders(state, group.number, group.log.state(), left)
    intact = {n for n, it in state.links.items() if n in stored and group.number not in it.damaged}
    spare = []
    for number, part in layout.partitions.items():
        if part.slots & left:
            is_led = any(number in it.led and state.is_alive(n) for n, it in state.links.items())
            is_lost = Quorum.of(Configuration(part.voters), layout.removed).has_lost_majority
            is_kept = number in remainders and state.name in part.voters and not group.is_damaged
            if is_kept or (is_led and (not is_lost or intact.intersection(part.voters))):
                spare.append(layout.logged_slots(number))
    return bool(left) and not left - SlotSet.union(spare)
