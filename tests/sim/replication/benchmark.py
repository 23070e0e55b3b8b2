"""CPU of the replication core for SETs through all three replicas, without sockets and disk.

    python -m tests.sim.replication.benchmark

One node leads all partitions. Each SET writes one key of a random partition; a tick has as many as
arrive together. The storage engine is a dict, the messages are encoded and decoded.
"""

import argparse
import sys
import time
from collections.abc import Sequence
from random import Random

from cluster.replication.link import Link
from cluster.replication.messages import decode_messages, encode_messages
from cluster.replication.options import ReplicationOptions
from cluster.replication.replicator import Replicator, TickResult
from cluster.replication.sender import Write
from tests.sim.replication.disk import Disk, MemoryStore
from tests.sim.replication.maps import Maps

NAMES = ("A", "B", "C")
GROUPS = range(1, 129)


class Cluster:
    """Three cores that are connected without delay."""

    def __init__(self) -> None:
        self.now = 0.0
        self.cores: dict[str, Replicator] = {}
        self.stores: dict[str, MemoryStore] = {}
        self.links: dict[str, dict[str, Link]] = {name: {} for name in NAMES}
        for name in NAMES:
            store = self.stores[name] = MemoryStore(Disk())
            options = ReplicationOptions()
            core = Replicator(name, options, store, {}, boot="1", random=Random(name), now=0.0)
            core.place(Maps(dict.fromkeys(GROUPS, NAMES)).newest, 0.0)
            self.cores[name] = core
        for name in NAMES:
            for peer in NAMES:
                if peer != name:
                    self.links[name][peer] = self.cores[name].connect(peer, 0.0)

    def tick(self, name: str, writes: Sequence[Write] = ()) -> TickResult:
        """End a tick; the peers read its messages at once."""
        store, core = self.stores[name], self.cores[name]
        store.finish_sync()
        result = core.finish(self.now, writes)
        if result.save is not None:
            core.saved(result.save.number)
        for link, messages in result.messages:
            peer = link.peer
            received = decode_messages(encode_messages(messages))
            self.cores[peer].receive(self.links[peer][name], received, self.now)
        return result

    def elect(self) -> None:
        """Run until A leads all partitions."""
        while not all(group.is_serving for group in self.cores["A"].groups.values()):
            self.now += 0.01
            for name in NAMES:
                self.tick(name)


def measure(sets_per_tick: int, rounds: int = 20, ticks: int = 100) -> float:
    """Return the microseconds of CPU per SET in the best round: other processes disturb."""
    cluster = Cluster()
    cluster.elect()
    random = Random(1)
    groups = list(cluster.cores["A"].groups.values())
    core = cluster.cores["A"]
    released = 0
    best = float("inf")
    for number in range(rounds * ticks):
        if number % ticks == 0:
            started = time.process_time()
        cluster.now += 0.0005
        writes = []
        for group in random.sample(groups, sets_per_tick):
            writes.append(Write(group, number + 1, [(b"\0\0key:%012d" % number, b"x" * 64)]))
            core.wait(number, [(group, 2)])
        released += len(cluster.tick("A", writes).released)
        cluster.tick("B")
        cluster.tick("C")
        if number % ticks == ticks - 1:
            best = min(best, time.process_time() - started)
    assert released >= (rounds * ticks - 3) * sets_per_tick, released
    return best / ticks / sets_per_tick * 1e6


def main(arguments: Sequence[str] | None = None) -> int:
    """Print a table."""
    argparse.ArgumentParser(description=__doc__).parse_args(arguments)
    print("SETs per tick   us of CPU per SET, all three nodes")
    for count in (1, 4, 16, 64):
        print(f"{count:13}   {measure(count):.1f}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
