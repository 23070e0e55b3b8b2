"""DEBUG: the subcommands that tests use. None of them crashes the server or leaks memory.

Off unless `enable-debug-command` allows it, as in Redis 7. SLEEP stops the whole server, because
that is what it is for.
"""

import logging
import time
from collections.abc import Callable, Generator, Mapping
from typing import TYPE_CHECKING, Final

from meridian_resp.commands.arguments import shown
from meridian_resp.commands.help_lines import help_reply, refuse_call
from meridian_resp.commands.object_inspection import encoding_of
from meridian_resp.config.choices import Permission
from meridian_resp.config.errors import ValueRefusedError
from meridian_resp.config.values import parse_memory
from meridian_resp.errors import NO_SUCH_KEY, NOT_IN_MULTI, CommandError
from meridian_resp.keyspace.digests import (
    EMPTY,
    database_digest,
    exclusive_or,
    joined,
    key_digest,
    with_value,
)
from meridian_resp.keyspace.jobs import NotInMemory, finish
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.scanning import walk_in_slices
from meridian_resp.keyspace.values import Live
from meridian_resp.protocol.numbers import parse_double, parse_int64
from meridian_resp.protocol.replies import (
    OK,
    ONE,
    ZERO,
    Boolean,
    Double,
    Map,
    Push,
    Reply,
    SetReply,
    Verbatim,
    array,
    bulk,
    encode,
    error,
    integer,
    simple,
)
from meridian_resp.session.handlers import command
from meridian_resp.session.outcomes import Later, Outcome, Slices
from meridian_resp.session.registry import Flag, Group

if TYPE_CHECKING:
    from meridian_resp.keyspace.database import Database
    from meridian_resp.session.context import Context


logger = logging.getLogger(__name__)

NOT_ALLOWED: Final = (
    'ERR DEBUG command not allowed. If the enable-debug-command option is set to "local", you '
    "can run it from a local connection, otherwise you need to set this option in the "
    "configuration file, and then restart the server."
)
BAD_THRESHOLD: Final = "ERR argument must be a memory value bigger than 1 and smaller than 4gb"
THRESHOLD_BYTES_MAX: Final = 4095 << 20
LOCAL_HOSTS: Final = ("127.0.0.1:", "[::1]:")

HELP = (
    ("DIGEST", "A hex digest of all data. Equal data gives equal digests on any node."),
    ("DIGEST-VALUE <key> [<key> ...]", "Hex digests of the values of keys."),
    ("ERROR <string>", "Return an error with this text, for tests of clients."),
    ("LOG <message>", "Log a message."),
    ("OBJECT <key>", "How the value of a key is represented."),
    (
        "PROTOCOL <type>",
        "Answer an example of a type of reply: string, integer, double, bignum, null, array,\n"
        "set, map, attrib, push, verbatim, true, false.",
    ),
    (
        "QUICKLIST-PACKED-THRESHOLD <size>",
        "Store a list as one record per element, not packed, if an element has at least this\n"
        "size. With 0, only the size of the whole list decides.",
    ),
    (
        "RELOAD",
        "Flush all data to tables and empty the caches, so that everything that is read from\n"
        "now on comes from disk. A cluster node keeps the caches of its partitions.",
    ),
    (
        "SET-ACTIVE-EXPIRE <0|1>",
        "With 0, expired keys are deleted only when they are accessed.",
    ),
    (
        "SET-DISABLE-DENY-SCRIPTS <0|1>",
        "With 1, scripts may call DEBUG.",
    ),
    ("SLEEP <seconds>", "Block the server for this many seconds, such as 0.5."),
)


@command(
    "DEBUG", arity=-2, group=Group.SERVER, since="1.0.0",
    flags=(
        Flag.ADMIN | Flag.NOSCRIPT | Flag.LOADING | Flag.STALE | Flag.PROTECTED | Flag.LONG
    ),
    summary="Runs a subcommand for tests; DEBUG HELP lists them.",
    complexity="That of the subcommand",
    documentation_flags=["syscmd"],
)  # fmt: skip
def debug(context: Context, arguments: list[bytes]) -> Outcome:
    """DEBUG word [argument ...]."""
    permission = context.settings.enable_debug_command
    is_local = context.session.is_unix or context.session.address.startswith(LOCAL_HOSTS)
    if permission is Permission.NO or (permission is Permission.LOCAL and not is_local):
        raise CommandError(NOT_ALLOWED)
    word = arguments[1].lower()
    least, most, handler = SUBCOMMANDS.get(word, (0, 0, None))
    if handler is None or not least <= len(arguments) <= most:
        refuse_call("DEBUG", arguments)
    return handler(context, arguments)


def _help(context: Context, arguments: list[bytes]) -> Outcome:
    return help_reply("DEBUG", HELP)


def _sleep(context: Context, arguments: list[bytes]) -> Outcome:
    # As in Redis, invalid numbers are 0.
    seconds = parse_double(arguments[2]) or 0.0
    if seconds > 0:
        time.sleep(seconds)
    return OK


def _error(context: Context, arguments: list[bytes]) -> Outcome:
    return error(shown(arguments[2]))


def _log(context: Context, arguments: list[bytes]) -> Outcome:
    logger.warning("DEBUG LOG: %s", arguments[2].decode("utf-8", "replace"))
    return OK


def _object(context: Context, arguments: list[bytes]) -> Outcome:
    key = arguments[2]
    # Tests use this command to see that an expired string is not deleted yet.
    stored = context.database.peek(key)
    is_string = isinstance(stored, bytes) or stored.kind in (Kind.STRING, Kind.PAGED_STRING)
    live = stored if is_string else context.database.get(key)
    if live is None:
        raise CommandError(NO_SUCH_KEY)
    value = context.database.value_of(key, live)
    encoding = encoding_of(value, context.settings)
    length = len(value) if isinstance(value, bytes) else len(value.pack())
    return simple(
        f"Value at:{id(value):#x} refcount:1 encoding:{encoding} serializedlength:{length}"
    )


def _protocol(context: Context, arguments: list[bytes]) -> Outcome:
    reply = example_reply(shown(arguments[2]).lower(), context.session.protocol)
    if reply is None:
        raise CommandError(TYPES_ERROR)
    return reply[0]


def _set_active_expire(context: Context, arguments: list[bytes]) -> Outcome:
    context.server.set_active_expiry((parse_int64(arguments[2]) or 0) != 0)
    return OK


def _set_disable_deny_scripts(context: Context, arguments: list[bytes]) -> Outcome:
    context.server.scripts.allow_debug((parse_int64(arguments[2]) or 0) != 0)
    return OK


def _packed_threshold(context: Context, arguments: list[bytes]) -> Outcome:
    try:
        size = parse_memory(shown(arguments[2]))
    except ValueRefusedError:
        raise CommandError(BAD_THRESHOLD) from None
    if size > THRESHOLD_BYTES_MAX:
        raise CommandError(BAD_THRESHOLD)
    context.keyspace.state.list_threshold_bytes = size
    return OK


def _reload(context: Context, arguments: list[bytes]) -> Outcome:
    server, keyspace = context.server, context.keyspace
    if server.is_in_transaction:
        raise CommandError(NOT_IN_MULTI)

    async def reload() -> Reply:
        await server.flush_storage()
        for database in keyspace.databases:
            keyspace.state.garbage.extend(database.drop_cache())
        keyspace.state.has_uncached_keys = True
        return OK

    return Later(reload)


def _digest_value(context: Context, arguments: list[bytes]) -> Outcome:
    replies = []
    for key in arguments[2:]:
        live = _loaded(context.database, key)
        digest = EMPTY if live is None else with_value(EMPTY, live)
        replies.append(simple(digest.hex()))
    return array(replies)


def _loaded(database: Database, key: bytes) -> Live | None:
    """Returns a value with all elements loaded, without slices: hashing takes longer anyway."""
    part = database.state.find_database(database.index, key) or database
    while True:
        live = part.get(key)
        try:
            if live is not None:
                part.value_of(key, live)
            return live
        except NotInMemory as missing:
            finish(missing.load)


def _digest(context: Context, arguments: list[bytes]) -> Outcome:
    return Slices(_digest_in_slices(context))


class _Signature:
    """The combined digest of the keys visited so far."""

    def __init__(self, database: Database) -> None:
        self._database = database
        self.digest = EMPTY
        self.is_empty = True

    def visit(self, key: bytes, kind: int) -> None:
        """Adds a key."""
        live = _loaded(self._database, key)
        if live is not None:
            self.digest = joined(self.digest, key_digest(key, live))
            self.is_empty = False


def _digest_in_slices(context: Context) -> Generator[None, None, Reply]:
    """Reads all keys in slices; the result is exact if no data is written at the same time."""
    digest = EMPTY
    for database in context.keyspace.databases:
        signature = _Signature(database)
        yield from walk_in_slices(database, signature.visit)
        if not signature.is_empty:
            digest = exclusive_or(database_digest(digest, database.index), signature.digest)
    return simple(digest.hex())


Subcommand = Callable[["Context", list[bytes]], Outcome]

#: Minimum and maximum number of arguments, including DEBUG and the subcommand, and the handler.
SUBCOMMANDS: Final[Mapping[bytes, tuple[int, int, Subcommand]]] = {
    b"digest": (2, 2, _digest),
    b"digest-value": (2, 1 << 20, _digest_value),
    b"error": (3, 3, _error),
    b"help": (2, 2, _help),
    b"log": (3, 3, _log),
    b"object": (3, 3, _object),
    b"protocol": (3, 3, _protocol),
    b"quicklist-packed-threshold": (3, 3, _packed_threshold),
    b"reload": (2, 2, _reload),
    b"set-active-expire": (3, 3, _set_active_expire),
    b"set-disable-deny-scripts": (3, 3, _set_disable_deny_scripts),
    b"sleep": (3, 3, _sleep),
}


TYPES_ERROR: Final = (
    "ERR Wrong protocol type name. Please use one of the following: "
    "string|integer|double|bignum|null|array|set|map|attrib|push|verbatim|true|false"
)
_NUMBERS: Final = (ZERO, ONE, integer(2))
_BIG_NUMBER: Final = b"1234567999999999999999999999999999999"
_AFTER_ATTRIBUTE: Final = bulk(b"Some real reply following the attribute")


def example_reply(kind: str, protocol: int) -> tuple[Reply] | None:
    """Returns an example reply in a tuple, as the reply may be None; None for an unknown type.

    Raises:
        CommandError: RESP2 has no such type and no substitute.
    """
    if kind in _SAME_IN_BOTH:
        return (_SAME_IN_BOTH[kind],)
    maker = _BY_PROTOCOL.get(kind)
    return None if maker is None else (maker(protocol),)


def _big_number(protocol: int) -> bytes:
    return b"(%b\r\n" % _BIG_NUMBER if protocol >= 3 else bulk(_BIG_NUMBER)


def _attribute(protocol: int) -> bytes:
    if protocol < 3:
        return _AFTER_ATTRIBUTE
    pair = bulk(b"key-popularity") + array([bulk(b"key:123"), integer(90)])
    return b"|1\r\n" + pair + _AFTER_ATTRIBUTE


def _push(protocol: int) -> bytes:
    if protocol < 3:
        raise CommandError("ERR RESP2 is not supported by this command")
    push = encode(Push([bulk(b"server-cpu-usage"), integer(42)]), protocol)
    return push + bulk(b"Some real reply following the push reply")


_SAME_IN_BOTH: Final[Mapping[str, Reply]] = {
    "string": bulk(b"Hello World"),
    "integer": integer(12345),
    "double": Double(3.141),
    "null": None,
    "array": array(_NUMBERS),
    "set": SetReply(_NUMBERS),
    "map": Map([(number, Boolean(number == ONE)) for number in _NUMBERS]),
    "verbatim": Verbatim(b"This is a verbatim\nstring"),
    "true": Boolean(True),
    "false": Boolean(False),
}
_BY_PROTOCOL: Final[Mapping[str, Callable[[int], bytes]]] = {
    "bignum": _big_number,
    "attrib": _attribute,
    "push": _push,
}
