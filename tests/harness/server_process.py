"""A server as a process of its own, started as a user starts it."""

import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path

from compat_tests.ports import free_port
from tests.harness.simulated_server import line

#: A server that does not answer within this many seconds fails the test.
PATIENCE_S = 20


class Wire:
    """A blocking connection that sends commands and reads bytes."""

    def __init__(self, address: tuple[str, int] | str) -> None:
        family = socket.AF_UNIX if isinstance(address, str) else socket.AF_INET
        self.socket = socket.socket(family)
        self.socket.settimeout(PATIENCE_S)
        try:
            self.socket.connect(address)
        except OSError:
            self.socket.close()
            raise

    def __enter__(self) -> Wire:
        return self

    def __exit__(self, *exception: object) -> None:
        self.socket.close()

    def send(self, *commands: str | bytes) -> None:
        """Send commands as one chunk."""
        self.socket.sendall(b"".join([line(command) for command in commands]))

    def read(self, size: int) -> bytes:
        """Exactly so many bytes, fewer only if the server closes."""
        received = bytearray()
        while len(received) < size:
            part = self.socket.recv(size - len(received))
            if not part:
                break
            received += part
        return bytes(received)

    def ask(self, command: str | bytes) -> bytes:
        """Sends a command and returns its reply; see `reply`."""
        self.send(command)
        return self.reply()

    def reply(self) -> bytes:
        """The next reply: its line without the end, or a bulk string's content."""
        head = bytearray()
        while not head.endswith(b"\r\n"):
            part = self.read(1)
            if not part:
                raise ConnectionResetError("closed in the middle of a reply")
            head += part
        text = bytes(head[:-2])
        if text[:1] == b"$" and text != b"$-1":
            return self.read(int(text[1:]) + 2)[:-2]
        return text


class ServerProcess:
    """A running `python -m meridian_resp`."""

    def __init__(self, process: subprocess.Popen[str], port: int) -> None:
        self.process = process
        self.port = port
        self.log: list[str] = []

    def connect(self) -> Wire:
        return Wire(("127.0.0.1", self.port))

    def wait_ready(self) -> None:
        """Read its log until it says that it is ready."""
        assert self.process.stdout is not None
        for text in self.process.stdout:
            self.log.append(text)
            if "Ready. Connect with" in text:
                return
        raise AssertionError("it ended: " + "".join(self.log))

    def wait_end(self) -> int:
        """Reads the log until the process ends; returns the exit code. A timeout kills it."""
        try:
            rest, _ = self.process.communicate(timeout=PATIENCE_S)
        except subprocess.TimeoutExpired:
            # Left running, it would fail whichever test runs when its object is collected.
            self.process.kill()
            self.process.wait()
            if self.process.stdout is not None:
                self.process.stdout.close()
            raise
        self.log.append(rest)
        return self.process.returncode

    def stop(self, number: signal.Signals = signal.SIGTERM) -> int:
        """Sends a signal and waits for the process to end; returns the exit code."""
        self.process.send_signal(number)
        return self.wait_end()


def launch(
    directory: Path, *options: str, port: int = 0, environment: Mapping[str, str] | None = None
) -> ServerProcess:
    """Starts a server without waiting for it. The first option may be a configuration file."""
    port = port or free_port()
    first = [option for option in options[:1] if not option.startswith("-")]
    process = subprocess.Popen(
        [
            sys.executable, "-m", "meridian_resp", *first, "--port", str(port),
            "--http-port", "0", "--dir", str(directory), *options[len(first) :],
        ],
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        env={**os.environ, **(environment or {})},
    )  # fmt: skip
    return ServerProcess(process, port)


@contextmanager
def running(directory: Path, *options: str, port: int = 0) -> Iterator[ServerProcess]:
    """A server that answers; killed at the end if it still runs."""
    server = launch(directory, *options, port=port)
    try:
        server.wait_ready()
        yield server
    finally:
        if server.process.poll() is None:
            server.process.kill()
        server.process.communicate()


def is_alive(process: int) -> bool:
    """A zombie keeps its files until its other threads have ended."""
    try:
        status = Path(f"/proc/{process}/status").read_text()
    except OSError:
        return False
    return "State:\tZ" not in status or "Threads:\t1\n" not in status
