"""A server that has filled its disk can be brought back by deleting keys."""

import errno
import math
from collections.abc import Callable
from contextlib import AbstractAsyncContextManager
from pathlib import Path
from typing import Any

import pytest
import trio
from trio.abc import Clock

from meridian_resp.config.choices import CompactionStyle
from storage.compaction.compactor import Compactor
from storage.compaction.job import CompactionJob
from storage.disk_space import Shortage
from tests.harness.crashable_files import CrashableFileSystem
from tests.harness.failing_files import FailWhile
from tests.harness.simulated_server import LiveClient, SimulatedServer, request, serving

MEGABYTE = 1 << 20
CAPACITY = 5 * MEGABYTE
#: The proportions of the defaults, with a reserve of 1 MB.
SIZES = {
    "segment_bytes_override": MEGABYTE // 3,
    "table_bytes_override": MEGABYTE // 3,
    "level1_bytes_override": 10 * MEGABYTE // 3,
    "wal_reserve_bytes": MEGABYTE // 48,
}
VALUE = "x" * 8000
OK = b"+OK\r\n"
NO_GROWTH = b"-MISCONF Commands that may add data are refused: the disk is almost full"
NO_DELETION = b"-MISCONF Writes are refused while a compaction frees space"


def small_server(
    files: CrashableFileSystem, **options: Any
) -> AbstractAsyncContextManager[SimulatedServer]:
    return serving(files=files, storage=SIZES, disk_reserve_mb=1, **options)


async def fill(client: LiveClient, command: Callable[[int], str] = "SET {}".format) -> int:
    """Writes until that is refused for good; returns the number of accepted commands."""
    count = refusals = 0
    while refusals < 5:
        reply = await client.ask(f"{command(count)} {VALUE}")
        if reply.startswith(b"-"):
            assert reply.startswith(NO_GROWTH)
            refusals += 1
        else:
            count, refusals = count + 1, 0
        await trio.sleep(0.5 if refusals else 0.02)
    return count


@pytest.mark.parametrize("style", CompactionStyle)
async def test_deleted_keys_make_room(autojump_clock: Clock, style: CompactionStyle) -> None:
    files = CrashableFileSystem(CAPACITY)
    async with small_server(files, compaction_style=style) as server:
        count = await fill(LiveClient(server.io.connect()))
        assert count * len(VALUE) > 0.6 * CAPACITY
        before = server.engine.statistics()
        assert "almost full" in str(before.refusal)
        await trio.sleep(5)
        assert server.engine.statistics().compactions == before.compactions
        files = files.process_clone()
    async with small_server(files, compaction_style=style) as server:
        client = LiveClient(server.io.connect())
        deleted = range(0, count, 4)
        assert await client.ask(*[f"DEL {key}" for key in deleted]) == b":1\r\n" * len(deleted)
        await trio.sleep(5)
        assert await fill(client, "SET new{}".format) > 0.8 * len(deleted)
        for key in range(count):
            assert await client.ask(f"STRLEN {key}") == (b":8000\r\n" if key % 4 else b":0\r\n")
        assert server.engine.statistics().compaction_failures == 0


@pytest.mark.parametrize(
    ("write", "deletion"),
    [("SET {}", "FLUSHALL"), ("SET {}", "FLUSHDB"), ("RPUSH list", "DEL list")],
)
async def test_deletions_without_a_tombstone_for_each_record_make_room(
    autojump_clock: Clock, write: str, deletion: str
) -> None:
    files = CrashableFileSystem(CAPACITY)
    async with small_server(files) as server:
        client = LiveClient(server.io.connect())
        await client.ask("SELECT 1", *[f"SET {key} 1" for key in range(300)], "SELECT 0")
        count = await fill(client, write.format)
        assert not (await client.ask(deletion)).startswith(b"-")
        await trio.sleep(5)
        assert await fill(client, "SET new{}".format) > 0.9 * count


async def write_hash(client: LiveClient, count: int) -> None:
    for field in range(count):
        assert await client.ask(f"HSET hash {field} {VALUE}") == b":1\r\n"
        await trio.sleep(0.02)
    await trio.sleep(5)


@pytest.mark.parametrize("command", ["RENAME hash new", "COPY hash new", "MOVE hash 1"])
@pytest.mark.parametrize(("count", "fits"), [(170, True), (300, False)])
async def test_a_copy_of_a_collection_leaves_the_reserve(
    autojump_clock: Clock, command: str, count: int, fits: bool
) -> None:
    async with small_server(CrashableFileSystem(CAPACITY)) as server:
        client = LiveClient(server.io.connect())
        await write_hash(client, count)
        reply = await client.ask(command)
        if fits:
            assert reply in (OK, b":1\r\n")
        else:
            assert reply.startswith(b"-MISCONF A command needs another 3 MB of disk space")
            assert await client.ask("HLEN hash", "SET a 1") == b":300\r\n" + OK


@pytest.mark.parametrize(
    "commands",
    [
        ["MULTI", "COPY hash new", "DEL hash", "EXEC"],
        ["MULTI", "DEL other", "RENAME hash other", "EXEC"],
        ["MULTI", "RENAME hash new", "EXEC"],
        ["EVAL redis.pcall('copy','hash','new');redis.call('del','hash') 0"],
    ],
)
@pytest.mark.parametrize("count", [170, 300])
async def test_a_transaction_whose_copy_does_not_fit_changes_nothing(
    autojump_clock: Clock, commands: list[str], count: int
) -> None:
    """The smaller hash fits once, but not in the log and in tables at the same time."""
    async with small_server(CrashableFileSystem(CAPACITY)) as server:
        client = LiveClient(server.io.connect())
        await client.ask("SET other 1")
        await write_hash(client, count)
        assert b"was undone" in await client.ask(*commands)
        replies = await client.ask("HLEN hash", "INCR other", "DBSIZE")
        assert replies == b":%d\r\n:2\r\n:2\r\n" % count


@pytest.mark.parametrize("command", ["SET new", "APPEND new", "HSET hash new", "RPUSH new"])
@pytest.mark.parametrize(("size", "fits"), [(MEGABYTE // 2, True), (3 * MEGABYTE // 2, False)])
async def test_one_large_write_cannot_stop_all_writes(
    autojump_clock: Clock, command: str, size: int, fits: bool
) -> None:
    """The larger value fits into the log, but then there is no room to flush it."""
    files = CrashableFileSystem(CAPACITY)
    async with small_server(files, value_size_max_bytes=CAPACITY) as server:
        client = LiveClient(server.io.connect())
        await write_hash(client, 280)
        reply = await client.ask(f"{command} {'x' * size}")
        assert reply.startswith(b"-MISCONF The commands that ran at this moment") is not fits
        await trio.sleep(5)
        assert await client.ask("SAVE", "DEL hash") == OK + b":1\r\n"
        await trio.sleep(5)
        assert await client.ask("SET a 1") == OK


async def test_a_large_write_needs_room_although_little_data_has_no_reserve(
    autojump_clock: Clock,
) -> None:
    async with serving(files=CrashableFileSystem(8 * MEGABYTE), storage=SIZES) as server:
        client = LiveClient(server.io.connect())
        pairs = [part for key in range(10) for part in (key, bytes(MEGABYTE // 2))]
        assert (await client.ask(request("MSET", *pairs))).startswith(b"-MISCONF")
        assert await client.ask("SET short 1") == OK


async def test_overwritten_values_cause_no_shortage(autojump_clock: Clock) -> None:
    """They count for the next flush at first, so that it seems not to fit."""
    async with small_server(CrashableFileSystem(2 * MEGABYTE // 3 + 150_000)) as server:
        client = LiveClient(server.io.connect())
        for _ in range(30):
            assert await client.ask(f"SET key {VALUE}") == OK
            await trio.sleep(0.05)


async def test_overwritten_values_do_not_count_against_a_large_write() -> None:
    value = bytes(300_000)  # more than a quarter of the reserve
    files, storage = CrashableFileSystem(), {"segment_bytes_override": 4 * MEGABYTE}
    async with serving(files=files, storage=storage, disk_reserve_mb=1) as server:
        client = LiveClient(server.io.connect())
        await client.ask(*[request("SET", "key", value)] * 8)
        files.capacity = sum(map(files.size, files.names())) + MEGABYTE
        assert await client.ask(request("SET", "key", value)) == OK


async def test_scripts_and_transactions_may_only_delete(autojump_clock: Clock) -> None:
    async with small_server(CrashableFileSystem(CAPACITY // 3)) as server:
        client = LiveClient(server.io.connect())
        await fill(client)
        assert (await client.ask("EVAL return(redis.call('incr','a')) 0")).startswith(NO_GROWTH)
        assert b"-EXECABORT" in await client.ask("MULTI", "DEL 0", "INCR a", "EXEC")
        assert await client.ask("EVAL return(redis.call('del','0')) 0") == b":1\r\n"
        assert (await client.ask("MULTI", "DEL 1", "EXEC")).endswith(b"*1\r\n:1\r\n")
        await client.ask("CONFIG SET disk-reserve-mb 0")
        await trio.sleep(2)
        assert await client.ask("SET a 1") == OK


async def test_overwrites_on_a_small_disk_are_never_refused(autojump_clock: Clock) -> None:
    async with small_server(CrashableFileSystem(CAPACITY // 2)) as server:
        client = LiveClient(server.io.connect())
        for number in range(600):
            assert await client.ask(f"SET {number % 50} {VALUE}") == OK
            await trio.sleep(0.02)


async def test_the_room_of_the_next_segment_does_not_count_as_free(autojump_clock: Clock) -> None:
    async with small_server(files := CrashableFileSystem(MEGABYTE * 7 // 6)) as server:
        count = await fill(LiveClient(server.io.connect()))
        assert files.free_bytes() > count * len(VALUE)


async def test_little_data_needs_no_reserve(autojump_clock: Clock) -> None:
    async with small_server(files := CrashableFileSystem(CAPACITY)) as server:
        client = LiveClient(server.io.connect())
        await trio.sleep(1)
        files.capacity = CAPACITY - files.free_bytes()
        for number in range(5):
            assert await client.ask(f"SET {number} {VALUE}") == OK
            await trio.sleep(1)


async def test_flushall_makes_room_after_another_program_took_the_reserve(
    autojump_clock: Clock,
) -> None:
    async with small_server(files := CrashableFileSystem(CAPACITY // 2)) as server:
        client = LiveClient(server.io.connect())
        await fill(client)
        files.capacity = CAPACITY // 2 - files.free_bytes() + 4096
        await trio.sleep(2)
        assert await client.ask("FLUSHALL") == OK
        await trio.sleep(5)
        assert await client.ask("SET a 1") == OK


async def test_deletions_leave_the_last_room_to_a_running_compaction(
    autojump_clock: Clock,
) -> None:
    async with small_server(files := CrashableFileSystem(CAPACITY)) as server:
        client = LiveClient(server.io.connect())
        await fill(client)
        files.capacity = CAPACITY - files.free_bytes() + MEGABYTE * 9 // 20
        await client.ask("CONFIG SET compaction-throughput-mb 1", "DEL 0 1 2 3 4 5 6 7 8 9")
        replies = []
        for _ in range(100):
            await trio.sleep(0.2)
            replies.append(await client.ask("DEL 0"))
        assert any(reply.startswith(NO_DELETION) for reply in replies)
        assert replies[-1] == b":0\r\n"


async def test_a_failed_compaction_keeps_the_last_room_for_its_next_attempts(
    autojump_clock: Clock,
) -> None:
    async with small_server(files := CrashableFileSystem()) as server:
        client = LiveClient(server.io.connect())
        await leave_no_room_for_compaction(client, files)
        await client.ask("DEL 0")
        await trio.sleep(1.5)
        assert server.engine.statistics().compaction_failures
        assert (await client.ask("DEL 1")).startswith(NO_DELETION)


async def test_an_idle_server_notices_at_once_that_an_almost_full_disk_has_changed(
    autojump_clock: Clock,
) -> None:
    """A paused removal makes a server idle. When it goes on, it writes megabytes per second."""
    async with small_server(files := CrashableFileSystem(CAPACITY // 2)) as server:
        await fill(LiveClient(server.io.connect()))
        for _ in range(3):
            await trio.sleep(5.3)
            files.capacity = CAPACITY // 2 + MEGABYTE // 2
            await trio.sleep(0.25)
            assert server.node.conditions.shortage is None
            files.capacity = CAPACITY // 2 - MEGABYTE // 8
            await trio.sleep(0.25)
            assert server.node.conditions.shortage is not None


@pytest.mark.parametrize("cause", ["trim", "reader", "expiry"])
async def test_the_server_writes_no_tombstones_while_it_refuses_deletions(
    autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch, cause: str
) -> None:
    """A short element's tombstone is as large as the element, so many would take the reserve."""
    async with small_server(CrashableFileSystem()) as server:
        client, space = LiveClient(server.io.connect()), server.engine.space
        server.node.expiry.is_active = False
        await client.ask("RPUSH list" + " x" * 5000)
        await client.ask("SET key 1 PX 100" if cause == "expiry" else "LTRIM list 0 9")
        monkeypatch.setattr(space, "check", lambda: None)
        await trio.sleep(2)
        space.shortage = Shortage("the disk is almost full", is_acute=True)
        await trio.sleep(2)
        server.node.expiry.is_active = True
        if cause == "reader":
            assert await client.ask("LINDEX list 0") == b""  # it has run its first slice
        offset = server.engine.appended_offset
        await trio.sleep(3)
        assert server.engine.appended_offset == offset
        space.shortage = None
        await trio.sleep(3)
        assert server.engine.appended_offset > offset
        assert await client.take() == (b"$1\r\nx\r\n" if cause == "reader" else b"")


async def test_eviction_waits_while_the_server_refuses_deletions(
    autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with small_server(CrashableFileSystem()) as server:
        client, space = LiveClient(server.io.connect()), server.engine.space
        await client.ask(request("MSET", *[part for key in range(5000) for part in (key, 1)]))
        monkeypatch.setattr(space, "check", lambda: None)
        await trio.sleep(2)
        space.shortage = Shortage("the disk is almost full", is_acute=True)
        await trio.sleep(2)
        assert await client.ask("CONFIG SET maxmemory 50kb maxmemory-policy allkeys-lru") == OK
        await trio.sleep(3)
        assert await client.ask("DBSIZE") == b":5000\r\n"
        space.shortage = None
        await trio.sleep(3)
        assert 0 < int((await client.ask("DBSIZE"))[1:]) < 500


async def test_a_paused_removal_goes_on_although_the_cache_has_changed(
    autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with small_server(CrashableFileSystem(), cache_size_mb=2) as server:
        client, space = LiveClient(server.io.connect()), server.engine.space
        for key in range(500):
            await client.ask(f"SET {key} {VALUE}")
        server.node.expiry.is_active = False
        await client.ask("RPUSH list" + " x" * 9000)
        await client.ask("LTRIM list 0 9")
        monkeypatch.setattr(space, "check", lambda: None)
        await trio.sleep(2)
        space.shortage = Shortage("the disk is almost full", is_acute=True)
        await trio.sleep(2)
        server.node.expiry.is_active, offset = True, server.engine.appended_offset
        for key in range(1500):
            await client.ask(f"GET {key % 500}")
            await trio.sleep(0.005)
        space.shortage = None
        await trio.sleep(10)
        assert server.engine.appended_offset > offset + 9000 * 20


@pytest.mark.parametrize("is_swapped", [False, True])
async def test_a_removal_that_begins_during_the_pause_goes_on_after_it(
    autojump_clock: Clock, is_swapped: bool
) -> None:
    """A replica applies the commands of its primary although it would refuse a client's."""
    async with small_server(CrashableFileSystem(), cache_size_mb=2) as server:
        client, jobs = LiveClient(server.io.connect()), server.node.keyspace.jobs
        for key in range(500):
            await client.ask(f"SET {key} {VALUE}")
        await client.ask("RPUSH list" + " x" * 9000)
        server.node.expiry.is_active = False
        jobs.pause_removals(True)
        await client.ask("LTRIM list 0 9")
        if is_swapped:
            await client.ask("SWAPDB 0 1", "SELECT 1")
        offset = server.engine.appended_offset
        for key in range(1500):
            await client.ask(f"GET {key % 500}")
            await trio.sleep(0.005)
        jobs.pause_removals(False)
        server.node.expiry.is_active = True
        await trio.sleep(10)
        assert server.engine.appended_offset > offset + 9000 * 20


async def test_deletions_leave_the_last_room_to_a_compaction_that_a_backup_delays(
    autojump_clock: Clock,
) -> None:
    async with small_server(files := CrashableFileSystem(CAPACITY)) as server:
        client = LiveClient(server.io.connect())
        await fill(client)
        await trio.sleep(5)
        async with server.engine.backups.pin_all():
            files.capacity = CAPACITY - files.free_bytes() + MEGABYTE * 9 // 20
            await trio.sleep(20)
            reply = await client.ask("DEL 0")
            assert reply.startswith(NO_DELETION) and b"wait for a backup" in reply
        await trio.sleep(20)
        assert await client.ask("DEL 0") == b":1\r\n"


async def test_deletions_are_compacted_during_and_after_a_shortage(autojump_clock: Clock) -> None:
    async with small_server(files := CrashableFileSystem(CAPACITY // 2)) as server:
        client = LiveClient(server.io.connect())
        await fill(client)
        files.capacity = CAPACITY // 2 - files.free_bytes() + MEGABYTE * 17 // 16
        assert (await client.ask("SET a 1")).startswith(NO_GROWTH)
        await client.ask(*[f"DEL {key}" for key in range(20)])
        await trio.sleep(5)
        assert await client.ask("SET a 1") == OK
        free = files.free_bytes()
        await client.ask(*[f"DEL {key}" for key in range(20, 40)])
        await trio.sleep(5)
        assert files.free_bytes() > free + 10 * len(VALUE)


@pytest.mark.parametrize(
    "deletion",
    [
        ["DEL " + " ".join(map(str, range(30)))],
        ["DEL list"],
        ["SELECT 1", "FLUSHDB"],
        ["DEL large", "SAVE"],
    ],
    ids=["keys", "collection", "database", "save"],
)
async def test_rewrites_that_free_nothing_pause_until_more_is_deleted(
    autojump_clock: Clock, deletion: list[str]
) -> None:
    async with small_server(files := CrashableFileSystem()) as server:
        client = LiveClient(server.io.connect())
        for key in range(50):
            await client.ask(f"SET {key} {VALUE}", f"RPUSH list {VALUE}")
            await client.ask(*[f"SET small{key}:{part} 1" for part in range(12)])
        await client.ask(f"SET large {VALUE * 30}", "SELECT 1", f"SET a {VALUE * 30}", "SELECT 0")
        await client.ask("SAVE")
        await trio.sleep(5)
        files.capacity = sum(map(files.size, files.names())) + MEGABYTE * 15 // 16
        for key in range(20):
            if key == 10:
                before = server.engine.statistics().compactions
            assert await client.ask(f"DEL small{key}:0") == b":1\r\n"
            await trio.sleep(1)
        assert server.engine.statistics().compactions <= before + 2
        assert (await client.ask("SET a 1")).startswith(NO_GROWTH)
        await client.ask(*deletion)
        await trio.sleep(5)
        assert await client.ask("SET a 1") == OK


async def test_tombstones_do_not_take_the_reserve_while_rewrites_pause(
    autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """In a large store, a full memtable has less than a 32nd of the records."""
    monkeypatch.setattr("storage.disk_space.WORTH", 0)
    parts = [[f"{part}:{key:0500}" for key in range(20)] for part in range(110)]
    async with small_server(files := CrashableFileSystem()) as server:
        client = LiveClient(server.io.connect())
        for keys in parts:
            assert await client.ask("MSET " + " 1 ".join(keys) + " 1") == OK
        await client.ask("SET a 1", "SAVE")
        await trio.sleep(5)
        files.capacity = sum(map(files.size, files.names())) + MEGABYTE * 15 // 16
        await client.ask("DEL a")
        await trio.sleep(5)
        server.engine._compactor.wasted_bytes = 100 * MEGABYTE
        for keys in parts:
            assert await client.ask(request("DEL", *keys)) == b":20\r\n"
            await trio.sleep(0.05)
        await trio.sleep(5)
        assert await client.ask("SET a 1") == OK


async def test_overwrites_of_one_key_do_not_end_the_pause(autojump_clock: Clock) -> None:
    async with small_server(files := CrashableFileSystem()) as server:
        client = LiveClient(server.io.connect())
        for key in range(150):
            await client.ask(f"SET {key} {VALUE}", f"SET small{key} 1")
        await client.ask("SAVE")
        await trio.sleep(5)
        files.capacity = sum(map(files.size, files.names())) + MEGABYTE * 15 // 16
        await client.ask("DEL small0")
        await trio.sleep(5)
        server.engine._compactor.wasted_bytes = 100 * MEGABYTE
        before = server.engine.statistics().compactions
        for seconds in range(1000, 1025):
            assert await client.ask(f"EXPIRE 0 {seconds}") == b":1\r\n"
            await trio.sleep(1)
        assert server.engine.statistics().compactions == before


async def test_a_large_option_does_not_leave_more_data_without_a_reserve(
    autojump_clock: Clock,
) -> None:
    """This is the default with `table-size-mb 256`."""
    async with serving(files=(files := CrashableFileSystem()), disk_reserve_mb=768) as server:
        client = LiveClient(server.io.connect())
        for key in range(17):
            assert await client.ask(request("SET", key, bytes(MEGABYTE))) == OK
        await client.ask("SAVE")
        await trio.sleep(5)
        files.capacity = sum(map(files.size, files.names())) + 20 * MEGABYTE
        await trio.sleep(5)
        assert (await client.ask("SET a 1")).startswith(NO_GROWTH)


async def test_segments_that_wait_for_the_archive_do_not_count_as_free(
    autojump_clock: Clock, tmp_path: Path
) -> None:
    archive = tmp_path / "archive"
    files = CrashableFileSystem(CAPACITY)
    async with small_server(files, wal_archive_dir=str(archive)) as server:
        archive.rmdir()
        client = LiveClient(server.io.connect())
        await fill(client)
        assert server.engine.statistics().archive_waiting
        assert await client.ask("DEL 0") == b":1\r\n"


@pytest.mark.parametrize("schedule", range(8))  # the name of a test seeds the order of its tasks
@pytest.mark.parametrize("failing", [".sst", "MANIFEST"])
async def test_save_and_bgsave_report_a_flush_that_keeps_failing(
    autojump_clock: Clock, failing: str, schedule: int
) -> None:
    async with small_server(files := CrashableFileSystem()) as server:
        client = LiveClient(server.io.connect())
        await client.ask("SET a 1", "SAVE")
        await trio.sleep(1)
        await client.ask("SET b 1")
        files.on_call = FailWhile(errno.ENOSPC, lambda called, name: failing in name)
        assert await client.ask("BGSAVE") == b"+Background saving started\r\n"
        await trio.sleep(5)
        assert b"rdb_last_bgsave_status:err" in await client.ask("INFO persistence")
        client.send("SAVE")
        await trio.sleep(15)
        refusal = await client.take()
        assert refusal.startswith(b"-ERR") and b"No space left" in refusal
        await trio.sleep(60)
        files.on_call = None
        client.send("SAVE")
        await trio.sleep(15)
        assert await client.take() == OK
        assert b"rdb_last_bgsave_status:ok" in await client.ask("INFO persistence")


async def leave_no_room_for_compaction(client: LiveClient, files: CrashableFileSystem) -> None:
    for key in range(180):
        await client.ask(f"SET {key} {VALUE}")
    await client.ask("SAVE")
    await trio.sleep(5)
    files.capacity = sum(map(files.size, files.names())) + MEGABYTE // 4
    await trio.sleep(1)


async def test_deletions_make_room_while_no_compaction_fits(autojump_clock: Clock) -> None:
    async with small_server(files := CrashableFileSystem()) as server:
        client = LiveClient(server.io.connect())
        await leave_no_room_for_compaction(client, files)
        await client.ask("DEL 0")
        await trio.sleep(5)
        assert server.engine.statistics().compaction_failures
        await client.ask(*[f"DEL {key}" for key in range(180)])
        await trio.sleep(20)
        assert await client.ask("SET a 1") == OK


async def test_deletions_make_room_although_no_merge_of_two_tables_fits(
    autojump_clock: Clock,
) -> None:
    """Deletions may take half of the reserve, which leaves room for one and a half tables."""
    files, storage = CrashableFileSystem(), SIZES | {"level1_bytes_override": MEGABYTE}
    async with serving(files=files, storage=storage, disk_reserve_mb=1) as server:
        client = LiveClient(server.io.connect())
        for key in range(500):
            await client.ask(f"SET {key} {VALUE}")
            await trio.sleep(0.02)
        await client.ask("SAVE")
        await trio.sleep(5)
        files.capacity = sum(map(files.size, files.names())) + MEGABYTE // 2
        assert await client.ask("DEL " + " ".join(map(str, range(0, 500, 2)))) == b":250\r\n"
        await trio.sleep(60)
        assert await client.ask("SET a 1") == OK
        replies = await client.ask(*[f"STRLEN {key}" for key in range(500)])
        assert replies == b":0\r\n:8000\r\n" * 250


def script_compactions(monkeypatch: pytest.MonkeyPatch, failing: list[bool]) -> None:
    """Makes the next compactions fail or end without an effect. The one after them hangs."""

    async def compact(compactor: Compactor, job: CompactionJob) -> None:
        await trio.sleep(0.5 if failing else math.inf)
        if failing.pop(0):
            raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(Compactor, "_compact", compact)


async def test_no_early_flush_takes_the_room_of_a_repeated_compaction(
    autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with small_server(files := CrashableFileSystem()) as server:
        client = LiveClient(server.io.connect())
        await write_hash(client, 100)
        await client.ask("SAVE")
        script_compactions(monkeypatch, [True])
        files.capacity = sum(map(files.size, files.names())) + MEGABYTE * 3 // 4
        await trio.sleep(5)
        names = files.names()
        assert await client.ask("HDEL hash " + " ".join(map(str, range(50)))) == b":50\r\n"
        await trio.sleep(5)
        assert files.names() == names


async def test_each_compaction_has_its_own_attempts(
    autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with small_server(files := CrashableFileSystem()) as server:
        client = LiveClient(server.io.connect())
        await write_hash(client, 100)
        await client.ask("SAVE")
        script_compactions(monkeypatch, [True, True, False, True])
        files.capacity = sum(map(files.size, files.names())) + MEGABYTE // 4
        await trio.sleep(2)
        for _ in range(40):
            assert (await client.ask("DEL missing")).startswith(NO_DELETION)
            await trio.sleep(0.2)
        assert server.engine.statistics().compaction_failures == 3


def test_config_set_warns_of_a_reserve_that_is_too_small(caplog: pytest.LogCaptureFixture) -> None:
    server = SimulatedServer().open()
    client = server.connect()
    for change in ("0", "192", "191 hz wrong"):
        server.ask(client, f"CONFIG SET disk-reserve-mb {change}")
    assert "too small" not in caplog.text
    assert server.ask(client, "CONFIG SET disk-reserve-mb 191", "CONFIG SET hz 20") == OK * 2
    assert caplog.text.count("Set it to at least 192") == 1
