"""Starts a cluster of etcd, and speaks enough gRPC to measure it.

The JSON gateway of etcd would add its own CPU time to that of etcd, and a gRPC library for Python
is slower than etcd. So the load generator writes the frames of HTTP/2 (RFC 9113) itself. It does
not decode headers: a call has succeeded if its stream carried a message.
"""

import shutil
import struct
import subprocess
import time
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from functools import partial

from tools.bench.client import LoadClient, LoadResult
from tools.bench.servers import (
    START_SECONDS_MAX,
    BenchmarkError,
    Server,
    check_running,
    free_ports,
    temporary_process,
)
from tools.bench.workload import Packet
from tools.connection import Address, ConnectionLost

#: Length and type, flags, stream.
_FRAME = struct.Struct(">IBI")
#: Whether a gRPC message is compressed, and its length.
_MESSAGE = struct.Struct(">?I")
_DATA, _HEADERS, _RESET, _SETTINGS, _PING, _GO_AWAY, _WINDOW_UPDATE = 0, 1, 3, 4, 6, 7, 8
_END_STREAM, _ACK, _END_HEADERS = 1, 1, 4
_PREFACE = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"
_WINDOW_BYTES = 1 << 30
#: The codec ignores the server's flow control, so a packet must stay far below its 64 KB window.
PACKET_BYTES_MAX = 16_000


def is_installed(program: str) -> bool:
    return shutil.which(program) is not None


@contextmanager
def etcd_cluster(program: str, count: int) -> Iterator[list[Server]]:
    """Runs a cluster with the default options of etcd during the block."""
    ports = free_ports(2 * count)
    urls = [f"http://127.0.0.1:{port}" for port in ports]
    members = ",".join(f"n{number}={urls[count + number]}" for number in range(count))
    printed = subprocess.run([program, "--version"], capture_output=True, text=True, check=False)
    version = printed.stdout.partition("\n")[0].rpartition(" ")[2]
    with ExitStack() as stack:
        processes = []
        for number in range(count):
            clients, peers = urls[number], urls[count + number]
            command = [program, "--name", f"n{number}", "--initial-cluster", members]
            command += ["--listen-client-urls", clients, "--advertise-client-urls", clients]
            command += ["--listen-peer-urls", peers, "--initial-advertise-peer-urls", peers]
            process, log = stack.enter_context(temporary_process("etcd", [*command, "--data-dir"]))
            # After SIGTERM, a leader would try for seconds to hand over to stopped members.
            stack.callback(process.kill)
            processes.append((process, log))
        deadline = time.monotonic() + START_SECONDS_MAX
        while not _accepts_writes(Address(port=ports[0])):
            for process, log in processes:
                check_running("etcd", process, log)
            if time.monotonic() > deadline:
                raise BenchmarkError(f"etcd did not answer within {START_SECONDS_MAX:.0f} s")
            time.sleep(0.05)
        yield [
            Server("etcd", Address(port=port), version, process.pid, None, "fsync of each write")
            for port, (process, _) in zip(ports, processes, strict=False)
        ]


def put(key: bytes, value: bytes) -> bytes:
    """Returns the message of a call of `Put`."""
    return _message(_field(1, key) + _field(2, value))


def get(key: bytes, *, is_serializable: bool) -> bytes:
    """Returns the message of a call of `Range` for one key."""
    return _message(_field(1, key) + (bytes([7 << 3, 1]) if is_serializable else b""))


class GrpcCodec:
    """Calls one method of etcd's KV service with each message of a packet."""

    def __init__(self, method: str) -> None:
        fields = {
            ":method": "POST",
            ":scheme": "http",
            ":path": f"/etcdserverpb.KV/{method}",
            ":authority": "localhost",
            "content-type": "application/grpc",
            "te": "trailers",
        }
        # RFC 7541: the first call adds the fields to the dynamic table, whose newest entry has
        # index 62. Later calls refer to them.
        self._headers = b"".join(
            b"\x40%c%b%c%b" % (len(name), name.encode(), len(value), value.encode())
            for name, value in fields.items()
        )
        self._indexed_headers = bytes(0x80 | (62 + age) for age in reversed(range(len(fields))))
        #: Sent before the next packet.
        self._control = _PREFACE + _frame(_SETTINGS, 0, 0, b"")
        self._window_bytes = 0
        self._stream = 1
        self._input = b""
        self._answered: set[int] = set()

    def encode(self, packet: Packet) -> bytes:
        frames, self._control = [self._control], b""
        if self._window_bytes < _WINDOW_BYTES // 2:
            self._window_bytes += _WINDOW_BYTES
            frames.append(_frame(_WINDOW_UPDATE, 0, 0, _WINDOW_BYTES.to_bytes(4)))
        start = 0
        for _ in range(packet.commands):
            end = start + _MESSAGE.size + _MESSAGE.unpack_from(packet.data, start)[1]
            frames.append(_frame(_HEADERS, _END_HEADERS, self._stream, self._headers))
            frames.append(_frame(_DATA, _END_STREAM, self._stream, packet.data[start:end]))
            self._headers = self._indexed_headers
            self._stream += 2
            start = end
        return b"".join(frames)

    def count_replies(self, data: bytes, result: LoadResult) -> int:
        data = self._input + data
        count = start = 0
        while (body := start + _FRAME.size) <= len(data):
            length_and_kind, flags, stream = _FRAME.unpack_from(data, start)
            length, kind = divmod(length_and_kind, 256)
            if body + length > len(data):
                break
            start = body + length
            if kind == _DATA:
                self._window_bytes -= length
                self._answered.add(stream)
            elif kind == _HEADERS and flags & _END_STREAM:
                count += 1
                if stream not in self._answered:
                    result.add_error("etcd refused a request")
                self._answered.discard(stream)
            elif kind in (_SETTINGS, _PING) and not flags & _ACK:
                self._control += _frame(kind, _ACK, 0, data[body:start] if kind == _PING else b"")
            elif kind == _GO_AWAY or (kind == _RESET and any(data[body:start])):
                raise ConnectionLost("etcd aborted a call")
        self._input = data[start:]
        return count


def _accepts_writes(address: Address) -> bool:
    try:
        with closing(LoadClient(address, 1, partial(GrpcCodec, "Put"))) as client:
            return not client.run_on_each(Packet(put(b"ready", b""), 1)).errors
    except ConnectionLost:
        return False


def _frame(kind: int, flags: int, stream: int, body: bytes) -> bytes:
    return _FRAME.pack(len(body) << 8 | kind, flags, stream) + body


def _message(body: bytes) -> bytes:
    return _MESSAGE.pack(False, len(body)) + body


def _field(number: int, value: bytes) -> bytes:
    """Encodes a field of type `bytes` of Protocol Buffers."""
    head, length = [number << 3 | 2], len(value)
    while length > 0x7F:
        head.append(length & 0x7F | 0x80)
        length >>= 7
    return bytes([*head, length]) + value
