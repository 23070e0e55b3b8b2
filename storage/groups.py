"""Replicated groups on a storage engine: appends entries, and applies them when committed.

This is the `GroupStore` of `cluster/replication`. The logs of all groups are in the engine's one
write-ahead log; group_logs.py describes how they survive a restart. An entry is *waiting* from its
append until it is applied.
"""

from contextlib import suppress
from typing import TYPE_CHECKING, Final

import trio
from msgspec.structs import replace

from storage.entry_format import (
    EntryKind,
    decode_effects,
    encode_committed,
    encode_entry,
    encode_payload,
)
from storage.errors import StorageError
from storage.group_log import GroupLog
from storage.group_state import GroupState, encode_state
from storage.keys import PREFIX_BYTES, slot_range
from storage.records import is_tombstone
from storage.wakeup import Wakeup
from storage.wal.backlog import Backlog

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping, Sequence

    from storage.store import Store


#: Minimum time between two records of commit indexes.
POSITIONS_INTERVAL_S: Final = 0.25
_EFFECTS: Final = int(EntryKind.EFFECTS)


class Groups:
    """All groups of one engine. The engine must be open before any method is called."""

    def __init__(self, store: Store, request_sync: Callable[[], None]) -> None:
        """Args:
        request_sync: starts an fsync of the write-ahead log.
        """
        self.request_sync = request_sync
        self.backlog = Backlog(store)
        self._store = store
        self._wakeup = Wakeup()
        self._is_split_unwritten = False

    @property
    def logs(self) -> Mapping[int, GroupLog]:
        """The logs of all groups, by number: found on disk or created since."""
        return self._store.group_logs.logs

    @property
    def appended_offset(self) -> int:
        """End of the write-ahead log."""
        return self._store.log.appended_offset

    @property
    def synced_offset(self) -> int:
        """Up to where the write-ahead log is known to be fsynced."""
        return self._store.log.synced_offset

    @property
    def reshaped_offset(self) -> int:
        """Up to where the log must be fsynced to keep all creations, splits and drops."""
        return self._store.group_logs.reshaped_offset

    def may_have_keys(self, log: GroupLog) -> bool:
        """Like `has_keys`, but returns True for a group that cannot be read."""
        try:
            return self.has_keys(log)
        except StorageError:
            return True

    def has_keys(self, log: GroupLog) -> bool:
        """Returns False only if a group is empty; its count may be too low. Raises StorageError.

        At a count of 0, it reads the group's tombstones, and seeks past the records of flushed
        databases once per slot.
        """
        if log.expects_keys:
            return True
        keyspace = log.counts.keyspace.to_bytes(4, "big")
        return any(self._has_key(keyspace, first, last) for first, last in log.slots)

    def _has_key(self, keyspace: bytes, slot: int, last_slot: int) -> bool:
        end = slot_range(last_slot)[1]
        while slot <= last_slot:
            for key, record in self._store.scan_keys(slot_range(slot)[0] + keyspace, end):
                if (found := key[2:PREFIX_BYTES]) != keyspace:
                    slot = int.from_bytes(key[:2], "big") + (found > keyspace)
                    break
                if not is_tombstone(record):
                    return True
            else:
                break
        return False

    def create(self, states: Mapping[int, GroupState], replaced: Sequence[GroupLog] = ()) -> None:
        """Adds groups without entries, by number, with one record in the log.

        The same record drops the `replaced` groups, so their data always belongs to a group.

        Raises:
            StorageError: no group was created or dropped.
        """
        assert not states.keys() & self.logs.keys() - {log.group for log in replaced}
        if any(log.group in states and log.offset == self.appended_offset for log in replaced):
            # Nothing was appended since a snapshot. The new group needs another offset, or
            # `Snapshots.checkpoint` would take the snapshot's state in the manifest for its own.
            self.mark()
        logs, end_offset = self._append_created(states, [*map(_encode_dropped, replaced)])
        for log in replaced:
            self._store.group_logs.remove(log, end_offset)
        self._add(logs, end_offset)

    def shed(self, log: GroupLog, states: Mapping[int, GroupState]) -> None:
        """Applies the log's next entry, a split, and adds groups for slots that it gives up.

        One record has the commit index of the split and the new groups. It is written first,
        because a flush or any later record could make an applied split durable without them.

        Raises:
            StorageError: the split was not applied, and no group was created.
        """
        index = log.applied + 1
        logs, end_offset = self._append_created(states, [encode_committed({log.group: index})])
        self.apply(log, index)
        self._add(logs, end_offset)

    def _append_created(
        self, states: Mapping[int, GroupState], before: Sequence[bytes]
    ) -> tuple[list[GroupLog], int]:
        states = {n: replace(state, offset=self.appended_offset) for n, state in states.items()}
        kind = EntryKind.CREATED
        entries = [encode_entry(kind, n, 0, 0, 0, encode_state(s)) for n, s in states.items()]
        end_offset = self._append_with_positions([*before, *entries])
        return [GroupLog(number, state) for number, state in states.items()], end_offset

    def _add(self, logs: Sequence[GroupLog], end_offset: int) -> None:
        for log in logs:
            self._store.group_logs.add(log, end_offset)
            self.backlog.note_restarted(log)

    def drop(self, log: GroupLog) -> None:
        """Removes a group. Its records stay until `Snapshots.reclaim` removes them.

        Raises:
            StorageError: nothing was written, and the group is still there.
        """
        self._store.group_logs.remove(log, self._append_with_positions([_encode_dropped(log)]))

    def append(self, logs: Sequence[GroupLog], entries: Sequence[bytes]) -> None:
        """Writes the entries as one record, then adds `entries[i]` to `logs[i]`.

        This method does not limit the waiting entries: a new leader must always be able to append
        one more, in order to commit the earlier ones. Instead, the leader accepts no commands
        while `GroupLog.waiting_bytes` is too high.

        Raises:
            StorageError: nothing was written, and the logs have not changed.
        """
        if self._is_split_unwritten:
            # Log first that the split is committed. Otherwise, recovery would find entries of
            # groups that do not exist yet.
            end_offset = self._append_with_positions(entries)
        else:
            end_offset = self._store.append(encode_payload(entries))
        for log, entry in zip(logs, entries, strict=True):
            last = log.last
            log.add(entry)
            if log.last <= last:
                self.backlog.note_replaced(log.group, log.last)
        self.backlog.note(end_offset)

    def apply(self, log: GroupLog, index: int) -> None:
        """Stores the effects of the waiting entries up to `index` in the memtable.

        A split among them adds its new groups to `logs`.
        """
        store = self._store
        for entry in log.take(index):
            if entry[4] == _EFFECTS:
                store.apply(decode_effects(entry), len(entry))
        if not store.group_logs.unwritten:
            self._wakeup.ring()
        store.group_logs.note_applied(log)
        if log.children:
            for child in store.group_logs.add_children(log, self.appended_offset + 1):
                self.backlog.note_restarted(child)
            self._is_split_unwritten = True

    def read_tail(self, positions: Mapping[GroupLog, int], bytes_max: int) -> list[bytes]:
        """Returns entries of several groups, in the order of each group's log.

        Replaced and repeated entries are left out. Each call reads only a small part of the log,
        so the result may be empty. The next call continues the search. If an entry cannot be
        read, `start` of its log advances.

        Args:
            positions: the first index wanted of each group; it is after `log.start`.
            bytes_max: limit of the result; a single larger entry is returned alone.
        """
        return self.backlog.read(positions, bytes_max)

    async def run(self) -> None:
        """Writes commit indexes until cancelled."""
        while True:
            await self._wakeup.wait()
            self.write_positions()
            await trio.sleep(POSITIONS_INTERVAL_S)

    def write_positions(self) -> None:
        """Logs the commit indexes that have changed. Recovery applies up to them."""
        if self._store.group_logs.unwritten:
            with suppress(StorageError):
                self.mark()

    def mark(self) -> None:
        """Logs the commit indexes now, so that the next flush covers all applied entries.

        Raises:
            StorageError: nothing was written.
        """
        self._append_with_positions(())

    def _append_with_positions(self, entries: Sequence[bytes]) -> int:
        group_logs = self._store.group_logs
        if not group_logs.is_used:
            self.backlog.begin()
        end_offset = self._store.append(encode_payload([group_logs.encode_unwritten(), *entries]))
        group_logs.unwritten.clear()
        group_logs.is_used = True
        self._is_split_unwritten = False
        return end_offset


def _encode_dropped(log: GroupLog) -> bytes:
    return encode_entry(EntryKind.DROPPED, log.group, 0, 0, 0, b"")
