"""SORT of many elements. Its replies are compared with Redis in compat_tests."""

from collections.abc import Iterable
from typing import Any

import pytest

from meridian_resp.types.lists import sorting
from tests.harness.simulated_server import SimulatedServer


@pytest.mark.parametrize("options", ["ASC", "DESC", "ALPHA", "BY w* ALPHA", "BY w* ALPHA DESC"])
def test_many_elements_are_sorted_in_short_runs(
    monkeypatch: pytest.MonkeyPatch, options: str
) -> None:
    """A cluster node sends no keepalives during a call of `sorted`."""
    server = SimulatedServer()
    server.open()
    client = server.connect()
    server.ask(client, "RPUSH list " + " ".join(str(n * 7 % 23) for n in range(50)))
    server.ask(client, "MSET " + " ".join(f"w{n} {n % 3}" for n in range(20)))
    expected = server.ask(client, f"SORT list {options}")
    lengths = []

    def note_length(items: Iterable[Any], **order: Any) -> list[Any]:
        run = sorted(items, **order)
        lengths.append(len(run))
        return run

    monkeypatch.setattr(sorting, "sorted", note_length, raising=False)
    monkeypatch.setattr(sorting, "_RUN_ELEMENTS", 8)
    assert server.ask(client, f"SORT list {options}") == expected
    assert max(lengths) == 8
