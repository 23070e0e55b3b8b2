"""Predicts which collections a transaction or script needs whole (keyspace/on_disk.py).

They are loaded in slices before it starts. If one is missed, all clients wait for its load.
"""

import re
from typing import TYPE_CHECKING, Final

from meridian_resp.keyspace import stored_elements
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.on_disk import Need
from meridian_resp.protocol.numbers import parse_int64
from meridian_resp.session.registry import Group

if TYPE_CHECKING:
    from meridian_resp.session.registry import CommandSpec, CommandTable

#: Commands that need the elements of their keys.
_ELEMENT_GROUPS: Final = (
    Group.HASH, Group.LIST, Group.SET, Group.SORTED_SET, Group.GEO, Group.STREAM, Group.SCRIPTING,
    Group.JSON,
)  # fmt: skip
_ELEMENT_COMMANDS: Final = frozenset({
    "copy", "dump", "move", "rename", "renamenx", "sort", "sort_ro",
})  # fmt: skip
#: Commands that do not load a large collection, besides those of streams (keyspace/on_disk.py).
_OPENING_COMMANDS: Final = frozenset({
    "hdel", "hexists", "hget", "hincrby", "hincrbyfloat", "hlen", "hmget", "hmset", "hscan",
    "hset", "hsetnx", "hstrlen", "sadd", "scard", "sismember", "smismember", "smove", "srem",
    "sscan", "zadd", "zcard", "zincrby", "zmscore", "zrem", "zscan", "zscore", "blmove", "blmpop",
    "blpop", "brpop", "brpoplpush", "llen", "lmove", "lmpop", "lpop", "lpush", "lpushx",
    "ltrim", "rpop", "rpoplpush", "rpush", "rpushx",
})  # fmt: skip
#: Commands that load a collection only if their range is long or far from its ends.
_RANGE_COMMANDS: Final = frozenset({"lindex", "lrange", "xrange", "xread", "xrevrange"})
_KINDS: Final = {Group.HASH: Kind.HASH, Group.LIST: Kind.LIST, Group.SET: Kind.SET}
#: A call in a script: the name of the command, and a key that is followed by the range 0, -1.
_CALL: Final = re.compile(
    rb"""call ?\(\s*['"](\w+)['"](,[^,]{1,99},['"\s]*0['"\s]*,['"\s]*-1\b)?"""
)


def uses_elements(spec: CommandSpec) -> bool:
    return spec.group in _ELEMENT_GROUPS or spec.name in _ELEMENT_COMMANDS


def need_of(spec: CommandSpec, arguments: list[bytes]) -> Need:
    """Returns what a queued command needs of its keys."""
    if spec.name in _RANGE_COMMANDS:
        return Need.WHOLE if _is_long_range(spec, arguments[2:]) else Need.UNKNOWN
    if spec.group is Group.SCRIPTING:
        return Need.UNKNOWN
    is_opening = spec.group is Group.STREAM or spec.name in _OPENING_COMMANDS
    return Need.FEW_ELEMENTS if is_opening else Need.WHOLE


def _is_long_range(spec: CommandSpec, words: list[bytes]) -> bool:
    if spec.group is Group.STREAM:
        return words == ([b"+", b"-"] if spec.name == "xrevrange" else [b"-", b"+"])
    indexes, most = [parse_int64(word) or 0 for word in words], stored_elements.RANGE_ELEMENTS_MAX
    is_at_head = all(0 <= one < most for one in indexes)
    return not is_at_head and not all(-most <= one < 0 for one in indexes)


def kinds_needed_whole(source: bytes, commands: CommandTable[CommandSpec]) -> frozenset[int]:
    """Returns the kinds of collections that the commands in the text of a script load."""
    kinds = set()
    for name, is_whole_range in set(_CALL.findall(source)):
        spec = commands.find(name)
        if spec is not None and spec.group in _KINDS:
            arguments = [name, b"", b"0", b"-1"] if is_whole_range else []
            if need_of(spec, arguments) is Need.WHOLE:
                kinds.add(_KINDS[spec.group])
    return frozenset(kinds)
