from collections.abc import Iterator
from itertools import islice
from random import Random
from typing import TYPE_CHECKING

import pytest

from meridian_resp.config.choices import EvictionPolicy
from meridian_resp.keyspace.database import SHARD_MASK, SHARDS
from meridian_resp.keyspace.jobs import finish
from meridian_resp.keyspace.keyspace import Keyspace
from meridian_resp.keyspace.scanning import random_key, scan, walk_in_slices
from meridian_resp.types import collection_classes
from storage.entry_format import (
    EntryKind,
    KeyCounts,
    decode_effects,
    encode_effects,
    next_keyspace,
)
from storage.errors import CorruptionError
from storage.group_log import GroupLog
from storage.group_state import GroupState
from storage.keys import slot_of
from storage.records import VERSION_COUNTER_BITS
from tests.harness.memory_store import MemoryStore

if TYPE_CHECKING:
    from meridian_resp.keyspace.database import Database

NOW_MS = 1_700_000_000_000
#: Slots of two partitions, which alternate.
SLOTS = {0: [(0, 4000), (8001, 12000)], 1: [(4001, 8000), (12001, 16383)]}


class Node:
    """A keyspace that leads partitions. A test decides when their entries are applied."""

    def __init__(self) -> None:
        self.store = MemoryStore()
        self.keyspace = Keyspace(
            self.store, collection_classes(), databases=1, cache_bytes_max=1 << 30
        )
        self.keyspace.open(NOW_MS)
        self.partitions = self.keyspace.divide()
        self.databases: dict[int, Database] = {}
        self.logs = {
            number: GroupLog(number, GroupState(counts=KeyCounts(1, 0, 0))) for number in SLOTS
        }
        for number in SLOTS:
            self.lead(number)

    def lead(self, number: int) -> None:
        """Begin to serve a partition."""
        self.databases[number] = self.partitions.open(self.logs[number], SLOTS[number])

    def put(self, key: bytes, value: bytes) -> None:
        """SET."""
        database = self.keyspace.state.find_database(0, key)
        assert database is not None
        self.keyspace.effects.put_string(database, key, value)
        self.keyspace.apply()

    def append(self) -> None:
        """End the tick: its changes are in the logs."""
        for number, effects, counts in self.keyspace.take_writes():
            log = self.logs[number]
            index = log.last + 1
            log.add(
                encode_effects(log.group, 1, index, self.keyspace.state.version, effects, counts)
            )

    def apply(self) -> None:
        """Commit everything that is in the logs."""
        for log in self.logs.values():
            for entry in log.take(log.last):
                if entry[4] == EntryKind.EFFECTS:
                    self.store.records.update(decode_effects(entry))

    def all_keys(self) -> set[bytes]:
        """KEYS *."""
        found: list[bytes] = []
        for _ in walk_in_slices(self.partitions.whole, lambda key, _: found.append(key)):
            pass
        assert len(found) == len(set(found))
        return set(found)


@pytest.fixture
def node() -> Iterator[Node]:
    """One with two partitions and the keys 0 to 99."""
    made = Node()
    for number in range(100):
        made.put(b"%d" % number, b"first")
    made.append()
    yield made


def test_commands_see_what_storage_does_not_have_yet(node: Node) -> None:
    whole = node.partitions.whole
    expected = {b"%d" % number for number in range(100)}
    assert not node.store.records
    for key in (b"new", b"5"):
        node.put(key, b"second")
        assert whole.get(key) == b"second"
    assert node.all_keys() == expected | {b"new"}
    assert whole.count == 101 == sum(database.count for database in node.databases.values())
    assert len(finish(scan(whole, 0, 1000))[1]) == 101
    found, cursor = [], 0
    while True:
        cursor, keys = finish(scan(whole, cursor, 10))
        found += [key for key, _ in keys]
        if not cursor:
            break
    assert sorted(found) == sorted(expected | {b"new"})
    assert finish(random_key(whole, Random(1))) in expected | {b"new"}


def test_deleted_keys_stay_cached_until_their_deletion_is_applied(node: Node) -> None:
    node.apply()
    keyspace = node.keyspace
    keyspace.memory_limit.set(1 << 20, EvictionPolicy.NOEVICTION)
    database = keyspace.state.find_database(0, b"5")
    assert database is not None
    keyspace.effects.delete(database, b"5")
    keyspace.apply()
    node.append()
    keyspace.trim()
    assert database.get(b"5") is None
    node.apply()
    keyspace.trim()
    assert b"5" not in dict(database.cached())
    assert database.get(b"5") is None


def test_the_search_for_deleted_keys_ends_with_the_limit(node: Node) -> None:
    """Without a limit, it would miss a second deletion, and drop the key after the first one."""
    node.apply()
    keyspace, limit = node.keyspace, node.keyspace.memory_limit
    key = min(node.all_keys(), key=lambda one: hash(one) & SHARD_MASK)
    database = keyspace.state.find_database(0, key)
    assert database is not None
    limit.set(1 << 20, EvictionPolicy.NOEVICTION)
    search = limit.forget_earlier()
    limit.set(0, EvictionPolicy.NOEVICTION)
    keyspace.effects.delete(database, key)
    keyspace.apply()
    node.append()
    list(islice(search, SHARDS // 2))
    node.put(key, b"again")
    node.append()
    node.apply()
    keyspace.effects.delete(database, key)
    keyspace.apply()
    node.append()
    list(search)
    assert database.get(key) is None


def test_values_stay_cached_until_they_are_applied(node: Node) -> None:
    node.keyspace.cache_bytes_max = 0
    for _ in range(1000):
        node.keyspace.trim()
    assert node.partitions.whole.get(b"7") == b"first"
    assert node.keyspace.state.cache_bytes
    node.apply()
    for _ in range(1000):
        node.keyspace.trim()
    assert not node.keyspace.state.cache_bytes
    assert node.partitions.whole.get(b"7") == b"first"


def test_the_next_leader_begins_with_what_is_applied(node: Node) -> None:
    """Uncommitted changes are gone, with their counts."""
    node.apply()
    before = node.databases[0].count
    for number in range(100, 200):
        node.put(b"%d" % number, b"lost")
    log = node.logs[0]
    node.partitions.close(node.databases[0])
    node.append()
    assert log.applied == log.last
    assert all(slot_of(key) not in range(4001) for key in node.all_keys())
    assert node.partitions.whole.count == node.databases[1].count
    node.lead(0)
    assert node.databases[0].count == before


def test_flushing_gives_each_partition_a_new_keyspace(node: Node) -> None:
    node.apply()
    node.keyspace.flush(node.partitions.whole)
    assert node.all_keys() == set() and node.partitions.whole.get(b"1") is None
    node.put(b"1", b"after")
    node.append()
    node.apply()
    assert node.all_keys() == {b"1"}
    assert sorted(log.counts for log in node.logs.values()) == [
        KeyCounts(next_keyspace(1), 0, 0),
        KeyCounts(next_keyspace(1), 1, 0),
    ]


def test_a_walk_past_damage_tries_only_the_slots_of_its_partition(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    node, tried = Node(), []
    node.put(b"a", b"1")

    def failing(start: bytes, *_: object) -> None:
        tried.append(start)
        raise CorruptionError("", None, "planted")

    monkeypatch.setattr(node.store, "scan_keys", failing)
    for _ in walk_in_slices(node.databases[1], lambda *_: None, skips_damage=True):
        pass
    assert len(tried) == sum(last + 1 - first for first, last in SLOTS[1])


def test_partitions_that_open_together_move_versions_by_1_ms_at_most(node: Node) -> None:
    state = node.keyspace.state
    node.logs[0].version = (NOW_MS + 60) << VERSION_COUNTER_BITS  # from a clock that is ahead
    for _ in range(1000):
        node.partitions.close(node.databases[0])
        node.lead(0)
    assert state.version >> VERSION_COUNTER_BITS <= NOW_MS + 61


@pytest.mark.parametrize("seed", range(5))
def test_records_are_current_whenever_the_log_is_applied(node: Node, seed: int) -> None:
    rng, model = Random(seed), {b"%d" % number: b"first" for number in range(10)}
    for step in range(1000):
        key = rng.choice(list(model))
        match rng.randrange(30):
            case 0 | 1:
                node.append()
            case 2:
                node.apply()
            case number if number < 15:
                model[key] = b"<%d>" % step
                node.put(key, model[key])
        database = node.keyspace.state.find_database(0, key)
        assert database is not None
        assert (database.newest_record(database.storage_key(key)) or b"").endswith(model[key])


def test_the_reads_of_a_tick_decode_each_unapplied_entry_once(
    node: Node, monkeypatch: pytest.MonkeyPatch
) -> None:
    decoded: list[bytes] = []
    monkeypatch.setattr(
        "meridian_resp.keyspace.database.decode_effects",
        lambda entry: decoded.append(entry) or decode_effects(entry),
    )
    for number in range(1, 20):
        node.put(b"new%d" % number, b"")
        assert len(node.all_keys()) == 100 + number
    assert len(decoded) == len(node.logs)
    node.append()
    assert not node.keyspace.state.unapplied


def test_a_scan_finds_the_keys_that_another_leader_has_added_to_a_slot(node: Node) -> None:
    whole, names = node.partitions.whole, {b"{b}%d" % number for number in range(300)}
    for key in names:
        node.put(key, b"")
    node.append()
    node.apply()
    cursor, _ = finish(scan(whole, slot_of(b"b") << 32, 1))
    key_of = node.databases[0].storage_key
    node.partitions.close(node.partitions.led[0])
    node.store.records[key_of(b"{b}new")] = node.store.records[key_of(b"{b}0")]
    node.lead(0)
    assert b"{b}new" in dict(finish(scan(whole, cursor, 1000))[1])
