"""Django: its cache, django-redis, cacheops, and channels between consumers."""

import asyncio
import importlib.util
from typing import TYPE_CHECKING, Any

import pytest

from compat_tests.both import wait_until
from compat_tests.raw_client import DEADLINE_S

if TYPE_CHECKING:
    from compat_tests.servers import Server

pytestmark = pytest.mark.filterwarnings("ignore")  # warnings of the applications


@pytest.fixture(scope="session")
def django(meridian_process: Server) -> Any:
    """Django with the server under test as its caches; it can be set up once in a process."""
    module = pytest.importorskip("django")
    conf = pytest.importorskip("django.conf")
    for name in ("cacheops", "django_redis"):  # they can be imported only after the setup
        if importlib.util.find_spec(name) is None:
            pytest.skip(f"{name} is not installed")
    url = f"redis://{meridian_process.address.host}:{meridian_process.address.port}"
    conf.settings.configure(
        CACHES={
            "default": {
                "BACKEND": "django.core.cache.backends.redis.RedisCache",
                "LOCATION": f"{url}/1",
            },
            "django-redis": {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": f"{url}/2"},
        },
        CACHEOPS_REDIS=f"{url}/3",
        CACHEOPS={"sites.*": {"ops": "all", "timeout": 100}},
        DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
        INSTALLED_APPS=["cacheops", "django.contrib.sites"],
        SESSION_ENGINE="django.contrib.sessions.backends.cache",
        SESSION_CACHE_ALIAS="django-redis",
        SECRET_KEY="test",
    )
    module.setup()
    return module


@pytest.mark.parametrize("alias", ["default", "django-redis"])
def test_cache(client: Any, django: Any, alias: str) -> None:
    from django.core.cache import caches

    cache = caches[alias]
    cache.set("a", {"b": 1}, timeout=100)
    assert cache.get("a") == {"b": 1}
    assert not cache.add("a", 2)
    assert cache.add("counter", 1)
    assert cache.incr("counter", 5) == 6
    assert cache.touch("a", 50)
    assert cache.get_many(["a", "c", "counter"]) == {"a": {"b": 1}, "counter": 6}
    cache.set_many({"c": 1, "d": 2}, timeout=100)
    cache.delete_many(["c", "counter"])
    with pytest.raises(ValueError, match="counter"):
        cache.incr("counter")
    cache.clear()
    assert not cache.has_key("d")


def test_django_redis(client: Any, django: Any) -> None:
    """Tests its additions to Django's cache, and a session that expires."""
    from django.contrib.sessions.backends.cache import SessionStore
    from django.core.cache import caches

    cache = caches["django-redis"]
    cache.set("user:1", 1, timeout=100)
    cache.set("user:2", 1, timeout=None)
    assert 90 < cache.ttl("user:1") <= 100
    assert cache.ttl("user:2") is None
    assert (
        sorted(cache.iter_keys("user:*")) == sorted(cache.keys("user:*")) == ["user:1", "user:2"]
    )
    assert cache.persist("user:1")
    assert cache.delete_pattern("user:*") == 2
    with cache.lock("lock", timeout=10):
        assert not cache.lock("lock").acquire(blocking=False)
    session = SessionStore()
    session["user"] = 1
    session.set_expiry(100)
    session.save()
    assert SessionStore(session.session_key)["user"] == 1
    assert cache.expire(session.cache_key, 0)
    assert "user" not in SessionStore(session.session_key)


def test_cacheops(client: Any, django: Any) -> None:
    """A saved row invalidates the cached queries that it could change."""
    from cacheops import cached, invalidate_all
    from django.contrib.sites.models import Site
    from django.core.management import call_command
    from django.db import connection

    call_command("migrate", verbosity=0)

    def names() -> list[str]:
        return [site.name for site in Site.objects.filter(domain="a.example").order_by("name")]

    Site.objects.create(domain="a.example", name="first")
    queries: list[Any] = []
    with connection.execute_wrapper(lambda run, *given: queries.append(given) or run(*given)):
        assert names() == names() == ["first"]
        assert len(queries) == 1
        Site.objects.create(domain="b.example", name="elsewhere")
        queries.clear()
        assert names() == ["first"]
        assert not queries
        site = Site.objects.get(name="first")
        site.name = "changed"
        site.save()
        assert names() == ["changed"]

        calls: list[int] = []
        assert [cached(timeout=100)(calls.append)(1) for _ in range(2)] == [None, None]
        assert calls == [1]
    invalidate_all()


async def _channel_layer(client: Any, name: str, url: str) -> None:
    core = pytest.importorskip(f"channels_redis.{name}")
    layer = core.RedisChannelLayer if name == "core" else core.RedisPubSubChannelLayer
    channels = layer(hosts=[url])
    first, second = await channels.new_channel(), await channels.new_channel()
    for channel in (first, second):
        await channels.group_add("room", channel)
    if name == "pubsub":  # it does not wait for the reply to SUBSCRIBE
        wait_until(lambda: client.pubsub_channels("*room"), DEADLINE_S, "the subscription")
    await channels.group_send("room", {"type": "chat", "text": "hello"})
    for channel in (first, second):
        assert (await channels.receive(channel))["text"] == "hello"
    await channels.group_discard("room", second)
    await channels.group_send("room", {"type": "chat", "text": "again"})
    await channels.send(second, {"type": "chat", "text": "to you"})
    assert (await channels.receive(first))["text"] == "again"
    assert (await channels.receive(second))["text"] == "to you"
    await (channels.close_pools() if name == "core" else channels.flush())


@pytest.mark.parametrize("name", ["core", "pubsub"])
def test_channels_redis(client: Any, url: str, name: str) -> None:
    asyncio.run(_channel_layer(client, name, url))
