"""The errors of this package.

StorageError
├─ CorruptionError        durable bytes have changed or are missing
├─ FormatVersionError     the bytes were written by a newer or unknown version of this software
├─ DirectoryLockedError   another process has the data directory open
├─ ClosedError            the engine is not open
├─ WriteRefusedError      writes cannot be made durable at present; reads continue
│  ├─ DiskFullError       the operator must free disk space
│  ├─ BatchTooLargeError  one batch does not fit on the disk; smaller ones do
│  └─ GroupChangedError   a split or move has interrupted the work; the caller tries again
├─ UncertainWriteError    a failed append could not be undone, so the next start may find it
├─ RollForwardError       log segments cannot bring a copy of a directory to the wanted time
│  └─ LogGapError         no file has a part of the log
├─ WorkerError            a flush or compaction failed in its worker
└─ OptionError            an option has an invalid value

The file layer raises `OSError`, which the store translates. `assert` is used for our own bugs.
"""


class StorageError(Exception):
    pass


class CorruptionError(StorageError):
    """Durable bytes have changed or are missing.

    Args:
        name: file name in the data directory; empty if it is not known.
        offset: position of the damage, or None if it concerns the whole file.
        detail: what was expected and what was found.
    """

    def __init__(self, name: str, offset: int | None, detail: str) -> None:
        super().__init__(name, offset, detail)
        self.name = name
        self.offset = offset
        self.detail = detail

    def __str__(self) -> str:
        where = self.name if self.offset is None else f"{self.name} at byte {self.offset}"
        return f"{where or 'the data'} is damaged: {self.detail}"


class FormatVersionError(StorageError):
    """A file has a format version that this build cannot read."""

    def __init__(self, name: str, found: int, supported: int) -> None:
        super().__init__(name, found, supported)
        self.name = name
        self.found = found
        self.supported = supported

    def __str__(self) -> str:
        known = self.supported
        return f"{self.name} has format version {self.found}; this build reads version {known}"


class DirectoryLockedError(StorageError):
    """Another process has the data directory open."""

    def __init__(self, directory: str, owner: str = "") -> None:
        super().__init__(directory, owner)
        self.directory = directory
        self.owner = owner

    def __str__(self) -> str:
        by = f" (process {self.owner})" if self.owner else ""
        return f"the data directory {self.directory} is in use by another process{by}"


class ClosedError(StorageError):
    """The engine is not open."""

    def __str__(self) -> str:
        return "the storage engine is not open"


class WriteRefusedError(StorageError):
    """No data can be written at present. No part of the refused batch was written.

    Args:
        reason: a message for users: what is wrong and what resolves it.
    """

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason

    def __str__(self) -> str:
        return self.reason


class DiskFullError(WriteRefusedError):
    pass


class BatchTooLargeError(WriteRefusedError):
    def __init__(self, size_bytes: int, needed_bytes: int, free_bytes: int) -> None:
        super().__init__(
            f"a write of {-(-size_bytes >> 20)} MB needs {-(-needed_bytes >> 20)} MB of disk "
            f"space, but only {free_bytes >> 20} MB are free"
        )


class GroupChangedError(WriteRefusedError):
    def __init__(self, group: int) -> None:
        super().__init__(f"partition {group} has changed during the flush")


class UncertainWriteError(StorageError):
    """An append has failed and is not in memory, but may be complete in the file."""


class RollForwardError(StorageError):
    """Point-in-time recovery is impossible with these files. The argument is for users."""


class LogGapError(RollForwardError):
    """No file has a part of the log."""


class WorkerError(StorageError):
    """A background job failed in its worker.

    Args:
        job: short name of the job, for the log.
        detail: the error message of the worker.
    """

    def __init__(self, job: str, detail: str) -> None:
        super().__init__(job, detail)
        self.job = job
        self.detail = detail

    def __str__(self) -> str:
        return f"{self.job} failed in its worker: {self.detail}"


class OptionError(StorageError):
    """An option has an invalid value."""

    def __init__(self, name: str, given: object, allowed: str) -> None:
        super().__init__(name, given, allowed)
        self.name = name
        self.given = given
        self.allowed = allowed

    def __str__(self) -> str:
        return f"{self.name} must be {self.allowed}, not {self.given!r}"
