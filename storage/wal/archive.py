"""Archives log segments whose records are in tables, then removes them.

The archive is a directory of gzip-compressed copies, kept for `wal_archive_days`. A copy is
written under a temporary name, synced and renamed. Its name contains the time, as in
`segment_0000000001_20260131T120000Z.wal.gz`.

With replication, the newest segments are kept for replicas that catch up (backlog.py).

If archiving a segment fails, it stays in the data directory and is retried with growing pauses.
When more than `wal_archive_backlog_mb` are waiting, the oldest segment is removed without a copy.
"""

import contextlib
import errno
import logging
import math
import re
import time
import zlib
from datetime import datetime
from typing import TYPE_CHECKING, Final

from storage.filenames import FileKind, parse_name, temporary_name
from storage.options import MEGABYTE
from storage.wakeup import Wakeup
from storage.wal.log_state import log_state

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Mapping

    from storage.blocking import BlockingRunner
    from storage.files import FileSystem
    from storage.options import StorageOptions
    from storage.table_set import TableSet
    from storage.wal.backlog import Backlog

logger = logging.getLogger(__name__)

SUFFIX: Final = ".wal.gz"
#: The name of a copy. The groups are the name of its segment without the extension, and the time.
ARCHIVED_NAME: Final = re.compile(r"(segment_\d{10,})_(\d{8}T\d{6}Z)" + re.escape(SUFFIX))
GZIP_WINDOW_BITS: Final = 31  # zlib's number for "largest window, gzip header"
RETRY_FIRST_S: Final = 1.0
RETRY_MAX_S: Final = 60.0
_TIME_FORMAT: Final = "%Y%m%dT%H%M%SZ"
_DAY_S: Final = 86400
#: The time between two copies counts as at most this part of the retention time.
_PAUSE_SHARE_MAX: Final = 0.25
#: Looking for expired copies takes about a second in an archive with 100,000 of them.
_PRUNE_INTERVAL_S: Final = 60.0
_CHUNK_BYTES: Final = 1 << 20


class FlushedSegments:
    """Archives and removes the segments that recovery would not replay.

    Attributes:
        wakeup: ring it after a flush.
        waiting: number of segments that could not be archived yet.
        failures: number of failed attempts to archive a segment.
        dropped: number of segments removed without a copy, because too many were waiting.
    """

    def __init__(
        self,
        options: StorageOptions,
        tables: TableSet,
        archive: FileSystem | None,
        run_blocking: BlockingRunner,
        unix_ms: Callable[[], int],
        backlog: Backlog,
    ) -> None:
        """Serves one data directory. Without `archive`, segments are only removed."""
        self.wakeup = Wakeup()
        self.waiting = 0
        self.failures = 0
        self.dropped = 0
        self._options = options
        self._tables = tables
        self._files = tables.files
        self._archive = archive
        self._run_blocking = run_blocking
        self._unix_ms = unix_ms
        self._backlog = backlog
        self._pruned_s = -math.inf

    async def run(self) -> None:
        """Runs until cancelled. A segment that was archived but not removed is archived again."""
        pause_s = RETRY_FIRST_S
        while True:
            if await self.step():
                pause_s = RETRY_FIRST_S
                await self.wakeup.wait()
            else:
                await self.wakeup.wait(pause_s)
                pause_s = min(RETRY_MAX_S, 2 * pause_s)

    async def step(self) -> bool:
        """Archives and removes flushed segments, oldest first; returns whether all are gone."""
        names: list[str] = []
        try:
            names = await self._run_blocking(self._names, self._backlog.segment_ends())
            while names:
                if self._archive is not None:
                    await self._run_blocking(self._copy, self._archive, names[0])
                self._forget(names[0])
                await self._run_blocking(self._files.unlink, names[0])
                del names[0]
        except OSError as error:
            self.failures += 1
            logger.warning("%d log segments could not be archived: %s", len(names), error)
            await self._drop(names)
            self.waiting = len(names)
            return False
        if self.waiting:
            logger.warning("log segments can be archived again")
            self.waiting = 0
        return True

    def _names(self, ends: Mapping[int, int]) -> list[str]:
        """Returns the segments that are no longer needed, oldest first (blocking).

        Args:
            ends: the end position of each segment that replicas may read.
        """
        first = log_state(self._tables.state).first_number
        found = []
        for name in self._files.names():
            kind, number = parse_name(name) or (None, 0)
            if kind is FileKind.SEGMENT and number < first:
                found.append((number, name))
        found.sort()
        left, size_min = self._backlog.bytes_max, self._backlog.segment_bytes_min
        while found:
            number, name = found[-1]
            left -= max(size_min, self._trim(name, ends.get(number)))
            if left < 0:
                break
            del found[-1]
        return [name for _, name in found]

    def _trim(self, name: str, end: int | None) -> int:
        """Truncates a segment at `end` if that frees a megabyte or more; returns its size."""
        size = self._files.size(name)
        if end is None or size - end < MEGABYTE:
            return size
        file = self._files.open_append(name)
        try:
            file.truncate(end)
        finally:
            file.close()
        return end

    def _forget(self, name: str) -> None:
        """Makes replicas stop reading from a segment."""
        _, number = parse_name(name) or (None, 0)
        self._backlog.forget_segments(number + 1)

    async def _drop(self, names: list[str]) -> None:
        """Removes the oldest of these segments until the others are within the limit."""
        bytes_max = self._options.wal_archive_backlog_mb * MEGABYTE
        with contextlib.suppress(OSError):  # The next attempt drops them.
            sizes = await self._run_blocking(lambda: [*map(self._files.size, names)])
            total = sum(sizes)
            for size in sizes:
                if total <= bytes_max:
                    break
                total -= size
                self._forget(names[0])
                await self._run_blocking(self._files.unlink, names[0])
                logger.error(
                    "%s was removed without a copy: too many segments were waiting", names.pop(0)
                )
                self.dropped += 1

    def _copy(self, archive: FileSystem, name: str) -> None:
        """Writes the compressed copy of a segment, and removes expired copies (blocking).

        Raises:
            OSError: a file could not be read or written.
        """
        now_s = self._unix_ms() / 1000
        # The temporary name has no time, so the attempt after a crash replaces the file.
        temporary = temporary_name(name)
        try:
            self._compress(name, archive, temporary)
        except OSError:
            # On a full disk, copies fail until these files are removed.
            with contextlib.suppress(OSError):
                archive.unlink(temporary)
            with contextlib.suppress(OSError):
                self._remove_expired(archive, now_s)
            raise
        stamp = time.strftime(_TIME_FORMAT, time.gmtime(now_s))
        archive.rename(temporary, f"{name.removesuffix('.wal')}_{stamp}{SUFFIX}")
        archive.sync_dir()
        if abs(now_s - self._pruned_s) >= _PRUNE_INTERVAL_S:  # the clock may have been set back
            self._pruned_s = now_s
            self._remove_expired(archive, now_s)

    def _compress(self, name: str, archive: FileSystem, target: str) -> None:
        size = self._files.size(name)
        compressor = zlib.compressobj(6, zlib.DEFLATED, GZIP_WINDOW_BITS)
        file = archive.create(target)
        try:
            for start in range(0, size, _CHUNK_BYTES):
                chunk = self._files.read(name, start, _CHUNK_BYTES)
                # The segment is removed next. Checking each record would take the GIL from the
                # reactor for too long, but a second read also shows a temporary error.
                if chunk != self._files.read(name, start, _CHUNK_BYTES):
                    raise OSError(errno.EIO, "two reads returned different bytes", name)
                file.append(compressor.compress(chunk))
            file.append(compressor.flush())
            file.sync()
        finally:
            file.close()

    def _remove_expired(self, archive: FileSystem, now_s: float) -> None:
        for name in _expired(archive.names(), now_s, self._options.wal_archive_days * _DAY_S):
            archive.unlink(name)


def _expired(names: Iterable[str], now_s: float, retention_s: float) -> list[str]:
    """Returns the copies to remove. They precede all others, so the log gets no gap.

    The clock may have jumped, so the age of a copy is the sum of the pauses after it, each within
    limits. A copy with a recent date stays anyway, as two servers may have used the archive.
    """
    copies = []
    for match in filter(None, map(ARCHIVED_NAME.fullmatch, names)):
        with contextlib.suppress(ValueError):  # not a date, so the file is from another program
            written_s = datetime.fromisoformat(match[2]).timestamp()
            copies.append((int(match[1].partition("_")[2]), written_s, match[0]))
    expired: list[str] = []
    age_s, later_s = 0.0, now_s
    for _, written_s, name in sorted(copies, reverse=True):
        age_s += min(max(later_s - written_s, 0), retention_s * _PAUSE_SHARE_MAX)
        later_s = written_s
        if age_s <= retention_s or 0 <= now_s - written_s <= retention_s:
            expired.clear()
        else:
            expired.append(name)
    return expired[::-1]
