"""JSON documents through any node, at replicas and across a change of the leader."""

import json

import pytest
from msgspec.structs import replace
from trio.abc import Clock

from meridian_resp.types.json.work import OLD_NODES
from tests.harness.documents import hex_example
from tests.harness.joined_servers import KEYS, JoinedServers
from tests.harness.simulated_server import request

A, B, C = KEYS.values()


async def test_documents_survive_their_leader(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    await servers.ask(4, request("JSON.SET", A, "$", json.dumps([0] * 3000)))
    assert await servers.ask(4, f"JSON.NUMINCRBY {A} [*] 2") == "2"
    await servers.settle()
    assert await servers.ask(2, f"CONSISTENCY ONE JSON.GET {A} $[0]") == "[2]"
    assert await servers.ask(4, f"JSON.ARRAPPEND {A} . 7") == 3001
    servers.kill(1)
    assert json.loads(await servers.ask(4, f"JSON.GET {A}")) == [2] * 3000 + [7]
    assert await servers.ask(4, f"JSON.DEBUG MEMORY {A} [0]") == 1


async def test_keys_of_several_slots(servers: JoinedServers, autojump_clock: Clock) -> None:
    await servers.ask(4, f"JSON.MSET {A} $ [1] {{{A}}}2 $ [2]", f"JSON.SET {B} $ [3]")
    for node in (1, 4):
        found = await servers.ask(node, f"JSON.MGET {B} {A} {C} {{{A}}}2 {B} $[0]")
        assert found == ["[3]", "[1]", None, "[2]", "[3]"]
    assert (await servers.ask(4, f"JSON.MGET {A} {B} $[")).startswith("Error occurred")
    assert (await servers.ask(4, f"JSON.MSET {A} $ 1 {B} $ 1")).startswith("CROSSSLOT")


async def test_no_document_is_created_before_all_nodes_can_read_it(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    assert servers.map is not None
    servers.set_map(replace(servers.map, epoch=servers.map.epoch + 1, protocol=4))
    for command in (
        f"JSON.SET {A} $ 1",
        f"JSON.MSET {A} $ 1",
        f"JSON.MERGE {A} $ 1",
        request("RESTORE", A, "0", hex_example("dump-payloads.md", "json")),
    ):
        assert await servers.ask(4, command) == OLD_NODES
    assert await servers.ask(4, "DBSIZE") == 0


@pytest.mark.parametrize("way", ["pipeline", "transaction", "script"])
async def test_the_leader_sends_keepalives_between_commands(
    servers: JoinedServers, autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch, way: str
) -> None:
    """Each decodes its whole document. A few large ones take longer than `election-timeout`."""
    await servers.ask(1, f"JSON.SET {A} $ [0]")
    calls: list[None] = []
    monkeypatch.setattr(servers[1].serving, "keep_alive", lambda: calls.append(None))
    if way == "script":
        script = "for i = 1, 5 do redis.call('json.numincrby', KEYS[1], '[0]', 1) end"
        await servers.ask(1, request("EVAL", script, 1, A))
    else:
        commands = [f"JSON.NUMINCRBY {A} [0] 1"] * 5
        await servers.ask(1, *(commands if way == "pipeline" else ["MULTI", *commands, "EXEC"]))
    assert len(calls) >= 5
