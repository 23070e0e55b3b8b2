"""After any commands and faults, each query finds what a look at all keys finds."""

import json
import struct
from collections.abc import Callable
from random import Random
from typing import Any

import pytest

from meridian_resp.search import arguments, query
from tests.harness.effort import effort
from tests.harness.on_disk import keep_on_disk
from tests.harness.searching import Error, Searcher, pairs, vector
from tests.harness.simulated_server import SimulatedServer

WORDS = ["red", "reed", "green", "grey", "blue"]
KEYS = [f"{prefix}{number}" for prefix in ("d:", "e:", "other:") for number in range(5)]
FIELDS = {"t": "TEXT NOSTEM", "g": "TAG SEPARATOR ,", "n": "NUMERIC INDEXMISSING"}
VECTOR = "VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2"
CREATE = [
    f"FT.CREATE {kind} ON {kind} PREFIX 2 d: e: SCHEMA "
    + " ".join(f"{root}{name} AS {name} {how}" for name, how in (FIELDS | {"v": VECTOR}).items())
    for kind, root in (("hash", ""), ("json", "$."))
]
Document = dict[str, Any]


def draw_document(random: Random) -> Document:
    whole = {
        "t": " ".join(random.choices(WORDS, k=random.randint(1, 4))),
        "g": ",".join(random.choices(WORDS, k=random.randint(1, 2))),
        "n": random.choice([*range(9), "no number"]),
        "v": [random.randrange(4), random.randrange(4)],
    }
    return dict(random.sample(sorted(whole.items()), random.randint(1, 4)))


def draw_write(random: Random, client: Searcher) -> list[list[Any]]:
    key, other, field = random.choice(KEYS), random.choice(KEYS), random.choice("tgnv")
    document, soon = draw_document(random), random.randint(1, 300)
    items = [one for n, v in document.items() for one in (n, vector(*v) if n == "v" else v)]
    if random.random() < 0.5:
        fill = [["HSET", key, *items], ["JSON.SET", key, "$", json.dumps(document)]]
        return [random.choice(fill)]
    payload = client.ask(["DUMP", other]) or ""
    return random.choice([
        [["HDEL", key, field]], [["HINCRBY", key, "n", 1]], [["JSON.DEL", key, f"$.{field}"]],
        [["JSON.NUMINCRBY", key, "$.n", 1]], [["DEL", key, other]], [["SET", key, "string"]],
        [["MSET", key, 1, other, 2]], [["PEXPIRE", key, soon]], [["PERSIST", key]],
        [["HPEXPIRE", key, soon, "FIELDS", 2, field, "t"]], [["HPERSIST", key, "FIELDS", 1, "t"]],
        [["RENAME", key, other]], [["COPY", key, other, "REPLACE"]], [["MOVE", key, 1]],
        [["RESTORE", key, 0, payload.encode("latin-1"), "REPLACE"]], [["SWAPDB", 0, 1]],
        [["SELECT", 1], ["HSET", key, *items], ["MOVE", other, 0], ["SELECT", 0]],
        [["SWAPDB", 0, 1], ["SELECT", 1], ["DEL", key], ["SELECT", 0], ["SWAPDB", 1, 0]],
        [["MULTI"], ["HSET", key, *items], ["FT.SEARCH", "hash", "*"], ["DEL", other], ["EXEC"]],
        [["EVAL", "redis.call('del', KEYS[1]) redis.call('hset', KEYS[1], 'n', 4)", 1, key]],
        [["FLUSHALL"] if random.random() < 0.2 else ["FT.DROPINDEX", "hash"]],
        [["FT.DROPINDEX", "json", "DD"] if random.random() < 0.2 else ["UNLINK", key]],
    ])  # fmt: skip


def distance(document: Document) -> float:
    return sum([(one - 1) ** 2 for one in document["v"]])


def draw_query(random: Random, depth: int = 0) -> tuple[str, Callable[[Document], bool]]:
    word, second, low = random.choice(WORDS), random.choice(WORDS), random.randrange(9)
    if depth < 3 and random.random() < 0.5:
        (a, is_a), (b, is_b) = draw_query(random, depth + 1), draw_query(random, depth + 1)
        return random.choice([
            (f"({a} {b})", lambda d: is_a(d) and is_b(d)),
            (f"({a} | {b})", lambda d: is_a(d) or is_b(d)),
            (f"(-{a})", lambda d: not is_a(d)),
        ])  # fmt: skip
    return random.choice([
        ("(*)", lambda d: True),
        (word, lambda d: word in d.get("t", "").split()),
        (f"{word[:2]}*", lambda d: f" {word[:2]}" in " " + d.get("t", "")),
        (f"(@t:*{word[-2:]})", lambda d: f"{word[-2:]} " in d.get("t", "") + " "),
        (f'"{word} {second}"', lambda d: f" {word} {second} " in f" {d.get('t')} "),
        (f"@g:{{{word}|{second}}}", lambda d: bool({word, second} & {*d.get("g", "").split(",")})),
        (f"@n:[({low} {low + 3}]", lambda d: low < d.get("n", -1) <= low + 3),
        ("ismissing(@n)", lambda d: "n" not in d),
        (f"@v:[VECTOR_RANGE {low} $v]", lambda d: "v" in d and distance(d) <= low),
    ])  # fmt: skip


def read_documents(client: Searcher, kind: str) -> dict[str, Document]:
    found = {}
    for key in KEYS[:10]:
        reply = client.ask(["HGETALL" if kind == "hash" else "JSON.GET", key])
        if not reply or isinstance(reply, Error):
            continue
        document = pairs(reply) if kind == "hash" else json.loads(reply)
        if kind == "hash" and "v" in document:
            document["v"] = struct.unpack("<2f", document["v"].encode("latin-1"))
        if document.get("n") != "no number":
            found[key] = document | ({"n": int(document["n"])} if "n" in document else {})
    return found


def check(client: Searcher, random: Random) -> int:
    """Returns the number of matches. The query is first, because reads delete expired keys."""
    kind, (text, matches) = random.choice(["hash", "json"]), draw_query(random)
    is_nearest, offset = random.random() < 0.3, random.choice([0, 0, 2])
    text = f"({text})=>[KNN 3 @v $v]" if is_nearest else text
    total, *rows = client.ask([
        "FT.SEARCH", kind, text, "SORTBY", "n", "DESC", "RETURN", 1, "g", "LIMIT", offset, 4,
        "PARAMS", 2, "v", vector(1, 1), "DIALECT", 2,
    ])  # fmt: skip
    documents = read_documents(client, kind)
    keys = [key for key, document in documents.items() if matches(document)]
    if is_nearest:
        keys = [key for key in keys if "v" in documents[key]]
        keys = sorted(keys, key=lambda key: distance(documents[key]))[:3]
    keys.sort(key=lambda key: (-documents[key].get("n", -1), key))
    assert (total, rows[::2]) == (len(keys), keys[offset : offset + 4]), text
    assert [pairs(row).get("g") for row in rows[1::2]] == [
        documents[k].get("g") for k in rows[::2]
    ]
    return total


def run_in_turns(client: Searcher, commands: list[Any]) -> None:
    """Does not wait for the background, so each command may meet a half-finished update."""
    for command in commands:
        client.send(command)
        while not client.take():
            client.server.tick()


@pytest.mark.parametrize("seed", range(effort(4, 40)))
def test_queries_follow_all_changes(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    random = Random(seed)
    if seed % 2:
        monkeypatch.setattr(arguments, "SLICE_STEPS", 3)
        monkeypatch.setattr(query, "_EXPANSIONS_MAX", 3)
    if seed % 4 > 1:
        keep_on_disk(monkeypatch)
    client, found, undone, evicted = Searcher(), 0, 0, 0
    for _ in range(200):
        server, fault = client.server, random.random()
        writes = [one for _ in range(random.randint(1, 3)) for one in draw_write(random, client)]
        if fault < 0.15:
            server.node.keyspace.abandon_tick("ERR undone as after a failed append")
            # The query makes the index read the changes that are then undone.
            replies = client.pipeline(*writes, "MULTI", "FT.SEARCH hash *", "EXEC")
            undone += not replies or isinstance(replies[-1], Error)
            server.node.keyspace.take_abandonment()
            client = Searcher(server)
        elif fault < 0.18:
            client = Searcher(SimulatedServer(files=server.files.process_clone()).open())
            client.server.io.now_s = server.io.now_s
        elif fault < 0.22:
            client.ask("CONFIG SET maxmemory-policy allkeys-lru maxmemory 4000", "SET full 1")
            client.ask("CONFIG SET maxmemory 0")
            evicted += server.node.keyspace.counters.deleted_keys
        else:
            run_in_turns(client, writes)
        run_in_turns(client, CREATE)
        client.server.pass_s(random.choice([0, 0.05]))
        found += check(client, random)
    assert found > 50 and undone > 10 and evicted
