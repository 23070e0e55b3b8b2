"""Compaction, compared with a model of the visible records."""

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from storage.compaction import merge
from storage.compaction.job import CompactionJob, InputTable
from storage.compaction.merge import compact
from storage.filenames import table_name
from storage.keys import (
    DRAFT_MARKER,
    element_key,
    element_prefix,
    metadata_key,
)
from storage.options import TableOptions
from storage.records import (
    Record,
    RecordType,
    encode_record,
    encode_string,
    encode_tombstone,
)
from storage.sstable.metadata import TableMetadata
from storage.sstable.reader import Table
from tests.harness.tables import SMALL_BLOCKS, MemoryFiles, build_table

EVERYTHING = TableMetadata(99, 1, b"", b"\xff" * 20, 1)


def finish(slices):
    """Run slices to the end and return the result."""
    while True:
        try:
            next(slices)
        except StopIteration as end:
            return end.value


def job_of(files, sources, **fields):
    """A job over tables made of these (level, entries), newest first."""
    inputs = []
    for number, (level, entries) in enumerate(sources, 1):
        if entries:
            inputs.append(InputTable(level, build_table(files, number, entries)))
    fields = {"table_bytes": 1 << 20, "first_output_number": 100, "outputs_max": 50, **fields}
    return CompactionJob("", tuple(inputs), 2, SMALL_BLOCKS, **fields)


def compacted(files, job):
    """Run the job; return its result, all entries of the outputs, and the outputs."""
    result = finish(compact(files, job))
    tables = [Table(files, table_name(one.number), one, None) for one in result.tables]
    for table in tables:
        table.verify()
    return result, dict(pair for table in tables for pair in table.scan()), tables


USER_KEYS = [b"", b"a", b"b\x00", b"b\x00\x00", b"c"]
data_keys = st.builds(metadata_key, st.integers(0, 1), st.sampled_from(USER_KEYS)) | st.builds(
    element_key,
    st.builds(metadata_key, st.integers(0, 1), st.sampled_from(USER_KEYS)),
    st.integers(0, 2),
    st.just(1),
    st.sampled_from([b"", b"x", b"\x00\x00"]),
)
strings = st.dictionaries(data_keys, st.integers(0, 9), max_size=15)


@given(
    st.lists(strings, min_size=1, max_size=4),
    st.sampled_from([300, 1 << 20]),
    st.booleans(),
)
def test_newest_visible_record_stays(given_sources, table_bytes, has_deeper):
    """Of plain records the newest of each key stays."""
    files, expected, sources = MemoryFiles(), {}, []
    for age, entries in enumerate(given_sources):
        # Newer sources have higher versions, as in a store.
        base = 10 * (len(given_sources) - age)
        records = {key: encode_string(base + low, b"value") for key, low in entries.items()}
        level = 0 if age < len(given_sources) - 1 else 1
        sources.append((level, records))
        expected = {**records, **expected}
    deeper = (EVERYTHING,) if has_deeper else ()
    job = job_of(files, sources, table_bytes=table_bytes, deeper=deeper)
    if not job.inputs:
        return
    result, found, _ = compacted(files, job)
    assert expected == found
    assert result.entries_written == len(expected)
    for left, right in zip(result.tables, result.tables[1:], strict=False):
        assert left.end <= right.smallest


KEY = metadata_key(0, b"k")


def collection(version, generation, *, tombstone=False, expiry_ms=None):
    """The metadata record of a hash."""
    return encode_record(Record(version, b"", RecordType.HASH, tombstone, expiry_ms, generation))


def one_source(entries, **fields):
    """What is left of one table's entries, and the result."""
    files = MemoryFiles()
    result, found, _ = compacted(files, job_of(files, [(1, entries)], **fields))
    return found, result


def element(generation, name=b"f", key=KEY):
    """The storage key of an element."""
    return element_key(key, generation, 1, name)


ELEMENTS = {element(age): encode_record(Record(5, type=RecordType.ELEMENT)) for age in (1, 2, 3)}


@pytest.mark.parametrize(
    ("metadata", "kept"),
    [(collection(9, 2), [element(2)]), (encode_tombstone(9), []), (encode_string(9, b""), [])],
)
@pytest.mark.parametrize("is_input", [True, False])
def test_only_the_generation_that_the_newest_metadata_names_stays(metadata, kept, is_input):
    files = MemoryFiles()
    job = job_of(files, [(0, {KEY: metadata}), (1, {KEY: collection(4, 1), **ELEMENTS})])
    if not is_input:
        job = evolve(job, inputs=job.inputs[1:], lookups=tuple(one.table for one in job.inputs))
    assert [key for key in compacted(files, job)[1] if key != KEY] == kept


def test_elements_go_after_the_tombstone_of_their_key_has_gone():
    assert one_source(ELEMENTS)[0] == {}


def test_a_draft_stays_and_its_marker_is_reported():
    marker = element_prefix(KEY, 3) + DRAFT_MARKER
    record = encode_record(Record(3, type=RecordType.ELEMENT, expiry_ms=1))
    found, result = one_source({marker: record, **ELEMENTS}, now_ms=2)
    assert list(found) == [marker, element(3)]
    assert [one.key for one in result.expired] == [marker]


def test_elements_stay_if_their_metadata_cannot_be_read():
    files = MemoryFiles()
    job = job_of(files, [(0, {KEY: collection(9, 2)}), (1, ELEMENTS)])
    job = evolve(job, inputs=job.inputs[1:], lookups=tuple(one.table for one in job.inputs))
    files.unlink(table_name(1))
    files.create(table_name(1)).append(bytes(200))
    assert compacted(files, job)[1] == ELEMENTS


def test_tombstones_stay_above_older_data():
    for key, record in ((KEY, encode_tombstone(9)), (element(1), encode_tombstone(9))):
        below = evolve(EVERYTHING, smallest=key, largest=key)
        assert {key: record} == one_source({key: record}, deeper=(below,))[0]
        before = evolve(EVERYTHING, largest=key[:-1])
        assert one_source({key: record}, deeper=(before,))[0] == {}


@pytest.mark.parametrize("is_damaged", [False, True])
def test_tombstones_that_delete_nothing_go_despite_the_range_of_a_deeper_table(is_damaged):
    files, keys = MemoryFiles(), [element(1, b"%05d" % number) for number in range(5001)]
    below = build_table(files, 50, dict.fromkeys(keys[::100], ELEMENTS[element(1)]))
    if is_damaged:
        files.unlink(table_name(50))
    job = job_of(files, [(1, dict.fromkeys(keys, encode_tombstone(9)))], deeper=(below,))
    kept = compacted(files, job)[1].keys()
    assert kept >= set(keys[::100])
    assert len(kept) == len(keys) if is_damaged else len(kept) < 1200


@given(st.sets(data_keys, min_size=1), st.lists(st.sets(data_keys, min_size=1), max_size=4))
def test_a_tombstone_stays_if_any_deeper_table_has_its_key(deleted, keys_of_tables):
    files = MemoryFiles()
    deeper = [
        build_table(files, number, dict.fromkeys(keys, encode_string(1, b"")))
        for number, keys in enumerate(keys_of_tables, 50)
    ]
    job = job_of(files, [(1, dict.fromkeys(deleted, encode_tombstone(9)))], deeper=tuple(deeper))
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(merge, "_TOMBSTONES_PER_FILTER", 1)
        assert compacted(files, job)[1].keys() >= deleted & set().union(*keys_of_tables)


def test_records_of_deleted_keyspaces_are_dropped():
    """Records of keyspaces that are not alive go, tombstones too."""
    dead, alive = metadata_key(7, b"k"), metadata_key(8, b"k")
    entries = {
        dead: encode_string(1, b""),
        element(1, key=dead): encode_tombstone(1),
        alive: encode_string(1, b""),
    }
    found, _ = one_source(entries, live_keyspaces={8: ((0, 16383),)}, deeper=(EVERYTHING,))
    assert {alive} == set(found)
    assert entries == one_source(entries, live_keyspaces=None, deeper=(EVERYTHING,))[0]


def test_expired_metadata_is_kept_and_reported():
    entries = {
        metadata_key(0, b"k%d" % number): encode_record(
            Record(number, b"v", expiry_ms=1000 + number)
        )
        for number in range(10)
    }
    tombstone = metadata_key(0, b"t")
    entries[tombstone] = encode_record(Record(1, b"", 0, True, 5))
    found, result = one_source(entries, now_ms=1004, expired_max=100, deeper=(EVERYTHING,))
    assert entries == found
    assert sorted(range(5)) == sorted(one.version for one in result.expired)
    assert all(entries[one.key] is not None for one in result.expired)
    _, result = one_source(entries, now_ms=1004, expired_max=2)
    assert len(result.expired) == 2


def test_the_last_output_takes_what_exceeds_the_reserved_numbers():
    """Outputs end at about their size; past the reserved numbers the last one takes the rest."""
    entries = {
        metadata_key(0, b"%04d" % number): encode_string(1, bytes(90)) for number in range(400)
    }
    files = MemoryFiles()
    options = TableOptions(block_bytes=512)
    job = CompactionJob(
        "",
        (InputTable(1, build_table(files, 1, entries, options=options)),),
        2,
        options,
        table_bytes=10_000,
        first_output_number=100,
        outputs_max=3,
    )
    result, found, _ = compacted(files, job)
    assert entries == found
    assert [table.number for table in result.tables] == [100, 101, 102]
    assert all(table.raw_bytes < 13_000 for table in result.tables[:2])
    assert result.tables[2].raw_bytes > 15_000
    assert result.bytes_written == sum(table.size for table in result.tables)
    assert (result.entries_read, result.bytes_read) == (400, job.input_bytes)


def test_nothing_left_writes_nothing():
    """If all is dropped there is no table, and no file."""
    files = MemoryFiles()
    job = job_of(files, [(1, {KEY: encode_tombstone(1)})])
    result = finish(compact(files, job))
    assert result.tables == ()
    assert [table_name(1)] == files.names()


@pytest.mark.parametrize("fail", range(1, 8))
def test_failures_leave_nothing(fail):
    """A write that fails at any call leaves no output behind."""
    files = MemoryFiles()
    job = job_of(files, [(0, {KEY: encode_string(1, b"")})])
    files.fail_at = len(files.steps) + fail
    try:
        result = finish(compact(files, job))
    except OSError:
        assert [table_name(1)] == files.names()
    else:
        assert len(result.tables) == 1


def test_ended_early_leaves_nothing():
    """Closing the generator in the middle unlinks the outputs."""
    files = MemoryFiles()
    entries = {
        metadata_key(0, b"%04d" % number): encode_string(1, bytes(90)) for number in range(99)
    }
    slices = compact(files, job_of(files, [(0, entries)], table_bytes=1000))
    while not files.exists(table_name(102)):
        next(slices)
    slices.close()
    assert [table_name(1)] == files.names()


def test_a_keyspace_that_is_live_in_only_some_slots_keeps_their_records():
    keys = sorted(metadata_key(7, name) for name in (b"a", b"b", b"c"))
    entries = dict.fromkeys(keys, encode_string(1, b""))
    for key in keys:
        slot = int.from_bytes(key[:2])
        assert key in one_source(entries, live_keyspaces={7: ((slot, slot),)})[0]


def test_the_index_counts_for_the_size_of_an_output():
    """It repeats long keys without compression, and cannot exceed 4 GB."""
    files = MemoryFiles()
    keys = [metadata_key(0, b"{a}" + b"k" * 5000 + b"%03d" % number) for number in range(200)]
    entries = dict.fromkeys(keys, encode_string(1, b"v"))
    job = job_of(files, [(1, entries)], table_bytes=100_000)
    result, found, _ = compacted(files, evolve(job, options=TableOptions(compression_level=1)))
    assert found == entries
    assert max(table.size for table in result.tables) < 150_000
