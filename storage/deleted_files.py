"""Notices files that were deleted from the data directory while the engine has it open.

Writes to a deleted file succeed, so without this check only the next start would miss them.

    a log segment         is replaced, and its memtable is flushed. Nothing is lost
    a table               is reported. It stays readable until the process ends
    the manifest, CURRENT is not replaced, because the operator may have emptied the directory on
                          purpose. Writes are refused until the file is back

After each system call, the thread waits for the GIL. So each round checks only one table.
"""

import errno
import logging
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import trio

from storage.errors import WriteRefusedError
from storage.filenames import CURRENT, manifest_name, segment_name, table_name
from storage.os_files import OsFileSystem, require_directory
from storage.sstable.reader import UnreadableTable

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Collection, Iterable

    from storage.blocking import BlockingRunner
    from storage.store import Store
    from storage.table_set import TableSet

logger = logging.getLogger(__name__)

CHECK_INTERVAL_S: Final = 1.0


class DeletedFiles:
    """Watches the directory of an open engine on a real disk."""

    def __init__(
        self,
        store: Store,
        tables: TableSet,
        run_blocking: BlockingRunner,
        flush_abandoned: Callable[[], Awaitable[None]],
    ) -> None:
        assert isinstance(store.files, OsFileSystem)
        self._files = store.files
        self._store = store
        self._tables = tables
        self._run_blocking = run_blocking
        self._flush_abandoned = flush_abandoned
        self._unchecked_tables: list[int] = []
        self._reported: set[str] = set()

    async def run(self) -> None:
        """Checks once a second, until cancelled."""
        while True:
            await trio.sleep(CHECK_INTERVAL_S)
            unchecked = self._unchecked_tables = self._unchecked_tables or [*self._table_numbers()]
            with suppress(OSError):  # the users of the files report other errors
                await self._check([unchecked.pop()] if unchecked else [])

    async def require_none_missing(self) -> None:
        """Checks all files. Raises OSError if the next start would miss any of them."""
        await self._check(())
        if missing := await self._check(self._table_numbers()):
            raise OSError(errno.ESTALE, _deleted(missing), self._files.directory)

    async def _check(self, numbers: Iterable[int]) -> set[str]:
        """Returns the names of missing files, after it has tried to replace them."""
        manifest = self._manifest_name()
        # The manifest is last, so that no repair begins in a directory that was emptied meanwhile.
        names = [*map(table_name, numbers), *self._segment_names(), CURRENT, manifest]
        missing = await self._run_blocking(self._missing, names)
        if manifest != self._manifest_name():  # the engine has replaced it meanwhile
            missing.discard(manifest)
        lost = missing & {CURRENT, manifest}
        if (refusal := _deleted(lost) if lost else None) != self._files.refusal:
            self._files.refusal = refusal
            self._store.note_file_loss(refusal)
            if refusal is None:
                self._reported -= {CURRENT, manifest}
                logger.warning("%s and the manifest are back", CURRENT)
        self._report(lost, "Writes are refused. Move the files back, or export the keys")
        if lost or not missing:
            return lost
        # The engine itself removes a file only when it no longer needs it.
        tables = missing.intersection(map(table_name, self._table_numbers()))
        self._report(tables, "The next start will lack keys. Move it back, or export the keys")
        if segments := missing.intersection(self._segment_names()):
            self._report(segments, "The data is written again from memory")
            self._store.abandon_segments(segments)
            with suppress(WriteRefusedError):  # the next check tries again
                await self._flush_abandoned()
        return tables | segments

    def _report(self, names: set[str], consequence: str) -> None:
        if not names <= self._reported:
            self._reported |= names
            logger.error(
                "%s. %s. See docs/recovery.md#deleted-files", _deleted(names), consequence
            )

    def _manifest_name(self) -> str:
        return manifest_name(self._tables.manifest.number)

    def _segment_names(self) -> list[str]:
        log = self._store.log
        numbers = [it.number for it in (*self._store.seals, log.writer) if it is not None]
        return [*map(segment_name, numbers), *([log.spare.name] if log.spare else [])]

    def _table_numbers(self) -> frozenset[int]:
        """Leaves out the tables of which this process has no readable copy either."""
        tables = self._tables
        unread = [
            n for n in tables.damaged_numbers() if isinstance(tables.table(n), UnreadableTable)
        ]
        return tables.version.numbers().difference(unread)

    def _missing(self, names: list[str]) -> set[str]:
        """Blocks. Raises OSError if the whole directory was moved or removed."""
        missing = {name for name in names if not self._files.is_in_place(name)}
        require_directory(self._files.directory, self._files.directory_id)
        return missing


def _deleted(names: Collection[str]) -> str:
    others = f" and {len(names) - 1} more" if len(names) > 1 else ""
    return f"another program has deleted or replaced {min(names)}{others}"
