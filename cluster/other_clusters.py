"""Keeps clusters apart. They never merge, because each may have its own value for the same key.

CLUSTER MEET first asks the other node for its cluster id, and fails if the ids differ. Gossip
from another cluster is dropped with a warning, in the log and in `meridian-ctl status`.

Two clusters can invite the same node, and only one gets it. So if one side is in a cluster,
MERIDIAN JOIN keeps asking until the other side is in it too.
"""

import logging

from attrs import define, field

from cluster import requests as r
from cluster.control_state import ControlState
from cluster.identity import ClusterId, Endpoint
from cluster.membership.events import ForeignCluster
from cluster.metadata.values import ClusterMap
from cluster.transport.messages import ClusterRecovered, NodeStateReply, NodeStateRequest

_REPEAT_S = 0.5
#: Longer than the backoff of an endpoint that failed earlier, shorter than `request_timeout_s`.
_ANSWER_TIMEOUT_S = 12.0
_WARNING_INTERVAL_S = 60.0
#: The warning is delayed, because the other cluster may turn out to be a recovery of this one.
_WARNING_DELAY_S = 2.0
#: A node contacts only one dead member per `reconnect_interval_s`, so gossip may be rare.
_SHOWN_S = 300.0
_CLUSTERS_MAX = 64
#: The leader's map can lack a new member for a moment.
_UNLISTED_AFTER_S = 30.0
_UNLISTED = (
    "{endpoint} has the id of this cluster, but the map has never listed it. Data directories "
    "were probably restored from copies that were made before it joined, so it may serve other "
    'keys. Keep clients away from it, and see "Diverged histories" in docs/cluster.md'
)
_ADDED_TWICE = (
    ". Both clusters may list the new node. Remove it from the one that it has not joined, with "
    "meridian-ctl decommission"
)
#: The other members may have keys, and may need the node's slots and vote.
_NOT_ALONE = ". If its cluster has other nodes, use meridian-ctl decommission instead of the reset"


@define(eq=False)
class _Meeting:
    endpoints: tuple[Endpoint, ...]
    needs_answer: bool
    ends_at: float
    repeat_at: float
    #: No reply before this time completes the request, so that the other endpoints can answer.
    done_from: float
    #: The nodes that have answered, but are not yet in one cluster with this node.
    awaited: set[Endpoint] = field(factory=set)


@define(eq=False)
class _Contact:
    """Another cluster whose gossip has arrived. `warn_at` is None after the warning."""

    endpoint: Endpoint
    warn_at: float | None
    forget_at: float
    heard_at: float


class OtherClusters:
    def __init__(self, state: ControlState) -> None:
        self._state = state
        self._meetings: dict[int, _Meeting] = {}
        self._contacts: dict[ClusterId, _Contact] = {}

    def deadline(self) -> float | None:
        if not (self._meetings or self._contacts):
            return None
        times = [meeting.repeat_at for meeting in self._meetings.values()]
        times += [c.warn_at for c in self._contacts.values() if c.warn_at is not None]
        return min(times, default=None)

    def on_deadline(self, now: float) -> None:
        for cluster, contact in self._contacts.items():
            if contact.warn_at is not None and now >= contact.warn_at:
                contact.warn_at = None
                self._state.outbox.log(logging.WARNING, self._warning(cluster, contact))
        for request_id, meeting in list(self._meetings.items()):
            if now >= meeting.ends_at and meeting.needs_answer:
                del self._meetings[request_id]
                self._state.outbox.answer(request_id, _timed_out(meeting))
            elif now >= meeting.ends_at:
                self._join(request_id, meeting.endpoints)
            elif now >= meeting.repeat_at:
                if meeting.awaited:
                    # Gossip can miss the leader, and the next exchange may be 30 s away.
                    self._state.swim.force_sync(now)
                self._ask(request_id, meeting)

    def meet(self, request_id: int, request: r.Meet) -> None:
        """Contacts a node unless it is in another cluster."""
        state, needs_answer = self._state, request.needs_answer
        if state.map is None and not needs_answer:
            self._join(request_id, request.endpoints)
            return
        timeout_s = _ANSWER_TIMEOUT_S if needs_answer else state.options.meet_timeout_s
        now, endpoints = state.now, request.endpoints
        done_from = now + _REPEAT_S if needs_answer and len(endpoints) > 1 else now
        meeting = _Meeting(endpoints, needs_answer, now + timeout_s, now, done_from)
        self._meetings[request_id] = meeting
        self._ask(request_id, meeting)

    def on_node_state(self, endpoint: Endpoint, message: NodeStateReply) -> None:
        state, meeting = self._state, self._meetings.get(message.token)
        if meeting is None:
            return
        own = state.bootstrap.cluster
        if own is not None and message.cluster not in (None, own):
            text = _refusal(endpoint, message, own_has_keys=state.data.key_count() > 0)
            if endpoint in meeting.awaited:
                text += _ADDED_TWICE
        elif meeting.needs_answer and own is not None and message.cluster is None and message.keys:
            text = f"ERR {endpoint} has keys of its own. Start it with an empty directory"
        elif meeting.needs_answer and own != message.cluster:
            if not meeting.awaited:
                self._invite(meeting.endpoints)
            meeting.awaited.add(endpoint)
            return
        else:
            meeting.awaited.discard(endpoint)
            if not meeting.awaited and state.now >= meeting.done_from:
                self._join(message.token, meeting.endpoints)
            return
        del self._meetings[message.token]
        state.outbox.answer(message.token, r.RequestRefused(text))

    def on_foreign_gossip(self, gossip: ForeignCluster) -> None:
        """Sends the map to a node that has missed a recovery; otherwise schedules a warning."""
        state, current = self._state, self._state.map
        if current is not None and (
            gossip.node in current.removed
            or any(former.cluster == gossip.cluster for former in current.continues)
        ):
            state.outbox.send(gossip.endpoint, ClusterRecovered(current))
            return
        known, now = self._contacts.get(gossip.cluster), state.now
        if known is None or now >= known.forget_at:
            if len(self._contacts) >= _CLUSTERS_MAX:
                self._contacts.clear()
            self._contacts[gossip.cluster] = _Contact(
                gossip.endpoint, now + _WARNING_DELAY_S, now + _WARNING_INTERVAL_S, now
            )
        else:
            known.endpoint, known.heard_at = gossip.endpoint, now

    def warnings(self) -> tuple[str, ...]:
        """Describes the other clusters whose gossip has arrived in the last minutes.

        The leader of the metadata log also reports nodes with another history of its cluster.
        """
        current = self._state.map
        return () if current is None else (*self._foreign(current), *self._unlisted())

    def _unlisted(self) -> tuple[str, ...]:
        """Only a leader that has applied its whole log is sure to have the newest map."""
        state, group, status = self._state, self._state.log.group, self._state.log.status
        current = None if group is None else group.map
        if current is None or not state.log.is_leader or status.applied < status.last_index:
            return ()
        return tuple(
            _UNLISTED.format(endpoint=member.endpoint)
            for member in state.live_members()
            if member.cluster == current.cluster
            and member.node not in current.members
            and member.node not in current.removed
            and state.now >= member.changed_at + _UNLISTED_AFTER_S
        )

    def _foreign(self, current: ClusterMap) -> tuple[str, ...]:
        state = self._state
        if not self._contacts:
            return ()
        own = {current.cluster, *(former.cluster for former in current.continues)}
        joined = {it.endpoint for it in state.live_members() if it.cluster == current.cluster}
        return tuple(
            self._warning(cluster, contact)
            for cluster, contact in self._contacts.items()
            if state.now < contact.heard_at + _SHOWN_S
            and cluster not in own
            and contact.endpoint not in joined
        )

    def _warning(self, cluster: ClusterId, contact: _Contact) -> str:
        return (
            f"{contact.endpoint} is in another cluster, {cluster}, and this node is in "
            f"{self._state.bootstrap.cluster}. Clusters never merge: they ignore each other. If "
            "they should be one, empty one of them, send CLUSTER RESET to its nodes, then "
            "CLUSTER MEET. If not, correct the seeds"
        )

    def _ask(self, request_id: int, meeting: _Meeting) -> None:
        meeting.repeat_at = min(self._state.now + _REPEAT_S, meeting.ends_at)
        for endpoint in meeting.endpoints:
            self._state.outbox.send(endpoint, NodeStateRequest(request_id))

    def _join(self, request_id: int, endpoints: tuple[Endpoint, ...]) -> None:
        self._meetings.pop(request_id, None)
        self._invite(endpoints)
        self._state.outbox.answer(request_id, r.Done())

    def _invite(self, endpoints: tuple[Endpoint, ...]) -> None:
        state = self._state
        state.is_detached, state.has_contact = False, True
        state.swim.join(endpoints, state.now)


def _timed_out(meeting: _Meeting) -> r.RequestRefused:
    if meeting.awaited:
        names = ", ".join(sorted(map(str, meeting.awaited)))
        text = (
            f"ERR this node has reached {names}, but the cluster has not added the new node yet "
            "(see meridian-ctl status on a member, and the log of the new node)"
        )
        return r.RequestRefused(text, is_unknown=True)
    return r.RequestRefused(
        f"ERR no other node answers at {', '.join(map(str, meeting.endpoints))}. Check the gossip "
        "address, cluster-secret and the TLS settings, and that each node can reach the other. "
        "A node with too old a build does not answer either; the log then names the versions"
    )


def _refusal(endpoint: Endpoint, other: NodeStateReply, *, own_has_keys: bool) -> str:
    text = f"ERR {endpoint} is in another cluster ({other.cluster}), and clusters never merge. "
    if not other.keys:
        return text + (
            f"It holds no keys: send it CLUSTER RESET, then send CLUSTER MEET again{_NOT_ALONE}"
        )
    if not own_has_keys:
        return text + (
            f"This node holds no keys: send it CLUSTER RESET, then CLUSTER MEET with {endpoint}"
            f"{_NOT_ALONE}"
        )
    return text + (
        "Both nodes hold keys: copy those of one cluster to the other, empty it, and send "
        "CLUSTER RESET to its nodes"
    )
