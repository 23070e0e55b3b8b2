"""The base class of hashes, lists, sets, sorted sets and streams."""

import abc
from collections.abc import Iterable, Iterator, Sequence
from typing import TYPE_CHECKING, Any, ClassVar, Final

import msgspec

from storage.errors import CorruptionError

if TYPE_CHECKING:
    from meridian_resp.config.settings import Settings
    from meridian_resp.keyspace.jobs import Steps
    from meridian_resp.keyspace.kinds import Kind
    from meridian_resp.keyspace.stored_elements import StoredElements

#: Each type defines its changes. The keyspace only passes them on.
type OwnChange = Any
#: An element as (key suffix, record payload). The suffix is the end of its storage key, from the
#: byte with the element's kind on.
Element = tuple[bytes, bytes]
#: The payload is None if the element was removed.
ChangedElement = tuple[bytes, bytes | None]
#: The value and the expiry (Unix ms) of fields that were removed, by their names.
ExpiredFields = dict[bytes, tuple[bytes, int]]
#: Bounds of the key suffixes of all elements. They exclude kind 0, which is the marker of a draft
#: (large_collections.py).
ALL_ELEMENTS: Final = (b"\x01", b"\xff")
#: Estimated memory of the expiry of a field, and of the structures that a hash needs for them.
_EXPIRY_BYTES: Final = 170
_EXPIRIES_BYTES: Final = 900


def expiry_bytes(expiring: int) -> int:
    """Returns the estimated memory for the expiries of this many fields of a hash."""
    return _EXPIRIES_BYTES + _EXPIRY_BYTES * expiring if expiring else 0


class Collection(abc.ABC):
    """A value with elements. Calling the class without arguments creates an empty one.

    Only the keyspace changes a value. docs/formats/keys-and-records.md has the encodings.

    Attributes:
        count: number of elements. A key whose collection becomes empty is deleted.
        content_bytes: total length of fields, values, members and elements.
        changes: elements whose records are not written yet; None while the value is packed, that
            is, stored as a single record.
        expiring: number of elements that have an expiry. Only the fields of a hash can have one.
        is_needed_whole: set by commands that need all elements; see on_disk.py.
        tombstones: estimated number of removed elements that a load would pass. Set by `track`.
    """

    __slots__ = ("changes", "content_bytes", "count", "is_needed_whole", "tombstones")

    kind: ClassVar[Kind]
    #: Estimated memory of an empty value, and of an element besides its text.
    empty_bytes: ClassVar[int]
    element_bytes: ClassVar[int]
    #: The number of copies of each element's bytes in memory.
    copies: ClassVar[int] = 1
    count: int
    content_bytes: int
    changes: dict[Any, Any] | None
    expiring: int = 0
    is_needed_whole: bool
    tombstones: int

    def __len__(self) -> int:
        return self.count

    @abc.abstractmethod
    def apply(self, change: OwnChange) -> int | None:
        """Applies a change that was passed to `Effects.change`. Must not fail.

        If a short command can change long records, returns the former size of those that are
        written because of this change.
        """

    def count_records(self, change: OwnChange) -> int:
        """Estimates how many elements `apply` would write or delete."""
        return len(change) if isinstance(change, dict) else 1

    def may_grow(self, change: OwnChange) -> bool:
        """Returns False if `apply` is known to only remove elements."""
        return not isinstance(change, dict) or any(new is not None for new in change.values())

    def remove_range(self, index: int, count: int) -> None:
        """Removes consecutive elements of a list, sorted set or stream. Call `prepare` first."""
        raise TypeError(f"the elements of a {self.kind.name} have no indexes")

    def shorten(self, index: int, count: int, *, by: int) -> None:
        """Removes `by` elements of a range in `Summary.removals`. Raises StorageError."""
        # Remove the end of the range first, unless the range starts at index 0. A list is then
        # usually shortened at its head or tail, which is fast.
        start = index + count - by if index else 0
        self.prepare_removal(start, by)
        self.remove_range(start, by)

    def prepare(self) -> None:
        """Raises NotInMemory if an index, such as the order of a sorted set, is not built yet."""
        return

    @abc.abstractmethod
    def copy(self) -> Collection:
        """Returns an independent copy."""

    @abc.abstractmethod
    def free(self, count: int) -> bool:
        """Frees about `count` elements of a deleted value; returns whether more are left."""

    # --- elements that expire ---

    @property
    def first_expiry_ms(self) -> int:
        """The earliest expiry of an element; 0 if none has one."""
        return 0

    @property
    def empty_at_ms(self) -> int:
        """The latest expiry if all elements have one; otherwise 0."""
        return 0

    def remove_expired(self, now_ms: int, count: int) -> ExpiredFields:
        """Removes and returns up to `count` elements that have expired."""
        return {}

    def note_unlogged(self, fields: ExpiredFields) -> None:
        """Keeps removed elements that the log still has, for `take_unlogged`."""
        raise TypeError(f"the elements of a {self.kind.name} do not expire")

    def take_unlogged(self) -> ExpiredFields | None:
        return None

    def restore_unlogged(self, count_max: int) -> bool:
        """Undoes the removals of `note_unlogged`; returns False if there are too many.

        The value must have no other `changes`.
        """
        return True

    # --- introspection ---

    @classmethod
    def estimate(cls, count: int, content_bytes: int) -> int:
        """Returns the estimated memory of a value of this size."""
        return cls.empty_bytes + cls.element_bytes * count + cls.copies * content_bytes

    @classmethod
    def estimate_content(cls, summary: Summary, left: int) -> int:
        """Estimates `content_bytes` of the `left` elements that `summary.removals` leave."""
        return summary.content_bytes * left // summary.count

    def memory_bytes(self) -> int:
        return self.estimate(self.count, self.content_bytes)

    @abc.abstractmethod
    def encoding(self, settings: Settings) -> str:
        """Returns the encoding that Redis would use for this value (OBJECT ENCODING)."""

    @abc.abstractmethod
    def digest(self, digest: bytes) -> bytes:
        """Adds the elements to a digest, as in Redis; see `keyspace/digests.py`."""

    # --- as one record ---

    @abc.abstractmethod
    def pack(self) -> bytes:
        """Encodes all elements."""

    @classmethod
    @abc.abstractmethod
    def unpack(cls, packed: bytes) -> Collection:
        """Decodes the result of `pack`. Raises CorruptionError."""

    # --- as one record per element ---

    @abc.abstractmethod
    def records(self) -> Iterator[Element]:
        """Yields all elements. The value must not change in the meantime."""

    @abc.abstractmethod
    def load(self, elements: Iterable[Element]) -> None:
        """Adds elements from storage, in the order of their keys. Raises CorruptionError."""

    def track(self) -> None:
        """Starts tracking changes. Must be called after all `records` have been written."""
        self.changes, self.tombstones = {}, 0

    @abc.abstractmethod
    def take_changes(self) -> list[ChangedElement]:
        """Returns the elements that have changed since the last call, or since `track`."""

    def bounds(self) -> tuple[bytes, bytes]:
        """Returns a start and an exclusive end for the keys of all `records`."""
        return ALL_ELEMENTS

    # --- as a part, whose elements stay on disk (on_disk.py) ---

    @classmethod
    def open(cls, stored: StoredElements, summary: Summary) -> Steps[Collection]:
        """Returns a part that tracks its changes. Raises StorageError."""
        raise TypeError(f"a {cls.kind.name} has no parts")

    def prepare_removal(self, index: int, count: int) -> None:
        """Reads a short range at an end of a part, so that removing it cannot fail."""
        return

    def removal_bytes(self, index: int) -> int:
        """Returns the average bytes that are read to remove an element of the range at `index`."""
        del index
        return 0

    def resident_bytes(self) -> int:
        """Returns the estimated memory of the elements that a part keeps between ticks."""
        return 0

    def shrink(self) -> None:
        """Drops elements that a part has read or got in this tick."""
        return


class Summary(msgspec.Struct, array_like=True):
    """The metadata of a collection that has one record per element.

    Attributes:
        count, content_bytes: number and total length of the elements that have records.
        bounds: see `Collection.bounds`.
        removals: (index, count) of ranges that are removed but still have records. They are
            disjoint, the last range first. For streams, see also `Stream.range_of`.
        expiries: `expiring`, `first_expiry_ms` and `empty_at_ms`; None if no element expires.
    """

    count: int
    content_bytes: int
    bounds: tuple[bytes, bytes]
    removals: Sequence[tuple[int, int]]
    expiries: tuple[int, int, int] | None = None

    @classmethod
    def of(cls, value: Collection, removals: Sequence[tuple[int, int]] = ()) -> Summary:
        summary = cls(value.count, value.content_bytes, value.bounds(), removals)
        if value.expiring:
            summary.expiries = value.expiring, value.first_expiry_ms, value.empty_at_ms
        return summary

    def check(self, value: Collection, count: int = 0, content_bytes: int = 0) -> None:
        """Raises CorruptionError unless the elements that were read match this summary.

        Args:
            count, content_bytes: of the elements that were read, but are not in `value`.
        """
        count, content_bytes = count + value.count, content_bytes + value.content_bytes
        if (count, content_bytes) != (self.count, self.content_bytes):
            problem = (
                f"it has {count} elements of {content_bytes} bytes instead of {self.count}"
                f" elements of {self.content_bytes} bytes"
            )
            raise CorruptionError("", None, problem)
        if self.expiries != (Summary.of(value).expiries if value.expiring else None):
            raise CorruptionError("", None, "its expiries do not match its summary")

    def items(self) -> tuple[object, ...]:
        """Returns what is stored, which has no item for `expiries` if it is None."""
        items = self.count, self.content_bytes, self.bounds, self.removals
        return items if self.expiries is None else (*items, self.expiries)


class Unloaded:
    """A placeholder in the cache for a collection that is not in memory as a whole.

    Its elements are on disk, or a long range of them is being removed. With `maxmemory`, it
    counts as the loaded collection would, with the exception in `counted_bytes`. If it has a part
    (on_disk.py), the keyspace changes it like a `Collection`.

    Attributes:
        value: the elements that `summary` counts; None until all of them are read.
        expiring, first_expiry_ms, empty_at_ms: see `Collection`.
        stored, part: None unless the collection is open. `stored` is set first.
        written: the summary in the newest record, while the collection is open.
        uses: the number of commands that have used the part.
        is_applied: storage is known to have all elements.
    """

    __slots__ = (
        "_memory_bytes", "collection", "empty_at_ms", "expiring", "first_expiry_ms", "is_applied",
        "part", "stored", "summary", "uses", "value", "written",
    )  # fmt: skip

    # Changes of a part take no memory in the cache, and it is never packed.
    element_bytes: Final = 0
    copies: Final = 0
    changes: Final = ()

    def __init__(
        self, collection: type[Collection], summary: Summary, value: Collection | None = None
    ) -> None:
        self.collection = collection
        self.summary = self.written = summary
        self.value = value
        self.expiring, self.first_expiry_ms, self.empty_at_ms = summary.expiries or (0, 0, 0)
        self.stored: StoredElements | None = None
        self.part: Collection | None = None
        self.uses = 0
        self.is_applied = False
        self._memory_bytes = self.counted_bytes()

    def __len__(self) -> int:
        return self.summary.count - sum([count for _, count in self.summary.removals])

    @property
    def count(self) -> int:
        return self.summary.count

    @property
    def content_bytes(self) -> int:
        return self.summary.content_bytes

    def whole_bytes(self) -> int:
        """Returns the estimated memory of the loaded collection."""
        content_bytes = self.collection.estimate_content(self.summary, len(self))
        return expiry_bytes(self.expiring) + self.collection.estimate(len(self), content_bytes)

    def counted_bytes(self) -> int:
        """Returns the size that counts towards `maxmemory`.

        The size of a removed range is unknown until its elements are read. The remaining elements
        count as empty until then, because too high an estimate would evict keys or refuse writes.
        """
        if self.summary.removals and self.value is None:
            return self.collection.estimate(len(self), 0)
        return self.whole_bytes()

    def memory_bytes(self) -> int:
        return self._memory_bytes

    def weigh(self, memory_bytes: int) -> int:
        """Sets `memory_bytes`; returns the growth."""
        growth, self._memory_bytes = memory_bytes - self._memory_bytes, memory_bytes
        return growth

    def apply(self, change: OwnChange) -> None:
        assert self.part is not None, "the handler has opened the collection"
        self.part.apply(change)
        self.follow_part(())

    def follow_part(self, removals: Sequence[tuple[int, int]]) -> None:
        """Must be called after each change of the part."""
        assert self.part is not None and self.stored is not None
        self.stored.record(self.part.take_changes())
        # After an accepted loss, a part can lose more than was counted. With a negative size,
        # the record of the key could not be read again, not even to delete it.
        self.part.count = max(self.part.count, 0)
        self.part.content_bytes = max(self.part.content_bytes, 0)
        self.summary = Summary.of(self.part, removals)

    def take_changes(self) -> list[ChangedElement]:
        """Returns the elements to write together with `summary`."""
        self.written = self.summary
        changed = self.value if self.stored is None else self.stored
        return [] if changed is None else changed.take_changes()

    def close(self) -> None:
        """Drops the part. Slices of a removal that could not be written must be done again."""
        self.summary, self.stored, self.part, self.uses = self.written, None, None, 0
