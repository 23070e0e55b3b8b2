"""The commands that compare a string before they act, and the comparison that SET shares.

A client releases a lock with `DELEX key IFEQ token`. For long values it can compare digests.
"""

from typing import TYPE_CHECKING, Final

import xxhash

from meridian_resp.commands.declarations import KEY, READ, VALUE
from meridian_resp.commands.reading import read_string
from meridian_resp.errors import CommandError, wrong_arguments
from meridian_resp.keyspace.database import string_in
from meridian_resp.protocol.replies import ONE, ZERO, Reply, bulk
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Argument, Flag, Group, Keys
from meridian_resp.types.strings.parts import is_string

if TYPE_CHECKING:
    from meridian_resp.session.context import Context

COMPARISONS: Final = frozenset({b"IFEQ", b"IFNE", b"IFDEQ", b"IFDNE"})
COMPARISON_ARGUMENTS: Final = (
    Argument("ifeq-value", "string", "IFEQ", since="8.4.0"),
    Argument("ifne-value", "string", "IFNE", since="8.4.0"),
    Argument("ifdeq-digest", "string", "IFDEQ", since="8.4.0"),
    Argument("ifdne-digest", "string", "IFDNE", since="8.4.0"),
)
_DIGEST_CHARACTERS: Final = 16
_COST: Final = "O(N) where N is the length of the string."


def is_met(comparison: bytes, operand: bytes, value: bytes | None) -> bool:
    """Applies one of `COMPARISONS`. A missing value differs from all. Raises CommandError."""
    if value is not None and comparison in (b"IFDEQ", b"IFDNE"):
        if len(operand) != _DIGEST_CHARACTERS:
            raise CommandError(f"ERR must be exactly {_DIGEST_CHARACTERS} hexadecimal characters")
        value, operand = _digest_of(value), operand.lower()
    return (value == operand) == comparison.endswith(b"EQ")


def _digest_of(value: bytes) -> bytes:
    return xxhash.xxh3_64_hexdigest(value).encode()


@command(
    "DIGEST", arity=2, flags=Flag.READONLY | Flag.FAST, group=Group.STRING, since="8.4.0",
    summary="Returns the XXH3 hash of the string at a key, for IFDEQ and IFDNE.",
    complexity=_COST, keys=[READ], categories=["@string"], arguments=[KEY],
)  # fmt: skip
def digest(context: Context, arguments: list[bytes]) -> Reply:
    """DIGEST key."""
    value = read_string(context, arguments[1])
    return None if value is None else bulk(_digest_of(value))


@command(
    "DELEX", arity=-2, flags=Flag.WRITE | Flag.FAST, group=Group.STRING, since="8.4.0",
    summary="Deletes a key, optionally only if its string or digest meets a condition.",
    complexity=_COST, keys=[Keys(("RW", "delete", "variable_flags"))], categories=["@string"],
    arguments=[KEY, Argument("condition", "oneof", optional=True, arguments=COMPARISON_ARGUMENTS)],
)  # fmt: skip
def delex(context: Context, arguments: list[bytes]) -> Reply:
    """DELEX key [IFEQ value | IFNE value | IFDEQ digest | IFDNE digest]."""
    if len(arguments) not in (2, 4):
        raise CommandError(wrong_arguments("delex"))
    live = context.database.get(arguments[1])
    if live is None:
        return ZERO
    if len(arguments) == 4:
        if not is_string(live):
            raise CommandError("ERR Key should be of string type if conditions are specified")
        comparison = arguments[2].upper()
        if comparison not in COMPARISONS:
            raise CommandError("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE")
        if not is_met(comparison, arguments[3], string_in(context.database, arguments[1], live)):
            return ZERO
    context.effects.delete(context.database, arguments[1])
    return ONE


@command(
    "DELIFEQ", arity=3, flags=Flag.WRITE | Flag.FAST, group=Group.STRING, since="9.0.0",
    summary="Deletes a key if it has the given string. This is a command of Valkey.",
    complexity=_COST, keys=[Keys(("RM", "delete"))], categories=["@string"],
    arguments=[KEY, VALUE],
)  # fmt: skip
def delifeq(context: Context, arguments: list[bytes]) -> Reply:
    """DELIFEQ key value."""
    if context.database.get_string(arguments[1]) != arguments[2]:
        return ZERO
    context.effects.delete(context.database, arguments[1])
    return ONE
