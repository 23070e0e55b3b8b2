"""Runs sequences of commands on both servers and compares the replies and the stored data."""

from collections.abc import Iterator, Sequence
from contextlib import closing
from random import Random
from typing import Any

from compat_tests.both import Both, is_close, shown
from compat_tests.grammar import CONNECTIONS, Step
from compat_tests.known_differences import reason_for
from compat_tests.raw_client import Argument, RawClient, parse, split_elements

DATABASES = 4

_SCRIPT = "return redis.pcall(unpack(ARGV))"
_UNORDERED = frozenset(
    {"KEYS", "HKEYS", "HVALS", "HRANDFIELD"}
    | {"SMEMBERS", "SPOP", "SRANDMEMBER", "SUNION", "SINTER", "SDIFF"}
)
_UNITS_MS = {"TTL": 1000, "EXPIRETIME": 1000, "PTTL": 1, "PEXPIRETIME": 1}
#: The replies of Meridian to OBJECT REFCOUNT.
_ONE, _SHARED = b":1\r\n", b":2147483647\r\n"
#: These fields of a consumer group may differ after a random sequence.
_COUNTERS = (b"entries-read", b"lag")
_TRANSACTION_ENDS = (b"EXEC", b"DISCARD", b"RESET")

#: The keys in commands.grammar. Other arguments with these bytes get a tag too, which is harmless.
_KEYS = (
    b"a", b"b", b"c", b"{t}d", b"", b"\0", b"counter1", b"counter2", b"counter3", b"lex",
    b"places", b"s", b"t", b"text", b"names", b"missing",
)  # fmt: skip
#: A cluster has one database, and counts the keys per node. WATCH of a missing key may abort a
#: transaction although the key has not changed.
_UNEQUAL_IN_CLUSTER = frozenset({b"SELECT", b"MOVE", b"SWAPDB", b"DBSIZE", b"WATCH"})
_FOR_MANY_SLOTS = frozenset({b"MGET", b"MSET", b"DEL", b"UNLINK", b"EXISTS", b"TOUCH"})
_NOT_NESTED = frozenset({b"KEYS", b"SCAN", b"RANDOMKEY", b"FLUSHALL", b"FLUSHDB", b"CLIENT"})
_READ_SHARE = 0.2


#: The reply of Redis to SORT if any earlier command had a number out of range.
NOT_SORTED = b"-ERR One or more scores can't be converted into double\r\n"


def _without_signed_zeros(reply: bytes) -> bytes:
    """Return a reply with scores 0 in place of -0."""
    reason_for("negative-zero")
    return reply.replace(b"$2\r\n-0\r\n", b"$1\r\n0\r\n").replace(b",-0\r\n", b",0\r\n")


def agree(
    command: Sequence[bytes],
    redis: bytes,
    meridian: bytes,
    tolerance_ms: float = 0,
    ignored: Sequence[bytes] = (),
) -> bool:
    """Return whether two raw replies to a command agree as far as they can."""
    name = command[0].decode().upper()
    if name.startswith("Z"):
        redis, meridian = _without_signed_zeros(redis), _without_signed_zeros(meridian)
    if redis == meridian:
        return True
    if name in ("SORT", "SORT_RO") and redis == NOT_SORTED:
        reason_for("sort-after-range-error")
        return True
    if name == "OBJECT" and (redis, meridian) == (_ONE, _SHARED):
        reason_for("encoding")  # Redis does not share an integer that it has stored as raw bytes
        return True
    if redis[:1] != meridian[:1] or redis.startswith(b"-"):
        return False
    one, other = parse(redis), parse(meridian)
    if name in _UNITS_MS:
        return is_close(one, other, tolerance_ms / _UNITS_MS[name])
    if (
        name in ("SORT", "SORT_RO")
        and isinstance(one, list)
        and b"ALPHA" in map(bytes.upper, command)
    ):
        return _up_to_zero_bytes(one) == _up_to_zero_bytes(other)
    if name in ("XINFO", "XPENDING"):
        one, other = _stream_facts(one, ignored), _stream_facts(other, ignored)
        return _agree_up_to_times(one, other, name, tolerance_ms)
    if name == "RANDOMKEY":
        return (one is None) == (other is None)
    if name == "SCAN":
        return set(other[1]) <= set(one[1])  # an iteration may need several calls
    return _agree_up_to_order(name, one, other)


def _agree_up_to_order(name: str, one: Any, other: Any) -> bool:
    if name in _UNORDERED:
        return sorted(one) == sorted(other)
    if name == "ZRANDMEMBER" and len(one) == len(other):
        return sorted(_members_of(one)) == sorted(_members_of(other))
    if name == "HGETALL":
        return sorted(_pairs_of(one)) == sorted(_pairs_of(other))
    if name.endswith("SCAN") and (one[0], other[0]) != (b"0", b"0"):
        reason_for("cursor")
        return True
    if name == "SSCAN":
        return sorted(one[1]) == sorted(other[1])
    if name in ("HSCAN", "ZSCAN"):
        return sorted(_pairs_of(one[1])) == sorted(_pairs_of(other[1]))
    return False


def _stream_facts(reply: Any, ignored: Sequence[bytes]) -> Any:
    """Returns a reply of XINFO as lists, without tree sizes and `ignored` fields of groups."""
    reason_for("stream-tree")
    if isinstance(reply, dict):
        reply = [item for pair in reply.items() for item in pair]
    if not isinstance(reply, list):
        return reply
    if reply[2:3] == [b"radix-tree-keys"]:
        reply = reply[:2] + reply[6:]
    if ignored and reply[:1] == [b"name"] and b"entries-read" in reply:
        reason_for("stream-lag")
        reply = [item for pair in _pairs_of(reply) if pair[0] not in ignored for item in pair]
    return [_stream_facts(item, ignored) for item in reply]


def _agree_up_to_times(one: Any, other: Any, name: str, tolerance_ms: float) -> bool:
    """Unix times, and the idle times in XPENDING and XINFO CONSUMERS, may differ a little."""
    if not (isinstance(one, list) and isinstance(other, list)):
        is_time = isinstance(one, int) and one > 10**12
        return is_close(one, other, tolerance_ms * is_time)
    is_pending = name == "XPENDING" and [*map(type, one)] == [bytes, bytes, int, int]
    idle_at = 2 if is_pending else 5 if one[4:5] == [b"idle"] else None
    return len(one) == len(other) and all(
        is_close(*pair, tolerance_ms)
        if at == idle_at
        else _agree_up_to_times(*pair, name, tolerance_ms)
        for at, pair in enumerate(zip(one, other, strict=True))
    )


def stream_contents(client: RawClient, key: bytes, ignored: Sequence[bytes] = ()) -> Any:
    """Returns the entries, counters, groups and pending entries of a stream, without times."""

    def without_times(item: Any) -> Any:
        if isinstance(item, list):
            return [*map(without_times, item)]
        return "time" if isinstance(item, int) and item > 10**12 else item

    reply = client.value("XINFO", "STREAM", key, "FULL", "COUNT", 0)
    return without_times(_stream_facts(reply, ignored))


def _up_to_zero_bytes(items: list[bytes | None]) -> list[bytes | None]:
    reason_for("sort-collation")
    return [item and item.partition(b"\0")[0] for item in items]


def _pairs_of(items: Any) -> list[Any]:
    """Return fields with their values from a RESP3 map or a flat RESP2 array."""
    if isinstance(items, dict):
        return list(items.items())
    return list(zip(items[::2], items[1::2], strict=True))


def _members_of(items: list[Any]) -> list[Any]:
    """Return members with or without scores from a reply in either version of the protocol."""
    return [tuple(item) if isinstance(item, list) else item for item in items]


def _are_references(command: Sequence[bytes], redis: bytes, meridian: bytes) -> bool:
    reason_for("references")
    return (command[0].upper(), redis) == (b"OBJECT", b":2\r\n") and meridian in (_ONE, _SHARED)


def request_of(step: Step) -> list[Argument]:
    if not step.is_in_script:
        return [*step.command]
    return ["EVAL", _SCRIPT, len(step.script_keys), *step.script_keys, *step.command]


class Runner:
    """Runs one sequence on both servers, step by step, and compares each reply."""

    def __init__(self, both: Both) -> None:
        self._inspector = both
        nodes = both.pair.nodes or [both.pair.meridian] * CONNECTIONS
        self._connections = [both.another(node=node) for node in nodes]
        self._queued: list[list[Sequence[bytes]]] = [[] for _ in range(CONNECTIONS)]

    def close(self) -> None:
        """Close the sequence's own connections."""
        for connection in self._connections:
            connection.close()

    def run(self, sequence: list[Step]) -> None:
        """Runs the steps one at a time, then compares all keys."""
        for step in sequence:
            replies = self._connections[step.connection].send(*request_of(step))
            self._compare(step.connection, step, *replies)
        self.compare_contents()

    def run_pipelined(self, sequence: list[Step]) -> None:
        """Sends all steps in one write, so that they may be logged as one batch."""
        commands = [request_of(step) for step in sequence]
        connection = self._connections[0]
        replies = connection.redis.pipeline(commands), connection.meridian.pipeline(commands)
        for step, redis, meridian in zip(sequence, *replies, strict=True):
            connection.note(step.command)
            self._compare(0, step, redis, meridian)
        self.compare_contents()

    def _compare(self, index: int, step: Step, redis: bytes, meridian: bytes) -> None:
        name = step.command[0].decode().upper()
        connection, queued = self._connections[index], self._queued[index]
        if name == "EXEC":
            is_right = self._agree_exec(queued, redis, meridian)
        else:
            tolerance_ms = connection.clock_tolerance_ms
            is_right = agree(step.command, redis, meridian, tolerance_ms, _COUNTERS)
        if not is_right:
            connection.fail(f"connection {index}: the replies to {name} differ", redis, meridian)
        if redis == b"+QUEUED\r\n":
            queued.append(step.command)
        elif name in ("EXEC", "DISCARD", "RESET", "MULTI") and not redis.startswith(b"-ERR"):
            queued.clear()

    def _agree_exec(self, queued: list[Sequence[bytes]], redis: bytes, meridian: bytes) -> bool:
        if redis == meridian:
            return True
        if not (redis.startswith(b"*") and meridian.startswith(b"*")) or b"*-1\r\n" in (
            redis,
            meridian,
        ):
            return False
        tolerance_ms = self._inspector.clock_tolerance_ms
        pairs = list(zip(split_elements(redis), split_elements(meridian), strict=False))
        return len(pairs) == len(queued) == len(split_elements(meridian)) and all(
            agree(command, one, other, tolerance_ms, _COUNTERS)
            or _are_references(command, one, other)
            for command, (one, other) in zip(queued, pairs, strict=True)
        )

    def compare_contents(self) -> None:
        """Compare keys, values, types and lifetimes of all databases."""
        is_cluster = bool(self._inspector.pair.nodes)
        redis = contents(self._inspector.redis, _COUNTERS)
        meridian = contents(self._inspector.meridian, _COUNTERS, is_cluster=is_cluster)
        assert redis.keys() == meridian.keys(), "the keys differ"
        tolerance_ms = self._inspector.clock_tolerance_ms
        for key, (value, kind, expiry) in redis.items():
            other_value, other_kind, other_expiry = meridian[key]
            assert (value, kind) == (other_value, other_kind), f"{key}: the values differ"
            assert is_close(expiry, other_expiry, tolerance_ms), (
                f"{key}: {expiry} and {other_expiry}"
            )


#: The command that reads a whole value of each type.
READING: dict[bytes, tuple[Argument, ...]] = {
    b"string": ("GET",),
    b"hash": ("HGETALL",),
    b"list": ("LRANGE", 0, -1),
    b"set": ("SMEMBERS",),
    b"zset": ("ZRANGE", 0, -1, "WITHSCORES"),
    b"stream": ("XLEN",),
}


def contents(
    client: RawClient, ignored: Sequence[bytes] = (), *, is_cluster: bool = False
) -> dict[tuple[int, bytes], tuple[Any, Any, int]]:
    """Return value, type and expiry time in ms of every key, by database and name."""
    found: dict[tuple[int, bytes], tuple[Any, Any, int]] = {}
    for database in range(1 if is_cluster else DATABASES):
        client.do("SELECT", database)
        keys = client.value("KEYS", "*")
        if not is_cluster:
            assert len(keys) == client.value("DBSIZE"), f"DBSIZE of database {database} is wrong"
        kinds = [parse(reply) for reply in client.pipeline([["TYPE", key] for key in keys])]
        questions: list[list[Argument]] = []
        for key, kind in zip(keys, kinds, strict=True):
            reading, *options = READING[kind]
            questions += [[reading, key, *options], ["PEXPIRETIME", key]]
        answers = [parse(reply) for reply in client.pipeline(questions)]
        for key, kind, value, expiry in zip(keys, kinds, answers[::2], answers[1::2], strict=True):
            whole = value
            if kind == b"hash":
                whole = sorted(_pairs_of(value))
            elif kind == b"set":
                whole = sorted(value)
            elif kind == b"string" and value.startswith(b"HYLL"):
                reason_for("hyperloglog")
                whole = client.value("PFCOUNT", key)
            elif kind == b"stream":
                whole = stream_contents(client, key, ignored)
            elif kind == b"zset":
                whole = [b"0" if item == b"-0" else item for item in value]
            found[database, key] = (whole, kind, expiry)
    client.do("SELECT", 0)
    return found


def run_sequence(both: Both, sequence: list[Step], *, pipelined: bool = False) -> None:
    """Run one sequence on empty databases, step by step or in one write."""
    both.do("SELECT", 0)
    both.flush()
    with closing(Runner(both)) as runner:
        (runner.run_pipelined if pipelined else runner.run)(sequence)


def check_sequence(both: Both, sequence: list[Step], seed: int) -> None:
    """Runs a sequence. If the servers differ, reports it without the steps that do not matter."""

    def difference(steps: list[Step]) -> str:
        try:
            run_sequence(both, steps, pipelined=seed % 2 == 1)
        except AssertionError as failure:
            return str(failure).partition("  last commands")[0]
        return ""

    found = difference(sequence)
    if not found:
        return
    for index in reversed(range(len(sequence))):
        if both.pair.nodes and sequence[index].command[0] in _TRANSACTION_ENDS:
            continue  # the transaction would get keys of other slots
        shorter = sequence[:index] + sequence[index + 1 :]
        if again := difference(shorter):
            sequence, found = shorter, again
    lines = [
        f"{step.connection}{' in a script' * step.is_in_script}: {shown(b' '.join(step.command))}"
        for step in sequence
    ]
    raise AssertionError("\n".join([f"seed {seed}: {found}", *lines]))


def for_cluster(sequence: list[Step], seed: int, redis: RawClient) -> list[Step]:
    """Adapts a sequence to a cluster, so that its replies must equal those of a single Redis.

    Each key gets a hash tag. The steps that a cluster refuses are left out, such as a transaction
    on two slots. `redis` is only asked for the keys of each command.

    A step that a transaction would refuse is left out while any connection is in one. So the
    result may also be sent on a single connection.
    """
    random = Random(seed)
    tags = [b"{%d}" % random.randrange(1000) for _ in range(random.choice((1, 3)))]
    tagged = {key: random.choice(tags) + key for key in _KEYS}
    home = _tag_of(tagged[b"a"])
    steps: list[Step] = []
    in_transaction: set[int] = set()
    for given in _with_reads(sequence, random):
        command = [tagged.get(word, word) for word in given.command]
        name = command[0].upper()
        reads_other_keys = name.startswith(b"SORT") and b"GET" in command
        if name in _UNEQUAL_IN_CLUSTER or b"DB" in command or reads_other_keys:
            continue
        keys = redis.value("COMMAND", "GETKEYS", *command)
        if not isinstance(keys, list):  # the command is invalid, or has no keys
            keys = [word for word in command if word in tagged.values()]
        used = {_tag_of(key) for key in keys}
        is_nested = given.is_in_script or bool(in_transaction)
        if is_nested and name in _NOT_NESTED:
            continue
        if len(used) > 1 and (is_nested or name not in _FOR_MANY_SLOTS):
            continue
        if in_transaction and used - {home}:
            continue
        if name == b"MULTI":
            in_transaction.add(given.connection)
        elif name in _TRANSACTION_ENDS:
            in_transaction.discard(given.connection)
        steps.append(Step(given.connection, command, given.is_in_script, keys[:1] or [home]))
    return steps


def _with_reads(sequence: list[Step], random: Random) -> Iterator[Step]:
    """Adds reads of several keys, which must see the earlier writes to each of their slots."""
    for one in sequence:
        yield one
        if random.random() < _READ_SHARE:
            keys = random.choices((b"a", b"b", b"c"), k=4)
            yield Step(one.connection, [random.choice((b"MGET", b"EXISTS")), *keys])


def _tag_of(key: bytes) -> bytes:
    return b"".join(key.partition(b"}")[:2])
