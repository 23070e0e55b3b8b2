"""The value of a set: its members in the order in which they were added.

They are the keys of a dictionary, which keeps that order.
"""

from collections.abc import Collection as Members
from collections.abc import Iterable, Iterator
from itertools import repeat
from typing import TYPE_CHECKING, ClassVar, Final, cast

import msgspec

from meridian_resp.keyspace import sharded_dict
from meridian_resp.keyspace.collection import ChangedElement, Collection, Element
from meridian_resp.keyspace.digests import joined
from meridian_resp.keyspace.element_access import ElementAccess, has_holes
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.sharded_dict import AnyDict, ShardedDict, free_items
from meridian_resp.keyspace.stored_dict import PART_COUNT_PEAK, StoredDict
from meridian_resp.keyspace.value_records import named_element, payloads_by_name, removed_element
from meridian_resp.protocol.numbers import INT64_TEXT_BYTES_MAX, parse_int64
from storage.codec import decode_struct

if TYPE_CHECKING:
    from collections.abc import Mapping

    from meridian_resp.config.settings import Settings
    from meridian_resp.keyspace.collection import Summary
    from meridian_resp.keyspace.jobs import Steps
    from meridian_resp.keyspace.stored_elements import StoredElements

#: The default of `set-max-intset-entries`.
_SORTED_MEMBERS_MAX: Final = 512


def in_reply_order(members: Members[bytes]) -> Members[bytes]:
    """Sorts a small set of integers, as Redis does. Other sets have no particular order.

    Redis does not promise this, but programs that keep ids in sets come to depend on it.
    """
    if (
        not 1 < len(members) <= _SORTED_MEMBERS_MAX
        or not next(iter(members)).removeprefix(b"-").isdigit()
        or max(map(len, members)) > INT64_TEXT_BYTES_MAX  # int() takes quadratic time
    ):
        return members
    try:
        return sorted(members, key=int)
    except ValueError:
        return members


class PackedSet(msgspec.Struct, array_like=True):
    """A set in storage; see docs/formats/keys-and-records.md."""

    members: list[bytes]


_encode = msgspec.msgpack.Encoder().encode
_decoder = msgspec.msgpack.Decoder(PackedSet)


class Set(Collection):
    """Distinct members."""

    __slots__ = ("_access", "_count_peak", "_had_text", "_slots", "members")

    kind: ClassVar = Kind.SET
    empty_bytes: ClassVar = 150
    element_bytes: ClassVar = 75  # an object header and a dict slot

    def __init__(self, members: Iterable[bytes] = ()) -> None:
        self.members: AnyDict[None] = dict.fromkeys(members)
        self.content_bytes = sum(map(len, self.members))
        self.changes = None
        # Redis never turns a hash table back into an intset, so the encoding depends on the peak
        # size, and on whether the set ever had a non-integer member.
        self.count = self._count_peak = self._slots = len(self.members)
        self._had_text = False
        #: Made when first needed.
        self._access: ElementAccess | None = None

    def may_grow(self, change: Mapping[bytes, bool]) -> bool:
        return any(change.values())

    def apply(self, change: Mapping[bytes, bool]) -> None:
        """Adds the members with True; removes those with False."""
        if self.changes is not None:
            self.changes.update(change)
        members, access = self.members, self._access
        for member, is_added in change.items():
            if is_added == (member in members):
                continue
            if is_added:
                members[member] = None
                self.content_bytes += len(member)
                if access is not None:
                    access.added(member)
            else:
                del members[member]
                self.content_bytes -= len(member)
                if access is not None:
                    access.removed(member)
                if not self._had_text:
                    self._had_text = parse_int64(member) is None
        count = self.count = len(members)
        if count > self._slots:
            self._slots = count
            if count > self._count_peak:
                self._count_peak = count
            if count > sharded_dict.PLAIN_KEYS_MAX and isinstance(members, dict):
                self.members, self._access = ShardedDict(members), None
        elif count < self._slots and has_holes(count, self._slots):
            self.members, self._slots, self._access = members.copy(), count, None

    @property
    def access(self) -> ElementAccess:
        """Random members, and scans."""
        if self._access is None:
            self._access = ElementAccess(self.members)
        return self._access

    def pack(self) -> bytes:
        return _encode(PackedSet(list(self.members)))

    @classmethod
    def unpack(cls, packed: bytes) -> Set:
        return cls(decode_struct(_decoder, packed, "a set").members)

    def records(self) -> Iterator[Element]:
        return map(named_element, self.members, repeat(b""))

    def load(self, elements: Iterable[Element]) -> None:
        self.apply(dict.fromkeys(payloads_by_name(elements), True))

    def take_changes(self) -> list[ChangedElement]:
        changes, self.changes = self.changes or {}, {}
        return [
            named_element(member, b"") if is_added else removed_element(member)
            for member, is_added in changes.items()
        ]

    @classmethod
    def open(cls, stored: StoredElements, summary: Summary) -> Steps[Set]:
        yield from ()
        made = cls()
        made.members = cast("AnyDict[None]", StoredDict(stored, summary.count, lambda _: None))
        made.count, made.content_bytes = summary.count, summary.content_bytes
        made._count_peak = PART_COUNT_PEAK
        made.track()
        return made

    def free(self, count: int) -> bool:
        if self._access is not None and self._access.free(count):
            return True
        return free_items(self.members, count)

    def encoding(self, settings: Settings) -> str:
        """See `Collection.encoding`. Examines up to `set-max-intset-entries` members."""
        is_intset = (
            not self._had_text
            and self._count_peak <= settings.set_max_intset_entries
            and all(parse_int64(member) is not None for member in self.members)
        )
        return "intset" if is_intset else "hashtable"

    def is_small(self, settings: Settings) -> bool:
        """Returns whether SSCAN returns the set in one call."""
        return self.encoding(settings) == "intset" or (
            self._count_peak <= settings.set_max_listpack_entries
            and all(len(one) <= settings.set_max_listpack_value_bytes for one in self.members)
        )

    def digest(self, digest: bytes) -> bytes:
        for member in self.members:
            digest = joined(digest, member)
        return digest

    def copy(self) -> Set:
        return self.subset(self.members)

    def subset(self, members: Iterable[bytes]) -> Set:
        """Returns a set of some of the members, which keeps the history for `encoding`."""
        made = Set(members)
        made._count_peak, made._had_text = self._count_peak, self._had_text
        return made
