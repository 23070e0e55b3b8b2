"""Results of handlers that are not immediate replies.

`Slices` is for long work on the reactor, such as KEYS with a million keys: a generator that yields
after each slice and returns the reply. The reactor runs one slice per tick, and the client's later
commands wait. `Later` is for work that must await, such as a flush or a sleep. It runs in a task
of the server's nursery. In MULTI, Slices run to the end immediately, and `Later` is refused (flag
NO_MULTI). `WaitForKeys` is for blocking commands: the handler runs again with the same arguments
whenever one of the keys has changed.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Generator, Sequence
from typing import TYPE_CHECKING, Union

import attrs

from meridian_resp.keyspace.jobs import finish
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.protocol.replies import Reply

if TYPE_CHECKING:
    from meridian_resp.session.registry import CommandSpec


@attrs.define(eq=False)
class Slices:
    """Long work in slices of at most about a millisecond.

    Attributes:
        steps: yields after each slice and returns the reply.
        command: the command that started it.
        took_s: time spent so far, updated by the code that runs it.
        on_end: called with the total time at the end, for SLOWLOG and statistics.
    """

    steps: Generator[None, None, Reply]
    command: tuple[CommandSpec, list[bytes]] | None = None
    took_s: float = 0.0
    on_end: Callable[[float], None] | None = None


@attrs.define(eq=False)
class Later:
    """Asynchronous work. It is cancelled when the session is closed or the server stops.

    Attributes:
        before_reply: called in the tick that adds the reply. It may raise `RunAgain`.
        is_wait: the work may wait forever, so the end of the client's input cancels it.
    """

    work: Callable[[], Awaitable[Reply]]
    before_reply: Callable[[], None] | None = None
    is_wait: bool = False


class NotYet(Exception):
    """The command has done nothing, and runs again when `Session.is_waiting` is reset."""


class RunAgain(Exception):
    """A long or blocked command must start again, because its partition was closed.

    Args:
        arguments: of the command.
    """

    def __init__(self, arguments: list[bytes]) -> None:
        super().__init__(arguments)
        self.arguments = arguments


@attrs.define(eq=False)
class WaitForKeys:
    """The command must wait for elements.

    After the timeout, or in a transaction, its reply is a null array.

    Attributes:
        kind: the command runs again only when a key has a value of this type.
        until_ms: Unix milliseconds, 0 for no timeout.
    """

    kind: Kind
    keys: Sequence[bytes]
    until_ms: int


Outcome = Union[Reply, Slices, Later, WaitForKeys]


def run_to_end(outcome: Slices) -> Reply:
    """Runs all slices immediately; returns the reply."""
    return finish(outcome.steps)


def with_timeout(spec: CommandSpec, arguments: list[bytes], seconds: float) -> list[bytes]:
    """Returns a blocking command with another timeout, of at least a millisecond."""
    changed = list(arguments)
    changed[_timeout_place(spec)] = b"%.3f" % max(seconds, 0.001)
    return changed


def with_less_time(spec: CommandSpec, arguments: list[bytes], passed_s: float) -> list[bytes]:
    """Returns a blocking command with `passed_s` subtracted from its timeout, if it has one."""
    try:
        seconds = float(arguments[_timeout_place(spec)])
    except ValueError:
        return arguments
    return with_timeout(spec, arguments, seconds - passed_s) if seconds > 0 else arguments


def _timeout_place(spec: CommandSpec) -> int:
    return 1 if spec.name.endswith("mpop") else -1
