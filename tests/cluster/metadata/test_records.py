"""Records of the metadata log: their bytes, and what a journal adds up to."""

from __future__ import annotations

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
    """The group in a journal."""
    group = recover(records).group
    assert group is not None
    return group


def indexes(group: DurableGroup) -> list[tuple[int, int]]:
    """Where which term stands."""
    return [(entry.index, entry.term) for entry in group.entries]


def test_entries_add_up_behind_a_snapshot() -> None:
    """The log is the snapshot and every run of entries behind it."""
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
    """With words: the process would end each time that it comes to that entry."""
    newer = entries_record(HERE, [Entry(5, 2, b"\x09newer")])
    with pytest.raises(MetadataRecordError, match=r"this version cannot read entry 5 .*replace"):
        group_of(SNAPSHOT, newer)
    ahead = hard_state_record(HERE, HardState(3, None, 9))
    with pytest.raises(MetadataRecordError, match=r"does not fit together .commit index"):
        group_of(SNAPSHOT, ahead)


def test_entries_replace_all_behind_their_first() -> None:
    """A new leader's entry takes the place of an old one's, and of what followed it."""
    group = group_of(
        SNAPSHOT,
        entries_record(HERE, ENTRIES),
        entries_record(HERE, [Entry(6, 4, b"", EntryKind.EMPTY)]),
    )
    assert indexes(group) == [(5, 2), (6, 4)]


def test_a_snapshot_replaces_the_log() -> None:
    """A snapshot that came from the leader is not the state of the entries before it."""
    later = snapshot_record(HERE, Snapshot(9, 4, MEMBERS), LATER)
    group = group_of(SNAPSHOT, entries_record(HERE, ENTRIES), later)
    assert (indexes(group), group.snapshot.index, group.map) == ([], 9, LATER)


def test_the_newest_map_counts() -> None:
    """Each map is whole; an empty one takes the last one back."""
    assert recover([map_record(MAP), map_record(LATER)]).map == LATER
    assert recover([map_record(MAP), map_record(None)]).map is None


def test_a_vote_outlives_the_group() -> None:
    """Who takes part again in the same cluster must not vote a second time in a term."""
    recovered = recover(
        [
            SNAPSHOT,
            hard_state_record(HERE, HardState(7, A, 4)),
            dropped_record(HERE, HardState(7, A)),
        ]
    )
    assert recovered.group is None
    assert recovered.past_vote(HERE) == HardState(7, A)
    assert recovered.past_vote(THERE) == HardState()


def test_a_group_of_another_cluster_begins_anew() -> None:
    """Logs of two clusters never run into each other."""
    group = group_of(
        SNAPSHOT, entries_record(HERE, ENTRIES), hard_state_record(THERE, HardState(1, None, 0))
    )
    assert (group.cluster, group.entries, group.map) == (THERE, (), None)


def test_past_votes_are_bounded() -> None:
    """Old clusters are forgotten, the oldest first."""
    clusters = [ClusterId(id_from_bytes(bytes([n]) * 16)) for n in range(1, PAST_VOTES_MAX + 3)]
    recovered = recover([dropped_record(cluster, HardState(2, A)) for cluster in clusters])
    assert [cluster for cluster, _ in recovered.past_votes] == clusters[2:]


def test_records_of_others_are_skipped() -> None:
    """Other cores share the journal."""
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
def test_a_journal_written_anew_says_the_same(group: DurableGroup | None, has_map: bool) -> None:
    """`compacted` is the inverse of `recover`."""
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
def test_what_cannot_be_read_is_named(records: list[Record], reason: str) -> None:
    """A journal that was written by something else is not guessed at."""
    with pytest.raises(MetadataRecordError, match=reason):
        recover(records)
