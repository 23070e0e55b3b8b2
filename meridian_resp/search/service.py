"""Connects indexes with a node. It does nothing until there is an index."""

from collections.abc import Awaitable, Callable
from typing import TYPE_CHECKING, Final

import msgspec

from cluster.metadata.libraries import INDEX_PREFIX, INDEXES_PROTOCOL
from meridian_resp.errors import CommandError
from meridian_resp.scripting.library_store import LibraryStore, Subject
from meridian_resp.search.definitions import check_joined, check_sizes, decode_stored
from meridian_resp.search.indexes import Indexes
from meridian_resp.search.operations import Operations
from meridian_resp.search.schema import parse_schema

if TYPE_CHECKING:
    from meridian_resp.session.context import AskPartitions, Context
    from meridian_resp.session.outcomes import Outcome


def _protocol_of(source: bytes) -> int:
    try:
        return parse_schema(decode_stored(source).arguments).protocol
    except CommandError:  # no version can use it
        return INDEXES_PROTOCOL


_INDEXES: Final = Subject(
    "index", INDEX_PREFIX, INDEXES_PROTOCOL,
    "ERR Indexes are available when all nodes of the cluster are upgraded", _protocol_of,
)  # fmt: skip


class Search:
    """Implements `SearchPort`.

    Args:
        sync: fsyncs the log.
        run_soon: calls a function within this tick or the next one.
        ask: None without a cluster.
    """

    def __init__(
        self,
        context: Context,
        sync: Callable[[], Awaitable[object]],
        run_soon: Callable[[Callable[[], None]], None],
        ask: AskPartitions | None,
    ) -> None:
        own = context.keyspace.numbered.indexes
        self.store = LibraryStore(context, _INDEXES, own, check_joined, sync)
        self._context = context
        self._run_soon = run_soon
        self._ask = ask
        self._parts: tuple[Indexes, Operations] | None = None
        self._is_scheduled = False
        self.follow()

    @property
    def size_bytes(self) -> int:
        """Estimated memory of all indexes."""
        return 0 if self._parts is None else self._parts[0].size_bytes

    def count(self) -> int:
        """Returns the number of definitions."""
        try:
            return len(self.store.sources())
        except CommandError:  # the node has no cluster map yet
            return 0

    def execute(self, name: str, arguments: list[bytes]) -> Outcome:
        return self._ensure_parts()[1].execute(name, arguments)

    def replace(self, encoded: bytes) -> None:
        try:
            sources = msgspec.msgpack.decode(encoded, type=dict[str, bytes])
        except msgspec.DecodeError, UnicodeDecodeError:
            raise CommandError("ERR The definitions of the indexes are malformed") from None
        self._context.keyspace.numbered.indexes.set(check_sizes(sources))
        self.follow()

    def fail_tick(self) -> None:
        if self._parts is not None:
            self._parts[1].fail_tick()

    def follow(self) -> None:
        """Must be called when the cluster map or the partitions change."""
        if self._parts is not None or self.count():
            self._ensure_parts()[0].follow()

    def _ensure_parts(self) -> tuple[Indexes, Operations]:
        if self._parts is None:
            indexes = Indexes(self._context, self.store.sources, self._schedule)
            self._parts = indexes, Operations(self._context, self.store, indexes, self._ask)
        return self._parts

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            self._run_soon(self._work)

    def _work(self) -> None:
        self._is_scheduled = False
        # On a writable replica, the running command decides whether expired fields are deleted.
        self._context.command = self._context.commands.originals["ft.search"], []
        self._ensure_parts()[0].work()
