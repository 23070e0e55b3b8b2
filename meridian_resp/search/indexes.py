"""All indexes of a node: one for each definition and each database or partition that it serves.

Only the definitions are durable. An `Index` is like a cache: it may be closed at any time, and is
built again when it is needed. That is how flushes, swaps and changes of the leader are handled.
"""

import hashlib
import logging
from collections import OrderedDict, deque
from collections.abc import Callable, Mapping
from functools import cached_property
from typing import TYPE_CHECKING, Final

import attrs
import msgspec

from meridian_resp.errors import CommandError
from meridian_resp.keyspace.jobs import Steps
from meridian_resp.search.arguments import Budget, shown
from meridian_resp.search.definitions import decode_stored
from meridian_resp.search.index import Index
from meridian_resp.search.schema import Schema, parse_schema
from storage import StorageError

if TYPE_CHECKING:
    from meridian_resp.keyspace.changes import Change
    from meridian_resp.keyspace.database import Database
    from meridian_resp.session.context import Context

logger = logging.getLogger(__name__)

#: After a failure, queries get its error for this long. The next one builds the index again.
RETRY_MS: Final = 10_000
#: What a slice of indexing costs a query that waits for it.
_SLICE_STEPS: Final = 1000
_FREED_AT_ONCE_BYTES: Final = 256 << 10


class Definition:
    """`digest` identifies the name and the schema, but not the aliases."""

    def __init__(self, name: bytes, source: bytes) -> None:
        self.name = name
        self.source = source
        self.stored = decode_stored(source)
        identity = msgspec.msgpack.encode((name, self.stored.arguments))
        self.digest = hashlib.sha256(identity).digest()

    @cached_property
    def schema(self) -> Schema:
        """Raises CommandError if the definition is damaged, or from a newer version."""
        if not self.stored.arguments:
            raise CommandError(f"ERR The definition of the index {shown(self.name)} is malformed")
        return parse_schema(self.stored.arguments)

    @cached_property
    def prefixes(self) -> tuple[bytes, ...]:
        """For permissions. A definition that cannot be parsed might cover any key."""
        try:
            return self.schema.prefixes
        except CommandError:
            return (b"",)


@attrs.frozen
class _Failure:
    text: str
    at_ms: int
    bytes_max: int


class Indexes:
    """Implements `Observer`, but observes the keyspace only while there is an index.

    Args:
        sources: returns the stored definitions; the same object until they change.
        schedule: makes a later part of this tick, or the next tick, call `work`.

    Attributes:
        size_bytes: estimated memory of all indexes.
    """

    def __init__(
        self,
        context: Context,
        sources: Callable[[], Mapping[str, bytes]],
        schedule: Callable[[], None],
    ) -> None:
        self._keyspace = context.keyspace
        self._state = context.keyspace.state
        self._settings = context.settings
        self._read_sources = sources
        self._schedule = schedule
        self._sources: Mapping[str, bytes] = {}
        self._definitions: dict[bytes, Definition] = {}
        self._open: dict[Database, dict[bytes, Index]] = {}
        #: The indexes that may have work, in the order of their turns.
        self._busy: OrderedDict[Index, Definition] = OrderedDict()
        #: Each open index with its definition, and its share of `size_bytes`.
        self._owners: dict[Index, Definition] = {}
        self._sizes: dict[Index, int] = {}
        self._failures: dict[bytes, _Failure] = {}
        #: Closed indexes, as the steps that free each of them, and its size.
        self._garbage: deque[tuple[Steps[None], int]] = deque()
        self._garbage_bytes = 0
        self._must_match = True
        self.size_bytes = 0

    def definitions(self) -> Mapping[bytes, Definition]:
        """Returns the current definitions by name. Raises CommandError."""
        sources = self._read_sources()
        if sources is not self._sources:
            found = {}
            for text, source in sources.items():
                name = text.encode("latin-1", "replace")
                old = self._definitions.get(name)
                found[name] = old if old and old.source == source else Definition(name, source)
            self._sources, self._definitions = sources, found
            self.follow()
        return self._definitions

    def follow(self) -> None:
        """Must be called when the definitions or the partitions of this node may have changed."""
        self._must_match = True
        self._schedule()

    # --- for commands ---

    def find(self, definition: Definition, database: Database) -> Index:
        """Returns an index, which may be new and empty. Raises CommandError."""
        digest = definition.digest
        failure = self._failures.get(digest)
        if failure is not None:
            is_recent = 0 <= self._state.now_ms - failure.at_ms < RETRY_MS
            if is_recent and failure.bytes_max == self._bytes_max:
                raise CommandError(failure.text)
            del self._failures[digest]
        index = self._open.get(database, {}).get(digest)
        if index is not None and index.is_open:
            return index
        if index is not None:  # a flush or a swap was undone, or the clock was set back
            self._close(index)
        current = self.definitions().get(definition.name)
        if current is None or current.digest != digest:
            raise CommandError("TRYAGAIN The index was dropped or changed during the command")
        index = Index(definition.schema, database)
        self._open.setdefault(database, {})[digest] = index
        self._owners[index] = self._busy[index] = definition
        self._state.observe(self)
        self._state.on_undone = self._note_change
        self._schedule()
        return index

    def has_failed(self, definition: Definition) -> bool:
        return definition.digest in self._failures

    def catch_up(self, definition: Definition, database: Database, budget: Budget) -> Steps[Index]:
        """Returns an index when it has all earlier changes. Raises CommandError."""
        index, now_ms = self.find(definition, database), self._state.now_ms
        marks = index.marks
        while not index.is_current(marks, now_ms):
            self.advance(index)
            if index.is_closed or not index.is_current(marks, now_ms):
                budget.spend(_SLICE_STEPS)
                yield
            if (found := self.find(definition, database)) is not index:
                index, marks = found, 0
        return index

    def advance(self, index: Index) -> None:
        """Works on an index for a slice. A failure closes it, and `find` then raises the error."""
        definition, pending = self._owners[index], self._state.pending
        effects = len(pending)
        try:
            index.step()
        except (CommandError, StorageError) as failure:
            self._fail(definition, "ERR", str(failure).removeprefix("ERR "))
            return
        except Exception as failure:
            logger.error("Internal error in an index", exc_info=failure)
            self._fail(definition, "ERR", f"internal error ({type(failure).__name__})")
            return
        finally:
            # Deletions of expired keys can wait. A replica must leave them to its primary, even
            # if the command that waits for the index is a write.
            del pending[effects:]
        self.size_bytes += index.size_bytes - self._sizes.get(index, 0)
        self._sizes[index] = index.size_bytes
        if self.size_bytes > self._bytes_max:
            largest = self._largest()
            self._fail(largest, "OOM", "all indexes together need more than search-memory-mb")
        if not index.is_closed:
            self._busy[index] = definition
            if index.is_in_long_key:  # otherwise all indexes would hold a long key at once
                self._busy.move_to_end(index, last=False)
            self._schedule()

    # --- in the background ---

    def work(self) -> None:
        """Works for a slice, and schedules the next one if necessary."""
        if self._must_match:
            self._match()
        if self._garbage and next(self._garbage[0][0], self) is self:
            self._garbage_bytes -= self._garbage.popleft()[1]
        while self._busy:
            index = next(iter(self._busy))
            del self._busy[index]
            if index.database not in self._state.all_databases:
                self._close(index)
            elif index.has_work:
                self.advance(index)
                break
        if self._busy or self._garbage:
            self._schedule()

    def _match(self) -> None:
        """Opens and closes indexes, so that there is one for each definition and database."""
        try:
            wanted = {one.digest: one for one in self.definitions().values()}
        except CommandError:  # commands report it
            return
        finally:
            self._must_match = False
        partitions = self._keyspace.partitions
        databases = self._keyspace.databases[:1] if partitions is None else [*partitions.led]
        self._failures = {one: why for one, why in self._failures.items() if one in wanted}
        served = set(databases)
        for index, definition in list(self._owners.items()):
            if definition.digest not in wanted or index.database not in served:
                self._close(index)
        for digest, definition in wanted.items():
            for database in () if digest in self._failures else databases:
                try:
                    self.find(definition, database)
                except CommandError:
                    break

    @property
    def _bytes_max(self) -> int:
        return self._settings.share(self._settings.search_memory_mb << 20)

    def _largest(self) -> Definition:
        sizes: dict[bytes, int] = {}
        for index, size in self._sizes.items():
            digest = self._owners[index].digest
            sizes[digest] = sizes.get(digest, 0) + size
        return max(self._owners.values(), key=lambda one: sizes.get(one.digest, 0))

    def _fail(self, definition: Definition, code: str, problem: str) -> None:
        text = f"The index {shown(definition.name)} can't be used: {problem}"
        logger.warning("%s", text)
        failure = _Failure(f"{code} {text}", self._state.now_ms, self._bytes_max)
        self._failures[definition.digest] = failure
        for index, owner in list(self._owners.items()):
            if owner.digest == definition.digest:
                self._close(index)

    def _close(self, index: Index) -> None:
        of_database = self._open[index.database]
        del of_database[self._owners.pop(index).digest]
        if not of_database:
            del self._open[index.database]
        if not self._open:
            self._state.unobserve(self)
            self._state.on_undone = None
        self._busy.pop(index, None)
        self.size_bytes -= self._sizes.pop(index, 0)
        freeing = index.close()
        # Clients can build and drop indexes faster than they are freed in slices.
        if index.size_bytes > _FREED_AT_ONCE_BYTES and self._garbage_bytes < self._bytes_max:
            self._garbage.append((freeing, index.size_bytes))
            self._garbage_bytes += index.size_bytes
        self._schedule()

    # --- changes of the keyspace ---

    def changed(self, database: Database, key: bytes, change: Change, *, is_new: bool) -> None:
        """See `Observer.changed`."""
        del change, is_new
        self._note_change(database, key)

    def _note_change(self, database: Database, key: bytes) -> None:
        indexes = self._open.get(database)
        for index in indexes.values() if indexes else ():
            if key.startswith(index.schema.prefixes) and index.note_change(key):
                self._busy[index] = self._owners[index]
                self._schedule()

    def emptying(self, database: Database, replacement: Database | None) -> None:
        """See `Observer.emptying`."""
        del replacement
        for index in list(self._open.get(database, {}).values()):
            self._close(index)
        self.follow()
