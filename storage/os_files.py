"""The real disk: implements `FileSystem` and `File` with POSIX calls.

Writes are `pwrite` at an explicit position, so a failed write needs no seek. `sync` is
`fdatasync`, which also makes a new file length durable. The directory lock is `flock` on a file
that contains the process id of its owner, and on the directory itself, in case that file is
removed. It ends with the process.

A locked directory may still be moved, removed or replaced. A restart would not find later writes,
and new files could overwrite those of another server. So changes of names fail from then on, and
`sync` fails within a second.
"""

import errno
import fcntl
import logging
import mmap
import os
import sys
import time
from contextlib import ExitStack, contextmanager, suppress
from functools import cache
from glob import glob
from importlib import import_module
from pathlib import Path
from typing import TYPE_CHECKING

from storage.errors import DirectoryLockedError
from storage.filenames import FileKind, parse_name

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from storage.files import Mapped

logger = logging.getLogger(__name__)

_MODE = 0o640
#: Not each `sync` checks the directory: after a system call, its thread must wait for the reactor.
_CHECK_INTERVAL_S = 1.0


class OsFile:
    """A file open for reading and writing. `storage.files.File` documents the methods."""

    __slots__ = ("_descriptor", "_lock", "name", "position")

    def __init__(
        self, name: str, descriptor: int, position: int, lock: OsDirectoryLock | None
    ) -> None:
        self.name = name
        self.position = position
        self._descriptor = descriptor
        self._lock = lock

    def append(self, data: bytes) -> None:
        written = os.pwrite(self._descriptor, data, self.position)
        if written != len(data):
            self.write_at(self.position + written, data[written:])
        self.position += len(data)

    def append_parts(self, parts: Sequence[bytes]) -> None:
        length = sum(map(len, parts))
        written = os.pwritev(self._descriptor, parts, self.position)
        if written != length:
            self.write_at(self.position + written, b"".join(parts)[written:])
        self.position += length

    def write_at(self, offset: int, data: bytes) -> None:
        view = memoryview(data)
        while view:
            written = os.pwrite(self._descriptor, view, offset)
            view = view[written:]
            offset += written

    def read_at(self, offset: int, length: int) -> bytes:
        return os.pread(self._descriptor, length, offset)

    def preallocate(self, size: int) -> None:
        os.posix_fallocate(self._descriptor, 0, size)

    def truncate(self, size: int) -> None:
        os.ftruncate(self._descriptor, size)

    def sync(self) -> None:
        os.fdatasync(self._descriptor)
        if self._lock is not None and time.monotonic() >= self._lock.check_at_s:
            self._lock.require_in_place()

    def close(self) -> None:
        if self._descriptor >= 0:
            descriptor, self._descriptor = self._descriptor, -1
            try:
                os.close(descriptor)
            except OSError as error:
                # The descriptor is released anyway, and only `sync` promises durability.
                logger.warning("closing %s has failed: %s", self.name, error)


@cache
def _catch_bus_errors() -> None:
    """Installs the SIGBUS handler if ctypes works."""
    try:
        import_module("storage.bus_errors")
    except (
        ImportError,
        MemoryError,
        OSError,
    ) as error:  # without ctypes, or ctypes without callbacks
        text = "ctypes does not work, so an unreadable page of a table will end this process: %s"
        logger.warning(text, error)


def request_pages(data: Mapped, start: int, end: int) -> None:
    """Reads just these bytes into the page cache. A page fault would also read nearby pages."""
    if isinstance(data, mmap.mmap):
        first = start - start % mmap.PAGESIZE
        try:
            data.madvise(mmap.MADV_WILLNEED, first, end - first)
        except OSError, ValueError:
            pass  # only a hint: the read that follows reports any damage


def release_pages(data: Mapped, start: int, end: int) -> None:
    """Removes the pages of `[start, end)` from this process's page table, after they were read.

    Unmapping a file of 64 MB in one system call takes 6 ms (2026-11-25). Code that reads a large
    file once therefore calls this from time to time. The bytes remain readable. Only pages that
    are completely within the part are released.
    """
    if isinstance(data, mmap.mmap):
        first = -(-start // mmap.PAGESIZE) * mmap.PAGESIZE
        length = end // mmap.PAGESIZE * mmap.PAGESIZE - first
        if length > 0:
            data.madvise(mmap.MADV_DONTNEED, first, length)


def path_exists(*parts: str) -> bool:
    """Like `os.path.exists`, but raises OSError if that is unknown, as after an I/O error."""
    try:
        os.stat(os.path.join(*parts))
    except FileNotFoundError, NotADirectoryError:
        return False
    return True


def names_in(directory: str) -> list[str]:
    """Lists a directory, which may be missing. Raises OSError if it cannot be read."""
    try:
        return os.listdir(directory)
    except FileNotFoundError, NotADirectoryError:
        return []


def sync_directory(directory: str) -> None:
    """Makes the names in a directory durable. Raises OSError."""
    descriptor = os.open(directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
    try:
        os.fsync(descriptor)
    finally:
        os.close(descriptor)


def make_directory(directory: str) -> None:
    """Durably creates a directory and its parents, unless they exist. Raises OSError."""
    path, changed = os.path.abspath(directory), []
    while not os.path.exists(path):
        path = os.path.dirname(path)
        changed.append(path)
    os.makedirs(directory, mode=0o750, exist_ok=True)
    for parent in changed:
        sync_directory(parent)
    # A process that was killed before these fsyncs leaves an empty directory, and so does mkdir.
    with suppress(OSError):  # the parents may be unreadable
        if not changed and not os.listdir(path):
            path = os.path.realpath(path)
            while not os.path.ismount(path):
                path = os.path.dirname(path)
                sync_directory(path)


def boot_id(directory: str) -> str:
    """Returns an id that changes when the kernel may have lost unsynced writes to a directory.

    It changes with a reboot, and when an ext4, XFS or Btrfs file system is mounted again. Bind
    mounts and new containers do not change it. If the kernel's boot id cannot be read, each call
    returns another id.
    """
    try:
        boot = Path("/proc/sys/kernel/random/boot_id").read_text().strip()
        device = os.stat(directory).st_dev
    except OSError:
        return os.urandom(16).hex()
    # The kernel creates a directory in /sys/fs for each mounted file system, with a new, higher
    # inode number. Btrfs does not name it after a device, so its newest mount stands for all.
    block = os.path.realpath(f"/sys/dev/block/{os.major(device)}:{os.minor(device)}")
    pattern = f"*/{os.path.basename(block)}" if os.major(device) else "btrfs/*-*"
    mount = 0
    for path in glob(f"/sys/fs/{pattern}"):
        with suppress(OSError):  # just unmounted
            mount = max(mount, os.stat(path).st_ino)
    return f"{boot}/{mount}"


def directory_id_of(directory: str | int) -> str:
    """Returns the device and inode of a path or descriptor. Raises OSError."""
    status = os.stat(directory)
    return f"{status.st_dev}:{status.st_ino}"


def require_directory(path: str, directory_id: str) -> None:
    """Raises OSError unless the path leads to the directory with this id."""
    with suppress(FileNotFoundError):
        if directory_id_of(path) == directory_id:
            return
    raise OSError(errno.ESTALE, "the data directory was moved or removed", path)


class OsDirectoryLock:
    """Owns the descriptors of the lock file and of the directory."""

    def __init__(self, path: str, file: int, directory: int) -> None:
        self.check_at_s = 0.0
        self.directory_id = directory_id_of(directory)
        self._path = path
        self._file = file
        self._directory = directory

    def require_in_place(self) -> None:
        """Raises OSError if the lock is held, but its path no longer leads to the directory."""
        if self._directory < 0:
            return
        self.check_at_s = 0.0
        require_directory(self._path, self.directory_id)
        self.check_at_s = time.monotonic() + _CHECK_INTERVAL_S

    def release(self) -> None:
        if self._directory >= 0:
            directory, self._directory = self._directory, -1
            os.close(directory)
            os.close(self._file)


class OsFileSystem:
    """A directory of the operating system, created with its parents if missing.

    `storage.files.FileSystem` documents the methods.

    Attributes:
        refusal: if set, changes of names fail with this text.
    """

    def __init__(self, directory: str, directory_id: str = "") -> None:
        """With a `directory_id`, names change only while the path leads to that directory."""
        self.directory = os.path.abspath(directory)
        self.directory_id = directory_id
        self.refusal: str | None = None
        #: By name, the inodes of the segments and manifests that were opened for writing.
        self._inodes: dict[str, int] = {}
        self._lock: OsDirectoryLock | None = None
        if directory_id:
            require_directory(self.directory, directory_id)
        else:
            make_directory(self.directory)

    def _path(self, name: str) -> str:
        assert "/" not in name, name
        return os.path.join(self.directory, name)

    def _path_to_change(self, name: str) -> str:
        if refusal := self.refusal:
            raise OSError(errno.ESTALE, refusal, self.directory)
        if self._lock is not None:
            self._lock.require_in_place()
        elif self.directory_id:
            require_directory(self.directory, self.directory_id)
        return self._path(name)

    def create(self, name: str) -> OsFile:
        return self._open(name, os.O_CREAT | os.O_TRUNC)

    def open_append(self, name: str) -> OsFile:
        return self._open(name, 0)

    def _open(self, name: str, flags: int) -> OsFile:
        descriptor = os.open(self._path_to_change(name), flags | os.O_RDWR | os.O_CLOEXEC, _MODE)
        try:
            status = os.fstat(descriptor)
        except OSError:
            os.close(descriptor)
            raise
        if (parse_name(name) or (None,))[0] in (FileKind.SEGMENT, FileKind.MANIFEST):
            self._inodes[name] = status.st_ino
        return OsFile(name, descriptor, status.st_size, self._lock)

    def is_in_place(self, name: str) -> bool:
        """Returns whether a file exists. A segment or manifest must also be the one last opened.

        Raises OSError if that is unknown.
        """
        try:
            inode = os.stat(self._path(name)).st_ino
        except FileNotFoundError:
            return False
        return inode == self._inodes.get(name, inode)

    def map(self, name: str) -> Mapped:
        _catch_bus_errors()
        descriptor = os.open(self._path(name), os.O_RDONLY | os.O_CLOEXEC)
        try:
            if os.fstat(descriptor).st_size == 0:
                return b""
            return mmap.mmap(descriptor, 0, access=mmap.ACCESS_READ)
        finally:
            os.close(descriptor)

    def read(self, name: str, offset: int = 0, length: int = -1) -> bytes:
        path = self._path(name)
        with open(path, "rb") as file:
            file.seek(offset)
            try:
                return file.read(length)
            except OSError as error:
                raise OSError(error.errno, error.strerror, path) from error

    def names(self) -> list[str]:
        return sorted(entry.name for entry in os.scandir(self.directory) if entry.is_file())

    def exists(self, name: str) -> bool:
        return path_exists(self._path(name))

    def size(self, name: str) -> int:
        return os.stat(self._path(name)).st_size

    def rename(self, source: str, target: str) -> None:
        os.rename(self._path_to_change(source), self._path(target))

    def link(self, name: str, target: OsFileSystem) -> None:
        os.link(self._path(name), target._path(name))

    def subdirectory(self, name: str) -> OsFileSystem:
        files = OsFileSystem(self._path_to_change(name))
        self.sync_dir()  # a killed process may have created it
        return files

    def unlink(self, name: str) -> None:
        os.unlink(self._path_to_change(name))
        self._inodes.pop(name, None)

    def sync_dir(self) -> None:
        sync_directory(self.directory)

    def free_bytes(self) -> int:
        """Returns the free space for an unprivileged process."""
        status = os.statvfs(self.directory)
        # Some file systems, such as ramfs, report no size at all.
        return status.f_bavail * status.f_frsize if status.f_blocks else sys.maxsize

    def lock(self, name: str) -> OsDirectoryLock:
        """Locks the directory for this process.

        Raises:
            DirectoryLockedError: contains the process id of the owner if it is known.
            OSError: the file cannot be opened, or its file system has no locks.
        """
        _catch_bus_errors()  # at the first map, there may be no descriptor left for the import
        with ExitStack() as on_failure:
            file = os.open(self._path(name), os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, _MODE)
            on_failure.callback(os.close, file)
            directory = os.open(self.directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)
            on_failure.callback(os.close, directory)
            for descriptor in (file, directory):
                try:
                    fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                except BlockingIOError as error:
                    raise DirectoryLockedError(self.directory, _owner(descriptor)) from error
                except OSError as error:
                    if descriptor == file:  # not all file systems can lock a directory
                        raise OSError(error.errno, error.strerror, self._path(name)) from error
            on_failure.pop_all()
        with suppress(OSError):  # the id is only a hint, and a node must start on a full disk
            os.ftruncate(file, 0)
            os.pwrite(file, b"%d\n" % os.getpid(), 0)
        self._lock = OsDirectoryLock(self.directory, file, directory)
        self.directory_id = self._lock.directory_id
        return self._lock

    @contextmanager
    def shared_lock(self, name: str) -> Iterator[None]:
        """Makes `lock` fail, without creating or changing a file. Works on a read-only copy.

        Raises:
            DirectoryLockedError: another process has called `lock`.
            OSError: the directory or an existing lock file cannot be opened.
        """
        with ExitStack() as held:
            descriptors = [os.open(self.directory, os.O_RDONLY | os.O_DIRECTORY | os.O_CLOEXEC)]
            held.callback(os.close, descriptors[0])
            with suppress(FileNotFoundError):
                descriptors.insert(0, held.enter_context(open(self._path(name), "rb")).fileno())
            for descriptor in descriptors:
                try:
                    fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
                except BlockingIOError as error:
                    raise DirectoryLockedError(self.directory, _owner(descriptor)) from error
                except OSError:
                    continue  # no server runs on a file system without locks
            yield


def _owner(locked: int) -> str:
    """Returns the process id in a lock file that has an exclusive lock; otherwise nothing."""
    try:
        fcntl.flock(locked, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        with suppress(OSError):  # a directory
            return os.pread(locked, 32, 0).decode("ascii", "replace").strip()
    return ""  # the id is from an earlier process
