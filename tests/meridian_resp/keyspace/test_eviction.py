"""Eviction is incremental, but keeps up with new values."""

import pytest

from meridian_resp.config.choices import EvictionPolicy
from tests.harness.memory_store import MemoryStore
from tests.meridian_resp.keyspace.test_keyspace import opened, put


def test_a_tick_evicts_a_limited_number_of_keys() -> None:
    keyspace = opened(MemoryStore())
    for number in range(20_000):
        put(keyspace, keyspace.databases[0], b"key:%d" % number, b"v")
    keyspace.commit()
    keyspace.trim()
    excess = 500_000
    keyspace.cache_bytes_max = keyspace.state.cache_bytes - excess
    keyspace.trim()
    assert 1000 + excess // 1024 == keyspace.counters.evicted_keys


def test_a_smaller_cache_is_reached_over_several_ticks() -> None:
    keyspace = opened(MemoryStore())
    for number in range(20_000):
        put(keyspace, keyspace.databases[0], b"key:%d" % number, b"v" * 2000)
    keyspace.commit()
    keyspace.trim()
    keyspace.cache_bytes_max = 0
    for tick in range(1, 6):
        keyspace.trim_if_idle()
        assert keyspace.counters.evicted_keys == 4000 * tick
    assert keyspace.state.cache_bytes == 0


def test_what_a_tick_adds_beyond_the_limit_is_evicted_in_the_next() -> None:
    keyspace = opened(MemoryStore(), cache_bytes_max=100_000)
    for tick in range(8):
        for number in range(6000):
            put(keyspace, keyspace.databases[0], b"key:%d:%d" % (tick, number), b"v")
        grown = keyspace.state.cache_bytes
        keyspace.commit()
        keyspace.trim()
        assert keyspace.state.cache_bytes <= grown / 2 + 100_000


@pytest.mark.parametrize("has_memory_limit", [False, True])
def test_eviction_skips_the_shards_of_empty_databases(has_memory_limit: bool) -> None:
    keyspace = opened(MemoryStore(), cache_bytes_max=100_000)
    if has_memory_limit:
        keyspace.memory_limit.set(100_000, EvictionPolicy.ALLKEYS_LRU)
    used = keyspace.databases[2]
    for database in keyspace.databases:
        if database is not used:
            database.cold = []  # a visit raises IndexError
    for number in range(100):
        put(keyspace, used, b"key:%d" % number, b"v" * 10_000)
        keyspace.commit()
        keyspace.trim()
    assert 50_000 < keyspace.state.cache_bytes < 120_000
