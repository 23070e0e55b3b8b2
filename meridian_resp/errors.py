"""The error replies for clients, with the texts of Redis.

A handler raises `CommandError`. Dispatch converts it to an error reply and drops the effects of
the command. The text begins with the error code (`ERR`, `WRONGTYPE`, ...).
"""

from typing import Final

from storage.errors import BatchTooLargeError, StorageError, UncertainWriteError


class CommandError(Exception):
    """An error reply. The command has changed nothing.

    Args:
        text: code and message, without the leading `-` and without line breaks.
        is_counted: the error was already counted in the statistics (a command called by a script).
    """

    def __init__(self, text: str, *, is_counted: bool = False) -> None:
        super().__init__(text)
        self.text = text
        self.is_counted = is_counted


class TickAbandoned(StorageError):
    """A tick was undone instead of logged. `text` is the error reply for its commands."""

    def __init__(self, text: str) -> None:
        super().__init__(text)
        self.text = text


class PartlyApplied(Exception):
    """An exception has interrupted a write. Its tick can be neither logged nor undone safely."""


WRONG_TYPE: Final = "WRONGTYPE Operation against a key holding the wrong kind of value"
SYNTAX: Final = "ERR syntax error"
NOT_INTEGER: Final = "ERR value is not an integer or out of range"
NOT_FLOAT: Final = "ERR value is not a valid float"
NO_SUCH_KEY: Final = "ERR no such key"
OVERFLOW: Final = "ERR increment or decrement would overflow"
OFFSET_RANGE: Final = "ERR offset is out of range"
STRING_TOO_LONG: Final = "ERR string exceeds maximum allowed size (proto-max-bulk-len)"
SAME_OBJECT: Final = "ERR source and destination objects are the same"
DB_INDEX: Final = "ERR DB index is out of range"
NO_AUTH: Final = "NOAUTH Authentication required."
WRONG_PASSWORD: Final = "WRONGPASS invalid username-password pair or user is disabled."
NO_PROTOCOL: Final = "NOPROTO unsupported protocol version"
EXEC_ABORT: Final = "EXECABORT Transaction discarded because of previous errors."
AFTER_READ_FAILURE: Final = (
    "ERR This command was not executed, because an earlier one of its transaction could not read"
    " its data"
)
UNDONE_AFTER_READ_FAILURE: Final = (
    "ERR storage can't be read, so a transaction was undone, with the commands that ran meanwhile."
    " The server's log has the reason"
)
NESTED_MULTI: Final = "ERR MULTI calls can not be nested"
EXEC_WITHOUT_MULTI: Final = "ERR EXEC without MULTI"
DISCARD_WITHOUT_MULTI: Final = "ERR DISCARD without MULTI"
WATCH_IN_MULTI: Final = "ERR WATCH inside MULTI is not allowed"
NOT_IN_MULTI: Final = "ERR Command not allowed inside a transaction"
NO_KEYSPACE_IDS: Final = (
    "ERR This data directory cannot be flushed again: its 4 billion keyspace ids are used up. "
    "Take a backup with meridian-ctl, and restore it to a server with a new directory."
)
MALFORMED_REPLY: Final = "ERR Another node has sent a malformed reply"

COPY_IN_CLUSTERS: Final = "ERR Copying to another database is not allowed in cluster mode"


def not_in_clusters(name: str) -> str:
    """The error for a command about databases in a cluster. `name` is in upper case."""
    return f"ERR {name} is not allowed in cluster mode"


def exec_aborted(text: str) -> str:
    """Returns the error for an EXEC that is refused. `text` is the reason."""
    reason = text.removeprefix("ERR ")
    return f"EXECABORT Transaction discarded because of: {reason}"


def not_for_subscribers(name: str) -> str:
    """Returns the error for a command that a subscribed client must not use in RESP2."""
    return (
        f"ERR Can't execute '{name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / RESET"
        " are allowed in this context"
    )


def wrong_arguments(name: str) -> str:
    """Returns the arity error. `name` is in lower case, for subcommands `config|get`."""
    return f"ERR wrong number of arguments for '{name}' command"


def as_c_string(given: bytes, bytes_max: int = 128) -> str:
    """Returns an argument as Redis shows it in errors: up to its first NUL byte, and truncated."""
    return given[:bytes_max].partition(b"\0")[0].decode("utf-8", "surrogateescape")


def unknown_command(name: bytes, arguments: list[bytes]) -> str:
    """The error for an unknown command, with 128 bytes of its arguments as in Redis."""
    shown = ""
    for argument in arguments:
        if len(shown) >= 128:
            break
        shown += f"'{as_c_string(argument, 128 - len(shown))}' "
    called = as_c_string(name)
    return f"ERR unknown command '{called}', with args beginning with: {shown}"


def unknown_subcommand(name: str, given: bytes) -> str:
    """Returns the error for an unknown subcommand. `name` is the container in upper case."""
    return f"ERR unknown subcommand '{as_c_string(given)}'. Try {name} HELP."


def invalid_expire(name: str) -> str:
    """The error for an expiry out of range. `name` is in lower case."""
    return f"ERR invalid expire time in '{name}' command"


NO_REPLICAS: Final = "NOREPLICAS Not enough good replicas to write."
READ_ONLY_REPLICA: Final = "READONLY You can't write against a read only replica."
PRIMARY_DOWN: Final = (
    "MASTERDOWN Link with MASTER is down and replica-serve-stale-data is set to 'no'."
)
LOADING: Final = "LOADING Redis is loading the dataset in memory"
OUT_OF_MEMORY: Final = "OOM command not allowed when used memory > 'maxmemory'."
BUSY: Final = (
    "BUSY Redis is busy running a script. You can only call SCRIPT KILL or SHUTDOWN NOSAVE."
)
BUSY_FUNCTION: Final = BUSY.replace("SCRIPT KILL", "FUNCTION KILL")
REPLICAS_FULL: Final = (
    "MISCONF Too many replicas of this key refuse writes, usually because their disks are full. "
    "Nothing was done. `meridian-ctl status` on these nodes shows the reason. Reads still work."
)
REPLICAS_ALMOST_FULL: Final = (
    "MISCONF Commands that may add data are refused: too many replicas of this key have almost "
    "full disks (disk-reserve-mb). Delete keys, enlarge the disks or add nodes. Reads still work."
)
REPLICAS_DOWN_OR_FULL: Final = (
    "NOQUORUM a replica of this key is down, and another one refuses writes; nothing was done"
)


def growth_refused(reason: str) -> str:
    """Returns the error for commands that may add data to a disk that is almost full."""
    return (
        f"MISCONF Commands that may add data are refused: {reason} (disk-reserve-mb). "
        "Delete keys or other files, or enlarge the disk. Reads still work."
    )


def no_room_for_result(size_bytes: int, spare_bytes: float) -> str:
    """Returns the error for a command whose new collection does not fit on the disk."""
    size_mb, spare_mb = -(-size_bytes >> 20), max(int(spare_bytes), 0) >> 20
    return (
        f"MISCONF A command needs another {size_mb} MB of disk space, but may use only {spare_mb} "
        "MB because of the reserve (disk-reserve-mb). Delete keys or other files, or enlarge the "
        "disk."
    )


def transaction_undone(error: str) -> str:
    """Returns the error for all commands of a tick, given the one that has ended a transaction."""
    return f"{error} Its script or transaction was undone, with the commands that ran meanwhile."


def deletion_refused(reason: str) -> str:
    """Returns the error for other writes, while a compaction needs the rest of the disk."""
    return (
        f"MISCONF Writes are refused while a compaction frees space: {reason} "
        "(disk-reserve-mb). Try again later. Reads, FLUSHDB and FLUSHALL still work."
    )


def writes_refused(reason: str) -> str:
    """Returns the error for writes while the log cannot be written."""
    return (
        "MISCONF Meridian cannot write to its log: "
        f"{reason}. Commands that may change data are refused until it can. Reads still work."
    )


def append_failed(failure: StorageError) -> str:
    """Returns the error for the commands of a tick that could not be logged."""
    if isinstance(failure, TickAbandoned):
        return failure.text
    if isinstance(failure, BatchTooLargeError):
        return (
            f"MISCONF The commands that ran at this moment were undone: {failure}. Write or "
            "delete less at a time, remove other files, or enlarge the disk."
        )
    if isinstance(failure, UncertainWriteError):
        return (
            f"UNKNOWN Meridian cannot write to its log: {failure}; the write may still take effect"
        )
    return writes_refused(str(failure))


def reply_too_long(limit: int, option: str = "proto-max-bulk-len") -> str:
    return f"ERR The reply would exceed {option} ({limit} bytes). Ask for fewer elements"


def reply_dropped(limit: int) -> str:
    return (
        "ERR The command was executed, but its reply was dropped: the replies of the transaction"
        f" exceed client-output-buffer-limit ({limit} bytes)"
    )


def key_too_long(given_bytes: int, bytes_max: int) -> str:
    """Returns the error for a key above `key-size-max-bytes`."""
    return (
        f"ERR key is too long: {given_bytes} bytes given, at most {bytes_max} allowed "
        "(option key-size-max-bytes)"
    )


def key_repeated(given_bytes: int, bytes_max: int) -> str:
    """Returns the error for a write whose copies of a long key are too large for one batch."""
    return (
        "ERR key is too long for a change of so many elements: each is stored with its key, which "
        f"takes {given_bytes} bytes, at most {bytes_max} allowed. Use a shorter key, or change "
        "fewer elements at a time"
    )


def value_too_long(given_bytes: int, bytes_max: int) -> str:
    """Returns the error for a value above `value-size-max-bytes`."""
    return (
        f"ERR value is too long: {given_bytes} bytes given, at most {bytes_max} allowed "
        "(option value-size-max-bytes)"
    )


def queue_too_long(bytes_max: int) -> str:
    """Returns the error for a command that MULTI cannot queue."""
    return (
        f"ERR transaction is too large: at most {bytes_max} bytes allowed. Use several smaller "
        "ones, or raise the option transaction-size-max-bytes"
    )


def too_much_written(bytes_max: int) -> str:
    """Returns the error for all commands of a tick in which one has written too much."""
    return (
        f"ERR A script or transaction has exceeded the limit of {bytes_max} written bytes. It was "
        "undone, with the commands that ran at the same time. Divide it into smaller ones, or "
        "raise the option transaction-size-max-bytes"
    )
