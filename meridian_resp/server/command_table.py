"""Builds the table of all commands from the modules that the packages list.

The modules are imported when the table is built, so importing one command module does not import
the others.
"""

import logging
from collections.abc import Iterable, Iterator
from importlib import import_module

from meridian_resp import commands, scripting, search, transfer, types
from meridian_resp.config.redis_values import CommandRename
from meridian_resp.session.handlers import Command
from meridian_resp.session.permissions import ABSENT_COMMANDS
from meridian_resp.session.registry import CommandTable

logger = logging.getLogger("meridian")


def command_modules() -> Iterator[str]:
    """Yields the full names of all modules that declare commands."""
    for name in commands.MODULES:
        yield f"{commands.__name__}.{name}"
    for name in types.TYPES:
        package = import_module(f"{types.__name__}.{name}")
        for module in package.MODULES:
            yield f"{package.__name__}.{module}"
    for name in scripting.MODULES:
        yield f"{scripting.__name__}.{name}"
    for name in search.MODULES:
        yield f"{search.__name__}.{name}"
    for name in transfer.MODULES:
        yield f"{transfer.__name__}.{name}"


def build_table() -> CommandTable[Command]:
    specs: list[Command] = []
    for name in command_modules():
        module = import_module(name)
        for value in vars(module).values():
            # Skip imported functions, which are declared in other modules.
            if getattr(value, "__module__", None) == name:
                specs.extend(getattr(value, "command_specs", ()))
    return CommandTable(specs)


def renamed_table(renames: Iterable[CommandRename]) -> CommandTable[Command]:
    """Returns all commands after applying `rename-command`.

    A command of Redis that Meridian lacks may be named. Any other unknown name is an error,
    because a typing mistake could leave a command enabled.

    Raises:
        ValueError: there is no such command, or the new name is taken.
    """
    table = build_table()
    known = {*table.originals, *ABSENT_COMMANDS.split()}
    for rename in renames:
        name = rename.old.decode("latin-1").lower()
        if table.find(rename.old) is None and name in known:
            logger.warning("rename-command: this version has no command %s", name.upper())
        else:
            table.rename(rename.old, rename.new)
    return table
