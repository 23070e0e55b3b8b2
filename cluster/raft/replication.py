"""Sends entries, heartbeats and snapshots to one follower."""

from cluster.errors import LogCompactedError
from cluster.identity import NodeId
from cluster.raft.messages import AppendRequest, Heartbeat, SnapshotRequest
from cluster.raft.progress import Progress, ProgressState
from cluster.raft.state import GroupState


def send_append(
    state: GroupState, node: NodeId, *, is_empty_allowed: bool, is_repeated: bool = False
) -> bool:
    """Sends the next entries, if flow control allows; returns whether a message was sent.

    An empty message is sent to announce a new commit index, or if the caller wants to detect lost
    messages. A repeated probe has no entries, because the first one may be queued on a slow link.
    """
    progress = state.progress[node]
    if progress.is_paused:
        return False
    log = state.log
    previous = progress.next - 1
    previous_term = log.term_at(previous)
    if previous_term is None:
        return send_snapshot(state, node)
    try:
        entries = tuple(log.entries(progress.next, state.options.append_bytes_max))
    except LogCompactedError:
        return send_snapshot(state, node)
    if not (entries or is_empty_allowed or progress.sent_commit < log.commit):
        return False
    state.send(
        AppendRequest(
            source=state.node,
            target=node,
            term=state.term,
            previous_index=previous,
            previous_term=previous_term,
            entries=() if is_repeated else entries,
            commit=log.commit,
        )
    )
    progress.record_sent(len(entries), sum(entry.size_bytes for entry in entries), log.commit)
    return True


def send_snapshot(state: GroupState, node: NodeId) -> bool:
    """Sends the newest snapshot, unless the member was silent since the last quorum check."""
    progress = state.progress[node]
    if not progress.is_recently_active:
        return False
    snapshot = state.log.stable_snapshot()
    assert snapshot.index > progress.match, (snapshot, progress.match)
    progress.become_snapshot(snapshot.index, state.now)
    state.send(
        SnapshotRequest(
            source=state.node,
            target=node,
            term=state.term,
            snapshot=snapshot,
        )
    )
    return True


def send_heartbeat(state: GroupState, node: NodeId) -> None:
    commit = min(state.progress[node].match, state.log.commit)
    state.send(
        Heartbeat(
            source=state.node,
            target=node,
            term=state.term,
            commit=commit,
        )
    )


def send_pending(state: GroupState, node: NodeId) -> bool:
    """Sends as many messages as flow control allows; returns whether there were any."""
    is_sent = False
    while send_append(state, node, is_empty_allowed=False):
        is_sent = True
    return is_sent


def resume(state: GroupState, node: NodeId) -> None:
    """Resumes replication after a heartbeat reply."""
    progress: Progress = state.progress[node]
    if progress.state is ProgressState.SNAPSHOT:
        if state.now - progress.snapshot_sent_at < state.options.snapshot_timeout_s:
            return
        progress.fail_snapshot()
    is_repeated = progress.is_probe_sent
    progress.resume()
    if progress.match < state.log.last_index or progress.state is ProgressState.PROBE:
        # Even an empty message is useful: its reply shows whether earlier ones were lost.
        send_append(state, node, is_empty_allowed=True, is_repeated=is_repeated)
