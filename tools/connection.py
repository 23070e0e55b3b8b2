"""A blocking connection to a RESP server, for the command-line tools.

It sends requests in RESP2 and waits for their replies. An error reply raises
`ErrorReply`, any other failure `ConnectionLost`. The messages of both can be shown to users.
"""

import socket
import ssl
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from types import TracebackType
from typing import cast

import attrs
import hiredis

type Answer = bytes | int | list[Answer] | None
Request = Sequence[(bytes | str | int)]

RECEIVE_BYTES = 1 << 16
TIMEOUT_S = 10.0
#: A longer wait for the server is explained.
SLOW_S = 10.0
DEFAULT_PORT = 7401


class ConnectionLost(Exception):
    """The server cannot be reached, did not reply in time or closed the connection."""


class ErrorReply(Exception):
    """The server returned an error, which is the message of this exception."""


@attrs.frozen
class Address:
    """The address of a server: host and port, or the path of a Unix socket."""

    host: str = "127.0.0.1"
    port: int = DEFAULT_PORT
    unix_path: str = ""

    def __str__(self) -> str:
        return self.unix_path or f"{self.host}:{self.port}"

    @property
    def is_local(self) -> bool:
        """Returns whether the server is known to run on this machine."""
        return bool(self.unix_path) or self.host in {"127.0.0.1", "localhost", "::1"}


def parse_address(text: str) -> Address:
    """Parses `host:port`, `:port`, `host` or the path of a Unix socket.

    Raises:
        ValueError: the port is not a number from 1 to 65535.
    """
    if "/" in text:
        return Address(unix_path=text)
    host, colon, port = text.rpartition(":")
    if not colon:
        host, port = text, str(DEFAULT_PORT)
    if not port.isascii() or not port.isdigit() or not 0 < int(port) < 65536:
        raise ValueError(f"{text!r}: the port must be a number from 1 to 65535")
    return Address(host=host.strip("[]") or "127.0.0.1", port=int(port))


def encode_request(*arguments: bytes | str | int) -> bytes:
    """Returns a request as an array of bulk strings."""
    parts = [b"*%d\r\n" % len(arguments)]
    for argument in arguments:
        if isinstance(argument, bytes):
            data = argument
        else:  # the command line and the environment can have bytes that are not UTF-8
            data = str(argument).encode("utf-8", "surrogateescape")
        parts.append(b"$%d\r\n%b\r\n" % (len(data), data))
    return b"".join(parts)


def as_list(answer: Answer) -> list[Answer]:
    """Checks that a reply is an array.

    Raises:
        ConnectionLost: it is not.
    """
    if not isinstance(answer, list):
        raise ConnectionLost(f"expected an array as reply, got {answer!r}")
    return answer


class Connection:
    """A connection to one server. As a context manager, it closes itself on exit.

    `explain_wait` gets a message for the user whenever the server is silent for `SLOW_S`.
    """

    def __init__(
        self,
        address: Address,
        *,
        timeout_s: float = TIMEOUT_S,
        tls: ssl.SSLContext | None = None,
        explain_wait: Callable[[str], None] | None = None,
    ) -> None:
        self.address = address
        self._timeout_s = timeout_s
        self._explain_wait = explain_wait if timeout_s > SLOW_S else None
        self._reader = hiredis.Reader()
        try:
            self._socket = open_socket(address, timeout_s)
            if self._explain_wait is not None:
                self._socket.settimeout(SLOW_S)
            if tls is not None:
                self._start_tls(tls)
        except OSError as error:
            raise ConnectionLost(f"no connection to {address}: {reason(error)}") from error

    def _start_tls(self, tls: ssl.SSLContext) -> None:
        self._socket = secured = tls.wrap_socket(
            self._socket, server_hostname=self.address.host, do_handshake_on_connect=False
        )
        try:
            self._wait_for(secured.do_handshake)
        except BaseException:
            self.close()
            raise

    def _wait_for[Result](self, step: Callable[[], Result]) -> Result:
        """Runs a call of the socket that can be repeated after a timeout."""
        try:
            return step()
        except TimeoutError as error:
            if self._explain_wait is None or error.errno:  # only a TCP timeout has an errno
                raise
        self._explain_wait(
            f"waiting for a reply from {self.address}, for up to {self._timeout_s:g} s in all"
        )
        self._socket.settimeout(self._timeout_s - SLOW_S)
        try:
            return step()
        finally:
            self._socket.settimeout(SLOW_S)

    def __enter__(self) -> Connection:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self.close()

    def close(self) -> None:
        """May be called twice."""
        self._socket.close()

    def call(self, *arguments: bytes | str | int) -> Answer:
        """Sends one command and returns its reply.

        Raises:
            ErrorReply: the server returned an error.
            ConnectionLost: there was no reply.
        """
        (answer,) = self.pipeline([arguments])
        if isinstance(answer, ErrorReply):
            raise answer
        return answer

    def pipeline(self, requests: Sequence[Request]) -> Iterator[Answer | ErrorReply]:
        """Sends commands at once, and yields their replies. The caller must take all of them.

        Raises:
            ConnectionLost: a reply is missing.
        """
        try:
            unsent = memoryview(b"".join([encode_request(*request) for request in requests]))
            while unsent:
                unsent = unsent[self._wait_for(partial(self._socket.send, unsent)) :]
            for _ in requests:
                while (answer := self._reader.gets()) is False:
                    data = self._wait_for(partial(self._socket.recv, RECEIVE_BYTES))
                    if not data:
                        raise ConnectionLost(f"{self.address} closed the connection")
                    self._reader.feed(data)
                is_error = isinstance(answer, hiredis.ReplyError)
                yield ErrorReply(str(answer)) if is_error else cast("Answer", answer)
        except OSError as error:
            raise ConnectionLost(f"{self.address}: {reason(error)}") from error
        except hiredis.ProtocolError as error:
            raise ConnectionLost(f"{self.address} does not speak RESP: {error}") from error

    def call_text(self, *arguments: bytes | str | int) -> str:
        """Sends a command whose reply is a status or a bulk string."""
        answer = self.call(*arguments)
        if isinstance(answer, bytes):
            return answer.decode("utf-8", "replace")
        return str(answer)

    def info(self, section: str) -> dict[str, str]:
        """Returns a section of INFO."""
        return parse_info(self.call_text("INFO", section))


def parse_info(text: str) -> dict[str, str]:
    """Returns the fields in a reply of INFO."""
    pairs = (line.partition(":") for line in text.splitlines() if ":" in line and line[0] != "#")
    return {name: value for name, _, value in pairs}


def open_socket(address: Address, timeout_s: float) -> socket.socket:
    """Returns a connected socket without Nagle's algorithm.

    Raises:
        OSError: the server cannot be reached.
    """
    if address.unix_path:
        channel = socket.socket(socket.AF_UNIX, socket.SOCK_STREAM)
        channel.settimeout(timeout_s)
        try:
            channel.connect(address.unix_path)
        except OSError:
            channel.close()
            raise
        return channel
    try:
        channel = socket.create_connection((address.host, address.port), timeout_s)
    except UnicodeError:  # a part between two dots is empty or too long
        raise OSError("the host name is invalid") from None
    channel.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return channel


def reason(error: OSError) -> str:
    """Returns the system's error message without the error number."""
    return error.strerror or str(error) or type(error).__name__
