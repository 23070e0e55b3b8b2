"""Which seals are flushed together, and which wait for more."""

import pytest

from storage.batch_format import HEADER_BYTES, encode_batch
from storage.compaction.seal_groups import (
    NOTHING,
    RESTING_MAX,
    is_overwritten,
    may_rest,
    measured,
    seems_overwritten,
    size,
    together,
    work_bytes,
)
from storage.memtable import Memtable
from storage.records import WriteBatch
from storage.store import Seal
from storage.wal.format import SegmentHeader

SEGMENT = 1 << 20
MANY = 6


def memtable_of(keys: int, puts: int, record: bytes = b"record") -> Memtable:
    """A memtable after `puts` writes to `keys` keys."""
    memtable = Memtable()
    for first in range(0, puts, keys):
        count = min(keys, puts - first)
        memtable.apply([(bytes((key % 3,)) + b"%06d" % key, record) for key in range(count)])
    return memtable


def seal(number: int, memtable: Memtable, size: int = SEGMENT) -> Seal:
    """A measured seal of a segment of that many bytes."""
    made = Seal(SegmentHeader(number, number * size, 0), (number + 1) * size, memtable)
    *_, made.contents = measured(memtable)
    return made


def small(number: int) -> Seal:
    """A seal with a tenth of a segment left."""
    return seal(number, memtable_of(keys=6500, puts=65_000))


def full(number: int) -> Seal:
    """A seal in which nothing was overwritten."""
    return seal(number, memtable_of(keys=10_000, puts=10_000))


def test_live_records_are_measured_in_log_bytes() -> None:
    memtable = memtable_of(keys=10, puts=100)
    memtable.apply([(b"\x05k", b"longer than the others")])
    batch = WriteBatch()
    for shard in memtable.shards:
        batch.entries.extend(shard.items())
    *_, contents = measured(memtable)
    assert contents.log_bytes == len(encode_batch(batch)) - HEADER_BYTES
    assert contents.longest == len(b"longer than the others")
    memtable.recount()
    assert contents.memory_bytes == memtable.estimated_bytes
    assert [*measured(Memtable())][-1] == NOTHING


def test_overwritten_is_a_memtable_with_less_than_half_of_its_effects() -> None:
    assert seems_overwritten(memtable_of(keys=5000, puts=10_000))
    assert not seems_overwritten(memtable_of(keys=5001, puts=10_000))
    assert not seems_overwritten(memtable_of(keys=10, puts=8191))
    unmeasured = small(1)
    assert is_overwritten(unmeasured)
    unmeasured.contents = None
    assert not is_overwritten(unmeasured)


def test_overwrites_are_measured_in_bytes_not_in_records() -> None:
    memtable = memtable_of(keys=10, puts=10_000)
    memtable.apply([(b"\x01large%03d" % key, b"v" * 40_000) for key in range(15)])
    mixed = seal(1, memtable)
    assert seems_overwritten(memtable)
    assert not is_overwritten(mixed)
    assert work_bytes(mixed) == size(mixed) == SEGMENT


def test_long_records_are_left_to_the_log() -> None:
    memtable = memtable_of(keys=10, puts=10_000)
    memtable.apply([(b"\x01large", b"v" * 70_000)])
    assert not is_overwritten(seal(1, memtable))


def test_small_seals_are_delayed_up_to_a_limit() -> None:
    seals = [small(number) for number in range(RESTING_MAX)]
    assert work_bytes(seals[0]) < SEGMENT // 4
    for count in range(1, RESTING_MAX + 1):
        assert may_rest(seals[:count], SEGMENT, MANY) is (count < RESTING_MAX)
        assert together(seals[:count], SEGMENT) == seals[:count]


def test_a_seal_of_half_a_segment_is_not_delayed() -> None:
    large = [seal(number, memtable_of(keys=19_000, puts=65_000)) for number in range(2)]
    assert all(map(is_overwritten, large))
    assert may_rest(large[:1], SEGMENT, MANY)
    assert not may_rest(large, SEGMENT, MANY)


@pytest.mark.parametrize(("sealed_max", "resting"), [(1, 0), (2, 1), (3, 2), (6, 2)])
def test_delayed_seals_never_cause_refused_writes(sealed_max: int, resting: int) -> None:
    seals = [small(number) for number in range(5)]
    counts = [count for count in range(1, 6) if may_rest(seals[:count], SEGMENT, sealed_max)]
    assert counts == [*range(1, resting + 1)]


def test_a_full_seal_is_flushed_with_the_small_ones_before_it() -> None:
    seals = [small(0), full(1)]
    assert not may_rest(seals, SEGMENT, MANY)
    assert together(seals, SEGMENT) == seals[:1]
    assert together(seals[::-1], SEGMENT) == seals[1:]
    assert together([], SEGMENT) == []
