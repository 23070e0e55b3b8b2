"""Exponential backoff for outgoing connections.

The delay doubles from `back_off_min_s` to `back_off_max_s`, less a random jitter. It is reset only
by a link that lasts for the maximum delay. Otherwise a peer that accepts and then disconnects
would be dialled ten times a second.

Messages to a destination are dropped during its backoff, so that the sender can try another node.
If any were dropped, the destination is dialled when the backoff ends.
"""

from random import Random
from typing import NamedTuple

from cluster.identity import Endpoint
from cluster.transport.options import TransportOptions


class Destination(NamedTuple):
    """Identifies an outgoing link. Published messages have their own link to each endpoint."""

    endpoint: Endpoint
    is_for_publications: bool


class Dial:
    """The backoff state of one destination.

    Attributes:
        failures: since the last stable link.
        retry_at: the end of the backoff.
        is_wanted: a message was sent to the endpoint since the last failure.
    """

    __slots__ = ("_options", "_rng", "destination", "failures", "is_wanted", "retry_at")

    def __init__(self, destination: Destination, options: TransportOptions, rng: Random) -> None:
        self._options = options
        self._rng = rng
        self.destination = destination
        self.failures = 0
        self.retry_at = float("-inf")
        self.is_wanted = False

    @property
    def endpoint(self) -> Endpoint:
        return self.destination.endpoint

    def may_try(self, now: float) -> bool:
        """Returns whether the backoff has ended."""
        return now >= self.retry_at

    def fail(self, now: float, *, up_s: float) -> None:
        """Starts the next backoff, after a failed attempt or the end of a link."""
        options = self._options
        if up_s >= options.back_off_max_s:
            self.failures = 0
        doublings = min(self.failures, 64)
        pause_s = min(options.back_off_min_s * 2**doublings, options.back_off_max_s)
        self.failures += 1
        self.retry_at = now + pause_s * (1 - options.jitter * self._rng.random())
        self.is_wanted = False

    def end_backoff(self, now: float) -> None:
        """Ends the backoff, because another link to the peer has come up."""
        self.retry_at = min(self.retry_at, now)

    def is_forgettable(self, now: float) -> bool:
        """Returns whether the endpoint has been unused for `forget_s`."""
        return not self.is_wanted and now >= self.next_check()

    def next_check(self) -> float:
        """Returns when to dial again if the endpoint is wanted, otherwise when to forget it."""
        if self.is_wanted:
            return self.retry_at
        return self.retry_at + self._options.forget_s
