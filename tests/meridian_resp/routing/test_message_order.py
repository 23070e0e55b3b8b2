"""A subscription takes effect at once, because clients such as redis-py do not wait for it."""

import pytest
import trio
from trio.abc import Clock

from tests.harness.joined_servers import KEYS, JoinedServers


@pytest.mark.parametrize(
    ("queued", "commands"),
    [("news", ["SUBSCRIBE news"]), ("sports", ["UNSUBSCRIBE sports", "SUBSCRIBE news"])],
)
async def test_a_queued_message_does_not_make_a_subscriber_miss_a_later_one(
    servers: JoinedServers, autojump_clock: Clock, queued: str, commands: list[str]
) -> None:
    first, second, subscriber = [servers.connect(1) for _ in range(3)]
    await subscriber.ask("SUBSCRIBE sports")
    servers.latency = lambda: 0.01
    first.send("MULTI", f"INCR {KEYS[1]}", f"PUBLISH {queued} earlier", "EXEC")
    await trio.sleep(0.001)
    subscriber.send(*commands)
    await trio.sleep(0.001)
    second.send("PUBLISH news later")
    await trio.sleep(1)
    assert ["message", "news", "later"] in await subscriber.take()
