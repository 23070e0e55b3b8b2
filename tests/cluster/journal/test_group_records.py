import pytest

from cluster.journal.group_records import GroupRecords
from cluster.journal.records import Record, RecordKind
from cluster.replication.messages import CLEAN, JournalRecord
from storage.errors import CorruptionError


def test_the_newest_record_of_each_group_survives_restart_and_compaction() -> None:
    records = GroupRecords([])
    assert records.records() == []
    first = records.add([JournalRecord(1, 5, "a", "boot"), JournalRecord(2, 1, None, CLEAN)])
    second = records.add([JournalRecord(1, 6, None, "boot")])
    expected = {1: JournalRecord(1, 6, None, "boot"), 2: JournalRecord(2, 1, None, CLEAN)}
    assert GroupRecords([first, second]).by_group == expected
    assert GroupRecords(records.records()).by_group == expected


def test_an_unreadable_record_stops_the_start() -> None:
    with pytest.raises(CorruptionError, match="record of groups can't be decoded"):
        GroupRecords([Record(RecordKind.GROUPS, b"\x92\x01")])
