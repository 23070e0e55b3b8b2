"""Handles `Replicate`: new entries from a peer, and its acknowledgements of this node's ticks."""

from cluster.replication.catch_up import check_entry, take_in_sync, take_out_of_sync
from cluster.replication.link import Link
from cluster.replication.messages import Replicate
from cluster.replication.state import NodeState
from storage.entry_format import HEADER, HEADER_BYTES, EntryKind, check_effects
from storage.errors import CorruptionError

_unpack = HEADER.unpack_from
_CONFIGURATION = int(EntryKind.CONFIGURATION)


def take_replicate(state: NodeState, link: Link, message: Replicate) -> None:
    """Processes a peer's entries and acknowledgements.

    Raises:
        CorruptionError: the entries are malformed.
    """
    if message.appended >= state.tick or message.fsynced >= state.tick:
        raise CorruptionError("", None, "a tick is acknowledged that was never sent")
    # Handle `out_of_sync` first, so that the acknowledgement in the same message does not count
    # for groups that the peer has stopped following.
    for number, term in message.out_of_sync:
        take_out_of_sync(state, link, number, term)
    for number, term in message.in_sync:
        take_in_sync(state, link, number, term)
        state.is_acked = True
    if message.appended > link.acked:
        link.acked = message.appended
        state.is_acked = True
    if message.fsynced > link.acked_fsynced:
        link.acked_fsynced = message.fsynced
        state.is_acked = True
    if message.entries:
        _take_entries(state, link, message.entries)
    if message.committed:
        groups = state.groups
        for number, index in message.committed.items():
            group = groups.get(number)
            if group is not None and group.follows is link:
                state.commits[group] = index
    if message.tick:
        link.received = message.tick
        if message.is_fsync_wanted:
            link.fsync_wanted = message.tick
            state.is_sync_wanted = True


def _take_entries(state: NodeState, link: Link, data: bytes) -> None:
    """Accepts entries for the groups whose leader is the peer on this link.

    An entry must have its group's current term and next index. Otherwise the group stops
    following that leader.
    """
    groups, logs, entries = state.groups, state.logs, state.entries
    offset, size = 0, len(data)
    while offset < size:
        if offset + HEADER_BYTES > size:
            raise CorruptionError("", offset, "the header of a log entry is cut off")
        length, kind, number, term, index, _ = _unpack(data, offset)
        end = offset + length
        if end > size or length < HEADER_BYTES:
            raise CorruptionError("", offset, f"a log entry cannot have {length} bytes here")
        group = groups.get(number)
        if group is not None and group.follows is link:
            if index == group.next and term == group.term:
                entry = data[offset:end]
                if kind:
                    check_entry(entry)
                else:
                    check_effects(entry)
                group.next = index + 1
                logs.append(group.log)
                entries.append(entry)
                if kind == _CONFIGURATION:
                    state.append_received()
                    logs, entries = state.logs, state.entries
                    group.configure()
                    state.review()
            else:
                state.append_received()
                logs, entries = state.logs, state.entries
                state.stop_following(group)
        offset = end
