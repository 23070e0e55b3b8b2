"""The connection of a replica to a Redis server: handshake, snapshot, and the stream of commands.

Redis disconnects a replica that reads too slowly. So the snapshot is first written to a file, and
a thread writes the commands that follow to another one, while the import takes its time.
"""

from __future__ import annotations

import os
import re
import select
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from typing import BinaryIO, Final
from urllib.parse import unquote_to_bytes, urlsplit

import attrs

from tools.connection import (
    Address,
    Connection,
    ConnectionLost,
    ErrorReply,
    encode_request,
    open_socket,
    reason,
)
from tools.ctl.output import Failure, Line, readable, size
from tools.ctl.transfer.server import Ticker

PASSWORD_VARIABLE: Final = "REDISCLI_AUTH"
#: Redis sends a line break every second until the snapshot is ready, and later PING every ten.
SILENCE_S: Final = 60.0

_RECEIVE_BYTES: Final = 256 << 10
_LINE_BYTES_MAX: Final = 4096
_POLL_S, _ACKNOWLEDGE_S = 0.02, 1.0
_FULL_RESYNC: Final = re.compile(rb"\+FULLRESYNC (\w{40}) (\d{1,19})")
_SNAPSHOT: Final = re.compile(rb"\$(\d{1,19})|\$EOF:(.{40})")


@attrs.frozen
class Location:
    """A Redis server, and the arguments of AUTH for it."""

    address: Address
    credentials: tuple[bytes, ...] = attrs.field(repr=False)


def parse_url(text: str) -> Location:
    """Parses `redis://[user:password@]host[:port]`. Raises Failure, without the password."""
    usage = Failure(
        "the address of Redis must be redis://[user:password@]host[:port], without TLS", 2
    )
    try:
        url = urlsplit(text)
        port = url.port or 6379
    except ValueError:
        raise usage from None
    if url.scheme != "redis" or not url.hostname or url.path.strip("/") or url.query:
        raise usage
    user, password = url.username or "", url.password
    if password is None and user and PASSWORD_VARIABLE not in os.environ:
        user, password = "", user  # as in redis-cli
    secret = unquote_to_bytes(password or "") or os.environb.get(PASSWORD_VARIABLE.encode(), b"")
    credentials = (unquote_to_bytes(user), secret) if user else (secret,) if secret else ()
    return Location(Address(url.hostname, port), credentials)


class Source:
    """Raises ConnectionLost for every failure of the connection.

    Attributes:
        offset: the replication offset of the snapshot.
    """

    def __init__(self, location: Location) -> None:
        self._location = location
        self._name = f"Redis at {location.address}"
        self._received = b""
        self._history = ""
        self.offset = 0
        with self._errors():
            self._socket = open_socket(location.address, SILENCE_S)

    def close(self) -> None:
        self._socket.close()

    def download(self, file: BinaryIO, ticker: Ticker) -> Iterator[Line]:
        """Asks for a snapshot, and writes it to a file."""
        if self._location.credentials:
            self._ask(b"AUTH", *self._location.credentials)
        self._ask(b"REPLCONF", b"capa", b"eof", b"capa", b"psync2")
        # Valkey 9 would otherwise fail at a hash whose fields expire. Redis returns an error.
        self.send(b"REPLCONF", b"version", b"9.0.0")
        self._line()
        start = self._expect(_FULL_RESYNC, self._ask(b"PSYNC", b"?", b"-1"))
        self._history, self.offset = start[1].decode(), int(start[2])
        head = self._expect(_SNAPSHOT, self._line())
        for piece in self._until_mark(head[2]) if head[2] else self._exactly(int(head[1])):
            file.write(piece)
            if ticker.is_due():
                data = {"event": "progress", "phase": "download"}
                text = f"receiving the snapshot: {size(file.tell())}"
                yield Line(text, {**data, "bytes": file.tell()}, is_progress=True)

    def _exactly(self, length: int) -> Iterator[bytes]:
        while length:
            data = self.receive()
            piece, self._received = data[:length], data[length:]
            length -= len(piece)
            yield piece

    def _until_mark(self, mark: bytes) -> Iterator[bytes]:
        data = b""
        while mark not in data:
            yield data[: -len(mark)]
            data = data[-len(mark) :] + self.receive()
        piece, _, self._received = data.partition(mark)
        yield piece

    def _ask(self, *request: bytes) -> bytes:
        self.send(*request)
        line = self._line()
        if not line.startswith(b"+"):
            what = request[0].decode()
            raise ConnectionLost(f"{self._name} refused {what}: {readable(line[1:], 200)}")
        return line

    def _expect(self, pattern: re.Pattern[bytes], line: bytes) -> re.Match[bytes]:
        found = pattern.fullmatch(line)
        if found is None:
            raise ConnectionLost(f"{self._name} sent no snapshot, but {readable(line, 200)}")
        return found

    def _line(self) -> bytes:
        data = b""
        while b"\r\n" not in data:
            if len(data) > _LINE_BYTES_MAX:
                raise ConnectionLost(f"{self._name} does not speak RESP")
            data = (data + self.receive()).lstrip(b"\n")
        line, _, self._received = data.partition(b"\r\n")
        return line

    def send(self, *request: bytes | int) -> None:
        with self._errors():
            self._socket.sendall(encode_request(*request))

    def wait_readable(self, timeout_s: float) -> bool:
        return bool(self._received or select.select([self._socket], [], [], timeout_s)[0])

    def receive(self) -> bytes:
        """Returns at least one byte."""
        with self._errors():
            data, self._received = self._received or self._socket.recv(_RECEIVE_BYTES), b""
        if not data:
            raise ConnectionLost(f"{self._name} closed the connection")
        return data

    def latest_offset(self) -> int:
        """Asks, on another connection, for the offset after the latest write."""
        try:
            with Connection(self._location.address) as connection:
                if self._location.credentials:
                    connection.call("AUTH", *self._location.credentials)
                fields = connection.info("replication")
        except ErrorReply as error:
            raise ConnectionLost(f"{self._name} refused INFO: {error}") from None
        offset = fields.get("master_repl_offset", "")
        if fields.get("master_replid", self._history) != self._history or not offset.isdigit():
            raise ConnectionLost(f"{self._name} has restarted or changed its role")
        if fields.get("master_link_status", "up") != "up":
            raise ConnectionLost(f"{self._name} is a replica that has lost its master")
        return int(offset)

    @contextmanager
    def _errors(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise ConnectionLost(f"{self._name}: {reason(error)}") from error


class Backlog:
    """The stream of commands between the source and the import, in a file that is used as a ring.

    As a context manager, it runs the thread that fills the file and acknowledges offsets.

    Attributes:
        received: the offset after the last byte in the file.
        applied: the offset that is acknowledged. The caller sets it. It is 0 until the snapshot is
            imported, so that WAIT on the source does not count this replica too early.
    """

    def __init__(self, source: Source, file: BinaryIO, bytes_max: int) -> None:
        self._source = source
        self._descriptor = file.fileno()
        self._bytes_max = bytes_max
        self._changed = threading.Condition()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._is_closing = False
        self._failure = ""
        #: The offset of the next byte to take, and one that is at the start of the file.
        self._taken = self._origin = source.offset
        self.received = source.offset
        self.applied = 0

    def __enter__(self) -> Backlog:
        self._thread.start()
        return self

    def __exit__(self, *exception: object) -> None:
        self._is_closing = True
        self._thread.join()

    def take(self, timeout_s: float) -> bytes:
        """Returns the next bytes, or none after the timeout.

        Raises:
            ConnectionLost: the stream has ended, and all its bytes were taken.
        """
        with self._changed:
            self._changed.wait_for(lambda: self.received > self._taken or self._failure, timeout_s)
            if self.received == self._taken and self._failure:
                raise ConnectionLost(self._failure)
            at = (self._taken - self._origin) % self._bytes_max
            length = min(self.received - self._taken, self._bytes_max - at, _RECEIVE_BYTES)
            data = os.pread(self._descriptor, length, at)
            self._taken += len(data)
            if self._taken == self.received:
                self._origin = self._taken  # so that the file stays small
            return data

    def _run(self) -> None:
        try:
            self._fill()
        except Exception as error:
            with self._changed:
                is_lost = isinstance(error, ConnectionLost)
                self._failure = str(error) if is_lost else f"cannot store commands: {error}"
                self._changed.notify()

    def _fill(self) -> None:
        heard_at, acknowledged, due_at = time.monotonic(), 0, 0.0
        while not self._is_closing:
            if self._source.wait_readable(_POLL_S):
                self._append(self._source.receive())
                heard_at = time.monotonic()
                if self._source.wait_readable(0) and heard_at < due_at:
                    continue
            now = time.monotonic()
            if now > heard_at + SILENCE_S:
                raise ConnectionLost(f"Redis has sent nothing for {SILENCE_S:.0f} s")
            if self.applied != acknowledged or now >= due_at:
                acknowledged, due_at = self.applied, now + _ACKNOWLEDGE_S
                self._source.send(b"REPLCONF", b"ACK", acknowledged)

    def _append(self, data: bytes) -> None:
        with self._changed:
            if self.received + len(data) - self._taken > self._bytes_max:
                raise ConnectionLost(
                    f"the import is more than {size(self._bytes_max)} behind Redis (--backlog-max)"
                )
            while data:
                at = (self.received - self._origin) % self._bytes_max
                written = os.pwrite(self._descriptor, data[: self._bytes_max - at], at)
                self.received, data = self.received + written, data[written:]
            self._changed.notify()
