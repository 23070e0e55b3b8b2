"""Help and error replies of containers, which are commands with subcommands, such as CONFIG."""

from collections.abc import Iterable
from typing import TYPE_CHECKING

from meridian_resp.errors import CommandError, as_c_string, unknown_subcommand
from meridian_resp.protocol.replies import array, simple

if TYPE_CHECKING:
    from typing import NoReturn


def help_reply(container: str, entries: Iterable[tuple[str, str]]) -> bytes:
    """HELP of a container.

    Each entry is the usage of a subcommand and its text, whose lines are indented.
    """
    lines = [f"{container} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"]
    for usage, text in [*entries, ("HELP", "Prints this help.")]:
        lines.extend(usage.splitlines())
        lines.extend("    " + line for line in text.splitlines())
    return array([simple(line) for line in lines])


def refuse_call(container: str, arguments: list[bytes]) -> NoReturn:
    """Refuses a subcommand whose arguments do not fit together.

    Raises:
        CommandError: always.
    """
    word = as_c_string(arguments[1])
    raise CommandError(
        f"ERR unknown subcommand or wrong number of arguments for '{word}'. Try {container} HELP."
    )


def refuse_subcommand(container: str, arguments: list[bytes]) -> NoReturn:
    """Refuses an unknown subcommand of a container.

    Raises:
        CommandError: always.
    """
    raise CommandError(unknown_subcommand(container, arguments[1]))
