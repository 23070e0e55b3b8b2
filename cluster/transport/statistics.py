"""Counters of the transport, for INFO, `/status`, `/metrics` and CLUSTER LINKS."""

import logging
from collections import Counter
from collections.abc import Mapping

from attrs import frozen

from cluster.identity import Endpoint, NodeId
from cluster.transport.handshake import Refusal

logger = logging.getLogger(__name__)

#: The reason of a failed link whose other end has this node's id.
DUPLICATE = f"refused: {Refusal.BY_PEER.value} ({Refusal.DUPLICATE_ID.value})"
#: The reason of a failed link whose other end is this process.
OWN_ID = f"refused: {Refusal.BY_PEER.value} ({Refusal.OWN_ID.value})"

#: A node reaches itself if it is one of its seeds, or has the former address of another node.
_HARMLESS = frozenset((Refusal.OWN_ID.value, "own"))
#: What the operator can do, by the reason for which a link or a datagram was refused.
_ADVICE = {
    Refusal.MAGIC.value: "This port is only for other nodes, and all or none must use TLS",
    Refusal.VERSION.value: "Upgrade the older node",
    Refusal.CLUSTER_NAME.value: "All nodes of a cluster need the same cluster-name",
    Refusal.SECRET.value: "All nodes of a cluster need the same cluster-secret",
    Refusal.DUPLICATE_ID.value: "Two processes run on copies of one data directory. Stop the copy",
    Refusal.TLS.value: "All nodes need a valid cluster-tls-cert-file from the same authority",
    "seal": "All nodes of a cluster need the same cluster-name and cluster-secret",
}


@frozen
class LinkView:
    """One link in CLUSTER LINKS. `events` is r or rw."""

    is_outgoing: bool
    node: NodeId
    endpoint: Endpoint
    created_ms: int
    events: str
    send_buffer_allocated: int
    send_buffer_used: int


@frozen
class PeerStatistics:
    """The current links, and counters since the start.

    Attributes:
        links_from, links_to: inbound and outbound links.
        pending: connections whose handshake has not ended.
        failed_endpoints: endpoints in backoff.
        queued_bytes: total size of the send queues.
        accepted, dialled: inbound connections and outbound attempts.
        dial_failures: attempts that did not lead to a link.
        lost: links that have ended.
        bytes_in, bytes_out: as on the network.
        messages_in, messages_out: by kind. Outgoing messages count when they are queued.
        refused: by reason; see `Refusal`, and "oversize", "checksum", "message", "msgpack".
        dropped: messages that found a full queue or no link, or were still queued when their link
            ended.
    """

    links_from: int
    links_to: int
    pending: int
    failed_endpoints: int
    queued_bytes: int
    accepted: int
    dialled: int
    dial_failures: int
    lost: int
    bytes_in: int
    bytes_out: int
    messages_in: Mapping[str, int]
    messages_out: Mapping[str, int]
    refused: Mapping[str, int]
    dropped: int


@frozen
class DatagramStatistics:
    """Counters of datagrams. `dropped` are outgoing ones, `refused` incoming ones by reason."""

    sent: int
    received: int
    bytes_out: int
    bytes_in: int
    dropped: int
    refused: Mapping[str, int]


class Refusals:
    """Counts refusals, and limits log lines to one per reason and `interval_s`.

    Without the limit, any client could fill the log. Reasons are constants, never received text.
    """

    def __init__(self, interval_s: float) -> None:
        self._interval_s = interval_s
        self._counts: Counter[str] = Counter()
        #: Time and count of the last log line, by reason.
        self._logged: dict[str, tuple[float, int]] = {}

    def report(self, subject: str, reason: str, detail: str, now: float) -> None:
        """Counts a refused link or datagram, and logs it with advice if a line is due."""
        cause = detail if reason == Refusal.BY_PEER.value else reason
        if cause in _HARMLESS:
            self._counts[reason] += 1
        elif count := self.count(reason, now):
            text = f"{subject} refused: {reason}" + (f" ({detail})" if detail else "")
            if count > 1:
                text += f", {count} times since the last such message"
            logger.warning("%s", f"{text}. {_ADVICE[cause]}" if cause in _ADVICE else text)

    def count(self, reason: str, now: float) -> int:
        """Counts a refusal; returns the number to log now, or 0 if no line is due."""
        self._counts[reason] += 1
        total = self._counts[reason]
        logged_at, logged = self._logged.get(reason, (now - self._interval_s, 0))
        if now - logged_at < self._interval_s:
            return 0
        self._logged[reason] = (now, total)
        return total - logged

    def counts(self) -> Mapping[str, int]:
        return dict(self._counts)
