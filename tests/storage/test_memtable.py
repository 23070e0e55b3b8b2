"""The memtable against a plain dict."""

import random
from itertools import combinations
from unittest.mock import patch

import pytest
from hypothesis import given
from hypothesis import strategies as st

from storage import key_order
from storage import memtable as memtable_module
from storage.keys import element_key, element_prefix, metadata_key
from storage.memtable import ENTRY_BYTES, Memtable
from storage.records import encode_string

KEYS = st.binary(min_size=1, max_size=3).map(lambda raw: bytes((raw[0] % 4,)) + raw[1:])
ACTIONS = st.lists(
    st.one_of(
        st.tuples(st.just("put"), KEYS),
        st.tuples(st.just("scan"), st.tuples(KEYS, KEYS)),
        st.tuples(st.just("step"), st.integers(0, 3)),
    ),
    max_size=60,
)


@given(ACTIONS)
def test_a_memtable_behaves_like_a_sorted_dict(actions: list[tuple[str, object]]) -> None:
    with patch.object(key_order, "STEP_KEYS", 1):
        compare_with_a_dict(actions)


def compare_with_a_dict(actions: list[tuple[str, object]]) -> None:
    """Do the actions to a memtable and a dict."""
    memtable = Memtable()
    model: dict[bytes, bytes] = {}
    for version, (action, operand) in enumerate(actions):
        if action == "put":
            assert isinstance(operand, bytes)
            record = encode_string(version, b"")
            memtable.apply([(operand, record)])
            model[operand] = record
            continue
        if action == "step":
            assert isinstance(operand, int)
            memtable.sort_step(operand)
            continue
        assert isinstance(operand, tuple)
        start, end = min(operand), max(operand)
        expected = [(key, model[key]) for key in sorted(model) if start <= key < end]
        assert expected == list(memtable.scan(start, end))
    assert len(model) == memtable.count()
    assert sorted(model.items()) == list(memtable.scan(b"", b"\xff"))


#: The key of a collection, its elements in several generations, and beginnings of their keys.
ELEMENT_KEYS = st.builds(
    lambda generation, name, length: element_key(metadata_key(1, b"k"), generation, 1, name)[
        :length
    ],
    st.sampled_from([1, 2, 256]),
    st.binary(max_size=1),
    st.integers(8, 30),
)


@given(
    st.lists(
        st.tuples(st.just("put"), ELEMENT_KEYS)
        | st.tuples(st.just("scan"), st.tuples(ELEMENT_KEYS, ELEMENT_KEYS))
    )
)
def test_scans_may_span_generations(actions: list[tuple[str, object]]) -> None:
    compare_with_a_dict(actions)


def test_a_generation_is_sorted_without_the_older_ones() -> None:
    memtable, key = Memtable(), metadata_key(1, b"k")
    memtable.apply([(element_key(key, 1, 1, b"%d" % number), b"r") for number in range(5000)])
    memtable.apply([(element_key(key, 2, 1, b"new"), b"r")])
    assert not memtable.sort_step(key[0], element_prefix(key, 2))
    assert memtable.sort_step(key[0], element_prefix(key, 1))


def test_many_new_keys_between_scans() -> None:
    memtable = Memtable()
    for step in (1, 10, 1000, 3):
        count = memtable.count()
        memtable.apply([(b"\x01%06d" % (999999 - count - n), b"r" * 9) for n in range(step)])
        assert count + step == len(list(memtable.scan(b"", b"\xff")))


def test_scan_goes_on_while_keys_come() -> None:
    memtable = Memtable()
    memtable.apply([(b"\x01%d" % number, encode_string(1, b"")) for number in range(5)])
    scan = memtable.scan(b"", b"\xff")
    assert next(scan)[0] == b"\x010"
    memtable.apply([(b"\x01a", encode_string(2, b""))])
    assert [key for key, _ in scan] == [b"\x011", b"\x012", b"\x013", b"\x014"]


def test_recount_is_exact() -> None:
    """Counting gives content plus a constant per entry, overwritten records not included."""
    memtable = Memtable()
    for _ in range(3):
        memtable.apply([(b"\x01key", b"record"), (b"\x02key", b"rec")])
    memtable.recount()
    assert memtable.estimated_bytes == 4 + 6 + 4 + 3 + 2 * ENTRY_BYTES


def estimates(memtable: Memtable) -> tuple[int, int]:
    """Memory as estimated, and the truth."""
    memtable.reestimate()
    estimated = memtable.estimated_bytes
    memtable.recount()
    return estimated, memtable.estimated_bytes


@given(st.lists(st.tuples(KEYS, st.binary(max_size=300)), max_size=16))
def test_an_estimate_from_few_records_is_exact(entries: list[tuple[bytes, bytes]]) -> None:
    memtable = Memtable()
    memtable.apply([(bytes([n]) + key, record) for n, (key, record) in enumerate(entries)])
    estimated, counted = estimates(memtable)
    assert estimated == counted


def test_a_sample_estimates_memory_within_ten_percent() -> None:
    rng = random.Random(3)
    memtable = Memtable()
    memtable.apply([(b"\x01%06d" % n, bytes(rng.randrange(50, 150))) for n in range(20_000)])
    looked_at = 0

    class Counted(bytes):
        def __len__(self) -> int:
            nonlocal looked_at
            looked_at += 1
            return super().__len__()

    shard = memtable.shards[1]
    estimated, counted = estimates(memtable)
    assert estimated == pytest.approx(counted, rel=0.1)
    for key, record in shard.items():
        shard[key] = Counted(record)
    memtable.reestimate()
    assert memtable.estimated_bytes == estimated
    assert looked_at <= 256


@pytest.mark.parametrize("lengths", [(10, 1000, 10), (1000, 10, 1000), (10, 10, 1000)])
def test_long_records_between_short_ones_are_not_overlooked(lengths: tuple[int, ...]) -> None:
    memtable = Memtable()
    for phase, length in enumerate(lengths):
        entries = [(b"\x01%d %06d" % (phase, n), bytes(length)) for n in range(5000)]
        memtable.apply(entries)
        memtable.logged_bytes += sum(len(key) + len(record) for key, record in entries)
    estimated, counted = estimates(memtable)
    assert counted <= estimated * 1.01


def test_a_counter_that_is_written_all_the_time_does_not_hide_long_records() -> None:
    memtable = Memtable()
    for number in range(300):
        memtable.apply([(b"\x01%06d" % number, bytes(10_000))])
        memtable.apply([(b"\x02counter", b"1")] * 50)
        memtable.logged_bytes += 10_007 + 50 * 9
    estimated, counted = estimates(memtable)
    assert counted <= estimated * 1.01


def test_scans_with_and_without_elements() -> None:
    owners = [metadata_key(0, name) for name in (b"{t}", b"{t}\0", b"{t}b")]
    elements = [element_key(one, age, 1, b"\0\0") for age in (2, 1) for one in owners]
    memtable = Memtable()
    memtable.apply([(key, b"r") for key in owners[1:] + elements])
    for start, end in combinations(sorted([b"", b"\xff", *owners, *elements]), 2):
        for with_elements, keys in ((True, owners[1:] + elements), (False, owners[1:])):
            found = [key for key, _ in memtable.scan(start, end, with_elements=with_elements)]
            assert found == sorted(key for key in keys if start <= key < end)


def test_a_large_shard_is_sorted_in_steps() -> None:
    rng = random.Random(5)
    memtable = Memtable()
    keys = [b"\x01" + rng.randbytes(8) for _ in range(9500)]
    memtable.apply([(key, b"r" * 9) for key in keys])
    steps = 0
    while memtable.sort_step(1):
        steps += 1
        memtable.apply([(b"\x01" + rng.randbytes(8), b"r" * 9)])
    assert steps > 9
    assert [key for key, _ in memtable.scan(b"", b"\xff")] == sorted(memtable.shards[1])
    assert not memtable.sort_step(1)


def test_a_large_shard_is_freed_in_slices_unless_a_scan_reads_it() -> None:
    for is_read in (False, True):
        memtable = Memtable()
        memtable.apply([(b"\x01%d" % number, b"r") for number in range(25_000)])
        scan = memtable.scan(b"", b"\xff") if is_read else None
        steps = memtable.free_slices()
        del memtable
        count = len(list(steps))
        assert count > 2 if scan is None else len(list(scan)) == 25_000


def test_the_newest_layer_of_a_large_shard_counts(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(memtable_module, "_LAYER_RECORDS", 10)
    monkeypatch.setattr(memtable_module, "_GROUPING_PUTS", 0)
    owner, rng = metadata_key(0, b"k"), random.Random(1)
    memtable, model = Memtable(), dict[bytes, bytes]()
    for version in range(200):
        element = element_key(owner, 1, 1, b"%d" % rng.randrange(40))
        entries = [(key, encode_string(version, b"")) for key in (owner, element)]
        begun, keys_before = memtable.scan(b"", b"\xff"), sorted(model)
        next(begun, None)
        memtable.apply(entries)
        model.update(entries)
        assert {key for key, _ in begun} >= set(keys_before[1:])
        assert {key: memtable.get(key) for key in model} == model
        assert list(memtable.scan(b"", b"\xff")) == sorted(model.items())
        assert list(memtable.scan(b"", b"\xff", with_elements=False)) == entries[:1]
    assert max(map(len, memtable.layers())) == 11
    merged = Memtable()
    merged.merge(memtable)
    assert dict(merged.scan(b"", b"\xff")) == model
