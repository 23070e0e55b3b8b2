"""The commands of `meridian-ctl`. Each module registers its own in `add(commands)`."""

import argparse
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING

from tools.ctl.general import add_general
from tools.ctl.output import Line

if TYPE_CHECKING:
    Commands = argparse._SubParsersAction[argparse.ArgumentParser]

Run = Callable[[argparse.Namespace], Iterator[Line]]


def add_command(commands: Commands, name: str, run: Run, text: str) -> argparse.ArgumentParser:
    """Adds a command or a subcommand. General options are allowed before and after its name."""
    command = _added(commands, name, text)
    command.set_defaults(run=run)
    return command


def add_group(commands: Commands, name: str, text: str) -> Commands:
    """Adds a command with subcommands."""
    return _added(commands, name, text).add_subparsers(required=True, dest="verb")


def _added(commands: Commands, name: str, text: str) -> argparse.ArgumentParser:
    parser = commands.add_parser(name, help=text, description=text[0].upper() + text[1:] + ".")
    # Suppressed, so that these defaults do not replace options given before the command.
    none = argparse.SUPPRESS
    add_general(parser, server=none, user=none, password=none, json=none)
    return parser
