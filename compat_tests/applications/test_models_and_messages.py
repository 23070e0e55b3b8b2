"""Objects that are stored by key, and messages between web servers."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest
import redis

from compat_tests.both import wait_until
from compat_tests.raw_client import DEADLINE_S

pytestmark = pytest.mark.filterwarnings("ignore")  # warnings of the applications


def test_redis_om(url: str, failover: Callable[[], None]) -> None:
    redis_om = pytest.importorskip("redis_om")

    class Customer(redis_om.HashModel, index=True):
        name: str
        age: int

        class Meta:
            database = redis.Redis.from_url(url, decode_responses=True)

    customer = Customer(name="Ada", age=36).save()
    customer.expire(1000)
    failover()
    assert Customer.get(customer.pk).age == 36
    assert list(Customer.all_pks()) == [customer.pk]
    Customer.delete(customer.pk)
    with pytest.raises(redis_om.NotFoundError):
        Customer.get(customer.pk)


async def _socketio(client: Any, url: str) -> Any:
    socketio = pytest.importorskip("socketio")
    received: asyncio.Queue[Any] = asyncio.Queue()
    server = socketio.AsyncServer(client_manager=socketio.AsyncRedisManager(url))
    server.eio.send_packet = lambda browser, packet: received.put((browser, packet.data))
    server.manager.initialize()
    await server.manager.connect("browser", "/")
    await asyncio.to_thread(
        wait_until, lambda: client.pubsub_numsub("socketio")[0][1], DEADLINE_S, "the subscription"
    )
    socketio.RedisManager(url, write_only=True).emit("hello", "world")
    return await asyncio.wait_for(received.get(), DEADLINE_S)


def test_python_socketio(client: Any, url: str) -> None:
    assert asyncio.run(_socketio(client, url)) == ("browser", '2["hello","world"]')
