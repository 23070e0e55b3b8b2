"""Clients and sample data for the tests that copy keys between servers."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import redis

from compat_tests.servers import Server, redis_server
from tools.ctl.__main__ import main

LIBRARY = "#!lua name=lib\nredis.register_function('one', function() return 1 end)"
FUTURE_MS = 4_000_000_000_000


def client_of(port: int, **options: Any) -> redis.Redis:
    # By default, redis-py 8 sends a command again if its reply takes five seconds.
    client = redis.Redis(
        port=port, protocol=2, single_connection_client=True, socket_timeout=60, **options
    )
    client.response_callbacks.clear()
    return client


@contextmanager
def started_redis(directory: Path, *options: str) -> Iterator[Server]:
    server = redis_server(directory, "--repl-diskless-sync-delay", "0", *options)
    server.start()
    try:
        yield server
    finally:
        server.kill()


@contextmanager
def emptied(port: int) -> Iterator[redis.Redis]:
    with client_of(port) as client:
        client.flushall()
        client.function_flush()
        yield client


def port_of(client: redis.Redis) -> int:
    return client.connection_pool.connection_kwargs["port"]


def url_of(client: redis.Redis) -> str:
    return f"redis://127.0.0.1:{port_of(client)}"


def ctl(server: redis.Redis, *arguments: object) -> int:
    return main(["--server", f":{port_of(server)}", *map(str, arguments)])


def databases_of(client: redis.Redis) -> tuple[int, ...]:
    return (0,) if b"cluster_enabled:1" in client.info("cluster") else (0, 5)


def fill(client: redis.Redis, databases: tuple[int, ...] = (0,)) -> None:
    client.function_load(LIBRARY)
    for database in reversed(databases):
        client.select(database)
        client.mset({f"text{n}": "abc" * n for n in range(60)} | {b"\0\xff": -70_000, 12: ""})
        for count in (3, 1500):
            client.rpush(f"list{count}", *range(count))
            client.sadd(f"numbers{count}", *range(count))
            client.sadd(f"set{count}", *[f"m{n}" for n in range(count)])
            client.hset(f"hash{count}", mapping={f"f{n}": n for n in range(count)})
            client.zadd(f"scores{count}", {f"m{n}": n / 4 for n in range(count)})
        for n in range(1, 150):
            client.xadd("stream", {"f": n}, f"{n}-1")
        client.xdel("stream", "7-1")
        client.xgroup_create("stream", "group", "0")
        client.xreadgroup("group", "worker", {"stream": ">"}, 3)
        for n, key in enumerate(("text1", "list3", "hash1500", "stream")):
            client.pexpireat(key, FUTURE_MS + n)


def contents(client: redis.Redis, databases: tuple[int, ...] = (0,)) -> dict[Any, Any]:
    found: dict[Any, Any] = {"libraries": client.function_list(withcode=True)}
    reads = {
        b"string": "GET", b"list": "LRANGE 0 -1", b"set": "SORT_RO ALPHA", b"hash": "HGETALL",
        b"zset": "ZRANGE 0 -1 WITHSCORES", b"stream": "XRANGE - +",
    }  # fmt: skip
    for database in reversed(databases):
        client.select(database)
        for key in client.keys("*"):
            name, *arguments = reads[client.type(key)].split()
            value = client.execute_command(name, key, *arguments)
            if name == "HGETALL":
                value = dict(zip(value[::2], value[1::2], strict=True))
            if key == b"stream":
                value = value, client.xpending(key, "group")
            found[database, key] = value, client.pexpiretime(key)
    return found
