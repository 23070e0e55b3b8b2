"""The durable part of a group's log, as a copy in memory.

The core only reads this log. The caller writes the entries of a `Ready` to disk, adds them here,
and reports `Saved`.
"""

from collections.abc import Iterable, Sequence

from cluster.errors import LogCompactedError
from cluster.raft.configuration import Configuration
from cluster.raft.entries import Entry, Snapshot


def limited(entries: Sequence[Entry], bytes_max: int) -> Sequence[Entry]:
    """Returns the longest prefix of `entries` within `bytes_max`, but at least one entry."""
    total = 0
    for count, entry in enumerate(entries):
        total += entry.size_bytes
        if total > bytes_max and count:
            return entries[:count]
    return entries


class StableLog:
    """The saved entries from `first_index` to `last_index`, and the newest snapshot.

    Indexes are consecutive and terms never decrease. The snapshot's index is at least `first_index
    - 1`. An empty log has `last_index == first_index - 1`.
    """

    def __init__(self, snapshot: Snapshot) -> None:
        self._snapshot = snapshot
        self._entries: list[Entry] = []
        self._compacted_index = snapshot.index
        self._compacted_term = snapshot.term

    @property
    def first_index(self) -> int:
        return self._compacted_index + 1

    @property
    def last_index(self) -> int:
        return self._compacted_index + len(self._entries)

    def term_at(self, index: int) -> int | None:
        """Returns the term at an index from `first_index - 1` to `last_index`, otherwise None."""
        if index == self._compacted_index:
            return self._compacted_term
        if not self.first_index <= index <= self.last_index:
            return None
        return self._entries[index - self.first_index].term

    def entries(self, low: int, high: int, bytes_max: int) -> Sequence[Entry]:
        """Returns up to `bytes_max` of the entries in `[low, high)`, but at least one.

        Raises:
            LogCompactedError: `low` is before the first entry.
        """
        first = self.first_index
        if low < first:
            raise LogCompactedError(low, first)
        return limited(self._entries[low - first : high - first], bytes_max)

    def configurations(self) -> Iterable[tuple[int, Configuration]]:
        """Returns (index, configuration) of each configuration entry, in order."""
        return [
            (entry.index, entry.configuration)
            for entry in self._entries
            if entry.configuration is not None
        ]

    def snapshot(self) -> Snapshot:
        return self._snapshot

    def append(self, entries: Sequence[Entry]) -> None:
        """Truncates the log at the first of these entries and appends them."""
        if not entries:
            return
        first = entries[0].index
        assert self.first_index <= first <= self.last_index + 1, (first, self.last_index)
        del self._entries[first - self.first_index :]
        self._entries.extend(entries)

    def install(self, snapshot: Snapshot) -> None:
        """Replaces the log with a snapshot from the leader."""
        self._snapshot = snapshot
        self._entries.clear()
        self._compacted_index = snapshot.index
        self._compacted_term = snapshot.term

    def set_snapshot(self, snapshot: Snapshot) -> None:
        """Records a snapshot of the local state machine, without dropping entries."""
        assert snapshot.index >= self._snapshot.index, (snapshot, self._snapshot)
        self._snapshot = snapshot

    def compact(self, index: int) -> None:
        """Drops the entries up to `index`, which the snapshot must cover."""
        assert index <= self._snapshot.index, (index, self._snapshot.index)
        if index <= self._compacted_index:
            return
        term = self.term_at(index)
        assert term is not None, index
        del self._entries[: index - self._compacted_index]
        self._compacted_index, self._compacted_term = index, term

    def check_invariants(self) -> None:
        term = self._compacted_term
        for index, entry in enumerate(self._entries, self.first_index):
            assert entry.index == index, (entry, index)
            assert entry.term >= term, (entry, term)
            term = entry.term
        assert self._snapshot.index >= self._compacted_index
