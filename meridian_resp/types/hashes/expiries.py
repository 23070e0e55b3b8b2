"""The expiries of the fields of a hash, by field and in the order of time."""

from collections.abc import Iterator
from itertools import islice, takewhile
from typing import Final

from sortedcontainers import SortedList

from meridian_resp.keyspace import sharded_dict
from meridian_resp.keyspace.collection import ChangedElement, Element
from meridian_resp.keyspace.sharded_dict import AnyDict, ShardedDict, free_items
from meridian_resp.keyspace.value_records import named_element, payloads_by_name
from storage.errors import CorruptionError

#: The latest expiry that Redis can store, in Unix milliseconds.
EXPIRY_MS_MAX: Final = (1 << 48) - 1
#: The latest one that its commands accept, except for RESTORE.
COMMAND_EXPIRY_MS_MAX: Final = (1 << 46) - 1
#: The kind of the elements that have expiries. They sort after all fields.
EXPIRY_KIND: Final = b"\x08"
_TIME_BYTES: Final = 8


class Expiries:
    """Times are Unix milliseconds.

    Attributes:
        by_field: has only the fields that expire.
        order: (time, field) for the same fields.
        changed: fields whose expiry records are not written yet. The hash adds them.
    """

    __slots__ = ("by_field", "changed", "order")

    def __init__(self, by_field: AnyDict[int]) -> None:
        self.by_field = by_field
        self.order: SortedList[tuple[int, bytes]] = SortedList(
            [(at_ms, field) for field, at_ms in by_field.items()]
        )
        self.changed: dict[bytes, None] = {}

    def set(self, field: bytes, at_ms: int) -> bool:
        """Sets the expiry of a field, or removes it (0); returns whether it has changed."""
        by_field = self.by_field
        old_ms = by_field.get(field, 0)
        if old_ms == at_ms:
            return False
        if old_ms:
            self.order.remove((old_ms, field))
        if not at_ms:
            del by_field[field]
            return True
        by_field[field] = at_ms
        self.order.add((at_ms, field))
        if len(by_field) > sharded_dict.PLAIN_KEYS_MAX and isinstance(by_field, dict):
            self.by_field = ShardedDict(by_field)
        return True

    def expired(self, now_ms: int, count: int) -> list[bytes]:
        """Returns up to `count` fields that have expired."""
        due = takewhile(lambda item: item[0] <= now_ms, self.order)
        return [field for _, field in islice(due, count)]

    def records(self) -> Iterator[Element]:
        return (_element(field, at_ms) for field, at_ms in self.by_field.items())

    def take_changes(self) -> list[ChangedElement]:
        changed, self.changed = self.changed, {}
        elements: list[ChangedElement] = []
        for field in changed:
            at_ms = self.by_field.get(field, 0)
            suffix, payload = _element(field, at_ms)
            elements.append((suffix, payload if at_ms else None))
        return elements

    def free(self, count: int) -> bool:
        """See `Collection.free`."""
        del self.order[-count:]
        return bool(self.order) or free_items(self.by_field, count)


def _element(field: bytes, at_ms: int) -> Element:
    suffix, payload = named_element(field, at_ms.to_bytes(_TIME_BYTES))
    return EXPIRY_KIND + suffix, payload


def decode_expiries(elements: list[Element]) -> dict[bytes, int]:
    """Decodes results of `Expiries.records`. Raises CorruptionError."""
    if all(len(suffix) > 1 and suffix[:1] == EXPIRY_KIND for suffix, _ in elements):
        times = payloads_by_name([(suffix[1:], payload) for suffix, payload in elements])
        if all(len(time) == _TIME_BYTES for time in times.values()):
            return {field: int.from_bytes(time) for field, time in times.items()}
    raise CorruptionError("", None, "the expiry of a field is malformed")
