"""The value of a hash: its fields in the order in which they were added, as in a listpack."""

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from itertools import chain, starmap
from typing import TYPE_CHECKING, ClassVar, cast

import attrs
import msgspec

from meridian_resp.keyspace import sharded_dict
from meridian_resp.keyspace.collection import ChangedElement, Collection, Element, expiry_bytes
from meridian_resp.keyspace.digests import EMPTY, joined, mixed
from meridian_resp.keyspace.element_access import ElementAccess, has_holes
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.sharded_dict import AnyDict, ShardedDict, free_items, plain
from meridian_resp.keyspace.stored_dict import PART_COUNT_PEAK, StoredDict
from meridian_resp.keyspace.value_records import named_element, payloads_by_name, removed_element
from meridian_resp.types.hashes.expiries import (
    EXPIRY_KIND,
    EXPIRY_MS_MAX,
    Expiries,
    decode_expiries,
)
from storage.codec import decode_struct
from storage.errors import CorruptionError

if TYPE_CHECKING:
    from collections.abc import Mapping

    from meridian_resp.config.settings import Settings
    from meridian_resp.keyspace.collection import ExpiredFields, Summary
    from meridian_resp.keyspace.jobs import Steps
    from meridian_resp.keyspace.stored_elements import StoredElements

    _Values = Mapping[bytes, bytes | None]


class PackedHash(msgspec.Struct, array_like=True):
    """A hash in storage; see docs/formats/keys-and-records.md."""

    fields: dict[bytes, bytes]
    expiries: dict[bytes, int] | None = None


@attrs.define(eq=False)
class FieldUpdate:
    """Sets values without removing their expiries. Then sets expiries, or removes them (0)."""

    values: Mapping[bytes, bytes]
    expiries: Mapping[bytes, int]


_encode = msgspec.msgpack.Encoder().encode
_decoder = msgspec.msgpack.Decoder(PackedHash)


class Hash(Collection):
    """Fields and their values. A field may have an expiry, in Unix milliseconds."""

    __slots__ = (
        "_access",
        "_count_peak",
        "_expiries",
        "_length_peak",
        "_slots",
        "_unlogged",
        "expiring",
        "fields",
    )

    kind: ClassVar = Kind.HASH
    empty_bytes: ClassVar = 150
    element_bytes: ClassVar = 108  # two object headers and a dict slot

    def __init__(self) -> None:
        self.fields: AnyDict[bytes] = {}
        self.count = self.content_bytes = self.expiring = 0
        #: None until a field gets an expiry.
        self._expiries: Expiries | None = None
        self._unlogged: ExpiredFields | None = None
        self.changes = None
        # Redis never turns a hash table back into a listpack, so the encoding depends on the
        # highest field count and the longest field or value so far.
        self._count_peak = 0
        self._length_peak = 0
        #: Made when first needed.
        self._access: ElementAccess | None = None
        self._slots = 0

    def count_records(self, change: _Values | FieldUpdate) -> int:
        if isinstance(change, FieldUpdate):
            return len(change.values.keys() | change.expiries.keys())
        return len(change)

    def apply(self, change: _Values | FieldUpdate) -> None:
        """A mapping sets fields to values without an expiry; None removes a field."""
        if type(change) is not dict or self.expiring:
            change = self._apply_expiries(change)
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

    def _apply_expiries(self, change: _Values | FieldUpdate) -> _Values:
        """Returns the rest of the change."""
        if isinstance(change, FieldUpdate):
            self._set_expiries(change.expiries)
            return change.values
        self._set_expiries(dict.fromkeys(change, 0))
        return change

    def _set_expiries(self, times: Mapping[bytes, int]) -> None:
        if self._expiries is None:
            if not any(times.values()):
                return
            self._expiries = Expiries({})
        expiries = self._expiries
        for field, at_ms in times.items():
            if expiries.set(field, at_ms) and self.changes is not None:
                expiries.changed[field] = None
        self.expiring = len(expiries.by_field)

    def expiry_ms(self, field: bytes) -> int:
        """Returns 0 if the field has no expiry or does not exist."""
        return 0 if self._expiries is None else self._expiries.by_field.get(field, 0)

    @property
    def first_expiry_ms(self) -> int:
        return self._expiries.order[0][0] if self._expiries and self.expiring else 0

    @property
    def empty_at_ms(self) -> int:
        is_complete = 0 < self.expiring == self.count
        return self._expiries.order[-1][0] if self._expiries and is_complete else 0

    def remove_expired(self, now_ms: int, count: int) -> ExpiredFields:
        names = [] if self._expiries is None else self._expiries.expired(now_ms, count)
        fields = {name: (self.fields[name], self.expiry_ms(name)) for name in names}
        self.apply(dict.fromkeys(names))
        return fields

    def note_unlogged(self, fields: ExpiredFields) -> None:
        self._unlogged = self._unlogged or {}
        self._unlogged |= fields

    def take_unlogged(self) -> ExpiredFields | None:
        fields, self._unlogged = self._unlogged, None
        return fields

    def restore_unlogged(self, count_max: int) -> bool:
        if len(self._unlogged or ()) > count_max:
            return False
        if fields := self.take_unlogged():
            values = {name: value for name, (value, _) in fields.items()}
            self.apply(FieldUpdate(values, {name: at_ms for name, (_, at_ms) in fields.items()}))
            self.take_changes()  # the records have never changed
        return True

    def memory_bytes(self) -> int:
        size = self.estimate(self.count, self.content_bytes)
        return size + expiry_bytes(self.expiring) if self.expiring else size

    @property
    def access(self) -> ElementAccess:
        """Random fields, and scans."""
        if self._access is None:
            self._access = ElementAccess(self.fields)
        return self._access

    def pack(self) -> bytes:
        if self._expiries is None or not self.expiring:
            return _encode((plain(self.fields),))
        return _encode(PackedHash(plain(self.fields), plain(self._expiries.by_field)))

    @classmethod
    def unpack(cls, packed: bytes) -> Hash:
        decoded = decode_struct(_decoder, packed, "a hash")
        made = cls()
        made.fields = fields = decoded.fields
        values = fields.values()
        made.content_bytes = sum(map(len, fields)) + sum(map(len, values))
        made.count = made._count_peak = made._slots = len(fields)
        made._length_peak = max((*map(len, fields), *map(len, values)), default=0)
        if decoded.expiries:
            made._check_expiries(decoded.expiries)
            made._expiries, made.expiring = Expiries(decoded.expiries), len(decoded.expiries)
        return made

    def _check_expiries(self, times: Mapping[bytes, int]) -> None:
        for field, at_ms in times.items():
            if field not in self.fields or not 0 < at_ms <= EXPIRY_MS_MAX:
                raise CorruptionError("", None, "a hash has an invalid expiry")

    def records(self) -> Iterator[Element]:
        fields = starmap(named_element, self.fields.items())
        return fields if self._expiries is None else chain(fields, self._expiries.records())

    def load(self, elements: Iterable[Element]) -> None:
        listed = list(elements)
        end = bisect_left(listed, (EXPIRY_KIND,))
        self.apply(payloads_by_name(listed[:end]))
        if end < len(listed):
            times = decode_expiries(listed[end:])
            self._check_expiries(times)
            self._set_expiries(times)

    def track(self) -> None:
        super().track()
        if self._expiries is not None:
            self._expiries.changed = {}

    def take_changes(self) -> list[ChangedElement]:
        changes, self.changes = self.changes or {}, {}
        elements = [
            removed_element(field) if value is None else named_element(field, value)
            for field, value in changes.items()
        ]
        return elements if self._expiries is None else elements + self._expiries.take_changes()

    @classmethod
    def open(cls, stored: StoredElements, summary: Summary) -> Steps[Hash]:
        yield from ()
        made = cls()
        made.fields = cast("AnyDict[bytes]", StoredDict(stored, summary.count, bytes))
        made.count, made.content_bytes = summary.count, summary.content_bytes
        made._count_peak = PART_COUNT_PEAK
        made.track()
        return made

    def free(self, count: int) -> bool:
        if self._access is not None and self._access.free(count):
            return True
        if self._expiries is not None and self._expiries.free(count):
            return True
        return free_items(self.fields, count)

    def encoding(self, settings: Settings) -> str:
        is_small = (
            self._count_peak <= settings.hash_max_listpack_entries
            and self._length_peak <= settings.hash_max_listpack_value_bytes
        )
        if not is_small:
            return "hashtable"
        return "listpack" if self._expiries is None else "listpackex"

    def digest(self, digest: bytes) -> bytes:
        for field, value in self.fields.items():
            part = mixed(mixed(EMPTY, field), value)
            digest = joined(
                digest, joined(part, b"!!hexpire!!") if self.expiry_ms(field) else part
            )
        return digest

    def copy(self) -> Hash:
        made = Hash()
        made.fields = self.fields.copy()
        made._slots = self._slots
        made.count, made.content_bytes = self.count, self.content_bytes
        made._count_peak, made._length_peak = self._count_peak, self._length_peak
        if self._expiries is not None:
            made._expiries, made.expiring = Expiries(self._expiries.by_field.copy()), self.expiring
        return made
