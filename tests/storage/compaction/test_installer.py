"""Installing edits."""

import errno
from collections.abc import Callable
from functools import partial
from itertools import count
from random import Random
from typing import Any

import pytest
import trio
import trio.testing
from attrs import evolve

from storage.blocking import BlockingRunner, run_inline
from storage.compaction.installer import Installer
from storage.errors import CorruptionError
from storage.filenames import table_name
from storage.manifest.edit import AddedTable, VersionEdit
from storage.options import StorageOptions, TableOptions
from storage.records import encode_string
from storage.sstable.builder import TableBuilder
from storage.store import Store
from storage.table_set import TableSet
from tests.harness.crashable_files import MODES, CrashableFileSystem
from tests.harness.failing_files import FailWhile


def make(
    files: CrashableFileSystem, run_blocking: BlockingRunner = run_inline
) -> tuple[Store, Installer, VersionEdit]:
    """A store, its installer, and an edit that adds one table."""
    tables = TableSet(files, 1 << 20)
    tables.open()
    store = Store(StorageOptions("sim"), files)
    builder = TableBuilder(files.create(table_name(9)), TableOptions(), number=9)
    builder.add(b"\x01a", encode_string(1, b""))
    edit = VersionEdit(added=(AddedTable(0, builder.finish()),))
    files.sync_dir()
    return store, Installer(store, tables, run_blocking), edit


async def test_manifest_errors_are_retried(autojump_clock: trio.testing.MockClock) -> None:
    """While the manifest cannot be written nothing changes; then the edit is installed once."""
    files = CrashableFileSystem()
    store, installer, edit = make(files)
    fault = FailWhile(errno.EIO, lambda operation, name: name.startswith("MANIFEST"))
    files.on_call = fault
    installed: list[bool] = []
    async with trio.open_nursery() as nursery:
        nursery.start_soon(installer.install, lambda: edit, lambda: installed.append(True))
        await trio.sleep(3.5)
        assert installed == [] and store.get(b"\x01a") is None
        assert installer.failures >= 3
        fault.active = False
    assert installed == [True]
    assert encode_string(1, b"") == store.get(b"\x01a")


async def force_rotation(files: CrashableFileSystem, installer: Installer) -> None:
    """Lets an append fail, so that the next one begins a new manifest."""
    files.on_call = FailWhile(errno.EIO, lambda operation, name: operation == "append")
    with pytest.raises(OSError, match="Input/output"):
        await installer.new_numbers(10_000_000)
    files.on_call = None


def assert_recovers(files: CrashableFileSystem, tables: set[int]) -> None:
    """Checks the layout after each kind of crash."""
    for mode in MODES:
        reopened = TableSet(files.crash_clone(Random(0), mode), 1 << 20)
        reopened.open()
        assert reopened.version.numbers() == tables and not reopened.damaged_numbers()


@pytest.mark.parametrize("is_rotated", [False, True])
async def test_tables_that_leave_no_room_for_their_edit_are_removed(
    autojump_clock: trio.testing.MockClock, is_rotated: bool
) -> None:
    """Otherwise the edit would wait forever, and so would every edit that frees space."""
    for free in count(0, 7):
        files = CrashableFileSystem()
        store, installer, edit = make(files)
        if is_rotated:
            await force_rotation(files, installer)
        files.capacity = sum(map(files.size, files.names())) + free
        try:
            with trio.fail_after(10):
                await installer.install(partial(evolve, edit), lambda: None)
        except OSError as error:
            assert error.errno == errno.ENOSPC and not files.exists(table_name(9))
            assert store.get(b"\x01a") is None
            assert_recovers(files, set())
            await installer.install(VersionEdit, lambda: None)
        else:
            assert_recovers(files, {9})
            break
    assert free > 0


@pytest.mark.parametrize("failing", ["sync", "rename"])
async def test_tables_stay_while_their_edit_may_be_durable(
    autojump_clock: trio.testing.MockClock, failing: str
) -> None:
    files = CrashableFileSystem()
    _, installer, edit = make(files)
    if failing == "rename":
        await force_rotation(files, installer)
    files.on_call = FailWhile(errno.ENOSPC, lambda operation, name: operation == failing)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(installer.install, lambda: edit, lambda: None)
        await trio.sleep(0.5)
        assert installer.failure is not None
        files.on_call = FailWhile(errno.ENOSPC, lambda operation, name: operation == "append")
        await trio.sleep(20)
        assert files.exists(table_name(9))
        files.on_call = None
    assert_recovers(files, {9})


async def test_damaged_table_is_not_installed() -> None:
    files = CrashableFileSystem()
    store, installer, edit = make(files)
    files.open_append(table_name(9)).truncate(10)
    with pytest.raises(CorruptionError):
        await installer.install(lambda: edit, lambda: None)
    assert store.get(b"\x01a") is None
    reopened = TableSet(files, 1 << 20)
    reopened.open()
    assert reopened.sources() == []


async def test_a_table_that_cannot_be_opened_is_removed() -> None:
    """Each retry of the job writes another one."""
    files = CrashableFileSystem()
    _, installer, edit = make(files)
    files.on_call = FailWhile(errno.EMFILE, lambda operation, name: operation == "map")
    with pytest.raises(OSError, match="Too many open files"):
        await installer.install(lambda: edit, lambda: None)
    assert not files.exists(table_name(9))


async def test_a_pin_during_an_installation_matches_its_manifest() -> None:
    async def run_and_yield(function: Callable[..., Any], *arguments: object) -> Any:
        result = function(*arguments)
        for _ in range(3):
            await trio.lowlevel.checkpoint()
        return result

    store, installer, edit = make(CrashableFileSystem(), run_and_yield)
    async with trio.open_nursery() as nursery:
        nursery.start_soon(installer.install, lambda: edit, lambda: None)
        while store.get(b"\x01a") is None:
            pin, manifest = await installer.pin()
            assert pin.version == manifest.version
            await trio.lowlevel.checkpoint()
