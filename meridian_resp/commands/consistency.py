"""CONSISTENCY: the consistency level of a connection's requests.

    CONSISTENCY                       the connection's level
    CONSISTENCY GET                   the same
    CONSISTENCY SET level             sets it; CONSISTENCY level alone does too
    CONSISTENCY level command ...     runs one command at that level

A level is a name or a number of replicas (docs/consistency.md). A single node provides every named
level. With LINEARIZABLE, a write is on disk before its reply is sent, whatever `appendfsync` says.

Dispatch executes the last form: it removes the first two words and runs the rest, so that arity,
keys and flags are those of the inner command.
"""

from typing import TYPE_CHECKING, Final

from cluster.metadata.values import REPLICAS_MAX
from meridian_resp.commands.arguments import shown
from meridian_resp.commands.declarations import word
from meridian_resp.config.choices import ConsistencyLevel
from meridian_resp.errors import CommandError, wrong_arguments
from meridian_resp.protocol.replies import OK, Reply, text
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Argument, Flag, Group

if TYPE_CHECKING:
    from meridian_resp.session.context import Context

LEVELS: Final = tuple(level.value for level in ConsistencyLevel)
ALL_LEVELS: Final = frozenset([*LEVELS, *map(str, range(1, REPLICAS_MAX + 1))])
LEVEL: Final = Argument(
    "level",
    "oneof",
    arguments=(*(word(level.lower()) for level in LEVELS), Argument("replicas", "integer")),
)


def at_level(level: str, arguments: list[bytes]) -> list[bytes]:
    """Prefixes a command with `CONSISTENCY level`, unless `level` is empty."""
    return [b"CONSISTENCY", level.encode(), *arguments] if level else arguments


def parse_level(given: bytes) -> str | None:
    """The consistency level of that name in any case, or None."""
    name = given.upper().decode("latin-1")
    return name if name in ALL_LEVELS else None


def refusal_of_level(context: Context, level: str) -> str | None:
    """Returns the error for a level that a node without a cluster cannot meet."""
    if level.isdigit() and level != "1" and context.server.cluster is None:
        return f"NOQUORUM needed {level} replicas, but this is a single node; nothing was done"
    return None


@command(
    "CONSISTENCY", arity=-1, flags=Flag.NOSCRIPT | Flag.LOADING | Flag.STALE | Flag.FAST,
    group=Group.CONNECTION, since="0.1.0",
    summary="Returns or sets the connection's consistency level, or runs one command at a given"
    " level.",
    complexity="O(1), or that of the command it runs",
    categories=["@connection"],
    arguments=[
        Argument("form", "oneof", optional=True, arguments=(
            word("get"),
            Argument("set", "block", "SET", arguments=(LEVEL,)),
            LEVEL,
            Argument("request", "block", arguments=(
                LEVEL, Argument("command"), Argument("argument", optional=True, multiple=True),
            )),
        )),
    ],
)  # fmt: skip
def consistency(context: Context, arguments: list[bytes]) -> Reply:
    """CONSISTENCY [GET | [SET] level]; dispatch removes one prefix `CONSISTENCY level`."""
    form = arguments[1].upper() if len(arguments) > 1 else b"GET"
    is_nested = len(arguments) > 2 and parse_level(form) is not None
    if is_nested or (len(arguments) > 3 and form in (b"GET", b"SET")):
        raise CommandError(wrong_arguments("consistency"))
    if form == b"GET" and len(arguments) < 3:
        return text(context.session.consistency or context.settings.consistency_default.value)
    given = arguments[2] if form == b"SET" and len(arguments) == 3 else arguments[1]
    level = parse_level(given)
    if level is None:
        raise CommandError(
            f"ERR unknown consistency level '{shown(given[:128])}', "
            f"expected one of {', '.join(LEVELS)}, or a number from 1 to {REPLICAS_MAX}"
        )
    if refusal := refusal_of_level(context, level):
        raise CommandError(refusal)
    context.session.consistency = level
    context.note_connection_change()
    context.server.change_state(context.session)
    return OK


def split_level(arguments: list[bytes]) -> tuple[str, list[bytes]]:
    """Returns (level, command) of `CONSISTENCY level command ...`; otherwise ("", arguments)."""
    if len(arguments) > 2 and arguments[0].lower() == b"consistency":
        level = parse_level(arguments[1])
        if level is not None:
            return level, arguments[2:]
    return "", arguments
