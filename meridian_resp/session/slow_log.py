"""The slow log: the last commands that took longer than a threshold (SLOWLOG).

As in Redis, an entry has at most 32 arguments of at most 128 bytes, so that commands with large
arguments need little memory. Callers pass the time, and compare durations with `threshold_usec`
before calling `add`.
"""

from collections import deque
from collections.abc import Callable, Iterator
from itertools import islice
from typing import Final

import attrs

from meridian_resp.config import parameters
from meridian_resp.protocol.numbers import parse_int64
from meridian_resp.session.outcomes import CREDENTIALS, migrate_options

#: Maximum number of arguments. The last one tells how many were omitted.
ARGUMENTS_MAX: Final = 32
#: Maximum length of an argument.
ARGUMENT_BYTES_MAX: Final = 128


@attrs.frozen
class SlowCommand:
    """An entry of the slow log. `at_s` is the time of its end."""

    identifier: int
    at_s: int
    duration_usec: int
    arguments: tuple[bytes, ...]
    address: str
    client_name: bytes


class SlowLog:
    """The last slow commands, newest first.

    Attributes:
        threshold_usec: minimum duration of recorded commands; 0 records all, a negative number
            none.
        total: number of commands recorded since the start.
    """

    def __init__(self, threshold_usec: int = 10_000, entries_max: int = 128) -> None:
        self.threshold_usec = threshold_usec
        self._entries: deque[SlowCommand] = deque(maxlen=entries_max)
        self.total = 0

    def __len__(self) -> int:
        return len(self._entries)

    def __iter__(self) -> Iterator[SlowCommand]:
        return iter(self._entries)

    def newest(self, count: int) -> list[SlowCommand]:
        """Returns up to `count` entries, newest first; all if it is -1."""
        return list(self._entries) if count < 0 else list(islice(self._entries, count))

    def add(
        self,
        now_s: int,
        duration_usec: int,
        arguments: list[bytes],
        address: str,
        client_name: bytes,
    ) -> None:
        """Adds a command, which must be `redacted`. A full log drops its oldest entry."""
        entry = SlowCommand(
            self.total,
            now_s,
            duration_usec,
            tuple(cut_arguments(arguments)),
            address,
            client_name,
        )
        self.total += 1
        self._entries.appendleft(entry)

    def resize(self, entries_max: int) -> None:
        """Changes the maximum number of entries. The newest ones are kept."""
        self._entries = deque(islice(self._entries, entries_max), maxlen=entries_max)

    def clear(self) -> None:
        """Removes all entries. The ids are not reset."""
        self._entries.clear()


def cut_arguments(arguments: list[bytes]) -> list[bytes]:
    """Returns the arguments truncated for the slow log, with notes about what was omitted."""
    kept = arguments
    note: list[bytes] = []
    if len(arguments) > ARGUMENTS_MAX:
        kept = arguments[: ARGUMENTS_MAX - 1]
        note = [b"... (%d more arguments)" % (len(arguments) - len(kept))]
    cut = [
        argument
        if len(argument) <= ARGUMENT_BYTES_MAX
        else b"%b... (%d more bytes)"
        % (argument[:ARGUMENT_BYTES_MAX], len(argument) - ARGUMENT_BYTES_MAX)
        for argument in kept
    ]
    return cut + note


REDACTED: Final = b"(redacted)"
#: Options whose values are never shown.
_SECRET_PARAMETERS: Final = frozenset(
    {b"requirepass", b"masterauth", b"primaryauth", b"masteruser", b"user", b"cluster-secret"}
    | {b"tls-key-file-pass", b"tls-client-key-file-pass"}
)
_MIGRATE_OPTIONS: Final = frozenset({b"COPY", b"REPLACE", b"KEYS", *CREDENTIALS})
#: Commands that have another command among their arguments, with the subcommands that do.
_OUTER_COMMANDS: Final = {b"COMMAND": (b"GETKEYS", b"GETKEYSANDFLAGS"), b"ACL": (b"DRYRUN",)}
_COMMANDS_WITH_SECRETS: Final = frozenset({b"ACL", b"AUTH", b"CONFIG", b"HELLO", b"MIGRATE"})


def redacted(arguments: list[bytes], original_name: Callable[[bytes], bytes]) -> list[bytes]:
    """Returns the arguments without user names and passwords.

    `original_name` returns the name that a command had before `rename-command`, in upper case.
    """
    name = original_name(arguments[0])
    if name == b"CONSISTENCY" and len(arguments) > 2:  # dispatch has removed a valid prefix
        lacks_level = original_name(arguments[1]) == b"AUTH"
        return _only_first(2 if lacks_level else 3, arguments)
    subcommands = _OUTER_COMMANDS.get(name)
    if subcommands and len(arguments) > 2 and arguments[1].upper() in subcommands:
        # If an argument is missing or extra, the inner command can begin at any position.
        for at in range(2, len(arguments)):
            if original_name(arguments[at]) in _COMMANDS_WITH_SECRETS:
                return _only_first(at + 1, arguments)
    return _without_secrets(name, arguments)


def _without_secrets(word: bytes, arguments: list[bytes]) -> list[bytes]:
    if word == b"MIGRATE":
        return _without_target_credentials(arguments)
    if word == b"AUTH":
        return _only_first(1, arguments)
    if word == b"HELLO":
        return _without_credentials(arguments)
    if word == b"CONFIG" and len(arguments) > 3 and arguments[1].upper() == b"SET":
        return _without_secret_values(arguments)
    if word == b"ACL" and len(arguments) > 2 and arguments[1].upper() == b"SETUSER":
        return _only_first(2, arguments)
    return arguments


def _only_first(count: int, arguments: list[bytes]) -> list[bytes]:
    return arguments[:count] + [REDACTED] * (len(arguments) - count)


def _without_target_credentials(arguments: list[bytes]) -> list[bytes]:
    """Removes the values of AUTH and AUTH2 from MIGRATE; if it is malformed, all that follows."""
    options = list(migrate_options(arguments))
    has_numbers = all(parse_int64(number) is not None for number in arguments[4:6])
    if has_numbers and all(name in _MIGRATE_OPTIONS for name, _ in options):
        secret = {at + n for name, at in options for n in range(CREDENTIALS.get(name, 0))}
        return [REDACTED if at in secret else one for at, one in enumerate(arguments)]
    starts = (at for at, word in enumerate(arguments, 1) if word.upper() in CREDENTIALS)
    return _only_first(next(starts, len(arguments)), arguments)


def _without_credentials(arguments: list[bytes]) -> list[bytes]:
    """Removes the arguments of AUTH from HELLO, and everything from an unknown option on."""
    shown = list(arguments)
    at = 1  # the error NOAUTH suggests HELLO AUTH without a version
    while at < len(shown):
        word = shown[at].upper()
        if word == b"AUTH":
            shown[at + 1 : at + 3] = [REDACTED] * len(shown[at + 1 : at + 3])
            at += 3
        elif word == b"SETNAME":
            at += 2
        elif at == 1:
            at += 1
        else:
            return _only_first(at, shown)
    return shown


def _without_secret_values(arguments: list[bytes]) -> list[bytes]:
    """Removes the values of secret options from CONFIG SET.

    In a malformed call, removes everything after the first secret option: an earlier option may
    lack its value, and an unquoted password may have several words.
    """
    secret = [at + 1 for at, word in enumerate(arguments) if word.lower() in _SECRET_PARAMETERS]
    if secret and (
        len(arguments) % 2
        or not all(parameters.find(name.decode("latin-1")) for name in arguments[2::2])
    ):
        return _only_first(secret[0], arguments)
    return [REDACTED if at in secret else word for at, word in enumerate(arguments)]
