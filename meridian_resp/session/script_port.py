"""The interfaces to Lua scripts and functions for commands."""

import enum
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from collections.abc import Sequence

    from meridian_resp.keyspace.glob import Matcher
    from meridian_resp.protocol.replies import Reply
    from meridian_resp.session.outcomes import Outcome


class ScriptFlag(enum.Flag):
    """Flags in the first line of a script: `#!lua flags=no-writes,allow-oom`."""

    NO_WRITES = enum.auto()
    ALLOW_OOM = enum.auto()
    ALLOW_STALE = enum.auto()
    NO_CLUSTER = enum.auto()
    ALLOW_CROSS_SLOT_KEYS = enum.auto()


class ScriptPort(Protocol):
    """The scripts of this node. Methods raise CommandError."""

    def evaluate(self, command: list[bytes], *, is_digest: bool, is_read_only: bool) -> bytes:
        """Runs the script of an EVAL or EVALSHA for the current client."""

    @property
    def is_running(self) -> bool:
        """Whether a script is running. If so, the current command is served during the script."""

    @property
    def busy_error(self) -> str:
        """The error for commands that may not interrupt the running script."""

    def load(self, source: bytes) -> bytes:
        """Stores a script for EVALSHA; returns its digest."""

    def remember(self, source: bytes) -> None:
        """Caches a script as EVAL does, without running it."""

    def source(self, digest: bytes) -> bytes | None:
        """Returns the source of a stored script."""

    def source_bytes(self) -> int:
        """Returns the total size of the stored scripts."""

    def whole_kinds(self, given: bytes, *, is_digest: bool) -> frozenset[int]:
        """Returns the kinds of collections that a script loads; none if it cannot run."""

    def flags(self, given: bytes, *, is_digest: bool) -> ScriptFlag:
        """Returns no flags if the script is unknown, or has no valid `#!lua` line."""

    def has(self, digest: bytes) -> bool:
        """Returns whether a script is stored."""

    def flush(self) -> None:
        """Removes all scripts."""

    def kill(self, *, is_function: bool) -> None:
        """Ends the running script or function, unless it has written data."""

    def allow_debug(self, is_allowed: bool) -> None:
        """Lets scripts call DEBUG (DEBUG SET-DISABLE-DENY-SCRIPTS)."""

    def abandon(self) -> None:
        """Ends the running script for a stop. Undoes its writes and those of its transaction.

        If none is running, ends the next one that reaches `busy-reply-threshold`.
        """


class FunctionPort(Protocol):
    """The function libraries of this node or its cluster. Methods raise CommandError."""

    def call(self, command: list[bytes], *, is_read_only: bool) -> bytes:
        """Runs the function of an FCALL for the current client."""

    def whole_kinds(self, name: bytes) -> frozenset[int]:
        """Returns the kinds of collections that a function loads; none if it cannot run."""

    def flags(self, name: bytes) -> ScriptFlag:
        """Returns no flags if the function is unknown."""

    def load(self, code: bytes, *, may_replace: bool) -> Outcome:
        """Stores a library; the reply is its name."""

    def restore(self, codes: Sequence[bytes], policy: bytes) -> Outcome:
        """Stores all of these libraries, or none. `policy` is APPEND, REPLACE or FLUSH."""

    def delete(self, name: str) -> Outcome:
        """Deletes a library."""

    def codes(self) -> list[bytes]:
        """Returns the code of all libraries."""

    def source_bytes(self) -> int:
        """Returns the total size of the libraries; 0 while a starting node lacks them."""

    def dump(self) -> Outcome:
        """Returns the reply of FUNCTION DUMP."""

    def describe(self, matches: Matcher | None, *, with_code: bool) -> Reply:
        """Returns the reply of FUNCTION LIST. `matches` gets names in lower case."""

    def statistics(self) -> Reply:
        """Returns the reply of FUNCTION STATS."""
