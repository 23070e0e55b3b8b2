"""Tests of one database's cache in front of storage."""

import pytest

from meridian_resp.errors import WRONG_TYPE, CommandError
from meridian_resp.keyspace.database import SHARDS, Database
from meridian_resp.keyspace.keyspace import Keyspace
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.value_records import PACKED, live_of
from meridian_resp.keyspace.values import ABSENT, NEVER, Entry, live_bytes
from meridian_resp.types.hashes.value import Hash
from storage.errors import CorruptionError
from storage.keys import metadata_key
from storage.records import Record, encode_record, encode_string, encode_tombstone
from tests.harness.memory_store import MemoryStore

NOW_MS = 1_700_000_000_000
COLLECTIONS = {Kind.HASH: Hash}


def database_on(store: MemoryStore) -> Database:
    """Database 1 of a keyspace on the store."""
    keyspace = Keyspace(store, COLLECTIONS, databases=2, cache_bytes_max=1 << 30)
    keyspace.open(NOW_MS)
    return keyspace.databases[1]


def test_a_value_is_read_from_storage_once() -> None:
    store = MemoryStore()
    store.records[metadata_key(1, b"k")] = encode_string(7, b"v")
    database = database_on(store)
    store.reads = 0
    assert [database.get(b"k") for _ in range(3)] == [b"v"] * 3
    assert store.reads == 1


def test_asking_for_unknown_keys_costs_no_memory() -> None:
    database = database_on(MemoryStore())
    assert database.get(b"k") is None
    assert database.peek(b"k") is NEVER
    assert list(database.cached()) == []
    assert database.cache_bytes == 0


def test_databases_see_their_own_keys_only() -> None:
    store = MemoryStore()
    store.records[metadata_key(0, b"k")] = encode_string(7, b"v")
    assert database_on(store).get(b"k") is None


def test_an_expired_key_is_hidden_but_not_deleted_while_writes_are_refused() -> None:
    store = MemoryStore()
    expired = Record(7, b"v", Kind.STRING, expiry_ms=NOW_MS - 1)
    store.records[metadata_key(1, b"k")] = encode_record(expired)
    database = database_on(store)
    database.state.may_log = False
    assert database.get(b"k") is None
    assert database.state.pending == []
    database.state.may_log = True
    assert database.get(b"k") is None
    assert len(database.state.pending) == 1


def test_another_type_is_refused_as_a_string() -> None:
    store = MemoryStore()
    store.records[metadata_key(1, b"k")] = encode_record(
        Record(7, PACKED + Hash().pack(), Kind.HASH)
    )
    with pytest.raises(CommandError) as refusal:
        database_on(store).get_string(b"k")
    assert refusal.value.text == WRONG_TYPE


def test_expiries() -> None:
    """The expiry is 0 for a persistent key and None for a missing one."""
    store = MemoryStore()
    store.records[metadata_key(1, b"plain")] = encode_string(7, b"v")
    expiring = Record(7, b"v", expiry_ms=NOW_MS + 5)
    store.records[metadata_key(1, b"expiring")] = encode_record(expiring)
    database = database_on(store)
    found = [database.expire_at_ms(key) for key in (b"plain", b"expiring", b"none")]
    assert found == [0, NOW_MS + 5, None]
    assert database.get_string(b"expiring") == b"v"


def test_peeking_does_not_expire() -> None:
    """`peek` shows what is stored whatever the time, and records nothing."""
    store = MemoryStore()
    store.records[metadata_key(1, b"k")] = encode_record(Record(7, b"v", expiry_ms=NOW_MS - 5))
    database = database_on(store)
    live = database.peek(b"k")
    assert isinstance(live, Entry)
    assert live.value == b"v"
    assert database.state.pending == []
    assert database.get(b"k") is None
    assert len(database.state.pending) == 1


def test_forgetting_reads_storage_again() -> None:
    store = MemoryStore()
    store.records[metadata_key(1, b"k")] = encode_string(7, b"old")
    database = database_on(store)
    assert database.get(b"k") == b"old"
    assert database.cache_bytes == live_bytes(b"k", b"old")
    store.records[metadata_key(1, b"k")] = encode_string(8, b"new")
    database.forget(b"k")
    assert database.cache_bytes == 0
    assert database.get(b"k") == b"new"


def test_dropping_the_cache_hands_the_shards_over() -> None:
    store = MemoryStore()
    for number in range(50):
        store.records[metadata_key(1, b"%d" % number)] = encode_string(7, b"v")
    database = database_on(store)
    for number in range(50):
        database.get(b"%d" % number)
    dropped = database.drop_cache()
    assert sum(len(shard) for shards in dropped for shard in shards) == 50
    assert (database.cache_bytes, list(database.cached())) == (0, [])
    assert len(database.hot) == len(database.cold) == SHARDS


@pytest.mark.parametrize("key", [b"k", b"{a}b", b"\0"])
def test_storage_keys_carry_the_keyspace(key: bytes) -> None:
    keyspace = Keyspace(MemoryStore(), COLLECTIONS, databases=2, cache_bytes_max=1 << 30)
    database = keyspace.databases[1]
    assert database.storage_key(key) == metadata_key(1, key)
    keyspace.flush(database)
    assert database.storage_key(key) == metadata_key(database.keyspace_id, key)
    assert database.keyspace_id == 2


def test_records_become_values() -> None:
    """Everything but a plain string is an entry with what the record says."""
    plain = live_of(encode_string(1, b"v"), COLLECTIONS)
    assert plain == b"v"
    expiring = live_of(encode_record(Record(1, b"v", expiry_ms=9)), COLLECTIONS)
    assert isinstance(expiring, Entry)
    assert (expiring.kind, expiring.value, expiring.expire_at_ms) == (Kind.STRING, b"v", 9)
    assert live_of(encode_tombstone(1), COLLECTIONS) is ABSENT
    made = Hash()
    made.apply({b"f": b"1"})
    record = encode_record(Record(1, PACKED + made.pack(), Kind.HASH, expiry_ms=9))
    entry = live_of(record, COLLECTIONS)
    assert isinstance(entry, Entry)
    assert isinstance(entry.value, Hash)
    assert (entry.value.fields, entry.expire_at_ms) == ({b"f": b"1"}, 9)


@pytest.mark.parametrize(
    ("kind", "payload"), [(Kind.HASH, b""), (Kind.HASH, b"\1"), (Kind.STREAM, b"\0\x90")]
)
def test_records_of_unknown_form_are_refused(kind: Kind, payload: bytes) -> None:
    with pytest.raises(CorruptionError):
        live_of(encode_record(Record(1, payload, kind)), COLLECTIONS)
