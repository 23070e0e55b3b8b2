"""Writes, shortens and frees large collections in slices.

**Drafts.** RENAME, COPY and the commands that store a result first write the elements under a new
generation, called a *draft*. Clients cannot see the draft until the command writes the record of
the key. Until then, a marker record keeps compaction from dropping the elements. The marker is
deleted afterwards. If a crash prevents that, the engine reports the marker like an expired key.

**Removals.** A command that removes a long range only notes the range in the record of the key.
The elements are then deleted in slices, and each slice updates the record of the key. Commands
that need the elements wait for this. After a crash, the removal continues when the collection is
next used. A large group or consumer of a stream is removed in the same way.
"""

import math
from collections import deque
from collections.abc import Hashable
from contextlib import suppress
from itertools import islice
from typing import TYPE_CHECKING, Final

from meridian_resp.errors import CommandError, no_room_for_result
from meridian_resp.keyspace.collection import Collection, Unloaded
from meridian_resp.keyspace.jobs import NotInMemory
from meridian_resp.keyspace.on_disk import Need
from meridian_resp.keyspace.slices import slice_length
from meridian_resp.keyspace.value_records import element_records
from meridian_resp.keyspace.values import OVERHEAD_BYTES, Entry, Live
from storage import StorageError
from storage.keys import DRAFT_MARKER, element_prefix, user_key_of
from storage.records import Record, RecordType, encode_record

if TYPE_CHECKING:
    from meridian_resp.keyspace.database import Database, KeyspaceState, Place
    from meridian_resp.keyspace.jobs import Job, Steps

_FREED_ELEMENTS: Final = 1000
#: If more than this many collections wait to be freed in slices, the oldest one is freed at once.
_DISCARDED_MAX: Final = 16
#: Up to this many collections with a removed range share one slice per call of `clean_up`.
_SHORTENED_MAX: Final = 4
#: Each tombstone repeats the key, so the cost of a slice grows by one per this many key bytes.
_KEY_BYTES_PER_SLICE: Final = 64
#: The cost is multiplied by this in a cluster, because a large entry delays its partition.
_REPLICATED_COST: Final = 16
#: The approximate size of an element in a table, besides its content and the prefix of its key.
_RECORD_BYTES: Final = 24
#: A smaller draft may use the reserve of the disk, so that most keys can be renamed.
_UNCHECKED_BYTES_MAX: Final = 1 << 18


class NoRoom(CommandError):
    """A draft does not fit on the disk."""


class LargeCollections:
    """The slow work on the collections of a node.

    Attributes:
        drafts: storage keys of markers that must be deleted, with their jobs; None for a marker
            that the engine has reported. Job names would not do: identical commands share one.
        shortened: keys with a removed range whose elements may still be in storage.
        discarded: values that have left the cache and are not freed yet.
        spare_disk_bytes: the room for drafts. The server copies it from `DiskSpace`.
    """

    def __init__(self, state: KeyspaceState) -> None:
        self._state = state
        self.drafts: dict[bytes, Job | None] = {}
        self.shortened: dict[Place, None] = {}
        self.discarded: deque[Collection] = deque(maxlen=_DISCARDED_MAX)
        self.spare_disk_bytes = math.inf

    # --- writing ---

    def write_draft(
        self, job_name: Hashable, database: Database, key: bytes, value: Collection
    ) -> Steps[int]:
        """Writes the elements that a key will have; returns their generation, 0 if it failed.

        Raises:
            NoRoom: they do not fit on the disk.
        """
        state = self._state
        if not database.may_write(key):
            return 0
        generation = state.version = state.version + 1
        prefix = element_prefix(database.storage_key(key), generation)
        database.batch.put(prefix + DRAFT_MARKER, draft_marker(generation, state.now_ms))
        self.drafts[prefix + DRAFT_MARKER] = state.jobs.by_name[job_name]
        state.written_bytes += len(value) * (len(key) + OVERHEAD_BYTES) + value.content_bytes
        size = value.content_bytes + len(value) * len(prefix)
        elements, length = value.records(), slice_length(len(value), size)
        records = len(value) + value.expiring
        disk_bytes = left_bytes = value.content_bytes + records * (len(prefix) + _RECORD_BYTES)
        # What one tick writes needs its room twice, because its log segment cannot be freed before
        # all of it is in tables. A transaction writes the whole draft in one tick.
        tick_bytes, written = 0, list[tuple[bytes, bytes]]()
        while part := list(islice(elements, length)):
            if not database.may_write(key):
                return 0
            if database.batch.entries[-1:] != written[-1:]:
                tick_bytes = 0
            needed_bytes = left_bytes + tick_bytes
            if disk_bytes > _UNCHECKED_BYTES_MAX and needed_bytes > self.spare_disk_bytes:
                raise NoRoom(no_room_for_result(needed_bytes, self.spare_disk_bytes))
            written = element_records(prefix, part, state.version)
            database.batch.entries += written
            part_bytes = disk_bytes * len(part) // records
            left_bytes, tick_bytes = left_bytes - part_bytes, tick_bytes + part_bytes
            self.spare_disk_bytes -= part_bytes
            yield
        return generation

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

    def clean_up(self, slices: int = 1) -> bool:
        """Does a slice of the remaining work within a tick; returns whether there is more.

        Must not be called while removals are paused.

        Args:
            slices: how many it may do while many collections have a removed range.
        """
        state = self._state
        for marker, job in list(self.drafts.items()):
            if job is None or job.is_stale:
                del self.drafts[marker]
                database = state.find_database(0, user_key_of(marker))
                if database is not None:
                    state.version += 1
                    database.batch.entries += element_records(marker, [(b"", None)], state.version)
        if self.discarded and not self.shortened:
            self.free_slice()
        while self.shortened and slices > 0:
            database, key = place = next(iter(self.shortened))
            if not self._shorten(database, key):
                del self.shortened[place]
            if len(self.shortened) <= _SHORTENED_MAX:
                break
            cost = 1 + len(key) // _KEY_BYTES_PER_SLICE
            slices -= cost if database.log is None else cost * _REPLICATED_COST
        return bool(self.shortened or self.discarded)

    def find_pinned(self) -> list[Place]:
        """Returns the keys that must stay cached, because eviction would stop their work.

        These are the keys that jobs read, and those whose removal waits for disk space.
        """
        jobs = self._state.jobs
        return [*jobs.by_place, *(self.shortened if jobs.are_removals_paused else ())]

    def swap(self, first: Database, second: Database) -> None:
        """Must be called when two databases have exchanged their contents."""
        other = {first: second, second: first}
        self.shortened = {(other.get(one, one), key): None for one, key in self.shortened}

    def _shorten(self, database: Database, key: bytes) -> bool:
        """Deletes some elements of a removed range; returns whether there are more."""
        if not database.may_write(key):
            return False
        with suppress(StorageError):  # commands that read this key report the damage
            entry = database.peek(key)
            if isinstance(entry, bytes) or not isinstance(entry.value, Unloaded):
                return False
            unloaded = entry.value
            is_open = unloaded.part is not None and unloaded.summary.removals
            try:
                if unloaded.value is not None or is_open:
                    database.value_of(key, entry, Need.FEW_ELEMENTS)
            except NotInMemory as missing:
                if missing.job is not None and missing.job.turns:
                    # A command runs a slice in each tick, so let the other keys go first.
                    self.shortened[database, key] = self.shortened.pop((database, key))
                else:
                    next(missing.load, None)
                return True
        return False


def draft_marker(generation: int, expiry_ms: int) -> bytes:
    """Returns the record of a marker. After its expiry, it is deleted unless a job needs it."""
    return encode_record(Record(generation, type=RecordType.ELEMENT, expiry_ms=expiry_ms))
