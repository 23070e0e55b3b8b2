"""Counting what was refused, and saying it once a minute per reason.

Strangers decide how often something is refused, so each time would let them fill the log. The
line that is written tells how many there were since the last one.
"""

from __future__ import annotations

from collections.abc import Mapping

from cluster.transport.handshake import Refusal

#: The reason of a failed link whose other end has this node's id.
DUPLICATE = f"refused: {Refusal.BY_PEER.value} ({Refusal.DUPLICATE_ID.value})"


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
