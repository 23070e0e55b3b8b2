"""MONITOR and the format of its lines."""

from typing import TYPE_CHECKING

from meridian_resp.errors import CommandError
from meridian_resp.protocol.replies import OK, Reply
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Flag, Group

if TYPE_CHECKING:
    from meridian_resp.session.context import Context

_NAMED = {
    "\\": "\\\\",
    '"': '\\"',
    "\n": "\\n",
    "\r": "\\r",
    "\t": "\\t",
    "\a": "\\a",
    "\b": "\\b",
}
#: The printable form of each byte. `re.sub` would need over 100 bytes of memory for each escape.
_ESCAPES = [
    _NAMED.get(chr(byte), chr(byte) if 32 <= byte < 127 else f"\\x{byte:02x}")
    for byte in range(256)
]


def quote(argument: bytes) -> bytes:
    """An argument between quotes, printable, as redis-cli reads it back."""
    return b'"%b"' % argument.decode("latin-1").translate(_ESCAPES).encode()


def format_monitor_line(
    now_s: float, database_index: int, address: str, arguments: list[bytes]
) -> bytes:
    """Returns the encoded MONITOR line of a command.

    `+1339518083.107412 [0 127.0.0.1:60866] "keys" "*"`: Unix seconds with microseconds, database
    and client address, then every argument quoted. The caller removes passwords.
    """
    who = f"+{now_s:.6f} [{database_index} {address}]".encode("utf-8", "surrogateescape")
    words = b" ".join([quote(argument) for argument in arguments])
    return b"%b %b\r\n" % (who, words)


@command(
    "MONITOR", arity=1, flags=Flag.ADMIN | Flag.NOSCRIPT | Flag.LOADING | Flag.STALE,
    group=Group.SERVER, since="1.0.0", summary="Shows every command that the server executes.",
    complexity="",
)  # fmt: skip
def monitor(context: Context, arguments: list[bytes]) -> Reply:
    """MONITOR: from now on, every command of every client."""
    if context.server.is_in_transaction:
        raise CommandError("ERR MONITOR isn't allowed for DENY BLOCKING client")
    if context.session.is_monitor:
        return b""  # not answered again, as in Redis
    context.server.add_monitor(context.session)
    context.note_connection_change()
    return OK
