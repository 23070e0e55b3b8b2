"""The manifest log: durable edits, torn writes, rotation and failed appends."""

import errno
from contextlib import suppress
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from storage.codec import checksum
from storage.errors import ClosedError, CorruptionError, FormatVersionError, StorageError
from storage.filenames import CURRENT, manifest_name, segment_name, table_name
from storage.manifest import log as manifest_log
from storage.manifest.edit import AddedTable, CompactionPointer, RemovedTable, VersionEdit
from storage.manifest.log import (
    HEADER_BYTES,
    ManifestState,
    decode_current,
    decode_header,
    encode_current,
    encode_header,
    encode_record,
    iterate_records,
    open_manifest,
)
from storage.os_files import OsFileSystem
from storage.sstable.metadata import TableMetadata
from storage.wal.durable_mark import encode_mark
from tests.harness.crashable_files import CrashableFileSystem, SimulatedCrash
from tests.harness.documents import hex_example
from tests.harness.failing_files import FailWhile, crash_at, fail_at
from tests.harness.tables import MemoryFiles


def value(number, size=3):
    """An edit that is distinguished from others by a number."""
    return VersionEdit(values={str(number): b"v" * size})


def found(state):
    """The numbers of the edits in a state."""
    return {int(name) for name in state.values}


def filled(count, **options):
    """A directory with that many edits."""
    files = MemoryFiles()
    log = open_manifest(files, **options)
    for number in range(count):
        log.append(value(number))
    return files, log


def test_new_directory_is_empty():
    """Opening a new directory gives an empty state and writes nothing."""
    files = MemoryFiles()
    assert ManifestState() == open_manifest(files).state
    assert files.names() == []


@given(st.integers(1, 30), st.integers(100, 2000), st.lists(st.integers(0, 29)))
def test_reopening_gives_the_state(count, rotate_bytes, reopened):
    """However often it is reopened and rotated, all edits are there, in one file and CURRENT."""
    files = MemoryFiles()
    log = open_manifest(files, rotate_bytes=rotate_bytes)
    for number in range(count):
        log.append(value(number))
        if number in reopened:
            log.close()
            state, log = log.state, open_manifest(files, rotate_bytes=rotate_bytes)
            assert state == log.state
    assert log.state == open_manifest(files).state
    assert found(log.state) == set(range(count))
    assert [CURRENT, manifest_name(log.number)] == files.names()
    assert log.size_bytes == files.size(manifest_name(log.number))


def test_long_keys_of_many_tables_are_not_in_one_record(monkeypatch):
    """A record has a length of 32 bits, and each start writes a snapshot."""
    monkeypatch.setattr(manifest_log, "_KEY_BYTES_MAX", 3000, raising=False)
    files, log = filled(1)
    keys = [bytes([number]) * 1000 for number in range(1, 9)]
    added = [AddedTable(key[0] % 2, TableMetadata(key[0], 1, key, key, 1)) for key in keys]
    state = log.append(VersionEdit(tuple(added), pointers=(CompactionPointer(1, keys[0]),)))
    name = manifest_name(log.number)
    seed, durable = decode_header(files.read(name), name, log.number)
    assert max(map(len, iterate_records(files.read(name), seed))) < 3000
    assert durable == files.size(name)
    assert state.snapshot() == open_manifest(files).state.snapshot()


def test_a_long_snapshot_takes_few_records(monkeypatch):
    monkeypatch.setattr(manifest_log, "_KEY_BYTES_MAX", 3000)
    files, log = filled(0)
    keys = [bytes([number]) * 20 for number in range(1, 101)]
    added = [AddedTable(key[0] % 2, TableMetadata(key[0], 1, key, key, 1)) for key in keys]
    state = log.append(VersionEdit(tuple(added)))
    name = manifest_name(log.number)
    seed, _ = decode_header(files.read(name), name, log.number)
    assert len(list(iterate_records(files.read(name), seed))) == 3
    assert state == open_manifest(files).state


def test_rotation_keeps_the_file_short():
    files, log = filled(0, rotate_bytes=4000)
    for number in range(1000):
        log.append(value(number % 3))
    assert log.number > 2
    assert files.size(manifest_name(log.number)) < 5000


@pytest.mark.parametrize("is_short", [False, True])
def test_a_wrong_read_is_not_a_torn_write(monkeypatch, is_short):
    """The start would remove the tables of the last edit, and the next one would miss them."""
    files, log = filled(3)
    name = manifest_name(log.number)
    before = files.read(name)
    log.append(value(3))
    files.contents[name][:HEADER_BYTES] = before[:HEADER_BYTES]  # killed before it wrote the mark
    right = files.read(name)
    reads = iter([files.read(CURRENT), before if is_short else right[:-1] + b"?", right])
    with monkeypatch.context() as patch:
        patch.setattr(MemoryFiles, "read", lambda *_: next(reads))
        with pytest.raises(OSError, match="different bytes"):
            open_manifest(files)
    assert found(open_manifest(files).state) == {0, 1, 2, 3}


def test_append_that_a_crash_cut_off_is_forgotten():
    files, log = filled(3)
    name = manifest_name(log.number)
    before = files.read(name)
    log.append(value(3))
    whole = files.read(name)
    for end in range(len(before), len(whole)):
        for filler in (b"", bytes(40), b"\xff" * 40):
            files.contents[name] = bytearray(before + whole[len(before) : end] + filler)
            reopened = open_manifest(files)
            assert found(reopened.state) == {0, 1, 2}
            reopened.append(value(99))
            assert found(open_manifest(files).state) == {0, 1, 2, 99}
            files.contents[CURRENT] = bytearray(encode_current(name))


@given(st.integers(1, 8), st.data())
def test_damage_never_passes(count, data):
    """A flipped bit, zeros or a cut anywhere raise an error that names the file, or do no harm."""
    files, log = filled(count)
    name = manifest_name(log.number)
    content = files.contents[name]
    place = data.draw(st.integers(0, len(content) - 1))
    kind = data.draw(st.sampled_from(("flip", "zeros", "cut")))
    if kind == "flip":
        content[place] ^= 1 << data.draw(st.integers(0, 7))
    elif kind == "zeros":
        end = data.draw(st.integers(place + 1, len(content)))
        content[place:end] = bytes(end - place)
    else:
        del content[place:]
    try:
        state = open_manifest(files).state
    except StorageError as error:
        assert name in str(error)
        return
    assert found(state) == set(range(count))


def test_an_append_succeeds_after_any_failed_one():
    for fail in range(1, 12):
        files, log = filled(3)
        before = log.state
        files.fail_at = len(files.steps) + fail
        try:
            log.append(value(7))
        except OSError:
            assert log.in_doubt
            assert before == log.state
        crashed = MemoryFiles()
        crashed.contents = {name: bytearray(data) for name, data in files.contents.items()}
        assert found(open_manifest(crashed).state) >= {0, 1, 2}
        for _ in range(3):
            try:
                log.append(value(8))
                break
            except OSError:
                assert log.in_doubt
        assert not log.in_doubt
        assert log.state == open_manifest(files).state
        assert 8 in found(log.state)


def test_failed_rotation_changes_nothing():
    """A rotation that fails at any call leaves the former manifest in force until one succeeds."""
    for fail in range(1, 12):
        files, log = filled(5, rotate_bytes=1)
        before = log.state
        files.fail_at = len(files.steps) + fail
        for number in (50, 51, 52):
            try:
                log.append(value(number))
            except OSError:
                crashed = MemoryFiles()
                crashed.contents = {name: bytearray(data) for name, data in files.contents.items()}
                assert found(open_manifest(crashed).state) >= found(before)
                continue
            before = log.state
            assert before == open_manifest(files).state


@pytest.mark.parametrize("hook", [crash_at, lambda call: fail_at(call, errno.EIO)])
@pytest.mark.parametrize("rotate_bytes", [1, 4000])
def test_edits_that_a_restart_has_read_survive_a_power_failure(hook, rotate_bytes):
    for number in range(1, 13):
        files = CrashableFileSystem()
        log = open_manifest(files, rotate_bytes=rotate_bytes)
        log.append(value(1))
        log.append(value(2, size=500))
        files.on_call = hook(files.calls + number)
        try:
            log.append(value(3))
        except SimulatedCrash, OSError:
            pass
        restarted = files.process_clone()
        log = open_manifest(restarted, rotate_bytes=rotate_bytes)
        log.settle()
        after = restarted.crash_clone(Random(number), "dropped")
        assert log.state == open_manifest(after).state
        assert found(log.state) >= {1, 2}


def test_a_start_writes_back_only_bytes_that_it_has_verified():
    files, _ = filled(2)
    log = open_manifest(files)
    file = files.open_append(manifest_name(1))
    file.write_at(log_end(files) - 8, bytes(8))  # a second read would get these
    log.settle()
    assert open_manifest(files).state == log.state


def test_edit_that_does_not_fit_writes_nothing():
    files, log = filled(2)
    steps, state = len(files.steps), log.state
    with pytest.raises(CorruptionError):
        log.append(VersionEdit(removed=(RemovedTable(1, 1),)))
    assert (steps, state) == (len(files.steps), log.state)
    assert not log.in_doubt


def test_current_is_checked():
    """CURRENT gives exactly the name of a manifest, or corruption."""
    assert decode_current(encode_current(manifest_name(7))) == (manifest_name(7), 7)
    other = encode_current(manifest_name(7)).replace(b"7 ", b"6 ")
    for damaged in (b"", b"MANIFEST_0000000007\n", encode_current("LOCK"), b"\xff \xff", other):
        with pytest.raises(CorruptionError):
            decode_current(damaged)


def test_missing_files_are_corruption():
    """CURRENT without its manifest, or other files without CURRENT, are not a new directory."""
    files, log = filled(1)
    name = manifest_name(log.number)
    del files.contents[name]
    with pytest.raises(CorruptionError, match=f"{name} is damaged: the file is missing"):
        open_manifest(files)
    del files.contents[CURRENT]
    for other in (table_name(1), segment_name(1), manifest_name(2)):
        files.contents[other] = bytearray()
        with pytest.raises(CorruptionError, match=f"CURRENT .* missing, but there is {other}"):
            open_manifest(files)
        del files.contents[other]
    assert open_manifest(files).state == ManifestState()


def test_directory_with_an_interrupted_first_start_is_new():
    files = CrashableFileSystem()
    files.on_call = FailWhile(errno.EIO, lambda operation, name: operation == "rename")
    with pytest.raises(OSError, match="Input/output"):
        open_manifest(files).append(value(1))
    assert open_manifest(files).state == ManifestState()


@pytest.mark.parametrize("operation", ["append", "sync", "rename", "sync_dir"])
def test_manifest_that_cannot_be_written_leaves_one_file_at_most(operation):
    files = CrashableFileSystem()
    log = open_manifest(files)
    log.append(value(1))
    log.in_doubt = True  # so that the next append begins a new file
    fault = FailWhile(errno.EIO, lambda called, name: called == operation)
    files.on_call = fault
    for _ in range(20):
        with pytest.raises(OSError, match="Input/output"):
            log.append(value(2))
        manifests = [name for name in files.names() if name.startswith("MANIFEST")]
        assert len(manifests) <= 2
    fault.active = False
    log.append(value(3))
    assert [CURRENT, manifest_name(log.number)] == files.names()
    assert found(open_manifest(files).state) == {1, 3}


def test_manifests_of_a_killed_process_are_removed():
    files = CrashableFileSystem()
    log = open_manifest(files)
    log.append(value(1))
    files.create(manifest_name(2))
    log = open_manifest(files)
    log.settle()
    assert [CURRENT, manifest_name(1)] == files.names()


def test_damage_to_the_last_edit_is_noticed():
    files = CrashableFileSystem()
    log = open_manifest(files)
    log.append(value(1))
    log.append(value(2))
    clone = files.crash_clone(Random(1), "dropped")
    clone.open_append(manifest_name(1)).truncate(log_end(clone) - 1)
    with pytest.raises(CorruptionError, match="durable up to byte"):
        open_manifest(clone)


def log_end(files):
    """Length of the first manifest."""
    return files.size(manifest_name(1))


def test_damaged_and_newer_headers_are_refused():
    header = encode_header(9)
    mark = encode_mark(1234, checksum(header))
    assert len(header + mark) == HEADER_BYTES
    assert decode_header(header + mark, "m", 9) == (checksum(header), 1234)
    damaged = header[:-1] + bytes((header[-1] ^ 1,))
    damaged_version = header[:11] + b"\x03" + header[12:]
    for data in (header, damaged + mark, damaged_version + mark, header + bytes(len(mark))):
        with pytest.raises(CorruptionError):
            decode_header(data, "m", 9)
    with pytest.raises(CorruptionError, match="says manifest 9"):
        decode_header(header + mark, "m", 8)
    later = header[:11] + b"\x03" + header[12:20]
    with pytest.raises(FormatVersionError):
        decode_header(later + checksum(later).to_bytes(4, "big") + mark, "m", 9)


def test_records_of_another_file_do_not_count():
    assert encode_record(b"edit", 5) != encode_record(b"edit", 6)


def test_a_closed_log_refuses_appends():
    """A closed log refuses appends."""
    _, log = filled(1)
    log.close()
    with pytest.raises(ClosedError):
        log.append(value(1))


def test_edits_and_rotation_work_on_a_real_disk(tmp_path):
    """The same on real files: edits, a rotation, reopening."""
    files = OsFileSystem(str(tmp_path))
    log = open_manifest(files, rotate_bytes=300)
    for number in range(20):
        log.append(value(number))
    log.close()
    assert log.state == open_manifest(files).state
    assert len(files.names()) == 2


def test_documented_example():
    """The hex example of the format's document is what the log writes and what replay reads."""
    files = MemoryFiles()
    log = open_manifest(files)
    log.append(VersionEdit(next_file_number=2, values={"clock": b"\x01"}))
    table = TableMetadata(
        number=2,
        size=300,
        smallest=b"a",
        largest=b"b",
        entries=2,
        oldest_version=7,
        newest_version=9,
        raw_bytes=40,
        created_ms=1000,
    )
    log.append(VersionEdit(added=(AddedTable(0, table),)))
    example = hex_example("manifest.md")
    assert example == bytes(files.contents[manifest_name(1)])
    files.contents[manifest_name(1)] = bytearray(example)
    state = open_manifest(files).state
    assert state.version.levels == ((table,),)
    assert (dict(state.values), state.next_file_number) == ({"clock": b"\x01"}, 3)


@pytest.mark.parametrize("edits", [0, 1])
def test_a_rename_that_fails_but_takes_effect_does_not_damage_the_manifest(edits, monkeypatch):
    """POSIX allows that for EIO."""
    files, crashes = CrashableFileSystem(), []
    log, rename = open_manifest(files), files.rename
    for _ in range(edits):
        log.append(value(1))

    def rename_and_fail(source, target):
        rename(source, target)
        files.on_call = lambda *_: crashes.append(files.process_clone())
        raise OSError(errno.EIO, "Input/output error")

    log.in_doubt = True
    with monkeypatch.context() as patch:
        patch.setattr(files, "rename", rename_and_fail)
        for _ in range(2):
            with pytest.raises(OSError, match="Input/output"):
                log.append(value(1))
    log.append(value(1))
    assert all(found(open_manifest(crashed).state) == {1} for crashed in crashes)
    assert [CURRENT, manifest_name(log.number)] == files.names()


@pytest.mark.parametrize("is_restarted", [False, True])
@pytest.mark.parametrize("is_rotated", [False, True])
def test_a_power_failure_after_an_error_leaves_a_valid_manifest(is_rotated, is_restarted):
    rng, crashes = Random(1), []

    def crash(*_):
        crashes.extend(files.crash_clone(rng, "torn") for _ in range(10))

    for number in range(1, 13):
        files = CrashableFileSystem()
        log = open_manifest(files)
        log.append(value(1))
        log.in_doubt = is_rotated
        files.on_call = fail_at(files.calls + number, errno.EIO)
        with suppress(OSError):
            log.append(value(2, size=5000))
        files = files.process_clone() if is_restarted else files
        files.on_call = crash
        if is_restarted:
            log = open_manifest(files)
            log.settle()
        log.append(value(3, size=5000))
        assert log.state == open_manifest(files.crash_clone(rng, "dropped")).state
    assert all(1 in found(open_manifest(crashed).state) for crashed in crashes)


def test_a_damaged_current_is_replaced_after_a_failed_rotation(monkeypatch):
    files = CrashableFileSystem()
    log = open_manifest(files)

    def fail(source, target):
        raise OSError(errno.EIO, "Input/output error")

    log.append(value(1))
    log.in_doubt = True
    with monkeypatch.context() as patch, pytest.raises(OSError, match="Input/output"):
        patch.setattr(files, "rename", fail)
        log.append(value(2))
    files.create(CURRENT).append(b"damage")
    log.append(value(3))
    assert found(open_manifest(files).state) >= {1, 3}


def test_replay_does_not_examine_every_table_for_every_edit(monkeypatch):
    files, count = MemoryFiles(), 200
    log = open_manifest(files)
    for number in range(count):
        key = number.to_bytes(2)
        log.append(VersionEdit(added=(AddedTable(1, TableMetadata(number, 1, key, key)),)))
    examined = []

    def end(table):
        examined.append(table)
        return table.largest + b"\x00"

    monkeypatch.setattr(TableMetadata, "end", property(end))
    assert log.state == open_manifest(files).state
    assert len(examined) <= 10 * count
