"""SAVE and BGSAVE."""

import errno

import trio

from tests.harness.failing_files import FailWhile
from tests.harness.memory_io import START_MS
from tests.harness.simulated_server import LiveClient, serving


async def test_save_brings_everything_into_tables(autojump_clock: object) -> None:
    async with serving() as server:
        client = LiveClient(server.io.connect())
        await client.ask("SET a 1", "SET b 2")
        await trio.sleep(10)
        client.send("SAVE", "GET a")
        await trio.sleep(1)
        assert await client.take() == b"+OK\r\n$1\r\n1\r\n"
        assert server.engine.statistics().memtable_entries == 0
        assert server.node.last_save() == (START_MS // 1000 + 10, True)
        saving = server.node.saving
        assert saving.changes_at_last == server.node.keyspace.state.changes == 2


async def test_a_background_flush(autojump_clock: object) -> None:
    """BGSAVE replies at once. A second one is refused until the first has ended."""
    async with serving() as server:
        client = LiveClient(server.io.connect())
        await client.ask("SET a 1")
        assert server.node.start_background_flush()
        assert server.node.is_saving()
        assert not server.node.start_background_flush()
        await trio.sleep(1)
        assert not server.node.is_saving()
        assert server.engine.statistics().flushes == 1
        assert (await client.ask("BGSAVE")).startswith(b"+Background saving started")


async def test_a_failed_save_is_reported_until_one_succeeds(autojump_clock: object) -> None:
    async with serving() as server:
        client = LiveClient(server.io.connect())
        failing = {"sync"}
        fault = FailWhile(
            errno.EIO, lambda operation, name: len(failing) > 1 or operation in failing
        )
        server.files.on_call = fault
        await client.ask("SET a 1")
        await trio.sleep(2)
        failing.add("everything")
        await trio.sleep(2)
        client.send("SAVE")
        await trio.sleep(1)
        assert (await client.take()).startswith(b"-")
        assert server.node.last_save()[1] is False
        assert server.node.start_background_flush()
        await trio.sleep(1)
        assert not server.node.is_saving()
        fault.active = False
        await trio.sleep(5)
        client.send("SAVE")
        await trio.sleep(3)
        assert await client.take() == b"+OK\r\n"
        assert server.node.last_save()[1] is True
