"""FT.DROPINDEX with DD deletes the documents of the index, and nothing else."""

import errno

import pytest

from meridian_resp.search import arguments, operations
from tests.harness.failing_files import FailWhile
from tests.harness.searching import Searcher

KEYS = [f"d:{number}" for number in range(30)]
WRITES = [f"HSET {key} n 1" for key in KEYS]
DROP = "FT.DROPINDEX i DD"


@pytest.fixture
def client() -> Searcher:
    client = Searcher()
    client.ask("FT.CREATE i PREFIX 1 d: SCHEMA n NUMERIC")
    client.ask(*WRITES, "FT.INFO i")
    return client


@pytest.fixture
def other(client: Searcher, monkeypatch: pytest.MonkeyPatch) -> Searcher:
    """A second client. The first one has deleted some keys, the newest first."""
    other = Searcher(client.server)
    monkeypatch.setattr(arguments, "SLICE_STEPS", 1)
    client.send(DROP)
    for _ in range(5):
        client.server.tick()
    return other


def test_keys_that_leave_the_index_meanwhile_stay(client: Searcher, other: Searcher) -> None:
    assert other.pipeline("HSET d:0 n word", "SET d:1 x", "HSET d:2 n 2") == [0, "OK", 0]
    assert client.take() == ["OK"]
    assert sorted(client.ask("KEYS *")) == ["d:0", "d:1"]


@pytest.mark.parametrize(
    "commands",
    [
        ["SELECT 1", *WRITES, "SWAPDB 0 1"],
        ["FLUSHALL", *WRITES],
        ["FT.DROPINDEX i", *WRITES],
    ],
    ids=["swap", "flush", "drop"],
)
def test_keys_that_were_never_in_the_index_stay(
    client: Searcher, other: Searcher, commands: list[str]
) -> None:
    other.ask("MULTI", *commands, "EXEC")
    reply, left = client.pipeline("DBSIZE")
    assert left == len(KEYS) and reply.startswith("UNKNOWN")


def test_a_pause_ends_the_deletion_and_keeps_the_index(client: Searcher, other: Searcher) -> None:
    left = other.ask("CLIENT PAUSE 100000 WRITE", "DBSIZE")
    assert client.take()[0].startswith("UNKNOWN") and 0 < left < len(KEYS)
    assert other.ask("CLIENT UNPAUSE", "FT.SEARCH i * LIMIT 0 0") == [left]
    assert client.ask(DROP, "DBSIZE") == 0


def test_deletions_that_cannot_be_logged_are_undone(client: Searcher) -> None:
    client.server.files.on_call = FailWhile(errno.ENOSPC, lambda operation, name: True)
    assert client.ask(DROP).startswith("UNKNOWN")
    assert client.ask("FT.SEARCH i * LIMIT 0 0") == [client.ask("DBSIZE")] == [len(KEYS)]


def test_a_transaction_deletes_all_or_nothing(
    client: Searcher, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(arguments, "SLICE_STEPS", 1)
        patch.setattr(operations, "ATOMIC_STEPS_MAX", 200)
        refusal, left = client.ask("MULTI", DROP, "DBSIZE", "EXEC")
    assert "too much work" in refusal and left == len(KEYS)
    commands = "HSET d:new n 1", "HSET d:0 n word", DROP, "HSET d:1 n 1", "DBSIZE"
    assert client.ask("MULTI", *commands, "EXEC") == [1, 0, "OK", 1, 2]
