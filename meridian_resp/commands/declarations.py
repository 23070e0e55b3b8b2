"""Pieces that many command declarations share: key specifications and arguments.

Names of the key specifications follow Redis' flags: RO read only, RW read and write, OW
overwrite without reading, RM delete.
"""

from typing import Final

from meridian_resp.session.registry import Argument, Keys

READ: Final = Keys(("RO", "access"))
#: Reads a key's metadata, but not its value.
LOOK: Final = Keys(("RO",))
READ_AND_UPDATE: Final = Keys(("RW", "access", "update"))
READ_AND_DELETE: Final = Keys(("RW", "access", "delete"))
UPDATE: Final = Keys(("RW", "update"))
EXTEND: Final = Keys(("RW", "insert"))
OVERWRITE: Final = Keys(("OW", "update"))
INSERT: Final = Keys(("OW", "insert"))

#: The keys of a blocking command, before its timeout.
ALL_BUT_LAST: Final = Keys(("RW", "access", "delete"), last=-2)

#: The tips of a command that cluster clients must send to every node.
ON_ALL_NODES: Final = ("request_policy:all_nodes", "response_policy:all_succeeded")

KEY: Final = Argument("key", "key", key_spec_index=0)
KEYS: Final = Argument("key", "key", key_spec_index=0, multiple=True)
TIMEOUT: Final = Argument("timeout", "double")
FRACTIONS: Final = ("6.0.0", "`timeout` may have a fraction.")
VALUE: Final = Argument("value")
KEY_VALUE_PAIRS: Final = Argument("key_value", "block", multiple=True, arguments=(KEY, VALUE))

#: An internal option for a command that Redis has sent to its replicas; see transfer/received.py.
#: The command then fails unless it is certain to have the same result as in Redis.
REPLAYED: Final = b"MERIDIAN-REPLAYED"


def integer(name: str, token: str | None = None, *, optional: bool = False) -> Argument:
    """An integer argument, preceded by the keyword `token` if that is given."""
    return Argument(name, "integer", token, optional=optional)


def word(name: str, *, optional: bool = False, since: str | None = None) -> Argument:
    """A keyword argument: its name in upper case."""
    return Argument(name, "pure-token", name.upper(), optional=optional, since=since)


EXPIRY_TIMES: Final = (
    integer("seconds", "EX"),
    integer("milliseconds", "PX"),
    Argument("unix-time-seconds", "unix-time", "EXAT"),
    Argument("unix-time-milliseconds", "unix-time", "PXAT"),
)
#: Expiry options: milliseconds per unit, and whether the time is relative.
EXPIRY_UNITS: Final = {
    b"EX": (1000, True),
    b"PX": (1, True),
    b"EXAT": (1000, False),
    b"PXAT": (1, False),
}
