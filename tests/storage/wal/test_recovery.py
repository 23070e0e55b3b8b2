"""Recovery of the log: torn ends are dropped, damage to durable bytes is refused."""

import errno
from random import Random

import pytest

from storage.batch_format import encode_batch
from storage.errors import CorruptionError
from storage.filenames import segment_name
from storage.group_logs import GroupLogs
from storage.keys import metadata_key
from storage.records import WriteBatch, encode_string
from storage.wal.format import HEADER_BYTES, RECORD_BYTES, SegmentHeader
from storage.wal.log_state import ListedSegment, LogState
from storage.wal.reader import SegmentReader
from storage.wal.recovery import RecoveredLog, recover_log, reopen_last
from storage.wal.writer import SegmentWriter
from tests.harness.crashable_files import CrashableFile, CrashableFileSystem, SimulatedCrash
from tests.harness.failing_files import FailWhile, crash_at, fail_at


def payload(number: int) -> bytes:
    """A batch with one key of its own."""
    batch = WriteBatch()
    batch.put(metadata_key(0, b"%d" % number), encode_string(number, b"value"))
    return encode_batch(batch)


class Log:
    """Writes segments by hand and keeps what the manifest would say about them."""

    def __init__(self) -> None:
        self.files = CrashableFileSystem()
        self.offset = 0
        self.state = LogState()
        self.positions: list[int] = []

    def segment(self, number: int, batches: list[int], *, base: int | None = None) -> None:
        """Write one segment with these batches."""
        file = self.files.create(segment_name(number))
        file.preallocate(2048)
        header = SegmentHeader(number, self.offset if base is None else base, number)
        writer = SegmentWriter.start(file, header, 0)
        for batch in batches:
            self.positions.append(writer.position)
            self.offset = writer.append(payload(batch))

    def mark(self, number: int) -> None:
        """Mark the log in this segment as durable up to its end."""
        file = self.files.open_append(segment_name(number))
        header = SegmentReader(self.files.read(segment_name(number)), "").header
        SegmentWriter(file, header).mark(self.offset)

    def list(self, *numbers: int) -> None:
        """Tell the manifest that these segments are durable up to the end of the log."""
        segments = tuple(ListedSegment(number, number) for number in numbers)
        self.state = LogState(durable_offset=self.offset, segments=segments)

    def recover(self) -> RecoveredLog:
        """Recover as an engine does."""
        return recover_log(self.files, self.state)

    def sync(self) -> None:
        """Make all files durable."""
        for name in self.files.names():
            self.files.open_append(name).sync()
        self.files.sync_dir()

    def damage(self, number: int, position: int) -> None:
        """Flip a bit."""
        file = self.files.open_append(segment_name(number))
        byte = file.read_at(position, 1)[0]
        file.write_at(position, bytes((byte ^ 1,)))


def found(recovered: RecoveredLog) -> list[int]:
    """The batches that recovery replayed, by their keys' versions."""
    numbers = [
        record[8]
        for segment in recovered.segments
        for _, record in segment.memtable.scan(b"", b"\xff")
    ]
    return sorted(numbers)


def test_segments_in_order() -> None:
    """All segments are replayed; one that was reserved only is removed."""
    log = Log()
    log.segment(1, [1, 2])
    log.segment(2, [3])
    log.files.create(segment_name(3)).preallocate(2048)
    recovered = log.recover()
    assert found(recovered) == [1, 2, 3] and not recovered.dropped
    assert (2, log.offset, 3) == (
        recovered.last_number,
        recovered.end_offset,
        recovered.batches,
    )
    assert not log.files.exists(segment_name(3))


@pytest.mark.parametrize("zeros_after", [0, 30], ids=["early end", "torn record"])
def test_one_wrong_read_drops_nothing(monkeypatch: pytest.MonkeyPatch, zeros_after: int) -> None:
    log = Log()
    log.segment(1, [1, 2, 3])
    read, wrong = log.files.read, [log.positions[1] + zeros_after]

    def read_wrongly(name: str, offset: int = 0, length: int = -1) -> bytes:
        data = read(name, offset, length)
        return data[: wrong.pop()].ljust(len(data), b"\0") if wrong and length < 0 else data

    monkeypatch.setattr(log.files, "read", read_wrongly)
    with pytest.raises(OSError, match="different bytes"):
        log.recover()
    assert found(log.recover()) == [1, 2, 3]


def test_a_wrong_read_far_into_a_large_record_drops_nothing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    log, batch = Log(), WriteBatch()
    batch.put(metadata_key(0, b"1"), encode_string(1, bytes(2 << 20) + b"right"))
    SegmentWriter.start(log.files.create(segment_name(1)), SegmentHeader(1, 0, 1), 0).append(
        encode_batch(batch)
    )
    read = log.files.read
    wrong = read(segment_name(1)).replace(b"right", b"wrong")
    monkeypatch.setattr(log.files, "read", lambda name, *at: read(name, *at) if at else wrong)
    with pytest.raises(OSError, match="different bytes"):
        log.recover()


def test_a_header_that_reads_as_zeros_once_drops_nothing(monkeypatch: pytest.MonkeyPatch) -> None:
    log = Log()
    log.segment(1, [1, 2])
    read, wrong = log.files.read, [bytes(HEADER_BYTES)]
    monkeypatch.setattr(log.files, "read", lambda *at: wrong.pop() if wrong else read(*at))
    assert found(log.recover()) == [1, 2]


@pytest.mark.parametrize("last", [1, 10, 100])
def test_a_file_may_end_in_the_padding_of_its_last_record(last: int) -> None:
    log = Log()
    log.segment(1, [0, last])
    end = log.positions[1] + RECORD_BYTES + len(payload(last))
    log.files.open_append(segment_name(1)).truncate(end)
    assert found(log.recover()) == found(log.recover()) == [0, last]


def test_torn_end_drops_all_that_follows() -> None:
    log = Log()
    log.segment(1, [1, 2])
    log.segment(2, [3])
    log.damage(1, log.positions[1] + 30)
    recovered = log.recover()
    assert found(recovered) == [1] and segment_name(1) in recovered.dropped
    assert not log.files.exists(segment_name(2))
    assert reopen_last(log.files, recovered, 2048) is not None
    again = log.recover()
    assert found(again) == [1] and not again.dropped


@pytest.mark.parametrize("number", [1, 2])
def test_damage_below_the_mark_of_any_segment_is_refused(number: int) -> None:
    log = Log()
    log.segment(1, [1, 2])
    log.segment(2, [3, 4])
    log.mark(2)
    log.damage(number, log.positions[2 * number - 1] + 30)
    before = {name: log.files.read(name) for name in log.files.names()}
    for _ in range(2):
        with pytest.raises(CorruptionError, match=f"{segment_name(number)} .*durable up to"):
            log.recover()
    assert before == {name: log.files.read(name) for name in log.files.names()}


def test_missing_truncated_and_exchanged_segments_are_refused() -> None:
    log = Log()
    for number in (1, 2, 3):
        log.segment(number, [number])
    log.list(1, 2, 3)
    for number in (1, 2, 3):
        name = segment_name(number)
        content = log.files.read(name)
        other = SegmentHeader(number, 0, 99).encode(0) + content[HEADER_BYTES:]
        changes = {
            "the segment header is missing": b"",
            "no segment header": content[:20],
            "belongs to another log": other,
            "durable up to": content[: log.positions[number - 1] + 10],
        }
        for reason, change in changes.items():
            log.files.create(name).append(change)
            with pytest.raises(CorruptionError, match=f"{name} .*{reason}"):
                log.recover()
        log.files.unlink(name)
        with pytest.raises(CorruptionError, match=f"{name} .*the file is missing"):
            log.recover()
        log.files.create(name).append(content)
    assert found(log.recover()) == [1, 2, 3]


def test_log_without_any_segment_is_refused_if_it_was_durable() -> None:
    log = Log()
    assert found(log.recover()) == []
    log.state = LogState(durable_offset=100)
    with pytest.raises(CorruptionError, match=f"{segment_name(1)} .*no records"):
        log.recover()


def test_flushed_segments_are_ignored() -> None:
    """What lies before the log's start is in tables; the rest continues at its base offset."""
    log = Log()
    log.segment(1, [1])
    log.state = LogState(2, log.offset)
    log.segment(2, [2])
    assert found(log.recover()) == [2]


def test_rewritten_records_supersede_the_old_ones() -> None:
    log = Log()
    log.segment(1, [1])
    log.mark(1)
    durable = log.offset
    log.segment(2, [2, 3])
    log.damage(2, 60)
    # The first attempt to write again did not even get a header.
    log.files.create(segment_name(3)).preallocate(2048)
    log.segment(4, [2, 3, 4], base=durable)
    recovered = log.recover()
    assert found(recovered) == [1, 2, 3, 4] and not recovered.dropped


def test_used_up_segment_is_not_reopened() -> None:
    log = Log()
    log.segment(1, list(range(1, 25)))
    assert reopen_last(log.files, log.recover(), 2048) is None
    log.files.capacity = 3000  # on a full disk, its flush may make room for the next one
    assert reopen_last(log.files, log.recover(), 2048) is None


def test_a_cluster_node_on_a_full_disk_reopens_an_overrun_segment() -> None:
    log = Log()
    log.segment(1, list(range(1, 35)))
    log.files.capacity = log.files.size(segment_name(1)) + 100
    recovered = log.recover()
    recovered.groups.is_used = True
    writer = reopen_last(log.files, recovered, 2048)
    assert writer is not None and writer.position > 2048
    writer.append(payload(35))
    assert found(log.recover()) == list(range(1, 36))


def test_a_restart_keeps_log_space_that_could_not_be_allocated_again() -> None:
    """That happens above a quota, or if root has used the blocks that are reserved for it."""
    log = Log()
    log.segment(1, [1, 2])
    log.files.capacity = 2048
    log.files.on_call = FailWhile(errno.ENOSPC, lambda called, name: called == "preallocate")
    writer = reopen_last(log.files, log.recover(), 2048)
    assert writer is not None
    writer.append(payload(3))
    assert found(log.recover()) == [1, 2, 3]


def test_dropped_records_do_not_return_on_a_full_disk() -> None:
    log = Log()
    log.segment(1, [1, 2, 3])
    log.damage(1, log.positions[1] + 30)
    log.files.capacity = 2048
    writer = reopen_last(log.files, log.recover(), 2048)
    assert writer is not None
    writer.append(payload(4))
    assert found(log.recover()) == [1, 4]


def test_power_failure_while_segments_are_dropped() -> None:
    log = Log()
    log.segment(1, [1, 2])
    log.segment(2, [3])
    log.segment(3, [4])
    log.damage(1, log.positions[1] + 30)
    log.sync()
    undisturbed = log.files.process_clone()
    recover_log(undisturbed, log.state)
    for number in range(1, undisturbed.calls + 1):
        crashed = log.files.process_clone()
        crashed.on_call = crash_at(number)
        with pytest.raises(SimulatedCrash):
            recover_log(crashed, log.state)
        for seed in range(40):
            torn = crashed.crash_clone(Random(seed), "torn")
            assert found(recover_log(torn, log.state)) == [1]


def test_recovery_writes_records_again_whose_sync_had_failed() -> None:
    log = Log()
    log.segment(1, [1])
    log.mark(1)
    log.sync()
    log.segment(2, [2])
    log.files.sync_dir()
    log.files.on_call = fail_at(log.files.calls + 2, errno.EIO)
    with pytest.raises(OSError, match="Input/output"):
        log.files.open_append(segment_name(2)).sync()
    restarted = log.files.process_clone()
    recovered = recover_log(restarted, log.state)
    writer = reopen_last(restarted, recovered, 2048)
    assert writer is not None and found(recovered) == [1, 2]
    writer.append(payload(3))
    writer.file.sync()
    after = restarted.crash_clone(Random(1), "dropped")
    assert found(recover_log(after, log.state)) == [1, 2, 3]


def test_recovery_writes_back_only_bytes_that_it_has_checked(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    log = Log()
    log.segment(1, [1, 2])
    with monkeypatch.context() as patch:
        patch.setattr(CrashableFile, "read_at", lambda file, position, length: bytes(length))
        assert found(log.recover()) == [1, 2]
    assert found(log.recover()) == [1, 2]


def test_a_segment_with_a_torn_header_counts_as_never_started() -> None:
    log = Log()
    log.segment(1, [1])
    log.segment(2, [])
    log.files.open_append(segment_name(2)).write_at(32, bytes(32))
    recovered = log.recover()
    assert found(recovered) == [1] and recovered.last_number == 1


def test_a_dropped_segment_without_header_is_reported() -> None:
    log = Log()
    log.segment(1, [1, 2])
    log.sync()
    log.segment(2, [3])
    log.files.open_append(segment_name(2)).write_at(0, bytes(HEADER_BYTES))
    log.files.create(segment_name(3)).preallocate(2048)
    recovered = log.recover()
    assert found(recovered) == [1, 2]
    assert recovered.dropped == f"{segment_name(2)}, whose header never reached the disk"
    assert log.recover().dropped == ""


def test_dropped_records_do_not_return_after_a_power_failure() -> None:
    log = Log()
    log.segment(1, [1, 2])
    log.segment(2, [3])
    log.damage(1, log.positions[1] + 30)
    log.sync()
    writer = reopen_last(log.files, log.recover(), 2048)
    assert writer is not None
    assert not recover_log(log.files.crash_clone(Random(1), "dropped"), log.state).dropped
    writer.append(payload(4))  # it ends where segment 2 began
    writer.file.sync()
    assert found(recover_log(log.files.crash_clone(Random(1), "dropped"), log.state)) == [1, 4]


def test_a_superseded_record_stays_away_when_a_cluster_node_drops_an_empty_segment() -> None:
    log = Log()
    log.segment(1, [1, 2])
    log.segment(2, [], base=log.positions[1] - HEADER_BYTES)
    for _ in range(2):
        assert found(recover_log(log.files, log.state, GroupLogs({"group/1": b""}))) == [1]
