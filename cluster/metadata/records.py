"""The journal records of the metadata log; see docs/protocols/metadata-log.md.

`recover` replays records into a state, and `compacted` turns a state into the fewest records.
"""

from collections.abc import Iterable, Sequence

import attrs
from attrs import frozen

from cluster.encoding import EncodingError, Value, decode, encode
from cluster.errors import ClusterError
from cluster.identity import ClusterId
from cluster.journal.records import Record, RecordKind
from cluster.metadata.commands import is_readable
from cluster.metadata.values import ClusterMap
from cluster.raft import Entry, HardState, Snapshot, StableLog
from cluster.raft.admission import flaw_of_entries

#: A node remembers its last vote for this many former clusters.
PAST_VOTES_MAX = 8


class MetadataRecordError(ClusterError):
    """A record has a valid checksum, but this version cannot use its content."""

    def __init__(self, kind: RecordKind, reason: str) -> None:
        super().__init__(kind, reason)
        self.kind = kind
        self.reason = reason

    def __str__(self) -> str:
        return f"record {self.kind.name} of the cluster journal: {self.reason}"


class SavedSnapshot(Value, frozen=True):
    """Replaces the whole log."""

    cluster: ClusterId
    snapshot: Snapshot
    map: ClusterMap


class SavedEntries(Value, frozen=True):
    """Consecutive entries, which replace the log from their first index on."""

    cluster: ClusterId
    entries: tuple[Entry, ...]


class SavedState(Value, frozen=True):
    cluster: ClusterId
    state: HardState


@frozen
class DurableGroup:
    """A node's Raft state. `map` belongs to the snapshot, and is None before the first one."""

    cluster: ClusterId
    snapshot: Snapshot = Snapshot()
    map: ClusterMap | None = None
    hard_state: HardState = HardState()
    entries: tuple[Entry, ...] = ()

    def stable_log(self) -> StableLog:
        log = StableLog(self.snapshot)
        log.append(self.entries)
        return log


@frozen
class RecoveredMetadata:
    """`past_votes` has the last term and vote in former clusters, oldest first."""

    map: ClusterMap | None = None
    group: DurableGroup | None = None
    past_votes: tuple[tuple[ClusterId, HardState], ...] = ()


def map_record(current: ClusterMap | None) -> Record:
    return Record(RecordKind.MAP, encode(current) if current else b"")


def hard_state_record(cluster: ClusterId, state: HardState) -> Record:
    return Record(RecordKind.RAFT_HARD_STATE, encode(SavedState(cluster, state)))


def entries_record(cluster: ClusterId, entries: Sequence[Entry]) -> Record:
    return Record(RecordKind.RAFT_ENTRIES, encode(SavedEntries(cluster, tuple(entries))))


def snapshot_record(cluster: ClusterId, snapshot: Snapshot, current: ClusterMap) -> Record:
    return Record(RecordKind.RAFT_SNAPSHOT, encode(SavedSnapshot(cluster, snapshot, current)))


def dropped_record(cluster: ClusterId, state: HardState) -> Record:
    """Returns the record that ends a log and keeps its term and vote."""
    return Record(RecordKind.RAFT_DROPPED, encode(SavedState(cluster, state)))


def recover(records: Iterable[Record]) -> RecoveredMetadata:
    """Replays a journal, skipping records of other cores. Raises MetadataRecordError."""
    fold = RecordFold()
    for record in records:
        fold.add(record)
    recovered = fold.result()
    if recovered.group is not None:
        _check_log(recovered.group)
    return recovered


def _check_log(group: DurableGroup) -> None:
    """Refuses a log that would crash the node when it is applied."""
    snapshot, entries = group.snapshot, group.entries
    flaw = flaw_of_entries(entries, snapshot.index, snapshot.term)
    if flaw or group.hard_state.commit > snapshot.index + len(entries):
        reason = f"the metadata log is inconsistent ({flaw or 'commit index'})"
        raise MetadataRecordError(RecordKind.RAFT_ENTRIES, reason)
    for entry in entries:
        if not is_readable(entry):
            reason = (
                f"this version cannot read entry {entry.index} of the metadata log. Start the "
                "version that wrote it, or replace this node by one with an empty directory "
                "(meridian-ctl replace)"
            )
            raise MetadataRecordError(RecordKind.RAFT_ENTRIES, reason)


def compacted(recovered: RecoveredMetadata) -> list[Record]:
    records = [dropped_record(cluster, state) for cluster, state in recovered.past_votes]
    if recovered.map is not None:
        records.append(map_record(recovered.map))
    group = recovered.group
    if group is not None:
        if group.map is not None:
            records.append(snapshot_record(group.cluster, group.snapshot, group.map))
        if group.entries:
            records.append(entries_record(group.cluster, group.entries))
        records.append(hard_state_record(group.cluster, group.hard_state))
    return records


class RecordFold:
    """Replays records one by one. `add` raises MetadataRecordError."""

    def __init__(self, start: RecoveredMetadata | None = None) -> None:
        start = start or RecoveredMetadata()
        self._map = start.map
        self._group = start.group
        self._log = start.group.stable_log() if start.group else StableLog(Snapshot())
        self._past = dict(start.past_votes)

    def add(self, record: Record) -> None:
        match record.kind:
            case RecordKind.MAP:
                self._map = _checked(record, ClusterMap) if record.payload else None
            case RecordKind.RAFT_SNAPSHOT:
                saved = _checked(record, SavedSnapshot)
                group = self._begin(saved.cluster)
                self._group = attrs.evolve(group, snapshot=saved.snapshot, map=saved.map)
                self._log = StableLog(saved.snapshot)
            case RecordKind.RAFT_ENTRIES:
                self._add_entries(record)
            case RecordKind.RAFT_HARD_STATE:
                last = _checked(record, SavedState)
                self._group = attrs.evolve(self._begin(last.cluster), hard_state=last.state)
            case RecordKind.RAFT_DROPPED:
                last = _checked(record, SavedState)
                self._remember(last.cluster, last.state)
                self._group = None
            case _:
                pass

    def result(self) -> RecoveredMetadata:
        group, log = self._group, self._log
        if group is not None:
            entries = log.entries(log.first_index, log.last_index + 1, 1 << 62)
            group = attrs.evolve(group, entries=tuple(entries))
        past = tuple(self._past.items())[-PAST_VOTES_MAX:]
        return RecoveredMetadata(self._map, group, past)

    def _add_entries(self, record: Record) -> None:
        saved = _checked(record, SavedEntries)
        if not saved.entries:
            raise MetadataRecordError(record.kind, "no entries")
        self._begin(saved.cluster)
        first, log = saved.entries[0].index, self._log
        if not log.first_index <= first <= log.last_index + 1:
            raise MetadataRecordError(record.kind, f"a hole before entry {first}")
        log.append(saved.entries)

    def _begin(self, cluster: ClusterId) -> DurableGroup:
        """Returns the Raft state of this cluster. Drops the log of a previous cluster."""
        group = self._group
        if group is None or group.cluster != cluster:
            if group is not None:
                state = group.hard_state
                self._remember(group.cluster, HardState(state.term, state.vote))
            vote = self._past.get(cluster, HardState())
            self._group = group = DurableGroup(cluster, hard_state=vote)
            self._log = StableLog(Snapshot())
        return group

    def _remember(self, cluster: ClusterId, state: HardState) -> None:
        self._past.pop(cluster, None)
        self._past[cluster] = state


def _checked[T](record: Record, kind: type[T]) -> T:
    """Decodes a record and validates any map in it."""
    try:
        value = decode(record.payload, kind)
    except EncodingError as failure:
        raise MetadataRecordError(record.kind, str(failure)) from failure
    current = value.map if isinstance(value, SavedSnapshot) else value
    flaw = next(current.flaws(), None) if isinstance(current, ClusterMap) else None
    if flaw is not None:
        raise MetadataRecordError(record.kind, flaw)
    return value
