"""Timeouts and periodic work. One timer serves all groups of a node."""

from cluster.raft import Role
from cluster.replication.elections import campaign, delay_hand_backs
from cluster.replication.group import Group
from cluster.replication.link import Link
from cluster.replication.messages import TakeOver
from cluster.replication.quorum_waits import QuorumWaits
from cluster.replication.state import NodeState


def run_timers(state: NodeState, waits: QuorumWaits) -> float:
    """Detects silent nodes, starts campaigns and repeats unanswered requests.

    Returns:
        After how many seconds to call it again.
    """
    options = state.options
    if not all(map(state.is_alive, state.heard_at)):
        _leave_silent_nodes(state)
    for group, campaign_at in list(state.leaderless.items()):
        if campaign_at <= state.now:
            campaign(state, group)
    for link in state.links.values():
        link.is_probe_due = bool(link.probes)
    if state.hand_overs:
        _ask_successors(state, waits.groups())
    _hand_back(state)
    if state.hand_overs:
        return options.commit_delay_s
    is_busy = state.leaderless or any(link.probes for link in state.links.values())
    return options.campaign_interval_s / 3 if is_busy else options.keepalive_s


def _leave_silent_nodes(state: NodeState) -> None:
    for group in state.groups.values():
        if group.role is Role.LEADER:
            alive = {name: state.is_alive(name) for name in group.replicas}
            if not group.quorum.reached(alive):
                state.step_down(group, group.term)
        elif group.leader is None or state.is_alive(group.leader):
            continue
        elif not _is_catching_up_slowly(state, group):
            if link := state.links.get(group.leader):
                delay_hand_backs(state, link)
            state.stop_following(group)
            state.lose_leader(group)


def _is_catching_up_slowly(state: NodeState, group: Group) -> bool:
    """Whether a replica that is out of sync is receiving a long message from its leader.

    Leaving the leader would discard that message, and so would each later attempt. A replica in
    sync does leave, so that a majority can replace a leader whose own link is slow.
    """
    link = state.links.get(group.leader or "")
    if link is None or group.follows is not None:
        return False
    return state.now - link.receiving_at < state.options.election_timeout_s


def _ask_successors(state: NodeState, awaited: set[Group]) -> None:
    """Asks successors to campaign.

    It first waits briefly for pending replies, because a change of leader turns them into errors.
    """
    for group, until in list(state.hand_overs.items()):
        successor = group.successor
        if until <= state.now or successor is None or _has_declined(state, group, successor):
            began_at = until - state.options.election_timeout_s
            if successor is not None and until <= state.now and successor.busy_at > began_at:
                # A successor that only has a slow disk is campaigning, and may still win.
                delay_hand_backs(state, successor)
            state.end_hand_over(group)
            group.in_sync_at = state.now  # serve for a while before the next attempt
        elif successor.acked >= group.last_tick and (
            group not in awaited or state.now >= until - state.options.election_timeout_s / 2
        ):
            successor.messages.append(TakeOver(group.number, group.term))


def _has_declined(state: NodeState, group: Group, successor: Link) -> bool:
    """Whether a successor has begun to stop before its campaign.

    One that declines for another reason still obeys a `TakeOver` that is under way.
    """
    if not successor.is_stopping or successor not in group.in_sync:
        return False
    return successor not in _find_willing(state, group, _find_ready(state, group, group.replicas))


def _hand_back(state: NodeState) -> None:
    """Gives leaderships back to the preferred leaders, or away if this node should not lead."""
    options, now = state.options, state.now
    refused_since = state.declining_since if state.refused_since is None else state.refused_since
    is_declining = refused_since is not None and now >= refused_since + options.election_timeout_s
    for group in state.copies.values():
        if len(state.hand_overs) >= options.hand_overs_max and not state.is_resigning:
            return
        if not group.in_sync or not group.is_serving:
            continue
        if is_declining or _is_removed(state, group) or state.is_resigning or group.is_damaged:
            successors = group.replicas
        elif now >= group.in_sync_at + options.hand_back_after_s and group.is_settled:
            successors = group.members[:1]
            preferred = state.links.get(successors[0])
            if preferred is None or now < preferred.hand_back_at:
                continue
            if not preferred.awaits_snapshot.isdisjoint(preferred.probes):
                # The preferred leader still awaits snapshots, which keep its disk busy. An
                # election needs fsyncs on that disk, and requests would wait for them.
                continue
        else:
            continue
        if links := _find_willing(state, group, _find_ready(state, group, successors)):
            hand_over(state, group, _choose_successor(links, now))


def _choose_successor(links: list[Link], now: float) -> Link:
    """Returns the first peer without a delay, or else the one whose last failure is the oldest.

    A peer that runs a long script stays alive and in sync, but does not take over.
    """
    undelayed = [link for link in links if now >= link.hand_back_at]
    return undelayed[0] if undelayed else min(links, key=lambda link: link.too_slow_at)


def _is_removed(state: NodeState, group: Group) -> bool:
    return state.name not in group.replicas and not group.fsync_tick


def _find_ready(state: NodeState, group: Group, names: tuple[str, ...]) -> list[Link]:
    """Returns the links to those of these nodes that are alive and in sync."""
    links = map(state.links.get, names)
    return [link for link in links if link in group.in_sync and state.is_alive(link.peer)]


def _find_willing(state: NodeState, group: Group, links: list[Link]) -> list[Link]:
    """Returns the peers to which this node may hand over the group."""
    intact = [link for link in links if group.number not in link.damaged]
    willing = [link for link in intact if not link.is_declining]
    if _is_removed(state, group):
        return willing or links  # a removed leader must hand over
    if willing or not (state.is_unfit or group.is_damaged):
        return willing
    return [link for link in intact if link.is_last_resort]


def hand_over(state: NodeState, group: Group, successor: Link) -> None:
    """Stops running commands, and lets a replica in sync campaign when it has every entry."""
    group.successor = successor
    state.hand_overs[group] = state.now + state.options.election_timeout_s
    state.changed[group.number] = None
