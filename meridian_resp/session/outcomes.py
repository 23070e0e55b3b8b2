"""Results of handlers that are not immediate replies.

`Slices` is for long work on the reactor, such as KEYS with a million keys: a generator that yields
after each slice and returns the reply. The reactor runs one slice per tick, and the client's later
commands wait. `Later` is for work that must await, such as a flush or a sleep. It runs in a task
of the server's nursery. In MULTI, Slices run to the end immediately, and `Later` is refused (flag
NO_MULTI). `WaitForKeys` is for blocking commands: the handler runs again with the same arguments
whenever one of the keys has changed.
"""

import sys
from collections.abc import Awaitable, Callable, Generator, Hashable, Iterator, Sequence
from contextlib import AbstractContextManager, nullcontext
from typing import Final

import attrs

from meridian_resp.keyspace.jobs import finish
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.protocol.numbers import INT64_MAX, parse_double, parse_int64
from meridian_resp.protocol.replies import Reply
from meridian_resp.session.registry import CommandSpec, Flag, Group

#: The options of XREAD and XREADGROUP with their numbers of values. STREAMS has all that follow.
_STREAM_OPTIONS: Final = {
    b"BLOCK": 1, b"COUNT": 1, b"GROUP": 2, b"NOACK": 0, b"STREAMS": sys.maxsize,
}  # fmt: skip
#: The options of MIGRATE that have values, with their numbers.
CREDENTIALS: Final = {b"AUTH": 1, b"AUTH2": 2}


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
        conclude: called after `before_reply` if the work has returned None and the client has not
            left. Like a handler, it records effects and returns the reply.
        guard: held until the tick of `conclude`, and also during a wait that routing adds before
            `work`. Entering it may raise CommandError.
        is_wait: the work may wait forever, so the end of the client's input cancels it.
        can_time_out: the work calls `ServerPort.wait_copies`, which CLIENT UNBLOCK can end.
    """

    work: Callable[[], Awaitable[Reply]]
    before_reply: Callable[[], None] | None = None
    conclude: Callable[[], Reply] | None = None
    guard: Callable[[], AbstractContextManager[None]] = nullcontext
    is_wait: bool = False
    can_time_out: bool = False


class NotYet(Exception):
    """The command has done nothing, and runs again when `Session.is_waiting` is reset."""


class Restarted(list[bytes]):
    """The arguments of `RunAgain`. Their prefix `CONSISTENCY level` needs no permission."""


class RunAgain(Exception):
    """A long or blocked command must start again, because its partition was closed.

    Args:
        arguments: of the command.
    """

    def __init__(self, arguments: list[bytes]) -> None:
        super().__init__(arguments)
        self.arguments = Restarted(arguments)


@attrs.define(eq=False)
class WaitForKeys:
    """The command must wait for elements.

    After the timeout, or in a transaction, its reply is a null array.

    Attributes:
        kind: the command runs again only when a key has a value of this type.
        until_ms: Unix milliseconds, 0 for no timeout.
        last_arguments: replace the last arguments whenever the command runs again, also on
            another node. They contain no spaces. XREAD replaces `$` by the id that it stands for.
        question: if a command must still wait, others with an equal question must wait too, and
            are not run. None is equal to no other question.
        needs_keys: the command also runs again when a key is deleted or gets another type.
    """

    kind: Kind
    keys: Sequence[bytes]
    until_ms: int
    last_arguments: Sequence[bytes] = ()
    question: Hashable = None
    needs_keys: bool = False


Outcome = Reply | Slices | Later | WaitForKeys


def run_to_end(outcome: Slices) -> Reply:
    """Runs all slices immediately; returns the reply."""
    return finish(outcome.steps)


def may_block(spec: CommandSpec, arguments: list[bytes]) -> bool:
    """Returns whether a call of a command with the flag BLOCKING has a timeout."""
    return _timeout_place(spec, arguments) is not None


def is_blocking_pop(spec: CommandSpec, arguments: list[bytes]) -> bool:
    """Returns whether a call waits for an element and takes it. XREAD takes nothing."""
    return Flag.BLOCKING in spec.flags and Flag.WRITE in spec.flags and may_block(spec, arguments)


def with_timeout(spec: CommandSpec, arguments: list[bytes], seconds: float) -> list[bytes]:
    """Returns a blocking command with another timeout, of at least a millisecond."""
    changed, place, seconds = list(arguments), _timeout_place(spec, arguments), max(seconds, 0.001)
    assert place is not None
    if spec.group is Group.STREAM:
        changed[place] = b"%d" % min(round(seconds * 1000), INT64_MAX)
    else:
        changed[place] = b"%.3f" % seconds
    return changed


def with_less_time(spec: CommandSpec, arguments: list[bytes], passed_s: float) -> list[bytes]:
    """Returns a blocking command with `passed_s` subtracted from its timeout, if it has one."""
    place = _timeout_place(spec, arguments)
    assert place is not None
    if spec.group is Group.STREAM:
        seconds = (parse_int64(arguments[place]) or 0) / 1000
    else:
        seconds = parse_double(arguments[place]) or 0
    return with_timeout(spec, arguments, seconds - passed_s) if seconds > 0 else arguments


def with_last_arguments(arguments: list[bytes], last: Sequence[bytes]) -> list[bytes]:
    """Returns a command whose last arguments are replaced. Its name is never replaced."""
    return [*arguments[: -len(last)], *last] if 0 < len(last) < len(arguments) else arguments


def stream_options(arguments: list[bytes]) -> dict[bytes, int]:
    """Returns the options of XREAD or XREADGROUP, each with the index of the argument after it.

    A search for their names would be wrong, because a group may be called STREAMS or BLOCK.
    """
    found, at = {}, 1
    while at < len(arguments) - 1 and (name := arguments[at].upper()) in _STREAM_OPTIONS:
        found[name] = at + 1
        at += 1 + _STREAM_OPTIONS[name]
    return found


def migrate_options(arguments: list[bytes]) -> Iterator[tuple[bytes, int]]:
    """Yields the options of MIGRATE up to KEYS, each with the index of the argument after it."""
    at, name = 6, b""
    while at < len(arguments) and name != b"KEYS":
        name = arguments[at].upper()
        yield name, at + 1
        at += 1 + CREDENTIALS.get(name, 0)


def _timeout_place(spec: CommandSpec, arguments: list[bytes]) -> int | None:
    if spec.group is Group.STREAM:
        return stream_options(arguments).get(b"BLOCK")
    return 1 if spec.name.endswith("mpop") else -1
