"""FUNCTION on a server without libraries."""

from __future__ import annotations

from typing import TYPE_CHECKING

import pytest

if TYPE_CHECKING:
    from compat_tests.both import Both


@pytest.mark.parametrize(
    "command",
    [
        "FUNCTION",
        "FUNCTION NONSENSE",
        "FUNCTION FLUSH",
        "FUNCTION FLUSH SYNC",
        "FUNCTION FLUSH async",
        "FUNCTION FLUSH NOW",
        "FUNCTION FLUSH SYNC SYNC",
        "FUNCTION LIST",
        "FUNCTION LIST WITHCODE",
        "FUNCTION LIST LIBRARYNAME * WITHCODE",
        "FUNCTION LIST LIBRARYNAME",
        "FUNCTION LIST WITHCODE WITHCODE",
        "FUNCTION LIST nonsense",
        "FUNCTION DUMP",
        "FUNCTION STATS",
        "FUNCTION DELETE nothing",
        "FUNCTION KILL",
        "FUNCTION RESTORE payload NOW",
        "FUNCTION RESTORE payload FLUSH FLUSH",
    ],
)
def test_without_libraries(both: Both, command: str) -> None:
    both.do(*command.split(" "))


def test_restore_of_an_empty_dump(both: Both) -> None:
    """`redis-cli --cluster add-node` does this."""
    payload = both.do("FUNCTION", "DUMP")
    both.do("FUNCTION", "RESTORE", payload)
    both.do("FUNCTION", "RESTORE", payload, "REPLACE")
