"""Counters of the transport, for INFO, `/status`, `/metrics` and CLUSTER LINKS."""

from __future__ import annotations

from collections.abc import Mapping

from attrs import frozen

from cluster.identity import Endpoint, NodeId
from cluster.transport.handshake import Refusal

#: The reason of a failed link whose other end has this node's id.
DUPLICATE = f"refused: {Refusal.BY_PEER.value} ({Refusal.DUPLICATE_ID.value})"
#: The reason of a failed link whose other end is this process.
OWN_ID = f"refused: {Refusal.BY_PEER.value} ({Refusal.OWN_ID.value})"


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
        self._counts: dict[str, int] = {}
        #: Time and count of the last log line, by reason.
        self._said: dict[str, tuple[float, int]] = {}

    def count(self, reason: str, now: float) -> int:
        """Counts a refusal; returns the number to log now, or 0 if no line is due."""
        total = self._counts[reason] = self._counts.get(reason, 0) + 1
        said_at, said = self._said.get(reason, (now - self._interval_s, 0))
        if now - said_at < self._interval_s:
            return 0
        self._said[reason] = (now, total)
        return total - said

    def counts(self) -> Mapping[str, int]:
        return dict(self._counts)
