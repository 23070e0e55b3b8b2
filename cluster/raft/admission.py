"""Rejects messages that no correct member could have sent.

The decoder checks types and bounds. `flaw_of` compares a message with the receiver's state. It
finds, for example, a second leader of a term, or an acknowledgement of entries that the leader
does not have. Such a message is dropped before it changes anything, so no sender can make an
assertion of the core fail.

The caller must check that the sender belongs to the cluster. The group cannot do that, because the
log of a lagging member may not name its leader yet.
"""

import sys
from collections.abc import Sequence
from itertools import pairwise
from typing import Final

from cluster.raft.entries import Entry
from cluster.raft.log import RaftLog
from cluster.raft.messages import (
    AppendReply,
    AppendRequest,
    Heartbeat,
    HeartbeatReply,
    Message,
    SnapshotRequest,
    TimeoutNow,
    VoteReply,
    VoteRequest,
)
from cluster.raft.ready import Role
from cluster.raft.state import GroupState

#: The largest increase of the term by one message: more than a century of elections. Without a
#: limit, one forged message could use up all terms.
TERM_STEP_MAX: Final = 1 << 32
#: The leader lacks a committed entry. Raft rules that out unless members have lost durable state.
OTHER_HISTORY: Final = "history"


def flaw_of(state: GroupState, message: Message) -> str:
    """Returns why a message is invalid, as a label for a counter; empty if it is valid."""
    if message.target != state.node or message.source == state.node:
        return "addressee"
    # A new member with an empty log accepts any term.
    if state.term and message.term > state.term + TERM_STEP_MAX:
        return "term"
    if isinstance(message, VoteRequest):
        return "" if message.last_term < message.term else "term"
    if isinstance(message, VoteReply):
        is_ahead = message.term > state.term and message.is_granted and not message.is_pre
        return "term" if is_ahead else ""
    if isinstance(message, AppendReply | HeartbeatReply):
        return _flaw_of_answer(state, message)
    return _flaw_of_leader(state, message)


def flaw_of_entries(entries: Sequence[Entry], index: int, term: int) -> str:
    """Checks entries that should follow the entry (`index`, `term`)."""
    for before, entry in pairwise((Entry(index, term), *entries)):
        if entry.index != before.index + 1 or entry.term < before.term or not entry.term:
            return "entries"
        if entry.configuration is not None and not entry.configuration.voters:
            return "configuration"
    return ""


def _flaw_of_answer(state: GroupState, message: AppendReply | HeartbeatReply) -> str:
    """Checks that a reply refers to entries that this leader has."""
    if state.role is not Role.LEADER or message.term != state.term:
        return ""
    if isinstance(message, AppendReply) and message.index > state.log.last_index:
        return "index"
    return ""


def _flaw_of_leader(
    state: GroupState, message: AppendRequest | Heartbeat | SnapshotRequest | TimeoutNow
) -> str:
    is_other = state.role is Role.LEADER or state.leader not in (None, message.source)
    if message.term == state.term and is_other:
        return "leader"
    if message.term < state.term:
        return ""  # from a former leader, which is sent the new term
    if isinstance(message, TimeoutNow):
        # Leadership is only transferred to a member that already follows the leader.
        is_follower = message.term == state.term and state.leader == message.source
        return "" if is_follower else "leader"
    if isinstance(message, Heartbeat):
        # The commit index of a heartbeat never exceeds the follower's match index.
        return "" if message.commit <= state.log.last_index else "index"
    if isinstance(message, SnapshotRequest):
        snapshot = message.snapshot
        if not snapshot.index or not 0 < snapshot.term <= message.term:
            return "index"
        if not snapshot.configuration.voters:
            return "configuration"
        return _flaw_of_history(state.log, snapshot.index, snapshot.term)
    last_term = message.entries[-1].term if message.entries else message.previous_term
    if last_term > message.term:
        return "entries"
    index, term, entries = message.previous_index, message.previous_term, message.entries
    flaw = flaw_of_entries(entries, index, term)
    return flaw or _flaw_of_history(state.log, index, term, entries)


def _flaw_of_history(log: RaftLog, index: int, term: int, entries: Sequence[Entry] = ()) -> str:
    """Compares the leader's entry (`index`, `term`) and those after it with the committed ones.

    Members that were restored from older copies can use a term again, so the contents count too.
    """
    if index <= log.commit and log.term_at(index) not in (None, term):
        return OTHER_HISTORY
    shared = [entry for entry in entries if log.first_index <= entry.index <= log.commit]
    if shared and list(log.entries(shared[0].index, sys.maxsize)[: len(shared)]) != shared:
        return OTHER_HISTORY
    return ""
