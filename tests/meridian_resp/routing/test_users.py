"""The permissions of a client's own node hold wherever its commands run."""

import hashlib

import pytest
import trio
from msgspec.structs import replace
from trio.abc import Clock

from tests.harness.joined_servers import KEYS, Client, JoinedServers, joined
from tests.harness.simulated_server import request

A, B, C = KEYS.values()
#: In the slot of A.
SECRET = f"{{{A}}}secret"
CALL = "return redis.call(unpack(ARGV))"


async def log_in(servers: JoinedServers, number: int, rules: str) -> Client:
    client = servers.connect(number)
    assert await client.ask(f"ACL SETUSER alice on >a {rules}", "AUTH alice a") == "OK"
    return client


async def test_each_node_has_its_own_users(servers: JoinedServers, autojump_clock: Clock) -> None:
    client = await log_in(servers, 4, f"+@string +del ~{A} %R~{B}")
    assert (await servers.ask(1, "AUTH alice a")).startswith("WRONGPASS")
    assert await client.ask(f"SET {A} 1") == "OK"
    for command in (f"SET {B} 1", f"MSET {A} 2 {B} 2", f"MGET {A} {C}", f"DEL {A} {B}", "KEYS *"):
        assert (await client.ask(command)).startswith("NOPERM")
    assert await client.ask(f"MGET {A} {B}") == ["1", None]


@pytest.mark.parametrize("number", [1, 2, 4])
async def test_scripts_have_the_permissions_of_the_clients_node(
    servers: JoinedServers, autojump_clock: Clock, number: int
) -> None:
    await servers.ask(1, "ACL SETUSER alice on nopass +@all ~* &*", "ACL SETUSER default -incr")
    client = await log_in(servers, number, "reset on >a +evalsha +multi +exec +consistency")
    await servers.ask(number, f"ACL SETUSER alice ~{A} (+incr +publish ~{A})")
    await servers.ask(number, request("SCRIPT", "LOAD", CALL))
    run = f"EVALSHA {hashlib.sha1(CALL.encode()).hexdigest()} 1 {A}"
    for call, reason in ((f"incr {SECRET}", "keys"), (f"del {A}", "run"), ("publish a b", "chan")):
        replies = [
            await client.ask(f"{run} {call}"),
            await client.ask(f"CONSISTENCY ALL {run} {call}"),
            *await client.ask("MULTI", f"{run} {call}", "EXEC"),
        ]
        assert all("The user executing" in one and reason in one for one in replies), replies
    assert await client.ask(f"{run} incr {A}") == 1
    assert await servers.ask(3, f"{run} incr {SECRET}") == 1
    assert "alice" in (await servers.ask(1, "ACL LOG 1"))[0]


async def test_permissions_follow_a_script_to_the_next_leader(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = await log_in(servers, 4, f"+@all ~{A}")
    servers.kill(1)
    check = f"return {{redis.acl_check_cmd('get', '{SECRET}'), redis.acl_check_cmd('get', '{A}')}}"
    assert await client.ask(request("EVAL_RO", check, 1, A)) == [None, 1]
    assert "can't access" in await client.ask(request("EVAL", CALL, 1, A, "set", SECRET, 1))


async def test_no_script_goes_to_a_node_that_could_ignore_permissions(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    assert servers.map is not None
    servers.set_map(replace(servers.map, epoch=servers.map.epoch + 1, protocol=3))
    client, script = await log_in(servers, 4, "+@all ~*"), request("EVAL", CALL, 1, A, "incr", A)
    assert "upgraded" in await client.ask(script)
    assert "upgraded" in await client.ask("MULTI", script, "EXEC")
    assert await client.ask("MULTI", f"INCR {A}", "EXEC") == [1]
    assert await servers.ask(4, script) == 2


async def test_a_script_with_damaged_permissions_does_not_run(
    servers: JoinedServers, autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    client = await log_in(servers, 4, f"+@all ~{A}")
    monkeypatch.setattr(servers[4].session(client.socket).permissions, "line", b"alice +@all (~*")
    assert "malformed" in await client.ask(request("EVAL", CALL, 1, A, "incr", A))
    assert await servers.ask(4, f"GET {A}") is None


async def test_a_transaction_is_checked_again_before_it_is_forwarded(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = await log_in(servers, 4, "+@all ~* &*")
    await client.pipeline("MULTI", f"SET {A} 1", f"SET {SECRET} 1")
    await servers.ask(4, f"ACL SETUSER alice resetkeys ~{A}")
    assert "because of: NOPERM" in await client.ask("EXEC")
    assert await servers.ask(4, f"EXISTS {A} {SECRET}") == 0


@pytest.mark.parametrize("change", ["SETUSER alice -blpop", "DELUSER alice"])
async def test_a_command_that_is_blocked_elsewhere_loses_its_permission(
    servers: JoinedServers, autojump_clock: Clock, change: str
) -> None:
    client = await log_in(servers, 4, "+@all ~*")
    client.send(f"BLPOP {A} 0")
    await client.take()
    await servers.ask(4, f"ACL {change}")
    replies = await client.take()
    assert client.socket.is_closed or replies[0].startswith("NOPERM")
    assert await servers.ask(4, f"RPUSH {A} 1", f"LLEN {A}") == 1


async def test_a_blocked_command_restarts_without_the_permission_for_levels(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = await log_in(servers, 1, "+@all ~*")
    await client.pipeline("CONSISTENCY ALL", "ACL SETUSER alice -consistency")
    client.send(f"BLPOP {A} 0")
    await client.take()
    await servers[1].serving.resign()
    await servers.ask(2, f"RPUSH {A} job")
    assert await client.replies(1) == [[A, "job"]]


async def test_the_default_user_cannot_be_restricted_beside_an_open_gossip_port(
    autojump_clock: Clock,
) -> None:
    async with joined(bind=("10.0.0.1",), protected_mode=False) as servers:
        for rule in ("off", ">a", "-flushall"):
            assert "cluster-secret" in await servers.ask(1, f"ACL SETUSER default {rule}")
        assert await servers.ask(1, "ACL LIST") == ["user default on nopass ~* &* +@all"]


async def test_a_pop_that_is_queued_at_a_busy_leader_loses_its_permission(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    worker, producer = await log_in(servers, 3, "+@all ~*"), servers.connect(2)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(servers.pause, 1, 0.2)
        await trio.sleep(0.01)
        worker.send(f"BLPOP {A} 0")
        await trio.sleep(0.01)
        assert await servers.ask(3, "ACL SETUSER alice -blpop") == "OK"
        producer.send(f"RPUSH {A} job")
    assert await producer.read() == 1
    assert (await worker.read())[:6] == "NOPERM"
    assert await servers.ask(1, f"LLEN {A}") == 1
