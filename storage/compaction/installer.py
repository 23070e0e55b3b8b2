"""Installs finished tables: opens them, writes the manifest, then replaces the old tables.

Edits are installed one at a time. If an append to the manifest fails, it is unknown whether the
edit is durable. So the same edit is retried every second until it succeeds, and later edits wait.

New tables can take the room that their own edit needs. If every attempt has shown that the edit is
not on disk, these tables are removed, and the job fails like one whose tables did not fit.
"""

import contextlib
import logging
from typing import TYPE_CHECKING

import trio

from storage.errors import StorageError
from storage.filenames import table_name
from storage.manifest.log import NoRoomForEdit
from storage.wakeup import Wakeup
from storage.wal.log_state import log_edit, log_state

if TYPE_CHECKING:
    from collections.abc import Callable

    from storage.blocking import BlockingRunner
    from storage.manifest.edit import VersionEdit
    from storage.manifest.log import ManifestState
    from storage.manifest.version_set import Pin
    from storage.store import Store
    from storage.table_set import TableSet

logger = logging.getLogger(__name__)

RETRY_INTERVAL_S = 1.0
LISTING_S_MAX = 1.0
#: Another job may have filled the disk only for a moment, so one failure does not discard tables.
_ATTEMPTS_WITHOUT_ROOM = 3


class Installer:
    """The only writer of the manifest.

    Attributes:
        wakeup: rung when `list_segments_soon` has failed or timed out, so that `run` tries again.
        failures: number of failed appends to the manifest.
        failure: why `install` is repeating its append. No other edit is possible meanwhile.
    """

    def __init__(self, store: Store, tables: TableSet, run_blocking: BlockingRunner) -> None:
        self.wakeup = Wakeup()
        self.failures = 0
        self.failure: str | None = None
        self._store = store
        self._tables = tables
        self._run_blocking = run_blocking
        self._lock = trio.Lock()

    async def run(self) -> None:
        """Lists new log segments in the manifest, until cancelled."""
        is_listed = True
        while True:
            await self.wakeup.wait(None if is_listed else RETRY_INTERVAL_S)
            is_listed = await self.list_segments()

    async def list_segments_soon(self) -> None:
        """Lists new log segments in the manifest. After a failure or timeout, `run` retries.

        Recovery notices a missing segment only if it is listed. So this is called before the first
        records of a segment are acknowledged as durable.
        """
        with trio.move_on_after(LISTING_S_MAX):
            if await self.list_segments():
                return
        self.wakeup.ring()

    async def list_segments(self) -> bool:
        """Lists the segments with durable records in the manifest; returns False on failure."""
        async with self._lock:
            log = self._store.log_state(self._store.seals)
            if log.segments == log_state(self._tables.state).segments:
                return True
            try:
                await self._run_blocking(self._tables.append, log_edit(log))
            except OSError as error:
                self.failures += 1
                logger.error("new log segments could not be listed in the manifest: %s", error)
                return False
            return True

    async def new_numbers(self, count: int = 1) -> int:
        """Returns the first of `count` new file numbers.

        Raises:
            OSError: they could not be reserved.
        """
        async with self._lock:
            if not self._tables.has_reserved(count):
                await self._run_blocking(self._tables.append, self._tables.reservation(count))
            return self._tables.take_numbers(count)

    async def pin(self) -> tuple[Pin, ManifestState]:
        """Pins the current tables; returns the pin and the matching state of the manifest."""
        async with self._lock:
            return self._tables.pin(), self._tables.state

    async def install(
        self, make_edit: Callable[[], VersionEdit], on_installed: Callable[[], None]
    ) -> None:
        """Installs one edit.

        If this is cancelled, the next start finds either the old or the new state, never a
        mixture.

        Args:
            make_edit: called when all earlier edits are installed.
            on_installed: called in the same step in which the new tables become visible.

        Raises:
            OSError, StorageError: a new table cannot be opened, or the manifest has no room for
                it. The layout is unchanged, and the new files were removed.
        """
        async with self._lock:
            edit = make_edit()
            new = [added.table for added in edit.added]
            moved = {removed.number for removed in edit.removed}
            new = [table for table in new if table.number not in moved]
            try:
                opened = await self._run_blocking(self._tables.open_tables, new)
            except StorageError, OSError:
                await self.unlink([table_name(table.number) for table in new])
                raise
            try:
                state = await self._append(edit, may_give_up=bool(new))
            except NoRoomForEdit:
                self._tables.retired += opened.values()
                await self._remove_retired([table_name(table.number) for table in new])
                raise
            names = self._tables.install(state.version, opened)
            on_installed()
            tables = self._tables
            self._store.install_tables(tables.sources(), tables.system_records())
        await self._remove_retired(names)

    async def unpin(self, pin: Pin) -> None:
        """Releases a pin, and removes the tables that only it needed. Cannot be cancelled."""
        pin.release()
        with trio.CancelScope(shield=True):
            await self._remove_retired(self._tables.retire_unused({}))

    async def unlink(self, names: list[str]) -> None:
        """Removes unused files. If that fails, they take up space until the next start."""
        for name in names:
            with contextlib.suppress(OSError):
                await self._run_blocking(self._store.files.unlink, name)

    async def _remove_retired(self, names: list[str]) -> None:
        """Unmaps replaced tables, one megabyte at a time, and then removes their files.

        In the other order, the kernel would free their disk blocks in the server's thread.
        """
        retired, self._tables.retired = self._tables.retired, []
        while retired:
            for _ in retired.pop().release_slices():
                await trio.lowlevel.checkpoint()
        await self.unlink(names)

    async def _append(self, edit: VersionEdit, *, may_give_up: bool) -> ManifestState:
        attempts = 0
        while True:
            try:
                return await self._run_blocking(self._tables.append, edit)
            except OSError as error:
                self.failures, self.failure = self.failures + 1, str(error)
                logger.error("the manifest could not be written: %s", error)
                attempts += 1
                may_give_up = may_give_up and isinstance(error, NoRoomForEdit)
                if may_give_up and attempts == _ATTEMPTS_WITHOUT_ROOM:
                    raise
                await trio.sleep(RETRY_INTERVAL_S)
            finally:
                self.failure = None
