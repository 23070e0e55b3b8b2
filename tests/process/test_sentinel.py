"""The real redis-sentinel watches Meridian servers, and redis-py finds the primary through it."""

from contextlib import ExitStack, suppress
from typing import TYPE_CHECKING

import redis
from redis.sentinel import Sentinel

from compat_tests.both import wait_until
from compat_tests.servers import Server, meridian_server, redis_server
from compat_tests.test_replicas import WITHIN_S
from tests.harness.replica_processes import MARKS, Servers, wait_for

if TYPE_CHECKING:
    from pathlib import Path

pytestmark = MARKS

#: Sentinel's own periods, in milliseconds, are too long for a test.
PERIODS = "info-period", 500, "publish-period", 200, "ping-period", 200, "ask-period", 200


def configured(directory: Path, text: str) -> Server:
    server, file = meridian_server(directory), directory / "redis.conf"
    file.write_text(text)
    server.command.insert(server.command.index("--port"), str(file))
    return server


def sentinel(directory: Path, port: str) -> Server:
    server, file = redis_server(directory), directory / "sentinel.conf"
    file.write_text(
        f"port {server.address.port}\nbind 127.0.0.1\ndir {directory}\n"
        f"sentinel monitor main 127.0.0.1 {port} 2\n"
        "sentinel down-after-milliseconds main 2000\nsentinel failover-timeout main 5000\n"
    )
    server.command = [server.command[0], str(file), "--sentinel"]
    return server


def test_writes_continue_after_a_crash_and_the_old_primary_becomes_a_replica(
    tmp_path: Path,
) -> None:
    with ExitStack() as stack:
        servers = Servers(tmp_path, stack)
        old = servers.start(configured, "")
        port = str(old.address.port)
        replicas = [
            servers.start(configured, f"replicaof 127.0.0.1 {port}\nreplica-priority {priority}\n")
            for priority in (10, 20)
        ]
        for replica in replicas:
            wait_for(servers.client(replica), "master_link_status", "up")
        watchers = [servers.start(sentinel, port) for _ in range(3)]
        for watcher in watchers:
            servers.client(watcher).do("SENTINEL", "DEBUG", *PERIODS)
        found = Sentinel([("127.0.0.1", one.address.port) for one in watchers], socket_timeout=9)
        for one in found.sentinels:
            stack.callback(one.close)

        def is_watched() -> bool:
            """They find each other through messages that the servers pass on."""
            return all(
                one.sentinel_master("main")["num-other-sentinels"] == 2
                and [it["master-link-status"] for it in one.sentinel_slaves("main")] == ["ok"] * 2
                for one in found.sentinels
            )

        wait_until(is_watched, WITHIN_S, "the sentinels")
        writer = stack.enter_context(found.master_for("main"))
        assert writer.rpush("log", "before") == 1 and writer.wait(2, 0) == 2
        old.kill()

        def has_written() -> bool:
            with suppress(redis.ConnectionError, redis.TimeoutError, redis.ReadOnlyError):
                return bool(writer.rpush("log", "after"))
            return False

        wait_until(has_written, WITHIN_S, "the failover")
        assert found.discover_master("main") == ("127.0.0.1", replicas[0].address.port)
        old.start()
        expected = servers.client(replicas[0]).value("LRANGE", "log", 0, -1)
        assert expected[:2] == [b"before", b"after"]
        line = f"replicaof 127.0.0.1 {replicas[0].address.port}"
        for server in (old, replicas[1]):
            file = server.directory / "redis.conf"
            wait_until(lambda file=file: line in file.read_text(), WITHIN_S, "CONFIG REWRITE")
            client = servers.client(server)
            wait_for(client, "master_link_status", "up")
            assert client.value("LRANGE", "log", 0, -1) == expected
        assert "replicaof 127" not in (replicas[0].directory / "redis.conf").read_text()
