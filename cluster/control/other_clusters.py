"""Contact with nodes of other clusters. Formed clusters never merge.

Each cluster has its own map and may hold another value of the same key, so two that meet by
accident ignore each other, and a warning names both. A member that is asked to make contact
(CLUSTER MEET, `meridian-ctl join`) first asks the other node which cluster it is in, and refuses
if it is another one. The refusal names the node to reset, if one of the two holds no keys.
"""

from __future__ import annotations

import logging

from attrs import define

from cluster.control import requests as r
from cluster.control.parts import Parts
from cluster.identity import ClusterId, Endpoint
from cluster.membership.events import ForeignCluster
from cluster.transport.messages import ClusterRecovered, NodeStateReply, NodeStateRequest

_REPEAT_S = 0.5
#: The same cluster is warned of once in so many seconds.
_WARNING_PAUSE_S = 60.0
#: A cluster that continues this one says so at the first contact; that is no reason for a warning.
_WARNING_DELAY_S = 2.0
_CLUSTERS_MAX = 64


@define(eq=False)
class Meeting:
    """A request to make contact that waits for the first node to answer."""

    endpoints: tuple[Endpoint, ...]
    ends_at: float
    repeat_at: float


@define(eq=False)
class Contact:
    """Another cluster whose gossip has reached this node; `warn_at` is None after the warning."""

    endpoint: Endpoint
    warn_at: float | None
    forget_at: float


class OtherClusters:
    """Keeps this node's cluster and others apart."""

    def __init__(self, parts: Parts) -> None:
        self._parts = parts
        self._meetings: dict[int, Meeting] = {}
        self._contacts: dict[ClusterId, Contact] = {}

    def deadline(self) -> float | None:
        """When `on_deadline` wants to be called."""
        times = [meeting.repeat_at for meeting in self._meetings.values()]
        times += [c.warn_at for c in self._contacts.values() if c.warn_at is not None]
        return min(times, default=None)

    def on_deadline(self, now: float) -> None:
        """Ask silent nodes again; after `meet_timeout_s` contact is left to membership."""
        for cluster, contact in self._contacts.items():
            if contact.warn_at is not None and now >= contact.warn_at:
                contact.warn_at = None
                self._warn(cluster, contact.endpoint)
        for token, meeting in list(self._meetings.items()):
            if now >= meeting.ends_at:
                self._join(token, meeting.endpoints)
            elif now >= meeting.repeat_at:
                self._ask(token, meeting)

    def meet(self, token: int, endpoints: tuple[Endpoint, ...]) -> None:
        """Make contact with the first node that answers, unless it is in another cluster."""
        parts = self._parts
        if parts.map is None:
            self._join(token, endpoints)
            return
        meeting = Meeting(endpoints, parts.now + parts.options.meet_timeout_s, parts.now)
        self._meetings[token] = meeting
        self._ask(token, meeting)

    def state_requested(self, endpoint: Endpoint, message: NodeStateRequest) -> None:
        """Tell another node which cluster this one is in."""
        parts = self._parts
        reply = NodeStateReply(
            message.token,
            parts.bootstrap.cluster,
            0 if parts.map is None else parts.map.epoch,
            parts.data.key_count(),
            parts.log.leaderless_ms(parts.now),
        )
        parts.send(endpoint, reply)

    def state_told(self, endpoint: Endpoint, message: NodeStateReply) -> None:
        """Make contact with a node that has answered, or refuse."""
        parts, meeting = self._parts, self._meetings.get(message.token)
        if meeting is None:
            return
        own = parts.bootstrap.cluster
        if own is None or message.cluster in (None, own):
            self._join(message.token, meeting.endpoints)
            return
        del self._meetings[message.token]
        text = _refusal(endpoint, message, own_has_keys=parts.data.key_count() > 0)
        parts.answer(message.token, r.RequestRefused(text))

    def seen(self, news: ForeignCluster) -> None:
        """Tell a node whose cluster this one continues; warn of any other cluster."""
        parts, held = self._parts, self._parts.map
        if held is not None and (
            news.node in held.removed
            or any(former.cluster == news.cluster for former in held.continues)
        ):
            parts.send(news.endpoint, ClusterRecovered(held))
            return
        known = self._contacts.get(news.cluster)
        if known is None or parts.now >= known.forget_at:
            if len(self._contacts) >= _CLUSTERS_MAX:
                self._contacts.clear()  # ids come from other nodes: what is remembered is bounded
            self._contacts[news.cluster] = Contact(
                news.endpoint, parts.now + _WARNING_DELAY_S, parts.now + _WARNING_PAUSE_S
            )

    def _warn(self, cluster: ClusterId, endpoint: Endpoint) -> None:
        text = (
            f"{endpoint} is in another cluster, {cluster}, and this node is in "
            f"{self._parts.bootstrap.cluster}. Clusters never merge: they ignore each other. If "
            "they should be one, empty one of them, send CLUSTER RESET to its nodes, then "
            "CLUSTER MEET. If not, correct the seeds"
        )
        self._parts.notice(logging.WARNING, text)

    def _ask(self, token: int, meeting: Meeting) -> None:
        meeting.repeat_at = min(self._parts.now + _REPEAT_S, meeting.ends_at)
        for endpoint in meeting.endpoints:
            self._parts.send(endpoint, NodeStateRequest(token))

    def _join(self, token: int, endpoints: tuple[Endpoint, ...]) -> None:
        parts = self._parts
        self._meetings.pop(token, None)
        parts.is_sent_away = False
        parts.swim.join(endpoints, parts.now)
        parts.answer(token, r.Done())


def _refusal(endpoint: Endpoint, other: NodeStateReply, *, own_has_keys: bool) -> str:
    text = f"ERR {endpoint} is in another cluster ({other.cluster}), and clusters never merge. "
    if not other.keys:
        return text + "It holds no keys: send it CLUSTER RESET, then send CLUSTER MEET again"
    if not own_has_keys:
        return text + (
            f"This node holds no keys: send it CLUSTER RESET, then CLUSTER MEET with {endpoint}"
        )
    return text + (
        "Both nodes hold keys: copy those of one cluster to the other, empty it, and send "
        "CLUSTER RESET to its nodes"
    )
