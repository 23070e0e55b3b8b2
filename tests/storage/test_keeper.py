"""Keeping a store writable, step by step."""

import contextlib
import errno
from collections.abc import Callable

import pytest
import trio

from storage.blocking import run_inline
from storage.errors import WriteRefusedError
from storage.keeper import Keeper
from storage.options import StorageOptions
from storage.records import WriteBatch, encode_string
from storage.store import Store
from storage.wal.log_state import LogState
from storage.wal.recovery import recover_log
from tests.harness.crashable_files import CrashableFileSystem
from tests.harness.failing_files import FailWhile


def make(files: CrashableFileSystem) -> tuple[Store, Keeper]:
    """A store without any segment, and its keeper."""
    store = Store(StorageOptions("sim", segment_bytes_override=4096), files)
    store.begin(recover_log(files, LogState()), None)
    return store, Keeper(store, run_inline)


async def test_first_step_opens_a_segment_and_reserves_the_next() -> None:
    store, keeper = make(CrashableFileSystem())
    assert store.refusal is not None
    await keeper.step()
    assert store.log.writer is not None and store.log.spare is not None
    assert store.files.names() == ["segment_0000000001.wal", "segment_0000000002.wal"]


async def test_refusal_lasts_as_long_as_its_cause() -> None:
    files = CrashableFileSystem()
    store, keeper = make(files)
    fault = FailWhile(errno.ENOSPC, lambda operation, name: operation == "preallocate")
    files.on_call = fault
    await keeper.step()
    refusal = store.refusal
    assert refusal is not None and "No space left" in refusal
    fault.active = False
    await keeper.step()
    assert store.refusal is None


async def test_repeated_failures_to_allocate_are_logged_once(
    caplog: pytest.LogCaptureFixture,
) -> None:
    """Each append that a full follower refuses wakes the keeper."""
    files = CrashableFileSystem(capacity=4096)
    store, keeper = make(files)
    for outages in (1, 2):
        for _ in range(5):
            await keeper.step()
        assert caplog.text.count("could not be allocated") == outages
        files.capacity = (outages + 1) * 4096
        await keeper.step()
        store.append(b"record")
        store.seal()


async def test_wanted_seals_happen_without_a_commit() -> None:
    store, keeper = make(CrashableFileSystem())
    await keeper.step()
    batch = WriteBatch()
    batch.put(b"\x01a", encode_string(1, bytes(4000)))
    store.commit(batch)
    await keeper.step()
    assert len(store.seals) == 1


@pytest.mark.parametrize("calls", [0, 1])
async def test_a_segment_that_failed_to_start_hides_no_later_record(
    calls: int, autojump_clock: trio.abc.Clock
) -> None:
    """The header may be in the file although its write has failed, depending on `calls`."""
    files = CrashableFileSystem()
    store, keeper = make(files)
    batch = WriteBatch()
    batch.put(b"\x01a", encode_string(1, b"value"))
    async with trio.open_nursery() as nursery:
        nursery.start_soon(keeper.run)
        await trio.sleep(5)
        end = store.commit(batch)
        files.calls, files.on_call = calls, FailWhile(errno.EIO, lambda call, _: call == "write")
        with pytest.raises(WriteRefusedError):
            store.seal_nowait()
        with contextlib.suppress(WriteRefusedError):
            end = store.commit(batch)
        assert recover_log(files.process_clone(), LogState()).end_offset == end
        files.on_call = None
        await trio.sleep(5)
        assert store.commit(batch) > end and store.seal_nowait()
        nursery.cancel_scope.cancel()


async def test_a_probe_does_not_write_to_a_segment_that_a_rewrite_has_closed() -> None:
    async def run_after_a_rewrite[T](function: Callable[..., T], *arguments: object) -> T:
        store.note_sync_error(OSError(errno.EIO, "Input/output error"))
        rewrite = store.prepare_rewrite()
        store.install_rewrite(rewrite, rewrite.run())
        return await run_inline(function, *arguments)

    files = CrashableFileSystem()
    store, keeper = make(files)
    await keeper.step()
    files.on_call = FailWhile(errno.EIO, lambda operation, _: operation == "append")
    with pytest.raises(WriteRefusedError):
        store.append(b"record")
    await Keeper(store, run_after_a_rewrite).step()
    assert store.refusal is None


async def test_long_records_use_the_spare_of_a_full_disk_and_then_cause_a_refusal() -> None:
    files = CrashableFileSystem(capacity=2 * 4096)
    store, keeper = make(files)
    await keeper.step()
    long, short = WriteBatch(), WriteBatch()
    long.put(b"\x01a", encode_string(1, bytes(2500)))
    short.put(b"\x01a", encode_string(2, b""))
    for _ in range(2):
        store.commit(long)
        with pytest.raises(WriteRefusedError):
            store.commit(long)
        await keeper.step()
    assert "no room for the next log segment" in str(store.refusal)
    store.commit(short)  # the store still accepts a record that fits
    files.capacity = None
    await keeper.step()
    assert store.refusal is None
    store.commit(long)


async def test_the_spare_leaves_room_for_a_pending_flush() -> None:
    files = CrashableFileSystem(capacity=3 * 4096 + 1000)
    store, keeper = make(files)
    await keeper.step()
    batch = WriteBatch()
    batch.put(b"\x01a", encode_string(1, bytes(2500)))
    store.commit(batch)
    store.seal()
    await keeper.step()
    assert store.log.spare is None and store.refusal is None
    files.capacity = 4 * 4096
    await keeper.step()
    assert store.log.spare is not None


async def test_the_refusal_begins_without_a_step_of_the_keeper() -> None:
    store, keeper = make(CrashableFileSystem(capacity=4096))
    await keeper.step()
    batch = WriteBatch()
    batch.put(b"\x01a", encode_string(1, bytes(100)))
    while store.refusal is None:
        store.commit(batch)
    assert store.log.room_bytes() > 512
