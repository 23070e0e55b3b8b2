"""The requests that are sent to a server.

Keys and values are the same as those of redis-benchmark (`key:` and twelve digits; one repeated
letter), so both load generators can run on the same data.
"""

import itertools
import random
import time
from collections.abc import Iterable, Iterator

import attrs

from tools.connection import encode_request

TESTS = ("set", "get")
#: Number of different commands that are prepared before a run and then sent repeatedly.
COMMANDS_PREPARED = 1 << 16


@attrs.frozen(kw_only=True)
class Workload:
    """One run against one server.

    Attributes:
        test: `set` or `get`.
        pipeline: commands per packet. The next packet is sent after all replies.
        requests: total number of commands.
        keyspace: number of keys, which are chosen uniformly.
    """

    test: str
    pipeline: int
    clients: int
    requests: int
    value_bytes: int
    keyspace: int


@attrs.frozen
class Packet:
    """Bytes that are sent at once, and the number of commands in them."""

    data: bytes
    commands: int


def key(number: int) -> bytes:
    return b"key:%012d" % number


def command(test: str, number: int, value: bytes) -> bytes:
    if test == "set":
        return encode_request("SET", key(number), value)
    return encode_request("GET", key(number))


def packets(workload: Workload, seed: int) -> Iterator[Packet]:
    """Yields the packets of a run, with `pipeline` commands each on random keys.

    At most 65,536 commands are prepared, before the first packet, and then sent repeatedly.
    """
    rng = random.Random(seed)
    value = b"x" * workload.value_bytes
    count = max(1, min(workload.requests, COMMANDS_PREPARED) // workload.pipeline)
    prepared = [
        Packet(
            b"".join(
                command(workload.test, rng.randrange(workload.keyspace), value)
                for _ in range(workload.pipeline)
            ),
            workload.pipeline,
        )
        for _ in range(count)
    ]
    return itertools.islice(itertools.cycle(prepared), -(-workload.requests // workload.pipeline))


def filling(first: int, end: int, value_bytes: int, per_packet: int = 500) -> Iterator[Packet]:
    """Yields packets that set every key from `first` up to, but not including, `end` once."""
    value = b"x" * value_bytes
    return pipelined((command("set", number, value) for number in range(first, end)), per_packet)


def pipelined(requests: Iterable[bytes], per_packet: int) -> Iterator[Packet]:
    """Groups requests into packets. The last one may be shorter."""
    remaining = iter(requests)
    while group := list(itertools.islice(remaining, per_packet)):
        yield Packet(b"".join(group), len(group))


def during(seconds: float, source: Iterator[Packet]) -> Iterator[Packet]:
    """Yields packets, at least one, until this time has passed since the first."""
    deadline = time.monotonic() + seconds
    for packet in source:
        yield packet
        if time.monotonic() >= deadline:
            return
