"""Creates and drops the copies of partitions on this node, and installs snapshots.

No two copies on a node share a slot. A node that gives up a log first saves the log's last term
and index (`Group.floor`), so it never votes for a candidate that lacks an entry which this node
has acknowledged.
"""

from __future__ import annotations

import zlib
from itertools import takewhile

import attrs
from msgspec.structs import replace

from cluster.replication.configuration import (
    Configuration,
    decode_configuration,
    encode_configuration,
)
from cluster.replication.group import Group
from cluster.replication.layout import Layout
from cluster.replication.messages import Damaged
from cluster.replication.state import NodeState
from cluster.slots import SlotSet
from storage.entry_format import EntryKind, KeyCounts
from storage.errors import CorruptionError, StorageError
from storage.group_log import GroupLog
from storage.group_state import GroupState, share_counts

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
        for number, save in list(state.dropping.items()):
            if save <= state.saved_number:
                state.store.drop(state.store.logs[number])
                del state.dropping[number]
                state.wake_background()
        states = _first_states(state, layout, adopted)
        former = [log for log in state.store.logs.values() if log.cluster != layout.cluster]
        if any(log.may_have_keys for log in former):
            inherited = _inherited_states(state, former, states)
            if not inherited:
                return  # the node has no storage role; its keys must not be deleted
            states |= inherited
        if states or former:
            state.store.create(states, former)
            state.attach_all()
    except StorageError:
        state.review(state.options.retry_s)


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


def _inherited_states(
    state: NodeState, former: list[GroupLog], states: dict[int, GroupState]
) -> dict[int, GroupState]:
    """Returns the states of new partitions that take over keys from this node's former cluster.

    A node that still has keys cannot join another cluster. It can only form a new one alone. Each
    new partition then takes over the stored keys of its slots.
    """
    inherited = {}
    for log in former:
        # These entries may have been acknowledged, and no leader will ever commit them.
        waiting = list(takewhile(lambda entry: entry[4] != EntryKind.SPLIT, log.waiting))
        state.store.apply(log, log.applied + len(waiting))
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


def drop_copies(state: NodeState, layout: Layout) -> None:
    """Gives up the copies that neither the map nor their group needs."""
    for number, group in state.groups.items():
        target = group.target
        listed = target.wanted + target.reported + target.remote
        is_unlisted = bool(target.reported) and state.name not in listed and not target.is_frozen
        if is_unlisted and group.leader not in (None, state.name) and group.probed_by is None:
            state.lose_leader(group)  # its `Release` may have been lost with the connection
        if not group.has_copy or number in state.installing:
            continue
        # If the log has a newer configuration than the map, this node may still be a voter. It
        # then keeps the copy until the leader sends `Release`.
        is_known = group.is_released or group.configuration.number <= target.configuration
        if layout.is_given_up(number) or (is_unlisted and is_known and group.leader is None):
            state.step_down(group, group.term)
            save_floor(state, group)
            group.use_log(GroupLog(number), has_copy=False)
            del state.copies[number]
            state.dropping[number] = state.save_number + 1
            state.changed[number] = None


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
    """Returns the groups that need a snapshot. Those in which this node votes come first."""
    groups = sorted(state.needing, key=lambda group: state.name not in group.target.reported)
    return [Need(group, group.term, group.leader) for group in groups if group.leader is not None]


def is_needed(state: NodeState, need: Need) -> bool:
    """Whether the group still waits for this leader. It may have caught up from the log."""
    return need.group in state.needing and need.group.term == need.term


def has_room(state: NodeState, need: Need) -> bool:
    """Whether a snapshot can be installed without overlapping another local copy.

    An overlapping copy may have a pending split, which then creates the needed copy.
    """
    partition = state.layout.partitions.get(need.group.number) if state.layout else None
    return partition is not None and not state.is_occupied(partition.number, partition.slots)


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


def begin_install(state: NodeState, need: Need, snapshot: GroupState) -> int | None:
    """Stops using a group's log until `end_install`.

    Returns:
        The number of the save that must be finished before the store installs the snapshot. None
        if the snapshot must be discarded.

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
    if group.has_copy and slots & group.slots != slots:
        return None  # the copy has applied a split meanwhile
    if not is_needed(state, need) or state.is_occupied(group.number, slots):
        return None
    state.append_received()
    is_log_kept = keeps_log(group, snapshot)
    if is_log_kept and (snapshot.applied > group.log.applied or slots != group.slots):
        return None  # the snapshot has arrived before the commit index
    state.stop_following(group)  # a damaged copy was still following
    state.installing[group.number] = slots
    if is_log_kept:
        state.commits.pop(group, None)
        return state.saved_number
    save_floor(state, group)
    return state.save_number + 1


def keeps_log(group: Group, snapshot: GroupState) -> bool:
    """Whether a snapshot replaces only a copy's records. Call it right after `begin_install`.

    A damaged copy acknowledges entries while it receives the snapshot. If it gave them up, the
    leader might have their only copy.
    """
    return group.has_copy and group.can_catch_up and snapshot.applied <= group.log.last


def end_install(state: NodeState, group: Group) -> None:
    """Resumes with the installed snapshot, or with the old copy after a failure."""
    del state.installing[group.number]
    log = state.store.logs.get(group.number)
    if log is not None:
        state.attach(group, log)
    state.review()
