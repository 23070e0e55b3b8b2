import errno

import pytest
import trio

from meridian_resp import REDIS_VERSION, __version__
from meridian_resp.config.choices import AppendFsync
from tests.harness.command_runner import START_MS
from tests.harness.failing_files import FailWhile
from tests.harness.fake_server import ServerRunner
from tests.harness.simulated_server import LiveClient, serving


def test_time_is_that_of_the_tick() -> None:
    runner = ServerRunner()
    runner.pass_ms(7)
    assert runner.run("time") == b"*2\r\n$10\r\n%d\r\n$4\r\n7000\r\n" % (START_MS // 1000)


def test_role_is_a_master_without_replicas() -> None:
    assert ServerRunner().run("role") == b"*3\r\n$6\r\nmaster\r\n:0\r\n*0\r\n"


@pytest.mark.parametrize(
    ("command", "text"),
    [
        ("wait a b", "value is not an integer or out of range"),
        ("wait 0 x", "timeout is not an integer or out of range"),
        ("wait 0 -1", "timeout is negative"),
        ("lolwut version x", "value is not an integer or out of range"),
    ],
)
def test_refusals_have_the_texts_of_redis(command: str, text: str) -> None:
    assert ServerRunner().run(command) == f"-ERR {text}\r\n".encode()


def test_wait_for_no_replica_is_over_at_once() -> None:
    runner = ServerRunner()
    assert runner.run("wait 0 0") == b":0\r\n"
    assert runner.run("wait -1 0") == b":0\r\n"
    runner.fake.is_in_transaction = True
    assert runner.run("wait 5 0") == b":0\r\n"


async def test_a_single_node_has_no_replicas(autojump_clock: trio.abc.Clock) -> None:
    async with serving(appendfsync=AppendFsync.NO) as server:
        client = LiveClient(server.io.connect())
        assert await client.ask("SET a 1", "WAITAOF 1 0 0") == b"+OK\r\n*2\r\n:1\r\n:0\r\n"
        assert server.engine.synced_offset == server.engine.appended_offset
        assert (await client.ask("CONSISTENCY 2 SET a 2")).startswith(b"-NOQUORUM needed 2")
        assert await client.ask("WAIT 1 1500") == b""
        await trio.sleep(1.5)
        assert await client.take() == b":0\r\n"


async def test_waitaof_reports_an_fsync_that_fails(
    autojump_clock: trio.abc.Clock,
) -> None:
    async with serving(appendfsync=AppendFsync.NO) as server:
        client = LiveClient(server.io.connect())
        await client.ask("PING")  # the fsync of the start could cover the write
        assert await client.ask("SET a 1") == b"+OK\r\n"
        server.files.on_call = FailWhile(errno.EIO, lambda operation, _: operation == "sync")
        assert (await client.ask("WAITAOF 1 0 0")).startswith(b"-ERR the write-ahead log")


def test_lolwut_ends_with_the_versions() -> None:
    runner = ServerRunner()
    line = f"Meridian ver. {__version__}, Redis ver. {REDIS_VERSION}\n\r\n".encode()
    assert runner.run("lolwut").endswith(line)
    assert runner.run("lolwut version 5 1 2").endswith(line)
    assert runner.resp3().run("lolwut").startswith(b"=")
