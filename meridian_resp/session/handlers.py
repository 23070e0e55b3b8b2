"""Declares functions as the handlers of commands.

The `@command` decorator attaches a frozen `Command` to the handler. `build_table` in
`server/command_table.py` collects them from a list of modules, so the result does not depend on
the import order. Only the server calls handlers; sessions and commands see the `CommandSpec`.
"""

from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING

import attrs

from meridian_resp.session.registry import (
    NO_FLAGS,
    Argument,
    CommandSpec,
    Flag,
    Group,
    Keys,
    all_categories,
)

if TYPE_CHECKING:
    from meridian_resp.session.context import Context
    from meridian_resp.session.outcomes import Outcome
    from meridian_resp.session.registry import Events

    Handler = Callable[[Context, list[bytes]], Outcome]


@attrs.frozen(eq=False)
class Command(CommandSpec):
    """A command or subcommand with the function that executes it."""

    handler: Handler = attrs.field(repr=False, kw_only=True)
    subcommands: tuple[Command, ...] = ()


def command(
    name: str,
    *,
    arity: int,
    flags: Flag = NO_FLAGS,
    group: Group,
    since: str,
    summary: str,
    complexity: str,
    keys: Sequence[Keys] = (),
    categories: Sequence[str] = (),
    arguments: Sequence[Argument] = (),
    history: Sequence[tuple[str, str]] = (),
    tips: Sequence[str] = (),
    container: str | None = None,
    documentation_flags: Sequence[str] = (),
    deprecated_since: str | None = None,
    replaced_by: str | None = None,
    event: str | Events | None = None,
) -> Callable[[Handler], Handler]:
    """Declares the decorated function as a command, or with `container` as a subcommand.

    `categories` are the ACL categories that do not follow from the flags, such as `@string`. A
    function may have several declarations.
    """

    def declare(handler: Handler) -> Handler:
        spec = Command(
            name=name.lower(),
            arity=arity,
            flags=flags,
            group=group,
            since=since,
            summary=summary,
            complexity=complexity,
            handler=handler,
            keys=tuple(keys),
            categories=all_categories(flags, categories),
            arguments=tuple(arguments),
            history=tuple(history),
            tips=tuple(tips),
            container=container,
            documentation_flags=tuple(documentation_flags),
            deprecated_since=deprecated_since,
            replaced_by=replaced_by,
            event=event or name.lower(),
        )
        specs: list[Command] = getattr(handler, "command_specs", [])
        specs.append(spec)
        handler.command_specs = specs  # type: ignore[attr-defined] # the declared place for specs
        return handler

    return declare
