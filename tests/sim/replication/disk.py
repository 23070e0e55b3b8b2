"""The disk of a simulated machine, and the storage engine that a process has on it.

The write-ahead log is a list of records. A killed process loses nothing of it; a power loss
keeps what was fsynced, and the records after it up to a random one. Unlike the real engine,
this store does not fsync its log at a start, so a power loss can also undo writes from before it.
"""

from collections.abc import Mapping, Sequence
from random import Random
from typing import Protocol

import attrs
from msgspec.structs import replace

from cluster.replication.installs import Install
from cluster.replication.messages import CLEAN, JournalRecord
from cluster.replication.store import GroupStore
from cluster.slots import SlotSet
from storage.entry_format import (
    HEADER,
    EntryKind,
    KeyCounts,
    decode_effects,
    decode_payload,
    encode_committed,
    encode_entry,
    encode_payload,
)
from storage.errors import DiskFullError, WriteRefusedError
from storage.group_log import GroupLog
from storage.group_logs import GroupLogs, value_name
from storage.group_state import GroupState, Slots, decode_state, encode_state

Records = dict[bytes, bytes]
"""By storage key."""
Snapshot = tuple[GroupState, object]


class Killed(BaseException):
    """The process ends. A BaseException, so that no error handling survives it."""


class Store(GroupStore, Protocol):
    """What a simulated process needs of its store."""

    sync_offset: int | None
    """The offset that the running fsync covers."""

    def get(self, key: bytes) -> bytes | None:
        """Return an applied record."""

    def scan(self, slots: Slots) -> Records:
        """Return the applied records of some slots."""

    def make_snapshot(self, log: GroupLog, index: int) -> Snapshot: ...

    def install(self, snapshots: Mapping[int, Snapshot], plan: Install) -> None: ...

    def count_error(self, log: GroupLog) -> KeyCounts: ...

    def finish_sync(self) -> None:
        """The fsync that was requested is done."""

    def write_committed(self) -> None:
        """Do what the engine does from time to time: store the committed positions."""


@attrs.define(eq=False)
class Disk:
    """What outlives a process."""

    records: list[list[bytes]] = attrs.field(factory=list)
    synced: int = 0
    """Records that survive a power loss."""
    flushed: int = 0
    """Records that a start skips, because `manifest` and `table` have their effects."""
    manifest: dict[str, bytes] = attrs.field(factory=dict)
    table: Records = attrs.field(factory=dict)
    epoch: int = 1
    """Of the cluster map that the node has."""
    journal: dict[int, JournalRecord] = attrs.field(factory=dict)
    boot: int = 1
    is_full: bool = False
    random: Random = attrs.field(factory=lambda: Random(1))
    kill_chance: float = 0.0
    """How often a system call of an append kills the process. The small store makes none."""
    error_chance: float = 0.0
    """How often an append fails although the disk has room."""

    def has_error(self) -> bool:
        return bool(self.error_chance) and self.random.random() < self.error_chance

    def open_store(self) -> Store:
        """Recover what a former process has left."""
        return MemoryStore(self)

    def has(self, group: int, index: int, term: int) -> bool:
        """Whether an entry is fsynced."""
        for record in self.records[: self.synced]:
            for entry in record:
                _, kind, number, entry_term, entry_index, _ = HEADER.unpack_from(entry)
                if (number, entry_index, entry_term) == (group, index, term):
                    return kind != EntryKind.COMMITTED
        return False

    def is_recovering(self, group: int) -> bool:
        """Whether the journal says that entries may be missing."""
        record = self.journal.get(group)
        return record is not None and record.boot not in (str(self.boot), CLEAN)

    def lose_power(self, random: Random) -> None:
        """Keep all records, only the fsynced ones, or some of the others."""
        kept = random.choice((self.synced, len(self.records), None))
        if kept is None:
            kept = random.randint(self.synced, len(self.records))
        del self.records[kept:]
        self.synced = kept
        self.boot += 1


class MemoryStore:
    """A storage engine of one process; implements `GroupStore`."""

    def __init__(self, disk: Disk) -> None:
        """Recover from the log."""
        self.disk = disk
        self._groups = GroupLogs(disk.manifest)
        self.logs = self._groups.logs
        self._records = dict(disk.table)
        self.get = self._records.get
        self.sync_offset: int | None = None
        self._requested = 0
        self._is_split_unwritten = False
        for offset, record in enumerate(disk.records[disk.flushed :], disk.flushed + 1):
            self._groups.replay(encode_payload(record), offset, self)
            self._groups.check_replayed("the simulated log")

    def apply_logged(self, effects: Sequence[tuple[bytes, bytes]], _: int) -> None:
        """As a memtable does at a start."""
        self._records.update(effects)

    def scan(self, slots: Slots) -> Records:
        return without_obsolete(_select(self._records, slots), self.logs)

    @property
    def appended_offset(self) -> int:
        return len(self.disk.records)

    @property
    def synced_offset(self) -> int:
        return self.disk.synced

    @property
    def reshaped_offset(self) -> int:
        return self._groups.reshaped_offset

    def request_sync(self) -> None:
        self._requested = self.appended_offset
        if self.sync_offset is None:
            self.sync_offset = self.appended_offset

    def finish_sync(self) -> None:
        if self.sync_offset is not None:
            self.disk.synced, self.sync_offset = max(self.disk.synced, self.sync_offset), None
            if self._requested > self.disk.synced:  # requested while this one was under way
                self.request_sync()

    def create(self, states: Mapping[int, GroupState], replaced: Sequence[GroupLog] = ()) -> None:
        entries = [encode_entry(EntryKind.DROPPED, log.group, 0, 0, 0, b"") for log in replaced]
        created = self._write_created(states, entries)
        for log in replaced:
            self._groups.remove(log, self.appended_offset)
        for log in created:
            self._groups.add(log, self.appended_offset)

    def shed(self, log: GroupLog, states: Mapping[int, GroupState]) -> None:
        created = self._write_created(states, [encode_committed({log.group: log.applied + 1})])
        self.apply(log, log.applied + 1)
        for new in created:
            self._groups.add(new, self.appended_offset)

    def _write_created(
        self, states: Mapping[int, GroupState], before: list[bytes]
    ) -> list[GroupLog]:
        states = {n: replace(state, offset=self.appended_offset) for n, state in states.items()}
        kind = EntryKind.CREATED
        entries = [encode_entry(kind, n, 0, 0, 0, encode_state(s)) for n, s in states.items()]
        self.write_committed()  # the engine has the positions in the same record
        self._write(before + entries)
        return [GroupLog(number, state) for number, state in states.items()]

    def drop(self, log: GroupLog) -> None:
        self._write([encode_entry(EntryKind.DROPPED, log.group, 0, 0, 0, b"")])
        self._groups.remove(log, self.appended_offset)

    def append(self, logs: Sequence[GroupLog], entries: Sequence[bytes]) -> None:
        self._write(list(entries))
        for log, entry in zip(logs, entries, strict=True):
            log.add(entry)

    def _write(self, entries: list[bytes]) -> None:
        if self.disk.is_full:
            raise DiskFullError("the disk is full")
        if self.disk.has_error():
            raise WriteRefusedError("the append has failed")
        if self._is_split_unwritten:
            self.write_committed()
        self.disk.records.append(entries)

    def write_committed(self) -> None:
        if not self.disk.is_full and self._groups.unwritten:
            self.disk.records.append([self._groups.encode_unwritten()])
            self._groups.unwritten.clear()
            self._is_split_unwritten = False

    def apply(self, log: GroupLog, index: int) -> None:
        for entry in log.take(index):
            if entry[4] == EntryKind.EFFECTS:
                self._records.update(decode_effects(entry))
        self._groups.note_applied(log)
        if log.children:
            self._groups.add_children(log, self.appended_offset + 1)
            self._is_split_unwritten = True

    def _flush(self) -> None:
        disk = self.disk
        disk.manifest = {value_name(n): encode_state(log.state()) for n, log in self.logs.items()}
        disk.table, disk.flushed = dict(self._records), len(disk.records)
        disk.records.append(decode_payload(self._groups.opening()))
        disk.synced = len(disk.records)
        self._groups.unwritten.clear()

    def make_snapshot(self, log: GroupLog, index: int) -> Snapshot:
        """As in the engine, it is as old as the last flush."""
        disk, name = self.disk, value_name(log.group)
        old = decode_state(disk.manifest[name]) if name in disk.manifest else GroupState()
        is_too_old = old.applied < max(index, log.start)
        if (old.offset, old.slots) != (log.offset, log.slots) or is_too_old:
            self._flush()
        disk.synced = len(disk.records)
        records = without_obsolete(_select(disk.table, log.slots), self.logs)
        return decode_state(disk.manifest[name]), records

    def install(self, snapshots: Mapping[int, Snapshot], plan: Install) -> None:
        if self.disk.is_full:
            raise DiskFullError("the disk is full")
        for number in plan.dropped:
            self._groups.remove(self.logs[number], self.appended_offset)
        for number, state in plan.remainders.items():
            self._groups.install(GroupLog(number, replace(state, offset=self.appended_offset)))
        for number, (state, records) in snapshots.items():
            if plan.keeps_log:
                self._repair(self.logs[number], state.applied, dict(records))
                return
            for key in _select(self._records, state.slots):
                del self._records[key]
            self._records.update(records)
            log = GroupLog(number, replace(state, offset=self.appended_offset))
            log.forget(log.applied)
            self._groups.install(log)
        self._flush()

    def _repair(self, log: GroupLog, index: int, records: Records) -> None:
        """Copies are only marked as damaged here, so a repair must yield the same records."""
        if index < log.start:
            raise WriteRefusedError("the log no longer has the entries after the snapshot")
        for entry in self.read_tail({log: index + 1}, 1 << 30)[: log.applied - index]:
            if entry[4] == EntryKind.EFFECTS:
                records.update(decode_effects(entry))
        assert records == self.scan(log.slots)
        self._flush()

    def count_error(self, log: GroupLog) -> KeyCounts:
        return KeyCounts(log.counts.keyspace, len(self.scan(log.slots)) - log.counts.keys, 0)

    def read_tail(self, positions: Mapping[GroupLog, int], bytes_max: int) -> list[bytes]:
        wanted = {log.group: index for log, index in positions.items()}
        entries: list[bytes] = []
        size = 0
        for offset, record in enumerate(self.disk.records, 1):
            for entry in record:
                _, kind, group, term, index, _ = HEADER.unpack_from(entry)
                if kind == EntryKind.COMMITTED or wanted.get(group) != index:
                    continue
                log = self.logs[group]
                if offset <= log.offset or index > log.last or log.term_at(index) != term:
                    continue
                if entries and size + len(entry) > bytes_max:
                    return entries
                entries.append(entry)
                size += len(entry)
                wanted[group] = index + 1
        return entries


def without_obsolete(records: Records, logs: Mapping[int, GroupLog]) -> Records:
    """Leaves out what a partition had in these slots before they were emptied."""
    ids = {slot: log.counts.keyspace for log in logs.values() for slot in SlotSet(log.slots)}
    return {
        key: record
        for key, record in records.items()
        if ids.get(int.from_bytes(key[:2])) == int.from_bytes(key[2:6])
    }


def _select(records: Records, slots: Slots) -> Records:
    wanted = SlotSet(slots)
    return {key: record for key, record in records.items() if int.from_bytes(key[:2]) in wanted}
