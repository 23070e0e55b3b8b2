"""Starts primaries and replicas as processes, and links them."""

import select
import socket
import threading
from contextlib import ExitStack, closing, suppress
from itertools import count
from typing import TYPE_CHECKING

import pytest

from compat_tests.both import wait_until
from compat_tests.raw_client import RawClient
from compat_tests.servers import (
    Server,
    redis_program,
)
from compat_tests.test_replicas import (
    WITHIN_S,
    Linked,
    information,
)

if TYPE_CHECKING:
    from collections.abc import Callable
    from pathlib import Path

MARKS = [
    pytest.mark.process,
    pytest.mark.slow,
    pytest.mark.redis,
    pytest.mark.skipif(redis_program() is None, reason="redis-server is not installed"),
]


class Servers:
    """Starts servers and clients, and ends them with the test."""

    def __init__(self, directory: Path, stack: ExitStack) -> None:
        self._directory, self._stack, self._numbers = directory, stack, count()

    def create(self, make: Callable[..., Server], *options: str) -> Server:
        directory = self._directory / str(next(self._numbers))
        directory.mkdir()
        server = make(directory, *options)
        self._stack.callback(server.kill)
        return server

    def start(self, make: Callable[..., Server], *options: str) -> Server:
        server = self.create(make, *options)
        server.start()
        return server

    def client(self, server: Server) -> RawClient:
        return self._stack.enter_context(closing(RawClient(server.address, timeout_s=WITHIN_S)))

    def proxy(self, server: Server) -> Proxy:
        return self._stack.enter_context(closing(Proxy(server)))

    def link(self, primary: Server, replica: Server) -> Linked:
        linked = Linked(primary, replica)
        self._stack.callback(lambda: (linked.writer.close(), linked.reader.close()))
        return linked


class Proxy:
    """Passes on one connection at a time.

    Attributes:
        cuts: each number ends a connection after that many more bytes of the server.
        is_open: otherwise new connections are closed at once.
    """

    def __init__(self, server: Server) -> None:
        self._address = server.address.host, server.address.port
        self._listener = socket.create_server(("127.0.0.1", 0))
        self.port: int = self._listener.getsockname()[1]
        self.cuts: list[int] = []
        self.is_open = True
        threading.Thread(target=self._run, daemon=True).start()

    def close(self) -> None:
        self._listener.shutdown(socket.SHUT_RDWR)
        self._listener.close()

    def _run(self) -> None:
        with suppress(OSError):
            while True:
                with self._listener.accept()[0] as near, suppress(OSError):
                    if self.is_open:
                        with socket.create_connection(self._address) as far:
                            self._pass(near, far)

    def _pass(self, near: socket.socket, far: socket.socket) -> None:
        while True:
            source = select.select([near, far], [], [])[0][0]
            if not (data := source.recv(1 << 16)):
                return
            if source is far and self.cuts:
                if len(data) > self.cuts[0]:
                    near.sendall(data[: self.cuts.pop(0)])
                    return
                self.cuts[0] -= len(data)
            (near if source is far else far).sendall(data)


def restart(linked: Linked) -> None:
    """Kills the replica, and starts it with `replicaof`."""
    replica = linked.replica
    replica.kill()
    linked.reader.close()
    if "--replicaof" not in replica.command:
        replica.command += ["--replicaof", "127.0.0.1", str(linked.master.address.port)]
    replica.spawn()
    wait_until(lambda: _is_listening(replica), WITHIN_S, "the start")
    linked.reader = RawClient(replica.address, timeout_s=WITHIN_S)


def _is_listening(server: Server) -> bool:
    with socket.socket() as probe:
        return not probe.connect_ex((server.address.host, server.address.port))


def wait_for(client: RawClient, field: str, text: str, section: str = "replication") -> None:
    wait_until(lambda: text in information(client, section).get(field, ""), WITHIN_S, field)
