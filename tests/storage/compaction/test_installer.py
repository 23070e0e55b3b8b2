"""Installing edits."""

import errno
from collections.abc import Callable
from typing import Any

import pytest
import trio
import trio.testing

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
from tests.harness.crashable_files import CrashableFileSystem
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
