"""The elements of a hash, set or sorted set that stays on disk; see on_disk.py."""

import heapq
from collections.abc import Callable, Iterator, MutableMapping
from typing import TYPE_CHECKING, Final

from meridian_resp.keyspace.value_records import NAME_KINDS, named_element, payloads_by_name
from storage.errors import CorruptionError

if TYPE_CHECKING:
    from meridian_resp.keyspace.collection import ChangedElement, Element
    from meridian_resp.keyspace.stored_elements import StoredElements


#: A part has this peak size, which is above all settings for compact encodings.
PART_COUNT_PEAK: Final = 1 << 64
#: HSCAN and its relatives read at most this many records for each name that they may return.
_PASSED_PER_NAME: Final = 10
#: They return fewer names than asked for once they have read this much.
_SCAN_BYTES_MAX = 16 << 20
#: Where the key suffix of a name has its CRC.
_CRC: Final = slice(1, 5)
_CRC_MAX: Final = 0xFFFFFFFF


class StoredDict[V](MutableMapping[bytes, V]):
    """Stands for the dictionary of a hash, set or sorted set on disk. It cannot be iterated.

    Setting and deleting only count the names. The collection records the changes themselves.
    """

    __slots__ = ("_count", "_decode", "_stored")

    def __init__(self, stored: StoredElements, count: int, decode: Callable[[bytes], V]) -> None:
        self._stored = stored
        self._count = count
        self._decode = decode

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[bytes]:
        raise TypeError("commands that iterate must load the collection")

    def __contains__(self, name: object) -> bool:
        assert isinstance(name, bytes)
        return self._stored.get(named_element(name, b"")[0]) is not None

    def __getitem__(self, name: bytes) -> V:
        suffix, head = named_element(name, b"")
        payload = self._stored.get(suffix)
        if payload is None:
            raise KeyError(name)
        if not payload.startswith(head):
            raise CorruptionError("", None, "a long field or member does not match its key")
        return self._decode(payload[len(head) :])

    def __setitem__(self, name: bytes, value: V) -> None:
        self._count += name not in self

    def __delitem__(self, name: bytes) -> None:
        # After an accepted loss, storage may have more names than were counted.
        self._count = max(self._count - 1, 0)

    def copy(self) -> StoredDict[V]:
        """Collections copy their dictionary to remove its holes. This one has none."""
        return self

    def scan(self, cursor: int, count: int) -> tuple[int, list[bytes]]:
        """Like `ScanBuckets.take`, with the same cursors: storage is ordered by the CRC, too."""
        if cursor > _CRC_MAX:
            return 0, []
        stored = self._stored
        stored.wait_until_sorted()
        scans = [
            stored.scan(bytes([kind]) + cursor.to_bytes(4), bytes([kind + 1]))
            for kind in NAME_KINDS
        ]
        taken: list[Element] = []
        following, previous, size = 0, b"", 0
        for passed, (suffix, payload) in enumerate(heapq.merge(*scans, key=_crc_of)):
            crc = suffix[_CRC]
            is_full = len(taken) >= count or size > _SCAN_BYTES_MAX
            if crc != previous and (is_full or passed >= _PASSED_PER_NAME * count):
                following = int.from_bytes(crc)
                break
            previous = crc
            if payload is not None:
                taken.append((suffix, payload))
                size += len(payload)
        stored.seen.update(taken)
        return following, list(payloads_by_name(taken))


def _crc_of(element: ChangedElement) -> bytes:
    return element[0][_CRC]
