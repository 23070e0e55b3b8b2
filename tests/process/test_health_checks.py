"""Health checks of images, compose files and charts, and a link with the name `redis-server`."""

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.harness.server_process import ServerProcess, free_port

pytestmark = [pytest.mark.process, pytest.mark.redis]

PASSWORD = "a secret"
CHECKS = [
    "redis-cli ping",
    "redis-cli ping | grep PONG",
    'ping="$(redis-cli -h 127.0.0.1 ping)" && [ "$ping" = PONG ]',
    "redis-cli --raw incr ping",
    "timeout -s 9 5 redis-cli -h localhost ping | grep -qx PONG",
    "redis-cli info replication | grep -q ^role:master",
    "redis-cli info | grep -q ^loading:0",
    "redis-cli info persistence | grep -q ^rdb_last_bgsave_status:ok",
    "redis-cli info | grep used_memory_human",
    "redis-cli --no-auth-warning dbsize",
    "exec 3<>/dev/tcp/127.0.0.1/$REDISCLI_PORT && printf 'QUIT\\r\\n' >&3 && grep OK <&3",
]
CHECKS_WITH_PASSWORD = [
    f"redis-cli -a '{PASSWORD}' ping | grep PONG",
    f"redis-cli --no-auth-warning -a '{PASSWORD}' ping | grep PONG",
    f"[ \"$(redis-cli --pass '{PASSWORD}' ping 2>/dev/null)\" = PONG ]",
    f"redis-cli --user default --pass '{PASSWORD}' ping | grep PONG",
    f"REDISCLI_AUTH='{PASSWORD}' redis-cli ping | grep PONG",
    "redis-cli ping | grep NOAUTH",
]


def start(directory: Path, *options: str) -> ServerProcess:
    """Start a server through a link with the name `redis-server`."""
    link = directory / "redis-server"
    link.symlink_to(Path(sys.executable).with_name("meridian"))
    port = free_port()
    process = subprocess.Popen(
        [link, *options, "--port", str(port)],
        cwd=directory,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    )
    return ServerProcess(process, port)


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, ServerProcess]]:
    """A server without and one with a password; killed at the end."""
    started = {
        "": start(tmp_path_factory.mktemp("open"), "--save 60 1", "--maxmemory", "128mb"),
        PASSWORD: start(tmp_path_factory.mktemp("closed"), "--requirepass", PASSWORD),
    }
    try:
        for server in started.values():
            server.wait_ready()
        yield started
    finally:
        for server in started.values():
            server.process.kill()
            server.process.communicate()


@pytest.mark.usefixtures("redis_cli")
@pytest.mark.parametrize(
    ("password", "check"),
    [("", check) for check in CHECKS] + [(PASSWORD, check) for check in CHECKS_WITH_PASSWORD],
)
def test_health_checks_succeed(
    servers: dict[str, ServerProcess], password: str, check: str
) -> None:
    """Each ends with exit code 0, as with redis-server."""
    port = str(servers[password].port)
    done = subprocess.run(
        ["bash", "-c", check.replace("redis-cli ", f"redis-cli -p {port} ")],
        env={**os.environ, "REDISCLI_PORT": port},
        capture_output=True,
        text=True,
        timeout=20,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_name_redis_server_brings_the_defaults_of_redis(
    servers: dict[str, ServerProcess],
) -> None:
    with servers[""].connect() as wire:
        assert wire.ask("SET big " + "x" * (2 << 20)) == b"+OK"
        wire.send("CONFIG GET bind")
        assert [wire.reply() for _ in range(3)] == [b"*2", b"bind", b"* -::*"]
