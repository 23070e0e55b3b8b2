"""Search indexes through any node, across a change of the leader, and without a partition."""

import errno
import itertools
import shlex
from collections.abc import AsyncIterator, Iterator
from random import Random

import msgspec
import pytest
import trio
from msgspec.structs import replace
from trio.abc import Clock

from cluster.metadata.commands import ChangeLibraries
from cluster.metadata.libraries import OUTDATED
from cluster.requests import ClusterRequestRefused
from meridian_resp.search import arguments, operations
from meridian_resp.search.indexes import Definition
from meridian_resp.search.information import Status
from tests.harness.effort import effort
from tests.harness.failing_files import FailWhile
from tests.harness.fake_cluster import node_id
from tests.harness.joined_servers import KEYS, JoinedServers
from tests.harness.searching import Searcher, pairs, vector
from tests.harness.simulated_server import request
from tests.meridian_resp.routing.test_disk_space import follow
from tests.sim.replication.maps import Maps
from tests.sim.search_simulation import run_history

A, B, C = KEYS.values()
CREATE = "FT.CREATE i SCHEMA n NUMERIC g TAG v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2"
ALL = "FT.SEARCH i * NOCONTENT SORTBY n"


@pytest.fixture
async def indexed(servers: JoinedServers) -> AsyncIterator[JoinedServers]:
    """The servers with an index, and with a metadata log that commits at once."""
    servers.commit_libraries_at_once()
    assert await servers.ask(4, f"HSET {A} n 1", CREATE) == "OK"
    yield servers


async def test_results_are_those_of_a_single_server(
    indexed: JoinedServers, autojump_clock: Clock
) -> None:
    single, random = Searcher(), Random(1)
    writes = [
        ["HSET", f"d{n}", "n", random.randrange(50), "g", n % 7, "v", vector(random.random())]
        for n in range(700)
    ]
    single.ask(CREATE, f"HSET {A} n 1", *writes)
    await indexed.ask(4, *[request(*one) for one in writes])
    for number, query in enumerate([
        "FT.SEARCH i '@n:[5 30] -@g:{3}' SORTBY n DESC LIMIT 20 15 RETURN 1 g",
        "FT.SEARCH i * LIMIT 0 0", "FT.SEARCH i * NOCONTENT LIMIT 5 1000",
        "FT.SEARCH i '@g:{1}=>[KNN 9 @v $v AS d]' RETURN 1 d LIMIT 2 4",
        "FT.SEARCH i '*=>[KNN 9 @v $v]' SORTBY n NOCONTENT LIMIT 1 4",
        "FT.AGGREGATE i * GROUPBY 1 @g REDUCE AVG 1 n AS a REDUCE TOLIST 1 n SORTBY 2 @a DESC",
        "FT.AGGREGATE i '*=>[KNN 5 @v $v AS d]' LOAD 1 __key APPLY @d*2 AS e",
    ]):  # fmt: skip
        command = [*shlex.split(query), "PARAMS", 2, "v", vector(0.5), "DIALECT", 2]
        expected = single.ask(command)
        assert expected[0] in range(1, 702)
        assert await indexed.ask(number % 4 + 1, request(*command)) == expected, query
    assert await indexed.ask(4, "FT.TAGVALS i g") == list("0123456")
    either = request("FT.SEARCH", "i", "@g:{1} @g:{2} | @g:{3}", "LIMIT", 0, 0)
    assert await indexed.ask(1, "FT.CONFIG SET DEFAULT_DIALECT 2", either) == [100]
    assert await indexed.ask(2, either) == [0]
    assert pairs(await indexed.ask(2, "FT.INFO i"))["num_docs"] == 701
    assert await indexed.ask(3, "SET kept 1", "FT.DROPINDEX i DD") == "OK"
    assert await indexed.connect(4).pipeline("KEYS *", "FT._LIST") == [["kept"], []]


async def test_arrays_and_excerpts_pass_between_nodes(
    indexed: JoinedServers, autojump_clock: Clock
) -> None:
    single = Searcher()
    for command in [
        "FT.CREATE j ON JSON FILTER @n>0 SCHEMA $.t AS t TEXT $.n[*] AS n NUMERIC",
        *[f"""JSON.SET j{n} $ '{{"t": "fox {n}", "n": [{n % 3}, 9]}}'""" for n in range(9)],
        "FT.SEARCH j fox SORTBY n RETURN 2 t n HIGHLIGHT DIALECT 3",
        "FT.AGGREGATE j * GROUPBY 1 @n REDUCE COUNT 0 DIALECT 3",
    ]:
        expected = single.ask(command)
        assert await indexed.ask(4, request(*shlex.split(command))) == expected
    assert [row[1] for row in expected[1:]] == ["[1,9]", "[2,9]"]


async def test_a_client_reads_its_writes_across_a_change_of_the_leader(
    indexed: JoinedServers, autojump_clock: Clock
) -> None:
    assert await indexed.ask(4, f"HSET {B} n 2", f"HSET {C} n 3", ALL) == [3, A, B, C]
    indexed.kill(1)
    assert await indexed.ask(4, f"CONSISTENCY ONE {ALL}") == [3, A, B, C]
    assert await indexed.ask(4, f"HSET {A} n 4", ALL) == [3, B, C, A]
    await indexed.start(1)
    await indexed.settle()
    assert await indexed.ask(2, f"DEL {B}", f"HSET {A} n 0", ALL) == [2, A, C]
    assert await indexed.ask(4, "FLUSHALL", f"HSET {B} n 1", ALL) == [1, B]


async def test_a_deposed_leader_neither_answers_nor_keeps_its_index(
    indexed: JoinedServers, autojump_clock: Clock
) -> None:
    indexed.isolate(1)
    lost = indexed.connect(1)
    lost.send(f"HSET {{{A}}}lost n 7", ALL)
    await trio.sleep(5)
    assert await indexed.ask(4, f"DEL {A}", f"HSET {B} n 2", ALL) == [1, B]
    assert not any(isinstance(reply, (int, list)) for reply in await lost.replies(2))
    indexed.heal()
    await indexed.settle()
    assert await indexed.ask(1, ALL) == [1, B]


async def test_there_is_no_partial_result(indexed: JoinedServers, autojump_clock: Clock) -> None:
    indexed[2].settings.search_memory_mb = 0
    assert (await indexed.ask(4, f"HSET {B} n 2", ALL)).startswith("OOM")
    indexed[2].settings.search_memory_mb = 1
    assert await indexed.ask(4, ALL) == [2, A, B]
    indexed.kill(2)
    indexed.kill(3)
    assert (await indexed.ask(1, ALL)).startswith(("NOQUORUM", "CLUSTERDOWN"))


@pytest.mark.parametrize("first", [1, 4])
async def test_each_document_counts_once_during_a_split(
    indexed: JoinedServers, autojump_clock: Clock, first: int
) -> None:
    """The leader or the client's node gets the new map first."""
    count = "FT.SEARCH i * LIMIT 0 0"
    assert await indexed.ask(4, *[f"HSET d{n} n {n}" for n in range(99)], count) == [100]
    maps = Maps.starting_with(indexed.map)
    maps.split(1)
    indexed[first].cluster.set_map(maps.newest)
    await trio.sleep(0.3)
    client = indexed.connect(4)
    client.send(count)
    await trio.sleep(0.3)
    indexed.set_map(maps.newest)
    assert await client.replies(1) == [[100]]
    assert await client.ask(*[f"DEL d{n}" for n in range(50)], count) == [50]


async def test_each_document_counts_once_while_its_partition_moves_away_and_back(
    indexed: JoinedServers, autojump_clock: Clock
) -> None:
    keys = [f"d{n}" for n in range(60)]
    await indexed.ask(4, f"DEL {A}", *[f"HSET {key} n {n}" for n, key in enumerate(keys)])
    maps, client = Maps.starting_with(indexed.map), indexed.connect(2)

    async def search() -> None:
        for number in range(len(keys), 9999):
            keys.append(keys.pop(0))
            found = await client.ask(f"HSET {keys[-1]} n {number}", f"{ALL} LIMIT 0 99")
            assert found == [60, *keys]
            await trio.sleep(0.1)

    async with trio.open_nursery() as nursery:
        nursery.start_soon(search)
        for numbers, empty in (((4, 2, 3), 1), ((1, 2, 3), 4)):
            for server in indexed.running.values():
                server.cluster.asked.clear()
            maps.move(1, map(node_id, numbers))
            await follow(indexed, maps)
            await indexed.settle()
            assert indexed[numbers[0]].node.search.size_bytes
            assert not indexed[empty].node.search.size_bytes
        nursery.cancel_scope.cancel()


@pytest.mark.slow
@pytest.mark.parametrize("seed", effort([4, 7], range(60)))
def test_no_document_is_missing_or_repeated_under_random_faults(seed: int) -> None:
    assert run_history(seed)["results"]


async def test_the_limit_of_a_result_applies_to_all_partitions_together(
    indexed: JoinedServers, autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(arguments, "RESULT_BYTES_MAX", 100_000)
    large = "x" * 60_000
    found = await indexed.ask(4, f"DEL {A}", f"HSET {A} t {large}", "FT.SEARCH i *")
    assert found == [1, A, ["t", large]]
    for command in ("FT.SEARCH i *", "FT.AGGREGATE i * LOAD *"):
        reply = await indexed.ask(4, f"HSET {B} t {large}", f"HSET {C} t {large}", command)
        assert reply[:25] == "ERR The result needs more"


@pytest.mark.parametrize("value", [[[b"nested"]], [{b"a": 1}], "text"])
async def test_rows_of_other_nodes_are_checked(
    indexed: JoinedServers, autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch, value: object
) -> None:
    def forge(*_: object) -> Iterator[None]:
        yield
        return [msgspec.Raw(msgspec.msgpack.encode([[[b"key", 0.0, {b"n": value}]], 1, 0]))]

    monkeypatch.setattr(operations, "collect", forge)
    reply = await indexed.ask(4, "FT.AGGREGATE i * GROUPBY 1 @n")
    assert reply == "ERR Another node has sent a malformed reply"


async def test_a_status_of_another_node_must_be_utf_8(
    indexed: JoinedServers, autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    encoded = msgspec.msgpack.encode(Status(problem="?")).replace(b"?", b"\xff")
    monkeypatch.setattr(operations, "status_of", lambda _: msgspec.Raw(encoded))
    assert await indexed.ask(4, "FT.INFO i") == "ERR Another node has sent a malformed reply"


@pytest.mark.parametrize(
    ("first", "second", "reply"),
    [
        (["FT.ALTER i SCHEMA ADD x TAG"], "FT.ALTER i SCHEMA ADD y TAG", "TRYAGAIN"),
        (["FT.DROPINDEX i", "FT.CREATE i SCHEMA x TAG"], "FT.DROPINDEX i", "TRYAGAIN"),
        (["FT.ALIASADD a j"], "FT.ALIASUPDATE a i", "TRYAGAIN"),
        (["FT.ALIASADD a i"], "FT.ALTER i SCHEMA ADD y TAG", "OK"),
    ],
)
async def test_a_change_of_a_definition_does_not_undo_a_concurrent_one(
    indexed: JoinedServers, autojump_clock: Clock, first: list[str], second: str, reply: str
) -> None:
    """The second command has found its index before the first ones, but is proposed after them."""
    await indexed.ask(1, "FT.CREATE j SCHEMA t TAG")
    store, late = indexed[4].node.search.store, indexed.connect(4)
    async with store._sharing:
        late.send(second)
        await trio.sleep(0.3)
        assert await indexed.ask(1, *first) == "OK"
        before = indexed[1].node.search.store.sources()
    assert (await late.replies(1))[0].startswith(reply)
    if reply == "OK":
        assert await indexed.ask(1, "FT.SEARCH a @y:{1}") == [0]
    else:
        assert store.sources() == before


async def test_a_joining_node_shares_its_indexes(
    indexed: JoinedServers, autojump_clock: Clock
) -> None:
    indexed[4].cluster.set_map(None)
    assert await indexed.ask(4, "FT.CREATE own SCHEMA n TAG") == "OK"
    indexed[4].cluster.set_map(indexed.map)
    await trio.sleep(3)
    assert await indexed.ask(1, "FT.SEARCH own @n:{1} NOCONTENT") == [1, A]


@pytest.mark.parametrize(
    ("name", "alias"), [("a", "b"), ("own", "a"), ("own", "i")], ids=["name", "alias", "index"]
)
async def test_a_joining_node_takes_no_name_or_alias_of_the_cluster(
    indexed: JoinedServers, autojump_clock: Clock, name: str, alias: str
) -> None:
    await indexed.ask(1, "FT.ALIASADD a i", "HSET own:1 t 1")
    indexed[4].cluster.set_map(None)
    own = f"FT.CREATE {name} PREFIX 1 own: SCHEMA t TAG", f"FT.ALIASADD {alias} {name}"
    assert await indexed.ask(4, *own, "FT.CREATE other SCHEMA t TAG") == "OK"
    indexed[4].cluster.set_map(indexed.map)
    await trio.sleep(3)
    assert await indexed.ask(1, "FT.SEARCH a * NOCONTENT SORTBY n") == [2, A, "own:1"]
    assert await indexed.ask(1, "FT.ALIASDEL a", "FT.SEARCH a *") == "No such index a"
    assert await indexed.ask(1, "FT._LIST") == ["i", "other"]


async def test_a_joining_node_reports_an_index_that_must_wait_for_an_upgrade(
    indexed: JoinedServers, autojump_clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    indexed[4].cluster.set_map(None)
    assert await indexed.ask(4, "FT.CREATE own FILTER @n==1 SCHEMA n TAG") == "OK"
    indexed.set_map(replace(indexed.map, protocol=7))
    await trio.sleep(5)
    (warning,) = [one.message for one in caplog.records if one.levelname == "WARNING"]
    assert "The index own has an option" in warning
    assert "The index own has an option" in await indexed.ask(4, "FT.CREATE plain SCHEMA n TAG")
    indexed.set_map(replace(indexed.map, protocol=8))
    await trio.sleep(3)
    assert await indexed.ask(1, "FT.SEARCH own @n:{1} NOCONTENT") == [1, A]


@pytest.mark.parametrize("node", [1, 4])
async def test_a_script_cannot_pass_for_a_request_to_a_partition_or_for_another_user(
    indexed: JoinedServers, autojump_clock: Clock, node: int
) -> None:
    """Node 1 leads the key of the script, and has a cursor of the default user."""
    _, cursor = await indexed.ask(1, f"HSET {B} n 2", "FT.AGGREGATE i * WITHCURSOR COUNT 1")
    source = indexed[1].node.search.store.sources()["i"]
    digest, client = Definition(b"i", source).digest, indexed.connect(node)
    await client.ask(f"ACL SETUSER u on nopass +@all ~{{{A}}}*", "AUTH u any")
    script = "EVAL", "return redis.pcall(unpack(ARGV))", 1, f"{{{A}}}own"
    for command, refusal in [
        (("FT.SEARCH", digest, "*"), ("NOPERM", "No such index")),
        (("FT.SEARCH", "i", "*"), ("NOPERM", "TRYAGAIN")),
        (("FT.CURSOR", "READ", "i", cursor), "Cursor not found"),
    ]:
        assert (await client.ask(request(*script, *command))).startswith(refusal)
    assert await client.ask(request(*script, "FT._LIST")) == []


@pytest.mark.parametrize(
    "command",
    [
        "FT.CREATE j FILTER @n>1 SCHEMA n NUMERIC", "FT.CREATE j SCORE_FIELD s SCHEMA n NUMERIC",
        "FT.ALTER i SCHEMA ADD w VECTOR FLAT 6 TYPE BFLOAT16 DIM 1 DISTANCE_METRIC L2",
        "FT.SYNUPDATE i group one two",
    ],
)  # fmt: skip
async def test_a_new_option_needs_all_nodes_to_be_upgraded(
    indexed: JoinedServers, autojump_clock: Clock, command: str
) -> None:
    indexed.set_map(replace(indexed.map, protocol=7))
    assert (await indexed.ask(1, command)).endswith("upgraded")
    assert await indexed.ask(1, "FT.CREATE plain SCHEMA n TAG") == "OK"
    indexed.set_map(replace(indexed.map, protocol=8))
    assert await indexed.ask(1, command) == "OK"


async def test_refusals(indexed: JoinedServers, autojump_clock: Clock) -> None:
    (in_transaction,) = await indexed.ask(1, "MULTI", ALL, "EXEC")
    assert "cannot reach the keys of other nodes" in in_transaction
    script = request("EVAL", "return redis.call('FT.DROPINDEX', 'i', 'DD')", 1, A)
    for node in (1, 4):
        assert "cannot reach the keys of other nodes" in await indexed.ask(node, script)
    restricted = await indexed.ask(4, "ACL SETUSER u on nopass +@all ~x*", "AUTH u any", ALL)
    assert restricted.startswith("NOPERM")
    assert await indexed.ask(1, "FUNCTION FLUSH", "FUNCTION LIST") == []
    assert await indexed.ask(1, ALL) == [1, A]
    indexed.set_map(replace(indexed.map, protocol=6))
    assert "upgraded" in await indexed.ask(1, "FT.CREATE j SCHEMA t TEXT")


@pytest.mark.parametrize("node", [1, 4])
async def test_a_drop_that_fails_halfway_admits_the_deleted_documents(
    indexed: JoinedServers, autojump_clock: Clock, node: int
) -> None:
    maps = Maps.starting_with(indexed.map)
    for number in (2, 3):
        maps.move(number, map(node_id, (1, 2, 3)))
    indexed.set_map(maps.newest)
    await indexed.settle()
    await indexed.ask(1, *[f"HSET d{number} n 1" for number in range(900)], ALL)
    calls = itertools.count()
    indexed[1].files.on_call = FailWhile(
        errno.ENOSPC, lambda _, name: name.endswith(".wal") and next(calls) > 2
    )
    indexed.held |= {(2, 3), (3, 2), (2, 1), (3, 1)}
    reply = await indexed.ask(node, "FT.DROPINDEX i DD")
    indexed[1].files.on_call = FailWhile(errno.ENOSPC, lambda *_: False)
    indexed.heal()
    await trio.sleep(10)
    assert 0 < len(await indexed.ask(node, "KEYS *")) < 900
    assert reply.startswith("UNKNOWN") and "nothing was done" not in reply, reply
    assert await indexed.connect(node).pipeline("FT.DROPINDEX i DD", "KEYS *") == ["OK", []]


async def test_a_drop_that_cannot_remove_the_definition_admits_the_deleted_documents(
    indexed: JoinedServers, autojump_clock: Clock
) -> None:
    def refuse(asked: object) -> None:
        if isinstance(asked, ChangeLibraries) and asked.changes:
            raise ClusterRequestRefused(OUTDATED)

    indexed[4].cluster.on_request = refuse
    reply, count = await indexed.connect(4).pipeline("FT.DROPINDEX i DD", f"EXISTS {A}")
    assert count == 0 and reply.startswith("UNKNOWN") and "nothing was done" not in reply, reply


@pytest.mark.parametrize("is_cut_off", [False, True])
@pytest.mark.parametrize(
    "change", ["FT.DROPINDEX spare DD", "FT.DROPINDEX spare", "FT.ALTER spare SCHEMA ADD t TEXT"]
)
async def test_a_node_with_an_old_map_does_not_change_the_former_target_of_an_alias(
    indexed: JoinedServers, autojump_clock: Clock, is_cut_off: bool, change: str
) -> None:
    await indexed.ask(1, "FT.CREATE j PREFIX 1 other SCHEMA n NUMERIC", "FT.ALIASADD spare i")
    old, port = indexed.map, indexed[4].cluster
    assert await indexed.ask(1, "FT.ALIASUPDATE spare j") == "OK"
    port.set_map(old)

    def refuse(asked: object) -> None:
        if is_cut_off:
            raise ClusterRequestRefused("CLUSTERDOWN The metadata log has no leader")
        port.set_map(indexed.map)
        indexed.commit_libraries_at_once()
        raise ClusterRequestRefused(OUTDATED)

    port.on_request = refuse
    reply, count = await indexed.connect(4).pipeline(change, f"EXISTS {A}")
    assert (reply.split()[0], count) == ("CLUSTERDOWN" if is_cut_off else "TRYAGAIN", 1)
    if not is_cut_off:
        assert await indexed.ask(4, "FT.DROPINDEX spare DD", "FT._LIST") == ["i"]


async def test_a_hash_with_hidden_fields_stays_cached_until_its_write_is_committed(
    indexed: JoinedServers, autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader, later_ms = indexed[1], indexed[1].io.wall_ms() + 3_600_000
    await indexed.ask(1, f"HSET {A} g old", f"HEXPIRE {A} 60 FIELDS 1 n")
    await indexed.ask(1, "CLIENT PAUSE 9000000 WRITE")
    with monkeypatch.context() as patch:
        patch.setattr(leader.io, "wall_ms", lambda: later_ms)
        await indexed.ask(1, ALL)
    await indexed.ask(1, ALL, "CLIENT UNPAUSE")
    indexed.isolate(1)
    assert await indexed.ask(1, f"CONSISTENCY ONE HSET {A} g new") == 0
    assert leader.node.keyspace.state.with_hidden_fields
    leader.node.primary.beat()
    assert await indexed.ask(1, f"CONSISTENCY ONE HGET {A} g") == "new"
