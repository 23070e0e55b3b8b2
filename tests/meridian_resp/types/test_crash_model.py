"""Concurrent clients change collections of all types while the server is killed or loses power.

Each round sends a few requests at once. Their replies must be those of the model in some order.
The disk is copied at random system calls, also those of flushes and compactions. After a kill it
must have every acknowledged request, after a power loss a state since the last fsync, and never a
part of a request. `LONG_TESTS=1` runs more histories.
"""

from itertools import permutations
from random import Random
from typing import Any

import pytest
import trio
from trio.testing import MockClock

from meridian_resp.keyspace.values import live_bytes
from tests.harness.collection_model import (
    KINDS,
    READ_ALL,
    Request,
    State,
    parsed,
    random_request,
    use_small_limits,
)
from tests.harness.crashable_files import MODES, CrashableFileSystem
from tests.harness.effort import effort
from tests.harness.on_disk import keep_on_disk
from tests.harness.simulated_server import SimulatedServer, request

ROUNDS = 120
#: Collections span several tables and levels.
SMALL_TABLES = {
    "segment_bytes_override": 1 << 16, "wal_reserve_bytes": 1 << 13, "block_bytes": 512,
    "table_bytes_override": 1024, "level1_bytes_override": 2048, "level_ratio": 2,
    "level0_compaction_tables": 2,
}  # fmt: skip


def outcomes(states: list[State], requests: list[Request], replies: list[Any]) -> list[State]:
    """Returns the states that fit the replies. A request without a reply may not have run."""
    found: list[State] = []
    answered = {index for index, reply in enumerate(replies) if reply is not None}
    for first in states:
        for order in permutations(range(len(requests))):
            state = first
            for done, index in enumerate((*order, None)):
                if answered <= set(order[:done]) and state not in found:
                    found.append(state)
                if index is None:
                    break
                state, expected = requests[index].run(state)
                if replies[index] not in (None, expected):
                    break
    return found


class History:
    """A server, and the states in which it may be."""

    def __init__(self, rng: Random, files: CrashableFileSystem, states: list[State]) -> None:
        self.rng = rng
        self.server = SimulatedServer(files=files, storage=SMALL_TABLES).open()
        self.keyspace = self.server.node.keyspace
        self.keyspace.cache_bytes_max = rng.choice([0, 20_000, 1 << 30])
        self.clients = [self.server.connect() for _ in range(3)]
        self.requests: list[Request] = []
        self.replies: list[Any] = []
        self.states = states
        self.unsynced: list[State] = []
        self.crashes: list[tuple[CrashableFileSystem, list[State]]] = []

    def check(self) -> None:
        self.play([READ_ALL])
        count, keys = parsed(self.server.ask(self.clients[0], "DBSIZE", "KEYS *"))
        assert (count, sorted(keys)) == (len(self.states[0]), sorted(self.states[0]))

    def crash_sometimes(self, call: int, operation: str, name: str) -> None:
        files, rng = self.server.files, self.rng
        if rng.random() < (0.02 if self.requests else 0.003):
            if rng.random() < 0.6:
                possible = outcomes(self.states, self.requests, self.replies)
                self.crashes.append((files.process_clone(), possible))
            else:
                self.crashes.append((files.crash_clone(rng, rng.choice(MODES)), self.unsynced[:]))

    def play(self, requests: list[Request]) -> None:
        self.requests, self.replies = requests, [None] * len(requests)
        self.unsynced += outcomes(self.states, requests, self.replies)
        received = [b""] * len(requests)
        starts = [self.rng.choice([0, 0, 2, 8]) for _ in requests]
        for tick in range(5000):
            for client, one, start in zip(self.clients, requests, starts, strict=False):
                if tick == start:
                    client.send(one.encoded())
            self.server.tick()
            for index, one in enumerate(requests):
                received[index] += self.clients[index].take()
                self.replies[index] = one.replies_in(received[index])
            if None not in self.replies:
                break
            if tick < 100:  # dropping the cache again and again would prevent any end
                self.work_in_background()
        assert None not in self.replies, f"no reply: {requests}"
        self.states = outcomes(self.states, requests, self.replies)
        assert self.states, f"impossible replies to {requests}: {self.replies}"
        self.requests, self.replies = [], []
        cached = self.keyspace.databases[0].cached()
        assert self.keyspace.state.cache_bytes == sum([live_bytes(*one) for one in cached])

    def work_in_background(self) -> None:
        chance = self.rng.random()
        if chance < 0.1:
            self.server.reactor.begin_tick()
            self.keyspace.large.clean_up()
            self.server.reactor.end_tick()
        elif chance < 0.115:
            trio.run(self.compact, clock=MockClock(autojump_threshold=0))
            self.unsynced = outcomes(self.states, self.requests, [None] * len(self.requests))
        elif chance < 0.125:
            self.keyspace.state.garbage += self.keyspace.databases[0].drop_cache()

    async def compact(self) -> None:
        """Runs the compactions that are due, and then those that free deleted data."""
        await self.server.compact()
        compactor = self.server.engine._compactor
        await compactor.garbage.check_tables()
        while await compactor.step():
            pass


@pytest.mark.parametrize("is_on_disk", [False, True])
@pytest.mark.parametrize("seed", range(effort(1, 100)))
def test_crashes_leave_the_acknowledged_state(
    seed: int, is_on_disk: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    use_small_limits(monkeypatch)
    if is_on_disk:
        keep_on_disk(monkeypatch)
    rng = Random(seed)
    history, crashes = History(rng, CrashableFileSystem(), [{}]), 0
    for _ in range(ROUNDS):
        history.server.files.on_call = history.crash_sometimes
        kind = rng.choice(KINDS)
        history.play([random_request(rng, kind) for _ in range(rng.randint(1, 3))])
        history.server.files.on_call = None
        if len(history.states) > 3:
            history.check()
        found, history.crashes = history.crashes[:2], []
        for files, states in found:
            restarted = History(rng, files, states)
            restarted.check()
            crashes += 1
            if rng.random() < 0.3:
                restarted.server.sync()
                history = restarted
    history.check()
    assert crashes


def test_elements_stay_when_they_are_merged_without_their_metadata() -> None:
    server = SimulatedServer(storage=SMALL_TABLES).open()
    client = server.connect()
    for start in range(0, 900, 75):
        server.ask(client, request("SADD", "s", *[f"{n:016}" for n in range(start, start + 75)]))
        trio.run(server.compact)
    server.node.keyspace.databases[0].drop_cache()
    assert server.ask(client, "SINTERCARD 1 s") == b":900\r\n"
