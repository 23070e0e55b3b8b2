"""Checks the records of a key in a backup; see docs/formats/backup.md.

`meridian-ctl` and the server make the same checks. They go beyond those of loading a value, which
takes for granted what the server's own commands guarantee. All functions raise CorruptionError.
"""

import math
from bisect import bisect_left
from collections.abc import Mapping
from itertools import starmap
from typing import Final

from meridian_resp.errors import CommandError
from meridian_resp.keyspace.collection import Collection, Element, Unloaded
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.pages import PagedString
from meridian_resp.keyspace.value_records import (
    LIST_ELEMENT,
    live_of,
    named_element,
    payloads_by_name,
)
from meridian_resp.keyspace.values import Entry, Live
from meridian_resp.protocol.numbers import INT64_MAX
from meridian_resp.types.hashes.expiries import EXPIRY_KIND
from meridian_resp.types.json.texts import normalize
from meridian_resp.types.json.value import Document
from meridian_resp.types.lists.positions import POSITION_BYTES
from meridian_resp.types.sorted_sets.value import SortedSet
from meridian_resp.types.streams.ids import ID_BYTES
from meridian_resp.types.streams.value import UNKNOWN, Stream, delivery_of
from storage.errors import CorruptionError
from storage.records import HAS_GENERATION, HEADER_BYTES, is_tombstone

_NAMED: Final = (Kind.HASH, Kind.SET, Kind.SORTED_SET)
#: Positions outside of these bounds would leave a list no room for pushes.
_FIRST_POSITION, _LAST_POSITION = bytes([LIST_ELEMENT, 0x01]), bytes([LIST_ELEMENT, 0xFF])
_NO_MATCH: Final = "its elements do not match its summary"


def checked_value(record: bytes, collections: Mapping[int, type[Collection]]) -> Live:
    """Decodes a metadata record. Pass a value that is `Unloaded` to an `ElementCheck`."""
    _require(len(record) >= HEADER_BYTES and not is_tombstone(record), "it has no value")
    try:
        live = live_of(record, collections)
    except OverflowError:
        raise CorruptionError("", None, "its size is impossible") from None
    value = live if isinstance(live, bytes) else live.value
    has_elements = isinstance(value, Unloaded)
    _require(has_elements == bool(record[0] & HAS_GENERATION), "its generation is misplaced")
    _require(not isinstance(live, Entry) or live.expire_at_ms <= INT64_MAX, "it expires too late")
    if isinstance(value, Collection):
        _require(len(value) > 0, "it is empty")
        _check_content(value, 0)
    return live


class ElementCheck:
    """Checks all elements of a collection against its summary.

    It keeps only the latest elements in memory, except for a hash with expiring fields and for
    the groups of a stream. The server has those in memory, too.
    """

    def __init__(self, unloaded: Unloaded) -> None:
        self._summary = unloaded.summary
        self._value = unloaded.collection()
        #: The size of the elements that `_value` no longer has.
        self._count = self._content_bytes = 0

    def add(self, elements: list[Element]) -> None:
        """The elements of all calls must be in the order of their keys."""
        if not elements:
            return
        value, (start, end) = self._value, self._summary.bounds
        _require(start <= elements[0][0] and elements[-1][0] < end, _NO_MATCH)
        _require(bool(elements[0][0]), _NO_MATCH)
        value.load(elements)
        if value.kind in _NAMED:
            _check_names(elements, value.kind)
        if self._summary.expiries is not None:
            return
        _require(not value.expiring, _NO_MATCH)
        if not isinstance(value, Stream) or len(value.entries) == value.count:
            self._value = last = type(value)()
            last.load(elements[-1:])
            self._count += value.count - last.count
            self._content_bytes += value.content_bytes - last.content_bytes

    def finish(self) -> None:
        value, summary = self._value, self._summary
        summary.check(value, self._count, self._content_bytes)
        _require(self._are_bounds_valid(), "its bounds are invalid")
        _check_content(value, self._count)
        if isinstance(value, Stream):
            for index, count in summary.removals:
                if index:
                    value.key_of_range(index, count)
                else:
                    _require(count <= self._count + len(value.entries), _NO_MATCH)

    def _are_bounds_valid(self) -> bool:
        """Commands on a value that is not loaded rely on them."""
        value, (start, end) = self._value, self._summary.bounds
        own_start, own_end = value.bounds()
        if value.kind == Kind.LIST:
            is_inside = start >= _FIRST_POSITION and end < _LAST_POSITION
            return is_inside and len(start) == len(end) == POSITION_BYTES
        if isinstance(value, Stream) and value.entries:
            return (start[:1], len(start), end) == (own_start[:1], 1 + ID_BYTES, own_end)
        return end == own_end and (start == own_start or isinstance(value, PagedString))


def _check_names(elements: list[Element], kind: Kind) -> None:
    """A field or member under another key than its own could be neither read nor deleted."""
    end = bisect_left(elements, (EXPIRY_KIND,))
    for part in elements[:end], [(suffix[1:], payload) for suffix, payload in elements[end:]]:
        payloads = payloads_by_name(part)
        _require([*starmap(named_element, payloads.items())] == part, "an element has a wrong key")
        _require(kind != Kind.SET or not any(payloads.values()), "a member has a value")


def _check_content(value: Collection, entries_before: int) -> None:
    if isinstance(value, SortedSet):
        _require(not any(map(math.isnan, value.scores.values())), "a score is not a number")
    elif isinstance(value, Document):
        try:
            normalize(value.text)
        except CommandError as failure:
            raise CorruptionError("", None, f"its JSON is invalid: {failure.text}") from None
    elif isinstance(value, Stream):
        _require(value.has_counters, "it has no counters")
        numbers = [value.entries_added - entries_before - len(value.entries)]
        for group in value.groups.values():
            numbers.append(group.entries_read - UNKNOWN)
            numbers += [consumer.seen_ms for consumer in group.consumers.values()]
            numbers.append(min((min(delivery_of(item)[1:]) for item in group.pending), default=0))
        _require(min(numbers) >= 0, "a counter or a time is too low")


def _require(condition: bool, problem: str) -> None:
    if not condition:
        raise CorruptionError("", None, problem)
