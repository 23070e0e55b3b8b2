"""Throughput and latency by command over the last minutes, for the status page.

The server keeps this history, so the page also shows what happened before it was opened.
"""

from collections import Counter, deque
from collections.abc import Iterable, Sequence
from typing import Final

from attrs import frozen

from meridian_resp.commands.cluster.meridian_values import JsonObject
from meridian_resp.session.statistics import DURATION_BOUNDS_S, CommandStatistics

INTERVAL_S: Final = 5.0
INTERVALS_MAX: Final = 60
#: Only the most frequent commands are described individually.
COMMANDS_MAX: Final = 10
_ALL: Final = "all"


@frozen
class _Calls:
    """The calls of one command in one interval."""

    buckets: Sequence[int] = (0,) * (len(DURATION_BOUNDS_S) + 1)
    per_s: float = 0.0
    p50_s: float | None = None
    p99_s: float | None = None


_NO_CALLS: Final = _Calls()


class Activity:
    """Differences between samples of the command statistics. Times are seconds since the start."""

    def __init__(self) -> None:
        self._intervals: deque[tuple[float, dict[str, _Calls]]] = deque(maxlen=INTERVALS_MAX)
        self._totals: dict[str, Sequence[int]] = {}
        self._sampled_s = 0.0
        #: The cached `activity` section of `/status`; None if it must be rebuilt.
        self._document: JsonObject | None = None

    def sample(self, elapsed_s: float, commands: Iterable[CommandStatistics]) -> None:
        seconds = elapsed_s - self._sampled_s
        if seconds <= 0:
            return
        totals = {command.name: command.duration_buckets for command in commands}
        added: dict[str, Sequence[int]] = {}
        for name, buckets in totals.items():
            before = self._totals.get(name, _NO_CALLS.buckets)
            if buckets != before:
                difference = [new - old for new, old in zip(buckets, before, strict=True)]
                # Counters decrease with CONFIG RESETSTAT.
                added[name] = difference if min(difference) >= 0 else buckets
        added[_ALL] = _summed(added.values())
        calls = {
            name: _Calls(it, round(sum(it) / seconds, 2), _quantile(it, 0.5), _quantile(it, 0.99))
            for name, it in added.items()
        }
        self._intervals.append((elapsed_s, calls))
        self._totals, self._sampled_s, self._document = totals, elapsed_s, None

    def document(self) -> JsonObject:
        """Returns series with one value per interval, oldest first. Latencies may be null."""
        if self._document is None:
            counts: Counter[str] = Counter()
            for _, calls in self._intervals:
                counts.update({name: sum(it.buckets) for name, it in calls.items()})
            del counts[_ALL]
            self._document = {
                "at_s": [round(at_s, 1) for at_s, _ in self._intervals],
                "total": self._series(_ALL),
                "commands": [self._series(name) for name, _ in counts.most_common(COMMANDS_MAX)],
            }
        return self._document

    def _series(self, name: str) -> JsonObject:
        series = [calls.get(name, _NO_CALLS) for _, calls in self._intervals]
        overall = _summed(it.buckets for it in series)
        return {
            "name": name,
            "calls": sum(overall),
            "overall_p50_s": _quantile(overall, 0.5),
            "overall_p99_s": _quantile(overall, 0.99),
            "per_s": [it.per_s for it in series],
            "p50_s": [it.p50_s for it in series],
            "p99_s": [it.p99_s for it in series],
        }


def _summed(histograms: Iterable[Sequence[int]]) -> list[int]:
    return [sum(column) for column in zip(_NO_CALLS.buckets, *histograms, strict=True)]


def _quantile(buckets: Sequence[int], share: float) -> float | None:
    """Interpolates within a bucket, like `histogram_quantile` of Prometheus."""
    rank = share * sum(buckets)
    if not rank:
        return None
    lower = 0.0
    for count, upper in zip(buckets, DURATION_BOUNDS_S, strict=False):
        if rank <= count:
            return round(lower + (upper - lower) * rank / count, 6)
        rank -= count
        lower = upper
    return lower
