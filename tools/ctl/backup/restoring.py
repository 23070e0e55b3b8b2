"""Checks a backup, and sends its records to a server or cluster.

Memory holds one block and one batch of requests, whatever the size of a value. Requests run at
LINEARIZABLE, so each reply says that a majority has fsynced the write.
"""

from collections.abc import Collection, Generator, Iterator
from typing import Final

import attrs

from cluster.metadata.libraries import CODE_BYTES_MAX
from cluster.slots import SlotSet
from meridian_resp.keyspace.collection import Unloaded
from meridian_resp.search.definitions import decode_stored
from meridian_resp.transfer.restored import checked_value
from meridian_resp.types import collection_classes
from storage.errors import CorruptionError
from storage.keys import element_prefix, keyspace_id_of, slot_of, user_key_of
from storage.records import HEADER_BYTES, generation_of
from tools.connection import ErrorReply, Request, as_list
from tools.ctl.backup.files import (
    Contents,
    DamagedKey,
    Manifest,
    Part,
    check_damaged_count,
    check_part,
    decode_block,
    read_blocks,
)
from tools.ctl.output import Failure, Line, Value, plural, quoted, size
from tools.ctl.progress import Pace, bar_of
from tools.ctl.transfer.server import Server, Ticker, as_integer

_BATCH_REQUESTS, _BATCH_BYTES = 1000, 1 << 20
#: Limits of the elements in one command, which then takes about a millisecond.
_COMMAND_ELEMENTS, _COMMAND_BYTES = 400, 128 << 10
#: Each element counts as this many more bytes. Otherwise a batch of short ones could take longer
#: than `cluster-forward-timeout`, each time that it is repeated.
_ELEMENT_BYTES: Final = 100
_KEY: Final = b"RESTORE-KEY"


def check(
    directory: str, manifest: Manifest, pace: Pace
) -> Generator[Line, None, list[DamagedKey]]:
    """Checks all parts, and returns the damaged keys. Yields progress and all damage.

    Raises:
        Failure: a file is damaged.
    """
    ticker, done, damaged = Ticker(pace), 0, 0
    keys: list[DamagedKey] = []
    for part in manifest.parts:
        contents = Contents(part.slots, part.keyspaces)
        try:
            for piece in check_part(directory, part, contents):
                done += piece
                if ticker.is_due():
                    yield _progress("checking", "check", done, manifest)
        except (CorruptionError, OSError) as error:
            damaged += 1
            yield Line(f"DAMAGED  {error}", {"file": part.name, "ok": False, "damage": str(error)})
        yield from [key.line() for key in contents.damaged]
        keys += contents.damaged
        check_damaged_count(len(keys))
    if damaged:
        raise Failure(f"{directory}: {plural(damaged, 'damaged file')}")
    return keys


def select_parts(manifest: Manifest, slots: SlotSet) -> Manifest:
    """Returns the parts that have some of the slots, without functions and indexes."""
    parts = [part for part in manifest.parts if slots & SlotSet(part.slots)]
    if not parts:
        raise Failure("the backup has none of these slots")
    return Manifest(cluster=manifest.cluster, libraries={}, parts=parts)


def check_fit(manifest: Manifest, server: Server) -> None:
    """Raises Failure if the server would refuse some of the keys, libraries or indexes."""
    counts = [part.counts for part in manifest.parts]
    used = [number for one in counts for number, keys in enumerate(one.keys) if keys]
    if used and max(used) >= server.database_count:
        limit = "a cluster has only database 0" if server.is_cluster else "raise option databases"
        raise Failure(f"the backup has keys in database {max(used)}; {limit}")
    if (length := max([one.key_bytes_max for one in counts])) > server.key_bytes_max():
        raise Failure(f"the backup has a key of {length} bytes; raise key-size-max-bytes")
    if (length := max([one.record_bytes_max for one in counts])) > server.payload_bytes_max:
        raise Failure(
            f"the backup has a record of {length} bytes; raise proto-max-bulk-len and"
            " client-query-buffer-limit"
        )
    length = sum(map(len, [*manifest.libraries.values(), *manifest.indexes.values()]))
    if server.is_cluster and length > CODE_BYTES_MAX:
        raise Failure(
            f"the backup has {length} bytes of functions and index definitions, but a cluster"
            f" holds at most {CODE_BYTES_MAX}. To restore only the keys, add --slots 0-16383"
        )


@attrs.define
class _Key:
    """The key that is being read. `elements` has suffixes and payloads that are not sent yet."""

    database: int
    name: bytes
    record: bytes
    prefix: bytes
    draft: int = 0
    elements: list[bytes] = attrs.Factory(list)
    size_bytes: int = 0


class Restoring:
    """Restores slots of one checked backup. `damaged` has the damaged keys of these slots."""

    def __init__(
        self,
        server: Server,
        directory: str,
        manifest: Manifest,
        slots: SlotSet,
        damaged: Collection[DamagedKey],
    ) -> None:
        self._slots = frozenset(slots)
        self._damaged = {(key.database, key.name) for key in damaged}
        self._server = server
        self._directory = directory
        self._manifest = manifest
        self._collections = collection_classes()
        self._ticker = Ticker(server.pace)
        #: The requests that are not sent yet, by database.
        self._batch: dict[int, list[Request]] = {}
        self._batch_requests = self._batch_bytes = 0
        self._done_bytes = self._keys = self._expired = self._unwanted = 0
        self._selected: int | None = None

    def run(self) -> Generator[Line, None, Line]:
        """Yields progress, and returns a summary."""
        server, manifest = self._server, self._manifest
        evicted = server.evicted_keys()
        server.call("CONSISTENCY", "LINEARIZABLE")
        for part in manifest.parts:
            yield from self._restore(part)
        self._flush()
        for code in manifest.libraries.values():
            server.call("FUNCTION", "LOAD", "REPLACE", code)
        self._restore_indexes()
        server.require_primary()
        if (evicted := server.evicted_keys() - evicted) > 0:
            raise Failure(f"the server has evicted {plural(evicted, 'key')}; raise maxmemory")
        wanted = manifest.keys - self._unwanted
        if self._keys + self._expired + len(self._damaged) != wanted:
            raise Failure("the backup has changed since it was checked")
        text = f"restored {self._keys} of {plural(wanted, 'key')}"
        text += f"; function libraries: {len(manifest.libraries)}" if manifest.libraries else ""
        text += f"; indexes: {len(manifest.indexes)}" if manifest.indexes else ""
        text += f"; {self._expired} had expired" if self._expired else ""
        data: dict[str, Value] = {
            "event": "restored", "keys": self._keys, "expired": self._expired,
            "libraries": len(manifest.libraries), "damaged": len(self._damaged),
        }  # fmt: skip
        return Line(text, data)

    def _restore_indexes(self) -> None:
        """Replaces indexes that have the same names, as with libraries."""
        for text, source in self._manifest.indexes.items():
            name, stored = text.encode("latin-1"), decode_stored(source)
            self._select(0)
            if name in as_list(self._server.call("FT._LIST")):
                self._server.call("FT.DROPINDEX", name)
            self._server.call("FT.CREATE", name, *stored.arguments)
            for alias in stored.aliases:
                self._server.call("FT.ALIASUPDATE", alias, name)

    def _restore(self, part: Part) -> Iterator[Line]:
        databases = {keyspace: number for number, keyspace in enumerate(part.keyspaces)}
        key: _Key | None = None
        skipped = b""  # the last key that was left out; the keys of its elements begin with it
        for block, piece in read_blocks(self._directory, part):
            for storage_key, record in decode_block(block):
                if key is not None and key.prefix and storage_key.startswith(key.prefix):
                    self._add_element(key, storage_key[len(key.prefix) :], record[HEADER_BYTES:])
                    continue
                if skipped and storage_key.startswith(skipped):
                    continue
                if key is not None:
                    self._end_key(key)
                database, name = databases[keyspace_id_of(storage_key)], user_key_of(storage_key)
                is_unwanted = slot_of(name) not in self._slots
                if is_unwanted or (database, name) in self._damaged:
                    self._unwanted += is_unwanted
                    key, skipped = None, storage_key
                    continue
                generation = generation_of(record)
                prefix = element_prefix(storage_key, generation) if generation else b""
                key = _Key(database, name, record, prefix)
            self._done_bytes += piece
            if self._ticker.is_due():
                yield _progress("restoring", "restore", self._done_bytes, self._manifest)
        if key is not None:
            self._end_key(key)

    def _add_element(self, key: _Key, suffix: bytes, payload: bytes) -> None:
        if len(key.elements) >= 2 * _COMMAND_ELEMENTS or key.size_bytes >= _COMMAND_BYTES:
            self._queue(key, b"RESTORE-ELEMENTS")
            key.draft = key.draft or self._flush()[key.database]
        key.elements += suffix, payload
        # The server stores the key with each element. These copies may take 1 MB per command.
        key.size_bytes += _ELEMENT_BYTES + len(key.name) // 8 + len(suffix) + len(payload)

    def _end_key(self, key: _Key) -> None:
        if key.draft:
            self._flush()  # a key must not appear before all of its elements are confirmed
        key.size_bytes += len(key.record)
        self._queue(key, _KEY, key.record)
        if self._server.may_evict and key.prefix and self._has_unfinished_trim(key.record):
            # Such a key counts towards maxmemory only once it is loaded. The evictions that this
            # causes must happen before the restore reports success.
            self._flush()
            self._select(key.database)
            self._server.call("OBJECT", "ENCODING", key.name)

    def _has_unfinished_trim(self, record: bytes) -> bool:
        live = checked_value(record, self._collections)
        value = live if isinstance(live, bytes) else live.value
        return isinstance(value, Unloaded) and bool(value.summary.removals)

    def _queue(self, key: _Key, name: bytes, *record: bytes) -> None:
        if self._batch_requests >= _BATCH_REQUESTS or self._batch_bytes >= _BATCH_BYTES:
            self._flush()
        request: Request = b"MERIDIAN", name, key.name, key.draft, *record, *key.elements
        self._batch.setdefault(key.database, []).append(request)
        self._batch_requests += 1
        self._batch_bytes += len(key.name) + key.size_bytes
        key.elements, key.size_bytes = [], 0

    def _flush(self) -> dict[int, int]:
        """Sends the batch; returns the reply to the last request of each database."""
        batch, self._batch, self._batch_requests, self._batch_bytes = self._batch, {}, 0, 0
        return {database: self._send(database, batch[database]) for database in batch}

    def _select(self, database: int) -> None:
        if database != self._selected:
            # Not in the pipeline: if it failed, the keys would go to another database.
            self._server.call("SELECT", database)
            self._selected = database

    def _send(self, database: int, requests: list[Request]) -> int:
        self._select(database)
        number = 0
        for request, answer in zip(requests, self._server.repeat(requests), strict=True):
            if isinstance(answer, ErrorReply):
                name = request[2]
                assert isinstance(name, bytes)
                raise Failure(f"the server has refused the key {quoted(name)}: {answer}")
            number = as_integer(answer)
            if request[1] == _KEY:
                self._keys += number
                self._expired += not number
        return number


def _progress(text: str, phase: str, done_bytes: int, manifest: Manifest) -> Line:
    total = manifest.size_bytes
    return Line(
        f"{bar_of(done_bytes, total)} {text}: {size(done_bytes)} of {size(total)}",
        {"event": "progress", "phase": phase, "bytes": done_bytes, "bytes_total": total},
        is_progress=True,
    )
