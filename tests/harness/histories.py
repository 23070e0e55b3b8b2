"""Random pipelining clients, and a check that their history is linearizable.

They run against simulated servers and against processes. All keys of an *object* have one hash
tag, and each object is checked by itself. The check also covers these promises:

* The requests of a connection for one slot take effect in order.
* A write has no effect if its error says so (docs/consistency.md, "After an error").
* Every request gets one reply.
"""

import itertools
from collections import Counter
from collections.abc import Hashable, Sequence
from random import Random
from typing import Any, Protocol

import attrs
import trio

from tests.harness.simulated_server import request
from tests.sim.replication.linearizability import Operation, is_linearizable

Command = tuple[Any, ...]

#: A request that has no reply after this many seconds fails the test.
PATIENCE_S = 40
_KINDS = ("string", "counter", "pair", "hash", "queue")
#: An object is replaced after so many operations, or so many without a result.
_OPERATIONS_MAX = 150
_UNKNOWN_MAX = 4
_READS = frozenset({"GET", "MGET", "HMGET", "LRANGE"})


class Error(str):
    """An error reply."""

    @property
    def is_of_stopped_node(self) -> bool:
        return self == CLOSED or self.startswith("CLUSTERDOWN This node is stopping")


#: Stands for the replies that a closed connection has not delivered.
CLOSED = Error("CLOSED")


class Connection(Protocol):
    async def write(self, data: bytes) -> None: ...

    async def read(self) -> Any:
        """Returns the next reply, or `CLOSED`. Strings become `str`."""


@attrs.define(eq=False)
class _Object:
    kind: str
    key: str
    operations: list[Operation] = attrs.Factory(list)
    unknown: int = 0

    @property
    def read(self) -> Command:
        """The command that reads the whole object."""
        return {
            "pair": ("MGET", self.key, f"{self.key}2"),
            "hash": ("HMGET", self.key, "a", "b"),
            "queue": ("LRANGE", self.key, 0, -1),
        }.get(self.kind, ("GET", self.key))


class History:
    """The operations of all clients.

    Attributes:
        answered: number of operations with a result.
        errors: how often each error was returned.
    """

    def __init__(self, random: Random, objects: int) -> None:
        self._random = random
        self._numbers = itertools.count(1)
        self._objects: list[_Object] = []
        self._active = [self._new_object() for _ in range(objects)]
        self._time = 0.0
        self.answered = 0
        self.errors: Counter[str] = Counter()

    def _new_object(self) -> _Object:
        kind = self._random.choice(_KINDS)
        self._objects.append(_Object(kind, f"{{{kind}{self._random.getrandbits(40):x}}}"))
        return self._objects[-1]

    def _now(self) -> float:
        """Returns a time that rises with each call, also under a virtual clock."""
        self._time = max(trio.current_time(), self._time + 1e-9)
        return self._time

    # --- clients ---

    async def run_client(
        self, connection: Connection, level: str, pause_s: float, stop: trio.Event
    ) -> None:
        """Sends pipelines, `pause_s` apart on average, until `stop` or the connection ends."""
        random, client = self._random, next(self._numbers)
        replies = await ask(connection, ("CONSISTENCY", level))
        while CLOSED not in replies and not stop.is_set():
            targets = self._choose_object(), self._choose_object()
            if targets[0].kind == "string" and random.random() < 0.4:
                replies = await self._compare_and_set(connection, client, targets[0])
            else:
                chosen = random.choices(targets, k=random.choice((1, 1, 2, 5)))
                steps = [(target, self._choose_command(target)) for target in chosen]
                gap_s = random.choice((0, 0, pause_s / 10))
                replies = await self._pipeline(connection, client, steps, gap_s)
            has_failed = any(isinstance(reply, Error) for reply in replies)
            await trio.sleep(random.uniform(0, 2 * pause_s) + 0.2 * has_failed)

    def _choose_object(self) -> _Object:
        index = self._random.randrange(len(self._active))
        target = self._active[index]
        if len(target.operations) >= _OPERATIONS_MAX or target.unknown >= _UNKNOWN_MAX:
            self._active[index] = self._new_object()
        return self._active[index]

    def _choose_command(self, target: _Object) -> Command:
        key, other, value = target.key, f"{target.key}2", f"{next(self._numbers)},"
        if self._random.random() < 0.35:
            return target.read
        choices = {
            "string": [(name, key, value) for name in ("SET", "SETNX", "APPEND")] + [("DEL", key)],
            "counter": [("INCR", key)],
            "pair": [("MULTI", ("INCR", key), ("GET", other), ("SET", other, value))],
            "hash": [("HSET", key, "a", value), ("HSET", key, "b", value), ("HDEL", key, "a")],
            "queue": [("RPUSH", key, value)] * 2 + [("LPOP", key), ("BLPOP", key, 0.2)],
        }
        return self._random.choice(choices[target.kind])

    async def _compare_and_set(
        self, connection: Connection, client: int, target: _Object
    ) -> list[Any]:
        steps = [(target, ("WATCH", target.key)), (target, target.read)]
        replies = await self._pipeline(connection, client, steps)
        if any(isinstance(reply, Error) for reply in replies):
            return await ask(connection, ("UNWATCH",))
        await trio.sleep(self._random.choice((0, 0.02, 0.5)))
        command = "CAS", target.key, replies[1], f"{next(self._numbers)},"
        return await self._pipeline(connection, client, [(target, command)])

    async def _pipeline(
        self,
        connection: Connection,
        client: int,
        steps: Sequence[tuple[_Object, Command]],
        gap_s: float = 0,
    ) -> list[Any]:
        """Sends commands, `gap_s` apart or at once; then records and returns their results."""
        operations, unsent, results = [], b"", []
        for _, command in steps:
            if gap_s and unsent:
                await connection.write(unsent)
                await trio.sleep(gap_s)
                unsent = b""
            operations.append(Operation(client, command, self._now()))
            unsent += b"".join([request(*words) for words in _on_the_wire(command)])
        await connection.write(unsent)
        for (target, command), operation in zip(steps, operations, strict=True):
            with trio.move_on_after(PATIENCE_S) as limit:
                replies = [await connection.read() for _ in _on_the_wire(command)]
            assert not limit.cancelled_caught, f"no reply for {operation}"
            self._record(target, operation, replies[-1])
            results.append(replies[-1])
        return results

    def _record(self, target: _Object, operation: Operation, reply: Any) -> None:
        name = operation.command[0]
        if isinstance(reply, Error):
            self.errors[reply] += 1
            if may_have_effect(reply) and name not in _READS and name != "WATCH":
                target.unknown += 1
                target.operations.append(operation)
        elif name != "WATCH" and (name, reply) != ("CAS", None):
            self.answered += 1
            operation.end = self._now()
            operation.result = tuple(reply) if isinstance(reply, list) else reply
            target.operations.append(operation)

    # --- checks ---

    async def read_all(self, connection: Connection, *, level: str = "QUORUM") -> list[Any]:
        """Reads all objects, so that `check` finds lost writes. The cluster must be healthy."""
        await ask(connection, ("CONSISTENCY", level))
        steps = [(target, target.read) for target in self._objects]
        results = await self._pipeline(connection, next(self._numbers), steps)
        errors = [result for result in results if isinstance(result, Error)]
        assert not errors, f"a healthy cluster has answered: {errors[0]}"
        return results

    def check(self) -> Counter[str]:
        """Asserts that the history is linearizable; returns counts of operations and errors."""
        counts = Counter(answered=self.answered, objects=len(self._objects))
        for target in self._objects:
            operations = sorted(target.operations, key=lambda operation: operation.start)
            verdict = is_linearizable(operations, (), _apply, 300_000, is_pipelined=True)
            assert verdict is not False, "not linearizable:\n" + "\n".join(map(str, operations))
            counts["undecided"] += verdict is None
        for text, count in self.errors.items():
            counts[text.split()[0]] += count
        return counts


async def ask(connection: Connection, *commands: Command) -> list[Any]:
    """Sends commands that are not part of the history; returns their replies."""
    await connection.write(b"".join([request(*command) for command in commands]))
    with trio.fail_after(PATIENCE_S):
        return [await connection.read() for _ in commands]


def may_have_effect(error: Error) -> bool:
    code = error.split()[0]
    text = error.partition(" script: ")[0]  # an error in a script ends with the script's name
    if code in ("CLOSED", "UNKNOWN") or text.endswith("may still take effect"):
        return True
    is_documented = code in ("CLUSTERDOWN", "MISCONF", "EXECABORT", "OOM")
    assert is_documented or text.endswith("nothing was done"), f"unexpected error: {error}"
    return False


def _on_the_wire(command: Command) -> list[Command]:
    match command:
        case ("MULTI", *commands):
            return [("MULTI",), *commands, ("EXEC",)]
        case ("CAS", key, _, new):
            return _on_the_wire(("MULTI", ("SET", key, new)))
    return [command]


def _apply(state: Hashable, command: Command) -> tuple[Hashable, Hashable]:
    values = dict(state)
    result = _execute(values, command)
    return tuple(sorted(values.items())), result


def _execute(values: dict[str, Any], command: Command) -> Hashable:
    """The model of an object. `values` has its keys, or the fields of its hash."""
    result: Hashable = None
    match command:
        case ("MULTI", *commands):
            result = tuple([_execute(values, inner) for inner in commands])
        case ("CAS", key, old, new) if values.get(key) == old:
            values[key], result = new, ("OK",)
        case ("GET", key):
            result = values.get(key)
        case ("MGET", *keys) | ("HMGET", _, *keys):
            result = tuple(map(values.get, keys))
        case ("SET", key, value):
            values[key], result = value, "OK"
        case ("SETNX", key, value):
            result = values.setdefault(key, value) == value
        case ("APPEND", key, value):
            values[key] = values.get(key, "") + value
            result = len(values[key])
        case ("INCR", key):
            result = int(values.get(key, 0)) + 1
            values[key] = str(result)
        case ("HSET", _, key, value):
            result, values[key] = key not in values, value
        case ("DEL", key) | ("HDEL", _, key):
            result = values.pop(key, None) is not None
        case ("LRANGE", key, _, _):
            result = values.get(key, ())
        case ("RPUSH", key, value):
            values[key] = (*values.get(key, ()), value)
            result = len(values[key])
        case ("LPOP" | "BLPOP" as name, key, *_) if values.get(key):
            result = values[key][0] if name == "LPOP" else (key, values[key][0])
            values[key] = values[key][1:]
    return result
