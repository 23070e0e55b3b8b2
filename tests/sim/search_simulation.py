"""Queries in a cluster under random faults: `python -m tests.sim.search_simulation --count 100`.

Clients change documents and query them while partitions move, split and change their leaders. For
each key, a result must show a state that the key may have had during the query. So no document is
missing, stale or repeated. Every other history has planned changes only, and allows no error.
"""

import logging
import math
import sys
from collections import Counter
from collections.abc import Callable
from itertools import count
from random import Random
from typing import Any
from unittest.mock import patch

import attrs
import pytest
import trio

from cluster.metadata.libraries import INDEX_PREFIX, change_libraries, command_for
from meridian_resp.config.choices import AppendFsync
from meridian_resp.search.definitions import Stored
from tests.harness.histories import Error, ask, may_have_effect
from tests.harness.joined_servers import Client, JoinedServers, joined
from tests.harness.searching import pairs, vector
from tests.sim.seeds import play_seeds, run_in_virtual_time
from tests.sim.server_simulation import World, slow_down_slices

_SCHEMA = b"SCHEMA n NUMERIC v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2"
_KEYS = [f"d{number}" for number in range(48)]
_WRITERS = 3
_EVENTS = 6
_PAGE = 2
_QUERIES = "all", "page", "page", "near", "cursor"
#: The number of a key that does not exist. It sorts after all others.
_ABSENT = math.inf

#: Numbers by key, in the order of a result.
Found = list[tuple[str, float]]


@attrs.define
class _Write:
    number: float
    sent_at: int
    #: Infinite while the outcome is unknown: the write may take effect at any later time.
    acknowledged_at: float = math.inf


class SearchWorld(World):
    def __init__(
        self, servers: JoinedServers, random: Random, trace: Callable[[str], None] | None
    ) -> None:
        assert servers.map is not None
        definition = {INDEX_PREFIX + "i": Stored(tuple(_SCHEMA.split())).encode()}
        servers.map = change_libraries(servers.map, command_for({}, definition))
        super().__init__(servers, random, trace)
        self.maps.change()
        servers.set_map(self.maps.newest)
        self._clock = count(1)
        self._writes = {key: [_Write(_ABSENT, 0, 0)] for key in _KEYS}
        self._errors: list[Error] = []

    async def run(self, *, is_planned: bool) -> None:
        random, stop = self.random, trio.Event()
        faults = [*self.choose_faults(is_planned=is_planned), self.drain]
        async with trio.open_nursery() as background:
            background.start_soon(self._spread_maps)
            async with trio.open_nursery() as nursery:
                for first in range(_WRITERS):
                    nursery.start_soon(self._write, _KEYS[first::_WRITERS], stop)
                    nursery.start_soon(self._search, stop)
                nursery.start_soon(self._flush_memtables, stop)
                for fault in random.choices(faults, k=_EVENTS):
                    await self._wait()
                    await self.inject(fault, nursery, is_planned=is_planned)
                await trio.sleep(1)
                stop.set()
            await self._settle(with_leaders=True)
            errors = [one for one in self._errors if not one.is_of_stopped_node]
            assert not (is_planned and errors), f"a planned change has caused errors: {errors}"
            for number in self.numbers:
                assert await self._query(self.servers.connect(number), "all"), self._errors[-1]
            if is_planned:
                await self._drop()
            background.cancel_scope.cancel()

    async def _drop(self) -> None:
        """DD must delete all documents, although their partitions split and move meanwhile."""
        client = self.servers.connect(self.random.choice(self.numbers))
        for change in self.random.sample((self.split, self.hand_over, self.drain), 2):
            await change(self.random.choice(self.numbers))
        await trio.sleep(self.random.uniform(0, 0.3))
        assert await self._ask(client, "FT.DROPINDEX", "i", "DD") == "OK", self._errors[-1]
        assert await self._ask(client, "KEYS", "*") == []

    async def _ask(self, client: Client, *command: Any) -> Any:
        (reply,) = await ask(client, ("CONSISTENCY", self.levels[0], *command))
        if isinstance(reply, Error):
            self._errors.append(reply)
            self.counts["errors"] += 1
        return reply

    async def _write(self, keys: list[str], stop: trio.Event) -> None:
        """Prefers the keys of the first page, and often moves them out of it."""
        random = self.random
        while not stop.is_set():
            await trio.sleep(random.uniform(0, 0.04))
            if not self.servers.running:
                continue
            ranked = sorted(keys, key=lambda one: self._writes[one][-1].number)
            key, number = random.choice(random.choice((ranked[:3], keys))), random.randrange(9999)
            command: tuple[Any, ...] = "HSET", key, "n", number, "v", vector(number)
            write = _Write(number, next(self._clock))
            if random.random() < 0.15:
                command, write.number = ("DEL", key), _ABSENT
            self._writes[key].append(write)
            async with self._connect() as client:
                reply = await self._ask(client, *command)
            if not isinstance(reply, Error):
                write.acknowledged_at = next(self._clock)
            elif not may_have_effect(reply):
                self._writes[key].remove(write)

    async def _search(self, stop: trio.Event) -> None:
        while not stop.is_set():
            await trio.sleep(self.random.uniform(0, 0.3))
            if self.servers.running:
                async with self._connect() as client:
                    await self._query(client, self.random.choice(_QUERIES))

    async def _query(self, client: Client, kind: str) -> bool:
        """Checks one result; returns False after an error."""
        start, limit = next(self._clock), _PAGE if kind in ("page", "near") else len(_KEYS)
        if kind == "cursor":
            found = await self._aggregate(client)
        else:
            query = (f"*=>[KNN {_PAGE} @v $v]", "PARAMS", 2, "v", vector(0), "DIALECT", 2)
            reply = await self._ask(
                client, "FT.SEARCH", "i", *(query if kind == "near" else ("*", "SORTBY", "n")),
                "RETURN", 1, "n", "LIMIT", 0, limit,
            )  # fmt: skip
            is_error = isinstance(reply, Error)
            found = None if is_error else [(k, float(v[1])) for k, v in pairs(reply[1:]).items()]
            assert found is None or 2 * len(found) == len(reply) - 1, f"repeated keys: {reply}"
            assert found is None or kind != "all" or reply[0] == len(found), f"count: {reply}"
        if found is not None:
            self._check(kind, found, limit, start)
            self.counts["results"] += 1
        return found is not None

    async def _aggregate(self, client: Client) -> Found | None:
        found: Found = []
        reply = await self._ask(
            client, "FT.AGGREGATE", "i", "*", "LOAD", 2, "__key", "n", "SORTBY", 1, "@n",
            "MAX", 999, "WITHCURSOR", "COUNT", 20,
        )  # fmt: skip
        while not isinstance(reply, Error):
            (_, *rows), cursor = reply
            found += [(row["__key"], float(row["n"])) for row in map(pairs, rows)]
            if not cursor:
                return found
            reply = await self._ask(client, "FT.CURSOR", "READ", "i", cursor)
        return None

    def _check(self, kind: str, found: Found, limit: int, start: int) -> None:
        numbers = dict(found)
        assert len(numbers) == len(found), f"repeated keys: {found}"
        assert [*numbers.values()] == sorted(numbers.values()), f"wrong order: {found}"
        last = found[-1][1] if len(found) == limit else _ABSENT
        for key, writes in self._writes.items():
            newest = max([one.sent_at for one in writes if one.acknowledged_at < start])
            possible = [one.number for one in writes if one.acknowledged_at >= newest]
            if key in numbers:
                assert numbers[key] in possible, f"{kind}: {key} is not {possible} in {found}"
            else:
                assert max(possible) >= last, f"{kind}: {key} {possible} is missing in {found}"


def run_history(seed: int, trace: Callable[[str], None] | None = None) -> Counter[str]:
    """Raises AssertionError."""
    random = Random(seed)

    async def run() -> Counter[str]:
        async with joined(4, appendfsync=random.choice(list(AppendFsync))) as servers:
            world = SearchWorld(servers, random, trace)
            await world.run(is_planned=seed % 2 == 0)
        return world.counts

    with (
        patch("meridian_resp.search.arguments.SLICE_STEPS", random.choice((30, 100))),
        patch("meridian_resp.search.execution._SPARE_ROWS", random.choice((0, 100))),
        pytest.MonkeyPatch.context() as monkeypatch,
    ):
        slow_down_slices(monkeypatch)
        replay = f"python -m tests.sim.search_simulation --seed {seed}"
        return run_in_virtual_time(run, seed, replay)


def _describe(seed: int, *, is_traced: bool = False) -> str:
    logging.disable(logging.NOTSET if is_traced else logging.ERROR)
    return f"{seed}: {dict(run_history(seed, print if is_traced else None))}"


if __name__ == "__main__":
    sys.exit(play_seeds(_describe, __doc__, None))
