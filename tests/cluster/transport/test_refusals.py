from __future__ import annotations

from cluster.transport.refusals import Refusals


def test_a_reason_is_logged_once_a_minute_with_its_count() -> None:
    refusals = Refusals(60.0)
    assert refusals.count("magic", 5.0) == 1
    assert [refusals.count("magic", 5.0 + second) for second in range(1, 60)] == [0] * 59
    assert refusals.count("magic", 65.0) == 60
    assert refusals.counts() == {"magic": 61}


def test_each_reason_has_its_own_rate_limit() -> None:
    refusals = Refusals(60.0)
    assert refusals.count("garbage", 0.0) == refusals.count("secret", 1.0) == 1
    assert refusals.counts() == {"garbage": 1, "secret": 1}
