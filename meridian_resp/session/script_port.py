"""The interface to Lua scripts for EVAL, SCRIPT and related commands."""

from __future__ import annotations

from typing import Protocol


class ScriptPort(Protocol):
    """The scripts of this node. Methods raise CommandError."""

    def evaluate(
        self, command: list[bytes], key_count: int, *, is_digest: bool, is_read_only: bool
    ) -> bytes:
        """Runs the script of an EVAL or EVALSHA for the current client."""

    @property
    def is_running(self) -> bool:
        """Returns whether a script is running. If so, this command interrupts it."""

    def load(self, source: bytes) -> bytes:
        """Stores a script for EVALSHA; returns its digest."""

    def remember(self, source: bytes) -> None:
        """Caches a script as EVAL does, without running it."""

    def source(self, digest: bytes) -> bytes | None:
        """Returns the source of a stored script."""

    def has(self, digest: bytes) -> bool:
        """Returns whether a script is stored."""

    def flush(self) -> None:
        """Removes all scripts."""

    def kill(self) -> None:
        """Ends the running script, unless it has written data."""

    def allow_all(self, is_allowed: bool) -> None:
        """Lets scripts call every command (DEBUG SET-DISABLE-DENY-SCRIPTS)."""

    def abandon(self) -> None:
        """Ends the running script and undoes its writes, because the server is stopping."""
