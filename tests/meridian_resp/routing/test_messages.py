"""Published messages between nodes: slow links, limits, and their wait for a commit."""

from typing import Any

import pytest
import trio
from msgspec.structs import replace
from trio.abc import Clock

from cluster.transport.messages import Publications
from meridian_resp.routing import publications
from meridian_resp.session.pubsub import PubSub
from tests.harness.fake_cluster import FakeCluster, node_id
from tests.harness.joined_servers import KEYS, JoinedServers, Link, joined
from tests.harness.simulated_server import request

A, B, C = KEYS.values()


async def test_a_node_at_the_address_of_a_lost_member_gets_each_message_once(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    assert servers.map is not None
    lost = replace(servers.map.members[node_id(4)], node=node_id(5))
    members = {**servers.map.members, node_id(5): lost}
    servers.set_map(replace(servers.map, epoch=servers.map.epoch + 1, members=members))
    subscriber = servers.connect(4)
    await subscriber.ask("SUBSCRIBE news")
    for number in (1, 4):
        await servers.ask(number, f"PUBLISH news {number}")
    assert [text for _, _, text in await subscriber.take()] == ["1", "4"]


async def test_publish_fails_while_too_many_messages_wait(autojump_clock: Clock) -> None:
    flood = (
        "for i = 1, 100 do local reply = redis.pcall('publish', 'news', ('x'):rep(1e6)) "
        "if reply ~= 0 then return {i - 1, reply.err} end end return {100, ''}"
    )
    async with joined(peer_queue_max_bytes=16 << 20) as servers:
        subscriber = servers.connect(2)
        await subscriber.ask("SUBSCRIBE news")
        for _ in range(2):
            count, refusal = await servers.ask(1, request("EVAL", flood, 0))
            assert count == 9
            assert "peer-queue-max" in refusal
            assert len(await subscriber.replies(count)) == count


@pytest.mark.parametrize("number", [1, 4], ids=["replica", "other"])
@pytest.mark.parametrize(
    "commands", [["PUBLISH news 2"], ["SPUBLISH news 2"], ["MULTI", "PUBLISH news 2", "EXEC"]]
)
async def test_publishers_wait_for_a_slow_node(
    servers: JoinedServers, autojump_clock: Clock, number: int, commands: list[str]
) -> None:
    subscriber, publisher = servers.connect(2), servers.connect(number)
    await subscriber.ask("SUBSCRIBE news", "SSUBSCRIBE news")
    servers[number].cluster.backlog_bytes = 5 << 20
    assert await publisher.ask("PUBLISH news 1") == 0
    publisher.send(*commands, "PING")
    await trio.sleep(2)
    assert len(await publisher.take()) == len(commands) - 1
    assert [text for _, _, text in await subscriber.take()] == ["1"]
    assert await servers.ask(number, f"SET {B} 1", "MULTI", f"GET {B}", "EXEC") == ["1"]
    servers[number].cluster.backlog_bytes = 0
    await trio.sleep(1)
    assert await publisher.take() in ([0, "PONG"], [[0], "PONG"])
    assert [text for _, _, text in await subscriber.take()] == ["2"]


async def test_many_publishers_in_one_tick_take_turns(autojump_clock: Clock) -> None:
    async with joined(peer_queue_max_bytes=16 << 20) as servers:
        publishers = [servers.connect(1) for _ in range(300)]
        servers[1].cluster.backlog_bytes = 5 << 20
        await servers.ask(1, "PUBLISH news first")
        for publisher in publishers:
            publisher.send(request("PUBLISH", "news", "x" * 50_000))
        await trio.sleep(1)
        servers[1].cluster.backlog_bytes = 0
        assert [await publisher.replies(1) for publisher in publishers] == [[0]] * 300


async def test_scripts_that_keep_a_link_congested_do_not_starve_publishers(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    publisher = servers.connect(1)
    script = "return redis.call('publish', 'other', ('x'):rep(2e6))"
    servers[1].cluster.backlog_bytes = 5 << 20
    await publisher.ask("PUBLISH news first")
    for _ in range(2):
        publisher.send("PUBLISH news later")
        await trio.sleep(3)
        assert await publisher.take() == []
        await servers.ask(1, request("EVAL", script, 0))
        await trio.sleep(2)
        assert await publisher.take() == [0]
    publisher.send("PUBLISH news last")
    await servers.ask(1, request("EVAL", "return redis.call('publish', 'other', 1)", 0))
    await trio.sleep(3)
    assert await publisher.take() == []


async def test_a_few_notifications_do_not_let_publishers_overrun_a_slow_node(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    publisher = servers.connect(1)
    servers[1].cluster.backlog_bytes = 5 << 20
    await publisher.ask("CONFIG SET notify-keyspace-events E$", "PUBLISH news first")
    publisher.send("PUBLISH news later")
    for _ in range(5):
        await servers.ask(1, f"SET {A} 1")
        await trio.sleep(1)
    assert await publisher.take() == []
    servers[1].cluster.backlog_bytes = 0
    assert await publisher.replies(1) == [0]


async def test_notifications_that_use_no_link_do_not_let_publishers_go_on(
    autojump_clock: Clock,
) -> None:
    async with joined(cluster_redirects=True) as servers:
        publisher = servers.connect(1)
        servers[1].cluster.backlog_bytes = (4 << 20) + 1000
        await publisher.ask("CONFIG SET notify-keyspace-events E$", "PUBLISH news first")
        publisher.send("PUBLISH news later")
        await servers.ask(1, *[f"SET {A} 1"] * 100)
        await trio.sleep(3)
        assert await publisher.take() == []


@pytest.mark.parametrize("unknown_s", [0, 5, 60])
async def test_the_messages_of_a_new_member_wait_until_it_is_known(
    servers: JoinedServers,
    autojump_clock: Clock,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    unknown_s: float,
) -> None:
    subscriber = servers.connect(4)
    await subscriber.ask("SUBSCRIBE news")
    with monkeypatch.context() as patch:
        patch.setattr(servers[4].cluster, "is_member", lambda node, start: node != node_id(1))
        await servers.ask(1, "PUBLISH news 0")
        await servers.ask(1, "PUBLISH news 1")
        await servers.ask(2, "PUBLISH news other")
        await trio.sleep(unknown_s)
        assert await subscriber.take() == [["message", "news", "other"]]
    if unknown_s == 5:
        assert len(await subscriber.replies(2)) == 2  # without a later message
    await servers.ask(1, "PUBLISH news 2")
    texts = [text for _, _, text in await subscriber.take()]
    assert texts == (["2"] if unknown_s else ["0", "1", "2"])
    assert ("is not a member" in caplog.text) == (unknown_s == 60)


async def test_only_megabytes_of_messages_of_unknown_nodes_are_kept(
    servers: JoinedServers,
    autojump_clock: Clock,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    subscriber, link = servers.connect(2), servers.links[1, 2].other
    await subscriber.ask("SUBSCRIBE news")
    with monkeypatch.context() as patch:
        patch.setattr(servers[2].cluster, "is_member", lambda node, start: False)
        for _ in range(20):
            servers[2].serving.on_message(link, Publications([(False, b"news", bytes(10**6))]))
    new_link = Link(servers[2], servers[1])
    servers[2].serving.on_message(new_link, Publications([(False, b"news", b"last")]))
    await trio.sleep(1)
    assert [len(text) for _, _, text in await subscriber.take()] == [10**6] * 5 + [4]
    assert "too many came" in caplog.text


async def test_messages_of_another_node_are_delivered_over_several_ticks(
    servers: JoinedServers, autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(publications, "_DELIVERY_MAX_S", -1)
    subscriber, context = servers.connect(2), servers[2].node.context
    await subscriber.ask("SUBSCRIBE news")
    ticks = context.ticks
    await servers.ask(1, *[f"PUBLISH news {number}" for number in range(100)])
    assert [int(text) for _, _, text in await subscriber.take()] == list(range(100))
    assert context.ticks >= ticks + 100


@pytest.mark.parametrize("count", [30, 50])
async def test_a_link_is_paused_while_megabytes_of_its_messages_wait(
    servers: JoinedServers, autojump_clock: Clock, count: int
) -> None:
    subscriber, link = servers.connect(2), servers.links[1, 2].other
    await subscriber.ask("SUBSCRIBE news")
    servers[2].serving.on_message(link, Publications([(False, b"news", b"x" * 100_000)] * count))
    assert link.is_paused == (count == 50)
    await subscriber.replies(count)
    assert not link.is_paused


@pytest.mark.parametrize(("other_s", "delivered"), [(0, 6), (0.05, 51), (5, 101)])
def test_delivery_gets_more_time_between_long_ticks(other_s: float, delivered: int) -> None:
    """Each message takes just under a millisecond."""
    sent = Publications([(False, b"news", b"")] * 1000)
    paused_s = 0.0
    receiving = publications.Receiving(
        FakeCluster(1),
        PubSub(lambda session: None, lambda: None),
        lambda: paused_s - len(receiving.messages) * 0.000999,
    )
    receiving.messages.extend(sent.messages)
    receiving.deliver()
    paused_s, left = other_s, len(receiving.messages)
    receiving.deliver()
    assert left - len(receiving.messages) == delivered


async def test_messages_that_wait_for_a_commit_count_too(autojump_clock: Clock) -> None:
    script = (
        "redis.call('incr', KEYS[1]) for i = 1, 9 do redis.call('publish', 1, ('x'):rep(1e6)) end"
    )
    async with joined(peer_queue_max_bytes=16 << 20) as servers:
        author = servers.connect(1)
        servers.isolate(1)
        author.send(request("EVAL", script, 1, A))
        await author.take()
        call = request("EVAL", "return redis.call('publish', 'news', 'text')", 0)
        assert "peer-queue-max" in await servers.ask(1, call)
        publisher = servers.connect(1)
        publisher.send("PUBLISH news text")
        assert await publisher.take() == []
        servers.heal()
        assert await author.replies(1) == [None]
        assert await publisher.replies(1) == [0]


async def test_publishers_wait_while_many_deliveries_are_queued_behind_a_commit(
    servers: JoinedServers, autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("meridian_resp.session.pubsub._CONGESTED_WORK", 100, raising=False)
    author, publisher, *subscribers = [servers.connect(1) for _ in range(12)]
    for subscriber in subscribers:
        await subscriber.ask("SUBSCRIBE news")
    servers.isolate(1)
    author.send("MULTI", f"SET {A} 1", "PUBLISH other text", "EXEC")
    await author.take()
    publisher.send(*[f"PUBLISH news {number}" for number in range(100)])
    assert await publisher.take() == [10] * 12
    other = servers.connect(1)
    other.send("PUBLISH other text")
    assert await other.take() == [0], "each client has a turn"
    servers.heal()
    assert await publisher.replies(88) == [10] * 88
    assert [int(text) for _, _, text in await subscribers[0].take()] == list(range(100))


async def test_the_messages_of_a_write_are_delivered_before_the_next_command(
    servers: JoinedServers, autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(publications, "_DELIVERY_MAX_S", -1)
    script = "redis.call('incr', KEYS[1]) for i = 1, 100 do redis.call('publish', 'news', i) end"
    client = servers.connect(1)
    await client.ask("HELLO 3", "SUBSCRIBE news")
    client.send(request("EVAL", script, 1, A))
    received = []
    while (reply := await client.read()) is not None:
        received.append(reply)
    client.send("UNSUBSCRIBE")
    received += await client.take()
    assert [kind for kind, _, _ in received] == ["message"] * 100 + ["unsubscribe"]


async def test_notifications_are_dropped_while_too_many_wait(autojump_clock: Clock) -> None:
    script = "for i = 1, 100 do redis.call('get', '{' .. KEYS[1] .. '}' .. ('x'):rep(1e5)) end"
    async with joined(peer_queue_max_bytes=16 << 20) as servers:
        await servers.ask(1, "CONFIG SET notify-keyspace-events Em")
        subscriber = servers.connect(2)
        await subscriber.ask("SUBSCRIBE __keyevent@0__:keymiss")
        assert await servers.ask(1, request("EVAL", script, 1, A)) is None
        assert len(await subscriber.replies(1)) == 84
        await servers.ask(1, f"GET {A}")
        assert len(await subscriber.replies(1)) == 1


@pytest.mark.parametrize("keys", [(), (A,)])
@pytest.mark.parametrize("is_committed", [False, True])
async def test_a_script_publishes_only_committed_values(
    servers: JoinedServers, autojump_clock: Clock, keys: tuple[str, ...], is_committed: bool
) -> None:
    """The script only reads. An earlier tick has written the value."""
    script = f"return redis.call('publish', 'news', redis.call('get', '{A}'))"
    subscriber, writer, reader = [servers.connect(1) for _ in range(3)]
    await subscriber.ask("SUBSCRIBE news")
    if not is_committed:
        servers.isolate(1)
    writer.send(f"SET {A} new")
    await trio.sleep(0.05)
    reply = await reader.ask(request("EVAL", script, len(keys), *keys))
    assert reply == 1 if is_committed else reply.startswith("NOQUORUM")
    await reader.ask("PUBLISH news end")
    texts = [text for _, _, text in await subscriber.take()]
    assert texts == (["new", "end"] if is_committed else ["end"])


@pytest.mark.parametrize("level", ["QUORUM", "LINEARIZABLE"])
async def test_a_replaced_leader_publishes_no_stale_value(
    servers: JoinedServers, autojump_clock: Clock, level: str
) -> None:
    """Server 1 is frozen and replaced. Afterwards, its messages reach only server 4."""
    script = f"return redis.call('publish', 'news', redis.call('get', '{A}'))"
    subscriber, reader = servers.connect(4), servers.connect(1)
    await subscriber.ask("SUBSCRIBE news")
    await reader.ask(f"SET {A} old", f"CONSISTENCY {level}")
    await trio.sleep(0.5)
    servers.held |= {(1, 2), (1, 3), (2, 1), (3, 1), (4, 1)}
    async with trio.open_nursery() as nursery:
        nursery.start_soon(servers.pause, 1, 6)
        await trio.sleep(5)
        assert await servers.ask(2, f"SET {A} new") == "OK"
        reader.send(request("EVAL", script, 1, A))
    assert (await reader.replies(1))[0].startswith("NOQUORUM")
    assert await subscriber.take() == []


async def test_a_failed_read_drops_only_the_messages_of_its_own_client(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    script = "redis.call('get', KEYS[1]) return redis.call('publish', 'news', ARGV[1])"
    subscriber, at_quorum, at_one, keyless = [servers.connect(1) for _ in range(4)]
    await subscriber.ask("SUBSCRIBE news")
    await at_one.ask("CONSISTENCY ONE")
    servers.isolate(1)
    at_quorum.send(request("EVAL", script, 1, A, "quorum"))
    at_one.send(request("EVAL", script, 1, A, "one"))
    keyless.send("MULTI", "PUBLISH news keyless", "EXEC")
    assert (await at_quorum.replies(1))[0].startswith("NOQUORUM")
    assert sorted(text for _, _, text in await subscriber.take()) == ["keyless", "one"]


async def test_a_forwarded_message_does_not_depend_on_the_reads_of_another_client(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    subscriber, reader, publisher = [servers.connect(4) for _ in range(3)]
    await subscriber.ask("SUBSCRIBE news")
    await publisher.ask("CONSISTENCY ONE")
    servers.held |= {(1, 2), (1, 3), (2, 1), (3, 1)}
    reader.send(f"GET {A}")
    publisher.send(request("EVAL", "return redis.call('publish', 'news', 'text')", 1, A))
    await trio.sleep(5)
    assert await subscriber.take() == [["message", "news", "text"]]


@pytest.mark.parametrize("keys", [(), (A,)])
@pytest.mark.parametrize("level", ["ONE", "QUORUM"])
async def test_an_undone_transaction_without_writes_publishes_nothing(
    servers: JoinedServers,
    autojump_clock: Clock,
    monkeypatch: pytest.MonkeyPatch,
    level: str,
    keys: tuple[str, ...],
) -> None:
    """SHUTDOWN NOSAVE undoes the tick of a transaction whose script it ends."""
    subscriber, client, context = servers.connect(2), servers.connect(1), servers[1].node.context
    await subscriber.ask("SUBSCRIBE news")
    await client.ask(f"CONSISTENCY {level}")
    publish = context.server.pubsub.publish

    def publish_and_undo(*arguments: Any, **options: Any) -> int:
        context.keyspace.abandon_tick("MISCONF undone")
        return publish(*arguments, **options)

    monkeypatch.setattr(context.server.pubsub, "publish", publish_and_undo)
    script = request("EVAL", "return 1", len(keys), *keys)
    assert await client.ask("MULTI", "PUBLISH news text", script, "EXEC") == "MISCONF undone"
    assert await subscriber.take() == []


@pytest.mark.parametrize("number", [1, 4])
async def test_a_transaction_that_changes_nothing_publishes_only_after_the_commit(
    servers: JoinedServers, autojump_clock: Clock, number: int
) -> None:
    """The second SADD finds the member that the first one has added but not committed."""
    subscriber, first, second = [servers.connect(one) for one in (1, number, number)]
    await subscriber.ask("SUBSCRIBE news")
    servers.held |= {(1, 2), (1, 3)}
    first.send(f"SADD {A} member")
    await trio.sleep(0.05)
    second.send("MULTI", f"SADD {A} member", "PUBLISH news added", "EXEC")
    await trio.sleep(0.05)
    assert await subscriber.take() == []
    servers.heal()
    assert (await second.replies(4))[-1][0] == 0
    assert await subscriber.replies(1) == [["message", "news", "added"]]
