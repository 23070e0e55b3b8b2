"""Imports and exports RDB files, with RESTORE and DUMP."""

from collections.abc import Generator, Iterator
from itertools import islice
from typing import BinaryIO, Final

from cluster.slots import slot_of
from meridian_resp.transfer.payloads import RdbType
from meridian_resp.transfer.rdb import EXPIRING_FIELDS, Key, Library, RdbReader, RdbWriter
from tools.connection import ErrorReply, Request
from tools.ctl.output import Failure, Line, plural, quoted, readable, size
from tools.ctl.transfer.held_expiry import FIELD_EXPIRY, held
from tools.ctl.transfer.server import Server, Ticker, as_bytes

_BATCH_KEYS, _BATCH_BYTES = 500, 1 << 20
_NOTES_MAX: Final = 100
#: A transaction does not run in slices, so DUMP of a larger value in one would delay all clients.
_ATOMIC_BYTES_MAX: Final = 256 << 10
_ATOMIC_KEYS_MAX: Final = 25
#: How often a larger value is read if it changes meanwhile.
_READS_MAX: Final = 5
#: The reply of PEXPIRETIME for a key that does not exist.
_NO_KEY: Final = -2
#: The first Redis that loads an RDB version.
_FIRST_READERS: Final = {10: "7.0", 11: "7.2", 12: "7.4"}


class Import:
    """Imports one file. With `holds_expiry`, keys do not expire (held_expiry.py).

    Attributes:
        refused: the number of keys and libraries that were not imported.
        stream_database, is_redis_8: see `RdbReader`.
    """

    def __init__(self, server: Server, file: BinaryIO, *, holds_expiry: bool = False) -> None:
        self._server = server
        self._file = file
        self._holds_expiry = holds_expiry
        self._ticker = Ticker(server.pace)
        self._checked: RdbReader | None = None
        self._batch: list[Key] = []
        self._batch_bytes = 0
        self._total = self._keys = self._expired = self._libraries = 0
        self.refused = self.stream_database = 0
        self.is_redis_8 = False

    def check(self) -> Iterator[Line]:
        """Reads the whole file, because its checksum is at the end. Raises RdbError for damage."""
        self._server.fsync()  # a missing permission must not show only at the end
        reader = self._checked = RdbReader(self._file, 0)
        notes: set[str] = set()
        for item in reader.items():
            if isinstance(item, Key):
                self._total += 1
            elif not isinstance(item, Library) and len(notes) < _NOTES_MAX:
                notes.add(f"the import leaves out {item.description}")
            if self._ticker.is_due():
                self._server.keep_alive()
                yield _progress("checking the file", "check", reader, self._total)
        if not reader.has_checksum:
            notes.add(
                "the file has no checksum, so damage in its keys and values may go unnoticed"
            )
        if reader.has_producers:
            notes.add(
                "the import leaves out the ids by which XADD IDMP finds duplicates in streams;"
                " Meridian does not have this option"
            )
        if self._server.may_evict:
            notes.add("the server evicts keys above maxmemory, also imported ones")
        self.stream_database, self.is_redis_8 = reader.stream_database, reader.is_redis_8
        for note in sorted(notes):
            yield Line(f"note: {note}", {"event": "note", "text": note})

    def run(self) -> Generator[Line, None, Line]:
        """Sends the contents. Yields a line for each key that is refused. Returns a summary."""
        reader = RdbReader(self._file, self._server.payload_bytes_max, self._checked)
        with self._server.durable_writes():
            for item in reader.items():
                if isinstance(item, Key):
                    yield from self._add(item)
                elif isinstance(item, Library):
                    yield from self._load(item)
                if self._ticker.is_due():
                    self._server.keep_alive()
                    yield _progress("importing", "import", reader, self._keys)
            yield from self._flush()
        text = f"imported {self._keys} of {plural(self._total, 'key')}"
        text += f"; function libraries: {self._libraries}" if self._libraries else ""
        text += f"; {self._expired} had expired" if self._expired else ""
        return Line(
            text,
            {
                "event": "imported", "keys": self._keys, "keys_in_file": self._total,
                "expired": self._expired, "libraries": self._libraries, "refused": self.refused,
            },
        )  # fmt: skip

    def _add(self, key: Key) -> Iterator[Line]:
        server, at_ms = self._server, key.expire_at_ms
        if at_ms is not None and at_ms <= server.now_ms() and not self._holds_expiry:
            self._expired += 1
        elif key.problem:
            yield self._refuse(key, key.problem)
        elif key.database >= server.database_count:
            limit = "a cluster has only database 0" if server.is_cluster else "option databases"
            yield self._refuse(key, f"the server does not have this database ({limit})")
        elif self._holds_expiry and key.payload[0] in EXPIRING_FIELDS:
            yield self._refuse(key, FIELD_EXPIRY)
        else:
            self._batch_bytes += len(key.payload)
            if self._batch and (
                key.database != self._batch[0].database
                or len(self._batch) >= _BATCH_KEYS
                or self._batch_bytes > _BATCH_BYTES
            ):
                yield from self._flush()
                self._batch_bytes = len(key.payload)
            self._batch.append(key)

    def _flush(self) -> Iterator[Line]:
        batch, self._batch = self._batch, []
        if not batch:
            return
        self._server.call("SELECT", batch[0].database)
        answers = self._server.repeat([self._request(key) for key in batch])
        for key, answer in zip(batch, answers, strict=True):
            if _is_refusal(answer):
                yield self._refuse(key, _reason(key, str(answer)))
            else:
                self._keys += 1

    def _request(self, key: Key) -> Request:
        at_ms = key.expire_at_ms
        if at_ms is not None and self._holds_expiry:
            at_ms = held(at_ms)
        return "RESTORE", key.name, at_ms or 0, key.payload, "REPLACE", "ABSTTL"

    def _load(self, library: Library) -> Iterator[Line]:
        (answer,) = self._server.repeat([("FUNCTION", "LOAD", "REPLACE", library.code)])
        if not _is_refusal(answer):
            self._libraries += 1
            return
        self.refused += 1
        head = library.code.partition(b"\n")[0]
        yield Line(
            f"not imported: the library {quoted(head)}: {answer!s}",
            {"event": "refused", "library": readable(head), "reason": str(answer)},
        )

    def _refuse(self, key: Key, reason: str) -> Line:
        self.refused += 1
        return Line(
            f"not imported: {quoted(key.name)} in database {key.database}: {reason}",
            {
                "event": "refused",
                "database": key.database,
                "key": readable(key.name),
                "reason": reason,
            },
        )


def _is_refusal(answer: object) -> bool:
    """Raises an error that would also hit all later keys, such as OOM or a full disk."""
    if isinstance(answer, ErrorReply) and not str(answer).startswith("ERR"):
        raise answer
    return isinstance(answer, ErrorReply)


def _reason(key: Key, reply: str) -> str:
    if reply != "ERR Bad data format":
        return reply
    return f"its value (RDB type {key.payload[0]}) is empty, damaged or not supported"


def _progress(text: str, phase: str, reader: RdbReader, keys: int) -> Line:
    sizes = {"bytes": reader.offset, "bytes_total": reader.size}
    return Line(
        f"{text}: {100 * reader.offset // reader.size} % of {size(reader.size)}, {keys} keys",
        {"event": "progress", "phase": phase, "keys": keys, **sizes},
        is_progress=True,
    )


def export(
    server: Server, file: BinaryIO, *, allows_changing: bool = False
) -> Generator[Line, None, Line]:
    """Writes all keys and libraries; yields progress, and returns the summary.

    With `allows_changing`, a large value that changes during its read causes only a note.
    """
    writer, ticker, count = RdbWriter(file), Ticker(server.pace), 0
    has_documents = False
    server.require_current()
    if unassigned := server.count_unassigned_slots():
        note = f"the export has no keys of {plural(unassigned, 'unassigned slot')}"
        yield Line(f"note: {note}", {"event": "note", "text": note})
    databases = server.used_databases()  # before the functions, which come with the cluster map
    writer.add_libraries(as_bytes(server.call("FUNCTION", "DUMP")))
    if server.info("memory").get("search_number_of_indexes", "0") != "0":
        note = "the export leaves out the search indexes; `meridian-ctl backup` includes them"
        yield Line(f"note: {note}", {"event": "note", "text": note})
    for database in databases:
        for names in server.scan(database):
            for key in _dump(server, database, names, allows_changing):
                if isinstance(key, Line):
                    yield key
                    continue
                writer.add(key)
                count += 1
                has_documents |= key.payload[0] == RdbType.MODULE
            if ticker.is_due():
                data = {"keys": count, "bytes": file.tell()}
                text = f"exporting: {count} keys, {size(file.tell())}"
                yield Line(
                    text, {"event": "progress", "phase": "export", **data}, is_progress=True
                )
    writer.finish()
    reader = _FIRST_READERS.get(writer.version, "8") + " or later"
    reader += " with RedisJSON" if has_documents else ""
    return Line(
        f"exported {plural(count, 'key')}, {size(file.tell())}, for Redis {reader}",
        {"event": "exported", "keys": count, "bytes": file.tell(), "rdb_version": writer.version},
    )


def _dump(
    server: Server, database: int, names: list[bytes], allows_changing: bool
) -> Iterator[Key | Line]:
    """Yields notes, and the keys that still exist. Reads small values in transactions."""
    batches = _batch_small_keys(server, names)
    transactions = [_transaction(*batch) for batch in batches]
    answers = iter(server.repeat([request for it in transactions for request in it]))
    remaining = dict.fromkeys(names)
    for batch, transaction in zip(batches, transactions, strict=True):
        *_, results = islice(answers, len(transaction))
        if isinstance(results, list):  # not EXECABORT, as when a long script has begun
            for name, payload, expiry in zip(batch, results[::2], results[1::2], strict=True):
                del remaining[name]
                if payload is not None:
                    yield _key(database, name, payload, expiry)
    yield from _dump_watched(server, database, list(remaining), allows_changing)


def _batch_small_keys(server: Server, names: list[bytes]) -> list[list[bytes]]:
    """Groups keys into short transactions, of one slot in a cluster. Leaves out large values."""
    kinds = server.repeat([("TYPE", name) for name in names])
    # A sparse string takes far less memory than its payload.
    requests = [
        ("STRLEN", name) if kind == b"string" else ("MEMORY", "USAGE", name)
        for name, kind in zip(names, kinds, strict=True)
    ]
    batches: list[list[bytes]] = []
    room_bytes = 0
    for name, answer in zip(names, server.repeat(requests), strict=True):
        size_bytes = answer or 0  # a deleted key may come back before it is read
        if not isinstance(size_bytes, int) or size_bytes > _ATOMIC_BYTES_MAX:
            continue
        if (
            size_bytes >= room_bytes
            or len(batches[-1]) == _ATOMIC_KEYS_MAX
            or (server.is_cluster and slot_of(name) != slot_of(batches[-1][0]))
        ):
            batches.append([])
            room_bytes = _ATOMIC_BYTES_MAX
        batches[-1].append(name)
        room_bytes -= size_bytes
    return batches


def _dump_watched(
    server: Server, database: int, names: list[bytes], allows_changing: bool
) -> Iterator[Key | Line]:
    """Reads values outside transactions. Raises Failure for one that changes during every read."""
    # The first reads are not repeated as a whole, so only one payload is in memory at a time.
    answers = server.connection.pipeline([it for name in names for it in _watched_read(name)])
    again = []
    for name in names:
        _, payload, expiry, _, unchanged = read = list(islice(answers, len(_watched_read(name))))
        if unchanged is None or any(isinstance(answer, ErrorReply) for answer in read):
            again.append(name)
        elif payload is not None and expiry != _NO_KEY:
            yield _key(database, name, payload, expiry)
    for name in again:
        yield from _dump_again(server, database, name, allows_changing)


def _dump_again(
    server: Server, database: int, name: bytes, allows_changing: bool
) -> Iterator[Key | Line]:
    subject = f"{quoted(name)} in database {database}"
    for _ in range(_READS_MAX - 1):
        read = server.repeat(_watched_read(name))
        if errors := [answer for answer in read if isinstance(answer, ErrorReply)]:
            raise Failure(f"cannot read {subject}: {errors[0]}")
        _, payload, expiry, _, unchanged = read
        if payload is None or expiry == _NO_KEY:
            return
        if unchanged is None and not allows_changing:
            server.pace.sleep(server.pace.interval_s)
            continue
        if unchanged is None:
            note = f"{subject} changed while it was read, and may have the expiry of a later write"
            yield Line(f"note: {note}", {"event": "note", "text": note})
        yield _key(database, name, payload, expiry)
        return
    raise Failure(
        f"{subject} changed during each of {_READS_MAX} reads, and is too large for a transaction."
        " Pause its writers, or use --allow-changing if it may get the expiry of a later write"
    )


def _watched_read(name: bytes) -> list[Request]:
    """The empty transaction returns null if the key has changed since WATCH."""
    return [("WATCH", name), ("DUMP", name), ("PEXPIRETIME", name), ("MULTI",), ("EXEC",)]


def _transaction(*names: bytes) -> list[Request]:
    reads = [(step, name) for name in names for step in ("DUMP", "PEXPIRETIME")]
    return [("MULTI",), *reads, ("EXEC",)]


def _key(database: int, name: bytes, payload: object, expiry: object) -> Key:
    if not isinstance(payload, bytes) or not isinstance(expiry, int):
        problem = expiry if isinstance(payload, bytes) else payload
        raise Failure(f"cannot read {quoted(name)} in database {database}: {problem}")
    return Key(database, name, None if expiry < 0 else expiry, payload)
