"""Caches and sessions: values expire, counters count, and tags invalidate."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

from compat_tests.raw_client import DEADLINE_S

pytestmark = pytest.mark.filterwarnings("ignore")  # warnings of the applications


def test_flask_session(client: Any, failover: Callable[[], None]) -> None:
    """A visitor is known until the session expires."""
    flask = pytest.importorskip("flask")
    flask_session = pytest.importorskip("flask_session")
    app = flask.Flask("test")
    app.config.update(SESSION_TYPE="redis", SESSION_REDIS=client, SESSION_KEY_PREFIX="session:")
    flask_session.Session(app)

    @app.get("/")
    def count() -> str:
        flask.session["visits"] = flask.session.get("visits", 0) + 1
        return str(flask.session["visits"])

    visitor = app.test_client()
    assert [visitor.get("/").text for _ in range(3)] == ["1", "2", "3"]
    failover()
    assert visitor.get("/").text == "4"
    assert app.test_client().get("/").text == "1"
    for key in client.scan_iter("session:*"):
        assert client.ttl(key) > 3600
        assert client.expire(key, 0)
    assert visitor.get("/").text == "1"


def test_flask_caching(client: Any) -> None:
    flask = pytest.importorskip("flask")
    flask_caching = pytest.importorskip("flask_caching")
    pool = client.connection_pool.connection_kwargs
    options = {"CACHE_REDIS_HOST": pool["host"], "CACHE_REDIS_PORT": pool["port"]}
    cache = flask_caching.Cache(config={"CACHE_TYPE": "RedisCache", **options})
    app = flask.Flask("test")
    cache.init_app(app)
    calls = []
    with app.app_context():

        @cache.memoize(timeout=100)
        def double(number: int) -> int:
            calls.append(number)
            return 2 * number

        assert [double(2), double(2), double(3)] == [4, 4, 6]
        assert calls == [2, 3]
        cache.delete_memoized(double, 2)
        assert [double(2), double(3)] == [4, 6]
        assert calls == [2, 3, 2]
        assert cache.set_many({"a": 1, "b": [2]})
        assert cache.get_many("a", "b", "c") == [1, [2], None]
        assert not cache.add("a", 5)
        assert cache.clear()
        assert cache.get("a") is None


async def _aiocache(host: str, port: int) -> None:
    aiocache = pytest.importorskip("aiocache")
    lock = pytest.importorskip("aiocache.lock")
    options = {"namespace": "test:", "timeout": DEADLINE_S}
    async with aiocache.RedisCache(endpoint=host, port=port, **options) as cache:
        assert await cache.set("a", "1", ttl=100)
        assert await cache.add("b", "2")
        with pytest.raises(ValueError, match="already exists"):
            await cache.add("b", "3")
        assert await cache.multi_get(["a", "b", "c"]) == ["1", "2", None]
        assert await cache.multi_set([("c", "3"), ("d", "4")], ttl=100)
        assert await cache.increment("counter", 5) == 5
        assert await cache.expire("b", 100)
        async with lock.RedLock(cache, "a", lease=100):
            assert await cache.exists("a-lock")
        assert not await cache.exists("a-lock")
        assert await cache.delete("a") == 1
        await cache.clear(namespace="test:")
        assert not await cache.exists("b")


def test_aiocache(client: Any) -> None:
    pool = client.connection_pool.connection_kwargs
    asyncio.run(_aiocache(pool["host"], pool["port"]))


async def _cashews(url: str) -> None:
    cashews = pytest.importorskip("cashews")
    cache = cashews.Cache()
    cache.setup(url, client_side=False, socket_timeout=DEADLINE_S)
    calls = []

    @cache(ttl="1m", key="double:{number}", tags=["numbers"])
    async def double(number: int) -> int:
        calls.append(number)
        return 2 * number

    assert [await double(2), await double(2), await double(3)] == [4, 4, 6]
    assert calls == [2, 3]
    await cache.delete_tags("numbers")
    assert await double(2) == 4
    assert calls == [2, 3, 2]
    async with cache.lock("lock", expire=100):
        assert await cache.is_locked("lock")
    await cache.delete_match("double:*")
    assert await cache.get("double:2") is None
    assert await cache.incr("counter") == 1
    await cache.close()


def test_cashews(url: str) -> None:
    asyncio.run(_cashews(url))
