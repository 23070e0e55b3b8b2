"""The entries of a stream that stays on disk; see keyspace/on_disk.py."""

from collections import deque
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Final

from meridian_resp.keyspace import stored_elements
from meridian_resp.types.streams.ids import ID_BYTES, ID_MAX, id_of
from storage.errors import CorruptionError

if TYPE_CHECKING:
    from meridian_resp.keyspace.jobs import Steps
    from meridian_resp.keyspace.stored_elements import StoredElements

#: The key suffix of an entry, read as a number, is this plus its id.
_ENTRY: Final = 3 << 8 * ID_BYTES
_SUFFIX_BYTES: Final = 1 + ID_BYTES


class StoredEntries:
    """Stands for the `Timeline` of entries. Only the first few are in memory.

    Changes only update what is in memory. The stream records the changes themselves.

    Args:
        lowest_id, highest_id: bounds of the ids.
        is_valid: checks the payload of an entry.
    """

    def __init__(
        self,
        stored: StoredElements,
        count: int,
        lowest_id: int,
        highest_id: int,
        is_valid: Callable[[bytes], bool],
    ) -> None:
        self._stored = stored
        self._count = count
        self._highest_id = highest_id
        #: Whether `_highest_id` is known to be the id of an entry.
        self._is_highest_exact = False
        self._is_valid = is_valid
        #: The first entries.
        self._head: deque[bytes] = deque()
        #: Exactly the entries with lower ids are in `_head`. Scans start here, so they skip the
        #: tombstones of entries that were removed from `_head`.
        self._rest_id = lowest_id

    def __len__(self) -> int:
        return self._count

    @property
    def lowest_id(self) -> int:
        """A lower bound of the ids, which needs no read; 0 if there are no entries."""
        return 0 if not self._count else id_of(self._head[0]) if self._head else self._rest_id

    @property
    def first_id(self) -> int:
        self.read_first(1)
        return self.lowest_id

    @property
    def last_id(self) -> int:
        if not self._count:
            return 0
        if not self._is_highest_exact:
            found = self._read(0, ID_MAX, 1, backwards=True)
            if not found:
                raise CorruptionError("", None, "entries of a stream are missing")
            self._highest_id, self._is_highest_exact = id_of(found[0]), True
        return self._highest_id

    def has_above(self, entry_id: int) -> bool:
        """Unlike `last_id`, this never passes the tombstones below the id."""
        if self._is_highest_exact:
            return self._count > 0 and self._highest_id > entry_id
        return bool(self._read(entry_id + 1, ID_MAX, 1))

    def get(self, entry_id: int) -> bytes | None:
        payload = self._stored.get((_ENTRY + entry_id).to_bytes(_SUFFIX_BYTES))
        return None if payload is None else self._item(_ENTRY + entry_id, payload)

    def peek(self, entry_id: int) -> bytes | None:
        """Like `get`, but the entry does not stay in memory, so the command must not remove it."""
        item = self.get(entry_id)
        self._stored.seen.pop((_ENTRY + entry_id).to_bytes(_SUFFIX_BYTES), None)
        return item

    def between(
        self, start: int, end: int = ID_MAX, limit: int = 0, *, backwards: bool = False
    ) -> tuple[int, Iterator[bytes]]:
        """See `Timeline.between`. Raises NotInMemory for a long range."""
        most = stored_elements.RANGE_ELEMENTS_MAX
        items = self._read(
            start, end, limit if 0 < limit <= most else most + 1, backwards=backwards
        )
        if len(items) > most:
            self._stored.load_whole()
        return len(items), iter(items)

    def count_below(self, entry_id: int, limit: int = 0) -> int:
        """See `Timeline.count_below`. Raises NotInMemory while it counts many entries."""
        if entry_id <= self.first_id or not self._count:
            return 0
        if entry_id <= id_of(self._head[-1]):
            return sum([id_of(item) < entry_id for item in self._head])
        if entry_id > self._highest_id:
            return self._count
        return self._stored.compute((entry_id, limit), self._counting(entry_id, limit))

    def _counting(self, entry_id: int, limit: int) -> Steps[int]:
        count, start, length = 0, 0, self._stored.slice_length
        while True:
            items = self._read(start, entry_id - 1, length)
            count += len(items)
            if len(items) < length or 0 < limit <= count:
                return count
            start = id_of(items[-1]) + 1
            yield

    def read_first(self, count: int) -> None:
        """Brings the first `count` entries into memory."""
        head = self._head
        missing = min(count, self._count) - len(head)
        if missing > 0:
            wanted = min(max(missing, self._stored.read_ahead), self._count - len(head))
            items = self._read_stored(self._rest_id, ID_MAX, wanted)
            if len(items) < wanted:
                raise CorruptionError("", None, "entries of a stream are missing")
            self._extend_head(items)

    def _extend_head(self, items: list[bytes]) -> None:
        if items:
            self._head += items
            self._rest_id = id_of(items[-1]) + 1

    def _read(self, start: int, end: int, limit: int, *, backwards: bool = False) -> list[bytes]:
        if backwards or start > self._rest_id:
            return self._read_stored(start, end, limit, backwards=backwards)
        items = [item for item in self._head if start <= id_of(item) <= end][:limit]
        if len(items) < limit:
            rest = self._read_stored(self._rest_id, end, limit - len(items))
            self._extend_head(rest[: max(self._stored.read_ahead - len(self._head), 0)])
            items += rest
        return items

    def _read_stored(
        self, start: int, end: int, limit: int, *, backwards: bool = False
    ) -> list[bytes]:
        if not self._count:
            return []
        low, high = _ENTRY + max(start, self.lowest_id), _ENTRY + min(end, self._highest_id)
        if backwards:
            found = self._stored.read_backwards(low, high, _SUFFIX_BYTES, limit, gap=1)
        else:
            found = self._stored.read(low, high, _SUFFIX_BYTES, limit)
        return [self._item(number, payload) for number, payload in found]

    def _item(self, number: int, payload: bytes) -> bytes:
        if not self._is_valid(payload):
            raise CorruptionError("", None, f"a stream has the invalid record {number:034x}")
        return (number - _ENTRY).to_bytes(ID_BYTES) + payload

    # --- changes, which read nothing ---

    def add(self, item: bytes) -> None:
        """Adds an entry after all others."""
        if len(self._head) == self._count:
            self._extend_head([item])
        self._count += 1
        self._highest_id, self._is_highest_exact = id_of(item), True

    def remove(self, item: bytes) -> None:
        if self._head and item == self._head[0]:
            self.pop_first()
            return
        if self._head and item <= self._head[-1]:
            self._head.remove(item)
        self._count -= 1
        if id_of(item) == self._highest_id:
            self._is_highest_exact = False

    def pop_first(self) -> bytes:
        """The entry must be in memory; see `read_first`."""
        item = self._head.popleft()
        self._count -= 1
        return item

    def shrink(self) -> None:
        while len(self._head) > self._stored.read_ahead:
            self._rest_id = id_of(self._head.pop())
