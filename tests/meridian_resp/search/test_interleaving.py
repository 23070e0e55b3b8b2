"""Another client acts in each possible tick of a query, a build or FT.DROPINDEX with DD."""

from collections.abc import Callable, Iterator, Sequence
from itertools import count, groupby
from typing import Any

import pytest

from meridian_resp.search import arguments
from tests.harness.searching import Searcher, pairs

CREATE = "FT.CREATE i SCHEMA n NUMERIC"
WRITES = [f"HSET {key} n 1 state old" for key in "abc"]


@pytest.fixture(autouse=True)
def short_slices(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(arguments, "SLICE_STEPS", 1)


def interleavings(
    before: list[str],
    commands: list[str],
    act: Callable[[Searcher], object],
    early: Sequence[str] = (),
) -> Iterator[tuple[Searcher, Any]]:
    """Yields the other client and the last reply, for each tick in which `commands` still run.

    The other client sends `early` after the first tick.
    """
    for ticks in count():
        client = Searcher()
        other = Searcher(client.server)
        client.ask(*before)
        client.send(*commands)
        client.server.tick()
        if early:
            other.send(*early)
        for _ in range(ticks):
            client.server.tick()
        if len(client.take()) == len(commands):
            assert ticks > 3
            return
        act(other)
        yield other, client.pipeline()[-1]


def atomically(*commands: str) -> Callable[[Searcher], object]:
    return lambda other: other.ask("MULTI", *commands, "EXEC")


def documents(reply: list[Any]) -> dict[str, dict[str, str]]:
    return {key: pairs(fields) for key, fields in pairs(reply[1:]).items()}


@pytest.mark.parametrize(
    ("query", "commands"),
    [
        ("@n:[1 1]", ["HSET a n 2 state new", "HSET b n 2 state new"]),
        ("-@n:[2 2]", ["HSET a n word state new", "HSET b n word state new"]),
        ("@n:[1 1]", ["SELECT 1", WRITES[2], "HSET b n 2 state new", "SWAPDB 0 1"]),
    ],
    ids=["changed", "rejected", "swapped"],
)
def test_no_content_is_returned_that_does_not_match(query: str, commands: list[str]) -> None:
    search = f"FT.SEARCH i '{query}' RETURN 1 state"
    for _, reply in interleavings([CREATE, *WRITES], [search], atomically(*commands)):
        found = documents(reply)
        assert "c" in found and all(fields == {"state": "old"} for fields in found.values())


def test_a_changed_document_that_still_matches_stays_in_the_result() -> None:
    search = "FT.SEARCH i '@n:[1 1]' RETURN 1 state"
    for _, reply in interleavings([CREATE, *WRITES], [search], atomically("HSET b state new")):
        assert [*documents(reply)] == ["a", "b", "c"]


def test_a_document_is_not_returned_without_the_expired_field_that_matched() -> None:
    def expire(other: Searcher) -> None:
        other.server.io.now_s += 10

    # During a pause, no deletion reports the change.
    before = [CREATE, *WRITES, "HEXPIRE b 5 FIELDS 1 n", "CLIENT PAUSE 100000 WRITE"]
    for _, reply in interleavings(before, ["FT.SEARCH i '@n:[1 1]'"], expire):
        assert all("n" in fields for fields in documents(reply).values())


@pytest.mark.parametrize(
    ("commands", "later"),
    [
        (["SWAPDB 0 1"], [2, "x", "y"]),
        (["FT.ALTER i SCHEMA ADD state NUMERIC"], "TRYAGAIN"),
        (["FT.DROPINDEX i", "HSET d n 1"], "TRYAGAIN"),
    ],
    ids=["swap", "alter", "drop"],
)
def test_a_query_never_uses_an_index_that_was_closed_during_its_build(
    commands: list[str], later: object
) -> None:
    before = ["SELECT 1", "HSET x n 1", "HSET y n 1", "SELECT 0", *WRITES]
    runs = interleavings(before, [CREATE, "FT.SEARCH i * NOCONTENT"], atomically(*commands))
    replies = [reply.split()[0] if isinstance(reply, str) else reply for _, reply in runs]
    assert [reply for reply, _ in groupby(replies)] == [later, [3, "a", "b", "c"]]


def test_dd_deletes_no_key_that_becomes_invalid_while_it_is_checked() -> None:
    act = atomically("HSET a n word", "HSET b n word")
    early = ["HSET a n 2", "HSET b n 2"]
    for other, reply in interleavings([CREATE, *WRITES], ["FT.DROPINDEX i DD"], act, early):
        assert (reply, sorted(other.ask("KEYS *"))) == ("OK", ["a", "b"])
