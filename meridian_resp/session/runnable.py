"""Commands with their counters, prepared for fast execution.

Counting must cost almost nothing. A call increments one integer, and the first call in a tick adds
the command to a list. At the end of the tick, the duration of the tick is added to the histogram
of each command in the list. Commands with the flag LONG are timed individually instead, and so are
all commands while the threshold of SLOWLOG or LATENCY is below 2 ms. On a cluster node, a duration
includes the time that the reply waits (server/late_replies.py).
"""

import sys
from bisect import bisect_left
from typing import TYPE_CHECKING, Final
from weakref import WeakKeyDictionary

from meridian_resp.session.handlers import Command
from meridian_resp.session.registry import CommandSpec, CommandTable, Flag
from meridian_resp.session.statistics import DURATION_BOUNDS_S

if TYPE_CHECKING:
    from meridian_resp.session.handlers import Handler
    from meridian_resp.session.permissions import Permissions
    from meridian_resp.session.session import Session

#: Forwarded requests are counted under this label instead of a consistency level.
FORWARDED: Final = "forwarded"
#: A command, a number of calls, and the seconds that each has taken so far.
Duration = tuple["Runnable", int, float]

#: Commands that always run on the gated path (server/dispatch.py).
_NEVER_PLAIN: Final = frozenset(
    {"quit", "reset", "consistency", "exec", "multi", "monitor", "select", "auth", "hello"}
    | {"subscribe", "psubscribe", "ssubscribe", "replicaof", "slaveof"}
    # These wake blocked clients, but the plain path serves those only after pending effects.
    | {"swapdb", "flushdb", "flushall"}
)


class Runnable:
    """A command or subcommand with its counters."""

    __slots__ = (
        "calls", "calls_at_level", "duration_buckets", "duration_sum_s", "errors",
        "errors_at_level", "handler", "is_write", "least", "may_be_slow", "most", "name",
        "rejected", "spec", "tick_calls", "unfinished", "usec",
    )  # fmt: skip

    def __init__(self, spec: Command, unfinished: list[Duration] | None = None) -> None:
        self.unfinished = unfinished
        self.spec = spec
        self.name = spec.full_name
        self.handler: Handler = spec.handler
        self.least = abs(spec.arity)
        self.most = spec.arity if spec.arity >= 0 else sys.maxsize
        self.is_write = Flag.WRITE in spec.flags
        #: A pipeline reads the clock after this command. SET takes constant time, but Redis does
        #: not flag it as fast.
        self.may_be_slow = Flag.FAST not in spec.flags and spec.name != "set"
        self.reset()

    def reset(self) -> None:
        """Resets all counters (CONFIG RESETSTAT)."""
        self.tick_calls = 0
        self.calls = 0
        #: Number of calls by consistency level, if it was chosen or is a former default.
        self.calls_at_level: dict[str, int] = {}
        self.errors = 0
        self.errors_at_level: dict[str, int] = {}
        self.rejected = 0
        self.usec = 0.0
        self.duration_sum_s = 0.0
        self.duration_buckets = [0] * (len(DURATION_BOUNDS_S) + 1)

    def leave_level(self, level: str) -> None:
        """Gives the calls and errors without a level to one that is no longer the default."""
        counters = (self.calls, self.calls_at_level), (self.errors, self.errors_at_level)
        for total, by_level in counters:
            if rest := total - sum(by_level.values()):
                by_level[level] = by_level.get(level, 0) + rest

    def add(self, took_s: float) -> None:
        """Adds one call that was timed individually."""
        self.calls += 1
        self.usec += took_s * 1e6
        if self.unfinished is None:
            self.observe(1, took_s)
        else:
            self.unfinished.append((self, 1, took_s))

    def end_tick(self, duration_s: float, share_s: float) -> None:
        """Adds the calls of a tick, each with latency `duration_s` and run time `share_s`."""
        calls = self.tick_calls
        self.tick_calls = 0
        self.calls += calls
        self.usec += calls * share_s * 1e6
        if self.unfinished is None:
            self.observe(calls, duration_s)
        else:
            self.unfinished.append((self, calls, duration_s))

    def observe(self, calls: int, duration_s: float) -> None:
        """Adds calls to the histogram."""
        self.duration_sum_s += calls * duration_s
        self.duration_buckets[bisect_left(DURATION_BOUNDS_S, duration_s)] += calls


class AllowedCommands:
    """For each user, the part of a table of commands that needs no check of permissions."""

    def __init__(self, table: dict[bytes, Runnable]) -> None:
        self._table = table
        self._parts: WeakKeyDictionary[Permissions, dict[bytes, Runnable]] = WeakKeyDictionary()

    def of(self, permissions: Permissions | None) -> dict[bytes, Runnable]:
        if permissions is None:
            return self._table
        part = self._parts.get(permissions)
        if part is None:
            allows = permissions.always_allows
            part = {name: one for name, one in self._table.items() if allows(one.spec)}
            self._parts[permissions] = part
        return part

    def replace(self, table: dict[bytes, Runnable]) -> None:
        """Changes the table and its parts in place, because sessions refer to them."""
        self._table.clear()
        self._table.update(table)
        for permissions, part in self._parts.items():
            part.clear()
            allows = permissions.always_allows
            part.update({name: one for name, one in table.items() if allows(one.spec)})

    def find(self, session: Session, arguments: list[bytes]) -> Runnable | None:
        """Returns a command of the table if a key pattern of a restricted user allows the call."""
        runnable, permissions = self._table.get(arguments[0]), session.permissions
        if runnable is None or permissions is None or len(arguments) < 2:
            return None
        return runnable if permissions.allows_first_key(runnable.spec, arguments[1]) else None


class Runnables:
    """All runnable commands, and lookup tables for them."""

    def __init__(self, table: CommandTable[Command], *, is_in_cluster: bool = False) -> None:
        #: On a cluster node, the calls of this tick, which are not in the histograms yet.
        self.unfinished: list[Duration] | None = [] if is_in_cluster else None
        self.by_full_name: dict[str, Runnable] = {}
        #: Commands of the plain path, in lower and upper case.
        self.plain: dict[bytes, Runnable] = {}
        for name, spec in table.by_name.items():
            runnable = self._add(spec)
            for child in spec.subcommands:
                self._add(child)
            is_gated = spec.flags & (Flag.LONG | Flag.BLOCKING) or spec.name in _NEVER_PLAIN
            if not spec.subcommands and not is_gated:
                # Not the name in the spec, because the command may have been renamed.
                self.plain[name.encode("latin-1")] = runnable
                self.plain[name.encode("latin-1").upper()] = runnable
        self.allowed = AllowedCommands(self.plain)

    def _add(self, spec: Command) -> Runnable:
        runnable = self.by_full_name[spec.full_name] = Runnable(spec, self.unfinished)
        return runnable

    def of(self, spec: CommandSpec) -> Runnable:
        return self.by_full_name[spec.full_name]
