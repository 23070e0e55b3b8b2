"""The log of a group: its saved part and the entries that are not durable yet.

Entries before `offset` are read from the `StableLog`. Later ones are read from memory, because the
disk may still have conflicting entries of a former leader there.

Each save in progress is recorded under its `Ready` number, and a truncation also shortens these
records. So `Saved` marks only entries that are both written and still in the log, even if an index
was written, replaced and written again. Comparing terms would not be enough.
"""

from collections import deque
from collections.abc import Sequence

import attrs

from cluster.errors import LogCompactedError
from cluster.raft.entries import Entry, Snapshot
from cluster.raft.stable_log import StableLog, limited


@attrs.define(eq=False)
class PendingSave:
    """A save in progress: the index of its last entry (0 if none) and of its snapshot."""

    number: int
    last_index: int = 0
    snapshot_index: int = 0


class RaftLog:
    """The entries, and how far they are saved, committed and applied.

    Invariants:
    * applied <= applying <= commit <= last_index
    * applying < offset: only saved entries are applied
    * offset - 1 <= saving <= last_index
    """

    __slots__ = (
        "_is_snapshot_new",
        "_pending",
        "_stable",
        "_unsaved",
        "applied",
        "applying",
        "commit",
        "offset",
        "saving",
        "snapshot",
    )

    def __init__(self, stable: StableLog, commit: int, applied: int) -> None:
        self._stable = stable
        self._unsaved: list[Entry] = []
        self._pending: deque[PendingSave] = deque()
        self.offset = stable.last_index + 1
        """Index of the first unsaved entry."""
        self.saving = stable.last_index
        """Last entry that a `Ready` has asked to save."""
        base = stable.first_index - 1
        self.applied = max(applied, base)
        """Last entry reported as applied."""
        self.applying = self.applied
        """Last entry returned in `Ready.committed`."""
        self.commit = max(commit, self.applied)
        """Last entry known to be committed."""
        self.snapshot: Snapshot | None = None
        """A received snapshot that is not durable yet."""
        self._is_snapshot_new = False
        assert self.commit <= stable.last_index, (self.commit, stable.last_index)

    @property
    def first_index(self) -> int:
        return self.snapshot.index + 1 if self.snapshot else self._stable.first_index

    @property
    def last_index(self) -> int:
        return self.offset + len(self._unsaved) - 1

    @property
    def saved_index(self) -> int:
        """The last durable entry that has not been replaced since."""
        return 0 if self.snapshot else self.offset - 1

    @property
    def last_term(self) -> int:
        """The term of the newest entry, 0 for an empty log."""
        term = self.term_at(self.last_index)
        assert term is not None
        return term

    def term_at(self, index: int) -> int | None:
        """Returns the term at an index from `first_index - 1` to `last_index`, otherwise None."""
        if index >= self.offset:
            position = index - self.offset
            return self._unsaved[position].term if position < len(self._unsaved) else None
        if self.snapshot:
            return self.snapshot.term if index == self.snapshot.index else None
        return self._stable.term_at(index)

    def is_up_to_date(self, last_index: int, last_term: int) -> bool:
        """Returns whether a log with this last entry is at least as up-to-date as ours.

        See the Raft paper, §5.4.1.
        """
        return (last_term, last_index) >= (self.last_term, self.last_index)

    def entries(self, low: int, bytes_max: int) -> Sequence[Entry]:
        """Returns up to `bytes_max` of entries from `low` on. The first entry may exceed that.

        Raises:
            LogCompactedError: `low` is before the first entry.
        """
        if low > self.last_index:
            return ()
        if low >= self.offset:
            return limited(self._unsaved[low - self.offset :], bytes_max)
        if low < self.first_index:
            raise LogCompactedError(low, self.first_index)
        saved = self._stable.entries(low, self.offset, bytes_max)
        if not self._unsaved or len(saved) < self.offset - low:
            return saved
        return limited([*saved, *self._unsaved], bytes_max)

    def stable_snapshot(self) -> Snapshot:
        """Returns the newest durable snapshot."""
        return self._stable.snapshot()

    def append(self, entries: Sequence[Entry]) -> None:
        """Appends entries, after truncating uncommitted ones at or beyond their first index."""
        first = entries[0].index
        assert self.commit < first <= self.last_index + 1, (first, self.commit, self.last_index)
        if first <= self.last_index:
            self._truncate(first)
        self._unsaved.extend(entries)

    def _truncate(self, from_index: int) -> None:
        del self._unsaved[max(from_index - self.offset, 0) :]
        self.offset = min(self.offset, from_index)
        self.saving = min(self.saving, from_index - 1)
        for save in self._pending:
            save.last_index = min(save.last_index, from_index - 1)

    def find_conflict(self, entries: Sequence[Entry]) -> int | None:
        """Returns the position of the first of `entries` that is missing or has another term."""
        for position, entry in enumerate(entries):
            if self.term_at(entry.index) != entry.term:
                return position
        return None

    def last_possible_match(self, index: int, term: int) -> tuple[int, int]:
        """Returns the last (index, term) that can match a log with `term` at `index`.

        Terms never decrease along a log, so entries of later terms are skipped (Raft paper §5.3).
        """
        index = min(index, self.last_index)
        while index > 0:
            here = self.term_at(index)
            if here is None:
                return index, 0
            if here <= term:
                return index, here
            index -= 1
        return 0, 0

    def commit_to(self, index: int) -> bool:
        """Raises the commit index; returns whether it changed."""
        if index <= self.commit:
            return False
        assert index <= self.last_index, (index, self.last_index)
        self.commit = index
        return True

    def restore(self, snapshot: Snapshot) -> None:
        """Replaces the log with a snapshot that has yet to be saved."""
        assert snapshot.index > self.commit, (snapshot, self.commit)
        self._unsaved.clear()
        for save in self._pending:
            save.last_index = save.snapshot_index = 0
        self.snapshot = snapshot
        self._is_snapshot_new = True
        self.offset = snapshot.index + 1
        self.saving = self.commit = snapshot.index

    def take_unsaved(self, number: int) -> tuple[Snapshot | None, tuple[Entry, ...]]:
        """Returns what no earlier `Ready` has asked to save, and records it under `number`."""
        if self.saving == self.last_index and not self._is_snapshot_new:
            return None, ()
        snapshot = self.snapshot if self._is_snapshot_new else None
        entries = tuple(self._unsaved[self.saving + 1 - self.offset :])
        snapshot_index = snapshot.index if snapshot else 0
        last_index = entries[-1].index if entries else 0
        self._pending.append(PendingSave(number, last_index, snapshot_index))
        self.saving = self.last_index
        self._is_snapshot_new = False
        return snapshot, entries

    def saved(self, number: int) -> bool:
        """Completes all saves up to `number`; returns whether more entries are durable now."""
        before = self.saved_index
        while self._pending and self._pending[0].number <= number:
            save = self._pending.popleft()
            if self.snapshot and save.snapshot_index == self.snapshot.index:
                self.snapshot = None
                self.applied = self.applying = save.snapshot_index
            if save.last_index >= self.offset:
                del self._unsaved[: save.last_index + 1 - self.offset]
                self.offset = save.last_index + 1
        return self.saved_index > before

    def take_committed(self, bytes_max: int) -> tuple[Entry, ...]:
        """Returns the next committed and saved entries, once the previous batch is applied."""
        high = min(self.commit, self.saved_index)
        if self.applying >= high or self.applying > self.applied:
            return ()
        entries = tuple(self._stable.entries(self.applying + 1, high + 1, bytes_max))
        self.applying = entries[-1].index
        return entries

    def applied_to(self, index: int) -> None:
        if index > self.applied:
            assert index <= self.applying, (index, self.applying)
            self.applied = index

    def check_invariants(self) -> None:
        assert self.applied <= self.applying <= self.commit <= self.last_index
        assert self.applying <= max(self.saved_index, self.applied)
        assert self.offset - 1 <= self.saving <= self.last_index
        for index, entry in enumerate(self._unsaved, self.offset):
            assert entry.index == index, (entry, index)
