"""Tests of walking over all keys: SCAN's cursor, KEYS in slices, RANDOMKEY."""

import random
import weakref
from collections import Counter
from collections.abc import Iterator

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meridian_resp.keyspace.database import SHARDS, Database
from meridian_resp.keyspace.jobs import finish
from meridian_resp.keyspace.keyspace import Keyspace
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.scanning import (
    EXAMINED_MAX,
    SLICE_RECORDS,
    random_key,
    scan,
    walk_expiring,
    walk_in_slices,
    walk_slot,
)
from storage import WriteBatch
from storage.keys import element_key, metadata_key, slot_of
from storage.records import Record, encode_record, encode_string
from tests.harness.command_runner import CommandRunner
from tests.harness.memory_store import MemoryStore

NOW_MS = 1_700_000_000_000

# Many share the slot of a tag, so that cursors stop within a slot.
keys = st.one_of(
    st.binary(max_size=3),
    st.integers(0, 60).map(lambda number: b"{tag}%d" % number),
)


def filled(present: list[bytes], expired: list[bytes] | None = None) -> tuple[Keyspace, Database]:
    """Database 0 with these keys; others hold keys and elements that must not be seen."""
    store = MemoryStore()
    keyspace = Keyspace(store, {}, databases=2, cache_bytes_max=1 << 30)
    keyspace.open(NOW_MS)
    database, other = keyspace.databases
    for key in present:
        keyspace.effects.put_string(database, key, b"v")
        keyspace.effects.put_string(other, key + b"?", b"v")
    for key in expired or []:
        keyspace.effects.put_string(database, key, b"v", NOW_MS - 1)
    keyspace.apply()
    keyspace.commit()
    element = element_key(metadata_key(0, b"{tag}set"), 0, 1, b"member")
    store.records[element] = encode_string(1, b"")
    return keyspace, database


def walked(
    keyspace: Keyspace, database: Database, count: int, between: list[bytes]
) -> list[bytes]:
    """All keys of a whole SCAN; after each step one key of `between` comes or goes."""
    found: list[bytes] = []
    cursor, steps = 0, 0
    while True:
        cursor, some = finish(scan(database, cursor, count))
        found += [key for key, _ in some]
        if between:
            key = between[steps % len(between)]
            if database.get(key) is None:
                keyspace.effects.put_string(database, key, b"v")
            else:
                keyspace.effects.delete(database, key)
        keyspace.apply()
        steps += 1
        if not cursor:
            return found
        assert steps < 1000


@given(st.lists(keys, unique=True, max_size=40), st.integers(1, 15))
def test_a_walk_meets_every_key_once(present: list[bytes], count: int) -> None:
    assert sorted(present) == sorted(walked(*filled(present), count, []))


@given(
    st.lists(keys, unique=True, max_size=40),
    st.lists(keys, unique=True, min_size=1, max_size=8),
    st.integers(1, 5),
)
def test_a_scan_returns_keys_that_exist_throughout(
    present: list[bytes], changing: list[bytes], count: int
) -> None:
    found = Counter(walked(*filled(present), count, changing))
    for key in set(present) - set(changing):
        assert found[key] == 1
    assert set(found) <= set(present) | set(changing)


@given(st.integers(0, 2**64 - 1))
def test_any_cursor_is_safe(cursor: int) -> None:
    """An invented cursor returns keys of the database or ends the scan."""
    present = [b"{tag}%d" % number for number in range(20)]
    following, some = finish(scan(filled(present)[1], cursor, 3))
    assert {key for key, _ in some} <= set(present)
    assert 0 <= following < 2**64


def test_a_step_over_nothing_is_bounded() -> None:
    last = max((b"%d" % number for number in range(20_000)), key=slot_of)
    keyspace, database = filled([b"%d" % number for number in range(EXAMINED_MAX + 500)] + [last])
    for number in range(EXAMINED_MAX + 500):
        keyspace.effects.delete(database, b"%d" % number)
    keyspace.effects.put_string(database, last, b"v")
    keyspace.apply()
    cursor, some = finish(scan(database, 0, 10))
    assert (cursor > 0, some) == (True, [])
    assert walked(keyspace, database, 10, []) == [last]


def test_expired_keys_are_skipped_and_deleted() -> None:
    keyspace, database = filled([b"a"], [b"b", b"{tag}c"])
    assert walked(keyspace, database, 10, []) == [b"a"]
    assert database.count == 1


@given(st.lists(keys, unique=True, max_size=30))
def test_a_walk_in_slices_visits_every_key_once(present: list[bytes]) -> None:
    visited: list[tuple[bytes, int]] = []
    for _ in walk_in_slices(filled(present)[1], lambda key, kind: visited.append((key, kind))):
        pass
    assert sorted(visited) == sorted((key, int(Kind.STRING)) for key in present)


def test_long_walks_run_in_slices() -> None:
    present = [b"%d" % number for number in range(20_000)]
    visited: list[bytes] = []
    slices = sum(1 for _ in walk_in_slices(filled(present)[1], lambda key, _: visited.append(key)))
    assert slices > 1
    assert sorted(visited) == sorted(present)


@pytest.mark.parametrize("work", ["walk", "calendar"])
def test_a_walk_pins_no_memtable_between_slices(work: str) -> None:
    _, database = filled([b"%d" % number for number in range(3 * SLICE_RECORDS)])
    store = database.state.store
    scans: list[weakref.ref[Iterator[tuple[bytes, bytes]]]] = []

    class Watched:
        get, commit, prepare_scan = store.get, store.commit, store.prepare_scan

        def scan_keys(
            self, start: bytes, end: bytes, batch: WriteBatch | None = None
        ) -> Iterator[tuple[bytes, bytes]]:
            scan = (entry for entry in store.scan(start, end, batch))
            scans.append(weakref.ref(scan))
            return scan

    database.state.store = Watched()
    slices = (
        walk_expiring(database.state, database.keyspace_id, 0)
        if work == "calendar"
        else walk_in_slices(database, lambda key, kind: None)
    )
    for _ in slices:
        assert scans[-1]() is None
    assert len(scans) > 2


def test_the_expiry_index_can_be_filled_from_storage() -> None:
    keyspace, database = filled([b"plain"], [b"over"])
    store = keyspace.state.store
    assert isinstance(store, MemoryStore)
    soon = encode_record(Record(1, b"v", expiry_ms=NOW_MS + 500))
    store.records[metadata_key(0, b"soon")] = soon
    store.records[metadata_key(1, b"elsewhere")] = soon
    keyspace.expiry_index.take_due(NOW_MS + 10_000, 100)
    for _ in walk_expiring(database.state, database.keyspace_id, 0):
        pass
    due = keyspace.expiry_index.take_due(NOW_MS + 10_000, 100)
    assert sorted(due) == [(0, b"over"), (0, b"soon")]


def test_random_keys_are_keys() -> None:
    """Every key comes up, no other does, and an empty database has none."""
    present = [b"a", b"b", b"{tag}1", b"{tag}2"]
    _, database = filled(present)
    rng = random.Random(5)
    assert {finish(random_key(database, rng)) for _ in range(500)} == set(present)
    assert finish(random_key(filled([])[1], rng)) is None


def test_random_key_of_expired_ones() -> None:
    assert finish(random_key(filled([], [b"a"])[1], random.Random(5))) is None


def test_random_key_among_many_tombstones() -> None:
    keyspace, database = filled([b"%d" % number for number in range(EXAMINED_MAX + 500)])
    for number in range(EXAMINED_MAX + 500):
        keyspace.effects.delete(database, b"%d" % number)
    # Hashes differ in each process: two in neighbouring shards are hardly ever both drawn.
    far = hash(b"") ^ (SHARDS // 2)
    names = (b"some%d" % number for number in range(100_000))
    some = next(name for name in names if (hash(name) ^ far) % SHARDS == 0)
    for key in (b"", some):
        keyspace.effects.put_string(database, key, b"v")
    keyspace.apply()
    keyspace.commit()
    rng = random.Random(5)
    assert {finish(random_key(database, rng)) for _ in range(60)} == {b"", some}
    database.drop_cache()
    assert finish(random_key(database, rng)) in (b"", some)


def test_continuous_writes_do_not_stall_a_walk() -> None:
    store = MemoryStore()
    keyspace = Keyspace(store, {}, databases=1, cache_bytes_max=1 << 20)
    keyspace.open(1_700_000_000_000)
    keyspace.effects.put_string(keyspace.databases[0], b"k", b"v")
    keyspace.apply()
    keyspace.commit()
    store.prepare_scan = lambda start: True  # type: ignore[method-assign] # a stand-in
    seen: list[bytes] = []
    slices = sum(
        1 for _ in walk_in_slices(keyspace.databases[0], lambda key, kind: seen.append(key))
    )
    assert seen == [b"k"] and slices == 400


@pytest.mark.parametrize("count", [2, 10, 100])
def test_randomkey_returns_all_keys_about_equally_often(count: int) -> None:
    """However close their slots are."""
    names = [b"key%d" % number for number in range(count)]
    _, database = filled(names)
    rng = random.Random(1)
    seen = Counter(finish(random_key(database, rng)) for _ in range(50 * count))
    assert set(seen) == set(names)
    assert 15 <= min(seen.values()) <= max(seen.values()) <= 100


@pytest.mark.parametrize("is_paused", [False, True])
def test_randomkey_does_not_visit_all_expired_keys_at_every_call(is_paused: bool) -> None:
    store = MemoryStore()
    keyspace = Keyspace(store, {}, databases=1, cache_bytes_max=1 << 30)
    keyspace.open(NOW_MS)
    database = keyspace.databases[0]
    for number in range(EXAMINED_MAX + 5000):
        keyspace.effects.put_string(database, b"%d" % number, b"v", NOW_MS + 1)
        keyspace.apply()
    keyspace.commit()
    keyspace.set_time(NOW_MS + 2)
    keyspace.state.is_paused = is_paused
    looked_at = 0
    plain_scan = store.scan

    def counting(
        start: bytes, end: bytes, batch: WriteBatch | None = None
    ) -> Iterator[tuple[bytes, bytes]]:
        nonlocal looked_at
        for entry in plain_scan(start, end, batch):
            looked_at += 1
            yield entry

    store.scan = counting  # type: ignore[method-assign] # a stand-in
    assert finish(random_key(database, random.Random(1))) is None
    keyspace.apply()
    assert (looked_at <= 2 * EXAMINED_MAX) == is_paused


SLOT = slot_of(b"a")


def keys_of(database: Database, slot: int, keys_max: int | None = None) -> list[bytes]:
    """All that a walk collects."""
    steps = walk_slot(database, slot, keys_max)
    while True:
        try:
            next(steps)
        except StopIteration as stop:
            found: list[bytes] = stop.value
            return found


def slot_of_keys(count: int) -> CommandRunner:
    """Some keys in one slot, and a key beside it."""
    runner = CommandRunner()
    runner.commits = False
    for number in range(count):
        runner.run("set", f"{{a}}{number:04}", "x")
    runner.run("set b x")
    return runner


def test_only_living_keys_of_the_slot_and_database_count() -> None:
    runner = slot_of_keys(4)
    runner.run("del {a}0000")
    runner.run("pexpire {a}0001 5")
    runner.run("select 1")
    runner.run("set {a}0009 x")
    runner.pass_ms(6)
    database = runner.keyspace.databases[0]
    assert keys_of(database, SLOT) == [b"{a}0002", b"{a}0003"]
    assert keys_of(runner.keyspace.databases[1], SLOT) == [b"{a}0009"]
    assert keys_of(runner.keyspace.databases[2], SLOT) == []


def test_a_walk_yields_and_resumes_at_its_position() -> None:
    runner = slot_of_keys(SLICE_RECORDS * 2 + 1)
    database = runner.keyspace.databases[0]
    assert len(list(walk_slot(database, SLOT))) == 2
    assert len(keys_of(database, SLOT)) == SLICE_RECORDS * 2 + 1
    assert len(keys_of(database, SLOT, SLICE_RECORDS + 1)) == SLICE_RECORDS + 1


def test_the_last_slot_ends_before_the_system_records() -> None:
    runner = CommandRunner()
    key = next(b"%d" % number for number in range(100_000) if slot_of(b"%d" % number) == 16383)
    runner.run(b"set", key, b"x")
    assert keys_of(runner.keyspace.databases[0], 16383) == [key]
