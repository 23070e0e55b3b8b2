"""Creates and drops the copies of partitions on this node.

No two copies on a node share a slot. A node that gives up a log first saves the log's last term
and index (`Group.floor`), so it never votes for a candidate that lacks an entry which this node
has acknowledged.
"""

import zlib

import attrs
from msgspec.structs import replace

from cluster.metadata.values import MapPartition
from cluster.replication.configuration import Configuration, encode_configuration
from cluster.replication.group import Group
from cluster.replication.layout import Layout
from cluster.replication.messages import Damaged
from cluster.replication.remainders import apply_splits, find_remainders, needs_remainder
from cluster.replication.state import NodeState
from cluster.slots import SlotSet
from storage.entry_format import KeyCounts
from storage.errors import StorageError
from storage.group_log import GroupLog
from storage.group_state import GroupState, Slots, share_counts

#: New partitions get keyspace ids in [2^30, 1.5 * 2^30). Single nodes use small ids.
_FIRST_KEYSPACE = 1 << 30


@attrs.frozen
class Adopted:
    """Database 0 of a node that had keys before it formed a cluster."""

    counts: KeyCounts
    version: int
    """The highest version of its records."""


@attrs.frozen
class Need:
    """A group needs a snapshot from the leader of a term."""

    group: Group
    term: int
    leader: str


def create_copies(state: NodeState, layout: Layout, adopted: Adopted | None) -> None:
    """Removes dropped copies from the store, and creates the first copies of new partitions."""
    try:
        kept = _take_over_slots(state, layout) | state.held_drops
        for number, save in list(state.dropping.items()):
            if save <= state.saved_number and number not in kept:
                _drop(state, state.store.logs[number])
        states = _first_states(state, layout, adopted)
        former = _find_former(state, layout)
        if any(log.expects_keys for log in former):
            _apply_former(state, former)
            former = _find_former(state, layout)
            inherited = _inherited_states(state, former, states)
            if not inherited:
                return  # the node has no storage role; its keys must not be deleted
            states |= inherited
        if states or former:
            state.store.create(states, former)
            state.attach_all()
    except StorageError:
        state.review(state.options.retry_s)


def slots_after_splits(log: GroupLog) -> list[SlotSet]:
    """Returns the slots of a copy, divided by the splits that are not applied yet."""
    pieces = [SlotSet(log.slots)]
    for split in log.waiting_splits():
        parts = [SlotSet(part.slots) for part in split.parts]
        pieces[:1] = [*parts, pieces[0] - SlotSet.union(parts)]
    return [piece for piece in pieces if piece]


def _drop(state: NodeState, log: GroupLog) -> None:
    if remainders := find_remainders(state, log.group, log.state(), SlotSet(log.slots)):
        state.store.create(remainders, [log])
        state.attach_all()
    else:
        state.store.drop(log)
    del state.dropping[log.group]
    state.wake_background()


def find_heirs(state: NodeState) -> list[MapPartition]:
    """Returns the partitions that a failover continues here, and that have no copy yet."""
    continued = state.layout.continued if state.layout else ()
    return [partition for partition in continued if partition.number not in state.store.logs]


def _take_over_slots(state: NodeState, layout: Layout) -> set[int]:
    """Turns copies that have missed a split into the partitions that a failover made of them.

    Such a copy's group continues from a longer log, which no longer has these slots. A copy whose
    group continues here applies its splits as a leader instead.

    Returns:
        The groups whose copies are still needed, because one of them waits for a safety copy.
    """
    heirs, store = find_heirs(state), state.store
    if not heirs:
        return set()
    slots, continued = SlotSet.union(p.slots for p in heirs), {p.number for p in layout.continued}
    old = [
        log for n, log in store.logs.items() if n not in continued and slots & SlotSet(log.slots)
    ]
    for log in old:
        if log.group in state.copies and state.copies[log.group].needs_safety_copy:
            state.hold_drop(log.group)
    if any(log.group in state.held_drops for log in old):
        return {log.group for log in old}
    slots &= SlotSet.union(SlotSet(log.slots) for log in old)
    damaged = SlotSet.union(group.slots for group in state.copies.values() if group.is_damaged)
    for log in old:
        apply_splits(state, log, log.last)  # WAIT may have confirmed these entries
    old = [log for log in store.logs.values() if log in old or slots & SlotSet(log.slots)]
    states = {
        heir.number: GroupState(
            cluster=layout.cluster,
            slots=heir.slots.ranges,
            counts=share_counts(log.counts, [heir.slots.ranges, log.slots])[0],
            is_estimate=True,
            configuration=(0, encode_configuration(Configuration((state.name,)))),
            version=log.version,
        )
        for heir in heirs
        for log in old
        if not heir.slots - SlotSet(log.slots)
    }
    if states:
        taken = SlotSet.union(SlotSet(new.slots) for new in states.values())
        for log in old:
            states |= find_remainders(state, log.group, log.state(), SlotSet(log.slots) - taken)
        store.create(states, old)
        for log in old:
            state.dropping.pop(log.group, None)
            if log.group in state.copies:
                detach(state, state.copies[log.group])
        for group in state.attach_all():
            group.is_damaged = bool(group.slots & damaged)
    return set()


def _first_states(
    state: NodeState, layout: Layout, adopted: Adopted | None
) -> dict[int, GroupState]:
    slots: dict[Group, SlotSet] = {}
    for partition in layout.own:
        group = state.groups[partition.number]
        if group.has_copy or group.floor != (0, 0) or group.number in state.installing:
            continue
        is_first = partition.parent is None and partition.configuration == 0
        if is_first and state.name in partition.voters:
            first_slots = layout.first_slots(partition)
            if not state.is_occupied(group.number, first_slots):
                slots[group] = first_slots
    shares: dict[Group, KeyCounts] = {}
    version = 0
    if adopted is not None and slots and not _has_had_copies(state, layout):
        alone = [group for group in slots if len(group.target.reported) == 1]
        counts = share_counts(adopted.counts, [slots[group].ranges for group in alone])
        shares, version = dict(zip(alone, counts, strict=True)), adopted.version
    return {
        group.number: GroupState(
            cluster=layout.cluster,
            slots=own.ranges,
            counts=shares.get(group) or KeyCounts(_first_keyspace(layout, group), 0, 0),
            is_estimate=group in shares,
            configuration=(0, encode_configuration(Configuration(group.target.reported))),
            version=version,
        )
        for group, own in slots.items()
    }


def _find_former(state: NodeState, layout: Layout) -> list[GroupLog]:
    return [log for log in state.store.logs.values() if log.cluster != layout.cluster]


def _apply_former(state: NodeState, former: list[GroupLog]) -> None:
    """Applies all entries: they may have been acknowledged, and no leader will commit them.

    Slots that a split gives to no group get a copy with an unused number, so their keys stay.
    """
    store = state.store
    named = [part.group for log in former for it in log.waiting_splits() for part in it.parts]
    for log in former:
        for split in log.waiting_splits():
            store.apply(log, split.at - 1)
            if left := SlotSet(log.slots) - SlotSet.union(SlotSet(p.slots) for p in split.parts):
                counts = share_counts(log.counts, [left.ranges, log.slots])[0]
                kept = replace(log.state(), slots=left.ranges, counts=counts, is_estimate=True)
                store.shed(log, {max(*store.logs, *named) + 1: kept})
        store.apply(log, log.last)


def _inherited_states(
    state: NodeState, former: list[GroupLog], states: dict[int, GroupState]
) -> dict[int, GroupState]:
    """Returns the states of new partitions that take over keys from this node's former cluster.

    A node that still has keys cannot join another cluster. It can only form a new one alone. Each
    new partition then takes over the stored keys of its slots.
    """
    inherited = {}
    for log in former:
        heirs = {
            number: new
            for number, new in states.items()
            if state.groups[number].target.reported == (state.name,)
            and any(first <= new.slots[0][0] <= last for first, last in log.slots)
        }
        shares = share_counts(log.counts, [new.slots for new in heirs.values()])
        for (number, new), counts in zip(heirs.items(), shares, strict=True):
            inherited[number] = replace(new, counts=counts, is_estimate=True, version=log.version)
    return inherited


def _has_had_copies(state: NodeState, layout: Layout) -> bool:
    floors = [group.floor for group in state.groups.values()]
    floors += [r.floor for r in state.records.values() if r.cluster == layout.cluster]
    return bool(state.copies) or any(floor != (0, 0) for floor in floors)


def _first_keyspace(layout: Layout, group: Group) -> int:
    """Returns an id that differs from those of earlier partitions with the same slots."""
    name = f"{layout.cluster}/{group.number}".encode()
    return _FIRST_KEYSPACE + zlib.crc32(name) % (_FIRST_KEYSPACE // 2)


def note_starts(state: NodeState, layout: Layout) -> None:
    """Updates `Group.starts` of the copies whose logs a leader has compared with its own."""
    for group in state.copies.values():
        if group.leader is not None and not _is_unlisted(state, group):
            voters = group.quorum.voters
            starts = tuple([layout.starts[name] for name in voters if name in layout.starts])
            if starts != group.starts:
                group.starts = starts
                state.save(group)


def mark_missed_moves(state: NodeState, layout: Layout, before: Layout | None) -> None:
    """Asks for a safety copy if a partition has moved away unseen, and a voter has restarted.

    That voter may run on an older copy of its directory. No leader will probe this node, so it
    cannot find out whether it has the last copy of acknowledged writes.
    """
    for group in state.copies.values():
        if not _is_unlisted(state, group) or state.name not in group.configuration.voters:
            continue
        known = before or state.records.get(group.number)
        if known is not None and layout.restores not in (0, known.restores):
            group.starts = ()  # `save_moved_partitions` has just saved this copy
        elif state.has_missed_restart(group):
            state.set_contradicted(group, True)


def drop_copies(state: NodeState, layout: Layout) -> None:
    """Gives up the copies that neither the map nor their group needs.

    A copy that has missed a split stays until snapshots replace it (installs.py), or until one
    of its parts needs a remainder.
    """
    for number, group in state.groups.items():
        is_led = group.leader not in (None, state.name)
        if is_led and group.probed_by is None and _is_unlisted(state, group):
            state.lose_leader(group)  # its `Release` may have been lost with the connection
        if not group.has_copy or number in state.installing:
            continue
        if layout.is_given_up(number) or _is_replaceable(state, layout, group):
            if group.needs_safety_copy:
                state.hold_drop(number)
            detach(state, group)
            state.dropping[number] = state.save_number + 1


def _is_replaceable(state: NodeState, layout: Layout, group: Group) -> bool:
    if not is_abandoned(state, group):
        return False
    wanted = layout.wanted_slots(group.number, group.slots)
    return not wanted or needs_remainder(state, wanted)


def _is_unlisted(state: NodeState, group: Group) -> bool:
    target = group.target
    listed = target.wanted + target.reported + target.remote + target.cancelled
    return bool(target.reported) and state.name not in listed and not target.is_frozen


def is_abandoned(state: NodeState, group: Group) -> bool:
    """Whether this node has left a group."""
    # If the log has a newer configuration than the map, this node may still be a voter. It then
    # keeps the copy until the leader sends `Release`.
    is_known = group.is_released or group.configuration.number <= group.target.configuration
    return group.leader is None and is_known and _is_unlisted(state, group)


def detach(state: NodeState, group: Group) -> None:
    """Stops using a copy. The caller removes it from the store."""
    state.step_down(group, group.term)
    save_floor(state, group)
    group.use_log(GroupLog(group.number), has_copy=False)
    del state.copies[group.number]
    state.changed[group.number] = None


def save_floor(state: NodeState, group: Group) -> None:
    group.floor = max(group.floor, group.end)
    state.commits.pop(group, None)
    state.save(group)


def repair_copies(state: NodeState) -> None:
    """Asks for snapshots of damaged copies, and declines leadership of their groups."""
    damaged = [group for group in state.copies.values() if group.is_damaged]
    for group in damaged:
        if group.leader not in (None, state.name):
            state.needing[group] = None
            state.wake_background()
    numbers = frozenset([group.number for group in damaged])
    if numbers != state.damaged:
        state.damaged = numbers
        for link in state.links.values():
            link.messages.append(Damaged(numbers))


def find_needs(state: NodeState) -> list[Need]:
    """Returns the groups that need a snapshot. Those in which this node votes come first.

    The order of slots keeps the parts of a split together, so few snapshots wait for others.
    """
    partitions = state.layout.partitions if state.layout else {}

    def rank(group: Group) -> tuple[bool, Slots]:
        slots = partitions[group.number].slots.ranges if group.number in partitions else ()
        return state.name not in group.target.reported, slots

    groups = sorted(state.needing, key=rank)
    return [Need(group, group.term, group.leader) for group in groups if group.leader is not None]


def may_send(state: NodeState, peer: str, number: int, term: int) -> bool:
    """Whether this node leads a group in a term, and the peer should have a copy."""
    group = state.copies.get(number)
    if group is None or group.is_damaged:
        return False
    return group.first > 0 and group.term == term and peer in group.members


def snapshot_index_min(state: NodeState, peer: str, group: Group) -> int:
    """Returns the index that a snapshot for this peer must reach.

    A damaged copy takes the later entries from its own log, which may not go back further. Any
    other copy must reach the terms that a probe lists, or it would need a snapshot again.
    """
    link, log = state.links.get(peer), group.log
    if link is not None and group.number in link.damaged:
        return log.applied
    return min(log.terms(state.options.probe_terms_max)[0][0], log.applied)
