"""MIGRATE under writes, with real servers."""

import socket
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager

import pytest
import redis

from compat_tests.servers import redis_program
from tests.harness.cluster_processes import ClusterProcess
from tests.harness.server_process import Wire
from tests.tools.ctl.transfers import (
    contents,
    emptied,
    port_of,
)
from tools.connection import encode_request

pytestmark = pytest.mark.skipif(redis_program() is None, reason="redis-server is not installed")


@contextmanager
def migrating(source: redis.Redis, words: str, timeout_ms: int = 20_000) -> Iterator[tuple]:
    """Yields the client of MIGRATE and the target's socket, which has received the key `last`."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        listener.settimeout(20)
        with Wire(("127.0.0.1", port_of(source))) as client:
            port = listener.getsockname()[1]
            request = ["MIGRATE", "127.0.0.1", port, "", 0, timeout_ms, "KEYS", *words.split()]
            client.socket.sendall(encode_request(*request))
            with listener.accept()[0] as target, target.makefile("rb") as requests:
                assert b"SELECT\r\n" in requests
                target.sendall(b"+OK\r\n")
                assert any(line.endswith(b"last\r\n") for line in requests)
                yield client, target


@pytest.mark.parametrize("tag", ["{a}", "{b}", "{c}"])
def test_a_write_during_migrate_is_kept(new: redis.Redis, tag: str) -> None:
    keys = text, items, _, last = [tag + name for name in ("text", "list", "expiry", "last")]
    new.mset(dict.fromkeys([text, keys[2], last], 1))
    new.rpush(items, *range(2000))
    with migrating(new, " ".join(keys)) as (client, target):
        assert (new.incr(text), new.lset(items, 5, "x"), new.expire(keys[2], 99)) == (2, b"OK", 1)
        target.sendall(b"+OK\r\n" * 4)
        assert client.reply().startswith(f"-TRYAGAIN The key '{text}' was copied".encode())
    assert [new.exists(key) for key in keys] == [1, 1, 1, 0]
    assert (new.get(text), new.lindex(items, 5)) == (b"2", b"x")


@pytest.mark.parametrize("answer", [b"", b"+QUEUED\r\n", b"+OK", b"x" * 9000])
def test_migrate_deletes_only_acknowledged_keys(single: redis.Redis, answer: bytes) -> None:
    single.mset({"first": 1, "last": 2})
    with migrating(single, "first last", 5000) as (client, target):
        target.sendall(b"+OK\r\n" + answer)
        assert client.reply() == b"-IOERR error or timeout reading to target instance"
    assert single.keys() == [b"last"]


def test_migrate_deletes_nothing_during_a_pause(single: redis.Redis) -> None:
    single.set("last", 1)
    with migrating(single, "last") as (client, target):
        single.client_pause(20_000, all=False)
        target.sendall(b"+OK\r\n")
        reply = client.reply()
        single.client_unpause()
    assert (reply[:9], single.exists("last")) == (b"-TRYAGAIN", 1)


def test_migrate_logs_in(old: redis.Redis, new: redis.Redis) -> None:
    old.execute_command("ACL SETUSER mover on >word ~* +@all")
    old.config_set("requirepass", "secret")
    new.mset({"a": 1, "b": 2})

    def migrate(key: str, database: int, options: str) -> bytes:
        with Wire(("127.0.0.1", port_of(new))) as wire:
            return wire.ask(
                f"MIGRATE 127.0.0.1 {port_of(old)} {key} {database} 9000 {options}".strip()
            )

    assert b"error: NOAUTH" in migrate("a", 0, "")
    assert b"error: WRONGPASS" in migrate("a", 0, "AUTH wrong")
    assert b"error: ERR DB index" in migrate("a", 99, "AUTH secret")
    assert migrate("a", 0, "AUTH secret") == migrate("b", 0, "AUTH2 mover word") == b"+OK"
    assert (old.mget("a", "b"), new.exists("a", "b")) == ([b"1", b"2"], 0)


def test_migrate_is_refused_where_it_cannot_wait(single: redis.Redis) -> None:
    single.set("key", 1)
    with pytest.raises(redis.ResponseError, match="not allowed in a transaction or script"):
        single.pipeline().migrate("127.0.0.1", 1, "key", 0, 100).execute()
    with pytest.raises(redis.ResponseError, match="not allowed in a transaction or script"):
        single.eval("return redis.call('migrate', '127.0.0.1', 1, 'key', 0, 100)", 0)


def test_cluster_import_of_redis_cli(old: redis.Redis, nodes: list[ClusterProcess]) -> None:
    old.mset({f"key{n}": n for n in range(50)})
    expected = contents(old)
    command = ["redis-cli", "--cluster", "import", f"127.0.0.1:{nodes[0].port}", "--cluster-from"]
    with emptied(nodes[2].port) as new:
        subprocess.run([*command, f"127.0.0.1:{port_of(old)}"], check=True, timeout=60)
        assert (contents(new), old.dbsize()) == (expected, 0)
