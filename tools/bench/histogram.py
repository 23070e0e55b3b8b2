"""Latency histograms: precise enough for percentiles, and fast enough for every request.

Buckets are logarithmic with 128 steps per doubling. So a percentile is at most 0.8 % above the
true value, from microseconds to minutes, with a few thousand counters. The maximum is exact.
"""

import attrs

STEP_BITS = 7


@attrs.frozen
class Percentiles:
    p50_ms: float
    p95_ms: float
    p99_ms: float
    max_ms: float


@attrs.frozen
class DriverResult:
    """The result of one run of a load generator."""

    operations_per_s: float
    latency: Percentiles


class Histogram:
    """Counts latencies in nanoseconds."""

    def __init__(self) -> None:
        self.counts: dict[int, int] = {}
        self.total = 0
        self.max_ns = 0

    def record(self, latency_ns: int, count: int = 1) -> None:
        """Adds `count` requests with this latency. A negative latency counts as 0."""
        latency_ns = max(latency_ns, 0)
        bucket = bucket_of(latency_ns)
        self.counts[bucket] = self.counts.get(bucket, 0) + count
        self.total += count
        self.max_ns = max(self.max_ns, latency_ns)

    def add(self, other: Histogram) -> None:
        """Adds all values of another histogram."""
        for bucket, count in other.counts.items():
            self.counts[bucket] = self.counts.get(bucket, 0) + count
        self.total += other.total
        self.max_ns = max(self.max_ns, other.max_ns)

    def percentile_ns(self, percent: float) -> int:
        """Returns the upper bound of the percentile's bucket; 0 without values."""
        wanted = self.total * percent / 100
        seen = 0
        for bucket in sorted(self.counts):
            seen += self.counts[bucket]
            if seen >= wanted:
                return min(upper_end_ns(bucket), self.max_ns)
        return 0

    def percentiles(self) -> Percentiles:
        return Percentiles(
            p50_ms=self.percentile_ns(50) / 1e6,
            p95_ms=self.percentile_ns(95) / 1e6,
            p99_ms=self.percentile_ns(99) / 1e6,
            max_ms=self.max_ns / 1e6,
        )


def bucket_of(latency_ns: int) -> int:
    """Returns the bucket of a latency: one per value below 256 ns, then 128 per doubling."""
    shift = max(latency_ns.bit_length() - STEP_BITS - 1, 0)
    return (shift << STEP_BITS) + (latency_ns >> shift)


def upper_end_ns(bucket: int) -> int:
    """Returns the largest latency in a bucket."""
    shift = max((bucket >> STEP_BITS) - 1, 0)
    return ((bucket - (shift << STEP_BITS) + 1) << shift) - 1
