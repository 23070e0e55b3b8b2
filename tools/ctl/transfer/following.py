"""Applies the commands that a Redis server sends to its replicas.

Each command is sent once, in order, and its reply is checked. Commands such as INCR are not safe
to repeat, so any error ends the import, even one that an election has caused.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Final

import hiredis

from meridian_resp.protocol.numbers import parse_int64
from tools.connection import ConnectionLost, ErrorReply
from tools.ctl.output import Failure, Line, plural, quoted, readable, size
from tools.ctl.transfer.held_expiry import with_held_expiry
from tools.ctl.transfer.server import Server, Ticker
from tools.ctl.transfer.snapshots import Import
from tools.ctl.transfer.source import Backlog, Source

#: Replies may be large, and a server stops reading from a client that does not read them. So a
#: batch either fits into the socket's buffers, or is a single command or transaction.
_BATCH_BYTES: Final = 64 << 10
#: Limit of a command or transaction that has not arrived completely.
_INCOMPLETE_BYTES_MAX: Final = 1 << 30
_WAIT_S: Final = 0.1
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
        self._source = source
        self._backlog = backlog
        self._reader = hiredis.Reader()
        #: Offsets after the bytes given to the reader, after the last command, and after the last
        #: command outside of a transaction.
        self._fed = self._parsed = self._complete = backlog.applied = source.offset
        self._transaction: list[list[bytes]] | None = None
        self._batch = [self._translate([b"SELECT", b"%d" % snapshot.stream_database])]
        self._count = 0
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
            except ConnectionLost as error:
                self.interruption = str(error)
                break
            self._feed(data)
            if end is None and must_stop():
                try:
                    end = self._source.latest_offset()
                except ConnectionLost as error:
                    self.interruption, end = str(error), backlog.received
            if ticker.is_due():
                yield self._progress()
        yield Line(
            f"applied {plural(self._count, 'command')}, up to offset {backlog.applied}",
            {"event": "stopped", "commands": self._count, "offset": backlog.applied},
        )

    def require_no_later_write(self) -> None:
        """Raises Failure if Redis has run a write that `run` has not applied."""
        for command in self._later_commands():
            if command[0].upper() not in _WITHOUT_WRITERS:
                raise Failure(
                    "a program still writes to Redis. The server lacks the writes after offset"
                    f" {self._backlog.applied}, such as {_shown(command)}. Empty it with FLUSHALL"
                    " before you start again"
                )

    def _later_commands(self) -> Iterator[list[bytes]]:
        yield from self._transaction or ()
        end = self._backlog.received
        # Redis may be stopped by now. That loses no write from before the request to stop.
        with suppress(ConnectionLost):
            end = self._source.latest_offset()
        with suppress(ConnectionLost):
            while self._fed < end:
                self._reader.feed(data := self._backlog.take(_WAIT_S))
                self._fed += len(data)
                yield from iter(self._next_command, None)

    def _progress(self) -> Line:
        offset = self._backlog.applied
        lag = self._backlog.received - offset
        figures = {"lag_bytes": lag, "offset": offset, "commands": self._count}
        return Line(
            f"following: {size(lag)} behind, {plural(self._count, 'command')} applied",
            {"event": "progress", "phase": "follow", **figures},
            is_progress=True,
        )

    def _feed(self, data: bytes) -> None:
        self._reader.feed(data)
        self._fed += len(data)
        while (command := self._next_command()) is not None:
            self._parsed += _encoded_bytes(command)
            self._add([command[0].upper(), *command[1:]])
        self._flush()
        if self._fed - self._complete > _INCOMPLETE_BYTES_MAX:
            raise Failure(f"Redis sent a transaction of more than {size(_INCOMPLETE_BYTES_MAX)}")

    def _next_command(self) -> list[bytes] | None:
        try:
            command = self._reader.gets()
        except hiredis.ProtocolError:
            command = None
        if command is False:
            return None
        if not (command and isinstance(command, list) and {*map(type, command)} == {bytes}):
            raise Failure(f"Redis sent something other than a command at offset {self._parsed}")
        return command

    def _add(self, command: list[bytes]) -> None:
        name, transaction = command[0], self._transaction
        if name == b"MULTI" and transaction is None:
            self._transaction = []
            return
        if name == b"EXEC" and transaction is not None:
            self._transaction = None
            # In a cluster, the keys of a transaction would need the same slot.
            whole = transaction if self._server.is_cluster else [[b"MULTI"], *transaction, command]
        else:
            # `Backlog` acknowledges each new offset, which also answers REPLCONF GETACK.
            whole = [] if name == b"REPLCONF" else [self._translate(command)]
            self._count += name not in (b"REPLCONF", b"PING", b"SELECT")
            if transaction is not None:
                transaction += whole
                return
        if self._parsed - self._backlog.applied > _BATCH_BYTES:
            self._flush()
        self._batch += whole
        self._complete = self._parsed

    def _translate(self, command: list[bytes]) -> list[bytes]:
        try:
            if command[0] == b"SELECT" and not self._has_database(command[-1]):
                raise Failure("the server does not have this database")
            if self._keeps_empty_documents and _deletes_inside_document(command):
                return [b"EVAL", _DELETE_INSIDE, b"1", *command[1:3]]
            return _without_limit(with_held_expiry(command, self._server.now_ms()))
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
                    raise Failure(f"the server answered {_shown(sent)} with: {result}")
        self._backlog.applied = self._complete


def _deletes_inside_document(command: list[bytes]) -> bool:
    is_deletion = command[0] in (b"JSON.DEL", b"JSON.FORGET") and len(command) > 2
    return is_deletion and command[2] not in (b"$", b".")


def _without_limit(command: list[bytes]) -> list[bytes]:
    """Redis makes the trimming of streams exact, but leaves LIMIT, which its replicas ignore."""
    if command[0] in (b"XADD", b"XTRIM"):
        at = 2
        while at < len(command):
            word = command[at].upper()
            if word == b"LIMIT":
                return command[:at] + command[at + 2 :]
            if word in (b"MAXLEN", b"MINID"):
                at += 3 if command[at + 1 : at + 2] in ([b"="], [b"~"]) else 2
            elif word in (b"NOMKSTREAM", b"KEEPREF", b"DELREF", b"ACKED"):
                at += 1
            else:
                break
    return command


def _encoded_bytes(command: list[bytes]) -> int:
    lengths = [len(command), *map(len, command)]
    return sum(lengths[1:]) + len("".join(map(str, lengths))) + 5 * len(command) + 3


def _shown(command: list[bytes]) -> str:
    if command[1:2] == [_DELETE_INSIDE]:
        command = [b"JSON.DEL", command[3]]
    return " ".join([readable(command[0], 32), *map(quoted, command[1:2])])
