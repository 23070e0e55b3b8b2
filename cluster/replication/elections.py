"""Elections (sections 5.2 and 5.4 of the Raft paper; pre-votes as in section 9.6 of the thesis).

Differences from `cluster.raft`: failure detection is per node instead of per group, a vote says
whether the voter is recovering (it may have lost acknowledged entries), and no entries are sent
here.
"""

from cluster.raft import Role
from cluster.replication.configuration import Configuration, Quorum
from cluster.replication.group import Group
from cluster.replication.link import Link
from cluster.replication.messages import (
    LaterTerm,
    Leaderships,
    Message,
    Probe,
    Release,
    TakeOver,
    Vote,
    VoteRequest,
)
from cluster.replication.remainders import has_later_records
from cluster.replication.state import NodeState
from cluster.slots import SLOT_COUNT
from storage.errors import CorruptionError

_TERMS_SKIPPED_MIN = 1 << 14
#: Terms have 31 bits, and a larger one makes the manifest unreadable. A group skips terms in each
#: election until it has changed its voters, so the jumps end here, after 16,000 or more.
_JUMPS_END = 1 << 30
#: How many election timeouts a node waits for the fsync of its own vote.
_SAVE_TIMEOUTS = 10
_DOUBLINGS_MAX = 3
_HAND_BACK_DELAY_MAX_S = 160.0
#: A failure counts as a repeated one for this long after the previous delay has ended.
_PROBATION_S = 60.0


def campaign(state: NodeState, group: Group, *, is_hand_over: bool = False) -> None:
    """Starts an election. A leadership transfer skips the pre-vote."""
    group.voted_at = None
    if not _may_campaign(state, group):
        state.leaderless.pop(group, None)
        return
    if is_hand_over:
        _stand(state, group, is_hand_over=True)
        return
    options = state.options
    if group.role is Role.CANDIDATE:
        group.unanswered_campaigns += 1
    delay = options.campaign_interval_s * (2 + len(group.replicas) * state.random.random())
    if group.unanswered_campaigns:
        # On a slow network, a node that has given way would begin again before the other one's
        # vote request arrives, and they would split the votes each time.
        delay += options.election_timeout_s
    state.leaderless[group] = state.now + delay
    group.role, group.votes = Role.PRE_CANDIDATE, {}
    _ask(state, group, group.term + 1, is_pre_vote=True)
    _count(state, group, state.name, group.is_recovering)


def _may_campaign(state: NodeState, group: Group) -> bool:
    log = group.log
    if not group.has_copy or group.number in state.installing or state.is_resigning:
        return False
    if group.target.is_frozen:
        return False
    if group.is_void:
        # After a restore, all logs may be from before the failover. All members must vote,
        # and one with a later log refuses.
        is_restored = group.has_restored_voter and group.target.has_lost_majority
        return group.is_source or (is_restored and state.name in group.members)
    if group.end > (log.last_term, log.last):
        return False
    # A removed voter may be the only node that has the entry which removes it. If the others were
    # restored, that can even be a committed entry.
    is_needed = group.configuration_index > log.applied or group.quorum.has_lost_majority
    if group.has_restored_voter:
        # All members must vote after the loss of a majority, so any of them can block the others.
        members = group.members if group.target.has_lost_majority else ()
        is_needed |= state.name in group.target.reported + members
    return is_needed or state.name in group.replicas


def _stand(state: NodeState, group: Group, *, is_hand_over: bool) -> None:
    state.step_down(group, _next_term(state, group))
    _wait_for_votes(state, group)
    group.role, group.vote = Role.CANDIDATE, state.name
    _ask(state, group, group.term, is_hand_over=is_hand_over)
    vote = Vote(group.number, group.term, False, group.is_recovering)
    state.send_after_save(None, vote)


def _next_term(state: NodeState, group: Group) -> int:
    """Returns the term of a campaign.

    A lost majority may have had terms that no remaining voter knows. A former voter may still have
    entries of such a term, and would take new ones with the same term and index for equal. So the
    group skips many terms. The number is random, because it may have missed an earlier jump, too.
    """
    distant = (group.log.last_term or _inherited_term(state, group)) + _TERMS_SKIPPED_MIN
    if group.has_lost_majority and group.term < distant < _JUMPS_END:
        return distant + state.random.randrange(3 * _TERMS_SKIPPED_MIN)
    return group.term + 1


def _inherited_term(state: NodeState, group: Group) -> int:
    """Returns this node's highest term in the groups that a group was split from.

    A remainder has term 0, but the real copies have continued the terms of these groups.
    """
    assert state.layout is not None
    partitions, term = state.layout.partitions, 0
    part = partitions.get(group.number)
    while part is not None and part.parent is not None and part.parent < part.number:
        if known := state.groups.get(part.parent) or state.records.get(part.parent):
            term = max(term, known.term)
        part = partitions.get(part.parent)
    return term


def _wait_for_votes(state: NodeState, group: Group) -> None:
    """Notes that this node has voted, and postpones its next campaign until `_restart_wait`."""
    group.voted_at = state.now
    state.leaderless[group] = state.now + _SAVE_TIMEOUTS * state.options.election_timeout_s


def _ask(
    state: NodeState,
    group: Group,
    term: int,
    *,
    is_pre_vote: bool = False,
    is_hand_over: bool = False,
    only: Link | None = None,
) -> None:
    log = group.log
    reported = group.target.reported if group.has_restored_voter else ()
    for name in dict.fromkeys(group.members + reported):
        link = state.links.get(name)
        if link is None or only not in (None, link):
            continue
        request = VoteRequest(
            group.number,
            term,
            log.last,
            log.last_term,
            is_pre_vote,
            is_hand_over,
            configuration=group.newest_configuration,
            set_backs=state.set_backs_of(name),
            is_void=group.is_void,
        )
        if is_pre_vote:
            link.messages.append(request)
        else:
            state.send_after_save(link, request)


def ask_again(state: NodeState, link: Link) -> None:
    """Continues the campaigns whose requests this new link has missed."""
    for group in state.leaderless:
        if group.role is Role.CANDIDATE and link.peer not in group.votes:
            _ask(state, group, group.term, only=link)
        elif group.role is Role.PRE_CANDIDATE and link.peer in group.replicas:
            state.lose_leader(group)  # campaign again, the preferred leader first
            state.timers_at = state.now


def take_vote_request(state: NodeState, link: Link, request: VoteRequest) -> None:
    """Grants the vote if allowed. A refusal is silent, unless the request has an old term."""
    group = state.find(request.group)
    if group is None:
        return
    state.append_received()
    if group.is_settled and link.peer not in group.members:
        state.drop_link(group, link)
        link.messages.append(Release(group.number, group.term))
        return
    is_longer = (request.last_term, request.last) > group.end
    if request.is_pre_vote and group.voted_at is not None and not is_longer:
        # The election may still wait for fsyncs. An answer would let the peer begin the next one,
        # and on slow disks none would ever end.
        return
    if request.term < group.term or (request.is_pre_vote and request.term == group.term):
        link.messages.append(LaterTerm(group.number, group.term))
        return
    if _has_missed_change(state, group, request):
        return
    if not request.is_hand_over and _has_leader(state, group):
        return
    is_granted = (request.last_term, request.last) >= group.end
    if request.last_term == 0 < request.last and has_later_records(state, group, request.last):
        is_granted = False  # the candidate has a remainder, and this node will get a better copy
    if request.is_void and not group.is_void and group.log.last_term:
        is_granted = False  # the former home may have had higher terms than the failover
    if request.is_hand_over and not is_granted:
        # The successor has campaigned so late that the leader had resumed writing.
        delay_hand_backs(state, link)
    if request.is_pre_vote:
        if is_granted:
            if group.role is Role.PRE_CANDIDATE and _outranks(state, group, link.peer, request):
                # Two campaigns at the same time would split the votes.
                group.role = Role.FOLLOWER
            vote = Vote(group.number, request.term, True, _is_marked(group, request))
            link.messages.append(vote)
        return
    if request.term > group.term:
        state.step_down(group, request.term)
    if is_granted and group.leader is None and group.vote in (None, link.peer):
        group.role, group.vote = Role.FOLLOWER, link.peer
        state.save(group)
        vote = Vote(group.number, group.term, False, _is_marked(group, request))
        state.send_after_save(link, vote)
        _wait_for_votes(state, group)


def delay_hand_backs(state: NodeState, link: Link) -> None:
    """Delays hand-backs to a connected peer that has failed to take over or to lead.

    Its disk or link is probably slow. Each attempt stops writes for seconds, so the delay grows.
    """
    link.too_slow_at = state.now
    if state.now >= link.hand_back_at:
        is_repeated = state.now < link.hand_back_at + _PROBATION_S
        delay_s = link.hand_back_delay_s if is_repeated else 0
        link.hand_back_delay_s = min(
            2 * max(delay_s, state.options.hand_back_after_s), _HAND_BACK_DELAY_MAX_S
        )
        link.hand_back_at = state.now + link.hand_back_delay_s


def may_follow(state: NodeState, group: Group, probe: Probe) -> bool:
    """Whether this node may accept a leader now. If not, one of the two must get a newer map.

    After the loss of a majority, a leader's log can have a skipped term and still list former
    voters. A follower with that log and an old map would campaign among them, and win by its term.
    """
    if probe.term >= _TERMS_SKIPPED_MIN and group.newest_configuration < probe.reported:
        return False
    return not _has_missed_change(state, group, probe)


def _has_missed_change(state: NodeState, group: Group, message: VoteRequest | Probe) -> bool:
    """Whether the sender lacks the configuration in this node's map, or this node's restore.

    Terms, logs and floors normally stop a sender that counts former voters, or whose term has
    ended. A restored node has forgotten them, and floors are ignored after the loss of a majority.
    """
    if message.configuration is None:
        return False
    is_outdated = message.configuration < group.target.configuration
    return is_outdated or message.set_backs < state.set_backs_of(state.name)


def take_missed_change(state: NodeState, group: Group) -> None:
    """Acts on a new map with a restored voter, or with a configuration that the log lacks.

    A leader or candidate steps down. Its messages would now pass `_has_missed_change`, although
    its votes are from before the change. A follower makes its leader probe again.
    """
    state.append_received()
    if group.role is Role.FOLLOWER:
        state.stop_following(group)
    else:
        state.step_down(group, group.term)


def take_restores(state: NodeState, restored: set[str]) -> None:
    """Acts on a new map in which older copies of these nodes were accepted.

    Learners count too: an unreported move may have made them voters, and ended this leader's term.
    `restored` can include this node: if no member answers, it starts with its older copy's map.
    """
    is_own = state.name in restored
    for group in state.groups.values():
        if group.has_copy and (is_own or not restored.isdisjoint(group.members)):
            take_missed_change(state, group)
            if group.target.reported:
                state.reports.pop(group.number, None)  # it would be sent as if made under this map
        if is_own:
            group.is_recovering = True
            state.save(group)


def _is_marked(group: Group, request: VoteRequest) -> bool:
    """Whether this node's vote counts only together with the votes of all other voters.

    After the loss of a majority, a former voter's floor no longer excludes logs that lack the
    move: it is ignored, or they skip terms. The mark stops most such candidates of earlier builds,
    which `_has_missed_change` cannot recognize.
    """
    target = group.target
    has_left = bool(target.reported) and group.name not in target.reported + target.wanted
    is_below_floor = (request.last_term, request.last) < group.floor
    # The skip may have begun below this node's term, so half the distance counts.
    has_skipped = request.last_term >= group.end[0] + _TERMS_SKIPPED_MIN // 2
    return group.is_recovering or (has_left and (is_below_floor or has_skipped))


def _outranks(state: NodeState, group: Group, name: str, request: VoteRequest) -> bool:
    """Whether another candidate has a longer log, or precedes this node in `replicas`."""
    log, replicas = group.log, group.replicas
    if (request.last_term, request.last) != (log.last_term, log.last) or name not in replicas:
        return True
    return state.name not in replicas or replicas.index(name) < replicas.index(state.name)


def _has_leader(state: NodeState, group: Group) -> bool:
    """Whether an election would disturb a leader that is alive."""
    return group.leader is not None and state.is_alive(group.leader)


def take_vote(state: NodeState, voter: str, vote: Vote) -> None:
    """Counts a vote for this node. Its own vote comes here as well, after it was saved."""
    group = state.groups.get(vote.group)
    if group is None:
        return
    if vote.is_pre_vote:
        if group.role is Role.PRE_CANDIDATE and vote.term == group.term + 1:
            _count(state, group, voter, vote.is_recovering)
    elif group.role is Role.CANDIDATE and vote.term == group.term:
        _count(state, group, voter, vote.is_recovering)


def _count(state: NodeState, group: Group, voter: str, is_recovering: bool) -> None:
    group.votes[voter] = is_recovering
    if not has_won(group) or _may_be_abandoned(state, group):
        return
    if group.role is Role.PRE_CANDIDATE:
        _stand(state, group, is_hand_over=False)
    else:
        _lead(state, group)


def has_won(group: Group) -> bool:
    """Whether the votes are enough.

    A committed entry is on a majority. Recovering voters may have lost it, so they do not count,
    unless all voters vote: then the longest log wins. Both sets of a joint configuration must
    agree. After the loss of a majority, the learners must agree, too: they may have entries that
    the remaining voters lack, including their own promotion.
    """
    votes, target = group.votes, group.target
    if group.has_lost_majority and not votes.keys() >= set(group.members):
        return False
    # An older copy of a directory may have lost the entries that added the map's voters. Or it has
    # lost entries after an unreported move, of which one of the map's voters has the last copy.
    is_unsure = group.is_outdated or group.has_restored_voter
    reported = set(target.reported) - target.removed if is_unsure else ()
    sets = group.quorum.sets
    if group.is_outdated and reported:
        # After a recovery, a log can have a new term and still list former voters. Their floors
        # are from earlier terms, so they would elect it beside the leader of the map's voters.
        sets += Quorum.of(Configuration(target.reported), target.removed).sets
    for voters, majority in sets:
        unmarked = sum([not votes.get(name, True) for name in voters])
        if unmarked < majority and not votes.keys() >= {*voters, *reported}:
            return False
    return True


def _may_be_abandoned(state: NodeState, group: Group) -> bool:
    """Whether this node would lead alone in a recovered cluster that no member may have joined.

    The other members could then recover without this node, and its writes would be lost. Only
    nodes of the same cluster have links.
    """
    if state.links or state.layout is None or not group.quorum.has_lost_majority:
        return False
    return bool(state.layout.map.continues) and len(state.layout.map.members) > 1


def _lead(state: NodeState, group: Group) -> None:
    """Becomes leader. Commands run once the first entry of this term is committed."""
    group.role, group.leader, group.votes = Role.LEADER, state.name, {}
    group.is_released, group.voted_at, group.unanswered_campaigns = False, None, 0
    state.set_contradicted(group, False)
    state.end_recovery(group)
    state.leaderless.pop(group, None)
    state.elected[group] = None
    state.won[group] = None
    state.learn_leader(group.number, group.term, state.name)
    for name in group.members:
        link = state.links.get(name)
        if link is not None:
            link.probed_at.pop(group.number, None)
            link.start_probe(group.number)


def take_later_term(state: NodeState, message: LaterTerm) -> None:
    """Steps down and adopts the later term."""
    group = state.groups.get(message.group)
    if group is not None and message.term > group.term:
        state.append_received()
        state.step_down(group, message.term)


def take_take_over(state: NodeState, link: Link, message: TakeOver) -> None:
    """Campaigns at once, because the leader is transferring its leadership."""
    group = state.groups.get(message.group)
    if group is None or group.term != message.term or group.leader != link.peer:
        return
    state.append_received()
    campaign(state, group, is_hand_over=True)


def take_release(state: NodeState, link: Link, message: Release) -> None:
    """Stops following after this node's removal. The copy is dropped when the map agrees."""
    group = state.groups.get(message.group)
    if group is None or group.leader not in (None, link.peer):
        return
    state.append_received()
    if group.log.last_term <= message.term and not group.is_released:
        state.step_down(group, message.term)
        group.is_released = True


def take_leaderships(state: NodeState, link: Link, message: Leaderships) -> None:
    """Elects new leaders for the groups that the peer no longer leads."""
    led, lost = dict(message.led), dict(message.lost)
    if max(len(led), len(lost)) > SLOT_COUNT:
        raise CorruptionError("", None, "a node cannot lead so many partitions")
    link.is_declining, link.is_refusing = message.is_declining, message.is_refusing
    link.is_short, link.is_last_resort = message.is_short, message.is_last_resort
    link.led.difference_update(lost)
    link.led.update(led)
    for number, term in message.led:
        state.learn_leader(number, term, link.peer)
        if state.leaders[number] != (term, link.peer):
            # After the loss of a majority, nodes outside the group may be the only ones that know
            # the group's last term.
            link.messages.append(LaterTerm(number, max(state.leaders[number][0], term + 1)))
    for number, term in message.lost:
        state.learn_leader(number, term, None)
    for group in state.groups.values():
        if group.role is Role.LEADER and led.get(group.number, 0) > group.term:
            # This node got no vote request for that term, because it was no longer a voter.
            state.step_down(group, led[group.number])
        if group.leader != link.peer:
            continue
        is_lost = lost.get(group.number) == group.term
        if is_lost or (message.is_complete and led.get(group.number, 0) < group.term):
            state.append_received()
            state.stop_following(group)
            state.lose_leader(group)


def send_withheld(state: NodeState, messages: list[tuple[Link | None, Message]]) -> None:
    """Sends the messages whose journal records are now durable."""
    for link, message in messages:
        if isinstance(message, Vote):
            _restart_wait(state, message)
        if link is not None:
            link.messages.append(message)
        elif isinstance(message, Vote):
            take_vote(state, state.name, message)


def _restart_wait(state: NodeState, vote: Vote) -> None:
    """Starts the election timeout when this node's vote is durable.

    The other voters need an fsync too. So the time of this one is added, and a candidate waits
    longer after each timeout.
    """
    group = state.groups.get(vote.group)
    if group is None or group.term != vote.term or group.voted_at is None:
        return
    doublings = group.unanswered_campaigns if group.role is Role.CANDIDATE else 0
    timeout_s = state.options.election_timeout_s
    saves_s = min(2 * (state.now - group.voted_at), _SAVE_TIMEOUTS * timeout_s)
    wait_s = timeout_s * 2 ** min(doublings, _DOUBLINGS_MAX) * (1 + state.random.random())
    state.leaderless[group] = state.now + saves_s + wait_s
