"""Any node of a cluster serves any command."""

from random import Random

import pytest
import trio
from msgspec.structs import replace
from trio.abc import Clock

from cluster.requests import ScaleSuspicions, SetClientPort
from cluster.slots import slot_of
from cluster.transport.messages import GroupMessages
from meridian_resp.routing.messages import ForwardedRequest, Kind, TickMessage, encode_tick
from tests.harness.fake_cluster import client_port
from tests.harness.joined_servers import KEYS, JoinedServers, joined
from tests.harness.simulated_server import request

A, B, C = KEYS.values()


async def test_any_node_serves_any_key(servers: JoinedServers, autojump_clock: Clock) -> None:
    for number in servers.running:
        replies = await servers.connect(number).pipeline(*[f"INCR {key}" for key in (A, B, C)])
        assert replies == [number] * 3
    assert [await servers.ask(number, "DBSIZE") for number in servers.running] == [1, 1, 1, 0]
    assert (await servers.ask(1, f"LPOP {B}")).startswith("WRONGTYPE")
    assert await servers.ask(1, f"DEL {B}", f"HSET {B} f v", "HELLO 3", f"HGETALL {B}") == {
        "f": "v"
    }
    assert await servers.ask(1, f"COPY {A} {{{A}}}2 DB 0", f"GET {{{A}}}2") == "4"


async def test_replies_keep_the_order_of_requests(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = servers.connect(1)
    servers.held.add((1, 2))
    client.send(f"INCR {A}", f"INCRBY {B} 2", "PING", f"INCRBY {C} 3")
    assert await client.take() == [1]
    servers.heal()
    assert await client.take() == [2, "PONG", 3]


async def test_long_pipelines_and_large_values(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = servers.connect(1)
    replies = await client.pipeline(*[f"INCR {key}" for _ in range(700) for key in (A, B)])
    assert replies == [count for count in range(1, 701) for _ in (A, B)]
    values = [str(number) * 100_000 for number in range(10)]
    for key in (A, B):
        replies = await client.pipeline(*[f"GETSET {key} {value}" for value in values])
        assert replies == ["700", *values[:-1]]
    assert await client.ask("MULTI", *[f"GET {B}"] * 60, "EXEC") == [values[-1]] * 60


async def test_a_client_with_many_pending_requests_is_not_read(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = servers.connect(1)
    servers.held.add((1, 2))
    client.send(*[f"INCR {B}"] * 500)
    assert await client.take() == []
    assert servers[1].serving.forwarding.statistics().waiting < 100
    servers.heal()
    assert await client.replies(500) == list(range(1, 501))


async def test_a_client_may_send_a_long_pipeline_before_it_reads(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client, value = servers.connect(1), "v" * 100_000
    client.socket.connection.buffer_bytes = 1 << 18
    client.send(*[f"GETSET {B} {value}"] * 80)
    await trio.sleep(1)
    assert len(client.socket.connection.waiting) == 0
    assert await client.replies(80) == [None] + [value] * 79


async def test_keys_in_several_slots(servers: JoinedServers, autojump_clock: Clock) -> None:
    client = servers.connect(1)
    replies = await client.pipeline(
        f"MSET {A} 1 {B} 2 {C} 3 {A} 4", f"GET {A}", f"MGET {C} none {A} {B} {C}",
        f"EXISTS {A} {B} {B} none", f"TOUCH {A} {C}", f"DEL {A} {B} {A}", f"UNLINK {B} {C}",
    )  # fmt: skip
    assert replies == ["OK", "4", ["3", None, "4", "2", "3"], 3, 2, 2, 1]
    assert "wrong number" in await client.ask(f"MSET {A} 1 {B} 2 {C}")
    assert (await client.ask(f"MSETNX {A} 1 {B} 2")).startswith("CROSSSLOT")
    partial = await client.ask(f"MSET {A} 1 {'k' * 600} 2")
    assert partial.startswith("UNKNOWN Some keys may have been changed: 1 of the 2 parts")


@pytest.mark.parametrize("flush", ["FLUSHALL", "FLUSHDB ASYNC"])
async def test_commands_about_all_keys(
    servers: JoinedServers, autojump_clock: Clock, flush: str
) -> None:
    client = servers.connect(1)
    keys = sorted(f"key{number}" for number in range(50))
    assert sorted(await client.ask(*[f"SET {key} 1" for key in keys], "KEYS *")) == keys
    cursor, found = await client.ask("SCAN 0 COUNT 7")
    while cursor != "0":
        cursor, more = await client.ask(f"SCAN {cursor} COUNT 7")
        found += more
    assert sorted(found) == keys
    assert await servers.ask(4, "RANDOMKEY") in keys
    assert "cannot reach the keys of other nodes" in (await client.ask("MULTI", flush, "EXEC"))[0]
    assert await client.pipeline(flush, "KEYS *", "SCAN 0", "RANDOMKEY") == [
        "OK", [], ["0", []], None,
    ]  # fmt: skip
    servers.kill(2)
    assert await client.ask("KEYS *") == []


@pytest.mark.parametrize("number", [2, 1, 4], ids=["leader", "replica", "other"])
async def test_transactions_and_scripts_find_the_keys_of_a_hash_tag(
    servers: JoinedServers, autojump_clock: Clock, number: int
) -> None:
    """Bull empties a queue with KEYS in a transaction, and removes jobs with SCAN in a script."""
    client, key, pattern = servers.connect(number), f"q:{{{B}}}:1", f"q:{{{B}}}:*"
    replies = await client.ask(f"SET {B} 1", "MULTI", f"SET {key} 1", f"KEYS {pattern}", "EXEC")
    assert replies == ["OK", [key]]
    replies = await client.ask("MULTI", f"SCAN 0 MATCH {pattern}", f"GET {B}", "EXEC")
    assert replies == [["0", [key]], "1"]
    script = "return redis.call('SCAN', 0, 'MATCH', ARGV[1], 'MATCH', ARGV[2], 'COUNT', 99)"
    assert await client.ask(request("EVAL", script, 1, B, "*", pattern)) == ["0", [key]]
    refused = "cannot reach the keys of other nodes"
    for wide in ("*", f"{{{A}}}*", f"*{{{B}}}", f"{{{B}?}}", f"{{}}{{{B}}}*", f"{B}*"):
        reply = await client.ask("MULTI", f"GET {B}", f"KEYS {wide}", "EXEC")
        assert refused in reply[1] if number == 2 else reply.startswith("EXECABORT")
        assert refused in await client.ask(request("EVAL", script, 1, B, pattern, wide))


@pytest.mark.parametrize("number", [2, 1, 4], ids=["leader", "replica", "other"])
async def test_invalid_options_of_scan_fail_only_that_command_of_a_transaction(
    servers: JoinedServers, autojump_clock: Clock, number: int
) -> None:
    client, scan = servers.connect(number), f"SCAN 0 MATCH {{{B}}}* COUNT 0"
    assert await client.ask("MULTI", f"SET {B} 1", scan, "EXEC") == ["OK", "ERR syntax error"]
    reply = await client.ask(request("EVAL", "return redis.pcall('SCAN', 0, 'COUNT')", 1, B))
    assert reply == "ERR syntax error"


async def test_conditional_writes(servers: JoinedServers, autojump_clock: Clock) -> None:
    client, other = servers.connect(4), f"{{{A}}}other"
    assert (await client.ask(f"MSETEX 2 {A} 1 {B} 2")).startswith("CROSSSLOT")
    assert await client.ask(f"MSETEX 2 {A} {B} {other} 2 NX EX 100") == 1
    await servers[1].serving.resign()
    commands = f"SET {A} 3 IFEQ {B}", f"DELEX {other} IFEQ 2", f"MGET {A} {other}"
    assert await client.pipeline(*commands) == ["OK", 1, ["3", None]]


async def test_redirects(servers: JoinedServers, autojump_clock: Clock) -> None:
    client = servers.connect(1)
    await client.ask(f"MSET {A} 1 {B} 2", "CONFIG SET cluster-redirects yes")
    moved = f"MOVED {slot_of(B.encode())} 127.0.0.1:{client_port(2)}"
    assert await client.pipeline(f"GET {B}", f"WATCH {B}", "KEYS *") == [moved, moved, [A]]
    assert (await client.ask(f"MGET {A} {B}")).startswith("CROSSSLOT")
    assert await client.pipeline("READONLY", f"GET {B}", f"DEL {B}") == ["OK", "2", moved]
    assert await client.ask("READWRITE", "FLUSHALL", f"GET {B}") == moved
    assert await servers.ask(2, "KEYS *") == [B]


async def test_slots_without_an_owner(servers: JoinedServers, autojump_clock: Clock) -> None:
    servers.set_map(replace(servers.map, epoch=2, partitions={1: servers.map.partitions[1]}))
    await servers.ask(1, "CONFIG SET cluster-require-full-coverage no")
    assert await servers.ask(1, f"GET {B}") == "CLUSTERDOWN Hash slot not served"
    assert await servers.ask(1, f"GET {A}") is None
    await servers.ask(1, "CONFIG SET cluster-require-full-coverage yes")
    assert await servers.ask(1, f"GET {A}") == "CLUSTERDOWN The cluster is down"
    servers[1].cluster.set_map(None)
    assert await servers.ask(1, f"GET {A}") == "CLUSTERDOWN Hash slot not served"


@pytest.mark.parametrize("key", [A, B])
async def test_transactions(servers: JoinedServers, autojump_clock: Clock, key: str) -> None:
    client = servers.connect(1)
    increment = ("MULTI", f"INCR {key}", "PING", "EXEC")
    assert await client.ask(f"WATCH {key}", *increment) == [1, "PONG"]
    for change in (f"INCR {key}", f"EXPIRE {key} 9", f"DEL {key}", f"SET {key} 1", "FLUSHALL"):
        await client.ask(f"WATCH {key}")
        await servers.ask(3, change)
        assert await client.ask(f"WATCH {key}", *increment) is None, change
    for end in (["UNWATCH"], ["MULTI", "DISCARD"], ["RESET"]):
        assert await client.ask(f"WATCH {key}", f"DEL {key}", *end, *increment) == [1, "PONG"]
    assert await client.ask(f"WATCH {key}", f"DEL {key}", "MULTI", "PING", "EXEC") is None
    await client.ask(f"SET {key} 1 PX 50", f"WATCH {key}")
    await trio.sleep(0.06)
    assert await client.ask(*increment) is None
    assert (await client.ask(f"WATCH {C}", *increment)).startswith("CROSSSLOT")
    assert (await client.ask("MULTI", f"GET {C}", f"GET {key}", "EXEC")).startswith("CROSSSLOT")


async def test_commands_about_the_connection_are_not_forwarded(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    reply = await servers.ask(1, "MULTI", f"SET {B} 1", "CLIENT SETNAME a", "EXEC")
    assert reply.startswith("EXECABORT") and "client|setname" in reply
    assert await servers.ask(1, f"GET {B}") is None


@pytest.mark.parametrize("key", [A, B])
async def test_waits_in_a_transaction_return_at_once(
    servers: JoinedServers, autojump_clock: Clock, key: str
) -> None:
    reply = await servers.ask(1, "MULTI", f"INCR {key}", "WAIT 9 0", "WAITAOF 1 9 0", "EXEC")
    assert reply == [1, 0, [0, 0]]


async def test_scripts(servers: JoinedServers, autojump_clock: Clock) -> None:
    script = "redis.call('set', KEYS[1], ARGV[1]) return redis.call('get', KEYS[1])"
    command = request(
        "EVALSHA", await servers.ask(1, request("SCRIPT", "LOAD", script)), 1, B, "v"
    )
    assert await servers.ask(1, command) == "v"
    assert await servers.ask(1, "MULTI", command, "EXEC") == ["v"]
    get = "return redis.call('get', ARGV[1])"
    assert (await servers.ask(1, request("EVAL", get, 1, A, B))).startswith("CROSSSLOT")
    assert "non local key" in await servers.ask(1, request("EVAL", get, 0, B))
    assert await servers.ask(2, request("EVAL", get, 0, B)) == "v"


@pytest.mark.parametrize("key", [A, B])
async def test_blocking_commands(servers: JoinedServers, autojump_clock: Clock, key: str) -> None:
    client, leaving = servers.connect(1), servers.connect(1)
    identifier = await client.ask("CLIENT ID")
    leaving.send(f"BLPOP {key} 0")
    await leaving.take()
    client.send(f"BLPOP {key} 0", "PING")
    leaving.socket.end()
    await trio.sleep(6)
    assert await client.take() == []
    await servers.ask(3, f"RPUSH {key} job")
    assert await client.take() == [[key, "job"], "PONG"]
    assert await client.ask(f"BLPOP {key} 0.2") is None
    client.send(f"BLPOP {key} 0")
    await client.take()
    assert await servers.ask(1, f"CLIENT UNBLOCK {identifier} ERROR") == 1
    assert (await client.take())[0].startswith("UNBLOCKED")


async def test_a_pause_of_the_leader_keeps_the_order(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    await servers.ask(2, "CLIENT PAUSE 500 WRITE")
    client = servers.connect(1)
    client.send(f"SET {B} 1", f"GET {B}", "MULTI", f"INCR {B}", "EXEC")
    assert await client.take() == []
    assert await servers.ask(1, f"GET {B}") is None
    assert await client.replies(5) == ["OK", "1", "OK", "QUEUED", [2]]


async def test_requests_outlive_their_connection(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    silent, ending = servers.connect(1), servers.connect(1)
    silent.send("CLIENT REPLY OFF", f"INCR {A}", f"INCR {B}")
    assert await silent.take() == []
    ending.send(f"INCR {A}", f"INCR {B}")
    ending.socket.end()
    assert await ending.take() == [2, 2]
    assert ending.socket.is_closed


async def test_messages_reach_subscribers_on_all_nodes(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    listener = servers.connect(1)
    await listener.ask("SUBSCRIBE a", "SSUBSCRIBE a", f"SUBSCRIBE __keyspace@0__:{B}")
    assert await servers.connect(2).pipeline("PUBLISH a 1", "SPUBLISH a 2") == [0, 0]
    assert await servers.ask(1, "PUBLISH a 3") == 1
    assert await servers.ask(2, "MULTI", f"SET {C} 1", "PUBLISH a 4", "EXEC") == ["OK", 0]
    await servers.ask(2, "CONFIG SET notify-keyspace-events KA", f"SET {B} 1")
    assert [message[2] for message in await listener.take()] == ["1", "2", "3", "4", "set"]


async def test_options_of_the_cluster_change_at_run_time(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    command = "CONFIG SET cluster-announce-ip 10.0.0.1 cluster-announce-port 6380"
    assert await servers.ask(1, command, "CONFIG SET cluster-node-timeout 30000") == "OK"
    cluster = servers[1].cluster
    assert cluster.announced == [("10.0.0.1", 0)]
    assert cluster.asked == [SetClientPort(6380), ScaleSuspicions(2.0)]


async def test_a_password_is_refused_if_the_gossip_port_bypasses_it(
    autojump_clock: Clock,
) -> None:
    async with joined(bind=("0.0.0.0",), protected_mode=False) as servers:
        assert "cluster-secret" in await servers.ask(1, "CONFIG SET requirepass secret")


async def test_a_faulty_peer_cannot_run_commands_of_the_server(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    random = Random(1)
    link = servers.links[1, 2]
    words = [b"SHUTDOWN", b"CONFIG SET hz 77", b"MULTI", b"SUBSCRIBE a", b"GET", b"OBJECT", b"?"]
    words += [f"GET {B}".encode(), f"SET {A} 1".encode(), f"BLPOP {B} 0".encode(), B.encode()]
    for number in range(1500):
        forged = ForwardedRequest(
            -number, random.randrange(500), slot_of(B.encode()), 2,
            random.choice(["QUORUM", "ONE", "7", "", "SOME"]),
            [random.choice(words).split() for _ in range(random.choice([0, 1, 1, 2]))],
            random.choice(list(Kind)), 2, random.choice([0, 1, 1, 1]), random.randint(-4, 4),
            random.choice([None, {b"x": 1}]), random.choice([None, None, None, ""]),
        )  # fmt: skip
        link.send(GroupMessages(encode_tick(TickMessage([], [forged], []))))
    await trio.sleep(0.1)
    link.send(GroupMessages(b"\xc1 no message"))
    await trio.sleep(0.1)
    assert not link.is_up
    assert await servers.ask(2, "CONFIG GET hz") == ["hz", "10"]
    assert await servers.connect(1).pipeline(f"GET {A}", f"INCR {B}") == [None, 1]


async def test_a_joined_reply_has_the_protocol_of_its_request(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = servers.connect(4)
    client.send(f"MGET {A} {B}", "HELLO 3")
    await trio.sleep(0.1)
    assert client.socket.take().startswith(b"*2\r\n$-1\r\n$-1\r\n%")


async def test_nothing_is_popped_for_a_client_that_left_before_an_earlier_reply(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = servers.connect(4)
    servers.held.add((4, 1))
    client.send(f"GET {A}", f"BLPOP {B} 0")
    await client.take()
    client.socket.end()
    await client.take()
    assert await servers.ask(2, f"RPUSH {B} job", f"LLEN {B}") == 1


@pytest.mark.parametrize("later", [[], [f"RPUSH {A} dropped"]])
async def test_a_half_closed_client_gets_the_replies_before_its_blocking_command(
    servers: JoinedServers, later: list[str], autojump_clock: Clock
) -> None:
    await servers.ask(1, f"RPUSH {A} job")
    client = servers.connect(4)
    servers.held.add((4, 1))
    client.send(f"LPOP {A}", f"BLPOP {B} 0", *later)
    await client.take()
    client.socket.end()
    await client.take()
    servers.held.clear()
    await trio.sleep(0.5)
    assert await servers.ask(1, f"LLEN {A}") == 0
    assert client.socket.take() == b"$3\r\njob\r\n"
    assert client.socket.is_closed


@pytest.mark.parametrize("number", [1, 4])
async def test_a_half_closed_client_gets_an_element_that_needs_no_wait(
    servers: JoinedServers, number: int, autojump_clock: Clock
) -> None:
    """As in `echo BLPOP jobs 0 | nc -N`."""
    await servers.ask(1, f"RPUSH {A} first second")
    servers.latency = lambda: 0.01
    client = servers.connect(number)
    client.send(f"BLPOP {A} 0", f"BLPOP {A} 0")
    client.socket.end()
    await trio.sleep(1)
    assert await client.take() == [[A, "first"], [A, "second"]]
    assert client.socket.is_closed


@pytest.mark.parametrize("number", [1, 4])
async def test_nothing_is_popped_for_a_client_that_the_same_pipeline_has_killed(
    servers: JoinedServers, number: int, autojump_clock: Clock
) -> None:
    worker = servers.connect(number)
    identifier = await worker.ask("CLIENT ID")
    worker.send(f"BLPOP {A} 0")
    await worker.take()
    commands = f"CLIENT KILL ID {identifier}", f"RPUSH {A} job", f"LLEN {A}"
    assert await servers.ask(number, *commands) == 1


async def test_the_leader_sends_keepalives_during_a_long_transaction(
    servers: JoinedServers, autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise its followers would elect another leader, and EXEC would fail."""
    calls: list[None] = []
    monkeypatch.setattr(servers[1].serving, "keep_alive", lambda: calls.append(None))
    await servers.ask(1, "MULTI", *[f"INCR {A}"] * 200, "EXEC")
    assert len(calls) >= 10 and await servers.ask(4, f"GET {A}") == "200"


async def test_keys_with_redirects_repeats_no_key_after_a_flush(
    servers: JoinedServers, autojump_clock: object, monkeypatch: pytest.MonkeyPatch
) -> None:
    names = [f"{{{KEYS[1]}}}{number}" for number in range(3000)]
    fill = f"MSET {' 1 '.join(names)} 1"
    await servers.ask(1, "CONFIG SET cluster-redirects yes", fill)
    writer = servers.connect(1)
    await servers.settle()

    def refill_at_the_first_key(key: bytes) -> bool:
        if not seen:
            writer.send("FLUSHALL", fill)
        seen.append(key)
        return True

    seen: list[bytes] = []
    monkeypatch.setattr(
        "meridian_resp.commands.keyspace.matcher", lambda _: refill_at_the_first_key
    )
    found = await servers.ask(1, "KEYS ?*")
    assert await writer.replies(2) == ["OK", "OK"]
    assert len(seen) > len(found) == len(set(found)) > 0
