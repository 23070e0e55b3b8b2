"""The reference page of commands."""

from meridian_resp.protocol.replies import OK
from meridian_resp.server.command_table import build_table
from meridian_resp.session.context import Context
from meridian_resp.session.handlers import Command
from meridian_resp.session.registry import Argument, CommandSpec, Flag, Group
from tools.docs_commands import commands_page, syntax


def handler(context: Context, arguments: list[bytes]) -> bytes:
    del context, arguments
    return OK


def spec(*arguments: Argument) -> CommandSpec:
    """A command with these arguments."""
    return Command(
        name="example",
        arity=-1,
        flags=Flag(0),
        group=Group.STRING,
        since="1.0.0",
        summary="An example",
        complexity="O(1)",
        handler=handler,
        arguments=arguments,
    )


def test_arguments_are_written_as_in_the_redis_documentation() -> None:
    key = Argument("key", "key")
    condition = Argument(
        "condition",
        "oneof",
        optional=True,
        arguments=(
            Argument("nx", "pure-token", token="NX"),
            Argument("xx", "pure-token", token="XX"),
        ),
    )
    seconds = Argument("seconds", "integer", token="EX", optional=True)
    assert syntax(spec(key, condition, seconds)) == "EXAMPLE key [NX | XX] [EX seconds]"


def test_repeated_arguments_are_shown() -> None:
    """A repeated block, a repeated value behind a token, and a repeated token."""
    pair = Argument(
        "pair", "block", multiple=True, arguments=(Argument("key", "key"), Argument("value"))
    )
    assert syntax(spec(pair)) == "EXAMPLE key value [key value ...]"
    keys = Argument("key", "key", token="KEYS", multiple=True)
    assert syntax(spec(keys)) == "EXAMPLE KEYS key [key ...]"
    get = Argument("pattern", token="GET", multiple=True, multiple_token=True, optional=True)
    assert syntax(spec(get)) == "EXAMPLE [GET pattern [GET pattern ...]]"


def test_a_choice_that_must_be_made_is_in_angle_brackets() -> None:
    choice = Argument("c", "oneof", arguments=(Argument("a"), Argument("b")))
    assert syntax(spec(choice)) == "EXAMPLE <a | b>"


def test_every_command_is_on_the_page() -> None:
    page = commands_page()
    for command in build_table().by_name.values():
        for shown in command.subcommands or (command,):
            cell = f"`{syntax(shown)}`".replace("|", "\\|")
            assert f"| {cell} |" in page


def test_own_commands_have_no_redis_version() -> None:
    rows = commands_page().splitlines()
    assert not [row for row in rows if "| 0." in row]
    assert next(row for row in rows if "`MERIDIAN MAP`" in row).endswith("| Meridian only |")


def test_unsupported_features_are_marked() -> None:
    rows = commands_page().splitlines()
    assert "not supported" in next(row for row in rows if row.startswith("| `SCRIPT DEBUG "))
