"""The connection of a replica to its primary: handshake, snapshot, and the stream of commands.

REPLICAOF and `meridian-ctl import` use it. All calls block, so the server makes them in threads.

A primary disconnects a replica that reads too slowly. So the snapshot is first written to a file,
and a thread writes the commands that follow to another one, while the snapshot is loaded.
"""

import codecs
import os
import re
import select
import socket
import ssl
import threading
import time
from collections import deque
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import BinaryIO, Final

import attrs

from meridian_resp.protocol.replies import bulks
from storage.codec import checksum

_RECEIVE_BYTES: Final = 256 << 10
_LINE_BYTES_MAX: Final = 4096
_ACKNOWLEDGE_S: Final = 1.0
_READS_MAX: Final = 2
#: An empty backlog gives its disk space back if it has used more than this.
_KEPT_BYTES_MAX: Final = 16 << 20
_FULL_RESYNC: Final = re.compile(rb"\+FULLRESYNC (\w{40}) (\d{1,18})")
_CONTINUE: Final = re.compile(rb"\+CONTINUE(?: (\w{40}))?")
_SNAPSHOT: Final = re.compile(rb"\$(\d{1,19})|\$EOF:(.{40})")


class LinkError(Exception):
    """The connection has failed, or the primary has refused. The message is for the user."""


@attrs.frozen
class Location:
    """A primary, and how to connect to it.

    Attributes:
        credentials: the arguments of AUTH.
        silence_s: the timeout. A primary sends a line break every second until the snapshot is
            ready, and later PING every ten.
    """

    host: str
    port: int
    credentials: tuple[bytes, ...] = attrs.field(repr=False)
    silence_s: float = 60.0
    tls: ssl.SSLContext | None = None


class Source:
    """Raises LinkError for every failure of the connection. Messages call the primary `title`.

    Attributes:
        history, offset: after `request`, the id of the stream, and where its commands begin.
        snapshot_bytes: the announced length of the snapshot; 0 if it is not known.
        heard_at_s: when the last bytes have arrived, on the monotonic clock.
    """

    def __init__(self, location: Location, title: str) -> None:
        self.location = location
        self.name = f"{title} at {location.host}:{location.port}"
        self._received = b""
        self.history = ""
        self.offset = self.snapshot_bytes = 0
        with self._errors():
            plain = socket.create_connection((location.host, location.port), location.silence_s)
            plain.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            self._socket = plain if location.tls is None else location.tls.wrap_socket(plain)
        self.heard_at_s = time.monotonic()

    def close(self) -> None:
        self._socket.close()

    def set_timeout(self, silence_s: float) -> None:
        """Does not block. A read that is running in another thread keeps the old timeout."""
        self.location = attrs.evolve(self.location, silence_s=silence_s)
        self._socket.settimeout(silence_s)

    def interrupt(self) -> None:
        """Makes the calls of other threads fail. Does not block."""
        with suppress(OSError):
            # The method of a TLS socket would let the other thread go on without encryption.
            socket.socket.shutdown(self._socket, socket.SHUT_RDWR)

    def request(
        self, options: Mapping[bytes, bytes] | None = None, history: str = "", offset: int = 0
    ) -> bool:
        """Asks for the stream `history` after `offset`; returns whether a snapshot comes instead.

        `options` are for REPLCONF.
        """
        if self.location.credentials:
            self._ask(b"AUTH", *self.location.credentials)
        for name, value in (options or {}).items():
            self._ask(b"REPLCONF", name, value)
        self._ask(b"REPLCONF", b"capa", b"eof", b"capa", b"psync2")
        # Valkey 9 would otherwise fail at a hash whose fields expire. Redis returns an error.
        self.send(b"REPLCONF", b"version", b"9.0.0")
        self._line()
        wanted = (history.encode(), b"%d" % (offset + 1)) if history else (b"?", b"-1")
        line = self._ask(b"PSYNC", *wanted)
        if history and (continued := _CONTINUE.fullmatch(line)):
            self.history, self.offset = (continued[1] or wanted[0]).decode(), offset
            return False
        start = self._expect(_FULL_RESYNC, line)
        self.history, self.offset = start[1].decode(), int(start[2])
        return True

    def snapshot(self) -> Iterator[bytes]:
        """Yields the pieces of the RDB file."""
        head = self._expect(_SNAPSHOT, self._line())
        self.snapshot_bytes = int(head[1] or 0)
        return self._until_mark(head[2]) if head[2] else self._exactly(self.snapshot_bytes)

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
            if request[0] == b"AUTH":  # the error for an unknown command quotes its arguments
                line = re.split(rb"['`]", line)[0]
            raise LinkError(f"{self.name} refused {request[0].decode()}: {printable(line[1:])}")
        return line

    def _expect(self, pattern: re.Pattern[bytes], line: bytes) -> re.Match[bytes]:
        found = pattern.fullmatch(line)
        if found is None:
            raise LinkError(f"{self.name} sent no snapshot, but {printable(line)}")
        return found

    def _line(self) -> bytes:
        data = b""
        while b"\r\n" not in data:
            if len(data) > _LINE_BYTES_MAX:
                raise LinkError(f"{self.name} does not speak RESP")
            data = (data + self.receive()).lstrip(b"\n")
        line, _, self._received = data.partition(b"\r\n")
        return line

    def send(self, *request: bytes) -> None:
        with self._errors():
            self._socket.sendall(bulks(list(request)))

    def wait_readable(self, timeout_s: float, wakeup: int | None = None) -> bool:
        """Returns False after the timeout, or when the eventfd `wakeup` is signalled."""
        if self._received:
            return True
        poll = select.poll()  # `select.select` fails with the high descriptors of a busy server
        poll.register(self._socket, select.POLLIN)
        if wakeup is not None:
            poll.register(wakeup, select.POLLIN)
        ready = dict(poll.poll(timeout_s * 1000))
        if wakeup is not None and wakeup in ready:
            os.eventfd_read(wakeup)
        return self._socket.fileno() in ready

    def receive(self) -> bytes:
        """Returns at least one byte."""
        with self._errors():
            data, self._received = self._received or self._socket.recv(_RECEIVE_BYTES), b""
        if not data:
            raise LinkError(f"{self.name} closed the connection")
        self.heard_at_s = time.monotonic()
        return data

    @contextmanager
    def _errors(self) -> Iterator[None]:
        try:
            yield
        except (OSError, UnicodeError) as error:  # the latter for an impossible host name
            reason = "no reply in time" if isinstance(error, TimeoutError) else None
            reason = reason or getattr(error, "strerror", None) or str(error)
            raise LinkError(f"{self.name}: {reason}") from error


class Backlog:
    """The stream of commands that are not applied yet, in a file that is used as a ring.

    As a context manager, it runs the thread that fills the file and acknowledges offsets.
    `option` is the name of the limit `bytes_max`, for messages.

    Attributes:
        received: the offset after the last byte in the file.
        applied: the offset that is acknowledged. It is 0 until the snapshot is loaded, so that
            WAIT on the primary does not count this replica too early.
    """

    def __init__(self, source: Source, file: BinaryIO, bytes_max: int, option: str) -> None:
        self._source = source
        self._option = option
        self._descriptor = file.fileno()
        self._bytes_max = bytes_max
        self._changed = threading.Condition()
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._is_closing = False
        self._failure = ""
        #: The offset of the next byte to take, and one that is at the start of the file.
        self._taken = self._origin = source.offset
        #: The length and the checksum of each piece that `take` has not returned yet.
        self._pieces: deque[tuple[int, int]] = deque()
        self.received = source.offset
        self.applied = 0

    def __enter__(self) -> Backlog:
        """Raises OSError if a limit allows no further descriptor or thread."""
        self._wakeup = os.eventfd(0)
        try:
            self._thread.start()
        except RuntimeError as error:
            os.close(self._wakeup)
            raise OSError(str(error)) from None
        return self

    def __exit__(self, *exception: object) -> None:
        self._is_closing = True
        os.eventfd_write(self._wakeup, 1)
        self._thread.join()
        os.close(self._wakeup)

    def acknowledge(self, offset: int) -> None:
        """Sets `applied`. Does not block."""
        if offset != self.applied:
            self.applied = offset
            os.eventfd_write(self._wakeup, 1)

    def take(self, timeout_s: float) -> bytes:
        """Returns the next bytes, or none after the timeout.

        Raises:
            LinkError: the stream has ended, and all its bytes were taken. Or the file is damaged.
        """
        with self._changed:
            self._changed.wait_for(lambda: self.received > self._taken or self._failure, timeout_s)
            if self.received == self._taken and self._failure:
                raise LinkError(self._failure)
            if not self._pieces:
                return b""
            at = (self._taken - self._origin) % self._bytes_max
            data = self._read(at, *self._pieces[0])
            self._pieces.popleft()
            self._taken += len(data)
            if self._taken == self.received:
                self._origin = self._taken  # so that the file stays small
                if at > _KEPT_BYTES_MAX:
                    os.ftruncate(self._descriptor, 0)
            return data

    def _read(self, at: int, length: int, expected: int) -> bytes:
        """The stream has no checksums of its own, so a wrong byte would be applied unnoticed."""
        for _ in range(_READS_MAX):
            data = os.pread(self._descriptor, length, at)
            if len(data) == length and checksum(data) == expected:
                return data
        raise LinkError("the temporary file for commands is damaged. Check the disk")

    def _run(self) -> None:
        try:
            self._fill()
        except Exception as error:
            with self._changed:
                is_lost = isinstance(error, LinkError)
                self._failure = str(error) if is_lost else f"cannot store commands: {error}"
                self._changed.notify()

    def _fill(self) -> None:
        source, acknowledged, due_at = self._source, 0, 0.0
        while not self._is_closing:
            wait_s = max(due_at - time.monotonic(), 0) if self.applied == acknowledged else 0
            if source.wait_readable(wait_s, self._wakeup):
                self._append(source.receive())
                if source.wait_readable(0) and source.heard_at_s < due_at:
                    continue
            now, silence_s = time.monotonic(), source.location.silence_s
            if now > source.heard_at_s + silence_s:
                raise LinkError(f"{source.name} has sent nothing for {silence_s:.0f} s")
            if self.applied != acknowledged or now >= due_at:
                acknowledged, due_at = self.applied, now + _ACKNOWLEDGE_S
                source.send(b"REPLCONF", b"ACK", b"%d" % acknowledged)

    def _append(self, data: bytes) -> None:
        with self._changed:
            if self.received + len(data) - self._taken > self._bytes_max:
                raise LinkError(
                    f"more than {self._bytes_max} bytes of commands wait to be applied"
                    f" ({self._option})"
                )
            while data:
                at = (self.received - self._origin) % self._bytes_max
                has_room = at > 0 and bool(self._pieces) and self._pieces[-1][0] < _RECEIVE_BYTES
                length, running = self._pieces[-1] if has_room else (0, 0)
                room = min(self._bytes_max - at, _RECEIVE_BYTES - length)
                written = os.pwrite(self._descriptor, data[:room], at)
                if has_room:
                    self._pieces.pop()
                self._pieces.append((length + written, checksum(data[:written], running)))
                self.received, data = self.received + written, data[written:]
            self._changed.notify()


def printable(data: bytes, length_max: int = 200) -> str:
    """Returns the first bytes as one line of ASCII."""
    # `str.encode` would import the codec, which fails if no descriptor is free.
    return codecs.unicode_escape_encode(data[:length_max].decode("latin-1"))[0].decode()
