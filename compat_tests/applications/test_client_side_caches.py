"""Libraries that keep values in the client: they read from memory until another client writes."""

import asyncio
import os
import shutil
import subprocess
from collections.abc import Callable
from typing import Any

import pytest
import redis
from redis.cache import CacheConfig

from compat_tests.applications.test_node import MODULES, PROGRAM
from compat_tests.both import POLL_S, wait_until

pytestmark = pytest.mark.filterwarnings("ignore")  # warnings of the applications

WITHIN_S = 30


def test_redis_py_with_a_redirect(client: Any, url: str) -> None:
    with redis.Redis.from_url(url, protocol=2, single_connection_client=True) as reader:
        listener = reader.pubsub()
        listener.execute_command("CLIENT", "ID")
        reader.client_tracking_on(clientid=listener.parse_response())
        listener.subscribe("__redis__:invalidate")
        assert listener.get_message(timeout=WITHIN_S)["type"] == "subscribe"
        assert reader.get("price") is None
        client.set("price", 1)
        assert listener.get_message(timeout=WITHIN_S)["data"] == [b"price"]
        listener.close()


def test_the_cache_of_redis_py(client: Any, url: str, failover: Callable[[], None]) -> None:
    with redis.Redis.from_url(url, protocol=3, cache_config=CacheConfig()) as reader:
        client.set("{app}price", 1)
        assert reader.get("{app}price") == b"1"
        assert reader.get_cache().size == 1
        failover()
        for price in (b"2", b"3"):
            client.set("{app}price", price)
            wait_until(lambda p=price: reader.get("{app}price") == p, WITHIN_S, "the cache")


async def _cashews(url: str, client: Any) -> None:
    cashews = pytest.importorskip("cashews")
    reader, writer = cashews.Cache(), cashews.Cache()
    for cache in (reader, writer):
        # It ignores pushes of RESP3, and by default any reply that takes more than a second.
        cache.setup(f"{url}?protocol=2", client_side=True, socket_timeout=WITHIN_S)
        await cache.init()

    async def wait_for(price: int | None) -> None:
        async with asyncio.timeout(WITHIN_S):
            while await reader.get("price") != price:  # noqa: ASYNC110 # cashews has no event
                await asyncio.sleep(POLL_S)

    await wait_for(None)
    for price in (1, 2):
        await writer.set("price", price)
        await wait_for(price)
    hits = client.info("stats")["keyspace_hits"]
    assert [await reader.get("price") for _ in range(10)] == [2] * 10
    assert client.info("stats")["keyspace_hits"] <= hits + 1
    client.flushall()
    await wait_for(None)
    for cache in (reader, writer):
        await cache.close()


def test_cashews(url: str, client: Any) -> None:
    asyncio.run(_cashews(url, client))


def test_node_redis(url: str) -> None:
    node = shutil.which("node")
    if node is None or not (MODULES / "redis").is_dir():
        pytest.skip("the packages of compat_tests/node/package.json are not installed")
    program = PROGRAM.with_name("client_side_cache.js")
    environment = {**os.environ, "NODE_PATH": str(MODULES)}
    output = subprocess.check_output([node, program, url], env=environment, timeout=WITHIN_S)
    assert output == b"1 1 hits=1 2 null\n"
