"""The value of a hash: its fields in the order in which they were added, as in a listpack."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import starmap
from typing import TYPE_CHECKING, ClassVar

import msgspec

from meridian_resp.keyspace import sharded_dict
from meridian_resp.keyspace.collection import ChangedElement, Collection, Element
from meridian_resp.keyspace.digests import EMPTY, joined, mixed
from meridian_resp.keyspace.element_access import ElementAccess, has_holes
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.sharded_dict import AnyDict, ShardedDict, free_items, plain
from meridian_resp.keyspace.value_records import named_element, payloads_by_name, removed_element
from storage.errors import CorruptionError

if TYPE_CHECKING:
    from collections.abc import Mapping

    from meridian_resp.config.settings import Settings


class PackedHash(msgspec.Struct, array_like=True):
    """A hash in storage; see docs/formats/keys-and-records.md."""

    fields: dict[bytes, bytes]


_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(PackedHash).decode


class Hash(Collection):
    """Fields and their values."""

    __slots__ = ("_access", "_count_peak", "_length_peak", "_slots", "fields")

    kind: ClassVar = Kind.HASH
    empty_bytes: ClassVar = 150
    element_bytes: ClassVar = 108  # two object headers and a dict slot

    def __init__(self) -> None:
        self.fields: AnyDict[bytes] = {}
        self.count = self.content_bytes = 0
        self.changes = None
        # Redis never turns a hash table back into a listpack, so the encoding depends on the
        # highest field count and the longest field or value so far.
        self._count_peak = 0
        self._length_peak = 0
        #: Made when first needed.
        self._access: ElementAccess | None = None
        self._slots = 0

    def apply(self, change: Mapping[bytes, bytes | None]) -> None:
        """Sets fields to values; None removes a field."""
        if self.changes is not None:
            self.changes.update(change)
        fields, access = self.fields, self._access
        for field, value in change.items():
            old = fields.get(field)
            if value is None:
                if old is not None:
                    del fields[field]
                    self.content_bytes -= len(field) + len(old)
                    if access is not None:
                        access.removed(field)
                continue
            fields[field] = value
            if old is None:
                self.content_bytes += len(field) + len(value)
                if access is not None:
                    access.added(field)
            else:
                self.content_bytes += len(value) - len(old)
            if len(value) > self._length_peak or len(field) > self._length_peak:
                self._length_peak = max(len(field), len(value))
        count = self.count = len(fields)
        if count > self._slots:
            self._slots = count
            if count > self._count_peak:
                self._count_peak = count
            if count > sharded_dict.PLAIN_KEYS_MAX and isinstance(fields, dict):
                self.fields, self._access = ShardedDict(fields), None
        elif count < self._slots and has_holes(count, self._slots):
            self.fields, self._slots, self._access = fields.copy(), count, None

    @property
    def access(self) -> ElementAccess:
        """Random fields, and scans."""
        if self._access is None:
            self._access = ElementAccess(self.fields)
        return self._access

    def pack(self) -> bytes:
        return _encode(PackedHash(plain(self.fields)))

    @classmethod
    def unpack(cls, packed: bytes) -> Hash:
        try:
            fields = _decode(packed).fields
        except msgspec.MsgspecError as failure:
            raise CorruptionError("", None, f"a hash can't be decoded: {failure}") from None
        made = cls()
        made.fields = fields
        values = fields.values()
        made.content_bytes = sum(map(len, fields)) + sum(map(len, values))
        made.count = made._count_peak = made._slots = len(fields)
        made._length_peak = max((*map(len, fields), *map(len, values)), default=0)
        return made

    def records(self) -> Iterator[Element]:
        return starmap(named_element, self.fields.items())

    def load(self, elements: Iterable[Element]) -> None:
        self.apply(payloads_by_name(elements))

    def take_changes(self) -> list[ChangedElement]:
        changes, self.changes = self.changes or {}, {}
        return [
            removed_element(field) if value is None else named_element(field, value)
            for field, value in changes.items()
        ]

    def free(self, count: int) -> bool:
        if self._access is not None and self._access.free(count):
            return True
        return free_items(self.fields, count)

    def encoding(self, settings: Settings) -> str:
        is_small = (
            self._count_peak <= settings.hash_max_listpack_entries
            and self._length_peak <= settings.hash_max_listpack_value_bytes
        )
        return "listpack" if is_small else "hashtable"

    def digest(self, digest: bytes) -> bytes:
        for field, value in self.fields.items():
            digest = joined(digest, mixed(mixed(EMPTY, field), value))
        return digest

    def copy(self) -> Hash:
        made = Hash()
        made.fields = self.fields.copy()
        made._slots = self._slots
        made.count, made.content_bytes = self.count, self.content_bytes
        made._count_peak, made._length_peak = self._count_peak, self._length_peak
        return made
