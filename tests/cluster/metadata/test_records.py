"""Recovery of the metadata log from journal records."""

import pytest
from msgspec.structs import replace

from cluster.encoding import encode
from cluster.identity import ClusterId, NodeId, id_from_bytes
from cluster.journal.records import Record, RecordKind
from cluster.metadata.commands import CancelMove, Proposal
from cluster.metadata.initial_map import initial_map
from cluster.metadata.records import (
    PAST_VOTES_MAX,
    DurableGroup,
    MetadataRecordError,
    RecoveredMetadata,
    compacted,
    dropped_record,
    entries_record,
    hard_state_record,
    map_record,
    recover,
    snapshot_record,
)
from cluster.raft import Configuration, Entry, EntryKind, HardState, Snapshot
from tests.sim.metadata_world import initial_of

A, B = (NodeId(id_from_bytes(bytes([number]) * 16)) for number in (1, 2))
HERE = ClusterId(id_from_bytes(b"\xcc" * 16))
THERE = ClusterId(id_from_bytes(b"\xdd" * 16))
MEMBERS = Configuration.of(A, B)
MAP = initial_map(initial_of(1, 2))
LATER = replace(MAP, epoch=9)
SIX = encode(Proposal(6, CancelMove(1)))
ENTRIES = (
    Entry(5, 2, b"", EntryKind.EMPTY),
    Entry(6, 2, SIX),
    Entry(7, 3, b"", EntryKind.CONFIGURATION, MEMBERS),
)
SNAPSHOT = snapshot_record(HERE, Snapshot(4, 2, MEMBERS), MAP)


def group_of(*records: Record) -> DurableGroup:
    group = recover(records).group
    assert group is not None
    return group


def indexes(group: DurableGroup) -> list[tuple[int, int]]:
    return [(entry.index, entry.term) for entry in group.entries]


def test_entries_follow_the_snapshot() -> None:
    group = group_of(
        SNAPSHOT,
        entries_record(HERE, ENTRIES[:2]),
        hard_state_record(HERE, HardState(2, A, 4)),
        entries_record(HERE, ENTRIES[2:]),
        hard_state_record(HERE, HardState(3, None, 6)),
    )
    assert group == DurableGroup(
        HERE, Snapshot(4, 2, MEMBERS), MAP, HardState(3, None, 6), ENTRIES
    )


def test_a_log_that_cannot_be_applied_is_refused_at_the_start() -> None:
    newer = entries_record(HERE, [Entry(5, 2, b"\x09newer")])
    with pytest.raises(MetadataRecordError, match=r"this version cannot read entry 5 .*replace"):
        group_of(SNAPSHOT, newer)
    ahead = hard_state_record(HERE, HardState(3, None, 9))
    with pytest.raises(MetadataRecordError, match=r"is inconsistent .commit index"):
        group_of(SNAPSHOT, ahead)


def test_entries_replace_the_log_from_their_first_index() -> None:
    group = group_of(
        SNAPSHOT,
        entries_record(HERE, ENTRIES),
        entries_record(HERE, [Entry(6, 4, b"", EntryKind.EMPTY)]),
    )
    assert indexes(group) == [(5, 2), (6, 4)]


def test_a_snapshot_replaces_the_log() -> None:
    later = snapshot_record(HERE, Snapshot(9, 4, MEMBERS), LATER)
    group = group_of(SNAPSHOT, entries_record(HERE, ENTRIES), later)
    assert (indexes(group), group.snapshot.index, group.map) == ([], 9, LATER)


def test_the_newest_map_counts() -> None:
    assert recover([map_record(MAP), map_record(LATER)]).map == LATER
    assert recover([map_record(MAP), map_record(None)]).map is None


def test_a_vote_outlives_the_group() -> None:
    recovered = recover(
        [
            SNAPSHOT,
            hard_state_record(HERE, HardState(7, A, 4)),
            dropped_record(HERE, HardState(7, A)),
        ]
    )
    assert recovered.group is None
    assert dict(recovered.past_votes) == {HERE: HardState(7, A)}


def test_the_log_of_another_cluster_starts_empty() -> None:
    group = group_of(
        SNAPSHOT, entries_record(HERE, ENTRIES), hard_state_record(THERE, HardState(1, None, 0))
    )
    assert (group.cluster, group.entries, group.map) == (THERE, (), None)


def test_past_votes_are_bounded() -> None:
    clusters = [ClusterId(id_from_bytes(bytes([n]) * 16)) for n in range(1, PAST_VOTES_MAX + 3)]
    recovered = recover([dropped_record(cluster, HardState(2, A)) for cluster in clusters])
    assert [cluster for cluster, _ in recovered.past_votes] == clusters[2:]


def test_records_of_other_cores_are_skipped() -> None:
    assert recover([Record(RecordKind.CLAIMS, b"x")]) == RecoveredMetadata()


@pytest.mark.parametrize("has_map", [True, False])
@pytest.mark.parametrize(
    "group",
    [
        None,
        DurableGroup(HERE, hard_state=HardState(4, B)),
        DurableGroup(HERE, Snapshot(4, 2, MEMBERS), MAP, HardState(3, A, 6), ENTRIES),
    ],
    ids=["no group", "waiting for a snapshot", "a whole group"],
)
def test_compaction_preserves_the_state(group: DurableGroup | None, has_map: bool) -> None:
    said = RecoveredMetadata(MAP if has_map else None, group, ((THERE, HardState(9, A)),))
    assert recover(compacted(said)) == said


@pytest.mark.parametrize(
    ("records", "reason"),
    [
        ([Record(RecordKind.RAFT_ENTRIES, b"\xc1")], "RAFT_ENTRIES"),
        ([entries_record(HERE, ENTRIES)], "hole"),
        ([map_record(replace(MAP, replicas=0))], "replicas"),
    ],
    ids=["garbage", "a hole in the log", "a damaged map"],
)
def test_unreadable_records_are_named_in_the_error(records: list[Record], reason: str) -> None:
    with pytest.raises(MetadataRecordError, match=reason):
        recover(records)
