"""Loads, writes, shortens and frees large collections in slices.

**Drafts.** RENAME, COPY and the commands that store a result write the elements under a new
generation first. Clients cannot see it until the command writes the record of the key. Until then,
a marker record keeps compaction from dropping the elements. The marker is deleted afterwards. If a
crash prevents that, compaction reports the marker like an expired key.

**Removals.** A command that removes a long range only notes the range in the record of the key.
The elements are then deleted in slices, each with a new record of the key. Commands that need the
elements wait for this. After a crash, loading continues the work.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Hashable
from contextlib import suppress
from itertools import islice
from typing import TYPE_CHECKING, Final

from meridian_resp.keyspace.collection import Collection, Summary, Unloaded
from meridian_resp.keyspace.jobs import NotInMemory
from meridian_resp.keyspace.value_records import element_records
from meridian_resp.keyspace.values import Entry, Live
from storage import StorageError
from storage.errors import CorruptionError
from storage.keys import DRAFT_MARKER, element_prefix, user_key_of
from storage.records import HEADER_BYTES, Record, RecordType, encode_record

if TYPE_CHECKING:
    from meridian_resp.keyspace.database import Database
    from meridian_resp.keyspace.jobs import Place, Steps
    from meridian_resp.keyspace.keyspace import Keyspace

#: Limits of a slice that reads or writes records.
SLICE_ELEMENTS = 300
_SLICE_BYTES: Final = 128 << 10
#: Work of up to this many slices is done at once.
_SLICES_AT_ONCE: Final = 4
_FREED_ELEMENTS: Final = 2000
#: If more collections wait to be freed, the oldest one is freed at once.
_DISCARDED_MAX: Final = 16
_ELEMENT: Final = int(RecordType.ELEMENT)


def slice_length(count: int, content_bytes: int) -> int:
    """Returns how many of these elements make a slice."""
    return max(1, min(SLICE_ELEMENTS, _SLICE_BYTES * count // (content_bytes + 1)))


def is_long(count: int, content_bytes: int = 0) -> bool:
    """Returns whether work on `count` elements should be done in slices."""
    return count > _SLICES_AT_ONCE * slice_length(count, content_bytes)


class LargeCollections:
    """The slow work on the collections of a node.

    Attributes:
        drafts: storage keys of markers that must be deleted, with the names of their jobs.
        shortened: keys with a removed range whose elements may still be in storage.
        discarded: values that have left the cache and are not freed yet.
    """

    def __init__(self, keyspace: Keyspace) -> None:
        self._keyspace = keyspace
        self.drafts: dict[bytes, Hashable] = {}
        self.shortened: dict[Place, None] = {}
        self.discarded: deque[Collection] = deque(maxlen=_DISCARDED_MAX)

    # --- loading ---

    def load(self, database: Database, key: bytes, entry: Entry) -> Collection:
        """Returns the collection of a cached entry whose value is `Unloaded`.

        Raises:
            NotInMemory: this takes more than one slice.
            StorageError: the elements cannot be read, or some are missing.
        """
        unloaded = entry.value
        assert isinstance(unloaded, Unloaded)
        steps = self._load(database, key, entry.generation, unloaded)
        target = database if unloaded.summary.removals else None
        return self._keyspace.jobs.result(unloaded, [(database, key)], steps, target=target)

    def _load(
        self, database: Database, key: bytes, generation: int, unloaded: Unloaded
    ) -> Steps[Collection]:
        if unloaded.value is None:
            prefix = element_prefix(database.storage_key(key), generation)
            unloaded.value = yield from self._read(database, prefix, unloaded)
        value = unloaded.value
        while unloaded.summary.removals:
            try:
                value.prepare()
            except NotInMemory as missing:
                yield from missing.load
            (index, count), *others = unloaded.summary.removals
            left = max(count - SLICE_ELEMENTS, 0)
            # From the end of the collection inwards, which is fast for a list.
            value.remove_range(index + left if index else 0, count - left)
            unloaded.summary = Summary.of(value, [(index, left), *others] if left else others)
            # Otherwise storage keeps the range, and the next change of the key deletes it.
            if self._may_write(database, key):
                database.peek(key)
                self._keyspace.note_change(database, key)
            yield
        entry = database.peek(key)
        assert isinstance(entry, Entry) and entry.value is unloaded, "the job would be stale"
        entry.value = value
        database.cache_bytes += value.memory_bytes() - unloaded.memory_bytes()
        return value

    def _read(self, database: Database, prefix: bytes, unloaded: Unloaded) -> Steps[Collection]:
        store, summary, value = self._keyspace.store, unloaded.summary, unloaded.collection()
        start, end = [prefix + bound for bound in summary.bounds]
        while store.prepare_scan(start):
            yield
        records = store.scan(start, end, database.unapplied())
        length, skipped = slice_length(summary.count, summary.content_bytes), len(prefix)
        while True:
            part = list(islice(records, length))
            value.load(
                [(key[skipped:], one[HEADER_BYTES:]) for key, one in part if one[0] == _ELEMENT]
            )
            if len(part) < length:
                break
            yield
        if (len(value), value.content_bytes) != (summary.count, summary.content_bytes):
            problem = (
                f"a collection has {len(value)} elements of {value.content_bytes} bytes instead"
                f" of {summary.count} elements of {summary.content_bytes} bytes"
            )
            raise CorruptionError("", None, problem)
        value.track()
        return value

    # --- writing ---

    def write_draft(
        self, job_name: Hashable, database: Database, key: bytes, value: Collection
    ) -> Steps[int]:
        """Writes the elements that a key will have; returns their generation, 0 if it failed."""
        keyspace = self._keyspace
        if not self._may_write(database, key):
            return 0
        generation = keyspace.version = keyspace.version + 1
        prefix = element_prefix(database.storage_key(key), generation)
        marker = Record(generation, type=RecordType.ELEMENT, expiry_ms=keyspace.now_ms)
        database.batch.put(prefix + DRAFT_MARKER, encode_record(marker))
        self.drafts[prefix + DRAFT_MARKER] = job_name
        elements, length = value.records(), slice_length(len(value), value.content_bytes)
        while part := list(islice(elements, length)):
            if not self._may_write(database, key):
                return 0
            database.batch.entries += element_records(prefix, part, keyspace.version)
            yield
        return generation

    def _may_write(self, database: Database, key: bytes) -> bool:
        keyspace = self._keyspace
        return keyspace.may_log and keyspace.find_database(database.index, key) is database

    # --- freeing ---

    def discard(self, live: Live) -> None:
        """Frees a value that has left the cache, in slices: a million elements take 50 ms."""
        if not isinstance(live, bytes):
            value = live.value
            if isinstance(value, (bytes, Unloaded)) or len(value) <= _FREED_ELEMENTS:
                return
            self.discarded.append(value)

    def adopt(self, entry: Entry) -> None:
        """Must be called when an entry is stored. Keeps a renamed value from being freed."""
        if not isinstance(entry.value, (bytes, Unloaded)):
            if entry.value in self.discarded:
                self.discarded.remove(entry.value)
            if entry.generation:
                entry.value.track()

    def free_slice(self) -> None:
        if not self.discarded[0].free(_FREED_ELEMENTS):
            self.discarded.popleft()

    # --- work that no command waits for ---

    def clean_up(self) -> bool:
        """Does a slice of the remaining work within a tick; returns whether there is more."""
        keyspace = self._keyspace
        for marker, job_name in list(self.drafts.items()):
            if job_name not in keyspace.jobs.by_name:
                del self.drafts[marker]
                database = keyspace.find_database(0, user_key_of(marker))
                if database is not None:
                    keyspace.version += 1
                    database.batch.entries += element_records(
                        marker, [(b"", None)], keyspace.version
                    )
        if self.shortened:
            place = next(iter(self.shortened))
            if not self._shorten(*place):
                del self.shortened[place]
        elif self.discarded:
            self.free_slice()
        return bool(self.shortened or self.discarded)

    def _shorten(self, database: Database, key: bytes) -> bool:
        """Deletes some elements of a removed range; returns whether there are more."""
        if not self._may_write(database, key):
            return False
        with suppress(StorageError):  # commands that read this key report the damage
            entry = database.peek(key)
            if isinstance(entry, bytes) or not isinstance(entry.value, Unloaded):
                return False
            try:
                if entry.value.value is not None:
                    self.load(database, key, entry)
            except NotInMemory as missing:
                next(missing.load, None)
                return True
        return False
