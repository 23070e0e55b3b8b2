"""Rules for the simulated disk's hook: which call crashes the process or raises an error."""

from collections.abc import Callable
from os import strerror

from tests.harness.crashable_files import Hook, SimulatedCrash

Matches = Callable[[str, str], bool]


def crash_at(number: int) -> Hook:
    """Kill the process at the call of this number, and at all later ones."""

    def hook(call: int, operation: str, name: str) -> None:
        if call >= number:
            raise SimulatedCrash

    return hook


def fail_at(number: int, code: int, count: int = 1) -> Hook:
    """Makes `count` consecutive calls fail with errno `code`, starting with call `number`."""

    def hook(call: int, operation: str, name: str) -> None:
        if number <= call < number + count:
            raise OSError(code, strerror(code), name)

    return hook


class FailWhile:
    """Makes every matching call fail while `active`.

    Attributes:
        active: set it to False to let calls succeed again.
        failures: how many calls have failed.
    """

    def __init__(self, code: int, matches: Matches) -> None:
        self.active = True
        self.failures = 0
        self._code = code
        self._matches = matches

    def __call__(self, call: int, operation: str, name: str) -> None:
        if self.active and self._matches(operation, name):
            self.failures += 1
            raise OSError(self._code, strerror(self._code), name)
