"""Locks: one holder at a time, and only the holder releases."""

from collections.abc import Callable
from typing import Any

import pytest

pytestmark = pytest.mark.filterwarnings("ignore")  # warnings of the applications


def test_python_redis_lock(client: Any, failover: Callable[[], None]) -> None:
    redis_lock = pytest.importorskip("redis_lock")
    lock = redis_lock.Lock(client, "{app}", expire=100)
    other = redis_lock.Lock(client, "{app}", expire=100)
    assert lock.acquire(blocking=False)
    failover()
    assert not other.acquire(blocking=False)
    lock.extend(20)
    with pytest.raises(redis_lock.NotAcquired):
        other.release()
    lock.release()
    assert other.acquire(timeout=5)
    other.release()
    with pytest.raises(redis_lock.NotAcquired):
        other.release()


def test_pottery(client: Any, failover: Callable[[], None]) -> None:
    """The Redlock algorithm, here with one server, and containers of Python."""
    pottery = pytest.importorskip("pottery")
    lock = pottery.Redlock(key="{app}", masters={client}, auto_release_time=100)
    other = pottery.Redlock(key="{app}", masters={client}, auto_release_time=100)
    assert lock.acquire(blocking=False)
    failover()
    assert not other.acquire(blocking=False)
    assert 0 < lock.locked() <= 100
    lock.extend()
    lock.release()
    assert not lock.locked()
    found = pottery.RedisDict({"a": 1}, redis=client, key="dict")
    found["b"] = [2]
    assert found == {"a": 1, "b": [2]}
    queue = pottery.RedisList([3, 1, 2], redis=client, key="list")
    queue.sort()
    assert queue == [1, 2, 3]
    assert 2 in pottery.RedisSet({1, 2}, redis=client, key="set")
    seen = pottery.BloomFilter(
        "ab", num_elements=99, false_positives=0.01, redis=client, key="seen"
    )
    assert ("a" in seen, "c" in seen, len(seen)) == (True, False, 2)
    visitors = pottery.HyperLogLog("ab", redis=client, key="{app}today")
    visitors.update(pottery.HyperLogLog("bc", redis=client, key="{app}yesterday"))
    assert len(visitors) == 3


def test_redlock_py(url: str, failover: Callable[[], None]) -> None:
    locks = pytest.importorskip("redlock").Redlock([url], retry_count=1, retry_delay=0.001)
    held = locks.lock("{app}resource", 100_000)
    failover()
    assert held and not locks.lock("{app}resource", 100_000)
    locks.unlock(held)
    assert locks.lock("{app}resource", 100_000)
