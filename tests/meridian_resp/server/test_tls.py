"""The TLS layer on real sockets, step by step: it hides no data, and bounds its handshakes."""

import math
import select
import socket
import ssl
from collections.abc import Iterator
from contextlib import ExitStack, suppress

import pytest

from cluster.transport.tls import TlsSession, load_tls, read_dates
from compat_tests.ports import free_port
from meridian_resp.config.settings import Settings
from meridian_resp.server.io import listen_tcp
from meridian_resp.server.tls import (
    HANDSHAKE_TIMEOUT_S,
    HANDSHAKES_SPARE,
    TlsConnection,
    TlsListener,
)
from meridian_resp.server.tls_contexts import TlsContextSource
from tests.harness.certificates import OPENSSL, WITHOUT_OPENSSL, Authority, Credentials

pytestmark = pytest.mark.skipif(OPENSSL is None, reason=WITHOUT_OPENSSL)


@pytest.fixture(scope="module")
def files(tmp_path_factory: pytest.TempPathFactory) -> Credentials:
    return Authority(tmp_path_factory.mktemp("certificates")).sign("both")


def test_options_can_be_changed_after_the_certificate_has_expired(files: Credentials) -> None:
    settings = Settings(
        tls_port=1, tls_cert_file=files.certificate, tls_key_file=files.key,
        tls_ca_cert_file=files.authority,
    )  # fmt: skip
    dates = read_dates(files.certificate)
    now_s = dates.first_s
    source = TlsContextSource(settings, lambda: int(now_s * 1000))
    now_s = dates.last_s + 1
    settings.change([(b"tls-auth-clients", b"no")])
    assert source.current().verify_mode == ssl.CERT_NONE


def test_the_first_connection_after_each_expiry_logs_a_warning(
    files: Credentials, caplog: pytest.LogCaptureFixture
) -> None:
    settings = Settings(
        tls_port=1, tls_cert_file=files.certificate, tls_key_file=files.key,
        tls_ca_cert_file=files.authority,
    )  # fmt: skip
    last_s = read_dates(files.certificate).last_s
    times_s = [last_s]
    source = TlsContextSource(settings, lambda: int(times_s[-1] * 1000))
    for late_s, warnings in ((0, 0), (1, 1), (2, 1), (0, 1), (1, 2)):
        times_s.append(last_s + late_s)
        source.current()
        assert caplog.text.count("has expired") == warnings
        assert source.remaining_s() == -late_s


def test_a_replica_without_tls_port_reports_its_certificate(
    files: Credentials, caplog: pytest.LogCaptureFixture
) -> None:
    settings = Settings(
        tls_replication=True, tls_cert_file=files.certificate, tls_key_file=files.key,
        tls_ca_cert_file=files.authority,
    )  # fmt: skip
    now_ms = int(read_dates(files.certificate).last_s + 1) * 1000
    source = TlsContextSource(settings, lambda: now_ms)
    assert source.remaining_s() == -1 and "has expired, so a primary" in caplog.text
    settings.change([(b"tls-replication", b"no")])
    assert source.remaining_s() == math.inf
    settings.change([(b"tls-replication", b"yes")])
    assert source.remaining_s() == -1


def test_a_replica_starts_although_its_certificate_is_missing() -> None:
    settings = Settings(tls_replication=True, tls_cert_file="/missing/replica.pem")
    assert TlsContextSource(settings, lambda: 0).remaining_s() == math.inf


class Port:
    """A listener with a clock that advances by `step_s` at each reading."""

    def __init__(self, files: Credentials, stack: ExitStack) -> None:
        self.contexts = load_tls(
            certificate=files.certificate, key=files.key, authority=files.authority
        )
        self.stack, self.number = stack, free_port()
        self.now_s = self.step_s = 0.0
        self.free_places = 100
        self.listener = TlsListener(
            [listen_tcp("127.0.0.1", self.number, backlog=100, keepalive_s=lambda: 0)],
            lambda channel: TlsConnection(channel, self.contexts.server, 65536),
            free_places=lambda: self.free_places,
            monotonic=self._read_clock,
        )
        stack.callback(self.listener.close)

    def _read_clock(self) -> float:
        self.now_s += self.step_s
        return self.now_s

    def dial(self) -> socket.socket:
        channel = socket.create_connection(("127.0.0.1", self.number), 10)
        channel.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        return self.stack.enter_context(channel)

    def turn(self) -> TlsConnection | None:
        assert is_readable(self.listener, 10)
        with suppress(BlockingIOError):
            return self.listener.accept()[0]
        return None

    def establish(self, first: bytes = b"") -> tuple[socket.socket, TlsSession, TlsConnection]:
        """Sends `first` in one packet with the end of the handshake."""
        channel, tls = self.dial(), TlsSession(self.contexts.client)
        tls.send(first)
        channel.sendall(tls.take())
        while (connection := self.turn()) is None:
            if is_readable(channel):
                tls.receive(channel.recv(65536))
                channel.sendall(tls.take())
        self.stack.callback(connection.close)
        return channel, tls, connection


@pytest.fixture
def port(files: Credentials) -> Iterator[Port]:
    with ExitStack() as stack:
        yield Port(files, stack)


def is_readable(what: socket.socket | TlsConnection | TlsListener, timeout_s: int = 0) -> bool:
    poll = select.poll()
    poll.register(what, select.POLLIN)
    return bool(poll.poll(timeout_s * 1000))


def is_closed(channel: socket.socket) -> bool:
    with suppress(ConnectionResetError):
        while is_readable(channel) and channel.recv(4096):
            pass
        return is_readable(channel)
    return True


@pytest.mark.parametrize("version", [ssl.TLSVersion.TLSv1_2, ssl.TLSVersion.TLSv1_3])
def test_the_first_command_is_reported(port: Port, version: ssl.TLSVersion) -> None:
    port.contexts.client.maximum_version = version
    channel, tls, connection = port.establish(b"PING\r\n")
    if version is ssl.TLSVersion.TLSv1_2:  # here the server ends the handshake
        tls.receive(channel.recv(65536))
        channel.sendall(tls.take())
    assert is_readable(connection, 10)
    assert connection.recv(100) == b"PING\r\n"


def test_no_plaintext_waits_while_the_socket_is_silent(port: Port) -> None:
    channel, tls, connection = port.establish()
    for letter in (b"a", b"b", b"c"):
        tls.send(letter * 5000)
    records = tls.take()
    channel.sendall(records[:-2])
    assert connection.recv(10) == b"a" * 5000 + b"b" * 5000
    channel.sendall(records[-2:-1])
    with pytest.raises(BlockingIOError):
        connection.recv(10)
    channel.sendall(records[-1:])
    assert connection.recv(10) == b"c" * 5000


def test_a_full_socket_loses_and_repeats_nothing(port: Port) -> None:
    channel, tls, connection = port.establish()
    reply = bytes(range(251)) * 60_000
    sent, received, waits = 0, bytearray(), 0
    while sent < len(reply):
        try:
            sent += connection.send(memoryview(reply)[sent : sent + 200_000])
        except BlockingIOError:
            waits += 1
            received += tls.receive(channel.recv(1 << 20))
    while len(received) < len(reply):  # needs no further call of the server
        received += tls.receive(channel.recv(1 << 20))
    assert waits
    assert received == reply


@pytest.mark.parametrize("has_alert", [True, False])
def test_replies_are_sent_after_a_half_close(port: Port, has_alert: bool) -> None:
    channel, tls, connection = port.establish()
    tls.receive(channel.recv(65536))  # session tickets
    tls.send(b"last")
    if has_alert:
        tls.close()
    channel.sendall(tls.take())
    if not has_alert:
        channel.shutdown(socket.SHUT_WR)
    assert connection.recv(100) == b"last"
    for _ in range(2):
        assert is_readable(connection, 10)
        assert connection.recv(100) == b""
    assert connection.send(b"reply") == 5
    assert tls.receive(channel.recv(65536)) == b"reply"
    connection.close()
    tls.receive(channel.recv(65536))
    assert tls.is_ended


def test_a_damaged_record_ends_the_connection(port: Port) -> None:
    channel, tls, connection = port.establish()
    tls.send(b"GET key\r\n")
    record = tls.take()
    channel.sendall(record[:-1] + bytes([record[-1] ^ 1]))
    for _ in range(2):
        assert is_readable(connection, 10)
        with pytest.raises(OSError, match="TLS"):
            connection.recv(100)


@pytest.mark.parametrize(
    "garbage", [b"*1\r\n$4\r\nPING\r\n", b"\x16\3\1\xff\xff", b"\x16\3\1\0\4\1\xff\xff\xff"]
)
def test_garbage_is_refused(port: Port, garbage: bytes) -> None:
    channel = port.dial()
    channel.sendall(garbage)
    assert port.turn() is None
    assert is_closed(channel)


def test_a_handshake_must_end_in_time_even_if_bytes_arrive(port: Port) -> None:
    channel, hello = port.dial(), TlsSession(port.contexts.client).take()
    for index in range(10):
        port.now_s = HANDSHAKE_TIMEOUT_S * index / 10
        channel.sendall(hello[index : index + 1])
        port.turn()
        port.listener.close_stalled()
    assert not is_closed(channel)
    port.now_s = HANDSHAKE_TIMEOUT_S + 1
    port.listener.close_stalled()
    assert is_closed(channel)


def test_the_oldest_handshakes_make_room(port: Port) -> None:
    port.free_places = 2
    silent = [port.dial() for _ in range(HANDSHAKES_SPARE + 4)]
    port.establish()
    assert [*map(is_closed, silent)] == [True] * 3 + [False] * (HANDSHAKES_SPARE + 1)


def test_slow_handshakes_take_turns(port: Port) -> None:
    channels = [port.dial() for _ in range(5)]
    port.turn()
    for channel in channels:
        channel.sendall(TlsSession(port.contexts.client).take())
    port.step_s = 0.01
    for count in range(1, 6):
        port.turn()
        assert sum(map(is_readable, channels)) == count
