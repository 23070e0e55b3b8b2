"""Indexes on a replica. tests/process/test_replicaof.py has the link to its primary."""

import pytest

from meridian_resp.search import arguments
from meridian_resp.server.replaying import CannotApply
from meridian_resp.transfer.received import INDEXES_MARK
from tests.harness.searching import Searcher
from tests.harness.simulated_server import request
from tests.meridian_resp.server.test_replaying import Replica, dumped

CREATE = "FT.CREATE i SCHEMA n NUMERIC"


async def with_index() -> tuple[Replica, Searcher]:
    replica = Replica()
    await replica.load(dumped("HSET old n 1"), b"old")
    await replica.apply(CREATE)
    return replica, Searcher(replica.server)


async def test_a_snapshot_replaces_the_contents_of_an_index() -> None:
    replica, client = await with_index()
    assert client.keys("*") == "old"
    await replica.load(dumped("HSET new n 1"), b"new")
    assert client.keys("*") == "new"
    assert client.ask("FT.DROPINDEX i").startswith("READONLY")
    await replica.apply("FLUSHALL")
    assert client.ask("FT._LIST") == []


@pytest.mark.parametrize("is_read_only", ["yes", "no"])
async def test_what_has_expired_is_found_again_if_the_primary_keeps_it(is_read_only: str) -> None:
    replica, client = await with_index()
    client.ask(f"CONFIG SET replica-read-only {is_read_only}", "FT.INFO i")
    await replica.apply("PEXPIREAT old 5", "HSET h n 1 other 2", "HPEXPIREAT h 5 FIELDS 1 n")
    replica.server.step()
    assert client.keys("@n:[1 1]") == ""
    await replica.apply("PERSIST old", "HPERSIST h FIELDS 1 n")
    assert client.keys("@n:[1 1]") == "h old"


async def test_a_hidden_field_returns_to_the_index_when_the_clock_is_set_back() -> None:
    replica, client = await with_index()
    at_ms = replica.server.node.keyspace.state.now_ms + 60_000
    await replica.apply("HSET h n 2 other 1", f"HPEXPIREAT h {at_ms} FIELDS 1 n")
    replica.server.pass_s(3600)
    assert client.keys("@n:[2 2]") == ""
    replica.server.pass_s(-3600)
    client.keys("*")  # builds the index again, from the cached hash
    await replica.apply("PING")
    assert (client.ask("HGET h n"), client.keys("@n:[2 2]")) == ("2", "h")


async def test_dd_on_a_writable_replica_leaves_other_expired_keys_to_the_primary() -> None:
    replica, client = await with_index()
    await replica.apply("SET kept 1 PXAT 5")
    client.ask("CONFIG SET replica-read-only no", "FT.DROPINDEX i")
    assert client.ask("MULTI", CREATE, "FT.DROPINDEX i DD", "EXEC") == ["OK", "OK"]
    await replica.apply("PERSIST kept")
    assert client.ask("KEYS *") == ["kept"]


async def test_definitions_and_the_position_are_undone_together() -> None:
    replica, client = await with_index()
    position = replica.numbered.position
    commands = "FT.ALIASADD a i", "HSET new n 1", "FT.DROPINDEX i", "FT.CREATE j SCHEMA t TAG"
    client.ask("CONFIG SET tick-time-max-us 100000")
    with pytest.raises(CannotApply):
        await replica.apply("PING", "MULTI", *commands, "INCR old", "EXEC")
    assert (client.ask("FT._LIST"), client.keys("*")) == (["i"], "old")
    assert replica.numbered.position == position
    await replica.apply(*commands)
    restarted = Replica(replica.server.files.process_clone())
    assert restarted.numbered.position == replica.numbered.position
    assert Searcher(restarted.server).ask("FT._LIST") == ["j"]


@pytest.mark.parametrize("keys", [1, 0])
async def test_dd_from_before_replicaof_changes_nothing_on_the_replica(
    keys: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    replica = Replica()
    client, other = Searcher(replica.server), Searcher(replica.server)
    client.ask("REPLICAOF NO ONE", *[f"HSET d{number} n 1" for number in range(30)])
    monkeypatch.setattr(arguments, "SLICE_STEPS", 1)
    client.send(CREATE, "FT.DROPINDEX i DD")
    replica.server.tick()
    other.send("REPLICAOF db1 1")
    replica.server.tick()
    await replica.load(dumped("HSET new n 1")[:keys], b"new")
    replica.server.step()
    assert client.take()[1].startswith("UNKNOWN")
    assert other.pipeline("DBSIZE", "FT._LIST") == ["OK", keys, ["i"]]


async def test_malformed_definitions_of_a_primary_change_nothing() -> None:
    replica, client = await with_index()
    for encoded in (b"", b"\x81\xa1\xff\xc4\x00", b"\x81\xa1i\x01"):
        with pytest.raises(CannotApply, match="malformed"):
            await replica.apply(request("PING", INDEXES_MARK + encoded))
    assert client.keys("*") == "old"


async def test_the_index_commands_of_redisearch_are_left_out() -> None:
    replica, client = await with_index()
    await replica.apply(
        "FT._CREATEIFNX r SCHEMA g GEOSHAPE", "FT.ALIASUPDATE a r", "HSET new n 1",
        "MULTI", "DEL old", "FT._DROPINDEXIFX r _FORCEKEEPDOCS", "EXEC",
    )  # fmt: skip
    assert (client.ask("FT._LIST"), client.keys("*")) == (["i"], "new")
    with pytest.raises(CannotApply):  # it creates a key
        await replica.apply("FT.SUGADD words a 1")
