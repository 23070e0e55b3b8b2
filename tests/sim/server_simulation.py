"""Whole servers under random faults: `python -m tests.sim.server_simulation --seeds 100`.

The simulation of the replication core has a model of the server. This one runs the server itself,
in virtual time: sessions, forwarding, cached values, storage. Only the control plane is missing.

Every third history has planned changes only. Its clients must see no error.

With `--mixed`, the clients are those of mixed_clients.py, and most events are moves and splits.
The servers then evict keys in every third history, and redirect clients in another third.
The clients of caching_clients.py run beside them. `--all-faults` adds the faults of disks, links
and power to these histories.
"""

import argparse
import errno
import functools
import json
import logging
import sys
from collections import Counter
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from itertools import combinations
from random import Random
from typing import Any
from unittest.mock import patch

import pytest
import trio

from cluster.metadata.commands import ChangeLibraries, ReportVoters
from cluster.metadata.libraries import change_libraries
from cluster.metadata.rejection import CommandRejected
from cluster.slots import slot_of
from cluster.transfers import RECLAIM_AFTER_S
from meridian_resp.config.choices import AppendFsync, EvictionPolicy
from meridian_resp.server.reactor import Reactor
from storage.group_state import key_ranges, other_slots
from tests.harness.collection_model import use_small_limits
from tests.harness.failing_files import FailWhile
from tests.harness.fake_cluster import client_port, node_id
from tests.harness.histories import Error, History, ask
from tests.harness.joined_servers import Client, JoinedServers, joined
from tests.harness.mixed_clients import CACHED_BYTES, MixedClients, Mode
from tests.harness.on_disk import keep_on_disk
from tests.harness.simulated_server import request
from tests.sim.caching_clients import CachingClients
from tests.sim.collection_client import CollectionClient
from tests.sim.replication.maps import Maps
from tests.sim.replication.simulation import run_seeds
from tests.sim.seeds import run_in_virtual_time

_NUMBERS = (1, 2, 3, 4)
_FAULTS = 10
_SETTLE_S = 60
_SLICE_S = 0.01
#: More than all keys without an expiry need, so no write may be refused.
_MEMORY_BYTES = 400_000
#: Keys that never change, so each scan must find them.
_FIXED = sorted(f"fixed{number}" for number in range(40))
#: Commands that take special ways through a cluster. Their results are not checked.
_SPECIAL = [
    *map(str.split, ("MSET a 1 b 2 c 3", "MGET a b c", "DEL a b c", "SET a 1 PX 300", "WATCH a")),
    *map(str.split, ("KEYS *", "SCAN 0", "RANDOMKEY", "WAIT 1 200", "WAITAOF 1 1 200")),
    *map(str.split, ("PUBLISH news 1", "CONSISTENCY ONE MGET a b c", "CONSISTENCY ONE SCARD s")),
    *map(str.split, ("BLMOVE l {l}2 LEFT LEFT 0.3", "RPUSH l 1", "SUNIONSTORE {s}2 s", "SPOP s")),
    ["SADD", "s", *range(600)],
    ["EVAL", "return redis.call('incr', KEYS[1])", 1, "b"],
]

Fault = Callable[[int], Awaitable[None]]


class World:
    def __init__(
        self, servers: JoinedServers, random: Random, trace: Callable[[str], None] | None
    ) -> None:
        assert servers.map is not None
        self.servers, self.random, self._trace = servers, random, trace
        self.numbers = tuple(servers.running)
        self.history = History(random, objects=3)
        self.maps = Maps.starting_with(servers.map)
        self.counts: Counter[str] = Counter()
        self.levels = random.choice(
            (["QUORUM"], ["LINEARIZABLE"], ["QUORUM", "QUORUM", "LINEARIZABLE", "ALL"])
        )
        is_always = servers.options["appendfsync"] is AppendFsync.ALWAYS
        self.collections = CollectionClient(servers, random, self.levels[0])
        #: The servers that may lose power without breaking a promise.
        is_durable = is_always or self.levels == ["LINEARIZABLE"]
        self._fragile = self.numbers if is_durable else (random.choice(self.numbers),)
        #: The nodes whose disk has had I/O errors, which can damage their copies.
        self._failed_disks: set[str] = set()
        latency_s = random.choice((0.001, 0.005, 0.02))
        servers.latency = lambda: random.uniform(0, latency_s)

    def choose_faults(self, *, is_planned: bool) -> list[Fault]:
        faults = [self.hand_over, self.move, self.split, self.restart]
        if is_planned:
            self.levels = [level for level in self.levels if level != "ALL"]
        else:
            faults[-1:] = [self.kill, self.lose_power, self.isolate, self.pause, self.hold]
            faults += [self.break_link, self.fill_disk, self.fail_disk]
            faults = [*self.random.sample(faults, 4), self.move, self.split]
        return faults

    async def run(self, *, is_planned: bool) -> None:
        random, stop = self.random, trio.Event()
        faults = self.choose_faults(is_planned=is_planned)
        writes = [("SET", key, 1) for key in _FIXED]
        await ask(self.servers.connect(self.numbers[0]), ("CONSISTENCY", "LINEARIZABLE"), *writes)
        async with trio.open_nursery() as background:
            background.start_soon(self._spread_maps)
            async with trio.open_nursery() as nursery:
                for number in self.numbers * 2:
                    nursery.start_soon(self._run_client, number, stop)
                nursery.start_soon(self._run_special_clients, stop)
                nursery.start_soon(self._scan, stop)
                nursery.start_soon(self._flush_memtables, stop)
                nursery.start_soon(self.collections.run, stop)
                for fault in random.choices(faults, k=_FAULTS // (1 + is_planned)):
                    await self.inject(fault, nursery, is_planned=is_planned)
                    await self._wait()
                stop.set()
            await self._settle(with_leaders=True)
            await self._check_replicas()
            await self._check_storage()
            background.cancel_scope.cancel()
        self.counts += self.history.check()
        errors = [one for one in self.history.errors if not one.is_of_stopped_node]
        assert not (is_planned and errors), f"a planned change has caused errors: {errors}"

    async def inject(self, fault: Fault, nursery: trio.Nursery, *, is_planned: bool) -> None:
        """Starts a fault on a random server. Waits for its end only if it is planned."""
        number = self.random.choice(self.numbers)
        self.counts[fault.__name__] += 1
        self.trace(f"{fault.__name__} {number}")
        if is_planned:
            await fault(number)
        else:
            nursery.start_soon(fault, number)

    async def run_mixed(self, mode: Mode, *, has_all_faults: bool) -> None:
        random, stop = self.random, trio.Event()
        clients = MixedClients(self._connect, random, self.levels[0], elements=30, mode=mode)
        caches, stop_caches = CachingClients(self.servers, random), trio.Event()

        async def flush_all(number: int) -> None:
            await clients.flush()

        events = [self.drain, self.split, self.kill] * 3 + [flush_all, self.hand_over, self.hold]
        if has_all_faults:
            faults = [self.isolate, self.pause, self.break_link, self.fill_disk, self.fail_disk]
            events += random.sample([*faults, self.lose_power], 3) * 2 + [self.fail_log] * 4
        random.shuffle(events)
        async with trio.open_nursery() as background:
            background.start_soon(self._spread_maps)
            background.start_soon(caches.run, stop_caches)
            async with trio.open_nursery() as nursery:
                nursery.start_soon(clients.run, stop)
                nursery.start_soon(self._compare_copies, stop)
                nursery.start_soon(self._flush_memtables, stop)
                for event in events:
                    await self.inject(event, nursery, is_planned=False)
                    await trio.sleep(random.uniform(0, 2))
                stop.set()
            await self._settle(with_leaders=True)
            await self._lose_messages()
            await self._settle(with_leaders=True)
            await trio.sleep(3)
            stop_caches.set()
            await trio.sleep(3)  # keys expire, and split partitions count theirs
            await caches.check()
            await self._check_keys(mode)
            await clients.check()
            await self._check_storage()
            background.cancel_scope.cancel()
        self.counts += clients.counts + caches.counts

    @asynccontextmanager
    async def _connect(self, port: int = 0) -> AsyncIterator[Client]:
        while not self.servers.running:  # noqa: ASYNC110 # there is no event for it
            await trio.sleep(0.1)
        running = list(self.servers.running)
        named = [number for number in running if client_port(number) == port]
        client = self.servers.connect(self.random.choice(named or running))
        yield client
        client.socket.reset()

    def trace(self, text: str) -> None:
        if self._trace is not None:
            self._trace(f"{trio.current_time():.3f} {text}")

    async def _wait(self) -> None:
        await trio.sleep(self.random.uniform(0, self.random.choice((0.1, 1, 3))))

    async def _run_client(self, number: int, stop: trio.Event) -> None:
        while not stop.is_set():
            if number in self.servers.running:
                level, client = self.random.choice(self.levels), self.servers.connect(number)
                await self.history.run_client(client, level, 0.15, stop)
            await trio.sleep(0.2)

    async def _run_special_clients(self, stop: trio.Event) -> None:
        """Each command must get one reply. The client then disconnects with more under way."""
        random = self.random
        while not stop.is_set():
            await trio.sleep(0.2)
            if (number := random.choice(self.numbers)) not in self.servers.running:
                continue
            client, commands = self.servers.connect(number), random.choices(_SPECIAL, k=4)
            *replies, last = await ask(client, *commands, ("ECHO", "last"))
            assert last == "last" or isinstance(last, Error), (commands, replies, last)
            for reply in replies:
                assert reply != "last" and not str(reply).startswith("ERR"), (commands, replies)
            client.send(request(*random.choice(_SPECIAL)), f"BLPOP never{number} 0")
            await trio.sleep(random.choice((0.001, 0.1)))
            client.socket.reset()

    async def _scan(self, stop: trio.Event) -> None:
        """Scans the keys again and again, with each call on another server."""
        cursor, found = "0", []
        while not stop.is_set():
            await trio.sleep(0.2)
            if (number := self.random.choice(self.numbers)) in self.servers.running:
                (reply,) = await ask(self.servers.connect(number), ("SCAN", cursor, "MATCH", "f*"))
                if not isinstance(reply, Error):
                    cursor, found = reply[0], found + reply[1]
                    if cursor == "0":
                        assert sorted(found) == _FIXED, f"a scan has found {found}"
                        found = []

    async def _compare_copies(self, stop: trio.Event) -> None:
        """Each comparison must end. Only a copy on a disk that has failed may be wrong."""
        while not stop.is_set():
            await trio.sleep(0.4)
            async with self._connect() as client:
                (reply,) = await ask(client, ("MERIDIAN", "REPAIR", self._choose_partition()))
            if not isinstance(reply, Error):
                found = json.loads(reply)
                wrong = set(found["wrong"]) - self._failed_disks
                assert not (wrong or found["disputed"]), f"the copies differ: {found}"
                self.counts["comparisons"] += len(found["equal"]) > 1

    async def _flush_memtables(self, stop: trio.Event) -> None:
        while not stop.is_set():
            await trio.sleep(0.3)
            if (number := self.random.choice(self.numbers)) in self.servers.running:
                self.servers.connect(number).send("SAVE")

    async def _spread_maps(self) -> None:
        """Acts as the metadata log. Each server gets a new map at another time."""
        while True:
            await trio.sleep(0.1)
            for server in self.servers.running.values():
                for asked in server.cluster.asked:
                    for report in asked.reports if isinstance(asked, ReportVoters) else ():
                        self.maps.report(report)
                server.cluster.asked.clear()
                server.cluster.on_request = self._commit_libraries
                newest = self.servers.map = self.maps.newest
                if server.cluster.map() is not newest and self.random.random() < 0.5:
                    server.cluster.set_map(newest)

    def _commit_libraries(self, asked: object) -> None:
        """Acts as the metadata log when a server changes libraries or indexes."""
        if isinstance(asked, ChangeLibraries):
            with suppress(CommandRejected):
                self.maps.change(settings=change_libraries(self.maps.newest, asked).settings)

    # --- checks ---

    async def _settle(self, *, with_leaders: bool) -> None:
        deadline = trio.current_time() + _SETTLE_S
        while troubles := self._troubles(with_leaders=with_leaders):
            assert trio.current_time() < deadline, f"the cluster does not recover: {troubles}"
            await trio.sleep(0.2)

    def _troubles(self, *, with_leaders: bool) -> list[str]:
        partitions = self.maps.newest.partitions
        found = [
            f"{n} moves" for n, p in partitions.items() if {*p.voters} != {*self.maps.wanted(p)}
        ]
        preferred = {number: self.maps.wanted(one)[0] for number, one in partitions.items()}
        for server in self.servers.running.values():
            found += ["a server is starting"] * server.cluster.is_starting
            found += server.node.replication().troubles
            if with_leaders and server.serving.routing.leaders != preferred:
                found.append(f"server {server.number} knows {server.serving.routing.leaders}")
        return found

    async def _check_replicas(self) -> None:
        """All replicas have the newest data, the keys are counted, and no request is left."""
        await self.history.read_all(self.servers.connect(self.numbers[0]))
        await trio.sleep(2)
        await ask(
            self.servers.connect(self.numbers[0]), ("DEL", "a")
        )  # DBSIZE would count it, expired or not
        size = 0
        for number, server in self.servers.running.items():
            client = self.servers.connect(number)
            await self.history.read_all(client, level="ONE")
            await self.collections.check(number)
            size += (await ask(client, ("DBSIZE",)))[0]
            serving = server.serving
            assert not (serving.forwarding.statistics().waiting or serving.execution.running)
            assert not any(session.is_busy for session in server.node.registry.all())
            for peer in (serving.connections.own, *serving.connections.by_node.values()):
                assert peer.request_bytes == peer.reply_bytes == 0
        (keys,) = await ask(client, ("KEYS", "*"))
        assert len(keys) == size, f"DBSIZE adds up to {size}, but the keys are {keys}"

    async def _check_keys(self, mode: Mode) -> None:
        """Each key is counted and listed once, and each server keeps within `maxmemory`."""
        servers, is_redirecting = self.servers, mode is Mode.REDIRECTING
        lists = [
            await servers.ask(n, "KEYS *") for n in (self.numbers if is_redirecting else (1,))
        ]
        keys = [key for listed in lists for key in listed]
        size = sum([await servers.ask(number, "DBSIZE") for number in self.numbers])
        assert size == len(keys) == len(set(keys)), "wrong number of keys"
        slots = [slot_of(key.encode()) for key in keys if key.startswith("cached")]
        for number, server in servers.running.items():
            led = sum([server.serving.replicas.by_slot[slot] is not None for slot in slots])
            bytes_max = servers.options.get("maxmemory_bytes", 0)
            assert led * CACHED_BYTES <= bytes_max, f"server {number} exceeds maxmemory"
            self.counts["evicted"] += server.node.context.keyspace.counters.deleted_keys

    async def _check_storage(self) -> None:
        """The copies have the same records, and no server keeps records that it does not need."""
        for number, partition in self.maps.newest.partitions.items():
            copies = 3 + len(self.maps.remote(partition))
            comparison = await self.servers[self.numbers[0]].node.compare_copies(number)
            assert len(comparison.equal) == copies, f"partition {number}: {comparison}"
        deadline = trio.current_time() + 3 * RECLAIM_AFTER_S
        for number, server in self.servers.running.items():
            engine = server.engine
            for keys in key_ranges(other_slots(log.slots for log in engine.groups.logs.values())):
                while any(engine.store.scan(keys.start, keys.end)):
                    assert trio.current_time() < deadline, f"server {number} keeps {keys}"
                    await trio.sleep(1)
            assert self.counts["fail_disk"] or not server.serving.replicas.transfers.repaired

    # --- planned changes ---

    def _choose_partition(self) -> int:
        return self.random.choice(list(self.maps.newest.partitions))

    async def hand_over(self, number: int) -> None:
        for partition in self.maps.newest.partitions.values():
            nodes = sorted(self.maps.wanted(partition), key=lambda node: node != node_id(number))
            self.maps.move(partition.number, nodes)

    async def move(self, number: int) -> None:
        others = [node_id(other) for other in self.numbers if other != number]
        self.maps.move(self._choose_partition(), self.random.sample(others, 3))

    async def drain(self, number: int) -> None:
        others = [node_id(other) for other in self.numbers if other != number]
        for partition in self.maps.newest.partitions:
            self.maps.move(partition, self.random.sample(others, 3))

    async def split(self, number: int) -> None:
        self.maps.split(self._choose_partition())

    async def restart(self, number: int) -> None:
        await self._settle(with_leaders=False)
        self.trace(f"stop {number}")
        await self.servers.stop(number)
        await self._wait()
        await self.servers.start(number, is_confirmed=False)

    # --- faults; each ends by itself ---

    async def kill(self, number: int, *, loses_power: bool = False) -> None:
        if number in self.servers.running:
            self.servers.kill(number, loses_power=loses_power)
            await self._wait()
            self.trace(f"start {number}")
            await self.servers.start(number, is_confirmed=False)

    async def lose_power(self, number: int) -> None:
        async with trio.open_nursery() as nursery:
            for victim in self.random.sample(self._fragile, min(number, len(self._fragile))):
                nursery.start_soon(lambda n: self.kill(n, loses_power=True), victim)

    async def isolate(self, number: int) -> None:
        await self._hold({pair for n in self.numbers for pair in ((number, n), (n, number))})

    async def hold(self, number: int) -> None:
        await self._hold({tuple(self.random.sample(self.numbers, 2)) for _ in range(number)})

    async def _hold(self, pairs: set[tuple[int, int]]) -> None:
        self.servers.held |= pairs
        await trio.sleep(self.random.choice((0.3, 1.1, 2, 6)))
        self.trace(f"release {sorted(pairs)}")
        self.servers.held -= pairs
        self.servers.wakeup.ring()

    async def pause(self, number: int) -> None:
        """Stops a server. Afterwards, it may hear of its clients before it hears of its peers."""
        if number in self.servers.running:
            await self.servers.pause(number, self.random.uniform(0.5, 3))
            if self.random.random() < 0.5:
                await self.isolate(number)

    async def break_link(self, number: int) -> None:
        for _ in range(self.random.choice((1, 5))):
            self.servers.disconnect(number, self.random.choice(self.numbers))
            await trio.sleep(0.3)

    async def _lose_messages(self) -> None:
        """Breaks links one by one. An election would empty the caches, and hide a stale value."""
        for first, second in self.random.sample(list(combinations(self.numbers, 2)), 3):
            self.servers.held |= {(first, second), (second, first)}
            await trio.sleep(0.5)
            self.servers.disconnect(first, second)
            self.servers.heal()
            await trio.sleep(0.5)

    async def fill_disk(self, number: int) -> None:
        calls = self.random.sample(("append", "write"), self.random.choice((1, 2)))
        calls += ["create", "preallocate"]
        await self._fail_calls(number, FailWhile(errno.ENOSPC, lambda call, _: call in calls))

    async def fail_log(self, number: int) -> None:
        """Makes a leader undo writes, which `fill_disk` rarely does."""
        await self._fail_calls(number, FailWhile(errno.ENOSPC, lambda call, _: call == "append"))

    async def fail_disk(self, number: int) -> None:
        self._failed_disks.add(node_id(number))
        share = self.random.choice((0.03, 0.3))
        rule = FailWhile(errno.EIO, lambda *_: self.random.random() < share)
        await self._fail_calls(number, rule)

    async def _fail_calls(self, number: int, rule: FailWhile) -> None:
        if number in self.servers.running:
            self.servers[number].files.on_call = rule
            await self._wait()
            self.trace(f"repair the disk of {number}")
            rule.active = False


def slow_down_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lets each slice take virtual time, so that other tasks run in the middle of a command."""
    tick = Reactor.tick

    def tick_and_pause(self: Reactor, events: list[tuple[int, int]]) -> None:
        tick(self, events)
        if self._long_commands.slices:
            self._turns.pressure_s = _SLICE_S

    monkeypatch.setattr(Reactor, "tick", tick_and_pause)
    monkeypatch.setattr("meridian_resp.server.reactor._PAUSE_ALL_S", _SLICE_S / 2)


def _options_of(mode: Mode, random: Random, *, has_all_faults: bool) -> dict[str, Any]:
    if mode is Mode.EVICTING:
        policy = random.choice((EvictionPolicy.VOLATILE_LRU, EvictionPolicy.VOLATILE_TTL))
        # With all faults, a history is about twice as long, and writes twice as many keys.
        bytes_max = _MEMORY_BYTES * (2 if has_all_faults else 1)
        return {"maxmemory_bytes": bytes_max, "maxmemory_policy": policy}
    return {"cluster_redirects": mode is Mode.REDIRECTING}


def run_seed(
    seed: int,
    trace: Callable[[str], None] | None = None,
    *,
    is_mixed: bool = False,
    is_on_disk: bool = False,
    has_all_faults: bool = False,
) -> Counter[str]:
    """Runs one history, and returns what has happened in it.

    Raises:
        AssertionError: a promise was broken. A note says how to replay the history.
    """
    random = Random(seed)
    mode = list(Mode)[seed % len(Mode)] if is_mixed else Mode.PLAIN

    async def run() -> Counter[str]:
        async with joined(
            len(_NUMBERS),
            appendfsync=random.choice(list(AppendFsync)),
            replication_backlog_mb=random.choice((0, 1024)),
            **_options_of(mode, random, has_all_faults=has_all_faults),
        ) as servers:
            world = World(servers, random, trace)
            if is_mixed:
                await world.run_mixed(mode, has_all_faults=has_all_faults)
            else:
                await world.run(is_planned=seed % 3 == 0)
        # With a volatile policy, OOM is right while keys without an expiry fill a node.
        refused_max = world.counts["replies"] // 20 if mode is Mode.EVICTING else 0
        assert world.counts["OOM"] <= refused_max, f"{world.counts['OOM']} replies were OOM"
        return world.counts

    with (
        patch("meridian_resp.keyspace.slices.SLICE_ELEMENTS", 5),
        patch("meridian_resp.keyspace.sharded_dict.PLAIN_KEYS_MAX", 70),
        patch.multiple("storage.memtable", _LAYER_RECORDS=40, _GROUPING_PUTS=20),
        pytest.MonkeyPatch.context() as monkeypatch,
    ):
        if is_mixed:
            use_small_limits(monkeypatch)
            monkeypatch.setattr("meridian_resp.keyspace.element_access.BUCKET_KEYS", 2)
            monkeypatch.setattr("meridian_resp.keyspace.element_access.FILLED_AT_ONCE", 40)
            slow_down_slices(monkeypatch)
        if is_on_disk:
            keep_on_disk(monkeypatch)
        flags = f"--first {seed} --trace" + " --mixed" * is_mixed + " --on-disk" * is_on_disk
        flags += " --all-faults" * has_all_faults
        return run_in_virtual_time(run, seed, f"python -m tests.sim.server_simulation {flags}")


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--seeds", type=int, default=1, help="number of histories")
    parser.add_argument("--trace", action="store_true", help="print the faults and the logs")
    parser.add_argument("--mixed", action="store_true", help="all data types and FLUSHALL")
    parser.add_argument("--on-disk", action="store_true", help="collections stay on disk")
    parser.add_argument("--all-faults", action="store_true", help="add faults to --mixed")
    options = parser.parse_args()
    if options.all_faults and not options.mixed:
        parser.error("--all-faults needs --mixed; the other histories have these faults anyway")
    if not options.trace:
        logging.disable(logging.ERROR)
    run = functools.partial(
        run_seed,
        trace=print if options.trace else None,
        is_mixed=options.mixed,
        is_on_disk=options.on_disk,
        has_all_faults=options.all_faults,
    )
    return run_seeds(run, range(options.first, options.first + options.seeds))


if __name__ == "__main__":
    sys.exit(main())
