"""The objects that INFO and metrics read."""

import attrs
import pytest

from meridian_resp.session.statistics import (
    SAMPLES_MAX,
    CommandStatistics,
    Rates,
    ServerStatistics,
)


def test_calls_are_the_sum_over_levels() -> None:
    assert CommandStatistics(name="get").calls == 0
    by_level = {"ONE": 5, "QUORUM": 2}
    assert CommandStatistics(name="get", calls_by_consistency=by_level).calls == 7


def test_statistics_are_frozen() -> None:
    statistics = ServerStatistics(version="1")
    with pytest.raises(attrs.exceptions.FrozenInstanceError):
        statistics.ticks = 1  # type: ignore[misc] # the point of the test


def test_rates_are_growth_over_the_window() -> None:
    rates = Rates()
    assert rates.per_second() is None
    rates.sample(0.0, 0, 0, 0)
    assert rates.per_second() is None
    rates.sample(0.5, 100, 1000, 50)
    assert rates.per_second() == (200.0, 2000.0, 100.0)
    for number in range(1, SAMPLES_MAX + 1):
        rates.sample(0.5 + number, 100 + number, 1000, 50)
    assert rates.per_second() == (1.0, 0.0, 0.0)


def test_reset_totals_start_at_zero() -> None:
    rates = Rates()
    rates.sample(0.0, 100, 100, 100)
    rates.sample(1.0, 5, 0, 0)
    assert rates.per_second() is None
    rates.sample(1.0, 6, 0, 0)
    assert rates.per_second() is None
    rates.sample(2.0, 15, 10, 20)
    assert rates.per_second() == (10.0, 10.0, 20.0)
