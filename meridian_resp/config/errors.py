"""Errors of the configuration.

    ConfigError                 all errors of this package
    ├─ StartError               the server cannot start with these options
    ├─ ValueRefusedError        a value is not allowed for its option
    ├─ ChangeError              CONFIG SET is refused; no option has changed
    └─ RewriteError             CONFIG REWRITE is refused; the file has not changed

`ChangeError` and `RewriteError` have the texts of Redis 7.0, because clients compare them.
"""

import attrs


class ConfigError(Exception):
    """A mistake in an option, a configuration file or a CONFIG command."""


@attrs.define(eq=False)
class StartError(ConfigError):
    """The server cannot start with these options (exit code 2).

    `problems` has a sentence for each mistake, so that the user sees all of them at once.
    """

    problems: tuple[str, ...]

    def __str__(self) -> str:
        return "\n".join(self.problems)


@attrs.define(eq=False)
class ValueRefusedError(ConfigError):
    """A value is not allowed. `reason` has the wording of Redis."""

    reason: str

    def __str__(self) -> str:
        return self.reason


class ChangeError(ConfigError):
    """CONFIG SET is refused; no option has changed."""

    @property
    def text(self) -> str:
        """The error reply: `ERR ...`."""
        return f"ERR {self}"


@attrs.define(eq=False)
class UnknownParameterError(ChangeError):
    """CONFIG SET has the name of an unknown option."""

    name: str

    def __str__(self) -> str:
        return f"Unknown option or number of arguments for CONFIG SET - '{self.name}'"


@attrs.define(eq=False)
class RefusedChangeError(ChangeError):
    """CONFIG SET has a value that is not allowed, or the option cannot change."""

    name: str
    reason: str

    def __str__(self) -> str:
        return f"CONFIG SET failed (possibly related to argument '{self.name}') - {self.reason}"


@attrs.define(eq=False)
class RewriteError(ConfigError):
    """CONFIG REWRITE is refused; the file has not changed."""

    reason: str

    def __str__(self) -> str:
        return self.reason

    @property
    def text(self) -> str:
        """The error reply: `ERR ...`."""
        return f"ERR {self}"
