"""The errors of the cluster package.

An invalid message from another node raises none of them: it is dropped or answered.
"""


class ClusterError(Exception):
    """Base class of this package's errors."""


class OptionError(ClusterError):
    """An option has a value outside its bounds."""

    def __init__(self, name: str, given: object, allowed: str) -> None:
        super().__init__(name, given, allowed)
        self.name = name
        self.given = given
        self.allowed = allowed

    def __str__(self) -> str:
        return f"{self.name} must be {self.allowed}, not {self.given!r}"


class ClusterStopped(ClusterError):
    """The node must stop. `reason` is a message for the operator."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason

    def __str__(self) -> str:
        return self.reason


class SafetyCopyError(ClusterError):
    """The directory of a safety copy cannot be written."""

    def __init__(self, directory: str, reason: str) -> None:
        super().__init__(directory, reason)
        self.directory = directory
        self.reason = reason

    def __str__(self) -> str:
        return (
            f"{self.directory} cannot be written: {self.reason}. Make room, or replace that"
            " directory by a symbolic link to an empty one on another disk"
        )


class LogCompactedError(ClusterError):
    """The entry at `index` was requested, but the log begins at `first_index`."""

    def __init__(self, index: int, first_index: int) -> None:
        super().__init__(index, first_index)
        self.index = index
        self.first_index = first_index

    def __str__(self) -> str:
        return f"entry {self.index} was compacted away, the log begins at {self.first_index}"


class MembershipChangeError(ClusterError):
    """A membership change is invalid for the current configuration."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason

    def __str__(self) -> str:
        return self.reason
