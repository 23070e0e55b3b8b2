"""The log of one group on this node: its positions and the entries that are not applied yet.

The entries of all groups are in the write-ahead log. Memory contains only the entries that are not
applied yet (`waiting`) and the first index of each term. This is enough to compare two logs,
because logs with the same term at an index are equal up to it.

Only nodes that were restored from older copies can use a term twice. To detect that, a log also
keeps the index and version of each term's first write. Versions come from the clock.

The log also keeps these data for the newest terms before `start`. Its *history* consists of these
terms and the later ones.

    start                applied          last
      |  in the backlog     |   waiting     |
"""

from bisect import bisect_right
from collections import deque
from itertools import islice, pairwise
from typing import TYPE_CHECKING, NamedTuple

from storage.entry_format import COUNTS, HEADER, HEADER_BYTES, EntryKind, KeyCounts
from storage.group_state import FirstWrite, GroupState, SplitPart, decode_split, share_counts

if TYPE_CHECKING:
    from collections.abc import Sequence

#: Each term of each group takes about 25 bytes in a probe and in the manifest, and 250 in memory.
TRIMMED_TERMS_MAX = 32
#: The applied entries of older terms are given up, even if the backlog still has them. Elections
#: write so little that it could hold millions, and each flush stores all terms in the manifest.
READABLE_TERMS_MAX = 1000

_unpack = HEADER.unpack_from
_EFFECTS = int(EntryKind.EFFECTS)
_COUNTS_AT = HEADER_BYTES + 1
_COUNTS_END = _COUNTS_AT + COUNTS.size
_EMPTY = GroupState()


class Split(NamedTuple):
    """A split entry. The first part is what the old group keeps."""

    term: int
    at: int
    parts: list[SplitPart]


class GroupLog:
    """Positions and waiting entries of a group.

    Invariants (`check_invariants`): start <= applied <= last; `waiting` has the entries after
    `applied` up to `last`; the terms rise strictly, and so do the indexes at which they begin.

    Attributes:
        group: number of the group, the same on all nodes.
        cluster: id of the cluster in which the group was created.
        slots: the partition's slots as of `applied`.
        is_estimate: `counts` is not exact, because no count has followed a split or repair.
        doubted_index: `last` at the last call of `doubt_counts`.
        children: groups that were split off by `take`. The caller removes them from the list.
        split_index: no waiting entry after this index is a split.
        start: the entries after this index can be read. Of entry `start`, only the term is kept.
        applied: the last entry whose effects the storage engine has.
        last: the last entry appended to the write-ahead log.
        last_term: its term, 0 if there was no entry yet.
        version: the highest version up to `last`.
        offset: entries of the group before this offset in the write-ahead log are obsolete.
        waiting: the entries after `applied`, as bytes.
        waiting_bytes: their size.
        full_index: `last` when the leader began to delay new commands; 0 while it does not.
    """

    __slots__ = (
        "_configurations",
        "_counts",
        "_first_writes",
        "_indexes",
        "_terms",
        "applied",
        "children",
        "cluster",
        "doubted_index",
        "full_index",
        "group",
        "is_estimate",
        "last",
        "last_term",
        "offset",
        "slots",
        "split_index",
        "start",
        "version",
        "waiting",
        "waiting_bytes",
    )

    def __init__(self, group: int, state: GroupState = _EMPTY) -> None:
        self.group = group
        self.cluster = state.cluster
        self.slots = state.slots
        self.is_estimate = state.is_estimate
        self.doubted_index = 0
        self.children: list[GroupLog] = []
        self.split_index = 0
        self.start = state.terms[0][0]
        self.applied = self.last = state.applied
        self.last_term = state.terms[-1][1]
        self.version = state.version
        self.offset = state.offset
        self.waiting: deque[bytes] = deque()
        self.waiting_bytes = 0
        self.full_index = 0
        #: Encoded, because they change in most entries and are seldom read.
        self._counts = COUNTS.pack(*state.counts)
        history = state.history()
        self._indexes = [index for index, _ in history]
        self._terms = [term for _, term in history]
        known = {write.term: write for write in state.first_writes}
        #: One for each term; None if the term began under an earlier build, or in another group.
        self._first_writes = [known.get(term) for term in self._terms]
        #: The configuration as of `applied`, all later ones, and possibly earlier ones.
        self._configurations = [state.configuration]

    def state(self) -> GroupState:
        """Returns the metadata of the log as of `applied`."""
        history = self.history(len(self._terms))
        first, end = self._position(self.start), self._position(self.applied) + 1
        return GroupState(
            cluster=self.cluster,
            slots=self.slots,
            counts=self.counts,
            is_estimate=self.is_estimate,
            configuration=self._configuration_at(self.applied),
            version=self.version,
            applied=self.applied,
            terms=((self.start, self._terms[first]), *history[first + 1 : end]),
            offset=self.offset,
            first_writes=self.first_writes(len(self._terms)),
            trimmed_terms=history[: first + 1] if self._indexes[0] < self.start else (),
        )

    @property
    def counts(self) -> KeyCounts:
        """The key counts as of `applied`. Records with another keyspace id are obsolete."""
        return KeyCounts(*COUNTS.unpack(self._counts))

    @property
    def expects_keys(self) -> bool:
        """False if the counts are not estimates, and are 0 now and after the waiting entries."""
        if self.counts.keys > 0 or self.is_estimate or self.last_counts().keys > 0:
            return True
        # The counts after a split cover only the first part.
        return any(self.last_counts(split.at).keys > 0 for split in self.waiting_splits())

    @property
    def configuration(self) -> tuple[int, bytes]:
        """Index and content of the newest configuration; the first one has index 0.

        It takes effect when it is appended, and is undone if its entry is replaced.
        """
        return self._configurations[-1]

    def _configuration_at(self, index: int) -> tuple[int, bytes]:
        return next(row for row in reversed(self._configurations) if row[0] <= index)

    def doubt_counts(self) -> None:
        """Makes `counts` an estimate on this node. If it is the leader, it counts the keys."""
        self.is_estimate, self.doubted_index = True, self.last

    def add(self, entry: bytes) -> None:
        """Adds an appended entry. It replaces the entries from its index on."""
        _, kind, _, term, index, self.version = _unpack(entry)
        if index != self.last + 1:
            self._truncate(index)
        if term != self.last_term:
            self._indexes.append(index)
            self._terms.append(term)
            self._first_writes.append(FirstWrite(term))
            self.last_term = term
            if len(self._terms) > READABLE_TERMS_MAX:
                oldest = min(self._indexes[-READABLE_TERMS_MAX], self.applied)
                self.forget(max(oldest, self.start))
        if kind != _EFFECTS:
            self._note_change(kind, index, entry)
        elif (write := self._first_writes[-1]) and not write.at:
            self._first_writes[-1] = FirstWrite(term, index, self.version)
        self.last = index
        self.waiting.append(entry)
        self.waiting_bytes += len(entry)

    def _note_change(self, kind: int, index: int, entry: bytes) -> None:
        if kind == EntryKind.SPLIT:
            self.split_index = index
        elif kind == EntryKind.CONFIGURATION:
            while len(self._configurations) > 1 and self._configurations[1][0] <= self.applied:
                del self._configurations[0]
            self._configurations.append((index, entry[HEADER_BYTES:]))

    def waiting_splits(self) -> list[Split]:
        """Returns the splits that are not applied yet, in order."""
        splits = []
        for entry in islice(self.waiting, max(self.split_index - self.applied, 0)):
            _, kind, _, term, index, _ = _unpack(entry)
            if kind == EntryKind.SPLIT:
                splits.append(Split(term, index, decode_split(self.group, entry[HEADER_BYTES:])))
        return splits

    def take(self, index: int) -> list[bytes]:
        """Removes the waiting entries up to `index` and returns them, to be applied."""
        assert self.applied <= index <= self.last, (self.applied, index, self.last)
        take = self.waiting.popleft
        if index == self.applied + 1:
            entries = [take()]
            self.waiting_bytes -= len(entries[0])
        else:
            entries = [take() for _ in range(index - self.applied)]
            self.waiting_bytes -= sum(map(len, entries))
        self.applied = index
        for entry in entries:
            if entry[4] == _EFFECTS:
                if entry[HEADER_BYTES]:
                    self._counts = entry[_COUNTS_AT:_COUNTS_END]
            elif entry[4] == EntryKind.SPLIT:
                self._split(entry)
            elif entry[4] == EntryKind.RECOUNT:
                self._counts, self.is_estimate = entry[HEADER_BYTES:], False
        return entries

    def last_counts(self, index: int | None = None) -> KeyCounts:
        """Returns the key counts as of `index` or `last`, ignoring waiting splits and recounts."""
        skipped = 0 if index is None else self.last - index
        for entry in islice(reversed(self.waiting), skipped, None):
            if entry[4] == _EFFECTS and entry[HEADER_BYTES]:
                return KeyCounts(*COUNTS.unpack_from(entry, _COUNTS_AT))
        return self.counts

    def _split(self, entry: bytes) -> None:
        """Applies a split. The new groups' logs begin at this entry, with this group's voters."""
        _, _, _, term, index, version = _unpack(entry)
        parts = decode_split(self.group, entry[HEADER_BYTES:])
        shares = share_counts(self.counts, [part.slots for part in parts])
        self.is_estimate = self.is_estimate or self.counts.keys != 0
        self.slots, self._counts = parts[0].slots, COUNTS.pack(*shares[0])
        for part, counts in zip(parts[1:], shares[1:], strict=True):
            state = GroupState(
                cluster=self.cluster,
                slots=part.slots,
                counts=counts,
                is_estimate=self.is_estimate,
                configuration=(0, self._configuration_at(index)[1]),
                version=version,
                applied=index,
                terms=((index, term),),
                offset=self.offset,
            )
            self.children.append(GroupLog(part.group, state))

    def _truncate(self, index: int) -> None:
        assert self.applied < index <= self.last, (self.applied, index, self.last)
        for _ in range(self.last + 1 - index):
            self.waiting_bytes -= len(self.waiting.pop())
        while self._indexes[-1] >= index:
            self._indexes.pop()
            self._terms.pop()
            self._first_writes.pop()
        while self._configurations[-1][0] >= index:
            self._configurations.pop()
        self.last, self.last_term = index - 1, self._terms[-1]

    def drop_after(self, index: int) -> None:
        """Drops the waiting entries after `index`, which can never be committed."""
        if self.last > max(index, self.applied):
            self._truncate(max(index, self.applied) + 1)

    def forget(self, index: int) -> None:
        """Must be called when the entries up to `index` can no longer be read."""
        assert self.start <= index <= self.applied, (self.start, index, self.applied)
        excess = max(self._position(index) - TRIMMED_TERMS_MAX, 0)
        del self._indexes[:excess], self._terms[:excess], self._first_writes[:excess]
        self.start = index

    def _position(self, index: int) -> int:
        """Returns the position of an entry's term in the history."""
        return bisect_right(self._indexes, index) - 1

    def term_at(self, index: int) -> int:
        """Returns the term of an entry from `start` to `last`."""
        assert self.start <= index <= self.last, (self.start, index, self.last)
        return self._terms[bisect_right(self._indexes, index) - 1]

    def terms(self, count_max: int) -> list[tuple[int, int]]:
        """Returns (first index, term) for each of the newest `count_max` terms from `start` on."""
        count = min(count_max, len(self._terms) - self._position(self.start))
        return [(max(index, self.start), term) for index, term in self.history(count)]

    def history(self, count_max: int) -> tuple[tuple[int, int], ...]:
        """Like `terms`, but also covers the entries that can no longer be read."""
        return tuple(zip(self._indexes[-count_max:], self._terms[-count_max:], strict=True))

    def first_writes(self, count_max: int) -> tuple[FirstWrite, ...]:
        """Returns the known ones of the newest terms, also if their entries were replaced."""
        return tuple(filter(None, self._first_writes[-count_max:]))

    def find_fork(
        self, history: Sequence[tuple[int, int]], last: int, first_writes: Sequence[FirstWrite]
    ) -> int | None:
        """Returns where the first term begins that had another leader in the other log.

        Such a term begins at another index there, or one log has another entry in place of the
        other's first write. The first term of a history may have begun before its given index.
        """
        if not history:
            return None
        indexes, terms = zip(*history, strict=True)
        spans = dict(zip(terms, pairwise([*indexes, last + 1]), strict=True))
        writes = {write.term: write for write in first_writes}
        own = pairwise([*self._indexes, self.last + 1])
        for term, (start, end), write in zip(self._terms, own, self._first_writes, strict=True):
            if term not in spans:
                continue
            other_start, other_end = spans[term]
            begins_later = start > other_start and start > self._indexes[0]
            begins_earlier = other_start > start and other_start > indexes[0]
            if begins_later or begins_earlier:
                return start
            if write is None or (other_write := writes.get(term, write)) == write:
                continue
            if 0 < write.at < other_end or 0 < other_write.at < end:
                return start
        return None

    def find_match(self, terms: Sequence[tuple[int, int]], last: int) -> int | None:
        """Returns the last index up to which both logs are equal.

        Args:
            terms: where each term begins in the other log.
            last: its last index.

        Returns:
            None if the logs do not overlap, or have no equal entries in the overlap.
        """
        own, other = len(self._terms) - 1, len(terms) - 1
        index = min(self.last, last)
        while index >= self.start and other >= 0:
            if self._indexes[own] > index:
                own -= 1
            elif terms[other][0] > index:
                other -= 1
            elif self._terms[own] == terms[other][1]:
                return index
            elif self._terms[own] > terms[other][1]:
                index = self._indexes[own] - 1
            else:
                index = terms[other][0] - 1
        return None

    def check_invariants(self) -> None:
        """Asserts the invariants of the class."""
        assert self.start <= self.applied <= self.last
        assert len(self.waiting) == self.last - self.applied
        assert self.waiting_bytes == sum(map(len, self.waiting))
        assert self._indexes[0] <= self.start
        assert self._indexes == sorted(set(self._indexes))
        assert self._terms == sorted(set(self._terms))
        assert self.last_term == self._terms[-1]
        assert len(self._first_writes) == len(self._terms)
        assert self._configurations[0][0] <= self.applied
        assert self._configurations[-1][0] <= self.last
        for index, entry in enumerate(self.waiting, self.applied + 1):
            _, _, group, term, at, _ = _unpack(entry)
            assert (group, term, at) == (self.group, self.term_at(index), index)
