"""Rate limiters: the request after the last allowed one is refused."""

from collections.abc import Callable

import pytest

pytestmark = pytest.mark.filterwarnings("ignore")  # warnings of the applications


@pytest.mark.parametrize(
    "strategy",
    ["FixedWindowRateLimiter", "MovingWindowRateLimiter", "SlidingWindowCounterRateLimiter"],
)
def test_limits(url: str, strategy: str, failover: Callable[[], None]) -> None:
    limits = pytest.importorskip("limits")
    storage = limits.storage.storage_from_string(url)
    assert storage.check()
    limiter = getattr(limits.strategies, strategy)(storage)
    rate = limits.parse("3/day")
    assert limiter.hit(rate, "{app}")
    failover()
    assert [limiter.hit(rate, "{app}") for _ in range(3)] == [True, True, False]
    assert limiter.hit(rate, "other")
    assert limiter.get_window_stats(rate, "{app}").remaining == 0
    limiter.clear(rate, "{app}")
    assert limiter.test(rate, "{app}")
