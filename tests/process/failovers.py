"""Kills, pauses and restarts each node of a cluster in turn: `make failovers SECONDS=300`.

Clients on all nodes work at QUORUM and LINEARIZABLE, and their history must be linearizable.
Requests that were not sent to the failed node must succeed, and so must all requests to other
nodes during a graceful restart.
"""

import argparse
import contextlib
import itertools
import signal
import statistics
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from random import Random
from typing import Any

import hiredis
import trio

from tests.harness.cluster_processes import (
    ClusterProcess,
    cluster_of,
    form,
    wait_healthy,
    wait_until,
)
from tests.harness.histories import CLOSED, Error, History

#: Each of them returns how long the keys of the victim had no leader, as another node saw it.
Fault = Callable[[ClusterProcess, ClusterProcess], float | None]


def kill(victim: ClusterProcess, other: ClusterProcess) -> float:
    command = "MSET " + " ".join(f"{key} 1" for key in victim.led_keys())
    started = time.monotonic()
    victim.kill()
    reply, took_s = other.ask(command), time.monotonic() - started
    assert reply == b"+OK", reply
    victim.start()
    return took_s


def pause(victim: ClusterProcess, other: ClusterProcess) -> float:
    assert victim.server is not None
    command = "EXISTS " + " ".join(victim.led_keys())
    started = time.monotonic()
    victim.server.process.send_signal(signal.SIGSTOP)
    reply, took_s = other.ask(command), time.monotonic() - started
    assert reply.startswith(b":"), reply
    time.sleep(1)  # the new leaders take writes of which the victim knows nothing
    victim.server.process.send_signal(signal.SIGCONT)
    return took_s


def restart(victim: ClusterProcess, other: ClusterProcess) -> None:
    victim.stop()
    victim.start()


class _Connection:
    """Implements `histories.Connection`."""

    def __init__(self, stream: trio.SocketStream) -> None:
        self._stream = stream
        self._reader = hiredis.Reader(encoding="utf-8", replyError=Error, notEnoughData=...)

    async def write(self, data: bytes) -> None:
        with contextlib.suppress(trio.BrokenResourceError):
            await self._stream.send_all(data)

    async def read(self) -> Any:
        while (reply := self._reader.gets()) is ...:
            try:
                data = await self._stream.receive_some()
            except trio.BrokenResourceError:
                return CLOSED
            if not data:
                return CLOSED
            self._reader.feed(data)
        return reply


async def run_faults(
    nodes: Sequence[ClusterProcess], faults: Iterable[Fault], pause_s: float, seed: int = 0
) -> tuple[Counter[str], dict[str, list[float]]]:
    """Applies each fault to the next node; returns the counts of the history and the takeovers.

    `pause_s` is the average time between two pipelines of a client.
    """
    history, stop = History(Random(seed), objects=12), trio.Event()
    takeovers: dict[str, list[float]] = {}

    async def run_client(node: ClusterProcess, level: str) -> None:
        while not stop.is_set():
            with contextlib.suppress(OSError):
                async with await trio.open_unix_socket(node.socket_path) as stream:
                    await history.run_client(_Connection(stream), level, pause_s, stop)
            await trio.sleep(0.1)

    async with trio.open_nursery() as nursery:
        for node, level in itertools.product(nodes, ("QUORUM", "LINEARIZABLE")):
            nursery.start_soon(run_client, node, level)
        pairs = itertools.pairwise(itertools.cycle(nodes))
        for fault, (victim, other) in zip(faults, pairs, strict=False):
            await trio.sleep(1)
            if fault is not restart:
                await trio.to_thread.run_sync(wait_until, victim.led_keys, 30, "the node leads")
            before = history.errors.copy()
            took_s = await trio.to_thread.run_sync(fault, victim, other)
            await trio.to_thread.run_sync(wait_healthy, nodes)
            if took_s is None:
                errors = [e for e in history.errors - before if not e.is_of_stopped_node]
                assert not errors, f"a graceful restart has caused errors: {errors}"
            else:
                takeovers.setdefault(fault.__name__, []).append(took_s)
        stop.set()
    async with await trio.open_unix_socket(nodes[0].socket_path) as stream:
        await history.read_all(_Connection(stream))
    return history.check(), takeovers


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    by_name = {fault.__name__: fault for fault in (kill, pause, restart)}
    parser.add_argument("--seconds", type=float, default=300)
    parser.add_argument("--nodes", type=int, default=5)
    parser.add_argument("--faults", nargs="+", choices=by_name, default=list(by_name))
    parser.add_argument("--pause-ms", type=float, default=100, help="between a client's pipelines")
    parser.add_argument("--seed", type=int, default=0, help="of the clients")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory() as root, cluster_of(Path(root), options.nodes) as nodes:
        try:
            form(nodes)
            end = time.monotonic() + options.seconds
            rounds = itertools.cycle([by_name[name] for name in options.faults for _ in nodes])
            faults = itertools.takewhile(lambda _: time.monotonic() < end, rounds)
            pause_s = options.pause_ms / 1000
            counts, takeovers = trio.run(run_faults, nodes, faults, pause_s, options.seed)
        except Exception:
            for node in nodes:
                print(f"The log of node {node.number} ends with:\n{''.join(node.log[-15:])}")
            raise
    print(f"No violation: {dict(counts)}")
    for name, times in takeovers.items():
        print(
            f"Takeover after {name}, {len(times)} times: median {statistics.median(times):.2f} s, "
            f"longest {max(times):.2f} s"
        )


if __name__ == "__main__":
    main()
