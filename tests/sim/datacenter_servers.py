"""Whole servers in two datacenters: `python -m tests.sim.datacenter_servers --seeds 20`.

A history of server_simulation.py runs with delays and cuts between the datacenters, and with
switchovers. Then the home is lost while clients write. Writes that WAIT has confirmed must survive
the failover, and the history goes on in the other datacenter.
"""

import argparse
import logging
from collections import Counter
from collections.abc import Callable
from itertools import count, product
from random import Random

import trio
from msgspec.structs import replace

from cluster.identity import NodeId
from cluster.metadata.commands import AcceptLoss, SetHome
from cluster.metadata.values import COPIES_PREFIX, ClusterMap
from cluster.overview import Overview
from cluster.reports import NodeReport
from meridian_resp.config.choices import AppendFsync
from meridian_resp.routing.slot_data import SlotData
from tests.harness.fake_cluster import node_id
from tests.harness.histories import ask
from tests.harness.joined_servers import JoinedServers, joined
from tests.sim.replication.datacenters import DatacenterMaps
from tests.sim.seeds import run_in_virtual_time
from tests.sim.server_simulation import Fault, World

NUMBERS = {"dc1": (1, 2, 3), "dc2": (4, 5, 6, 7)}


def with_copies(first: ClusterMap) -> ClusterMap:
    """Puts the servers from 4 on into dc2, and a copy of each partition on servers 4 to 6."""
    remote = [node_id(number) for number in (4, 5, 6, 4, 5)]
    return replace(
        first,
        epoch=first.epoch + 1,
        members={
            node: replace(member, datacenter="dc1" if node < node_id(4) else "dc2")
            for node, member in first.members.items()
        },
        partitions={
            n: replace(p, placements=(*p.placements, ("dc2", tuple(remote[n - 1 : n + 2]))))
            for n, p in first.partitions.items()
        },
        settings={COPIES_PREFIX + "dc2": "3"},
    )


def reports_of(servers: JoinedServers) -> dict[NodeId, NodeReport]:
    return {
        node_id(number): SlotData(
            server.node.context.keyspace, server.engine, lambda s=server: s.serving.replicas, int
        ).report()
        for number, server in servers.running.items()
    }


class DatacenterWorld(World):
    def __init__(
        self, servers: JoinedServers, random: Random, trace: Callable[[str], None] | None
    ) -> None:
        super().__init__(servers, random, trace)
        self.maps = DatacenterMaps(with_copies(self.maps.newest))

    async def run_all(self, *, is_planned: bool) -> None:
        async with trio.open_nursery() as background:
            background.start_soon(self._do_duties)
            background.start_soon(self._delay)
            await self.run(is_planned=is_planned)
            background.start_soon(self._spread_maps)
            await self._fail_over()
            background.cancel_scope.cancel()

    def choose_faults(self, *, is_planned: bool) -> list[Fault]:
        faults = [*super().choose_faults(is_planned=is_planned), self.switch_over]
        return faults if is_planned else [*faults, self.cut_off]

    async def _do_duties(self) -> None:
        while True:
            await trio.sleep(0.25)
            self.maps.do_duties(reports_of(self.servers))

    async def _delay(self) -> None:
        """Lets messages between the datacenters take up to 40 ms longer."""
        while True:
            pairs = self._crossing() - self.servers.held
            self.servers.delayed = pairs
            await trio.sleep(0.04)
            self.servers.delayed = set()
            self.servers.wakeup.ring()
            await trio.sleep(0.021)

    def _crossing(self) -> set[tuple[int, int]]:
        pairs = set(product(*NUMBERS.values()))
        return pairs | {(b, a) for a, b in pairs}

    def _troubles(self, *, with_leaders: bool) -> list[str]:
        current = self.maps.newest
        behind = Overview(current, current.members, reports_of(self.servers)).degraded()
        moves = ["remote copies move"] * current.has_moves
        return super()._troubles(with_leaders=with_leaders) + behind + moves

    async def move(self, number: int) -> None:
        name = self.maps.newest.members[node_id(number)].datacenter
        self.maps.move(self._choose_partition(), self.random.sample(self.maps.nodes_in(name), 3))

    async def switch_over(self, number: int) -> None:
        self.maps.apply(SetHome("dc2" if self.maps.newest.home_datacenter == "dc1" else "dc1"))

    async def cut_off(self, number: int) -> None:
        await self._hold(self._crossing())

    async def _fail_over(self) -> None:
        lost = NUMBERS[self.maps.newest.home_datacenter]
        self.numbers = tuple(number for number in self.numbers if number not in lost)
        confirmed: list[str] = []
        async with trio.open_nursery() as nursery:
            for number in self.servers.running:
                nursery.start_soon(self._write, number, confirmed)
            await trio.sleep(self.random.uniform(2, 3))
            self.servers.held |= self._crossing()
            await self._wait()
            for number in lost:
                self.servers.kill(number)
            self.trace(f"accept the loss of {lost}")
            assert self.maps.apply(AcceptLoss(tuple(map(node_id, lost)), self.maps.newest.epoch))
            await self._settle(with_leaders=True)
            nursery.cancel_scope.cancel()
        client = self.servers.connect(self.numbers[0])
        found = await ask(client, *[("GET", key) for key in confirmed])
        assert found == confirmed, f"confirmed writes are lost: {set(confirmed) - set(found)}"
        self.counts["confirmed"] += len(confirmed)
        stop = trio.Event()
        async with trio.open_nursery() as nursery:
            for number in self.numbers:
                nursery.start_soon(self._run_client, number, stop)
            await trio.sleep(1)
            stop.set()
        await self._check_replicas()
        await self._check_storage()
        self.history.check()

    async def _write(self, number: int, confirmed: list[str]) -> None:
        client = self.servers.connect(number)
        for key in map(f"{number}:{{}}".format, count()):
            if await ask(client, ("SET", key, key), ("WAIT", 3, 2000)) != ["OK", 3]:
                return
            confirmed.append(key)


def run_seed(seed: int, trace: Callable[[str], None] | None = None) -> Counter[str]:
    """Runs one history, and returns what has happened in it."""
    random = Random(seed)

    async def run() -> Counter[str]:
        async with joined(
            7,
            appendfsync=random.choice(list(AppendFsync)),
            replication_backlog_mb=random.choice((0, 1024)),
        ) as servers:
            world = DatacenterWorld(servers, random, trace)
            await world.run_all(is_planned=seed % 3 == 0)
        return world.counts

    replay = f"python -m tests.sim.datacenter_servers --first {seed} --trace"
    return run_in_virtual_time(run, seed, replay)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--seeds", type=int, default=1, help="number of histories")
    parser.add_argument("--trace", action="store_true", help="print the faults and the logs")
    options = parser.parse_args()
    if not options.trace:
        logging.disable(logging.ERROR)
    for seed in range(options.first, options.first + options.seeds):
        print(seed, dict(run_seed(seed, print if options.trace else None)), flush=True)


if __name__ == "__main__":
    main()
