"""The value of a sorted set: a dictionary of scores, and the members in their order.

The order is a list of order keys (see `scores`). A small set builds it when a command needs it,
and drops it at the next change, which is cheaper than updating it. A large one keeps it in a
`SortedList`. The first command that needs the order waits while that list is built in slices.
"""

import math
import struct
from bisect import bisect_left
from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, ClassVar, Final, cast

import msgspec
from sortedcontainers import SortedList

from meridian_resp.keyspace import sharded_dict
from meridian_resp.keyspace.collection import ChangedElement, Collection, Element
from meridian_resp.keyspace.digests import EMPTY, joined, mixed
from meridian_resp.keyspace.element_access import ElementAccess, has_holes
from meridian_resp.keyspace.jobs import NotInMemory
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.sharded_dict import AnyDict, ShardedDict, free_items, plain
from meridian_resp.keyspace.stored_dict import PART_COUNT_PEAK, StoredDict
from meridian_resp.keyspace.value_records import named_element, payloads_by_name, removed_element
from meridian_resp.protocol.numbers import format_double
from meridian_resp.types.sorted_sets.ordering import OrderDraft
from meridian_resp.types.sorted_sets.scores import SCORE_BYTES, order_key
from storage.codec import decode_struct
from storage.errors import CorruptionError

if TYPE_CHECKING:
    from collections.abc import Generator, Mapping

    from meridian_resp.config.settings import Settings
    from meridian_resp.keyspace.collection import Summary
    from meridian_resp.keyspace.jobs import Steps
    from meridian_resp.keyspace.stored_elements import StoredElements

#: Up to this size, the order is dropped at each change.
_UNORDERED_MAX: Final = 32
#: Up to this size, the order is built at once.
_ORDERED_AT_ONCE_MAX: Final = 1000


class PackedSortedSet(msgspec.Struct, array_like=True):
    """A sorted set in storage; see docs/formats/keys-and-records.md."""

    scores: dict[bytes, float]


_SCORE: Final = struct.Struct(">d")
_encode = msgspec.msgpack.Encoder().encode
_decoder = msgspec.msgpack.Decoder(PackedSortedSet)


class SortedSet(Collection):
    """Members with scores."""

    __slots__ = (
        "_access", "_count_peak", "_draft", "_length_peak", "_order", "_slots",
        "scores",
    )  # fmt: skip

    kind: ClassVar = Kind.SORTED_SET
    empty_bytes: ClassVar = 300
    element_bytes: ClassVar = 185  # three object headers, a dict slot, a place in the order
    copies: ClassVar = 2

    def __init__(self, scores: AnyDict[float] | None = None) -> None:
        #: Never NaN or -0.0.
        self.scores: AnyDict[float] = {} if scores is None else scores
        self.content_bytes = sum(map(len, self.scores))
        self.changes = None
        # Redis never turns a skip list back into a listpack, so the encoding depends on the
        # highest member count and the longest member so far.
        self.count = self._count_peak = self._slots = len(self.scores)
        self._length_peak = max(map(len, self.scores), default=0)
        #: None if it has to be built.
        self._order: list[bytes] | SortedList[bytes] | None = None
        #: The order while it is built in slices.
        self._draft: OrderDraft | None = None
        #: Made when first needed.
        self._access: ElementAccess | None = None

    def apply(self, change: Mapping[bytes, float | None] | int) -> None:
        """Applies a mapping of members to scores (None removes), or pops the member at a rank."""
        if isinstance(change, int):
            self._pop(change)
        else:
            self._update(change)

    def may_grow(self, change: Mapping[bytes, float | None] | int) -> bool:
        return not isinstance(change, int) and super().may_grow(change)

    def _pop(self, rank: int) -> None:
        assert self._order is not None, "the handler has read the member"
        member = self._order.pop(rank)[SCORE_BYTES:]
        del self.scores[member]
        self.content_bytes -= len(member)
        self.count -= 1
        if self.changes is not None:
            self.changes[member] = None
        if self._access is not None:
            self._access.removed(member)
        if has_holes(self.count, self._slots):
            self.scores, self._slots, self._access = self.scores.copy(), self.count, None

    def _update(self, change: Mapping[bytes, float | None]) -> None:
        if self.changes is not None:
            self.changes.update(change)
        scores, access = self.scores, self._access
        order = None if self._order is self._draft is None else self._order_to_keep(change)
        for member, score in change.items():
            old = scores.get(member)
            if old is not None and order is not None:
                order.remove(order_key(old, member))
            if score is None:
                if old is not None:
                    del scores[member]
                    self.content_bytes -= len(member)
                    if access is not None:
                        access.removed(member)
                continue
            scores[member] = score
            if order is not None:
                order.add(order_key(score, member))
            if old is None:
                self.content_bytes += len(member)
                if len(member) > self._length_peak:
                    self._length_peak = len(member)
                if access is not None:
                    access.added(member)
        count = self.count = len(scores)
        if count > self._slots:
            self._slots = count
            if count > self._count_peak:
                self._count_peak = count
            if count > sharded_dict.PLAIN_KEYS_MAX and isinstance(scores, dict):
                self.scores, self._access = ShardedDict(scores), None
        elif count < self._slots and has_holes(count, self._slots):
            self.scores, self._slots, self._access = scores.copy(), count, None

    def remove_range(self, index: int, count: int) -> None:
        order = self.order
        members = [key[SCORE_BYTES:] for key in order[index : index + count]]
        del order[index : index + count]
        self._order = None  # so that `apply` does not search for the members
        self.apply(dict.fromkeys(members))
        self._order = order

    def prepare(self) -> None:
        if self._order is None and len(self.scores) > _ORDERED_AT_ONCE_MAX:
            raise NotInMemory(self._build_order(), subject=self)

    def _order_to_keep(self, change: Mapping[bytes, object]) -> SortedList[bytes] | None:
        """Returns the order if it exists and updating it is cheaper than rebuilding it."""
        if len(self.scores) <= _UNORDERED_MAX + 4 * len(change):
            self._order = self._draft = None
        elif self._draft is not None:
            self._draft.touch(change, self.scores)
            # If its client has left, the draft would otherwise keep all removed members forever.
            if self._draft.touched_bytes > self.memory_bytes():
                self._draft = None
        elif isinstance(self._order, list):
            self._order = SortedList(self._order)
        return self._order

    @property
    def order(self) -> list[bytes] | SortedList[bytes]:
        """The order keys of all members, sorted. Must not be changed.

        Raises:
            NotInMemory: the order must be built, which takes more than a millisecond.
        """
        if self._order is None:
            self.prepare()
            self._draft = None  # the set may have become small while its order was being built
            self._order = sorted(
                [order_key(score, member) for member, score in self.scores.items()]
            )
        return self._order

    def _build_order(self) -> Generator[None]:
        """Builds the order in slices. Several commands may do so at the same time."""
        while self._order is None and len(self.scores) > _ORDERED_AT_ONCE_MAX:
            self.is_needed_whole = True
            if self._draft is None:
                self._draft = OrderDraft(self.scores)
            self._order = self._draft.advance(self.scores)
            if self._order is not None:
                self._draft = None
            draft = self._draft
            yield
            if self._draft is not draft:
                return  # the command runs again, so that dispatch can limit the attempts

    def between(self, start: int, stop: int, *, backwards: bool = False) -> Iterable[bytes]:
        """The order keys from one rank to another, which is excluded. Raises NotInMemory."""
        order = self.order
        if isinstance(order, list):
            return order[start:stop][::-1] if backwards else order[start:stop]
        return cast("Iterable[bytes]", order.islice(start, stop, reverse=backwards))

    def position(self, key: bytes) -> int:
        """How many order keys sort before these bytes."""
        order = self.order
        return order.bisect_left(key) if isinstance(order, SortedList) else bisect_left(order, key)

    @property
    def access(self) -> ElementAccess:
        """Random members, and scans."""
        if self._access is None:
            self._access = ElementAccess(self.scores)
        return self._access

    def pack(self) -> bytes:
        return _encode(PackedSortedSet(plain(self.scores)))

    @classmethod
    def unpack(cls, packed: bytes) -> SortedSet:
        return cls(decode_struct(_decoder, packed, "a sorted set").scores)

    def records(self) -> Iterator[Element]:
        return map(named_element, self.scores, map(_SCORE.pack, self.scores.values()), strict=True)

    def load(self, elements: Iterable[Element]) -> None:
        payloads = payloads_by_name(elements)
        try:
            scores = {member: _SCORE.unpack(score)[0] for member, score in payloads.items()}
        except struct.error:
            raise CorruptionError("", None, "a score can't be decoded") from None
        if any(map(math.isnan, scores.values())):
            raise CorruptionError("", None, "a score is not a number")
        self.apply(scores)

    def take_changes(self) -> list[ChangedElement]:
        changes, self.changes = self.changes or {}, {}
        return [
            removed_element(member) if score is None else named_element(member, _SCORE.pack(score))
            for member, score in changes.items()
        ]

    @classmethod
    def open(cls, stored: StoredElements, summary: Summary) -> Steps[SortedSet]:
        yield from ()
        made = cls()
        made.scores = cast("AnyDict[float]", StoredDict(stored, summary.count, _score_of))
        made.count, made.content_bytes = summary.count, summary.content_bytes
        made._count_peak = PART_COUNT_PEAK
        made.track()
        return made

    def free(self, count: int) -> bool:
        if self._access is not None and self._access.free(count):
            return True
        if self._order:
            for _ in range(min(count // 4, len(self._order))):
                self._order.pop()
            return True
        self._order, self._draft = [], None
        return free_items(self.scores, count)

    def encoding(self, settings: Settings) -> str:
        is_small = (
            self._count_peak <= settings.zset_max_listpack_entries
            and self._length_peak <= settings.zset_max_listpack_value_bytes
        )
        return "listpack" if is_small else "skiplist"

    def digest(self, digest: bytes) -> bytes:
        for member, score in self.scores.items():
            digest = joined(digest, mixed(mixed(EMPTY, member), format_double(score)))
        return digest

    def copy(self) -> SortedSet:
        made = SortedSet(self.scores.copy())
        made._slots = self._slots
        made._count_peak, made._length_peak = self._count_peak, self._length_peak
        return made


def _score_of(payload: bytes) -> float:
    """Raises CorruptionError."""
    score: float = _SCORE.unpack(payload)[0] if len(payload) == _SCORE.size else math.nan
    if math.isnan(score):
        raise CorruptionError("", None, "a score is not a number")
    return score
