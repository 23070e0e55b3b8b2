"""A client that changes large collections in a cluster, and compares them with a single server."""

from random import Random
from typing import Any

import hiredis
import trio

from tests.harness.histories import Command, Error, ask, may_have_effect
from tests.harness.joined_servers import JoinedServers
from tests.harness.memory_io import MemoryIo
from tests.harness.simulated_server import SimulatedServer, request

#: For each type: the command that adds elements, the one that reads all, and other changes. `A`
#: and `B` stand for the two keys, `E` for an element.
_TYPES = [
    ("RPUSH", "LRANGE A 0 -1", "LTRIM A 50 -3", "LMOVE A B LEFT RIGHT", "LREM A 0 E", "RPOP A 45"),
    ("SADD", "SMEMBERS A", "SUNIONSTORE A A B", "SDIFFSTORE A A B", "SMOVE A B E", "SREM A E"),
    ("HSET", "HGETALL A", "HDEL A 1 2 3", "HSET A 4 E", "HINCRBY A count 1"),
    ("ZADD", "ZRANGE A 0 -1 WITHSCORES", "ZREMRANGEBYRANK A 2 50", "ZUNIONSTORE A 2 A B"),
]
_ANY_TYPE = ("RENAME A B", "COPY A B REPLACE", "DEL A", "PEXPIRE A 1", "EXPIREAT A 9999999999")
_CALL = "return redis.call(unpack(ARGV))"


class CollectionClient:
    """Changes a pair of keys, and takes another pair when the outcome of a change is unknown."""

    def __init__(self, servers: JoinedServers, random: Random, level: str) -> None:
        self._servers, self._random, self._level = servers, random, level
        self._reference = SimulatedServer(io=MemoryIo(trio.current_time)).open()
        self._socket = self._reference.connect(buffer_bytes=1 << 24)
        #: The commands that read each pair, and the results that they may have.
        self._expected: dict[tuple[Command, ...], list[list[Any]]] = {}

    async def run(self, stop: trio.Event) -> None:
        while not stop.is_set():
            await self._change_pair(stop)

    async def check(self, number: int) -> None:
        """Checks the replicas on a server, after all faults have ended."""
        for reads, allowed in self._expected.items():
            _, *replies = await ask(self._servers.connect(number), ("CONSISTENCY", "ONE"), *reads)
            found = _in_order(reads, replies)
            assert found in allowed, f"{reads} on {number} returned {found} instead of {allowed}"

    async def _change_pair(self, stop: trio.Event) -> None:
        random = self._random
        keys = [f"{{pair{len(self._expected)}}}{name}" for name in "ab"]
        add, read, *changes = random.choice(_TYPES)
        reads = tuple([self._fill(text, k, k) for text in (read, "EXPIRETIME A") for k in keys])
        allowed = self._expected[reads] = [self._ask_reference(*reads)]
        while not stop.is_set() and random.random() < 0.95:
            random.shuffle(keys)
            text = random.choice([*changes, *changes, *_ANY_TYPE])
            if random.random() < 0.35:
                element = "{} E" if add in ("HSET", "ZADD") else "E"
                text = " ".join([add, "A", *map(element.format, random.sample(range(99), 60))])
            command = self._fill(text, *keys)
            if random.random() < 0.2:
                command = ("EVAL", _CALL, 2, *keys, *command)
            (reply,) = await self._ask(command)
            has_failed = isinstance(reply, Error) and not reply.startswith("ERR no such key")
            if has_failed and not may_have_effect(reply):
                continue
            (expected,) = self._ask_reference(command)
            await trio.sleep(0.01)
            allowed.append(self._ask_reference(*reads))
            if has_failed:
                return
            del allowed[0]
            assert reply == expected, f"{command} returned {reply!r} instead of {expected!r}"
            if random.random() < 0.3:
                replies = _in_order(reads, await self._ask(*reads))
                for found, right in zip(replies, allowed[0], strict=True):
                    assert found == right or isinstance(found, Error), (
                        f"a read after {command} returned {found} instead of {right}"
                    )

    def _fill(self, text: str, first: str, second: str) -> Command:
        keys, number = {"A": first, "B": second}, self._random.randrange
        words = text.split()
        return tuple([f"{number(200):030}" if w == "E" else keys.get(w, w) for w in words])

    async def _ask(self, *commands: Command) -> list[Any]:
        while True:
            await trio.sleep(0.1)
            if self._servers.running:
                client = self._servers.connect(self._random.choice(list(self._servers.running)))
                return (await ask(client, ("CONSISTENCY", self._level), *commands))[1:]

    def _ask_reference(self, *commands: Command) -> list[Any]:
        reader = hiredis.Reader(encoding="utf-8", replyError=Error)
        reader.feed(self._reference.ask(self._socket, *[request(*one) for one in commands]))
        return _in_order(commands, [reader.gets() for _ in commands])


def _in_order(commands: tuple[Command, ...], replies: list[Any]) -> list[Any]:
    """Sorts the replies whose order is not defined."""
    for command, reply in zip(commands, replies, strict=True):
        if isinstance(reply, list) and command[0] == "SMEMBERS":
            reply.sort()
        elif isinstance(reply, list) and command[0] == "HGETALL":
            reply[:] = sorted(zip(reply[::2], reply[1::2], strict=True))
    return replies
