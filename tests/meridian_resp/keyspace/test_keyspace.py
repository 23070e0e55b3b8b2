"""Tests of the keyspace: effects, versions, failed commits, eviction, restarts."""

import pytest

from meridian_resp.config.choices import EvictionPolicy
from meridian_resp.errors import CommandError
from meridian_resp.keyspace.changes import Change
from meridian_resp.keyspace.database import Database
from meridian_resp.keyspace.keyspace import Keyspace
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.numbered import CEILING_AHEAD_MS, TooFewDatabases
from meridian_resp.keyspace.system_records import (
    CLOCK_KEY,
    COUNTS_KEY,
    decode_counts,
)
from meridian_resp.types.hashes.value import Hash
from storage.errors import DiskFullError, StorageError
from storage.keys import metadata_key
from storage.records import Record, decode_record, encode_string, version_of
from tests.harness.memory_store import MemoryStore

NOW_MS = 1_700_000_000_000
COLLECTIONS = {Kind.HASH: Hash}


def opened(
    store: MemoryStore,
    *,
    databases: int = 4,
    cache_bytes_max: int = 1 << 30,
    now_ms: int = NOW_MS,
) -> Keyspace:
    """A keyspace, of four databases unless told otherwise, on a store."""
    keyspace = Keyspace(store, COLLECTIONS, databases=databases, cache_bytes_max=cache_bytes_max)
    keyspace.open(now_ms)
    return keyspace


def put(
    keyspace: Keyspace, database: Database, key: bytes, value: bytes, expire_at_ms: int = 0
) -> None:
    """Write a string at once, without committing."""
    keyspace.effects.put_string(database, key, value, expire_at_ms)
    keyspace.apply()


def remove(keyspace: Keyspace, database: Database, key: bytes) -> None:
    """Delete a key at once, without committing."""
    keyspace.effects.delete(database, key)
    keyspace.apply()


def stored(store: MemoryStore, key: bytes, keyspace_id: int = 0) -> Record:
    """The committed metadata record of a key."""
    return decode_record(store.records[metadata_key(keyspace_id, key)])


def test_a_plain_string_is_stored_plainly() -> None:
    store = MemoryStore()
    keyspace = opened(store)
    put(keyspace, keyspace.databases[0], b"{tag}k\0", b"value")
    assert keyspace.databases[0].get(b"{tag}k\0") == b"value"
    keyspace.commit()
    record = store.records[metadata_key(0, b"{tag}k\0")]
    assert encode_string(version_of(record), b"value") == record


@pytest.mark.parametrize("key", [b"plain", b"with\0zero", b"{tag}key", b"\0", b""])
@pytest.mark.parametrize("expire_at_ms", [0, NOW_MS + 5000])
def test_records_decode_to_what_was_written(key: bytes, expire_at_ms: int) -> None:
    store = MemoryStore()
    keyspace = opened(store)
    put(keyspace, keyspace.databases[0], key, b"value", expire_at_ms)
    keyspace.commit()
    record = stored(store, key)
    assert (b"value", expire_at_ms or None, Kind.STRING, False) == (
        record.payload,
        record.expiry_ms,
        record.type,
        record.tombstone,
    )


def test_versions_grow_with_every_effect() -> None:
    store = MemoryStore()
    keyspace = opened(store)
    seen = []
    for value in (b"1", b"2", b"3"):
        put(keyspace, keyspace.databases[0], b"k", value)
        keyspace.commit()
        seen.append(stored(store, b"k").version)
    again = opened(store, now_ms=NOW_MS - 3_600_000)
    put(again, again.databases[0], b"k", b"4")
    again.commit()
    seen.append(stored(store, b"k").version)
    assert sorted(set(seen)) == seen


def test_versions_follow_the_clock() -> None:
    """The upper 48 bits of a version are the command's time when the clock is right."""
    keyspace = opened(MemoryStore())
    put(keyspace, keyspace.databases[0], b"k", b"1")
    assert keyspace.state.version >> 16 == NOW_MS
    keyspace.set_time(NOW_MS + 7)
    put(keyspace, keyspace.databases[0], b"k", b"2")
    assert keyspace.state.version >> 16 == NOW_MS + 7


def test_the_ceiling_is_logged_before_versions_reach_it() -> None:
    store = MemoryStore()
    keyspace = opened(store)
    with_ceiling = 0
    for step in range(100):
        keyspace.set_time(NOW_MS + step * 1000)
        put(keyspace, keyspace.databases[0], b"k", b"%d" % step)
        keyspace.commit()
        with_ceiling += any(key == CLOCK_KEY for key, _ in store.batches[-1])
        assert keyspace.state.version < keyspace.numbered.ceiling
    assert 100 * 1000 // CEILING_AHEAD_MS <= with_ceiling <= 11


def test_quick_restarts_do_not_move_the_versions_ever_further_ahead() -> None:
    """Point-in-time recovery takes the version of a write for its time."""
    store, last = MemoryStore(), 0
    for now_ms in range(NOW_MS, NOW_MS + 20_000, 1000):
        keyspace = opened(store, now_ms=now_ms)
        put(keyspace, keyspace.databases[0], b"k", b"v")
        keyspace.commit()
        before, last = last, stored(store, b"k").version
        assert last > before
        assert last >> 16 <= now_ms + CEILING_AHEAD_MS


def test_counts_are_written_in_the_batch_that_changed_them() -> None:
    store = MemoryStore()
    keyspace = opened(store)
    put(keyspace, keyspace.databases[0], b"a", b"1")
    put(keyspace, keyspace.databases[0], b"b", b"1", NOW_MS + 1000)
    put(keyspace, keyspace.databases[2], b"c", b"1")
    keyspace.commit()
    assert decode_counts(store.records[COUNTS_KEY]) == {0: (2, 1), 2: (1, 0)}
    put(keyspace, keyspace.databases[0], b"a", b"2")
    keyspace.commit()
    assert COUNTS_KEY not in dict(store.batches[-1])
    again = opened(store)
    assert [database.count for database in again.databases] == [2, 0, 1, 0]
    assert [database.expiring for database in again.databases] == [1, 0, 0, 0]


def test_nothing_to_commit() -> None:
    store = MemoryStore()
    assert opened(store).commit() is None
    assert store.batches == []


def test_deleting_what_is_not_there_is_no_change() -> None:
    store = MemoryStore()
    keyspace = opened(store)
    remove(keyspace, keyspace.databases[0], b"k")
    keyspace.effects.set_expiry(keyspace.databases[0], b"k", NOW_MS + 5)
    keyspace.apply()
    assert keyspace.commit() is None


def test_removing_an_expiry_makes_the_string_plain_again() -> None:
    keyspace = opened(MemoryStore())
    database = keyspace.databases[0]
    put(keyspace, database, b"k", b"v", NOW_MS + 1000)
    keyspace.effects.set_expiry(database, b"k", 0)
    keyspace.apply()
    assert database.peek(b"k") == b"v"
    assert database.expiring == 0


def test_reading_an_expired_key_deletes_it() -> None:
    store = MemoryStore()
    keyspace = opened(store)
    database = keyspace.databases[0]
    put(keyspace, database, b"k", b"v", NOW_MS + 10)
    keyspace.set_time(NOW_MS + 9)
    assert database.get(b"k") is not None
    keyspace.set_time(NOW_MS + 10)
    assert database.get(b"k") is None
    keyspace.apply()
    keyspace.commit()
    assert stored(store, b"k").tombstone
    assert keyspace.counters.expired_keys == 1
    assert (database.count, database.expiring) == (0, 0)


def test_expiries_are_entered_in_the_expiry_index() -> None:
    keyspace = opened(MemoryStore())
    put(keyspace, keyspace.databases[1], b"a", b"v", NOW_MS + 10)
    put(keyspace, keyspace.databases[0], b"b", b"v")
    keyspace.effects.set_expiry(keyspace.databases[0], b"b", NOW_MS + 20)
    keyspace.apply()
    keyspace.commit()
    due = keyspace.expiry_index.take_due(NOW_MS + 1000, 10)
    assert {(1, b"a"), (0, b"b")} == set(due)


def test_too_long_keys_are_refused_before_anything_is_applied() -> None:
    keyspace = opened(MemoryStore())
    keyspace.key_bytes_max = 3
    database = keyspace.databases[0]
    keyspace.effects.put_string(database, b"abc", b"1")
    keyspace.effects.put_string(database, b"abcd", b"1")
    with pytest.raises(CommandError, match="key is too long: 4 bytes given"):
        keyspace.apply()
    keyspace.effects.clear()
    assert database.get(b"abc") is None
    assert keyspace.commit() is None


def test_a_failed_commit_takes_everything_back() -> None:
    store = MemoryStore()
    keyspace = opened(store)
    first, second = keyspace.databases[:2]
    put(keyspace, first, b"old", b"1")
    keyspace.commit()
    ids = [database.keyspace_id for database in keyspace.databases]
    put(keyspace, first, b"old", b"2")
    put(keyspace, first, b"new", b"3", NOW_MS + 1000)
    keyspace.flush(first)
    put(keyspace, first, b"newer", b"4")
    keyspace.numbered.swap(first, second)
    put(keyspace, first, b"newest", b"5")
    store.is_full = True
    with pytest.raises(DiskFullError):
        keyspace.commit()
    store.is_full = False
    assert ids == [database.keyspace_id for database in keyspace.databases]
    assert first.get(b"old") == b"1"
    assert [first.get(key) for key in (b"new", b"newer", b"newest")] == [None] * 3
    assert [first.count, second.count] == [1, 0]
    assert first.expiring == 0
    assert keyspace.commit() is None
    put(keyspace, first, b"old", b"6")
    keyspace.commit()
    assert opened(store).databases[0].get(b"old") == b"6"


def test_flushing_gives_a_new_keyspace() -> None:
    store = MemoryStore()
    keyspace = opened(store)
    database = keyspace.databases[0]
    put(keyspace, database, b"k", b"old")
    keyspace.commit()
    keyspace.flush(database)
    assert database.count == 0
    assert database.get(b"k") is None
    put(keyspace, database, b"l", b"new")
    keyspace.commit()
    assert frozenset({4, 1, 2, 3}) == keyspace.numbered.live_keyspace_ids
    again = opened(store)
    assert (again.databases[0].get(b"k"), again.databases[0].get(b"l")) == (None, b"new")
    assert again.databases[0].count == 1


def test_swapping_exchanges_contents() -> None:
    """Values and counts are swapped durably. Swapping a database with itself changes nothing."""
    store = MemoryStore()
    keyspace = opened(store)
    first, second = keyspace.databases[:2]
    put(keyspace, first, b"k", b"1")
    put(keyspace, first, b"x", b"1", NOW_MS + 99)
    put(keyspace, second, b"k", b"2")
    keyspace.numbered.swap(first, second)
    keyspace.numbered.swap(first, first)
    keyspace.commit()
    for database in (keyspace, opened(store)):
        first, second = database.databases[:2]
        assert (first.get(b"k"), second.get(b"k")) == (b"2", b"1")
        assert (first.count, second.count) == (1, 2)
        assert (first.expiring, second.expiring) == (0, 1)


def test_the_cache_is_bounded() -> None:
    """Trimming after commits keeps memory near the limit, and evicted keys are still read."""
    store = MemoryStore()
    keyspace = opened(store, cache_bytes_max=200_000)
    database = keyspace.databases[0]
    for number in range(5000):
        put(keyspace, database, b"key:%d" % number, b"x" * 50)
        if number % 50 == 49:
            keyspace.commit()
            keyspace.trim()
    for _ in range(600):
        keyspace.trim()
    assert keyspace.state.cache_bytes <= 200_000
    assert keyspace.counters.evicted_keys > 3000
    assert database.count == 5000
    assert all(database.get(b"key:%d" % number) == b"x" * 50 for number in range(5000))


def test_recently_used_keys_survive_an_eviction() -> None:
    store = MemoryStore()
    keyspace = opened(store, cache_bytes_max=100_000)
    database = keyspace.databases[0]
    put(keyspace, database, b"hot", b"v")
    for number in range(3000):
        put(keyspace, database, b"key:%d" % number, b"x" * 50)
        keyspace.commit()
        keyspace.trim()
        store.reads = 0
        assert database.get(b"hot") == b"v"
        assert store.reads == 0
    assert keyspace.counters.evicted_keys > 1000


def test_dropped_caches_are_freed_in_slices() -> None:
    keyspace = opened(MemoryStore())
    for number in range(1000):
        put(keyspace, keyspace.databases[0], b"%d" % number, b"v" * 10_000)
    keyspace.flush(keyspace.databases[0])
    keyspace.commit()
    keyspace.trim_if_idle()
    assert 0 < keyspace.counters.freed_keys < 100


def test_reported_expired_records_are_due_at_once() -> None:
    keyspace = opened(MemoryStore())
    keyspace.enter_reported([(metadata_key(2, b"k\0"), 77)])
    assert keyspace.expiry_index.take_due(NOW_MS + 200, 10) == [(2, b"k\0")]


def test_counters_can_be_reset() -> None:
    counters = opened(MemoryStore()).counters
    counters.hits = counters.misses = counters.expired_keys = counters.evicted_keys = 4
    counters.reset()
    assert (
        counters.hits,
        counters.misses,
        counters.expired_keys,
        counters.evicted_keys,
    ) == (0, 0, 0, 0)


@pytest.mark.parametrize("is_swapped", [False, True])
def test_lowering_the_number_of_databases_keeps_their_keys(is_swapped: bool) -> None:
    store = MemoryStore()
    keyspace = opened(store)
    put(keyspace, keyspace.databases[3], b"k", b"1")
    if is_swapped:
        keyspace.numbered.swap(keyspace.databases[3], keyspace.databases[2])
    keyspace.commit()
    with pytest.raises(TooFewDatabases, match="1 keys are in databases beyond the first 2"):
        opened(store, databases=2)
    again = opened(store)
    remove(again, again.databases[2 if is_swapped else 3], b"k")
    again.commit()
    assert opened(store, databases=2).databases[1].count == 0


def test_a_new_database_never_reuses_a_keyspace_id() -> None:
    store = MemoryStore()
    keyspace = opened(store)
    keyspace.flush(keyspace.databases[0])
    put(keyspace, keyspace.databases[0], b"k", b"1")
    keyspace.commit()
    more = opened(store, databases=8)
    assert [database.count for database in more.databases[4:]] == [0] * 4
    ids = [database.keyspace_id for database in more.databases]
    assert len(set(ids)) == 8
    assert [database.keyspace_id for database in opened(store, databases=8).databases] == ids
    put(more, more.databases[4], b"k", b"2")
    more.commit()
    again = opened(store, databases=16)
    assert [again.databases[index].get(b"k") for index in (0, 4, 5)] == [b"1", b"2", None]


def test_overwriting_is_what_apply_would_do() -> None:
    quick, plain = opened(MemoryStore()), opened(MemoryStore())
    for keyspace in (quick, plain):
        put(keyspace, keyspace.databases[0], b"k", b"old")
        keyspace.commit()
    assert quick.overwrite(quick.databases[0], b"k", b"newer")
    put(plain, plain.databases[0], b"k", b"newer")
    assert quick.numbered.batch.entries == plain.numbered.batch.entries
    assert quick.state.version == plain.state.version
    assert quick.state.cache_bytes == plain.state.cache_bytes
    assert quick.databases[0].get(b"k") == b"newer"

    database = quick.databases[0]
    put(quick, database, b"{tag}k", b"v")
    quick.effects.put_string(database, b"expires", b"v", quick.state.now_ms + 1000)
    quick.apply()
    put(quick, database, b"gone", b"v")
    quick.effects.delete(database, b"gone")
    quick.apply()
    quick.state.write_changes()
    before = list(quick.numbered.batch.entries)
    for key in (b"{tag}k", b"expires", b"gone", b"never", b"zero\0"):
        assert not quick.overwrite(database, key, b"v")
    assert quick.numbered.batch.entries == before


def test_several_strings_are_overwritten_all_or_none() -> None:
    store = MemoryStore()
    keyspace = opened(store)
    database = keyspace.databases[0]
    for key in (b"a", b"b", b"{tag}", b"zero\0", b"k" * 600):
        put(keyspace, database, key, b"old")
    put(keyspace, database, b"expires", b"old", NOW_MS + 1)
    keyspace.commit()
    size, version = database.cache_bytes, keyspace.state.version
    for key in (b"{tag}", b"zero\0", b"k" * 600, b"expires", b"missing"):
        assert not keyspace.overwrite_all(database, [b"a", b"new", key, b"new"], 5)
    assert not keyspace.overwrite_all(database, [b"a", b"new", b"b", b"longer"], 5)
    assert (database.get(b"a"), keyspace.has_changes) == (b"old", False)
    assert keyspace.overwrite_all(database, [b"a", b"1", b"b", b"22", b"a", b"55555"], 5)
    keyspace.commit()
    assert database.get(b"a") == stored(store, b"a").payload == b"55555"
    assert version < stored(store, b"b").version == keyspace.state.version
    assert database.cache_bytes == size + 1


def test_all_observers_see_all_changes() -> None:
    keyspace = opened(MemoryStore())
    database = keyspace.databases[0]
    put(keyspace, database, b"k", b"v")
    heard: list[tuple[int, bytes, bool]] = []

    class Ear:
        def __init__(self, number: int) -> None:
            self.number = number

        def changed(self, database: Database, key: bytes, change: Change, *, is_new: bool) -> None:
            heard.append((self.number, key, is_new))

        def emptying(self, database: Database, replacement: Database | None) -> None:
            raise AssertionError("nothing is emptied")

    first, second = Ear(1), Ear(2)
    for ear in (first, second, first):
        keyspace.state.observe(ear)
    assert keyspace.overwrite(database, b"k", b"w")
    remove(keyspace, database, b"k")
    assert heard == [(1, b"k", False), (2, b"k", False)] * 2
    keyspace.state.unobserve(first)
    put(keyspace, database, b"k", b"v")
    assert heard[4:] == [(2, b"k", True)]
    keyspace.state.unobserve(second)
    assert keyspace.state.observers is None


def change(
    keyspace: Keyspace, database: Database, key: bytes, fields: dict[bytes, bytes | None]
) -> None:
    """Change a hash at once, without committing."""
    keyspace.effects.change(database, key, Kind.HASH, fields)
    keyspace.apply()


def fields_of(database: Database, key: bytes) -> dict[bytes, bytes] | None:
    """The fields of the hash at a key."""
    found = database.get_collection(key, Hash)
    return None if found is None else found.fields


def test_a_collection_has_one_record_for_each_tick() -> None:
    store = MemoryStore()
    keyspace = opened(store)
    database = keyspace.databases[0]
    for number in range(100):
        change(keyspace, database, b"k", {b"f": b"%d" % number, b"g%d" % number: b""})
    keyspace.commit()
    assert [key for key, _ in store.batches[-1]].count(database.storage_key(b"k")) == 1
    assert len(fields_of(opened(store).databases[0], b"k") or ()) == 101
    change(keyspace, database, b"k", {b"f": None})
    change(keyspace, database, b"k", {b"g%d" % number: None for number in range(100)})
    assert fields_of(database, b"k") is None
    assert database.count == 0
    keyspace.commit()
    assert stored(store, b"k").tombstone


def test_the_last_of_several_types_in_a_tick_stays() -> None:
    store = MemoryStore()
    keyspace = opened(store)
    database = keyspace.databases[0]
    change(keyspace, database, b"k", {b"f": b"1"})
    put(keyspace, database, b"k", b"string")
    change(keyspace, database, b"l", {b"f": b"1"})
    put(keyspace, database, b"l", b"string")
    remove(keyspace, database, b"l")
    change(keyspace, database, b"l", {b"f": b"2"})
    keyspace.commit()
    again = opened(store).databases[0]
    assert again.get(b"k") == b"string"
    assert fields_of(again, b"l") == {b"f": b"2"}
    assert again.count == 2


def test_a_failed_commit_undoes_changes_in_place() -> None:
    store = MemoryStore()
    keyspace = opened(store)
    database = keyspace.databases[0]
    change(keyspace, database, b"k", {b"f": b"1"})
    keyspace.commit()
    change(keyspace, database, b"k", {b"f": b"2", b"g": b"3"})
    change(keyspace, database, b"new", {b"f": b"2"})
    store.is_full = True
    with pytest.raises(DiskFullError):
        keyspace.commit()
    store.is_full = False
    assert fields_of(database, b"k") == {b"f": b"1"}
    assert fields_of(database, b"new") is None
    assert database.count == 1


def test_a_tick_that_deletes_keys_ends_without_reading_storage(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    store = MemoryStore()
    keyspace = opened(store)
    keyspace.memory_limit.set(1 << 20, EvictionPolicy.NOEVICTION)
    database = keyspace.databases[0]
    for key in (b"a", b"b"):
        keyspace.effects.put_string(database, key, b"1")
    keyspace.apply()
    remove(keyspace, database, b"a")
    remove(keyspace, database, b"b")
    keyspace.commit()
    monkeypatch.setattr(store, "get", lambda _key: 1 / 0)
    keyspace.trim()
    assert not list(database.cached())


def test_a_failed_commit_is_undone_although_reads_fail_too(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def fail(key: bytes) -> None:
        raise StorageError("unreadable")

    store = MemoryStore()
    keyspace = opened(store)
    database = keyspace.databases[0]
    put(keyspace, database, b"k", b"old")
    keyspace.commit()
    put(keyspace, database, b"k", b"undone")
    put(keyspace, database, b"new", b"undone")
    keyspace.numbered.libraries.set({"a": b"undone"})
    store.is_full = True
    with monkeypatch.context() as patch, pytest.raises(StorageError):
        patch.setattr(store, "get", fail)
        keyspace.commit()
    assert (database.get(b"k"), database.count) == (b"old", 1)
    assert not keyspace.numbered.libraries.entries
    assert keyspace.commit() is None
