"""The interface to the disk: two small protocols, `FileSystem` and `File`.

All file access of this package goes through them. So tests can run the same code on a simulated
disk that returns errors, and that loses or tears unsynced pages at a crash. `os_files.py` has the
implementation for a real disk.

A `FileSystem` is one flat directory; names contain no slashes. Durability follows POSIX, read
strictly:

* Written bytes are durable when `File.sync()` has returned. Until then, any part of them may be.
* A created, renamed or removed name is durable when `sync_dir()` has returned.
* After a failed `sync()`, the bytes written since the last successful one may be lost, even if a
  later `sync()` succeeds, because the kernel may have dropped the pages. They must be written
  again elsewhere.

All methods block, and most may raise `OSError`. Trio tasks call slow ones in a thread.
"""

import errno
import mmap
from typing import TYPE_CHECKING, Protocol, Self

if TYPE_CHECKING:
    from collections.abc import Sequence

# Supports `len`, slices, struct.unpack_from, crc32c and memoryview. A slice of a memoryview is not
# a copy; `bytes(...)` copies it.
Mapped = bytes | memoryview | mmap.mmap


class File(Protocol):
    """A file open for writing, and for reading back what was written.

    `append` writes at `position` and advances it only when all bytes were written. So the next
    append overwrites the remains of a failed one.
    """

    name: str
    position: int

    def append(self, data: bytes) -> None:
        """Writes all of `data` at `position`, which advances only on success."""

    def append_parts(self, parts: Sequence[bytes]) -> None:
        """Does the same as `append` for several bytes objects, without joining them first."""

    def write_at(self, offset: int, data: bytes) -> None:
        """Writes all of `data` at `offset`. `position` is unchanged."""

    def read_at(self, offset: int, length: int) -> bytes:
        """Returns `length` bytes from `offset` on, fewer only at the end of the file."""

    def preallocate(self, size: int) -> None:
        """Allocates disk space and extends the file with zeros to at least `size` bytes.

        Raises:
            OSError: ENOSPC if the disk is full. The file may be shorter than requested.
        """

    def truncate(self, size: int) -> None:
        """Truncates the file to `size` bytes, or extends it with zeros."""

    def sync(self) -> None:
        """Makes all written bytes and the length of the file durable."""

    def close(self) -> None:
        """Closes the file without syncing. Never raises, and may be called twice."""


class DirectoryLock(Protocol):
    """A lock that ends with `release` or with the process."""

    def release(self) -> None:
        """May be called twice."""


class FileSystem(Protocol):
    """One flat directory of files."""

    directory: str

    def create(self, name: str) -> File:
        """Creates an empty file with position 0. An existing file of that name is truncated."""

    def open_append(self, name: str) -> File:
        """Opens an existing file. `position` is at its end; the caller may lower it."""

    def map(self, name: str) -> Mapped:
        """Returns the whole content of an existing file as a read-only map.

        The map remains valid after the file was removed. An empty file returns `b""`. Unreadable
        pages contain zeros (bus_errors.py), so map only files whose content is verified, and use
        `read` for all others.
        """

    def read(self, name: str, offset: int = 0, length: int = -1) -> bytes:
        """Returns the content of an existing file, or `length` bytes of it from `offset` on.

        Returns fewer bytes only at the end of the file.
        """

    def names(self) -> list[str]:
        """Returns all file names, sorted."""

    def exists(self, name: str) -> bool: ...

    def size(self, name: str) -> int:
        """Returns the length of a file in bytes."""

    def rename(self, source: str, target: str) -> None:
        """Renames a file atomically. An existing file with the new name is replaced."""

    def link(self, name: str, target: Self) -> None:
        """Gives a file the same name in another directory. Not all file systems can."""

    def subdirectory(self, name: str) -> Self:
        """Returns a directory within this one, durably created if it is missing."""

    def unlink(self, name: str) -> None: ...

    def sync_dir(self) -> None:
        """Makes all creations, renames and removals durable."""

    def free_bytes(self) -> int:
        """Returns the free space on the disk."""

    def lock(self, name: str) -> DirectoryLock:
        """Locks the directory for this process.

        Raises:
            DirectoryLockedError: another process has locked it.
        """


def confirm_read(files: FileSystem, name: str, data: bytes) -> None:
    """Raises OSError unless a second read returns `data`. A wrong read looks like a torn write.

    This cannot show wrong bytes in the page cache. Bypassing the cache is not safe: after a failed
    fsync, it may have the only copy.
    """
    if files.read(name) != data:
        reason = "two reads returned different bytes. Check the file system, then start again"
        raise OSError(errno.EIO, reason, name)
