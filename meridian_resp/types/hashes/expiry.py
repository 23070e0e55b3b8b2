"""The commands for fields that expire, and HGETDEL, which has the same form.

Handlers never see an expired field; see `Database.value_of`.
"""

from collections.abc import Mapping
from typing import TYPE_CHECKING, Final

from meridian_resp.commands.arguments import (
    INT32_MAX,
    bounded_integer_argument,
    check_value,
    integer_argument,
    shown,
)
from meridian_resp.commands.declarations import (
    EXPIRY_TIMES,
    EXPIRY_UNITS,
    KEY,
    READ,
    READ_AND_DELETE,
    READ_AND_UPDATE,
    UPDATE,
    VALUE,
    integer,
    word,
)
from meridian_resp.errors import CommandError, invalid_expire, wrong_arguments
from meridian_resp.keyspace.changes import Elements
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.protocol.numbers import INT64_MAX
from meridian_resp.protocol.replies import ONE, ZERO, Reply, array
from meridian_resp.protocol.replies import integer as integer_reply
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Argument, Flag, Group
from meridian_resp.session.reply_limit import limited_values
from meridian_resp.types.hashes.commands import FAST_GROWTH, FAST_READ, FIELD, FIELDS, read_hash
from meridian_resp.types.hashes.expiries import COMMAND_EXPIRY_MS_MAX
from meridian_resp.types.hashes.value import FieldUpdate, Hash

if TYPE_CHECKING:
    from meridian_resp.keyspace.changes import Change
    from meridian_resp.session.context import Context

#: The version of the protocol between nodes that has the records of expiring fields.
PROTOCOL: Final = 4
OLD_NODES: Final = "ERR Fields can expire when all nodes of the cluster are upgraded"
NO_FIELDS: Final = "ERR Mandatory argument FIELDS is missing or not at the right position"
BAD_COUNT: Final = "ERR Number of fields must be a positive integer"
WRONG_COUNT: Final = "ERR The `numfields` parameter must match the number of arguments"
TWO_EXPIRIES: Final = "ERR Only one of EX, PX, EXAT, PXAT or KEEPTTL arguments can be specified"
#: The replies for one field.
_NO_FIELD, _NO_EXPIRY, _NOT_MET, _CHANGED, _DELETED = -2, -1, 0, 1, 2

CHANGING: Final = Flag.WRITE | Flag.FAST
COMPLEXITY: Final = "O(N log M) for N given fields of a hash with M expiring fields"
LOOKUPS: Final = "O(N) where N is the number of fields."
VARYING: Final = ("nondeterministic_output",)
COUNTED_FIELDS: Final = Argument(
    "fields", "block", "FIELDS", arguments=(integer("numfields"), FIELDS)
)
CONDITION: Final = Argument(
    "condition", "oneof", optional=True, arguments=(word("nx"), word("xx"), word("gt"), word("lt"))
)


def check_protocol(context: Context) -> None:
    """Raises CommandError if the cluster has nodes that could not read an expiring field."""
    context.require_protocol(PROTOCOL, OLD_NODES)


def field_events(arguments: list[bytes], key: bytes, change: Change) -> tuple[str, ...]:
    """Names the keyspace events of the commands in this module."""
    del arguments, key
    assert isinstance(change, Elements)
    update = change.change
    if not isinstance(update, FieldUpdate):
        return ("hdel",)
    is_expiring = any(update.expiries.values())
    if update.values:
        return ("hset", "hexpire") if is_expiring else ("hset",)
    return ("hexpire" if is_expiring else "hpersist",)


@command(
    "HEXPIRE", arity=-6, flags=CHANGING, group=Group.HASH, since="7.4.0",
    summary="Sets the expiry time of fields of a hash in seconds from now.",
    complexity=COMPLEXITY, keys=[UPDATE], categories=["@hash"], event=field_events,
    arguments=[KEY, integer("seconds"), CONDITION, COUNTED_FIELDS],
)  # fmt: skip
def hexpire(context: Context, arguments: list[bytes]) -> Reply:
    return _set_expiries(context, arguments, b"EX")


@command(
    "HPEXPIRE", arity=-6, flags=CHANGING, group=Group.HASH, since="7.4.0",
    summary="Sets the expiry time of fields of a hash in milliseconds from now.",
    complexity=COMPLEXITY, keys=[UPDATE], categories=["@hash"], event=field_events,
    arguments=[KEY, integer("milliseconds"), CONDITION, COUNTED_FIELDS],
)  # fmt: skip
def hpexpire(context: Context, arguments: list[bytes]) -> Reply:
    return _set_expiries(context, arguments, b"PX")


@command(
    "HEXPIREAT", arity=-6, flags=CHANGING, group=Group.HASH, since="7.4.0",
    summary="Sets the expiry time of fields of a hash as a Unix time in seconds.",
    complexity=COMPLEXITY, keys=[UPDATE], categories=["@hash"], event=field_events,
    arguments=[KEY, Argument("unix-time-seconds", "unix-time"), CONDITION, COUNTED_FIELDS],
)  # fmt: skip
def hexpireat(context: Context, arguments: list[bytes]) -> Reply:
    return _set_expiries(context, arguments, b"EXAT")


@command(
    "HPEXPIREAT", arity=-6, flags=CHANGING, group=Group.HASH, since="7.4.0",
    summary="Sets the expiry time of fields of a hash as a Unix time in milliseconds.",
    complexity=COMPLEXITY, keys=[UPDATE], categories=["@hash"], event=field_events,
    arguments=[KEY, Argument("unix-time-milliseconds", "unix-time"), CONDITION, COUNTED_FIELDS],
)  # fmt: skip
def hpexpireat(context: Context, arguments: list[bytes]) -> Reply:
    return _set_expiries(context, arguments, b"PXAT")


def _set_expiries(context: Context, arguments: list[bytes], option: bytes) -> Reply:
    """HEXPIRE key time [NX | XX | GT | LT] FIELDS count field [field ...]."""
    key, condition = arguments[1], arguments[3].upper()
    current = context.database.get_collection(key, Hash) or Hash()
    at_ms = _time(context, arguments, option, arguments[2])
    start = 4 if condition in (b"NX", b"XX", b"GT", b"LT") else 3
    fields = _fields(arguments, start, "ERR Parameter `numFields` should be greater than 0")
    is_past = at_ms <= context.keyspace.state.now_ms
    changed: dict[bytes, int] = {}
    results = []
    for field in fields:
        if field not in current.fields or (is_past and field in changed):
            results.append(_NO_FIELD)
        elif _is_met(condition, changed.get(field) or current.expiry_ms(field), at_ms):
            changed[field] = at_ms
            results.append(_DELETED if is_past else _CHANGED)
        else:
            results.append(_NOT_MET)
    _expire(context, key, list(changed), at_ms)
    return array([integer_reply(result) for result in results])


def _is_met(condition: bytes, old_ms: int, new_ms: int) -> bool:
    """A field without an expiry (0) counts as one that expires later than any other."""
    match condition:
        case b"NX":
            return not old_ms
        case b"XX":
            return bool(old_ms)
        case b"GT":
            return 0 < old_ms < new_ms
        case b"LT":
            return not old_ms or new_ms < old_ms
    return True


@command(
    "HTTL", arity=-5, flags=FAST_READ, group=Group.HASH, since="7.4.0",
    summary="Returns the seconds until fields of a hash expire.", complexity=LOOKUPS,
    keys=[READ], categories=["@hash"], arguments=[KEY, COUNTED_FIELDS], tips=VARYING,
)  # fmt: skip
def httl(context: Context, arguments: list[bytes]) -> Reply:
    return _read_expiries(context, arguments, b"EX")


@command(
    "HPTTL", arity=-5, flags=FAST_READ, group=Group.HASH, since="7.4.0",
    summary="Returns the milliseconds until fields of a hash expire.", complexity=LOOKUPS,
    keys=[READ], categories=["@hash"], arguments=[KEY, COUNTED_FIELDS], tips=VARYING,
)  # fmt: skip
def hpttl(context: Context, arguments: list[bytes]) -> Reply:
    return _read_expiries(context, arguments, b"PX")


@command(
    "HEXPIRETIME", arity=-5, flags=FAST_READ, group=Group.HASH, since="7.4.0",
    summary="Returns the expiry times of fields of a hash as Unix times in seconds.",
    complexity=LOOKUPS, keys=[READ], categories=["@hash"], arguments=[KEY, COUNTED_FIELDS],
)  # fmt: skip
def hexpiretime(context: Context, arguments: list[bytes]) -> Reply:
    return _read_expiries(context, arguments, b"EXAT")


@command(
    "HPEXPIRETIME", arity=-5, flags=FAST_READ, group=Group.HASH, since="7.4.0",
    summary="Returns the expiry times of fields of a hash as Unix times in milliseconds.",
    complexity=LOOKUPS, keys=[READ], categories=["@hash"], arguments=[KEY, COUNTED_FIELDS],
)  # fmt: skip
def hpexpiretime(context: Context, arguments: list[bytes]) -> Reply:
    return _read_expiries(context, arguments, b"PXAT")


def _read_expiries(context: Context, arguments: list[bytes], option: bytes) -> Reply:
    """HTTL key FIELDS count field [field ...]: seconds are rounded up."""
    current = read_hash(context, arguments[1]) or Hash()
    unit_ms, is_relative = EXPIRY_UNITS[option]
    base_ms = context.now_ms if is_relative else 0
    results = []
    for field in _fields(arguments, 2):
        if at_ms := current.expiry_ms(field):
            results.append((at_ms - base_ms + unit_ms - 1) // unit_ms)
        else:
            results.append(_NO_EXPIRY if field in current.fields else _NO_FIELD)
    return array([integer_reply(result) for result in results])


@command(
    "HPERSIST", arity=-5, flags=CHANGING, group=Group.HASH, since="7.4.0",
    summary="Removes the expiry time of fields of a hash.", complexity=COMPLEXITY,
    keys=[UPDATE], categories=["@hash"], arguments=[KEY, COUNTED_FIELDS], event=field_events,
)  # fmt: skip
def hpersist(context: Context, arguments: list[bytes]) -> Reply:
    """HPERSIST key FIELDS count field [field ...]."""
    current = context.database.get_collection(arguments[1], Hash) or Hash()
    changed: dict[bytes, int] = {}
    results = []
    for field in _fields(arguments, 2):
        if current.expiry_ms(field) and field not in changed:
            changed[field] = 0
            results.append(_CHANGED)
        else:
            results.append(_NO_EXPIRY if field in current.fields else _NO_FIELD)
    _update(context, arguments[1], {}, changed)
    return array([integer_reply(result) for result in results])


@command(
    "HGETEX", arity=-5, flags=CHANGING, group=Group.HASH, since="8.0.0",
    summary="Returns the values of fields of a hash, and may change their expiry time.",
    complexity=COMPLEXITY, keys=[READ_AND_UPDATE], categories=["@hash"], event=field_events,
    arguments=[
        KEY,
        Argument("expiration", "oneof", optional=True, arguments=(*EXPIRY_TIMES, word("persist"))),
        COUNTED_FIELDS,
    ],
)  # fmt: skip
def hgetex(context: Context, arguments: list[bytes]) -> Reply:
    """HGETEX key [EX s | PX ms | EXAT s | PXAT ms | PERSIST] FIELDS count field [field ...]."""
    key, option = arguments[1], arguments[2].upper()
    current = context.database.get_collection(key, Hash) or Hash()
    if option in EXPIRY_UNITS:
        at_ms = _time(context, arguments, option, arguments[3])
        fields = _fields(arguments, 4)
        _expire(context, key, [field for field in fields if field in current.fields], at_ms)
        return _values(
            context, current, fields, are_deleted=at_ms <= context.keyspace.state.now_ms
        )
    fields = _fields(arguments, 3 if option == b"PERSIST" else 2)
    if option == b"PERSIST":
        _update(context, key, {}, {field: 0 for field in fields if current.expiry_ms(field)})
    return _values(context, current, fields, are_deleted=False)


@command(
    "HGETDEL", arity=-5, flags=CHANGING, group=Group.HASH, since="8.0.0",
    summary="Returns the values of fields of a hash, and deletes the fields.", complexity=LOOKUPS,
    keys=[READ_AND_DELETE], categories=["@hash"], arguments=[KEY, COUNTED_FIELDS], event="hdel",
)  # fmt: skip
def hgetdel(context: Context, arguments: list[bytes]) -> Reply:
    """HGETDEL key FIELDS count field [field ...]."""
    current = context.database.get_collection(arguments[1], Hash) or Hash()
    fields = _fields(arguments, 2)
    _delete(context, arguments[1], [field for field in fields if field in current.fields])
    return _values(context, current, fields, are_deleted=True)


def _values(context: Context, current: Hash, fields: list[bytes], *, are_deleted: bool) -> Reply:
    """If the command deletes the fields, a repeated one has a value only the first time."""
    found = {field: current.fields[field] for field in fields if field in current.fields}
    values = [found.pop(field, None) if are_deleted else found.get(field) for field in fields]
    return limited_values(context, values)


@command(
    "HSETEX", arity=-6, flags=FAST_GROWTH, group=Group.HASH, since="8.0.0",
    summary="Sets fields of a hash together with their expiry time.", complexity=COMPLEXITY,
    keys=[UPDATE], categories=["@hash"], event=field_events,
    arguments=[
        KEY,
        Argument("condition", "oneof", optional=True, arguments=(word("fnx"), word("fxx"))),
        Argument("expiration", "oneof", optional=True, arguments=(*EXPIRY_TIMES, word("keepttl"))),
        Argument(
            "fields", "block", "FIELDS",
            arguments=(
                integer("numfields"),
                Argument("data", "block", multiple=True, arguments=(FIELD, VALUE)),
            ),
        ),
    ],
)  # fmt: skip
def hsetex(context: Context, arguments: list[bytes]) -> Reply:
    """HSETEX key [FNX | FXX] [EX s | ... | KEEPTTL] FIELDS count field value [field value ...]."""
    key = arguments[1]
    condition, option, at_ms, start = _hsetex_options(context, arguments)
    values = dict(zip(arguments[start::2], arguments[start + 1 :: 2], strict=True))
    for value in values.values():
        check_value(context, value)
    current = context.database.get_collection(key, Hash)
    if condition:
        present = 0 if current is None else sum([field in current.fields for field in values])
        if present != (len(values) if condition == b"FXX" else 0):
            return ZERO
    if option in EXPIRY_UNITS and at_ms <= context.keyspace.state.now_ms:
        _update(context, key, values, {})
        _delete(context, key, list(values))
    else:
        _update(context, key, values, {} if option == b"KEEPTTL" else dict.fromkeys(values, at_ms))
    return ONE


def _hsetex_options(context: Context, arguments: list[bytes]) -> tuple[bytes, bytes, int, int]:
    """Returns the condition, the expiry option, its time, and the index of the first field."""
    condition = option = b""
    at_ms, index = 0, 2
    # Valid options take at most three arguments, so the arity keeps `index` within bounds.
    while (name := arguments[index].upper()) != b"FIELDS":
        if name in (b"FNX", b"FXX"):
            if condition:
                raise CommandError("ERR Only one of FXX or FNX arguments can be specified")
            condition = name
        elif name not in EXPIRY_UNITS and name != b"KEEPTTL":
            raise CommandError(f"ERR unknown argument: {shown(arguments[index])}")
        elif option:
            raise CommandError(TWO_EXPIRIES)
        else:
            option = name
            if name in EXPIRY_UNITS:
                index += 1
                at_ms = _time(context, arguments, name, arguments[index])
        index += 1
    left = len(arguments) - index - 2
    if left >= 2:
        refusal = "ERR invalid number of fields"
        if 2 * bounded_integer_argument(arguments[index + 1], 1, INT32_MAX, refusal) == left:
            return condition, option, at_ms, index + 2
    raise CommandError(wrong_arguments("hsetex"))


# --- arguments ---


def _fields(arguments: list[bytes], start: int, bad_count: str = BAD_COUNT) -> list[bytes]:
    """Parses `FIELDS count field [field ...]`, which begins at `start`."""
    if arguments[start].upper() != b"FIELDS":
        raise CommandError(NO_FIELDS)
    count = arguments[start + 1] if start + 1 < len(arguments) else b""
    fields = arguments[start + 2 :]
    if bounded_integer_argument(count, 1, INT64_MAX, bad_count) != len(fields):
        raise CommandError(WRONG_COUNT)
    return fields


def _time(context: Context, arguments: list[bytes], option: bytes, text: bytes) -> int:
    """Parses the time of an option such as EX; returns Unix milliseconds."""
    unit_ms, is_relative = EXPIRY_UNITS[option]
    amount = integer_argument(text)
    if amount < 0:
        raise CommandError("ERR invalid expire time, must be >= 0")
    at_ms = amount * unit_ms + (context.now_ms if is_relative else 0)
    if at_ms > COMMAND_EXPIRY_MS_MAX:
        raise CommandError(invalid_expire(shown(arguments[0]).lower()))
    return at_ms


# --- effects ---


def _expire(context: Context, key: bytes, fields: list[bytes], at_ms: int) -> None:
    if at_ms <= context.keyspace.state.now_ms:
        _delete(context, key, fields)
    else:
        _update(context, key, {}, dict.fromkeys(fields, at_ms))


def _update(
    context: Context, key: bytes, values: Mapping[bytes, bytes], expiries: Mapping[bytes, int]
) -> None:
    if any(expiries.values()):
        check_protocol(context)
    if values or expiries:
        context.effects.change(context.database, key, Kind.HASH, FieldUpdate(values, expiries))


def _delete(context: Context, key: bytes, fields: list[bytes]) -> None:
    if fields:
        context.effects.change(context.database, key, Kind.HASH, dict.fromkeys(fields))
