"""The sending side of the steady state: appends the tick, commits entries, builds messages."""

from collections.abc import Sequence
from contextlib import suppress
from typing import NamedTuple

from cluster.replication.catch_up import send_probes, send_tails
from cluster.replication.elections import campaign
from cluster.replication.group import Group
from cluster.replication.link import Link
from cluster.replication.messages import Message, Replicate
from cluster.replication.remainders import apply_splits, is_map_too_old, may_shed_early
from cluster.replication.remote import encode_shedding
from cluster.replication.state import NodeState
from cluster.slots import SlotSet
from storage.entry_format import EntryKind, KeyCounts, encode_effects, encode_empty, encode_entry
from storage.errors import StorageError

_FSYNCED_KINDS = (EntryKind.CONFIGURATION, EntryKind.SPLIT)


class Write(NamedTuple):
    """What the commands of a tick changed in one partition."""

    group: Group
    version: int
    """The highest record version in the partition."""
    effects: Sequence[tuple[bytes, bytes]]
    """(key, value) pairs for the storage engine."""
    counts: Sequence[KeyCounts] = ()


def append_tick(state: NodeState, writes: Sequence[Write]) -> StorageError | None:
    """Appends the tick's entries as one record, and queues those created here for followers.

    Returns:
        The reason, if the append failed.
    """
    if not (writes or state.elected):
        state.append_received()
        return None
    created = []
    for group in state.elected:
        entry = encode_empty(group.number, group.term, group.next, group.log.version)
        created.append((group, entry))
    for group, version, effects, counts in writes:
        if group.is_serving:
            entry = encode_effects(group.number, group.term, group.next, version, effects, counts)
            created.append((group, entry))
    logs, entries = state.logs, state.entries
    logs += [group.log for group, _ in created]
    entries += [entry for _, entry in created]
    if not entries:
        return None
    state.logs, state.entries = [], []
    error = state.append(logs, entries)
    if error is not None:
        for group in list(state.elected):
            state.step_down(group, group.term)
        return error
    _pass_on(state, created)
    if state.elected:
        for group in state.elected:
            group.first = group.log.last
            if any(entry[4] in _FSYNCED_KINDS for entry in group.log.waiting):
                require_fsync(state, group)
        elected, state.elected = state.elected, {}
        for group in elected:
            if group.is_source or group.has_lost_majority:
                _shed(state, group)
    return None


def _shed(state: NodeState, group: Group) -> None:
    """Gives up the slots of other groups, before any command runs.

    After a loss, the log may lack a split. Repeating it would create rivals of these groups.
    """
    assert state.layout is not None
    body = encode_shedding(state.layout, group)
    if body is not None and not append_change(state, group, EntryKind.SPLIT, body):
        state.step_down(group, group.term)


def append_change(state: NodeState, group: Group, kind: EntryKind, body: bytes) -> bool:
    """Appends an entry that changes the group itself, after the writes of the tick.

    Returns:
        Whether it was appended. If not, the groups are reviewed again later.
    """
    entry = encode_entry(kind, group.number, group.term, group.next, group.log.version, body)
    if state.append([group.log], [entry]) is not None:
        state.review(state.options.retry_s)
        return False
    _pass_on(state, [(group, entry)])
    if kind in _FSYNCED_KINDS:
        require_fsync(state, group)
    if kind == EntryKind.CONFIGURATION:
        group.configure()
    else:
        group.first = group.log.last
        state.changed[group.number] = None
    return True


def require_fsync(state: NodeState, group: Group) -> None:
    """Commits the running tick only when a majority has fsynced it.

    Otherwise, a power loss of the former voters could undo a change that the new ones rely on.
    """
    group.fsync_tick = state.tick
    state.is_sync_wanted = True
    for link in group.receivers:
        link.is_fsync_wanted = True


def _pass_on(state: NodeState, created: list[tuple[Group, bytes]]) -> None:
    tick = state.tick
    for group, entry in created:
        index = group.next
        group.next = index + 1
        group.ends += (tick, index)
        group.last_tick = tick
        state.uncommitted[group] = None
        for link in group.receivers:
            link.entries.append(entry)
            if group.deferred_tick != tick or link.deferred_until is None:
                link.is_ack_wanted = True


def note_sync(state: NodeState) -> None:
    """Requests the next fsync of the log, and records which ticks are now durable."""
    store, syncing = state.store, state.syncing
    synced, appended = store.synced_offset, store.appended_offset
    is_wanted = state.is_sync_wanted or state.options.is_fsync_always
    if is_wanted or (not syncing and appended > synced):
        received = [(link, link.received) for link in state.links.values()]
        syncing.append((appended, state.tick, received))
        state.is_sync_wanted = False
        if is_wanted and appended > synced:
            store.request_sync()
    while syncing and syncing[0][0] <= synced:
        _, state.fsynced_tick, received = syncing.popleft()
        state.is_acked = True
        for link, tick in received:
            link.fsynced = tick
    for group, offset in list(state.joining.items()) if state.joining else ():
        if offset <= synced:
            del state.joining[group]
            leader = group.follows
            assert leader is not None
            leader.in_sync.append((group.number, group.term))
            state.end_recovery(group)


def apply_commits(state: NodeState) -> None:
    """Applies the committed entries of the groups in which this node is a follower."""
    commits, state.commits = state.commits, {}
    for group, index in commits.items():
        log = group.log
        index = min(index, log.last)
        if index <= log.applied:
            continue
        if log.split_index <= log.applied:
            state.store.apply(log, index)
        elif not _apply_changes(state, group, index):
            state.commits[group] = index
            state.stop_following(group)  # otherwise the waiting entries would have no limit


def _apply_changes(state: NodeState, group: Group, index: int) -> bool:
    """Applies entries that may include splits. Returns False if that must be tried again."""
    log = group.log
    if group.is_different and any(split.at <= index for split in log.waiting_splits()):
        # A split may give up slots, and the journal would mark its parts only afterwards.
        state.hold_drop(group.number)
    elif not is_map_too_old(state, log, index):
        with suppress(StorageError):
            apply_splits(state, log, index)
    if log.slots is not group.slots.ranges:
        _open_children(state, group)
    group.is_split_delayed = log.applied < index
    return not group.is_split_delayed


def _open_children(state: NodeState, group: Group) -> None:
    """Takes part in the groups that a split has made. The old group's leader campaigns first."""
    group.slots = SlotSet(group.log.slots)
    state.changed[group.number] = None
    for link in group.receivers:
        # Followers must learn that the split is committed before the leaders of the new groups
        # probe them.
        link.is_ack_wanted = True
    leader = state.links.get(group.leader or "")
    for child in state.attach_all():
        child.is_damaged = group.is_damaged
        if child.leader is not None:
            continue
        if group.first and child.term == child.log.last_term > 0:
            campaign(state, child, is_hand_over=True)
        elif leader is None or not leader.is_stopping:  # a leader that stops does not campaign
            state.leaderless[child] += state.options.election_timeout_s


def commit(state: NodeState) -> None:
    """Commits and applies the entries that a majority has acknowledged, in the groups led here.

    Counting copies is safe, because the last uncommitted entry is always of this leader's term.
    """
    for group in list(state.uncommitted):
        tick = quorum_tick(state, group)
        if group.fsync_tick:
            if min(tick, group.quorum.reached(state.fsynced_ticks(group))) >= group.fsync_tick:
                group.fsync_tick = 0
            elif may_shed_early(state, group):
                tick = group.fsync_tick  # it stays set, because applying the split may fail
            else:
                tick = min(tick, group.fsync_tick - 1)
        ends = group.ends
        count = 0
        while count < len(ends) and ends[count] <= tick:
            count += 2
        if not count:
            continue
        index, log = ends[count - 1], group.log
        if log.applied >= group.first and log.applied >= group.configuration_index:
            state.store.apply(log, index)
        elif _apply_changes(state, group, index):
            state.changed[group.number] = None
            state.review()
        else:
            continue
        del ends[:count]
        if not ends:
            del state.uncommitted[group]
        for link in group.receivers:
            if not link.committed:
                link.committed_since = state.now
            link.committed[group.number] = index


def quorum_tick(state: NodeState, group: Group) -> int:
    """Returns the newest tick that a majority of the voters has appended."""
    if group.is_joint:
        return group.quorum.reached(state.appended_ticks(group))
    majority = group.majority
    if majority == 2 and not state.options.is_fsync_always:
        newest = 0  # the common case: this node and one of the others
        for link in group.in_sync:
            if link.acked > newest:
                newest = link.acked
        return newest
    ticks = [link.acked for link in group.in_sync]
    ticks.append(state.fsynced_tick if state.options.is_fsync_always else state.tick)
    if len(ticks) < majority:
        return 0
    ticks.sort()
    return ticks[-majority]


def announce_leaderships(state: NodeState) -> None:
    """Sends all peers the leaderships that this node has gained and lost."""
    led = [(group.number, group.term) for group in state.won]
    lost = [(group.number, term) for group, term in state.lost.items()]
    message = state.leaderships(led, lost)
    for link in state.links.values():
        link.messages.append(message)
    state.won, state.lost = {}, {}


def take_messages(state: NodeState, link: Link) -> list[Message]:
    """Returns this tick's messages for a peer; often none."""
    if link.is_probe_due:
        send_probes(state, link)
    if link.tails:
        send_tails(state, link)
    if link.deferred_until is not None and (link.messages or state.now >= link.deferred_until):
        link.is_ack_wanted = True
    options = state.options
    appended = link.fsynced if options.is_fsync_always else link.received
    if (
        link.is_ack_wanted
        or appended > link.reported
        or link.out_of_sync
        or link.in_sync
        or link.reported_fsynced < link.fsync_wanted <= link.fsynced
        or (link.committed and state.now >= link.committed_since + options.commit_delay_s)
        or state.now >= link.sent_at + options.keepalive_s
    ):
        _add_replicate(state, link, appended)
    messages = link.messages
    if messages:
        link.messages = []
        link.sent_at = state.now
    return messages


def _add_replicate(state: NodeState, link: Link, appended: int) -> None:
    if link.deferred_until is not None:
        link.is_ack_wanted, link.deferred_until = True, None
    entries = link.entries
    if entries:
        link.entries = []
        _add_entries(state, link, entries)
    link.messages.append(
        Replicate(
            state.tick if link.is_ack_wanted else 0,
            link.is_fsync_wanted,
            appended,
            link.fsynced,
            link.out_of_sync,
            link.in_sync,
            link.committed,
            b"".join(entries),
        )
    )
    link.reported, link.reported_fsynced = appended, link.fsynced
    link.is_ack_wanted = link.is_fsync_wanted = False
    if link.out_of_sync:
        link.out_of_sync = []
    if link.in_sync:
        link.in_sync = []
    if link.committed:
        link.committed = {}


def _add_entries(state: NodeState, link: Link, entries: list[bytes]) -> None:
    """Moves entries into extra messages until the remaining ones fit into a single message."""
    bytes_max = state.options.message_bytes_max
    left = sum(map(len, entries))
    while left > bytes_max and len(entries) > 1:
        size = count = 0
        while count < len(entries) - 1 and (not count or size + len(entries[count]) <= bytes_max):
            size += len(entries[count])
            count += 1
        part = b"".join(entries[:count])
        del entries[:count]
        left -= size
        link.messages.append(Replicate(0, False, 0, 0, [], [], {}, part))
