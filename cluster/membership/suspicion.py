"""Suspicion timeouts, which shrink as other nodes confirm (Lifeguard, section 3.2).

A single accuser may itself have a bad connection, so the timeout starts at its maximum:

timeout = max - (max - min) * log(accusers) / log(confirmations + 1)

A cluster that is too small for that many confirmations always uses the minimum.
"""

import math

from cluster.identity import NodeId


def suspicion_bounds_s(
    node_count: int, probe_interval_s: float, *, multiplier: int, max_multiplier: int
) -> tuple[float, float]:
    """Returns the minimum and maximum suspicion timeout for this number of live nodes."""
    scale = max(1.0, math.log10(max(1, node_count)))
    least = multiplier * scale * probe_interval_s
    return least, least * max_multiplier


def confirmations_wanted(node_count: int, multiplier: int) -> int:
    """Returns the number of confirmations that reduce the timeout to its minimum."""
    wanted = multiplier - 2
    # The suspect and the first accuser cannot confirm.
    return wanted if node_count - 2 >= wanted else 0


class Suspicion:
    """The accusers of one node, and the resulting timeout."""

    def __init__(
        self, accuser: NodeId, now: float, *, confirmations: int, min_s: float, max_s: float
    ) -> None:
        assert 0 < min_s <= max_s, (min_s, max_s)
        assert confirmations >= 0, confirmations
        self._accusers = {accuser}
        self._began = now
        self._confirmations = confirmations
        self._min_s = min_s
        self._max_s = max_s

    @property
    def accusers(self) -> frozenset[NodeId]:
        return frozenset(self._accusers)

    def confirm(self, accuser: NodeId) -> bool:
        """Adds an accuser; returns whether that shortens the timeout."""
        if accuser in self._accusers or len(self._accusers) > self._confirmations:
            return False
        self._accusers.add(accuser)
        return True

    def deadline(self) -> float:
        """Returns when the suspect is declared dead."""
        if self._confirmations == 0:
            return self._began + self._min_s
        share = math.log(len(self._accusers)) / math.log(self._confirmations + 1)
        return self._began + max(self._min_s, self._max_s - share * (self._max_s - self._min_s))
