"""Elections (Raft paper §5.2, §5.4.1), with pre-vote and transfer (Raft thesis §9.6, §3.10)."""

from cluster.identity import NodeId
from cluster.raft import quorum
from cluster.raft.leading import lead
from cluster.raft.messages import TimeoutNow, VoteReply, VoteRequest
from cluster.raft.ready import Role
from cluster.raft.state import GroupState


def campaign(state: GroupState, *, is_transfer: bool = False) -> None:
    """Starts an election, with a pre-vote if that is enabled.

    Leaders, learners, removed nodes and nodes that are installing a snapshot do not campaign.
    """
    if state.role is Role.LEADER:
        return
    if not state.may_campaign:
        state.restart_election_timer()
        return
    if state.options.is_pre_vote and not is_transfer:
        state.become_pre_candidate()
        _ask(state, state.term + 1, is_pre=True, is_transfer=False)
        # A pre-vote saves nothing, so the node's own pre-vote counts immediately.
        count_vote(state, state.node, is_granted=True)
    else:
        _campaign_for_real(state, is_transfer=is_transfer)


def _campaign_for_real(state: GroupState, *, is_transfer: bool) -> None:
    state.become_candidate()
    # The node's own vote counts when it is durable: the core then calls `count_vote`.
    _ask(state, state.term, is_pre=False, is_transfer=is_transfer)


def _ask(state: GroupState, term: int, *, is_pre: bool, is_transfer: bool) -> None:
    for node in state.others():
        if not state.configuration.is_voter(node):
            continue
        request = VoteRequest(
            source=state.node,
            target=node,
            term=term,
            last_index=state.log.last_index,
            last_term=state.log.last_term,
            is_pre=is_pre,
            is_transfer=is_transfer,
        )
        # A pre-vote is not binding, so it may describe entries that are not durable yet.
        if is_pre:
            state.send(request)
        else:
            state.send_after_save(request)


def answer_vote_request(state: GroupState, message: VoteRequest) -> None:
    """Grants or denies a vote. The request has this node's term, unless it is a pre-vote."""
    is_free = (
        state.vote == message.source
        or (state.vote is None and state.leader is None)
        or (message.is_pre and message.term > state.term)
    )
    is_granted = is_free and state.log.is_up_to_date(message.last_index, message.last_term)
    reply = VoteReply(
        source=state.node,
        target=message.source,
        # A granted pre-vote carries the future term, a denied one the current term.
        term=message.term if is_granted else state.term,
        is_granted=is_granted,
        is_pre=message.is_pre,
    )
    if message.is_pre:
        state.send(reply)
        return
    if is_granted:
        state.vote = message.source
        state.restart_election_timer()
    state.send_after_save(reply)


def take_vote_reply(state: GroupState, message: VoteReply) -> None:
    """Counts a vote if it belongs to the current election."""
    expected = Role.PRE_CANDIDATE if message.is_pre else Role.CANDIDATE
    if state.role is expected:
        count_vote(state, message.source, is_granted=message.is_granted)


def count_vote(state: GroupState, node: NodeId, *, is_granted: bool) -> None:
    """Counts the first vote of each node, and changes the role when the election is over."""
    state.votes.setdefault(node, is_granted)
    result = quorum.vote_result(state.configuration, state.votes)
    if result is quorum.VoteResult.LOST:
        state.become_follower(state.term, None)
    elif result is quorum.VoteResult.WON:
        if state.role is Role.PRE_CANDIDATE:
            _campaign_for_real(state, is_transfer=False)
        else:
            lead(state)


def take_timeout_now(state: GroupState, message: TimeoutNow) -> None:
    """Campaigns at the leader's request, without a pre-vote and regardless of leases."""
    del message
    if state.role is Role.FOLLOWER:
        campaign(state, is_transfer=True)
