"""The memory of long JSON commands and indexing does not grow with their number."""

import gc
import json
import tracemalloc
from collections.abc import Callable
from functools import partial

import pytest

from meridian_resp.types.json import reading
from tests.harness.searching import Searcher

#: Takes about 30 times its size when it is decoded.
NESTED = json.dumps([[[[[{"n": 1}]]]]] * 300, separators=(",", ":"))
PADDED = f'{{"n":1,"lists":{NESTED},"text":"{"x" * 70_000}"}}'


def peak_bytes(work: Callable[[], object]) -> int:
    gc.collect()
    tracemalloc.start()
    try:
        work()
        return tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def send_together(first: Searcher, commands: list[list[object]], expected: object) -> None:
    clients = [first, *[Searcher(first.server) for _ in commands[1:]]]
    for client, command in zip(clients, commands, strict=True):
        client.send(command)
    first.server.step()
    assert [client.take() for client in clients] == [[expected]] * len(clients)


def start_long_reads(client: Searcher, keys: list[str]) -> list[Searcher]:
    readers = [Searcher(client.server) for _ in keys]  # connecting would finish earlier reads
    for reader, key in zip(readers, keys, strict=True):
        reader.send(f"JSON.GET {key} $..*..*..none")
        client.server.tick()
    assert client.server.node.keyspace.jobs.json_queue.is_full
    return readers


@pytest.mark.parametrize("document", [NESTED, PADDED], ids=["small", "large"])
def test_concurrent_json_reads(document: str) -> None:
    client = Searcher()
    client.ask(["JSON.SET", "k", "$", document], "JSON.GET k $..none")
    few, many = [
        peak_bytes(partial(send_together, client, [["JSON.GET", "k", "$..none"]] * count, "[]"))
        for count in (6, 30)
    ]
    assert many < 2 * few


@pytest.mark.parametrize(
    ("commands", "expected"),
    [
        (["JSON.GET other $.n"], "[1]"),
        (["MULTI", "JSON.GET other $..*..none", "EXEC"], ["[]"]),
        (["MULTI", "JSON.SET other $ 1", "EXEC"], ["OK"]),
    ],
    ids=["a short command", "a transaction", "a write of a key that a waiting command reads"],
)
def test_what_does_not_wait_for_the_queue(commands: list[str], expected: object) -> None:
    client = Searcher()
    client.ask(["JSON.SET", "k", "$", PADDED], ["JSON.SET", "other", "$", PADDED])
    readers = start_long_reads(client, ["k"] * 5 + ["other"])
    client.send(*commands)
    for _ in range(3):
        client.server.tick()
    assert client.take()[-1:] == [expected]
    assert not any(reader.take() for reader in readers[:5])


def test_writes_do_not_make_a_waiting_read_run_without_slices() -> None:
    client = Searcher()
    client.ask(["JSON.SET", "k", "$", PADDED], ["JSON.SET", "other", "$", PADDED])
    readers = start_long_reads(client, ["k"] * 4 + ["other"])
    for _ in range(20):
        client.send("JSON.NUMINCRBY other $.n 1")
        client.server.tick()
    assert not any(reader.take() for reader in readers)


def test_a_command_on_many_documents_decodes_few_before_it_waits(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    client, keys = Searcher(), [f"long{number}" for number in range(8)]
    client.ask(*[["JSON.SET", key, "$", json.dumps(["x" * 600_000])] for key in keys])
    client.ask(["JSON.SET", "k", "$", PADDED])
    start_long_reads(client, ["k"] * 4)
    decoded, root_of = list[object](), reading.root_of
    monkeypatch.setattr(reading, "root_of", lambda one: decoded.append(one) or root_of(one))
    client.send(["JSON.MGET", *keys, "$[1]"])
    client.server.tick()
    assert len(decoded) == 1


def test_waiting_json_writes_all_take_effect() -> None:
    client = Searcher()
    client.ask(*[["JSON.SET", f"k{number}", "$", PADDED] for number in range(6)])
    writers = [Searcher(client.server) for _ in range(18)]
    for number, writer in enumerate(writers):
        writer.send(f"JSON.NUMINCRBY k{number % 6} $..n 1")
    client.server.step()
    assert client.pipeline(*[f"JSON.GET k{number} $.n" for number in range(6)]) == ["[4]"] * 6


def test_a_killed_client_gives_up_its_place_in_the_queue() -> None:
    client = Searcher()
    client.ask(["JSON.SET", "k", "$", PADDED])
    start_long_reads(client, ["k"] * 8)
    assert client.pipeline("CLIENT KILL TYPE normal", "JSON.GET k $..*..*..none") == [8, "[]"]


def test_indexes_read_a_large_document_one_after_the_other() -> None:
    def peak_with(indexes: int) -> int:
        client = Searcher()
        client.ask(*[f"FT.CREATE i{n} ON JSON SCHEMA $.n AS n NUMERIC" for n in range(indexes)])
        peak = peak_bytes(lambda: client.ask(["JSON.SET", "k", "$", PADDED]))
        assert client.ask(f"FT.SEARCH i{indexes - 1} * NOCONTENT") == [1, "k"]
        return peak

    assert peak_with(20) < 2 * peak_with(2)


def test_an_index_with_many_large_documents_lets_the_others_advance() -> None:
    client = Searcher()
    client.ask("FT.CREATE a ON JSON PREFIX 1 a SCHEMA $.n NUMERIC")
    client.ask("FT.CREATE b ON JSON PREFIX 1 b SCHEMA $.text TAG")
    documents = [["JSON.SET", f"a{number}", "$", PADDED] for number in range(20)]
    client.ask("MULTI", *documents, ["JSON.SET", "b", "$", PADDED])
    client.send("EXEC")
    for _ in range(12):
        client.server.tick()
    used = client.ask("INFO memory").partition("used_memory_search_indexes:")[2].split()[0]
    assert int(used) > 70_000  # only b stores the text
