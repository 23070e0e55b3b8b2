"""Going on without nodes that are lost for good, also when most voters are among them.

While the metadata log has a majority of voters, the loss is one command of the map (`map.loss`).
Without one nothing can be committed, and a voter that is left cannot know what the others agreed
to after it heard of them last. So an operator names the lost nodes, and the node that is asked
continues the newest map as a *new cluster*, in which it is the only voter at first:

1. Every other member that is not named must answer, hold no newer map, and have heard of no leader
   of the log for `leaderless_s`.
2. This node replaces its journal by that of the new cluster, in one durable step. A crash before
   it changes nothing, after it the new cluster exists.
3. The members that are left still belong to the former cluster. Their gossip reaches the new one,
   is answered by its map, which names the former cluster (`ClusterMap.continues`), and they follow
   in the same way: one durable step each, with their keys.

Two halves of a cluster can therefore never go on as the same one: whichever was recovered has
another id, and a node follows it only if its own cluster is the one that was continued. A node
that was given up is answered by the same map, which says so. It serves nothing any more and begins
anew under another id; its keys stay on its disk.

Rejected: changing the voters in place, as if they had agreed. A majority that comes back would go
on too, with the same cluster id, terms and epochs.
"""

from __future__ import annotations

import logging

from attrs import define, evolve, field
from msgspec.structs import replace

from cluster.bootstrap.records import cluster_record
from cluster.control import requests as r
from cluster.control.belonging import Belonging
from cluster.control.parts import Parts
from cluster.control.proposals import Proposals
from cluster.identity import ClusterId, Endpoint, NodeId, new_id
from cluster.journal.records import Record, RecordKind
from cluster.metadata import commands
from cluster.metadata.group import first_durable
from cluster.metadata.loss import describe_loss
from cluster.metadata.records import RecoveredMetadata, compacted
from cluster.metadata.state_machine import apply_command
from cluster.metadata.values import ClusterMap, CommandResult, Predecessor
from cluster.transport.messages import ClusterRecovered, NodeStateReply, NodeStateRequest

_REPEAT_S = 0.5
_TOKEN_BITS = 62
RESET_WITH_KEYS_TEXT = "ERR CLUSTER RESET can't be called with master nodes containing keys"
GIVEN_UP = (
    "its cluster has accepted the loss of this node and its keys (meridian-ctl recover), so what "
    "it held is out of date and is not served"
)


@define(eq=False)
class Survey:
    """A request that waits until the other members that are left have said how they are."""

    request: r.ShowLoss | r.AcceptLoss
    asked: dict[NodeId, Endpoint]
    ends_at: float
    repeat_at: float
    replies: dict[NodeId, NodeStateReply] = field(factory=dict)


class Recovery:
    """Accepts the loss of nodes, and follows a cluster that was recovered."""

    def __init__(self, parts: Parts, belonging: Belonging, proposals: Proposals) -> None:
        self._parts = parts
        self._belonging = belonging
        self._proposals = proposals
        self._surveys: dict[int, Survey] = {}
        #: A map that continues this node's, and the question to the node that has sent it.
        self._told: tuple[int, ClusterMap] | None = None

    def deadline(self) -> float | None:
        """When `on_deadline` wants to be called."""
        return min((survey.repeat_at for survey in self._surveys.values()), default=None)

    def on_deadline(self, now: float) -> None:
        """Ask silent members again, or conclude without them."""
        for token, survey in list(self._surveys.items()):
            if now >= survey.ends_at:
                self._conclude(token, survey)
            elif now >= survey.repeat_at:
                self._ask(token, survey)

    # Requests of operators.

    def reset(self, token: int) -> None:
        """Leave the cluster without a loss, and start again as another node.

        The node has no keys, and serves no requests from now on. So it also leaves
        if it cannot reach them.
        """
        parts = self._parts
        if parts.data.key_count():
            parts.answer(token, r.RequestRefused(RESET_WITH_KEYS_TEXT))
        elif parts.map is None or len(parts.map.members) == 1:
            self._belonging.resets.add(token)
            self._belonging.retire("it was reset")
        else:
            self._leave(token, parts.map.epoch)

    def _leave(self, token: int, at_epoch: int) -> None:
        parts = self._parts
        parts.is_resetting = True
        parts.show_map()

        def on_result(result: CommandResult | None, reason: str) -> None:
            refusal = None if result is None or result.is_applied else f"ERR {result.text}"
            if parts.data.key_count():
                refusal = RESET_WITH_KEYS_TEXT
            if refusal is None:
                self._belonging.retire("it was reset")
            else:
                self._belonging.resets.discard(token)
                parts.is_resetting = bool(self._belonging.resets)
                parts.show_map()
                parts.answer(token, r.RequestRefused(refusal))

        self._belonging.resets.add(token)
        command = commands.AcceptLoss((parts.own_id,), at_epoch)
        self._proposals.propose(command, on_result)

    def ask(self, token: int, request: r.ShowLoss | r.AcceptLoss) -> None:
        """Look at the members that are left, then show or accept the loss of the others.

        Nodes that were given up before may be named again, as in a request that is repeated.
        """
        parts = self._parts
        assert parts.map is not None
        nodes = tuple(node for node in request.nodes if node not in parts.map.removed)
        if not nodes:
            parts.answer(token, r.Done("these nodes have been given up already"))
            return
        request = evolve(request, nodes=nodes)
        refusal = self._flaw_of(nodes, parts.map)
        if refusal is not None:
            parts.answer(token, r.RequestRefused(refusal))
            return
        asked = {
            node: parts.endpoint_of(node) or member.endpoint
            for node, member in parts.map.members.items()
            if node not in request.nodes and node != parts.own_id
        }
        ends_at = parts.now + parts.options.inquiry_timeout_s
        survey = self._surveys[token] = Survey(request, asked, ends_at, parts.now)
        self._ask(token, survey)
        if not asked:
            self._conclude(token, survey)

    def state_told(self, node: NodeId, start: int, reply: NodeStateReply) -> None:
        """Take the answer of a member that is left, or of one that has recovered the cluster."""
        if self._told is not None and reply.token == self._told[0]:
            newer, self._told = self._told[1], None
            if reply.cluster == newer.cluster:
                self._follow(newer)
            return
        survey = self._surveys.get(reply.token)
        if survey is not None and node in survey.asked and self._parts.knows(node, start):
            survey.replies[node] = reply
            if len(survey.replies) == len(survey.asked):
                self._conclude(reply.token, survey)

    def _flaw_of(self, nodes: tuple[NodeId, ...], held: ClusterMap) -> str | None:
        if self._parts.own_id in nodes:
            return "ERR this node is not lost; ask one that is left, and name those that are not"
        for node in nodes:
            if node not in held.members:
                return f"ERR {node} is no member of this cluster"
        for member in self._parts.live_members():
            if member.node in nodes:
                return (
                    f"ERR {member.node} is alive. Only a node that is dead for good can be given "
                    "up with its keys; meridian-ctl decommission removes a live one without loss"
                )
        return None

    def _ask(self, token: int, survey: Survey) -> None:
        survey.repeat_at = min(self._parts.now + _REPEAT_S, survey.ends_at)
        for node, endpoint in survey.asked.items():
            if node not in survey.replies:
                self._parts.send(endpoint, NodeStateRequest(token))

    def _conclude(self, token: int, survey: Survey) -> None:
        parts, request, held = self._parts, survey.request, self._parts.map
        del self._surveys[token]
        if held is None:
            parts.answer(token, r.RequestRefused("ERR this node has left its cluster meanwhile"))
            return
        waits = [reply.leaderless_ms for reply in survey.replies.values()]
        waits.append(parts.log.leaderless_ms(parts.now))
        has_leader = 0 in waits
        refusal = None if has_leader else self._unready(survey, held, waits)
        if refusal is not None:
            parts.answer(token, r.RequestRefused(f"ERR {refusal}"))
        elif isinstance(request, r.ShowLoss):
            text = self._describe(survey, held, has_leader=has_leader)
            parts.answer(token, r.Done(text, held.epoch))
        elif has_leader:
            command = commands.AcceptLoss(request.nodes, request.at_epoch)
            self._proposals.propose_for(token, command)
        else:
            self._continue_alone(token, request, held)

    def _unready(self, survey: Survey, held: ClusterMap, waits: list[int | None]) -> str | None:
        """Return why this node must not continue the cluster by itself, if it must not."""
        for node, endpoint in sorted(survey.asked.items()):
            reply = survey.replies.get(node)
            if reply is None:
                return (
                    f"{node} at {endpoint} does not answer. Without a majority of voters all "
                    "members that are left must take part: start it, or name it as lost too"
                )
            if reply.cluster != held.cluster:
                return (
                    f"{node} at {endpoint} has left this cluster. If that was recovered from "
                    "another node, this one follows in a moment; if not, name it as lost too"
                )
            if reply.epoch > held.epoch:
                return f"{node} has a newer map, which is on its way to this node; try again"
        waited_ms = min((wait for wait in waits if wait is not None), default=None)
        if waited_ms is not None and waited_ms < 1000 * self._parts.options.leaderless_s:
            return (
                "the metadata log has had no leader for only "
                f"{waited_ms / 1000:.0f} s and may elect one; try again in a moment"
            )
        return None

    def _describe(self, survey: Survey, held: ClusterMap, *, has_leader: bool) -> str:
        """Say what an operator must know before accepting the loss."""
        nodes = survey.request.nodes
        lines = [f"{node} at {held.members[node].endpoint} is given up." for node in nodes]
        lines += describe_loss(held, nodes)
        if not has_leader:
            count = len(held.members) - len(nodes)
            left = "member that is" if count == 1 else f"{count} members that are"
            lines.append(
                "Most voters of the metadata log are lost. A new cluster continues with the "
                f"{left} left, and all keys there."
            )
        lines.append("A node that is given up stays refused, even if its disk comes back.")
        return "\n".join(lines)

    # The new cluster.

    def _continue_alone(self, token: int, request: r.AcceptLoss, held: ClusterMap) -> None:
        """Continue the cluster as a new one in which this node is the only voter."""
        parts = self._parts
        command = commands.AcceptLoss(request.nodes, request.at_epoch)
        changed, result = apply_command(held, 0, command)
        if not result.is_applied:
            parts.answer(token, r.RequestRefused(f"ERR {result.text}"))
            return
        cluster = ClusterId(new_id(parts.rng))
        first = replace(
            changed,
            cluster=cluster,
            continues=(*held.continues, Predecessor(held.cluster, held.epoch)),
            # What was decided about partitions in the former cluster is void.
            partitions={n: replace(p, epoch=changed.epoch) for n, p in changed.partitions.items()},
            results=(),
        )
        group = first_durable(cluster, (parts.own_id,), first)
        text = f"the cluster goes on as {cluster}, without the nodes that are lost"
        records = compacted(RecoveredMetadata(first, group, parts.log.past_votes()))
        self._change_cluster(first, records, (token, r.Done(text, first.epoch)))

    def told(self, node: NodeId, message: ClusterRecovered) -> None:
        """Take the map of a cluster that continues this node's.

        It is believed once the member that sent it confirms at its own address that it is there.
        """
        parts, held = self._parts, self._parts.map
        newer = message.map
        if next(newer.flaws(), None) is not None:
            parts.refuse(node, "map")
            return
        if held is None or newer.cluster == held.cluster:
            return
        if node not in newer.members or (node not in held.members and not self._is_cut_off(held)):
            parts.refuse(node, "stranger")
            return
        token = parts.rng.getrandbits(_TOKEN_BITS)
        self._told = (token, newer)
        member = held.members.get(node) or newer.members[node]
        parts.send(parts.endpoint_of(node) or member.endpoint, NodeStateRequest(token))

    def _follow(self, newer: ClusterMap) -> None:
        """Follow a cluster that continues this node's, or learn that it goes on without it."""
        parts, held = self._parts, self._parts.map
        if held is None or newer.cluster == held.cluster:
            return
        continued = {former.cluster: former.epoch for former in newer.continues}
        if parts.own_id in newer.removed and _is_outdated(held, newer, parts.own_id):
            self._belonging.retire(GIVEN_UP)
        elif parts.own_id in newer.members and held.cluster in continued:
            if held.epoch > continued[held.cluster]:
                parts.notice(
                    logging.ERROR,
                    f"Cluster {newer.cluster} was recovered from epoch "
                    f"{continued[held.cluster]} of this cluster, which has reached "
                    f"{held.epoch}. This node stays where it is",
                )
                return
            records = compacted(RecoveredMetadata(newer, None, parts.log.past_votes()))
            self._change_cluster(newer, records)

    def _is_cut_off(self, held: ClusterMap) -> bool:
        """Whether this node reaches at most half of the members that it knows.

        Then all who could tell it of a recovery may have been replaced, and others are believed.
        """
        live = {member.node for member in self._parts.live_members()}
        return 2 * len(live & held.members.keys()) <= len(held.members)

    def _change_cluster(
        self, newer: ClusterMap, records: list[Record], *answers: tuple[int, r.Answer]
    ) -> None:
        """Begin the next life of this node in the new cluster; keys and clients stay."""
        parts = self._parts
        text = f"This node goes on in cluster {newer.cluster}, which was recovered without "
        parts.notice(logging.WARNING, text + _names(newer, parts))
        adopted = cluster_record(RecordKind.CLUSTER_ADOPTED, newer.cluster)
        self._belonging.change_cluster((adopted, *records), *answers)


def _names(newer: ClusterMap, parts: Parts) -> str:
    assert parts.map is not None
    return ", ".join(sorted(parts.map.members.keys() & set(newer.removed)))


def _is_outdated(held: ClusterMap, newer: ClusterMap, own: NodeId) -> bool:
    """Whether a cluster that has given a node up is the successor of what the node belongs to.

    So it is if it continues the node's cluster. The node may also have begun to recover the same
    cluster and crashed; then it is alone, and all others of its map are in the newer one.
    """
    continued = {former.cluster for former in newer.continues}
    if held.cluster in continued:
        return True
    others = held.members.keys() - {own}
    is_sibling = any(former.cluster in continued for former in held.continues)
    return is_sibling and bool(others) and others <= newer.members.keys()
