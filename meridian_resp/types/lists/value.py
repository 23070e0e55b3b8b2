"""The value of a list."""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from itertools import islice, repeat
from typing import TYPE_CHECKING, ClassVar, Final, cast

import attrs
import msgspec

from meridian_resp.keyspace import stored_elements
from meridian_resp.keyspace.collection import ChangedElement, Collection, Element
from meridian_resp.keyspace.digests import mixed
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.value_records import (
    LIST_ELEMENT,
)
from meridian_resp.types.lists.positions import (
    POSITION_BYTES,
    STRIDE,
    initial_positions,
    make_room,
    replace,
)
from meridian_resp.types.lists.quicklist import Quicklist
from meridian_resp.types.lists.stored_ends import StoredEnds
from storage.codec import decode_struct
from storage.errors import CorruptionError

if TYPE_CHECKING:
    from meridian_resp.config.settings import Settings
    from meridian_resp.keyspace.collection import Summary
    from meridian_resp.keyspace.jobs import Steps
    from meridian_resp.keyspace.stored_elements import StoredElements

#: Above this many removals, rebuilding the positions is faster than deleting them one by one.
_SINGLE_REMOVALS_MAX: Final = 16


class PackedList(msgspec.Struct, array_like=True):
    """A list in storage; see docs/formats/keys-and-records.md."""

    elements: list[bytes]


_encode = msgspec.msgpack.Encoder().encode
_decoder = msgspec.msgpack.Decoder(PackedList)


# Not frozen, which would make creation three times slower.
@attrs.define(eq=False)
class Splice:
    """Replaces a range of elements with new ones."""

    index: int
    removed: int
    added: Sequence[bytes] = ()


@attrs.define(eq=False)
class Removal:
    """Removes the first or last `count` occurrences of an element, which must all exist."""

    element: bytes
    count: int
    backwards: bool


@attrs.define(eq=False)
class AtEnd:
    """Pushes an element, or pops one if it is None. Three times as fast as a `Splice`."""

    element: bytes | None
    is_left: bool


class List(Collection):
    """Elements in their order."""

    __slots__ = ("_positions", "elements")

    kind: ClassVar = Kind.LIST
    empty_bytes: ClassVar = 250
    element_bytes: ClassVar = 98  # an object header, a place in a chunk and a position
    #: The position of each element. Valid only while `changes` is not None.
    _positions: deque[int]

    def __init__(self) -> None:
        self.elements = Quicklist()
        self.count = self.content_bytes = 0
        self.changes = None

    def apply(self, change: AtEnd | Sequence[Splice | Removal]) -> None:
        if not isinstance(change, AtEnd):
            self._apply_each(change)
            return
        element, is_left, changes = change.element, change.is_left, self.changes
        if element is None:
            self.count -= 1
            self.content_bytes -= len(self.elements.pop(is_left))
            if changes is not None:
                changes[self._positions.popleft() if is_left else self._positions.pop()] = None
            return
        self.count += 1
        self.content_bytes += len(element)
        self.elements.push(element, is_left)
        if changes is not None:
            if is_left:
                self._positions.appendleft(position := self._positions[0] - STRIDE)
            else:
                self._positions.append(position := self._positions[-1] + STRIDE)
            changes[position] = element

    def count_records(self, change: AtEnd | Sequence[Splice | Removal]) -> int:
        if isinstance(change, AtEnd):
            return 1
        return sum(
            one.removed + len(one.added) if isinstance(one, Splice) else one.count
            for one in change
        )

    def may_grow(self, change: AtEnd | Sequence[Splice | Removal]) -> bool:
        if isinstance(change, AtEnd):
            return change.element is not None
        return any(isinstance(one, Splice) and one.added for one in change)

    def _apply_each(self, change: Sequence[Splice | Removal]) -> None:
        for one in change:
            if isinstance(one, Splice):
                gone = self.elements.splice(one.index, one.removed, one.added)
                self.content_bytes += sum(map(len, one.added)) - sum(map(len, gone))
                if self.changes is not None:
                    self._note_splice(one, self.changes)
            else:
                if self.changes is not None:
                    self._note_removal(one, self.changes)
                self.elements.remove(one.element, one.count, backwards=one.backwards)
                self.content_bytes -= one.count * len(one.element)
        self.count = len(self.elements)

    def remove_range(self, index: int, count: int) -> None:
        self.apply((Splice(index, count),))

    def _note_splice(self, splice: Splice, changes: dict[int, bytes | None]) -> None:
        """Updates the positions after the elements have changed."""
        positions, index, removed = self._positions, splice.index, splice.removed
        added = splice.added
        if removed == 1:
            if len(added) == 1:
                changes[positions[index]] = added[0]
                return
            changes[positions[index]] = None
            del positions[index]
        elif removed:
            changes.update(dict.fromkeys(replace(positions, index, removed, range(0))))
        if added:
            start, new = make_room(positions, index, len(added))
            changes.update(dict.fromkeys(replace(positions, start, len(new) - len(added), new)))
            changes.update(zip(new, self.elements.part(start, start + len(new)), strict=True))

    def _note_removal(self, removal: Removal, changes: dict[int, bytes | None]) -> None:
        """Updates the positions before the elements change."""
        positions, length = self._positions, len(self._positions)
        found = self.elements.positions(removal.element, length, backwards=removal.backwards)
        indexes = {
            length - 1 - one if removal.backwards else one for one in islice(found, removal.count)
        }
        if len(indexes) <= _SINGLE_REMOVALS_MAX:
            for index in sorted(indexes, reverse=True):
                changes[positions[index]] = None
                del positions[index]
            return
        listed = list(positions)
        for index in indexes:
            changes[listed[index]] = None
            listed[index] = 0
        self._positions = deque(filter(None, listed))

    def pack(self) -> bytes:
        return _encode(PackedList(list(self.elements)))

    @classmethod
    def unpack(cls, packed: bytes) -> List:
        elements = decode_struct(_decoder, packed, "a list").elements
        made = cls()
        made.elements = Quicklist(elements)
        made.count, made.content_bytes = len(elements), sum(map(len, elements))
        return made

    def records(self) -> Iterator[Element]:
        keys = map(int.to_bytes, self._stored_positions, repeat(POSITION_BYTES))
        return zip(keys, self.elements, strict=True)

    def load(self, elements: Iterable[Element]) -> None:
        if self.changes is None:
            self.track()
        loaded = []
        for key, element in elements:
            if len(key) != POSITION_BYTES or key[0] != LIST_ELEMENT:
                raise CorruptionError("", None, "an element of a list has no position")
            self._positions.append(int.from_bytes(key))
            loaded.append(element)
        self.elements.splice(len(self.elements), 0, loaded)
        self.count += len(loaded)
        self.content_bytes += sum(map(len, loaded))

    def track(self) -> None:
        if self.changes is None:
            self._positions = deque(initial_positions(len(self.elements)))
        super().track()

    def take_changes(self) -> list[ChangedElement]:
        changes, self.changes = self.changes or {}, {}
        return [(at.to_bytes(POSITION_BYTES), element) for at, element in changes.items()]

    def bounds(self) -> tuple[bytes, bytes]:
        """Returns the range from head to tail, so loading skips the tombstones of earlier pops."""
        positions = self._stored_positions
        return positions[0].to_bytes(POSITION_BYTES), (positions[-1] + 1).to_bytes(POSITION_BYTES)

    def note_range(self, start: int, stop: int) -> None:
        """Keeps the list in memory if reading this range from disk would load it."""
        if start < stop and min(stop, self.count - start) > stored_elements.RANGE_ELEMENTS_MAX:
            self.is_needed_whole = True

    @property
    def _stored_positions(self) -> Sequence[int]:
        return initial_positions(len(self.elements)) if self.changes is None else self._positions

    @classmethod
    def open(cls, stored: StoredElements, summary: Summary) -> Steps[List]:
        yield from stored.keep_sorted()
        return _ListPart(stored, summary)

    def free(self, count: int) -> bool:
        count = min(count, len(self.elements))
        self.elements.splice(len(self.elements) - count, count, ())
        if self.changes is not None:
            replace(self._positions, 0, count, range(0))
        return bool(self.elements)

    def encoding(self, settings: Settings) -> str:
        """Redis 7.0 has one encoding for lists of any size."""
        del settings
        return "quicklist"

    def digest(self, digest: bytes) -> bytes:
        for element in self.elements:
            digest = mixed(digest, element)
        return digest

    def copy(self) -> List:
        made = List()
        made.elements = self.elements.copy()
        made.count, made.content_bytes = self.count, self.content_bytes
        return made


class _ListPart(List):
    """A list that stays on disk. It changes only at its ends."""

    __slots__ = ("_ends", "_read_ahead")

    changes: dict[int, bytes | None]

    def __init__(self, stored: StoredElements, summary: Summary) -> None:
        self._ends = StoredEnds(stored, summary)
        self._read_ahead = stored.read_ahead
        self.elements = cast(Quicklist, self._ends)
        self.count, self.content_bytes = summary.count, summary.content_bytes
        self.changes = {}

    def apply(self, change: AtEnd | Sequence[Splice | Removal]) -> None:
        if isinstance(change, AtEnd):
            self._change_end(change.element, change.is_left)
            return
        for one in change:
            assert isinstance(one, Splice), "LREM loads the list"
            is_left = not one.index
            assert is_left or one.index + one.removed == self.count, "so do LSET and LINSERT"
            for _ in range(one.removed):
                self._change_end(None, is_left)
            for element in reversed(one.added) if is_left else one.added:
                self._change_end(element, is_left)

    def _change_end(self, element: bytes | None, is_left: bool) -> None:
        if element is None:
            position, popped = self._ends.pop(is_left)
            self.count -= 1
            self.content_bytes -= len(popped)
        else:
            position = self._ends.push(element, is_left)
            self.count += 1
            self.content_bytes += len(element)
        self.changes[position] = element

    def prepare_removal(self, index: int, count: int) -> None:
        self._ends.reach(not index, count + 1)

    def removal_bytes(self, index: int) -> int:
        del index
        return self.content_bytes // self.count

    def bounds(self) -> tuple[bytes, bytes]:
        first, last = self._ends.outermost_position(True), self._ends.outermost_position(False)
        return first.to_bytes(POSITION_BYTES), (last + 1).to_bytes(POSITION_BYTES)

    def resident_bytes(self) -> int:
        return 2 * self._read_ahead * (2 * self.element_bytes + self.content_bytes // self.count)

    def shrink(self) -> None:
        self._ends.shrink()
