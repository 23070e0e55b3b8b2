"""Clients with a local cache, and a check that no cache is stale once the cluster is quiet.

Each key is written only for a short time. So a missed invalidation is not hidden by a later one.
"""

import itertools
from collections import Counter
from random import Random
from typing import Any

import hiredis
import trio

from tests.harness.histories import CLOSED, PATIENCE_S, Command, Error, ask
from tests.harness.joined_servers import Client, JoinedServers
from tests.harness.simulated_server import request

_PREFIX = "tracked:"
#: The writes go to this many keys, one of which is replaced in each step.
_ACTIVE_KEYS = 4
_STEP_S = 0.15


class _Cache:
    """A connection with CLIENT TRACKING, and what it has read since the last invalidation."""

    def __init__(self, client: Client, options: tuple[str, ...]) -> None:
        self.client, self.options = client, options
        self.values: dict[str, Any] = {}
        self.invalidated: list[str] = []
        self.is_closed = False

    async def read(self) -> Any:
        """Returns the next reply. Returns ... after it has applied an invalidation."""
        reply = await self.client.read()
        self.is_closed |= reply is CLOSED
        if not isinstance(reply, hiredis.PushNotification):
            return reply
        _, keys = reply
        self.invalidated += keys or ()
        for key in list(self.values) if keys is None else keys:
            self.values.pop(key, None)
        return ...

    async def listen(self, seconds: float) -> None:
        """Applies invalidations. After the first one of a key, it returns early."""
        with trio.move_on_after(seconds):
            while not (self.invalidated or self.is_closed):
                assert await self.read() in (..., CLOSED), "a reply without a request"

    async def run(self, commands: list[Command], keys: list[str]) -> None:
        """Sends commands. The last reply has the values of the keys."""
        await self.client.write(b"".join([request(*command) for command in commands]))
        with trio.fail_after(PATIENCE_S):
            for _ in commands:
                while (reply := await self.read()) is ...:
                    pass
        if keys and not isinstance(reply, Error):
            self.values.update(zip(keys, reply, strict=True))


class CachingClients:
    """A writer, and a cache on each server. One server also has a cache in BCAST mode."""

    def __init__(self, servers: JoinedServers, random: Random) -> None:
        self.counts: Counter[str] = Counter()
        self._servers, self._random = servers, random
        self._numbers = itertools.count()
        self._keys = [self._new_key() for _ in range(_ACTIVE_KEYS)]
        self._caches: list[_Cache] = []

    def _new_key(self) -> str:
        return f"{_PREFIX}{next(self._numbers)}"

    async def run(self, stop: trio.Event) -> None:
        random, numbers = self._random, list(self._servers.running)
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._write, stop)
            for number in numbers:
                options = random.choice(((), ("NOLOOP",), ("OPTIN",)))
                nursery.start_soon(self._use_cache, number, options, stop)
            broadcast = ("BCAST", "PREFIX", _PREFIX)
            nursery.start_soon(self._use_cache, random.choice(numbers), broadcast, stop)

    def _connect(self) -> Client:
        return self._servers.connect(self._random.choice(list(self._servers.running)))

    async def _write(self, stop: trio.Event) -> None:
        """Does not wait for replies, so that a partition without a leader delays no other."""
        random = self._random
        while not stop.is_set():
            while not self._servers.running:  # noqa: ASYNC110 # there is no event for it
                await trio.sleep(_STEP_S)
            self._keys = [*self._keys[1:], self._new_key()]
            client = self._connect()
            for key in random.sample(self._keys, 2):
                value = next(self._numbers)
                writes = [("SET", key, value)] * 3 + [("PSETEX", key, 700, value), ("DEL", key)]
                level = random.choice(("ONE", "QUORUM"))
                client.send(request("CONSISTENCY", level, *random.choice(writes)))
            await trio.sleep(_STEP_S)
            client.socket.reset()

    async def _use_cache(self, number: int, options: tuple[str, ...], stop: trio.Event) -> None:
        while not stop.is_set():
            if number in self._servers.running:
                self._caches.append(cache := _Cache(self._servers.connect(number), options))
                level = self._random.choice(("ONE", "ONE", "QUORUM", "ALL"))
                tracking = ("CLIENT", "TRACKING", "ON", *options)
                await cache.run([("HELLO", 3), ("CONSISTENCY", level), tracking], [])
                while not (stop.is_set() or cache.is_closed):
                    await cache.listen(self._random.uniform(0, 2 * _STEP_S))
                    await self._fill(cache)
            await trio.sleep(_STEP_S)

    async def _fill(self, cache: _Cache) -> None:
        """Reads a key that was just invalidated, or one that will be written."""
        random = self._random
        key = random.choice(cache.invalidated or self._keys)
        cache.invalidated.clear()
        if key in cache.values or not self._servers.running:
            return
        if "BCAST" in cache.options and random.random() < 0.5:
            client = self._connect()
            (reply,) = await ask(client, ("CONSISTENCY", "QUORUM", "GET", key))
            client.socket.reset()
            if not isinstance(reply, Error):
                cache.values[key] = reply
            return
        commands: list[Command] = []
        if "NOLOOP" in cache.options and random.random() < 0.3:
            commands.append(("SET", key, next(self._numbers)))
        if "OPTIN" in cache.options:
            commands.append(("CLIENT", "CACHING", "YES"))
        keys = [key, *random.sample(self._keys, random.random() < 0.3)]
        commands += random.choice(
            (
                [("MGET", *keys)],
                [("MGET", *keys)],
                [("MULTI",), *[("GET", one) for one in keys], ("EXEC",)],
                [("EVAL_RO", "return redis.call('mget', unpack(KEYS))", len(keys), *keys)],
            )
        )
        await cache.run(commands, keys)

    async def check(self) -> None:
        """Compares all cached values with the stored ones. The cluster must be quiet."""
        for cache in self._caches:
            await cache.run([("PING",)], [])
            for key, value in {} if cache.is_closed else cache.values.items():
                stored = await self._read_stored(key)
                assert value == stored, (
                    f"the cache {cache.options} on server {cache.client.server.number} is stale: "
                    f"{key} is {stored}, not {value}"
                )
                self.counts["cached values"] += 1

    async def _read_stored(self, key: str) -> Any:
        for number in self._servers.running:
            (reply,) = await ask(self._servers.connect(number), ("GET", key))
            if not isinstance(reply, Error):
                break
        return reply
