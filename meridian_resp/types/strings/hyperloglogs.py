"""PFADD, PFCOUNT and PFMERGE: approximate counts of distinct elements."""

from typing import TYPE_CHECKING, Final

from meridian_resp.commands.arguments import check_value
from meridian_resp.commands.declarations import EXTEND, KEY, KEYS
from meridian_resp.commands.reading import read_string, string_with_expiry
from meridian_resp.protocol.replies import OK, ONE, ZERO, Reply, integer
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Argument, Flag, Group, Keys
from meridian_resp.types.strings.registers import (
    EMPTY,
    REGISTERS,
    add,
    decode,
    encode,
    estimate,
    is_dense,
    union,
)

if TYPE_CHECKING:
    from collections.abc import Iterator

    from meridian_resp.session.context import Context

_GROWTH: Final = Flag.WRITE | Flag.DENYOOM
_COUNT_NOTES: Final = "RW only for compatibility: the command writes nothing"


@command(
    "PFADD", arity=-2, flags=_GROWTH | Flag.FAST, group=Group.HYPERLOGLOG, since="2.8.9",
    summary="Adds elements to a HyperLogLog.", complexity="O(1) per element",
    keys=[EXTEND], categories=["@hyperloglog"],
    arguments=[KEY, Argument("element", optional=True, multiple=True)],
)  # fmt: skip
def pfadd(context: Context, arguments: list[bytes]) -> Reply:
    """PFADD key [element ...]."""
    old, _ = string_with_expiry(context.database, arguments[1])
    new = add(EMPTY if old is None else old, arguments[2:])
    if new is old:
        return ZERO
    _store(context, arguments[1], new)
    return ONE


@command(
    "PFCOUNT", arity=-2, flags=Flag.READONLY, group=Group.HYPERLOGLOG, since="2.8.9",
    summary="Estimates the number of distinct elements in HyperLogLogs.",
    complexity="O(N) where N is the number of keys.", categories=["@hyperloglog"],
    keys=[Keys(("RW", "access"), last=-1, notes=_COUNT_NOTES)], arguments=[KEYS],
)  # fmt: skip
def pfcount(context: Context, arguments: list[bytes]) -> Reply:
    """PFCOUNT key [key ...]. Unlike Redis, it does not write the count into the string."""
    return integer(estimate(_union(context, arguments[1:])[0]))


@command(
    "PFMERGE", arity=-2, flags=_GROWTH, group=Group.HYPERLOGLOG, since="2.8.9",
    summary="Merges HyperLogLogs into the first one.",
    complexity="O(N) where N is the number of keys.", categories=["@hyperloglog"], event="pfadd",
    keys=[Keys(("RW", "access", "insert")), Keys(("RO", "access"), first=2, last=-1)],
    arguments=[
        Argument("destkey", "key", key_spec_index=0),
        Argument("sourcekey", "key", key_spec_index=1, multiple=True),
    ],
)  # fmt: skip
def pfmerge(context: Context, arguments: list[bytes]) -> Reply:
    """PFMERGE destkey [sourcekey ...]."""
    registers, has_dense = _union(context, arguments[1:])
    _store(context, arguments[1], encode(registers, must_be_dense=has_dense))
    return OK


def _union(context: Context, keys: list[bytes]) -> tuple[bytearray, bool]:
    """Returns the maximum of each register, and whether one of the strings is dense."""
    has_dense = False

    def sources() -> Iterator[bytearray]:
        """Reads one string at a time, because each read of a string in pages makes a copy."""
        nonlocal has_dense
        for key in keys:
            if (value := read_string(context, key)) is not None:
                has_dense |= is_dense(value)
                yield decode(value)

    registers = union(sources()) if len(keys) > 1 else next(sources(), bytearray(REGISTERS))
    return registers, has_dense


def _store(context: Context, key: bytes, value: bytes) -> None:
    check_value(context, value)
    _, expire_at_ms = string_with_expiry(context.database, key)
    context.effects.put_string(context.database, key, value, expire_at_ms)
