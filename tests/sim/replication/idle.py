"""What the replication core of one idle node costs among 500 nodes with 8,192 partitions.

    python -m tests.sim.replication.idle

The node and its peers have real cores, without sockets. The peers have only the groups that they
share with it, and the other nodes are not simulated.
"""

import time
from collections import Counter
from random import Random

import attrs
from msgspec.structs import replace

from cluster.replication.messages import decode_messages, encode_messages
from cluster.replication.options import ReplicationOptions
from cluster.replication.replicator import Replicator
from tests.sim.replication.disk import Disk, MemoryStore
from tests.sim.replication.maps import Maps

NODE = "0"


@attrs.frozen
class IdleCost:
    groups: int
    peers: int
    messages_per_s: float
    """To the peer that gets the most."""
    ticks_per_s: float
    cpu_percent: float


class _Cluster:
    def __init__(self, nodes: int, partitions: int) -> None:
        random = self._random = Random(1)
        names = [str(number) for number in range(nodes)]
        whole = Maps({n: random.sample(names, 3) for n in range(partitions)}, slots_each=2).newest
        shared = {number: p for number, p in whole.partitions.items() if NODE in p.voters}
        self.now = self.cpu_s = 0.0
        self.ticks = 0
        self.sent: Counter[str] = Counter()
        self.cores: dict[str, Replicator] = {}
        for name in sorted({name for partition in shared.values() for name in partition.voters}):
            store, options = MemoryStore(Disk()), ReplicationOptions()
            core = self.cores[name] = Replicator(
                name, options, store, {}, boot="1", random=random, now=0
            )
            core.place(whole if name == NODE else replace(whole, partitions=shared), 0)
            for peer in sorted(core.peers):
                core.connect(peer, 0)
        self._due = {name: random.random() / 4 for name in self.cores}
        self._inboxes: dict[str, list[tuple[str, bytes]]] = {name: [] for name in self.cores}

    def run(self, seconds: float) -> None:
        end = self.now + seconds
        while self.now < end:
            name = min(self._due, key=self._due.__getitem__)
            self.now = max(self.now, self._due[name]) + 1e-6
            self._tick(name, self.cores[name])

    def scatter(self) -> None:
        """Let the nodes send at different times, as if they had not started together."""
        for name, core in self.cores.items():
            for link in core.state.links.values():
                link.sent_at = self.now + self._random.uniform(-0.3, 0.1)
            self._due[name] = core.deadline

    def _tick(self, name: str, core: Replicator) -> None:
        inbox, self._inboxes[name] = self._inboxes[name], []
        core.state.store.finish_sync()
        started = time.thread_time()
        for peer, data in inbox:
            core.receive(core.state.links[peer], decode_messages(data), self.now)
        result = core.finish(self.now)
        if result.save is not None:
            core.saved(result.save.number)
        outgoing = {link.peer: encode_messages(messages) for link, messages in result.messages}
        self._due[name] = core.deadline
        if name == NODE:
            self.cpu_s += time.thread_time() - started
            self.ticks += 1
            self.sent.update(outgoing.keys())
        for peer, data in outgoing.items():
            self._inboxes[peer].append((name, data))
            self._due[peer] = min(self._due[peer], self.now + self._random.uniform(1e-4, 1e-3))


def measure(nodes: int = 500, partitions: int = 8192, seconds: float = 20) -> IdleCost:
    cluster = _Cluster(nodes, partitions)
    cluster.run(8)
    core = cluster.cores[NODE]
    assert all(group.follows or len(group.in_sync) == 2 for group in core.groups.values())
    cluster.scatter()
    cluster.run(2)
    cluster.cpu_s, cluster.ticks, cluster.sent = 0.0, 0, Counter()
    cluster.run(seconds)
    return IdleCost(
        groups=len(core.groups),
        peers=len(core.peers),
        messages_per_s=max(cluster.sent.values()) / seconds,
        ticks_per_s=cluster.ticks / seconds,
        cpu_percent=100 * cluster.cpu_s / seconds,
    )


if __name__ == "__main__":
    print(measure())
