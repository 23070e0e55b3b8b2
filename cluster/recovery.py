"""Removes nodes that are permanently lost, even if most voters are among them.

With a majority of voters, `AcceptLoss` is an ordinary command. The map first gets the moves that
were not reported (unreported_moves.py). Without a majority, the node that gets the request creates
a *new cluster* from its current map, with itself as the only voter:

1. All other remaining members must answer, have no newer map, have known no leader for
   `leaderless_s`, and not be at this step themselves. The node must have run for `confirm_s`.
2. The node atomically replaces its journal by that of the new cluster.
3. It answers gossip from the old cluster with the new map. Remaining members then replace their
   journals too. A node that was declared lost restarts under a new id.

Older copies of data directories are accepted in the same way. Their nodes stay members of the new
cluster, and follow it when they start.

The new map also gets the splits and moves that only the remaining copies show (later_changes.py).

Changing the voters in place would be unsafe: a majority that returns could continue with the same
cluster id, terms and epochs.
"""

import logging
from collections.abc import Mapping
from functools import partial

from attrs import define, field
from msgspec.structs import replace

from cluster.control_state import ControlState
from cluster.encoding import encode
from cluster.events import Answered, Restart
from cluster.identity import ClusterId, Endpoint, NodeId, new_id
from cluster.journal.records import Record, RecordKind
from cluster.membership.messages import MemberStatus
from cluster.metadata.commands import AcceptLoss, AcceptOldCopy, ReportVoters
from cluster.metadata.group import initial_group
from cluster.metadata.later_changes import describe_later_changes, with_later_changes
from cluster.metadata.loss import describe_loss, partitions_at_risk
from cluster.metadata.partition_changes import report_voters
from cluster.metadata.records import DurableGroup, RecoveredMetadata, compacted
from cluster.metadata.restores import accept_old_copy
from cluster.metadata.start_history import has_diverged
from cluster.metadata.state_machine import apply_command
from cluster.metadata.unreported_moves import (
    describe_unreported_moves,
    find_unreported_moves,
    has_unreported_move,
    is_map_behind,
    nodes_to_ask,
)
from cluster.metadata.values import ClusterMap, Predecessor
from cluster.old_copies import OldCopies
from cluster.reporting import Reporting
from cluster.reports import COPIES_PROTOCOL, CopiesReport, NodeReport
from cluster.requests import (
    RESET_WITH_KEYS,
    AcceptOldCopies,
    Answer,
    Done,
    RequestRefused,
    ShowLoss,
    new_request_id,
)
from cluster.transport.messages import NodeStateReply, NodeStateRequest
from storage.errors import StorageError

_RESEND_S = 0.5
_SEARCH_S = 5.0
_SEARCHED_MAX = 16
#: The `leaderless_ms` of a node that is about to recover. Older builds also wait if they get it.
_RECOVERING_MS = 1
_REMOVED_ALREADY = Done("these nodes have been removed already")
_MEMBERS_CHANGED = "ERR the members have changed meanwhile; try again"
_MAY_BE_CUT_OFF = (
    "Make sure that these nodes are stopped. If they are only cut off, they may still accept "
    "writes, which are then lost. In that case, repair the network instead."
)


@define(eq=False)
class _Survey:
    """A request that waits for the state of the other remaining members."""

    request: ShowLoss | AcceptLoss | AcceptOldCopies
    #: The nodes that the request names and that are not asked.
    lost: tuple[NodeId, ...]
    asked: dict[NodeId, Endpoint]
    expires_at: float
    send_at: float
    replies: dict[NodeId, NodeStateReply] = field(factory=dict)


class Recovery:
    def __init__(self, state: ControlState, old_copies: OldCopies, reporting: Reporting) -> None:
        self._state = state
        self._reporting = reporting
        self._old_copies = old_copies
        self._surveys: dict[int, _Survey] = {}
        #: A received map of a successor cluster. It is kept until its sender confirms it by
        #: answering the `NodeStateRequest` that carries `_token`.
        self._successor: ClusterMap | None = None
        self._token = 0
        #: A confirmed map of another cluster that lacks this node, and the node that confirmed it.
        self._excluding: tuple[ClusterMap, NodeId] | None = None
        #: The last successor that this node has refused with an error in the log.
        self._refused: ClusterId | None = None
        self._search_at = state.now + _SEARCH_S
        self._started_at = state.now

    def deadline(self) -> float | None:
        return min([self._search_at, *[survey.send_at for survey in self._surveys.values()]])

    def on_deadline(self, now: float) -> None:
        if now >= self._search_at:
            self._search_at = now + _SEARCH_S
            self._search_members(now)
        for request_id, survey in list(self._surveys.items()):
            if now >= survey.expires_at or self._is_complete(survey):
                self._conclude(request_id)
            elif now >= survey.send_at:
                survey.send_at = min(now + _RESEND_S, survey.expires_at)
                for node, endpoint in survey.asked.items():
                    if node not in survey.replies:
                        self._state.outbox.send(endpoint, NodeStateRequest(request_id))

    def _search_members(self, now: float) -> None:
        """Contacts absent members, which may be about to recover, or may have done so.

        A member that was down when this node joined would otherwise recover without it.

        Gossip retries only the dead members in its table. It omits those that have stopped
        gracefully, or were unreachable since this node's start or for `dead_retention_s`. If they
        have declared this side lost, they do not contact it either, so it would go on serving.
        Unless `is_deserted()` holds, they get only a heartbeat, because their address may belong
        to an unrelated node by now.
        """
        state = self._state
        if state.map is None:
            return
        is_deserted = state.is_deserted()
        known = state.live_members() if is_deserted else state.swim.members()
        skipped = {member.node for member in known if member.status is not MemberStatus.LEFT}
        absent = [it for node, it in state.map.members.items() if node not in skipped]
        for member in state.rng.sample(absent, min(len(absent), _SEARCHED_MAX)):
            endpoint = state.endpoint_of(member.node) or member.endpoint
            if is_deserted:
                state.swim.contact(endpoint, now)
            else:
                state.swim.announce(endpoint)

    def reset(self, request_id: int) -> None:
        """Declares this node lost if it has no keys. It leaves even if no leader answers."""
        state = self._state
        try:
            refusal = RESET_WITH_KEYS if state.data.has_keys() else ""
        except StorageError as failure:
            refusal = (
                f"ERR this node cannot read its copies, so they may still have keys: {failure}."
                " Try CLUSTER RESET again after the repair; see docs/recovery.md"
            )
        if refusal:
            state.outbox.refuse(request_id, refusal)
            return
        state.resets.append(request_id)
        if state.map is None or len(state.map.members) == 1:
            state.leave_cluster("it was reset")
            return
        state.publish_map()
        command = AcceptLoss((state.own_id,), state.map.epoch)
        # A move that this node has missed is in the log of another voter, whose vote is needed.
        if has_unreported_move(state.map, state.own_id, state.data.report()):
            self._begin_survey(request_id, command, command.nodes)
        else:
            self._propose_reset(request_id, command)

    def request(self, request_id: int, request: ShowLoss | AcceptLoss) -> None:
        state, current = self._state, self._state.map
        assert current is not None
        lost = tuple(node for node in request.nodes if node not in current.removed)
        # Voters that were reset leave the map first, and may take the log's majority with them.
        if not lost and set(request.nodes).isdisjoint(state.log.status.voters):
            state.outbox.answer(request_id, _REMOVED_ALREADY)
        elif error := self._check_lost(lost, current):
            state.outbox.refuse(request_id, error)
        else:
            self._begin_survey(request_id, request, lost)

    def accept_old_copies(self, request_id: int, request: AcceptOldCopies) -> None:
        state, nodes = self._state, request.nodes
        assert state.map is not None
        live = [member.node for member in state.live_members() if member.node in nodes]
        if strangers := [node for node in nodes if node not in state.map.members]:
            state.outbox.refuse(request_id, f"ERR {strangers[0]} is not a member of this cluster")
        elif not live:
            self._begin_survey(request_id, request, nodes)
        elif len(nodes) == 1:
            self._old_copies.accept(request_id, AcceptOldCopy(nodes[0]))
        else:
            text = f"ERR {live[0]} is alive. If it has just stopped, try again in a moment"
            state.outbox.refuse(request_id, text)

    def _begin_survey(
        self,
        request_id: int,
        request: ShowLoss | AcceptLoss | AcceptOldCopies,
        lost: tuple[NodeId, ...],
    ) -> None:
        state = self._state
        assert state.map is not None
        asked = {
            node: state.endpoint_of(node) or member.endpoint
            for node, member in state.map.members.items()
            if node not in lost and node != state.own_id
        }
        expires_at = state.now + state.options.survey_timeout_s
        self._surveys[request_id] = _Survey(request, lost, asked, expires_at, state.now)
        self._reporting.collect()

    def leaderless_ms(self) -> int | None:
        """Returns the value for a `NodeStateReply`, which stops a second recovery at the asker.

        Of two nodes that survey each other, at least one replies during its own survey. So they
        cannot both create a cluster.
        """
        leaderless_ms = self._state.log.leaderless_ms(self._state.now)
        is_recovering = any(not isinstance(it.request, ShowLoss) for it in self._surveys.values())
        return _RECOVERING_MS if is_recovering and leaderless_ms != 0 else leaderless_ms

    def on_node_state(self, node: NodeId, start: int, reply: NodeStateReply) -> None:
        state, survey = self._state, self._surveys.get(reply.token)
        # A node that has joined another cluster has a start that this one never records.
        is_valid = reply.cluster != state.bootstrap.cluster or state.is_known(node, start)
        if self._successor is not None and reply.token == self._token:
            successor, self._successor = self._successor, None
            if reply.cluster == successor.cluster:
                self._follow(successor, node)
        elif survey is not None and node in survey.asked and is_valid:
            survey.replies[node] = reply
            if self._is_complete(survey):
                self._conclude(reply.token)

    def _is_complete(self, survey: _Survey) -> bool:
        return len(survey.replies) == len(survey.asked) and self._reporting.deadline() is None

    def on_recovered(self, node: NodeId, successor: ClusterMap) -> None:
        """Asks the sender at its known address, or a member, to confirm the new cluster."""
        state, current = self._state, self._state.map
        if any(successor.flaws()):
            state.outbox.count_invalid(node, "map", state.now)
            return
        if current is None or successor.cluster == current.cluster:
            return
        if self._refuse_if_diverged(current, successor):
            return
        is_trusted = node in current.members or state.is_deserted()
        if node not in successor.members or not is_trusted:
            state.outbox.count_invalid(node, "stranger", state.now)
            return
        self._successor, self._token = successor, new_request_id(state.rng)
        endpoint = state.endpoint_of(node) or successor.members[node].endpoint
        shared = sorted((successor.members.keys() & current.members.keys()) - {state.own_id})
        if shared and node not in current.members and not _continues(successor, current):
            # Only a member of both can confirm a rival recovery. Its address may have changed.
            endpoint = successor.members[state.rng.choice(shared)].endpoint
        state.outbox.send(endpoint, NodeStateRequest(self._token))

    def leave_if_lost(self) -> None:
        """Leaves the cluster if a recovery has replaced it.

        A restarted node first waits for the newest map of its own cluster, which may have removed
        the other side meanwhile. It serves nothing until then.
        """
        state = self._state
        if self._excluding is not None and state.map is not None and not state.is_unverified:
            (successor, sender), self._excluding = self._excluding, None
            if _is_superseded(state.map, successor, state.own_id, sender):
                state.leave_cluster("it was declared lost (meridian-ctl recover)")

    def _conclude_reset(self, request_id: int, survey: _Survey) -> None:
        state, reports, command = self._state, self._reporting.reports, survey.request
        assert isinstance(command, AcceptLoss)

        def on_answer(answer: Answer) -> None:
            if isinstance(answer, Done):
                self._propose_reset(request_id, command)
            else:
                self._finish_reset(request_id, answer)

        if state.map is None or _check_reports(state.map, survey.lost, reports):
            # The node stays in the map as a dead member, so the partition is not replaced.
            self._finish_reset(request_id, Done())
        else:
            state.propose_own(find_unreported_moves(state.map, survey.lost, reports), on_answer)

    def _propose_reset(self, request_id: int, command: AcceptLoss) -> None:
        self._state.callbacks[request_id] = partial(self._finish_reset, request_id)
        self._state.propose(request_id, command)

    def _finish_reset(self, request_id: int, answer: Answer) -> None:
        state = self._state
        if state.data.key_count():
            answer = RequestRefused(RESET_WITH_KEYS)
        if state.is_ended or isinstance(answer, Done) or answer.is_unknown:
            state.leave_cluster("it was reset")
        else:
            state.resets.remove(request_id)
            state.publish_map()
            state.outbox.answer(request_id, answer)

    def _check_lost(self, lost: tuple[NodeId, ...], current: ClusterMap) -> str:
        live = {member.node: member.status for member in self._state.live_members()}
        if self._state.own_id in lost:
            return "ERR this node is not lost; send the command to a node that remains"
        for node in lost:
            if node not in current.members:
                return (
                    f"ERR {node} is not a member in this node's map. If it joined later and is "
                    "lost, leave it out"
                )
            if live.get(node) is MemberStatus.SUSPECTED:
                return f"ERR {node} is suspected, but not declared dead yet. Try again in a minute"
            if node in live:
                return (
                    f"ERR {node} is alive. Only a dead node can be declared lost; "
                    "meridian-ctl decommission removes a live one without loss"
                )
        return ""

    def _conclude(self, request_id: int) -> None:
        state, current, survey = self._state, self._state.map, self._surveys.pop(request_id)
        if request_id in state.resets:
            self._conclude_reset(request_id, survey)
            return
        if current is None or not current.members.keys() >= set(survey.lost):
            state.outbox.refuse(request_id, _MEMBERS_CHANGED)
            return
        replies = [reply for reply in survey.replies.values() if reply.cluster == current.cluster]
        if error := _check_busy(survey.lost, state.busy_members(), replies):
            state.outbox.refuse(request_id, error)
            return
        leaderless_ms = [reply.leaderless_ms for reply in replies]
        leaderless_ms.append(state.log.leaderless_ms(state.now))
        has_leader = 0 in leaderless_ms
        reports, later, moves = self._reporting.reports, [], ReportVoters(())
        is_removal = not isinstance(survey.request, AcceptOldCopies)
        if not has_leader:
            if error := self._check_remaining(survey, current, leaderless_ms):
                state.outbox.refuse(request_id, error)
                return
            recovered = with_later_changes(current, survey.lost if is_removal else (), reports)
            current, later = recovered, describe_later_changes(current, recovered, reports)
        elif is_removal:
            if error := _check_reports(current, survey.lost, reports):
                state.outbox.refuse(request_id, error)
                return
            moves = find_unreported_moves(current, survey.lost, reports)
            later = describe_unreported_moves(moves)
        if has_leader and not survey.lost:
            state.outbox.answer(request_id, _REMOVED_ALREADY)
        elif isinstance(survey.request, AcceptOldCopies):
            if has_leader:
                self._propose_old_copies(request_id, survey.lost)
            else:
                self._continue_with_old_copies(request_id, survey.lost, current)
        elif isinstance(survey.request, ShowLoss):
            moved = report_voters(current, moves)
            text = _describe(survey.lost, moved, reports, later, has_leader=has_leader)
            state.outbox.answer(request_id, Done(text, current.epoch))
        elif any(
            partition.epoch > survey.request.at_epoch
            for partition in partitions_at_risk(current, survey.lost)
        ):
            text = "ERR a partition that may lose writes has changed: look again at the loss"
            state.outbox.refuse(request_id, text)
        elif has_leader:
            self._propose_loss(request_id, replace(survey.request, nodes=survey.lost), moves)
        else:
            self._continue_without(request_id, replace(survey.request, nodes=survey.lost), current)

    def _check_remaining(
        self, survey: _Survey, current: ClusterMap, leaderless_ms: list[int | None]
    ) -> str:
        """Returns an error if this node must not create a successor cluster now."""
        if current.members.keys() - {*survey.asked, *survey.lost, self._state.own_id}:
            return _MEMBERS_CHANGED
        for node, endpoint in sorted(survey.asked.items()):
            reply = survey.replies.get(node)
            if reply is None:
                return (
                    f"ERR {node} at {endpoint} does not answer. Without a majority of voters, all "
                    "remaining members must take part: start it, or name it too"
                )
            if reply.cluster != current.cluster:
                return (
                    f"ERR {node} at {endpoint} has left this cluster. If another node has "
                    "recovered the cluster, this one follows soon; otherwise declare it lost too"
                )
            if reply.epoch > current.epoch:
                return f"ERR {node} has a newer map, which this node is fetching; try again"
            if reply.leaderless_ms == _RECOVERING_MS:
                return f"ERR {node} was asked to recover, too; try again, on one node only"
        for other in self._state.live_members():
            is_known = other.node in current.members or other.node in current.removed
            if other.cluster == current.cluster and not is_known:
                return (
                    f"ERR {other.node} at {other.endpoint} has joined after this node's map was "
                    "made. Try again in a moment, when this node has fetched its map"
                )
        shortest_ms = min((each for each in leaderless_ms if each is not None), default=None)
        if shortest_ms is not None and shortest_ms < 1000 * self._state.options.leaderless_s:
            return (
                f"ERR the metadata log has had no leader for only {shortest_ms / 1000:.0f} s and "
                "may elect one; try again in a moment"
            )
        # Only voters count the time without a leader, and none of them may remain.
        if self._state.now < self._started_at + self._state.options.confirm_s:
            return (
                "ERR this node has just started, and does not know yet which members are alive; "
                "try again in a moment"
            )
        for node in sorted({*survey.asked, self._state.own_id}):
            if not _lists_copies(self._reporting.reports.get(node), current):
                return f"ERR {node} has not reported its copies yet; try again in a moment"
        return ""

    def _propose_loss(self, request_id: int, command: AcceptLoss, moves: ReportVoters) -> None:
        def on_answer(answer: Answer) -> None:
            if isinstance(answer, Done):
                self._state.propose(request_id, command)
            else:
                self._state.outbox.answer(request_id, answer)

        if moves.reports:
            self._state.propose_own(moves, on_answer)
        else:
            self._state.propose(request_id, command)

    def _propose_old_copies(self, request_id: int, nodes: tuple[NodeId, ...]) -> None:
        def on_answer(answer: Answer) -> None:
            if isinstance(answer, Done) and nodes[1:]:
                self._propose_old_copies(request_id, nodes[1:])
            else:
                self._state.outbox.answer(request_id, answer)

        self._state.propose_own(AcceptOldCopy(nodes[0]), on_answer)

    def _continue_with_old_copies(
        self, request_id: int, nodes: tuple[NodeId, ...], current: ClusterMap
    ) -> None:
        changed = replace(current, epoch=current.epoch + 1)
        for node in nodes:
            changed = accept_old_copy(changed, AcceptOldCopy(node))
        self._create_successor(request_id, current, changed, "with the older copies")

    def _continue_without(self, request_id: int, command: AcceptLoss, current: ClusterMap) -> None:
        state = self._state
        changed = replace(current, epoch=current.epoch + 1)
        if command.nodes:
            changed, result = apply_command(current, request_id, command)
            if not result.is_applied:
                state.outbox.refuse(request_id, f"ERR {result.text}")
                return
        self._create_successor(request_id, current, changed, "without the lost nodes")

    def _create_successor(
        self, request_id: int, current: ClusterMap, changed: ClusterMap, how: str
    ) -> None:
        state = self._state
        cluster = ClusterId(new_id(state.rng))
        # An accepted copy must not vote in the old log. In the new one it has forgotten no votes,
        # and no other voter could end its exclusion.
        own = replace(changed.members[state.own_id], is_set_back=False)
        successor = replace(
            changed,
            members={**changed.members, own.node: own},
            cluster=cluster,
            continues=(*current.continues, Predecessor(current.cluster, current.epoch)),
            # New epochs invalidate commands that were prepared for the old cluster.
            partitions={n: replace(p, epoch=changed.epoch) for n, p in changed.partitions.items()},
            results=(),
        )
        done = Done(f"the cluster continues as {cluster}, {how}", changed.epoch)
        group = initial_group(cluster, (state.own_id,), successor)
        self._switch_to(successor, group, Answered(request_id, done))

    def _refuse_if_diverged(self, current: ClusterMap, successor: ClusterMap) -> bool:
        """Returns whether this node's logs may contradict those of the cluster that lists it."""
        state = self._state
        if state.own_id not in successor.members or not _continues(successor, current):
            return False
        # The only voter of a cluster records its start before any other node can answer.
        if not has_diverged(current, successor, ignored=state.generation.nonce):
            return False
        self._log_refusal(
            successor,
            f"This node does not follow cluster {successor.cluster}, which was recovered from "
            f"another history of cluster {current.cluster}. The two clusters may have "
            'different writes. See "Diverged histories" in docs/cluster.md',
        )
        return True

    def _log_refusal(self, successor: ClusterMap, text: str) -> None:
        if self._refused != successor.cluster:
            self._refused = successor.cluster
            self._state.outbox.log(logging.ERROR, text)

    def _follow(self, successor: ClusterMap, sender: NodeId) -> None:
        state, current = self._state, self._state.map
        if current is None or self._refuse_if_diverged(current, successor):
            return
        epoch = {each.cluster: each.epoch for each in successor.continues}.get(current.cluster)
        if state.own_id not in successor.members:
            self._excluding = successor, sender
        elif epoch is not None:
            if current.epoch <= epoch:
                self._switch_to(successor, None)
                return
            self._log_refusal(
                successor,
                f"Cluster {successor.cluster} was recovered from epoch {epoch} of this cluster, "
                f"which has reached epoch {current.epoch}. This node does not follow it",
            )

    def _switch_to(
        self, successor: ClusterMap, group: DurableGroup | None, *answers: Answered
    ) -> None:
        """Restarts the control plane in the new cluster. The node keeps its id and its keys."""
        state = self._state
        assert state.map is not None
        lost = ", ".join(sorted(state.map.members.keys() & set(successor.removed))) or "a majority"
        text = f"Continuing in cluster {successor.cluster}, which was recovered without {lost}"
        state.outbox.log(logging.WARNING, text)
        records = (
            Record(RecordKind.CLUSTER_JOINED, encode(successor.cluster)),
            *compacted(RecoveredMetadata(successor, group, state.log.past_votes())),
            *self._old_copies.records(),
            *state.groups.records(),
        )
        state.restart(Restart(records, is_same_node=True, answers=answers))


def _check_busy(
    lost: tuple[NodeId, ...], known: tuple[NodeId, ...], replies: list[NodeStateReply]
) -> str:
    """Returns an error if this node or another one reports a lost node as busy."""
    busy = set(known).union(*[reply.busy for reply in replies]).intersection(lost)
    if not busy:
        return ""
    return (
        f"ERR {min(busy)} is running, but busy with a long script or command. Send it SCRIPT KILL "
        "or FUNCTION KILL, or stop it"
    )


def _check_reports(
    current: ClusterMap, lost: tuple[NodeId, ...], reports: Mapping[NodeId, NodeReport]
) -> str:
    """Returns an error if this node could overlook a move that was not reported."""
    for node, report in sorted(reports.items()):
        if is_map_behind(current, report):
            return f"ERR {node} has a newer map, which this node is fetching; try again"
    for node in nodes_to_ask(current, lost):
        if not _lists_copies(reports.get(node), current):
            return (
                f"ERR {node} at {current.members[node].endpoint} has not reported its copies. A "
                "partition that loses its majority may have moved there. If the node is running, "
                "try again in a moment. Otherwise start it, or name it too"
            )
    return ""


def _lists_copies(report: NodeReport | None, current: ClusterMap) -> bool:
    """A node lists its copies only after it has opened them, which a start delays."""
    if report is None:
        return False
    return (
        isinstance(report, CopiesReport) or not report.copies or current.protocol < COPIES_PROTOCOL
    )


def _describe(
    lost: tuple[NodeId, ...],
    current: ClusterMap,
    reports: Mapping[NodeId, NodeReport],
    warnings: list[str],
    *,
    has_leader: bool,
) -> str:
    lines = [f"{node} at {current.members[node].endpoint} will be removed." for node in lost]
    lines += describe_loss(current, lost, reports, warnings)
    if not has_leader:
        lines.append(
            "Most voters of the metadata log are lost. A new cluster continues with the "
            "remaining members and their keys."
        )
    lines.append(_MAY_BE_CUT_OFF)
    lines.append("A removed node cannot return, even if its disk is recovered.")
    return "\n".join(lines)


def _continues(successor: ClusterMap, current: ClusterMap) -> bool:
    return any(each.cluster == current.cluster for each in successor.continues)


def _is_superseded(
    current: ClusterMap, successor: ClusterMap, own: NodeId, sender: NodeId
) -> bool:
    """Returns whether `successor`, which lacks this node, replaces this node's cluster.

    It does if it was recovered from this cluster. But if this cluster has removed members since
    then, it may have declared the other side lost, too. Only a member is believed in that case.

    It also does if this cluster is an abandoned recovery: its creator crashed before a member had
    followed, and the members went on without it. Both maps list those members, so `sender` must be
    one of them to show which cluster they are in.
    """
    if _continues(successor, current):
        has_removed_none = successor.removed[: len(current.removed)] == current.removed
        return has_removed_none or sender in current.members
    left = current.members.keys() - {own, *successor.removed}
    return sender in left and left <= successor.members.keys()
