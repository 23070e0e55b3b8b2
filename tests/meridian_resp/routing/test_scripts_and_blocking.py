"""Scripts and blocked clients through any node, and across a change of leader."""

import hashlib
from itertools import product
from typing import Any

import pytest
import trio
from trio.abc import Clock

from tests.harness.fake_cluster import node_id
from tests.harness.joined_servers import KEYS, JoinedServers, joined, key_in
from tests.harness.simulated_server import request
from tests.meridian_resp.routing.test_disk_space import follow
from tests.sim.replication.maps import Maps

A, B, C = KEYS.values()
COUNT = "return redis.call('incr', '{' .. KEYS[1] .. '}undeclared')"
DIGEST = hashlib.sha1(COUNT.encode()).hexdigest()


async def test_script_load_and_flush_reach_all_nodes(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    assert await servers.ask(1, request("SCRIPT", "LOAD", COUNT)) == DIGEST
    assert await servers.ask(4, f"SCRIPT EXISTS {DIGEST}") == [1]
    servers.kill(1)
    await trio.sleep(0.1)
    assert [await servers.ask(n, f"EVALSHA {DIGEST} 1 {A}") for n in (2, 3, 4)] == [1, 2, 3]
    assert await servers.ask(4, "SCRIPT FLUSH") == "OK"
    for number in (2, 3, 4):
        assert (await servers.ask(number, f"EVALSHA {DIGEST} 1 {A}")).startswith("NOSCRIPT")


@pytest.mark.parametrize(
    ("commands", "expected"),
    [
        ([request("EVAL", COUNT, 1, A)], None),
        (["MULTI", request("EVAL", COUNT, 1, A), "EXEC"], None),
        (["MULTI", request("CONSISTENCY", "ALL", "EVAL", COUNT, 1, A), "EXEC"], None),
        ([request("EVAL", COUNT, 1, A), f"SET {A} later"], "1"),
    ],
    ids=["alone", "in a transaction", "with a level", "before another write"],
)
async def test_a_script_that_has_timed_out_does_not_start_later(
    commands: list[str | bytes], expected: str | None, autojump_clock: Clock
) -> None:
    async with joined(4, cluster_forward_timeout_ms=300) as servers:
        servers.held.add((4, 1))
        assert (await servers.ask(4, *commands)).startswith("UNKNOWN")
        servers.heal()
        await trio.sleep(1.5)
        assert await servers.ask(1, f"GET {{{A}}}undeclared") == expected


async def test_keys_and_scan_with_a_hash_tag_need_only_its_partition(
    autojump_clock: Clock,
) -> None:
    async with joined(4, cluster_forward_timeout_ms=300) as servers:
        await servers.ask(4, f"SET {{{B}}}key 1", f"SET {B} 1")
        servers.held.add((4, 1))
        assert await servers.ask(4, f"KEYS {{{B}}}*") == [f"{{{B}}}key"]
        assert await servers.ask(4, f"SCAN 0 MATCH {{{B}}}*") == ["0", [f"{{{B}}}key"]]
        assert (await servers.ask(4, "KEYS *")).startswith("CLUSTERDOWN")


async def test_evalsha_works_for_any_key_after_a_forwarded_eval(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    """Clients such as ioredis send the source only once, and do not retry in a transaction."""
    assert await servers.ask(4, request("EVAL", COUNT, 1, A)) == 1
    assert await servers.ask(4, "MULTI", f"EVALSHA {DIGEST} 1 {B}", "EXEC") == [1]
    (reply,) = await servers.ask(4, "MULTI", f"EVAL nonsense 1 {A}", "EXEC")
    assert "Error compiling" in reply


async def test_a_script_sees_the_same_ports_as_its_client(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    with_tls = servers.connect(1)
    await with_tls.ask("PING")
    for session in servers[1].node.registry.all():
        session.is_tls = True
    plain, script = servers.connect(1), request("EVAL", "return redis.call('cluster', 'slots')", 0)
    assert await with_tls.ask("CLUSTER SLOTS") != await plain.ask("CLUSTER SLOTS")
    for client in (with_tls, plain):
        assert await client.ask(script) == await client.ask("CLUSTER SLOTS")


async def test_a_script_without_keys_waits_for_earlier_requests(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    subscriber, client = servers.connect(4), servers.connect(4)
    await subscriber.ask("SUBSCRIBE news")
    servers.isolate(4)
    client.send(f"SET {A} 1", request("EVAL", "redis.call('publish', 'news', 'set')", 0))
    assert await subscriber.take() == []
    servers.heal()
    assert await subscriber.take() == [["message", "news", "set"]]


async def test_subscribers_and_workers_are_served_by_the_next_leader(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    for number in servers.running:
        await servers.ask(number, "CONFIG SET notify-keyspace-events Elx")
    subscriber, worker = servers.connect(4), servers.connect(4)
    await subscriber.pipeline("PSUBSCRIBE __keyevent*", f"SSUBSCRIBE {A}")
    await servers.ask(4, f"SETEX {{{A}}}session 2 x")
    worker.send(f"BLMOVE {A} {{{A}}}taken LEFT LEFT 0")
    await worker.take()
    await servers[1].serving.resign()
    servers.kill(1)
    await servers.ask(2, "MULTI", f"RPUSH {A} job", f"SPUBLISH {A} queued", "EXEC")
    assert await worker.replies(1) == ["job"]
    channels = [message[-2].rpartition(":")[2] for message in await subscriber.replies(5)]
    assert channels == ["rpush", A, "lpush", "lpop", "expired"]


async def test_blocked_clients_keep_their_deadlines_across_a_split(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    kept, split_off = key_in(range(1000)), key_in(range(4000, 5000))

    async def time_out(number: int, command: str) -> None:
        client, started = servers.connect(number), trio.current_time()
        client.send(command)
        assert await client.read() is None
        assert 3.99 < trio.current_time() - started < 4.5, (number, command)

    async with trio.open_nursery() as nursery:
        for number, key in product((1, 4), (kept, split_off)):
            nursery.start_soon(time_out, number, f"BLPOP {key} 4")
            nursery.start_soon(time_out, number, f"XREAD BLOCK 4000 STREAMS {key} $")
        await trio.sleep(2)
        maps = Maps.starting_with(servers.map)
        maps.split(1)
        await follow(servers, maps)


async def test_restarts_never_turn_a_timeout_into_none_or_none_into_a_timeout(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    key, maps = key_in(range(100)), Maps.starting_with(servers.map)

    async def time_out(number: int, seconds: float) -> None:
        client, started = servers.connect(number), trio.current_time()
        client.send(f"BLMPOP {seconds} 1 {key} LEFT")
        assert await client.read() is None
        assert seconds - 0.01 < trio.current_time() - started < seconds + 0.6, (number, seconds)

    patient = [servers.connect(number) for number in (1, 4)]
    for client in patient:
        client.send(f"BLPOP {key} 0")
    with trio.fail_after(20):
        async with trio.open_nursery() as nursery:
            for number, seconds in product((1, 4), (1, 1.001, 5.001, 11)):
                nursery.start_soon(time_out, number, seconds)
            await trio.sleep(1)
            for _ in range(3):
                maps.split(1)
                await follow(servers, maps)
    assert await servers.ask(2, f"RPUSH {key} job job") == 2
    assert [await client.replies(1) for client in patient] == [[[key, "job"]]] * 2


async def test_a_blocked_client_is_disconnected_when_the_leader_dies(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    worker = servers.connect(4)
    worker.send(f"BRPOP {A} 0", f"SET {B} 1")
    await worker.take()
    servers.kill(1)
    assert await worker.take() == []
    assert worker.socket.is_closed
    assert await servers.ask(4, f"GET {B}") is None


@pytest.mark.parametrize(
    ("waiting", "adding"), [(f"BLPOP {A} 0", f"RPUSH {A}"), (f"BZPOPMIN {A} 0", f"ZADD {A} 1")]
)
async def test_the_clients_of_a_silent_node_get_no_elements_until_it_answers_again(
    servers: JoinedServers, autojump_clock: Clock, waiting: str, adding: str
) -> None:
    """The node may be dead, and then each element for one of its clients would be lost."""
    cut_off, healthy = servers.connect(4), servers.connect(2)
    for client in (cut_off, healthy):
        client.send(waiting)
        await trio.sleep(3)
    servers.isolate(4)
    await trio.sleep(1.5)
    await servers.ask(1, f"{adding} first", f"{adding} second")
    assert (await healthy.replies(1))[0][1] == "first"
    assert await servers.ask(1, f"EXISTS {A}") == 1
    servers.heal()
    assert (await cut_off.replies(1))[0][1] == "second"


@pytest.mark.parametrize(
    ("waiting", "adding"),
    [
        (f"BLPOP {A} 2.5", [f"RPUSH {A} job"]),
        (f"XREAD BLOCK 2500 STREAMS {A} $", [f"XADD {A} 1-1 field job", f"PEXPIRE {A} 300"]),
    ],
)
async def test_a_client_of_a_silent_node_gets_what_arrived_within_its_timeout(
    servers: JoinedServers, autojump_clock: Clock, waiting: str, adding: list[str]
) -> None:
    client = servers.connect(4)
    client.send(waiting)
    await trio.sleep(0.1)
    servers.isolate(4)
    await trio.sleep(1.5)
    await servers.ask(1, *adding)
    await trio.sleep(2)
    servers.heal()
    assert "job" in str(await client.replies(1))


@pytest.mark.parametrize(("timeout_s", "has_arrived"), [(0, True), (2, True), (0, False)])
async def test_a_client_that_left_a_silent_node_gets_no_element_when_the_link_recovers(
    servers: JoinedServers, autojump_clock: Clock, timeout_s: int, has_arrived: bool
) -> None:
    """Older messages arrive before the one that cancels its command."""
    client = servers.connect(4)
    client.send(f"BLPOP {A} {timeout_s}")
    if has_arrived:
        await trio.sleep(0.1)
    servers.isolate(4)
    await trio.sleep(3)
    client.socket.reset()
    await servers.ask(1, f"RPUSH {A} job")
    backlog_bytes = sum(map(len, servers.links[1, 4].other.queue))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(servers.throttle, 4, 1, 5 * backlog_bytes)
        await trio.sleep(2)
        nursery.cancel_scope.cancel()
    assert await servers.ask(1, f"LLEN {A}") == 1


async def test_a_node_whose_long_messages_arrive_slowly_still_gets_elements(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    """Each message takes longer than the election timeout."""

    async def write() -> None:
        writer = servers.connect(4)
        while True:
            await writer.write(request("SET", f"{{{A}}}long", bytes(1_000_000)))
            await writer.read()

    worker = servers.connect(4)
    worker.send(f"BLPOP {A} 0")
    await trio.sleep(0.2)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(servers.throttle, 4, 1, 800_000)
        nursery.start_soon(write)
        nursery.start_soon(write)
        await trio.sleep(6)
        await servers.ask(1, f"RPUSH {A} job")
        await trio.sleep(3)
        replies = await worker.take()
        nursery.cancel_scope.cancel()
    assert replies == [[A, "job"]]


async def test_a_paused_pop_of_a_silent_node_gets_no_element_when_the_pause_ends(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = servers.connect(4)
    await servers.ask(1, "CLIENT PAUSE 60000 WRITE")
    client.send(f"BLPOP {A} 0")
    await trio.sleep(0.1)
    servers.isolate(4)
    await trio.sleep(1.5)
    await servers.ask(1, "CLIENT UNPAUSE", f"RPUSH {A} job")
    assert await servers.ask(1, f"LLEN {A}") == 1
    servers.heal()
    assert await client.replies(1) == [[A, "job"]]


async def test_a_silent_nodes_read_without_block_takes_no_entry_after_it_has_timed_out(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    """Only requests that may block are cancelled, so no others may be suspended."""
    await servers.ask(1, f"XGROUP CREATE {A} group $ MKSTREAM", "CLIENT PAUSE 1500 WRITE")
    read = f"XREADGROUP GROUP group consumer NOACK STREAMS {A} >"
    servers.connect(4).send(read)
    await trio.sleep(0.1)
    servers.isolate(4)
    await trio.sleep(8)
    await servers.ask(1, f"XADD {A} 1-1 field value")
    servers.heal()
    await trio.sleep(2)
    assert await servers.ask(1, read) == [[A, [["1-1", ["field", "value"]]]]]


async def test_a_long_silence_does_not_count_as_a_wait_for_a_full_partition(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    worker, writer = servers.connect(4), servers.connect(1)
    worker.send(f"BLPOP {A} 0")
    await trio.sleep(0.1)
    servers.isolate(4)
    await trio.sleep(6)
    servers.heal()
    await trio.sleep(0.3)
    servers.held |= {(1, 2), (1, 3)}
    await writer.write(request("MSET", f"{{{A}}}1", bytes(900_000), f"{{{A}}}2", bytes(900_000)))
    await trio.sleep(0.6)
    servers.heal()
    await servers.ask(1, f"RPUSH {A} job")
    assert await worker.replies(1) == [[A, "job"]]


async def test_a_silent_node_does_not_keep_other_readers_of_a_stream_waiting(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    cut_off, healthy = servers.connect(4), servers.connect(2)
    await servers.ask(1, f"XGROUP CREATE {A} group $ MKSTREAM")
    for client in (cut_off, healthy):
        client.send(f"XREADGROUP GROUP group consumer BLOCK 0 NOACK STREAMS {A} >")
        await trio.sleep(0.1)
    servers.isolate(4)
    await trio.sleep(1.5)
    await servers.ask(1, f"XADD {A} 1-1 field value")
    await trio.sleep(0.1)
    assert await healthy.take() == [[[A, [["1-1", ["field", "value"]]]]]]


@pytest.mark.parametrize(
    ("call", "keys"),
    [
        ("'get', ARGV[1]", [A]),
        ("'get', ARGV[1 + i % 2]", []),
        ("'keys', 'none*'", []),
        ("'randomkey'", [A]),
    ],
)
async def test_repeated_calls_of_a_script_add_no_quorum_waits(
    autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch, call: str, keys: list[str]
) -> None:
    """They are kept until the tick ends, so an endless loop would take all memory of the node."""
    script = f"for i = 1, ARGV[3] do redis.call({call}) end"
    async with joined(replicas=1) as servers:
        replicas, counts = servers[1].serving.replicas, []
        use = replicas.use

        def count_use(*arguments: Any, **options: Any) -> None:
            counts[-1] += 1
            use(*arguments, **options)

        monkeypatch.setattr(replicas, "use", count_use)
        for calls in (2, 10):
            counts.append(0)
            command = request("EVAL", script, len(keys), *keys, A, B, calls)
            assert await servers.ask(1, command) is None
    assert counts[0] == counts[1] > 0


async def test_a_script_without_keys_waits_for_the_quorum_each_time(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client, command = servers.connect(1), request("EVAL", f"return redis.call('incr', '{A}')", 0)
    assert await client.ask(command) == 1
    servers.isolate(1)
    assert (await client.ask(command)).startswith("NOQUORUM")


async def test_a_script_that_lists_a_hash_tag_waits_only_for_its_partition(
    autojump_clock: Clock,
) -> None:
    """Server 1 leads the partitions of A and B. Only that of B has a copy on server 4."""
    async with joined(4) as servers:
        maps = Maps.starting_with(servers.map)
        maps.move(2, [node_id(1), node_id(2), node_id(4)])
        await follow(servers, maps)
        await servers.settle()
        servers.isolate(4)
        client, script = servers.connect(1), "return redis.call('KEYS', unpack(ARGV))"
        await client.ask("CONSISTENCY ONE", f"MSET {{{A}}} 1 {{{B}}} 1", "CONSISTENCY ALL")
        assert await client.ask(request("EVAL", script, 1, A, f"{{{A}}}*")) == [f"{{{A}}}"]
        assert "NOQUORUM" in await client.ask(request("EVAL", script, 1, A, f"{{{B}}}*"))
        assert "Wrong number" in await client.ask(request("EVAL", script, 1, A))
