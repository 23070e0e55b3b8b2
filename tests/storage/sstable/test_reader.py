"""The table reader, compared with a dict, and with damaged files."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from storage.errors import ClosedError, CorruptionError, FormatVersionError, StorageError
from storage.filenames import table_name
from storage.options import TableOptions
from storage.os_files import OsFileSystem
from storage.records import encode_string
from storage.sstable.builder import TableBuilder
from storage.sstable.cache import BlockCache
from storage.sstable.format import decode_footer
from storage.sstable.reader import KnownDamage, Table
from tests.harness.tables import MemoryFiles, build_table, entries_of_tables, short_keys

table_options = st.builds(
    TableOptions,
    block_bytes=st.sampled_from([1, 64, 4096]),
    bloom_bits_per_key=st.sampled_from([0, 10]),
    compression_level=st.sampled_from([0, 3]),
)
caches = st.sampled_from([0, 2000, 1 << 20])


def opened(files, number, metadata, cache_bytes=1 << 20):
    """A table with a cache of its own."""
    return Table(files, table_name(number), metadata, BlockCache(cache_bytes))


@given(entries_of_tables, table_options, caches, st.lists(short_keys, max_size=20))
def test_get_like_a_dict(entries, options, cache_bytes, others):
    """Every key gives its record and every other key nothing, cached or not."""
    files = MemoryFiles()
    table = opened(files, 1, build_table(files, 1, entries, options=options), cache_bytes)
    for _ in range(2):
        for key in [*entries, *others]:
            assert entries.get(key) == table.get(key)
    assert len(entries) == table.verify()


@given(entries_of_tables, table_options, caches, short_keys, st.none() | short_keys)
def test_scan_like_a_sorted_dict(entries, options, cache_bytes, start, end):
    files = MemoryFiles()
    table = opened(files, 1, build_table(files, 1, entries, options=options), cache_bytes)
    expected = [
        (key, entries[key])
        for key in sorted(entries)
        if start <= key and (end is None or key < end)
    ]
    assert expected == list(table.scan(start, end))
    chunks = list(table.chunks(start, end, keep=False))
    assert all(len(keys) > 0 for keys, _ in chunks)
    assert expected == [pair for chunk in chunks for pair in zip(*chunk, strict=True)]


@given(
    entries_of_tables,
    table_options,
)
def test_reopened_without_manifest(entries, options):
    files = MemoryFiles()
    metadata = build_table(files, 1, entries, options)
    table = opened(files, 1, None)
    assert metadata == table.metadata


ENTRIES = {b"key%02d" % number: encode_string(number, b"v" * number) for number in range(12)}
FLIP_OPTIONS = [TableOptions(64, 10, 0), TableOptions(64, 10, 3), TableOptions(64, 0, 0)]


@pytest.mark.parametrize("options", FLIP_OPTIONS)
def test_every_flipped_byte_is_found(options):
    files = MemoryFiles()
    metadata = build_table(files, 1, ENTRIES, options)
    sound = bytes(files.contents[table_name(1)])
    bloom = decode_footer(sound, "").filter
    # The filter of a tiny table is 8 KB of mostly zeros, so a sample is enough.
    places = [
        place
        for place in range(len(sound))
        if not bloom.offset + 6 < place < bloom.end - 6 or place % 97 == 0
    ]
    for place in places:
        damaged = bytearray(sound)
        damaged[place] ^= 1 << place % 8
        files.contents[table_name(1)] = damaged
        with pytest.raises(StorageError):
            opened(files, 1, metadata).verify()
        assert _answers_are_right_or_refused(files, metadata), place


def _answers_are_right_or_refused(files, metadata):
    """Whether every lookup gives the truth or raises."""
    for key in ENTRIES:
        try:
            if opened(files, 1, metadata).get(key) != ENTRIES[key]:
                return False
        except CorruptionError, FormatVersionError:
            continue
    return True


@given(entries_of_tables, table_options, st.data())
def test_truncated_files_are_complete_or_refused(entries, options, data):
    files = MemoryFiles()
    metadata = build_table(files, 1, entries, options=options)
    content = files.contents[table_name(1)]
    blocks_end = decode_footer(content, "").filter.offset
    del content[data.draw(st.integers(0, len(content) - 1)) :]
    try:
        table = opened(files, 1, metadata)
    except CorruptionError:
        assert len(content) < blocks_end or not content
    else:
        assert dict(table.scan()) == entries
        with pytest.raises(CorruptionError):
            table.verify()


@given(entries_of_tables, table_options, st.data())
def test_without_an_index_all_keys_are_found(entries, options, data):
    files, damage = MemoryFiles(), KnownDamage()
    metadata = build_table(files, 1, entries, options=options)
    content = files.contents[table_name(1)]
    footer = decode_footer(content, "")
    content[data.draw(st.integers(footer.filter.end, len(content) - 1))] ^= 1
    table = Table(files, table_name(1), metadata, None, damage)
    assert {key: table.get(key) for key in entries} == entries
    assert dict(table.scan()) == entries
    assert list(damage.harmless) == [table_name(1)]
    with pytest.raises(CorruptionError):
        table.verify()


def test_wrong_file_is_refused():
    """A sound table that is not the one the manifest means does not open."""
    files = MemoryFiles()
    first = build_table(files, 1, ENTRIES)
    build_table(files, 2, {b"other": ENTRIES[b"key01"]})
    newer = {key: encode_string(99, record[9:]) for key, record in ENTRIES.items()}
    build_table(files, 3, newer)
    for other in (2, 3):
        with pytest.raises(CorruptionError, match="manifest"):
            opened(files, other, first)


def test_bloom_counters():
    """Lookups of absent keys are counted as turned away or as false positives."""
    entries = {b"key%05d" % number: encode_string(1, b"") for number in range(8000)}
    files = MemoryFiles()
    table = opened(files, 1, build_table(files, 1, entries, options=TableOptions()))
    for key in entries:
        table.get(key)
    assert (table.negatives, table.false_positives) == (0, 0)
    for number in range(5000):
        assert table.get(b"absent%05d" % number) is None
    assert table.negatives + table.false_positives == 5000
    assert 0 < table.false_positives < 100


@pytest.mark.parametrize("is_open", [False, True])
def test_degraded_tables_hide_no_keys(is_open):
    files, damage = MemoryFiles(), KnownDamage()
    metadata = build_table(files, 1, ENTRIES)
    table = Table(files, table_name(1), metadata, None, damage)
    if is_open:
        assert table.get(b"absent") is None
    bloom = decode_footer(files.contents[table_name(1)], "").filter
    files.contents[table_name(1)][bloom.offset + 6 : bloom.end] = bytes(bloom.length - 6)
    if not is_open:
        table = Table(files, table_name(1), metadata, None, damage)
    for _ in range(2):
        assert {key: table.get(key) for key in ENTRIES} == ENTRIES
        assert table.get(b"absent") is None
    assert list(damage.harmless) == ([] if is_open else [table_name(1)])
    assert damage.tables == {}


def test_a_damaged_block_fails_its_keys_only():
    files, damage = MemoryFiles(), KnownDamage()
    table = Table(files, table_name(1), build_table(files, 1, ENTRIES), None, damage)
    files.contents[table_name(1)][20] ^= 1
    table = Table(files, table_name(1), table.metadata, None, damage)
    for _ in range(2):
        with pytest.raises(CorruptionError, match=r"table_0000000001\.sst at byte 0 is damaged"):
            table.get(b"key00")
        assert table.get(b"key11") == ENTRIES[b"key11"]
    assert str(damage.tables[table_name(1)]).endswith("checksum does not match")


def test_pages_that_the_mapping_has_lost_are_read_from_the_file():
    files = MemoryFiles()
    metadata = build_table(files, 1, ENTRIES)
    sound = bytes(files.contents[table_name(1)])
    files.contents[table_name(1)][20] ^= 1
    table = opened(files, 1, metadata, 0)
    with pytest.raises(CorruptionError):
        table.get(b"key00")
    files.contents[table_name(1)][:] = sound
    assert table.get(b"key00") == ENTRIES[b"key00"]
    del files.contents[table_name(1)][100:]
    table._data = bytes(len(sound))
    with pytest.raises(CorruptionError, match="the file ends before byte"):
        table.get(b"key11")
    del files.contents[table_name(1)]
    with pytest.raises(CorruptionError, match="file cannot be read"):
        table.get(b"key11")


def test_cache_is_used_and_shared():
    files = MemoryFiles()
    cache = BlockCache(1 << 20)
    tables = [
        Table(files, table_name(number), build_table(files, number, ENTRIES), cache)
        for number in (1, 2)
    ]
    for table in tables:
        for key in ENTRIES:
            table.get(key)
    misses = cache.statistics().misses
    for table in tables:
        assert ENTRIES[b"key03"] == table.get(b"key03")
    assert misses == cache.statistics().misses == cache.statistics().blocks


def test_a_lookup_in_a_closed_table_raises():
    files = MemoryFiles()
    table = opened(files, 1, build_table(files, 1, ENTRIES), 0)
    scan = table.scan()
    first = next(scan)
    table.close()
    assert first == (b"key00", ENTRIES[b"key00"])
    with pytest.raises(ClosedError):
        table.get(b"key03")
    with pytest.raises(ClosedError):
        list(scan)


def test_real_file_outlives_its_name(tmp_path):
    files = OsFileSystem(str(tmp_path))
    builder = TableBuilder(files.create(table_name(1)), TableOptions(64), number=1)
    for key, record in ENTRIES.items():
        builder.add(key, record)
    table = Table(files, table_name(1), builder.finish(), BlockCache(1 << 16))
    files.unlink(table_name(1))
    assert list(ENTRIES.items()) == list(table.scan())
    assert type(table.get(b"key05")) is bytes
    assert table.get(b"key99") is None
    table.close()


def test_a_released_table_still_answers(tmp_path):
    files = OsFileSystem(str(tmp_path))
    builder = TableBuilder(files.create(table_name(1)), TableOptions(64), number=1)
    for key, record in ENTRIES.items():
        builder.add(key, record)
    table = Table(files, table_name(1), builder.finish(), BlockCache(0))
    scan = table.scan()
    first = next(scan)
    assert len(list(table.release_slices())) == 1
    assert [first, *scan] == list(ENTRIES.items())
    table.close()
    assert list(table.release_slices()) == []
