"""Reads the arguments of FT commands, and limits their work."""

from collections.abc import Sequence
from typing import Final

from meridian_resp.errors import CommandError
from meridian_resp.protocol.numbers import INT64_MAX, parse_double, parse_int64

#: A step takes about a microsecond.
SLICE_STEPS = 700
#: Estimated memory of the rows of one command.
RESULT_BYTES_MAX = 256 << 20
_SHOWN_BYTES_MAX: Final = 100


def shown(given: bytes) -> str:
    """Returns a client's text for an error."""
    return given[:_SHOWN_BYTES_MAX].decode("utf-8", "replace")


def unsupported(what: str) -> CommandError:
    return CommandError(f"ERR {what} is not supported by Meridian")


class Arguments:
    """Arguments that are consumed from left to right. Methods raise CommandError.

    `option` is the name that an error shows.
    """

    def __init__(self, items: Sequence[bytes]) -> None:
        self._items = items
        self._at = 0

    def __bool__(self) -> bool:
        return self._at < len(self._items)

    def peek(self) -> bytes:
        """Returns the next argument in upper case; empty at the end."""
        return self._items[self._at][:_SHOWN_BYTES_MAX].upper() if self else b""

    def accept(self, word: bytes) -> bool:
        """Consumes the next argument if it is this word."""
        is_there = self.peek() == word
        self._at += is_there
        return is_there

    def take(self, option: str) -> bytes:
        if not self:
            raise _bad(option, "Expected an argument, but none provided")
        self._at += 1
        return self._items[self._at - 1]

    def word(self, option: str = "the command") -> str:
        return shown(self.take(option)).upper()

    def integer(self, option: str, least: int = 0, most: int = INT64_MAX) -> int:
        value = parse_int64(self.take(option))
        if value is None:
            raise _bad(option, "Could not convert argument to expected type")
        if not least <= value <= most:
            raise _bad(option, f"Value is outside acceptable bounds ({least} to {most})")
        return value

    def number(self, option: str) -> float:
        value = parse_double(self.take(option))
        if value is None:
            raise _bad(option, "Could not convert argument to expected type")
        return value

    def counted(self, option: str) -> list[bytes]:
        """Consumes a count and that many arguments."""
        return [self.take(option) for _ in range(self.integer(option))]


def _bad(option: str, problem: str) -> CommandError:
    return CommandError(f"Bad arguments for {option}: {problem}")


class TooLarge(CommandError):
    def __init__(self) -> None:
        super().__init__(
            f"ERR The result needs more than {RESULT_BYTES_MAX >> 20} MB. Ask for fewer documents "
            "or fields"
        )


class Budget:
    """Counts steps and memory. It tells loops when to yield, and ends work that is too long."""

    def __init__(self, steps_max: int, refusal: str) -> None:
        self.steps = self._held_bytes = 0
        self._steps_max = steps_max
        self._refusal = refusal
        self._pause_at = SLICE_STEPS
        self.bytes_max = RESULT_BYTES_MAX

    def renew(self, steps_max: int) -> None:
        """Allows this many steps from now on."""
        self._steps_max = self.steps + steps_max

    def spend(self, steps: int = 1) -> bool:
        """Counts steps; returns whether the caller must yield. Raises CommandError."""
        self.steps += steps
        if self.steps < self._pause_at:
            return False
        if self.steps > self._steps_max:
            raise CommandError(self._refusal)
        self._pause_at = self.steps + SLICE_STEPS
        return True

    def hold(self, size_bytes: int) -> None:
        """Counts memory that stays in use until the command ends. Raises TooLarge."""
        self._held_bytes += size_bytes
        if self._held_bytes > self.bytes_max:
            raise TooLarge
