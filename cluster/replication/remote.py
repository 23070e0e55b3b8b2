"""Copies in other datacenters: freezes them for a failover, and reports their state.

A remote copy is a learner that is never promoted while its datacenter is not the home. So the
steady state has no code for it. cluster/metadata/failover.py explains the steps of a failover.
"""

from collections.abc import Iterator

from msgspec.structs import asdict

from cluster.identity import NodeId
from cluster.raft import Role
from cluster.replication.copies import is_abandoned
from cluster.replication.group import Group
from cluster.replication.layout import Layout
from cluster.replication.link import Link
from cluster.replication.state import NodeState
from cluster.reports import (
    COPIES_PROTOCOL,
    DISK_PROTOCOL,
    FAILED_SNAPSHOTS,
    CopiesReport,
    CopyReport,
    DiskReport,
    NodeReport,
    RemoteReport,
)
from cluster.slots import SlotSet
from storage.group_state import SplitPart, encode_split

#: Limit for the unacknowledged ticks per link whose times are kept.
_MARKS_MAX = 256


def freeze(state: NodeState, layout: Layout) -> None:
    """Stops all changes to the logs of orphans, and asks for an fsync of what they have."""
    if not layout.orphans:
        return
    state.append_received()
    for group in state.groups.values():
        if group.target.is_frozen:
            state.step_down(group, group.term)
            state.commits.pop(group, None)
    state.frozen_offset, state.is_sync_wanted = state.store.appended_offset, True


def extend_report(state: NodeState, report: NodeReport, trouble: str | None = None) -> NodeReport:
    """Adds the state of the copies to a report, and what is wrong with the disk."""
    current = None if state.layout is None else state.layout.map
    if current is None or not (current.copies or current.protocol >= COPIES_PROTOCOL):
        return report
    extended = CopiesReport(
        report.copies,
        report.partitions,
        report.commands_per_s,
        epoch=current.epoch,
        is_frozen=_is_frozen(state),
        held=tuple(_report_copies(state)),
        remote=tuple(_report_remote(state)),
    )
    if not trouble and state.now < state.declines_until:
        trouble = FAILED_SNAPSHOTS
    if trouble and current.protocol >= DISK_PROTOCOL:
        return DiskReport(**asdict(extended), trouble=trouble)
    return extended


def _is_frozen(state: NodeState) -> bool:
    """Whether the map has orphans, and not even a power loss can change their copies here.

    Starts the fsync that this needs.
    """
    if state.layout is None or not state.layout.orphans:
        return False
    if any(_awaits_split(state, state.layout, group) for group in state.copies.values()):
        return False
    store = state.store
    if store.synced_offset < max(state.frozen_offset, store.reshaped_offset):
        store.request_sync()
        return False
    return not (state.dropping or any(state.groups[n].target.is_frozen for n in state.installing))


def _awaits_split(state: NodeState, layout: Layout, group: Group) -> bool:
    """Whether a group that does not fail over may still make a copy of an orphan here.

    A failover would take the orphan out of the group's log, and discard the rest. But the group
    may need that log to elect a leader, and it may be the last one.
    """
    if group.target.is_frozen or is_abandoned(state, group):
        return False
    if group.leader is not None and group in state.needing and not group.can_catch_up:
        return False  # a snapshot will replace the log, but only after the failover
    parts = [SlotSet(p.slots) for split in group.log.waiting_splits() for p in split.parts[1:]]
    return any(slots & layout.partitions[n].slots for slots in parts for n in layout.orphans)


def _report_copies(state: NodeState) -> Iterator[CopyReport]:
    """Yields the copies on this node as they will be when their waiting entries are applied."""
    for number, group in state.copies.items():
        log, slots = group.log, group.slots
        copy = number, log.last_term, log.last, group.configuration.number, group.is_damaged
        for term, index, parts in log.waiting_splits():
            slots = SlotSet(parts[0].slots)
            for part in parts[1:]:
                yield CopyReport(SlotSet(part.slots), part.group, term, index, *copy[3:], number)
        yield CopyReport(slots, *copy)


def encode_shedding(layout: Layout, group: Group) -> bytes | None:
    """Returns a split that gives up the slots which continue elsewhere; None if there are none.

    The copy from which a group continues may have missed a split whose new group has a copy.
    """
    slots = group.slots
    for _, _, parts in group.log.waiting_splits():
        slots = SlotSet(parts[0].slots)
    kept = slots & layout.logged_slots(group.number)
    return None if kept == slots else encode_split([SplitPart(group.number, kept.ranges)])


def mark_ticks(state: NodeState, layout: Layout) -> None:
    """Asks the nodes of other datacenters to acknowledge this tick, to measure their lag."""
    for peer in layout.remote_nodes:
        link = state.links.get(peer)
        if link is None:
            continue
        marks = link.marks
        while marks and marks[0][0] <= link.acked:
            marks.popleft()
        is_due = not marks or state.now >= marks[-1][1] + state.options.keepalive_s
        if is_due and len(marks) < _MARKS_MAX:
            marks.append((state.tick, state.now))
            link.is_ack_wanted = True


def _report_remote(state: NodeState) -> Iterator[RemoteReport]:
    """Yields the remote copies and other learners that are in sync with the groups led here."""
    for number, group in state.copies.items():
        if group.role is Role.LEADER:
            for link in dict.fromkeys(group.remote_in_sync + group.learners_in_sync):
                if state.is_alive(link.peer):
                    yield RemoteReport(number, NodeId(link.peer), _lag_ms(state, link))


def _lag_ms(state: NodeState, link: Link) -> int:
    since = next((time for tick, time in link.marks if tick > link.acked), state.now)
    return max(0, round(1000 * (state.now - since)))
