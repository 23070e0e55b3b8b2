"""Applies the commands that a Redis server sends to its replicas.

Each command is sent once, in order, and its reply is checked. Commands such as INCR are not safe
to repeat, so any error ends the import, even one that an election has caused.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final

import hiredis

from meridian_resp.errors import too_much_written
from meridian_resp.protocol.numbers import parse_int64
from meridian_resp.transfer.psync import Backlog, LinkError, Source
from meridian_resp.transfer.received import (
    OF_REDISEARCH,
    CommandReader,
    Unit,
    deletes_inside_document,
    drop_unsupported,
    estimate_written,
    for_replay,
)
from tools.connection import ErrorReply
from tools.ctl.output import Failure, Line, plural, quoted, readable, size
from tools.ctl.transfer.held_expiry import with_held_expiry
from tools.ctl.transfer.server import Server, Ticker
from tools.ctl.transfer.snapshots import Import
from tools.ctl.transfer.source import latest_offset

#: Replies may be large, and a server stops reading from a client that does not read them. So a
#: batch either fits into the socket's buffers, or is a single command or transaction.
_BATCH_BYTES: Final = 64 << 10
#: What RESP adds to an argument, roughly.
_FRAMING_BYTES: Final = 8
_WAIT_S: Final = 0.1
_TOO_LARGE_TO_BE_ATOMIC: Final = (
    "transactions near or above transaction-size-max-bytes are applied command by command"
)
#: Redis sends these even if no program writes. It deletes expired keys with DEL or UNLINK.
_WITHOUT_WRITERS: Final = frozenset(
    b"PING REPLCONF SELECT MULTI EXEC DEL UNLINK PUBLISH SPUBLISH PFCOUNT".split()
)
#: JSON.DEL as before Redis 8, which keeps a document that becomes empty.
_DELETE_INSIDE: Final = (
    b"local key = KEYS[1]"
    b" local kind, at = redis.call('json.type', key), redis.call('pexpiretime', key)"
    b" if redis.call('json.del', key, ARGV[1]) > 0 and redis.call('exists', key) == 0 then"
    b" redis.call('json.set', key, '$', kind == 'array' and '[]' or '{}')"
    b" if at > 0 then redis.call('pexpireat', key, string.format('%.0f', at)) end end"
)


class Following:
    """Applies the stream after a snapshot.

    Attributes:
        interruption: why the stream ended before `run` was asked to stop; otherwise empty.
    """

    def __init__(self, server: Server, source: Source, backlog: Backlog, snapshot: Import) -> None:
        self._keeps_empty_documents = not snapshot.is_redis_8
        self._server = server
        self._transaction_bytes_max = server.transaction_bytes_max()
        self._source = source
        self._backlog = backlog
        self._reader = CommandReader(source.offset)
        #: The offset after the last command in `_batch`.
        self._complete = source.offset
        backlog.acknowledge(source.offset)
        database = b"%d" % snapshot.stream_database
        #: The stream's database if the server lacks it. Writes fail until a SELECT changes it.
        self._missing_database = None if self._has_database(database) else database
        self._batch = [] if self._missing_database else [[b"SELECT", database]]
        self._count = 0
        self._notes: set[str] = set()
        self.interruption = ""

    def run(self, must_stop: Callable[[], bool]) -> Iterator[Line]:
        """After `must_stop`, continues until all writes that Redis has by then are applied.

        Raises:
            Failure: a command was not applied, or may not have been.
        """
        backlog, ticker, end = self._backlog, Ticker(self._server.pace), None
        while end is None or backlog.applied < end:
            try:
                data = backlog.take(_WAIT_S)
            except LinkError as error:
                self.interruption = str(error)
                break
            yield from self._feed(data)
            if end is None and must_stop():
                try:
                    end = latest_offset(self._source)
                except LinkError as error:
                    self.interruption, end = str(error), backlog.received
            if ticker.is_due():
                self._server.keep_alive()
                yield self._progress()
        yield Line(
            f"applied {plural(self._count, 'command')}, up to offset {backlog.applied}",
            {"event": "stopped", "commands": self._count, "offset": backlog.applied},
        )

    def require_no_later_write(self) -> None:
        """Raises Failure if Redis has run a write that `run` has not applied, or may have."""
        for command in self._later_commands():
            if command[0].upper() not in _WITHOUT_WRITERS | OF_REDISEARCH:
                raise Failure(
                    "a program still writes to Redis. The server lacks the writes after offset"
                    f" {self._backlog.applied}, such as {_shown(command)}. Empty it with FLUSHALL"
                    " before you start again"
                )

    def _later_commands(self) -> Iterator[list[bytes]]:
        yield from self._reader.transaction or ()
        end = self._backlog.received
        # Redis may be stopped by now. That loses no write from before the request to stop.
        with suppress(LinkError):
            end = latest_offset(self._source)
        try:
            while self._reader.fed < end:
                for unit in self._reader.feed(self._backlog.take(_WAIT_S)):
                    yield from unit.commands
                yield from self._reader.transaction or ()
        except LinkError as error:
            raise Failure(
                f"{error}. A program may still write to Redis, which is at offset {end}. The"
                f" server lacks any writes after offset {self._backlog.applied}"
            ) from None

    def _progress(self) -> Line:
        offset = self._backlog.applied
        lag = self._backlog.received - offset
        figures = {"lag_bytes": lag, "offset": offset, "commands": self._count}
        return Line(
            f"following: {size(lag)} behind, {plural(self._count, 'command')} applied",
            {"event": "progress", "phase": "follow", **figures},
            is_progress=True,
        )

    def _feed(self, data: bytes) -> Iterator[Line]:
        bytes_max = self._transaction_bytes_max
        for unit in self._reader.feed(data):
            unit.commands, omissions = drop_unsupported(unit.commands)
            notes = {f"{omission} are not imported" for omission in omissions}
            # In a cluster, the keys of a transaction would need the same slot.
            unit.is_transaction &= not self._server.is_cluster
            # Redis also uses MULTI for the effects of one command, such as XREADGROUP or SPOP.
            if unit.is_transaction and estimate_written(unit.commands) > bytes_max:
                unit.is_transaction = False
                notes.add(_TOO_LARGE_TO_BE_ATOMIC)
            for note in sorted(notes - self._notes):
                self._notes.add(note)
                yield Line(f"note: {note}", {"event": "note", "text": note})
            self._add(unit)
        self._flush()

    def _add(self, unit: Unit) -> None:
        whole = [*map(self._translate, unit.commands)]
        self._count += sum([command[0] not in (b"PING", b"SELECT") for command in whole])
        is_long = unit.end - self._backlog.applied > _BATCH_BYTES
        if is_long:
            self._flush()
        if unit.is_transaction:
            self._batch += [[b"MULTI"], *whole, [b"EXEC"]]
        elif is_long:
            self._add_in_batches(whole)
        else:
            self._batch += whole
        self._complete = unit.end

    def _add_in_batches(self, commands: list[list[bytes]]) -> None:
        batch_bytes = 0
        for command in commands:
            length = sum(map(len, command)) + len(command) * _FRAMING_BYTES
            batch_bytes += length
            if batch_bytes > _BATCH_BYTES and self._batch:
                self._flush()
                batch_bytes = length
            self._batch.append(command)

    def _translate(self, command: list[bytes]) -> list[bytes]:
        try:
            if command[0] == b"SELECT":
                if not self._has_database(command[-1]):
                    raise Failure("the server does not have this database")
                self._missing_database = None
            elif self._missing_database and command[0] != b"PING":
                raise Failure(f"the server does not have database {int(self._missing_database)}")
            if self._keeps_empty_documents and deletes_inside_document(command):
                return [b"EVAL", _DELETE_INSIDE, b"1", *command[1:3]]
            return with_held_expiry(for_replay(command), self._server.now_ms())
        except Failure as failure:
            raise Failure(f"cannot apply {_shown(command)}: {failure}") from None

    def _has_database(self, number: bytes) -> bool:
        return number.isdigit() and (parse_int64(number) or 0) < self._server.database_count

    def _flush(self) -> None:
        batch, self._batch = self._batch, []
        answers = list(self._server.connection.pipeline(batch))
        first = 0
        for at, (command, answer) in enumerate(zip(batch, answers, strict=True)):
            results: list[tuple[list[bytes], object]] = [(command, answer)]
            if command[0] == b"MULTI":
                first = at + 1
            elif command[0] == b"EXEC" and isinstance(answer, list):
                results = list(zip(batch[first:at], answer, strict=True))
            for sent, result in results:
                if isinstance(result, (ErrorReply, hiredis.ReplyError)):
                    raise self._failure(sent, str(result))
        self._backlog.acknowledge(self._complete)

    def _failure(self, command: list[bytes], error: str) -> Failure:
        # All commands of the same tick get this error, so it does not show which one is the cause.
        if error == too_much_written(self._transaction_bytes_max):
            return Failure(
                f"a transaction of Redis writes more than {self._transaction_bytes_max} bytes on"
                " the server. Raise its option transaction-size-max-bytes"
            )
        return Failure(f"the server answered {_shown(command)} with: {error}")


def _shown(command: list[bytes]) -> str:
    if command[1:2] == [_DELETE_INSIDE]:
        command = [b"JSON.DEL", command[3]]
    return " ".join([readable(command[0], 32), *map(quoted, command[1:2])])
