"""A client's requests take effect once and in order, whichever way each of them takes."""

import pytest
import trio
from attrs import evolve
from trio.abc import Clock

from cluster.slots import slot_of
from meridian_resp.routing import forward_execution
from tests.harness.fake_cluster import node_id
from tests.harness.joined_servers import KEYS, JoinedServers, joined, key_in
from tests.sim.replication.maps import Maps

A, B, C = KEYS.values()
#: A key of the same partition as A, but of another slot.
NEAR_A = key_in(range(5000, 5461))
UNDECLARED_SET = "EVAL return(redis.call('set',ARGV[1],ARGV[2])) 0"


@pytest.mark.parametrize(
    "write",
    [
        [f"INCR {A}"],
        ["MULTI", f"INCR {A}", "EXEC"],
        [f"EVAL return(redis.call('incr',KEYS[1])) 1 {A}"],
        [f"MSET {A} 1 {B} 1"],
        ["FLUSHALL"],
    ],
    ids=lambda write: write[0].split()[0],
)
async def test_a_write_without_an_answer_is_not_sent_again(
    servers: JoinedServers, autojump_clock: Clock, write: list[str]
) -> None:
    client = servers.connect(4)
    servers.held.add((1, 4))
    client.send(*write)
    await trio.sleep(0.1)
    assert await servers.ask(1, f"SET {A} 10") == "OK"
    servers.disconnect(1, 4)
    servers.heal()
    assert (await client.replies(len(write)))[-1].startswith("UNKNOWN")
    assert await client.ask(f"GET {A}") == "10"


async def test_a_read_is_not_sent_again_after_a_later_one_was_answered(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = servers.connect(4)
    await client.ask(f"SET {A} old")
    servers.held.add((1, 3))
    client.send(f"CONSISTENCY ALL GET {A}", f"GET {A}")
    await trio.sleep(0.1)
    await servers.ask(1, f"SET {A} new")
    servers.disconnect(1, 4)
    servers.heal()
    first, second = await client.replies(2)
    assert first.startswith("CLUSTERDOWN") and second == "old"


async def test_the_refusal_of_an_earlier_attempt_does_not_put_a_read_behind_a_write(
    autojump_clock: Clock,
) -> None:
    async with joined(4, cluster_forward_timeout_ms=30_000) as servers:
        client, maps = servers.connect(4), Maps.starting_with(servers.map)
        for server in servers.running.values():
            state = server.serving.replicas.core.state
            state.options = evolve(state.options, hand_back_after_s=0.1)

        async def lead(*voters: int) -> None:
            maps.move(1, map(node_id, voters))
            servers.set_map(maps.newest)
            await trio.sleep(3)
            assert servers[voters[0]].serving.replicas.core.groups[1].is_serving

        await client.ask(f"SET {A} old")
        servers.held |= {(4, 1), (1, 4), (4, 2)}
        client.send(f"GET {A}")
        await lead(2, 1, 3)
        servers.held.remove((1, 4))
        await lead(1, 2, 3)
        servers.held.remove((4, 2))  # server 2 refuses, so server 1 gets the read a second time
        client.send(f"SET {A} new")
        await trio.sleep(0.5)
        servers.heal()
        await trio.sleep(0.5)
        await lead(3, 1, 2)
        assert await client.replies(2) == ["old", "OK"]


async def test_a_read_does_not_overtake_a_write_after_a_later_request_has_ended(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    """A follower does not have the write, so it must not answer while the write is pending."""
    client = servers.connect(2)
    servers.held.add((1, 3))
    servers.latency = lambda: 0.01
    client.send(f"CONSISTENCY ALL SET {A} 1", f"GET {A}")
    await trio.sleep(0.1)
    servers.held.add((1, 2))
    await servers.ask(1, f"CONSISTENCY ONE SET {A} 2")
    client.send(f"CONSISTENCY ONE GET {A}")
    await trio.sleep(0.1)
    servers.heal()
    assert await client.replies(3) == ["OK", "1", "2"]


async def test_a_replica_does_not_answer_ahead_of_a_forwarded_write(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    assert await servers.ask(2, f"SET {A} 1", f"CONSISTENCY ONE GET {A}") == "1"


@pytest.mark.parametrize(
    ("commands", "value"),
    [
        (["MULTI", f"SET {A} last", "EXEC"], "last"),
        (["MULTI", f"SET {A} last", "DBSIZE", "EXEC"], "last"),
        (["MULTI", f"EVAL return(redis.call('set',ARGV[1],'last')) 0 {A}", "EXEC"], "last"),
        (["MULTI", f"GET {NEAR_A}", f"{UNDECLARED_SET} {A} last", "EXEC"], "last"),
        (["FLUSHALL"], None),
        (["CONFIG SET maxmemory 1"], "first"),
    ],
    ids=[
        "transaction",
        "transaction for this node",
        "transaction without keys",
        "script without keys in a transaction",
        "FLUSHALL",
        "CONFIG SET",
    ],
)
async def test_nothing_overtakes_the_parts_of_a_split_command(
    autojump_clock: Clock, commands: list[str], value: str | None
) -> None:
    async with joined(3, replicas=1) as servers:
        client = servers.connect(1)
        await client.pipeline(f"MSET {A} first {B} first", *commands)
        assert await client.ask(f"GET {A}") == value


@pytest.mark.parametrize("pings", [0, 60])
async def test_a_read_does_not_overtake_a_forwarded_script_without_keys(
    servers: JoinedServers, autojump_clock: Clock, pings: int
) -> None:
    """The pause delays only the transaction. After 60 pings, EXEC ends a batch of commands."""
    await servers.ask(1, "CLIENT PAUSE 1000 WRITE")
    commands = "MULTI", f"GET {NEAR_A}", f"{UNDECLARED_SET} {A} new", "EXEC", f"GET {A}"
    replies = await servers.connect(4).pipeline(*["PING"] * pings, *commands)
    assert replies[-2:] == [[None, "OK"], "new"]


async def test_a_transaction_publishes_after_the_earlier_writes_of_its_client(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    subscriber, client = servers.connect(1), servers.connect(1)
    await subscriber.ask("SUBSCRIBE news")
    await servers.ask(2, "CLIENT PAUSE 1000 WRITE")
    client.send(f"SET {B} new", "MULTI", f"SET {A} new", "PUBLISH news written", "EXEC")
    assert await subscriber.replies(1) == [["message", "news", "written"]]
    assert await servers.ask(2, f"GET {B}") == "new"


async def test_a_pause_does_not_delay_the_earlier_writes_of_its_client(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    started = trio.current_time()
    replies = await servers.connect(1).pipeline(f"MSET {A} 1 {B} 1", "CLIENT PAUSE 2000 WRITE")
    assert replies == ["OK", "OK"]
    assert trio.current_time() - started < 1


async def test_wait_covers_a_write_that_is_not_sent_yet(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = servers.connect(4)
    servers.kill(2)
    servers.held |= {(1, 3), (3, 1)}
    await trio.sleep(0.05)
    client.send(f"SET {B} 1", "WAIT 1 100")
    await trio.sleep(0.5)
    servers.heal()
    assert await client.replies(2) == ["OK", 1]


async def test_the_requests_of_an_ended_connection_are_dropped(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    """Otherwise they could overwrite what the client sends on the next connection."""
    await servers.ask(1, "CLIENT PAUSE 2000 WRITE")
    client = servers.connect(4)
    client.send(f"SET {A} 1")
    await trio.sleep(0.1)
    servers.disconnect(1, 4)
    assert (await client.replies(1))[0].startswith("UNKNOWN")
    await trio.sleep(3)
    assert await servers.ask(1, f"GET {A}") is None


async def test_a_pop_that_waits_for_a_pause_can_be_cancelled(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    await servers.ask(1, f"RPUSH {A} job", "CLIENT PAUSE 1000 WRITE")
    client = servers.connect(4)
    client.send(f"BLPOP {A} 0")
    await trio.sleep(0.1)
    await servers.ask(4, "CLIENT KILL TYPE normal")
    await trio.sleep(2)
    assert await servers.ask(1, f"LLEN {A}") == 1


@pytest.mark.parametrize("is_reconnected", [False, True])
async def test_a_write_that_timed_out_at_a_paused_leader_does_not_overwrite_the_next_one(
    servers: JoinedServers, autojump_clock: Clock, is_reconnected: bool
) -> None:
    await servers.ask(1, f"CLIENT PAUSE {servers[1].settings.cluster_forward_timeout_ms * 3 // 2}")
    client = servers.connect(2)
    replies = await client.pipeline(f"SET {A} first", f"SET {A} second")
    assert all(reply.startswith("UNKNOWN") for reply in replies)
    if is_reconnected:
        servers.disconnect(1, 2)
        await trio.sleep(1)
    assert await client.ask(f"SET {A} third") == "OK"
    await trio.sleep(5)
    assert await client.ask(f"GET {A}") == "third"


@pytest.mark.parametrize(
    ("question", "answer"),
    [
        ("DBSIZE", 1),
        (f"CLUSTER COUNTKEYSINSLOT {slot_of(A.encode())}", 1),
        (f"CLUSTER GETKEYSINSLOT {slot_of(A.encode())} 5", [A]),
    ],
    ids=["dbsize", "countkeysinslot", "getkeysinslot"],
)
async def test_commands_about_the_keys_of_a_node_see_the_writes_before_them(
    servers: JoinedServers, autojump_clock: Clock, question: str, answer: object
) -> None:
    """A node also forwards the parts of MSET that it executes itself."""
    assert await servers.ask(1, f"MSET {A} 1 {B} 1", question) == answer


async def test_none_of_the_reads_before_a_lost_write_is_sent_again(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = servers.connect(4)
    servers.held.add((1, 4))
    client.send(f"GET {A}", f"GET {A}", f"SET {A} new")
    await client.take()
    servers.kill(1)
    codes = [reply.split()[0] for reply in await client.replies(3)]
    assert codes == ["CLUSTERDOWN", "CLUSTERDOWN", "UNKNOWN"]


async def test_requests_that_end_out_of_order_do_not_block_the_next_command(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = servers.connect(4)
    servers.held |= {(1, 2), (1, 3)}
    client.send(*[f"CONSISTENCY {level} GET {A}" for level in ("QUORUM", "ONE", "ALL")])
    for follower in (2, 3):
        await trio.sleep(0.05)
        servers.held.remove((1, follower))
        servers.wakeup.ring()
    client.send("PUBLISH news text")
    assert await client.replies(4) == [None, None, None, 0]


async def test_paused_writes_keep_their_order_when_their_partition_is_split(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    """The leader serves the slot again in the same term, so it restarts the first write."""
    await servers.ask(1, "CLIENT PAUSE 2000 WRITE")
    client, maps = servers.connect(4), Maps.starting_with(servers.map)
    client.send(f"APPEND {A} a", f"APPEND {A} b")
    await trio.sleep(0.1)
    maps.split(1)
    servers.set_map(maps.newest)
    assert await client.replies(2) == [1, 2]


async def test_the_queued_requests_of_an_ended_connection_are_dropped(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    await servers.ask(1, "CLIENT PAUSE 2000 WRITE")
    servers.connect(4).send(f"SET {A} 1", f"SET {A} 2")
    await trio.sleep(0.1)
    servers.disconnect(1, 4)
    await trio.sleep(3)
    assert await servers.ask(1, f"GET {A}") is None


@pytest.mark.parametrize("change", ["split", "term"])
async def test_a_write_on_an_outdated_route_is_refused_and_sent_again(
    autojump_clock: Clock, change: str
) -> None:
    async with joined(4, cluster_forward_timeout_ms=20_000) as servers:
        client, maps = servers.connect(4), Maps.starting_with(servers.map)
        for server in servers.running.values():
            state = server.serving.replicas.core.state
            state.options = evolve(state.options, hand_back_after_s=0.1)
        servers.held.add((4, 1))
        client.send(f"INCR {NEAR_A}")
        await client.take()
        if change == "split":
            maps.split(1)
            servers.set_map(maps.newest)
            await trio.sleep(0.5)
        for voters in [(2, 1, 3), (1, 2, 3)] if change == "term" else []:
            maps.move(1, map(node_id, voters))
            servers.set_map(maps.newest)
            await trio.sleep(3)
        servers.heal()
        assert await client.replies(1) == [1]
        assert servers[4].serving.forwarding.statistics().retried == 1


async def test_the_unread_requests_of_an_ended_connection_are_dropped(
    servers: JoinedServers, autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The reply to GET waits for its quorum, and leaves no room to run the write."""
    await servers.ask(1, f"SET {A} {'x' * 2000}")
    monkeypatch.setattr(forward_execution, "PEER_BYTES_MAX", 1000)
    servers.held |= {(1, 2), (1, 3)}
    servers.connect(4).send(f"GET {A}", f"DEL {A}")
    await trio.sleep(0.1)
    servers.disconnect(1, 4)
    await trio.sleep(0.1)
    servers.heal()
    await trio.sleep(0.1)
    assert await servers.ask(1, f"EXISTS {A}") == 1


@pytest.mark.parametrize("write", [f"SET {B} new", f"MSET {B} new {C} new"], ids=["SET", "split"])
@pytest.mark.parametrize(("mode", "following"), [("SKIP", "SELECT 0"), ("OFF", "CLIENT REPLY ON")])
async def test_a_reply_does_not_overtake_a_muted_write(
    servers: JoinedServers, autojump_clock: Clock, mode: str, following: str, write: str
) -> None:
    await servers.ask(2, "CLIENT PAUSE 1000 WRITE")
    client = servers.connect(1)
    client.send(f"CLIENT REPLY {mode}", write, following)
    assert await client.replies(1) == ["OK"]
    assert await servers.ask(2, f"GET {B}") == "new"


async def test_a_later_reply_waits_for_the_quorum_of_a_muted_write(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = servers.connect(1)
    servers.held |= {(1, 2), (1, 3)}
    client.send("CLIENT REPLY OFF", f"SET {A} new")
    await client.take()
    client.send("CLIENT REPLY ON")
    assert await client.take() == []
    servers.held.clear()
    assert await client.replies(1) == ["OK"]


async def test_a_later_reply_waits_for_the_quorum_of_a_muted_blocking_command(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = servers.connect(1)
    client.send("CLIENT REPLY OFF", f"BLPOP {A} 0", "CLIENT REPLY ON")
    await trio.sleep(0.1)
    servers.held |= {(1, 2), (1, 3)}
    servers.connect(1).send(f"RPUSH {A} job")
    await trio.sleep(0.1)
    assert await client.take() == []
    servers.heal()
    assert await client.replies(1) == ["OK"]


async def test_a_stopping_node_answers_a_transaction_with_a_script_without_keys(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    await servers.ask(1, "CLIENT PAUSE 700 WRITE")
    client = servers.connect(4)
    client.send("MULTI", f"INCR {A}", "EVAL return(2) 0", "EXEC")
    assert await client.replies(3) == ["OK", "QUEUED", "QUEUED"]
    await servers.stop(4)
    assert await client.take() == [[1, 2]]
