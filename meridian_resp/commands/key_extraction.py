"""Finds the keys among the arguments of a command by its key specifications.

This runs often, so keys at fixed positions are found without a loop over the specifications.
"""

import attrs

from meridian_resp.errors import CommandError
from meridian_resp.protocol.numbers import parse_int64
from meridian_resp.session.outcomes import stream_options
from meridian_resp.session.permissions import access_of
from meridian_resp.session.registry import CommandSpec, Flag, Group, Keys

NO_KEYS = "ERR The command has no key arguments"
BAD_COUNT = "ERR Invalid arguments specified for command"


@attrs.frozen
class FoundKey:
    """A key among the arguments, and the flags of the specification that found it."""

    key: bytes
    flags: tuple[str, ...]


def keys_of(spec: CommandSpec, arguments: list[bytes]) -> list[bytes]:
    """Returns the keys of a call with valid arity, in the order of the specifications.

    Returns no keys if the arguments are invalid, for example if the number of keys is not a
    number; the handler will refuse the command. Shard channels are not keys.
    """
    keys = spec.keys
    if not keys or spec.group is Group.PUBSUB:
        return []
    if len(keys) == 1:
        first = keys[0]
        if first.keyword is None and first.count_at is None:
            if first.last == 0:
                return [arguments[first.first]]
            if first.last == -1 and not first.limit:
                return arguments[first.first :: first.step]
    return [arguments[place] for one in keys for place in _places(one, arguments)]


def keys_with_flags(spec: CommandSpec, arguments: list[bytes]) -> list[FoundKey]:
    """Returns the keys of a call with their access flags (COMMAND GETKEYSANDFLAGS).

    Raises:
        CommandError: the command takes no keys, or this call of it holds none.
    """
    if not spec.keys or spec.group is Group.PUBSUB:
        raise CommandError(NO_KEYS)
    found = [
        FoundKey(arguments[place], flags_in_use(spec, one, arguments))
        for one in spec.keys
        for place in _places(one, arguments)
    ]
    if not found and Flag.NO_MANDATORY_KEYS not in spec.flags:
        raise CommandError(BAD_COUNT)
    return found


def keys_with_access(spec: CommandSpec, arguments: list[bytes]) -> list[tuple[bytes, int]]:
    """Returns the keys of a call, each with the bits `READ` and `WRITE` that it needs.

    A command that only reveals metadata, such as TYPE, needs neither, but a pattern must match.
    """
    found = []
    for one in () if spec.group is Group.PUBSUB else spec.keys:
        is_variable = "variable_flags" in one.flags
        access = access_of(flags_in_use(spec, one, arguments) if is_variable else one.flags)
        for place in _places(one, arguments):
            found.append((arguments[place], access))
    return found


def flags_in_use(spec: CommandSpec, keys: Keys, arguments: list[bytes]) -> tuple[str, ...]:
    """Returns the flags of a specification. Those of some commands depend on the options."""
    if spec.name == "bitfield" and {b"SET", b"INCRBY"}.isdisjoint(map(bytes.upper, arguments[2:])):
        return ("RO", "access")
    if spec.name == "set" and spec.container is None and "variable_flags" in keys.flags:
        if any(argument.upper() == b"GET" for argument in arguments[3:]):
            return ("RW", "access", "update")
        is_compared = any(argument[:2].upper() == b"IF" for argument in arguments[3:])
        return ("RW" if is_compared else "OW", "update")
    if spec.name == "delex" and len(arguments) == 2:
        return ("RM", "delete")
    return tuple(flag for flag in keys.flags if flag not in ("variable_flags", "incomplete"))


def stream_keys(arguments: list[bytes]) -> list[int]:
    """Returns the indexes of the keys of XREAD or XREADGROUP; none if the call is invalid."""
    first = stream_options(arguments).get(b"STREAMS", len(arguments))
    count, is_odd = divmod(len(arguments) - first, 2)
    return [] if is_odd else list(range(first, first + count))


def _places(keys: Keys, arguments: list[bytes]) -> list[int]:
    """Indexes of the arguments that one specification names; none if the call is invalid."""
    if keys.search is not None:
        return keys.search(arguments)
    first = _begin(keys, arguments)
    if first is None:
        return []
    if keys.count_at is not None:
        at = first + keys.count_at
        count = parse_int64(arguments[at]) if at < len(arguments) else None
        if count is None or count < 1:
            return []
        last = at + 1 + (count - 1) * keys.step
        # Check the bound before building the list, because the client chooses the number.
        return list(range(at + 1, last + 1, keys.step)) if last < len(arguments) else []
    if keys.last >= 0:
        last = first + keys.last
    else:
        last = len(arguments) + keys.last
        if keys.limit > 1 and keys.last == -1:
            # Only the first part of the remaining arguments are keys (XREAD: as many keys as ids).
            last = first + (last - first + 1) // keys.limit - 1
    return list(range(first, last + 1, keys.step)) if last < len(arguments) else []


def _begin(keys: Keys, arguments: list[bytes]) -> int | None:
    """Index of the first key; None if the keyword before it is not there."""
    if keys.keyword is None:
        return keys.first if keys.first < len(arguments) else None
    wanted = keys.keyword.upper().encode()
    places = range(len(arguments))
    if keys.keyword_from > 0:
        looked_at = places[keys.keyword_from :]
    else:
        looked_at = places[len(arguments) + keys.keyword_from :: -1]
    for place in looked_at:
        if arguments[place].upper() == wanted and place + 1 < len(arguments):
            return place + 1
    return None
