"""Resource limits of flushes and compactions: CPU shares and bytes written per second.

The server and its workers share these numbers in memory. The server may change them at any time. A
worker reads them between the slices of a job, without a system call, so a change also applies to
running jobs.
"""

import mmap
import os
import struct
import tempfile

from storage.compaction.job import FlushJob, Job

WHOLE_PERCENT = 100
#: CPU share of a job that builds a partition snapshot. A compaction gets at least this share while
#: a digest or the installation of a snapshot waits for it.
SNAPSHOT_PERCENT = 50
#: Maximum length of a single wait, so that a new rate takes effect soon.
WAIT_S_MAX = 0.2
#: Shorter waits are accumulated until they reach this length.
_WAIT_S_MIN = 0.001

#: Percent for flushes and compactions; bytes per second for compactions and snapshots.
_LAYOUT = struct.Struct("BBQQ")


class Shares:
    """The limits, in private memory until `open` or `attach` is called.

    `set_throughput` limits the bytes per second of compactions and snapshots. Flushes have no such
    limit, because writers wait for them.
    """

    def __init__(self) -> None:
        self._page: bytearray | mmap.mmap = bytearray(_LAYOUT.size)
        #: File descriptor that workers inherit; -1 if not open.
        self.descriptor = -1
        _LAYOUT.pack_into(self._page, 0, WHOLE_PERCENT, WHOLE_PERCENT, 0, 0)

    @classmethod
    def attach(cls, descriptor: int) -> Shares:
        """Returns the limits of the server, for a worker that inherited the descriptor.

        Raises:
            OSError, ValueError: the descriptor is not that of `Shares`.
        """
        shares = cls()
        shares._page = mmap.mmap(descriptor, mmap.PAGESIZE, access=mmap.ACCESS_READ)
        return shares

    def open(self) -> None:
        """Moves the numbers to memory that workers can share. Raises OSError."""
        descriptor = _create_page()
        page = mmap.mmap(descriptor, mmap.PAGESIZE)
        page[: _LAYOUT.size] = self._page[: _LAYOUT.size]
        self._page, self.descriptor = page, descriptor

    def close(self) -> None:
        """Releases the shared memory; the numbers remain available. May be called twice."""
        if isinstance(self._page, mmap.mmap):
            page, self._page = self._page, bytearray(self._page[: _LAYOUT.size])
            page.close()
            os.close(self.descriptor)
            self.descriptor = -1

    def set(self, flush: int, compaction: int) -> None:
        """Sets the CPU shares of flushes and compactions, in percent of a core, 1 to 100."""
        assert 1 <= flush <= WHOLE_PERCENT, flush
        assert 1 <= compaction <= WHOLE_PERCENT, compaction
        self._page[:2] = bytes((flush, compaction))

    def set_throughput(self, bytes_per_second: int, *, is_snapshot: bool = False) -> None:
        """Sets how many bytes per second a compaction or a snapshot may write; 0 is no limit."""
        numbers = list(_LAYOUT.unpack_from(self._page))
        numbers[2 + is_snapshot] = bytes_per_second
        # `pack_into` would clear the page first, and a worker could read a share of 0.
        self._page[: _LAYOUT.size] = _LAYOUT.pack(*numbers)

    def percent(self, job: Job) -> int:
        """Returns the CPU share of a job in percent."""
        if isinstance(job, FlushJob):
            return self._page[0]
        return SNAPSHOT_PERCENT if job.is_snapshot else self._page[1]

    def throughput(self, job: Job) -> int:
        """Returns how many bytes per second a job may write; 0 means no limit."""
        if isinstance(job, FlushJob):
            return 0
        throughput: int = _LAYOUT.unpack_from(self._page)[2 + job.is_snapshot]
        return throughput


class Throttle:
    """Computes the pauses that keep a job within its bytes per second.

    Idle time earns no credit for a later burst.
    """

    def __init__(self, shares: Shares, job: Job, now: float) -> None:
        self._shares = shares
        self._job = job
        self._now = now
        self._ahead = 0.0  # bytes written beyond what the rate allows until `_now`

    def wait_s(self, written: int, now: float) -> float:
        """Records the bytes written and returns the seconds to wait, at most `WAIT_S_MAX`.

        After waiting, call it again with 0 bytes until it returns 0.
        """
        rate = self._shares.throughput(self._job)
        if rate == 0:
            self._ahead = 0.0
            return 0.0
        self._ahead = max(0.0, self._ahead - (now - self._now) * rate) + written
        self._now = now
        wait_s = self._ahead / rate
        return min(WAIT_S_MAX, wait_s) if wait_s >= _WAIT_S_MIN else 0.0


def _create_page() -> int:
    """Returns the descriptor of a file without a name that holds one page of zeros."""
    if hasattr(os, "memfd_create"):
        descriptor = os.memfd_create("meridian-shares")
        os.ftruncate(descriptor, mmap.PAGESIZE)
        return descriptor
    # Python lacks that function if it was built for glibc before 2.27, as in conda. /dev/shm also
    # works when the root file system is full or read-only.
    directory = "/dev/shm" if os.access("/dev/shm", os.W_OK) else None
    with tempfile.TemporaryFile(dir=directory) as file:
        # In a sparse file, a lack of space would cause SIGBUS instead of an error.
        os.posix_fallocate(file.fileno(), 0, mmap.PAGESIZE)
        return os.dup(file.fileno())
