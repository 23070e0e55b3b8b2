"""Making the log durable, and repairing after a failed sync."""

import errno

import pytest
import trio
import trio.testing

from storage.blocking import run_inline
from storage.errors import WriteRefusedError
from storage.keeper import Keeper
from storage.options import FsyncPolicy, StorageOptions
from storage.records import WriteBatch, encode_string
from storage.store import Store
from storage.wal.log_state import LogState
from storage.wal.recovery import recover_log
from storage.wal.syncer import Syncer
from tests.harness.crashable_files import CrashableFileSystem
from tests.harness.failing_files import FailWhile


async def make(
    files: CrashableFileSystem, policy: FsyncPolicy = FsyncPolicy.ALWAYS
) -> tuple[Store, Keeper, Syncer]:
    """A writable store with its keeper and syncer."""
    options = StorageOptions("sim", fsync=policy, segment_bytes_override=4096)
    store = Store(options, files)
    store.begin(recover_log(files, LogState()), None)
    keeper = Keeper(store, run_inline)
    await keeper.step()
    return store, keeper, Syncer(store, run_inline, trio.lowlevel.checkpoint, lambda: None)


def put(store: Store, version: int) -> int:
    """Commit one record."""
    batch = WriteBatch()
    batch.put(b"\x01a", encode_string(version, b""))
    return store.commit(batch)


async def test_sync_now_covers_what_was_appended() -> None:
    store, _, syncer = await make(CrashableFileSystem())
    end = put(store, 1)
    await syncer.sync_now()
    await syncer.sync_now()
    assert end == store.log.synced_offset
    assert (syncer.syncs, syncer.failures) == (1, 0)


@pytest.mark.parametrize("policy", [FsyncPolicy.ALWAYS, FsyncPolicy.EVERYSEC])
async def test_an_idle_store_drops_its_copies_of_durable_records(
    policy: FsyncPolicy, autojump_clock: trio.testing.MockClock
) -> None:
    store, _, syncer = await make(CrashableFileSystem(), policy)
    for version in range(1, 301):
        put(store, version)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(syncer.run)
        store.sync_wakeup.ring()
        await trio.sleep(1.5)
        assert store.log.synced_offset == store.log.appended_offset
        assert not store.log._copies
        nursery.cancel_scope.cancel()


async def test_failed_rewrites_do_not_fill_the_disk() -> None:
    files = CrashableFileSystem()
    store, keeper, syncer = await make(files)
    put(store, 1)
    await keeper.step()
    count = len(files.names())
    for _ in range(5):
        files.on_call = FailWhile(errno.EIO, lambda operation, name: operation == "sync")
        with pytest.raises(WriteRefusedError):
            await syncer.sync_now()
        files.on_call = None
        await keeper.step()
    assert len(files.names()) == count
    await syncer.sync_now()
    assert recover_log(files, LogState()).batches == 1


async def test_failed_sync_stops_writes_until_written_again() -> None:
    files = CrashableFileSystem()
    store, keeper, syncer = await make(files)
    put(store, 1)
    fault = FailWhile(errno.EIO, lambda operation, name: operation == "sync")
    files.on_call = fault
    with pytest.raises(WriteRefusedError):
        await syncer.sync_now()
    with pytest.raises(WriteRefusedError):
        put(store, 2)
    assert encode_string(1, b"") == store.get(b"\x01a")
    fault.active = False
    await keeper.step()
    await syncer.sync_now()
    assert store.refusal is None
    end = put(store, 3)
    await syncer.sync_now()
    assert end == store.log.synced_offset
    assert encode_string(3, b"") == store.get(b"\x01a")
