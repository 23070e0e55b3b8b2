"""Noisy clients, each in its own process: `python -m tools.bench.disturbances`.

They run next to the clients whose latency is measured (mixed.py), on the same core but with the
lowest priority, so that they load the server and not the measuring client. Each runs until SIGTERM
or until it has finished its work, and then prints the number of its operations. It prints a
space after the first one, to show that it has started.
"""

import itertools
import json
import os
import signal
import socket
import sys
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from types import FrameType

from tools.bench import workload
from tools.bench.client import LoadClient
from tools.bench.workload import Packet
from tools.connection import Address, Connection, ConnectionLost, encode_request, open_socket

ANSWER_SECONDS_MAX = 120.0
LOWEST_PRIORITY = 19
PIPELINE_COMMANDS = 10_000
BIG_VALUE_BYTES = 1_000_000
SLOW_VALUE_BYTES = 100_000
SLOW_REQUESTS = 2000
SLOW_READ_BYTES = 1024
SLOW_READ_SECONDS = 0.01
RECEIVE_BYTES = 1 << 20

Count = Callable[[int], None]


def slow_reader(address: Address, count: Count) -> None:
    """Requests 200 MB at once and reads a kilobyte a hundred times per second."""
    with Connection(address) as connection:
        connection.call("SET", "slow-reader", b"s" * SLOW_VALUE_BYTES)
    with open_socket(address, ANSWER_SECONDS_MAX) as channel:
        channel.sendall(encode_request("GET", "slow-reader") * SLOW_REQUESTS)
        while True:
            receive(channel, SLOW_READ_BYTES)
            count(1)
            time.sleep(SLOW_READ_SECONDS)


def pipeliner(address: Address, count: Count) -> None:
    """Repeatedly sends 10,000 commands at once, half SET, half GET, and reads the replies."""
    value = b"p" * 64
    data = b"".join(
        workload.command("set" if number % 2 else "get", number, value)
        for number in range(PIPELINE_COMMANDS)
    )
    run(address, itertools.repeat(Packet(data, PIPELINE_COMMANDS)), count)


def big_values(address: Address, count: Count) -> None:
    """Alternately writes and reads a value of a megabyte."""
    write = Packet(encode_request("SET", "big-value", b"b" * BIG_VALUE_BYTES), 1)
    read = Packet(encode_request("GET", "big-value"), 1)
    run(address, itertools.cycle([write, read]), count)


def all_keys(address: Address, count: Count) -> None:
    """Repeatedly requests all keys. The PING after KEYS marks the end of the long reply."""
    with open_socket(address, ANSWER_SECONDS_MAX) as channel:
        while True:
            channel.sendall(encode_request("KEYS", "*") + encode_request("PING"))
            tail = b""
            while not tail.endswith(b"+PONG\r\n"):
                tail = tail[-16:] + receive(channel, RECEIVE_BYTES)
            count(1)


def receive(channel: socket.socket, size: int) -> bytes:
    """Returns received bytes. Raises an error if the server has closed the connection."""
    data = channel.recv(size)
    if not data:
        raise ConnectionLost("the server closed the connection")
    return data


def filler(address: Address, count: Count, first: int, end: int) -> None:
    """Sets the keys from `first` up to, but not including, `end`, in packets of 500."""
    run(address, workload.filling(first, end, 64), count)


def run(address: Address, packets: Iterable[Packet], count: Count) -> None:
    client = LoadClient(address, 1)
    try:
        client.run(counted(packets, count))
    finally:
        client.close()


def counted(packets: Iterable[Packet], count: Count) -> Iterator[Packet]:
    """Yields the packets, and counts each one when it has been answered."""
    for packet in packets:
        yield packet
        count(packet.commands)


DISTURBANCES: dict[str, Callable[..., None]] = {
    "slow-reader": slow_reader,
    "pipeliner": pipeliner,
    "big-values": big_values,
    "all-keys": all_keys,
    "filler": filler,
}


def main(arguments: Sequence[str]) -> int:
    """Runs one noisy client. The arguments are its name, host, port and further numbers."""
    name, host, port, *numbers = arguments
    os.nice(LOWEST_PRIORITY)
    operations = 0

    def count(number: int) -> None:
        nonlocal operations
        is_first, operations = not operations, operations + number
        if is_first:
            print(end=" ", flush=True)

    signal.signal(signal.SIGTERM, end)
    try:
        DISTURBANCES[name](Address(host=host, port=int(port)), count, *map(int, numbers))
    except KeyboardInterrupt:
        pass
    print(json.dumps({"operations": operations}))
    return 0


def end(number: int, frame: FrameType | None) -> None:
    """Handles SIGTERM, the normal end of most noisy clients."""
    raise KeyboardInterrupt


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
