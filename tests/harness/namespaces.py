"""Network namespaces on a bridge, for tests with real network partitions.

Each host is a namespace with a link to a hub, which has two bridges. A partition moves some links
to the second bridge. Nothing outside the namespaces is changed, and they are removed at the end.
"""

import os
import shutil
import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import cache

from attrs import frozen

NETWORK = "198.18.77"
_ANSWER_S = 10


@cache
def why_not() -> str:
    """Why namespaces can't be made here; empty if they can."""
    if shutil.which("ip") is None:
        return "the program ip (package iproute2) is not installed"
    probe = f"meridian-probe-{os.getpid()}"
    made = _ip("netns", "add", probe)
    if made.returncode:
        return f"network namespaces can't be made: {made.stderr.strip()}"
    try:
        bridge = _ip("-n", probe, "link", "add", "probe", "type", "bridge")
        return f"bridges can't be made: {bridge.stderr.strip()}" if bridge.returncode else ""
    finally:
        _ip("netns", "del", probe)


@frozen
class Host:
    """One network namespace with its IP address."""

    number: int
    namespace: str
    address: str

    @property
    def command(self) -> tuple[str, ...]:
        """The command prefix that runs a program in this namespace."""
        return ("ip", "netns", "exec", self.namespace)


class Hub:
    """The namespace with the bridges."""

    def __init__(self, namespace: str, hosts: Sequence[Host]) -> None:
        self._namespace = namespace
        self.hosts = hosts

    def divide(self, side: Sequence[Host]) -> None:
        """Partitions the network, with these hosts on one side and all others on the other."""
        for host in side:
            self._plug(host, "second")

    def heal(self) -> None:
        """Ends the partition."""
        for host in self.hosts:
            self._plug(host, "first")

    @contextmanager
    def delayed(self, delay_s: float) -> Iterator[None]:
        """Joins the sides of `divide` by a link that has this delay in each direction."""
        line = (sys.executable, "-m", "tests.harness.delay_line", str(delay_s))
        command = ("ip", "netns", "exec", self._namespace, *line)
        with subprocess.Popen(command, stdout=subprocess.PIPE) as process:
            try:
                assert process.stdout is not None and process.stdout.readline() == b"ready\n"
                yield
            finally:
                process.kill()

    def _plug(self, host: Host, bridge: str) -> None:
        _must("-n", self._namespace, "link", "set", f"port{host.number}", "master", bridge)


def add_default_route(host: Host) -> None:
    """Give a host a second network, without other hosts, to which its default route leads."""
    _must("-n", host.namespace, "link", "add", "other", "type", "bridge")
    _must("-n", host.namespace, "addr", "add", f"198.19.{host.number}.1/24", "dev", "other")
    _must("-n", host.namespace, "link", "set", "other", "up")
    _must("-n", host.namespace, "route", "add", "default", "dev", "other")


@contextmanager
def hosts_on_a_hub(count: int) -> Iterator[Hub]:
    """Creates connected hosts."""
    prefix = f"meridian-{os.getpid()}"
    namespace = f"{prefix}-hub"
    hosts = [
        Host(number, f"{prefix}-{number}", f"{NETWORK}.{number}") for number in range(1, count + 1)
    ]
    made: list[str] = []
    try:
        for name in (namespace, *(host.namespace for host in hosts)):
            _must("netns", "add", name)
            made.append(name)
        for bridge in ("first", "second"):
            _must("-n", namespace, "link", "add", bridge, "type", "bridge")
            _must("-n", namespace, "link", "set", bridge, "up")
        for host in hosts:
            _cable(namespace, host)
        yield Hub(namespace, hosts)
    finally:
        for name in made:
            _ip("netns", "del", name)


def _cable(hub: str, host: Host) -> None:
    port = f"port{host.number}"
    _must(
        "-n", hub, "link", "add", port, "type", "veth",
        "peer", "name", "eth0", "netns", host.namespace,
    )  # fmt: skip
    _must("-n", hub, "link", "set", port, "master", "first")
    _must("-n", hub, "link", "set", port, "up")
    _must("-n", host.namespace, "addr", "add", f"{host.address}/24", "dev", "eth0")
    _must("-n", host.namespace, "link", "set", "eth0", "up")
    _must("-n", host.namespace, "link", "set", "lo", "up")


def _must(*words: str) -> None:
    done = _ip(*words)
    assert done.returncode == 0, (words, done.stderr)


def _ip(*words: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        ["ip", *words], capture_output=True, text=True, timeout=_ANSWER_S, check=False
    )
