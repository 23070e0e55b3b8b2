"""The costs of a collection of constant size do not grow with the number of past elements."""

from collections.abc import Iterator
from typing import Any

import pytest

from meridian_resp.keyspace import value_records
from storage.store import Store
from tests.meridian_resp.types.test_large_collections import Server

#: The commands that add and remove a job, and one that reads all jobs.
QUEUES = {
    "hash": ("HSET q {0} value", "HDEL q {0}", "HGETALL q"),
    "set": ("SADD q {0}", "SREM q {0}", "SMEMBERS q"),
    "sorted set": ("ZADD q {0} {0}", "ZREM q {0}", "ZRANGE q 0 -1"),
    "list": ("LPUSH q {0}", "LREM q -1 {0}", "LRANGE q 0 -1"),
    "stream": ("XADD q {0}-1 field value", "XDEL q {0}-1", "XRANGE q - +"),
}
FIRST = 10**15


@pytest.fixture
def scanned(monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """The storage keys that scans have passed."""
    keys, scan = list[bytes](), Store.scan

    def noting(*arguments: Any) -> Iterator[tuple[bytes, bytes]]:
        for key, record in scan(*arguments):
            keys.append(key)
            yield key, record

    monkeypatch.setattr(Store, "scan", noting)
    return keys


@pytest.mark.parametrize("has_restarts", [False, True])
@pytest.mark.parametrize("kind", QUEUES)
def test_a_load_passes_few_tombstones(
    kind: str, has_restarts: bool, scanned: list[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first job is never removed, so all tombstones lie between the elements."""
    monkeypatch.setattr(value_records, "TOMBSTONES_MIN", 200)
    monkeypatch.setattr(value_records, "TOMBSTONES_PER_ELEMENT", 2)
    monkeypatch.setattr(value_records, "_BYTES_PER_TOMBSTONE", 100)
    (add, remove, read), server = QUEUES[kind], Server()
    server.reply(*[add.format(FIRST + number) for number in range(101)])
    for start in range(FIRST + 1, FIRST + 2000, 50):
        server.reply(*[add.format(start + 100 + number) for number in range(50)])
        server.reply("MULTI", *[remove.format(start + number) for number in range(50)], "EXEC")
        server = server.restarted() if has_restarts else server
    expected, server = server.reply(read), server.restarted()
    scanned.clear()
    assert sorted(server.reply(read)) == sorted(expected)
    assert 100 < len(scanned) < 400


def test_a_load_passes_few_tombstones_of_long_removals(scanned: list[bytes]) -> None:
    """The key is a placeholder at the end of each tick."""
    server, commands = Server(), []
    for start in range(0, 20_000, 500):
        members = " ".join([f"{number} {FIRST + number}" for number in range(start, start + 500)])
        commands += f"ZADD q {members}", f"ZREMRANGEBYSCORE q 0 {start + 399}"
    server.reply(*commands)
    server = server.restarted()
    scanned.clear()
    assert server.reply("ZRANGE q 0 -1") == [str(FIRST + one) for one in range(19_900, 20_000)]
    assert len(scanned) < 7000


@pytest.mark.parametrize(("frame", "rewrites"), [(("PING", "PING"), 1), (("MULTI", "EXEC"), 0)])
def test_a_tick_rewrites_one_collection_and_none_within_a_transaction(
    monkeypatch: pytest.MonkeyPatch, frame: tuple[str, str], rewrites: int
) -> None:
    """Each SCAN writes the records of the changed keys."""
    monkeypatch.setattr(value_records, "TOMBSTONES_MIN", 1)
    monkeypatch.setattr(value_records, "TOMBSTONES_PER_ELEMENT", 0)
    monkeypatch.setattr(value_records, "_BYTES_PER_TOMBSTONE", 1 << 20)
    server, members = Server(), " ".join([str(FIRST + number) for number in range(100)])
    server.node.settings.tick_time_max_us = 10**9
    server.reply(*[f"SADD {key} {members}" for key in range(10)])
    server.reply(*[f"SREM {key} {FIRST}" for key in range(10)])
    before = len(server.elements())
    commands = [one for key in range(10) for one in (f"SADD {key} new", "SCAN 0 COUNT 1")]
    server.reply(frame[0], *commands, frame[1])
    assert len(server.elements()) - before == 10 + 99 * rewrites


def test_pops_cause_no_rewrites() -> None:
    server, elements = Server(), " ".join([str(FIRST + number) for number in range(100)])
    server.reply(f"RPUSH q {elements}")
    for _ in range(100):
        server.reply(f"RPUSH q {elements}", "LPOP q 100")
    assert len(server.elements()) == 100


def test_trimming_beside_a_pending_entry_passes_few_tombstones(scanned: list[bytes]) -> None:
    server = Server()
    server.reply(*[f"XADD q {number}-1 field value" for number in range(1, 2001)])
    server.reply("XGROUP CREATE q g 0", "XREADGROUP GROUP g stuck COUNT 1 STREAMS q >")
    server.reply("XGROUP SETID q g 9999")
    server = server.restarted()
    server.keyspace.cache_bytes_max = 100_000
    for number in range(2001, 2501):
        scanned.clear()
        server.reply(f"XADD q MAXLEN 2000 ACKED {number}-1 field value")
    assert 0 < len(scanned) < 10
    assert [entry[0] for entry in server.reply("XRANGE q - + COUNT 2")] == ["1-1", "502-1"]
