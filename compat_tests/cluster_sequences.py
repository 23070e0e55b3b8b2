"""Adapts a random sequence to a cluster, so that its replies must equal those of a single Redis.

Each key gets a hash tag. The steps to which a rule of docs/cluster.md applies are left out, such
as a transaction on two slots.
"""

from random import Random
from typing import TYPE_CHECKING

from compat_tests.grammar import Step
from compat_tests.sequences import TRANSACTION_ENDS

if TYPE_CHECKING:
    from collections.abc import Iterator

    from compat_tests.raw_client import RawClient

#: The keys in commands.grammar. Other arguments with these bytes get a tag too, which is harmless.
_KEYS = (
    b"a", b"b", b"c", b"{t}d", b"", b"\0", b"counter1", b"counter2", b"counter3", b"lex",
    b"places", b"s", b"t", b"text", b"names", b"missing",
)  # fmt: skip
#: A cluster has one database, and counts the keys per node. WATCH of a missing key may abort a
#: transaction although the key has not changed.
_UNEQUAL = frozenset({b"SELECT", b"MOVE", b"SWAPDB", b"DBSIZE", b"WATCH"})
_FOR_MANY_SLOTS = frozenset({b"MGET", b"MSET", b"DEL", b"UNLINK", b"EXISTS", b"TOUCH"})
_NOT_NESTED = frozenset({b"KEYS", b"SCAN", b"RANDOMKEY", b"FLUSHALL", b"FLUSHDB", b"CLIENT"})
_READ_SHARE = 0.2


def for_cluster(sequence: list[Step], seed: int, redis: RawClient) -> list[Step]:
    """Returns the adapted steps. `redis` is only asked for the keys of each command.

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
        if name in _UNEQUAL or b"DB" in command or reads_other_keys:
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
        elif name in TRANSACTION_ENDS:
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
