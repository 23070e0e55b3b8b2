"""A disk in memory that can lose power: `FileSystem` with unsynced pages, errors and crashes.

Every file has two versions: `content`, which processes read, and `durable`. Changed pages of 4 KB
are dirty until a sync. Directory entries are durable only after `sync_dir`.

`crash_clone` returns the disk as it is after a power failure. It keeps all unsynced data, none of
it, or a random part with pages torn at 512-byte sectors. `process_clone` returns the disk as it is
after the process was killed: all writes are visible, but unsynced ones are still not durable.

Every call passes through `on_call(number, operation, name)`, which may
* raise `SimulatedCrash`: the process dies. An interrupted write or directory change takes effect
  but is not durable, and an interrupted sync has no effect;
* raise `OSError`: a write leaves half or all of its bytes behind; a failed sync loses the dirty
  pages for durability although readers still see them and later syncs succeed, as Linux does.

A write that exceeds the capacity fills the disk before it fails.
"""

import errno
from collections.abc import Callable
from typing import TYPE_CHECKING

from storage.errors import DirectoryLockedError

if TYPE_CHECKING:
    from collections.abc import Sequence
    from random import Random

PAGE_BYTES = 4096
SECTOR_BYTES = 512
MODES = ("kept", "dropped", "torn")

Hook = Callable[[int, str, str], None]
Change = dict[str, "Inode | None"]


class SimulatedCrash(BaseException):
    """The process died. A BaseException, so that `except Exception` does not catch it."""


class Inode:
    """The visible content and the durable content of one file."""

    def __init__(self) -> None:
        self.content = bytearray()
        self.durable = bytearray()
        self.dirty: set[int] = set()
        self.lost: set[int] = set()

    def write(self, offset: int, data: bytes) -> None:
        if not data:
            return
        end = offset + len(data)
        self.resize(max(end, len(self.content)))
        self.content[offset:end] = data
        pages = range(offset // PAGE_BYTES, (end - 1) // PAGE_BYTES + 1)
        self.dirty.update(pages)
        self.lost.difference_update(pages)

    def resize(self, size: int) -> None:
        """Change the length, zeros are added."""
        old = len(self.content)
        if size < old:
            del self.content[size:]
        else:
            self.content.extend(bytes(size - old))
        if size != old:
            low, high = sorted((size, old))
            changed = range(low // PAGE_BYTES, (high - 1) // PAGE_BYTES + 1)
            self.dirty.update(changed)
            self.lost.difference_update(changed)

    def copy(self) -> Inode:
        """Return the same file, unsynced and lost pages included."""
        twin = Inode()
        twin.content, twin.durable = bytearray(self.content), bytearray(self.durable)
        twin.dirty, twin.lost = set(self.dirty), set(self.lost)
        return twin

    def sync(self) -> None:
        """Make dirty pages durable; pages lost by a failed sync stay lost."""
        size = len(self.content)
        del self.durable[size:]
        self.durable.extend(bytes(size - len(self.durable)))
        for page in self.dirty:
            start = page * PAGE_BYTES
            self.durable[start : start + PAGE_BYTES] = self.page(self.content, page)
        self.dirty.clear()

    def lose(self) -> None:
        """Simulates a failed sync: the kernel marks the pages clean without writing them."""
        self.lost |= self.dirty
        self.dirty.clear()

    @staticmethod
    def page(data: bytearray, number: int) -> bytearray:
        return data[number * PAGE_BYTES : (number + 1) * PAGE_BYTES]

    def after_crash(self, rng: Random, mode: str) -> bytes:
        """Return what is found after a power cut."""
        if mode == "kept":
            return bytes(self.content)
        if mode == "dropped":
            return bytes(self.durable)
        doubtful = sorted(self.dirty | self.lost)
        result = bytearray(self.durable)
        for number in doubtful:
            start = number * PAGE_BYTES
            old = self.page(self.durable, number)
            fresh = self.page(self.content, number)
            chosen = _torn_page(rng, bytes(old), bytes(fresh))
            if len(result) < start:
                result.extend(bytes(start - len(result)))
            result[start : start + PAGE_BYTES] = chosen
        return bytes(result)


def _torn_page(rng: Random, old: bytes, fresh: bytes) -> bytes:
    fate = rng.random()
    if fate < 0.4:
        return fresh
    if fate < 0.7 and len(old) == len(fresh):
        return old
    size = max(len(old), len(fresh))
    old, fresh = old.ljust(size, b"\x00"), fresh.ljust(size, b"\x00")
    sectors = range(0, size, SECTOR_BYTES)
    return b"".join(
        (old if rng.random() < 0.5 else fresh)[start : start + SECTOR_BYTES] for start in sectors
    )


class CrashableFile:
    """An open file of the simulated disk; see `storage.files.File`."""

    def __init__(self, files: CrashableFileSystem, name: str, inode: Inode, position: int) -> None:
        self.name = name
        self.position = position
        self._files = files
        self._inode = inode
        self._is_closed = False

    def append(self, data: bytes) -> None:
        self._write("append", self.position, data)
        self.position += len(data)

    def append_parts(self, parts: Sequence[bytes]) -> None:
        self.append(b"".join(parts))

    def write_at(self, offset: int, data: bytes) -> None:
        self._write("write", offset, data)

    def _write(self, operation: str, offset: int, data: bytes) -> None:
        assert not self._is_closed, self.name
        growth = offset + len(data) - len(self._inode.content)
        try:
            self._files.call(operation, self.name)
        except SimulatedCrash:
            self._inode.write(offset, data)
            raise
        except OSError:
            # A failed write may have stored half of the bytes or all of them.
            kept = len(data) // (1 + self._files.calls % 2)
            self._inode.write(offset, data[: max(0, kept - max(0, growth))])
            raise
        excess = 0 if self._files.capacity is None else growth - self._files.free_bytes()
        self._inode.write(offset, data[: max(0, len(data) - excess)])
        if excess > 0:
            raise OSError(errno.ENOSPC, "No space left on device")

    def read_at(self, offset: int, length: int) -> bytes:
        self._files.call("read", self.name)
        return bytes(self._inode.content[offset : offset + length])

    def preallocate(self, size: int) -> None:
        assert not self._is_closed, self.name
        self._files.call("preallocate", self.name)
        self._files.require_room(size - len(self._inode.content))
        self._inode.resize(max(size, len(self._inode.content)))

    def truncate(self, size: int) -> None:
        self._files.call("truncate", self.name)
        self._inode.resize(size)

    def sync(self) -> None:
        assert not self._is_closed, self.name
        try:
            self._files.call("sync", self.name)
        except OSError:
            self._inode.lose()
            raise
        self._inode.sync()

    def close(self) -> None:
        self._is_closed = True


class CrashableLock:
    def __init__(self, files: CrashableFileSystem) -> None:
        self._files = files

    def release(self) -> None:
        self._files.is_locked = False


class CrashableFileSystem:
    """The simulated disk; see the module's docstring and `storage.files.FileSystem`.

    Attributes:
        calls: number of calls so far.
        on_call: see the module's docstring.
        capacity: bytes that all files together may have; None is no bound.
        trace: operations so far, as (operation, name).
        subdirectories: separate disks, which clones do not include.
    """

    def __init__(self, capacity: int | None = None) -> None:
        self.directory = "simulated"
        self.capacity = capacity
        self.calls = 0
        self.on_call: Hook | None = None
        self.is_locked = False
        self.trace: list[tuple[str, str]] = []
        self.subdirectories: dict[str, CrashableFileSystem] = {}
        self._entries: dict[str, Inode] = {}
        self._durable_entries: dict[str, Inode] = {}
        self._changes: list[Change] = []

    def call(self, operation: str, name: str) -> None:
        """Count a call and let the hook interfere."""
        self.calls += 1
        self.trace.append((operation, name))
        if self.on_call is not None:
            self.on_call(self.calls, operation, name)

    def require_room(self, growth: int) -> None:
        """Raise ENOSPC if the disk cannot grow by so many bytes."""
        if self.capacity is not None and growth > self.free_bytes():
            raise OSError(errno.ENOSPC, "No space left on device")

    def crash_clone(self, rng: Random, mode: str) -> CrashableFileSystem:
        """Return the disk as it is found after a power cut now."""
        assert mode in MODES, mode
        entries = dict(self._durable_entries)
        for change in self._changes:
            if mode == "kept" or (mode == "torn" and rng.random() < 0.5):
                _apply(entries, change)
        clone = CrashableFileSystem(self.capacity)
        for name, inode in sorted(entries.items()):
            found = Inode()
            found.content = bytearray(inode.after_crash(rng, mode))
            found.durable = bytearray(found.content)
            clone._entries[name] = found
        clone._durable_entries = dict(clone._entries)
        return clone

    def process_clone(self) -> CrashableFileSystem:
        """Return the disk as the next process finds it when only this process died."""
        twins: dict[int, Inode] = {}

        def copied(entries: Change) -> Change:
            return {name: inode and twin(inode) for name, inode in entries.items()}

        def twin(inode: Inode) -> Inode:
            if id(inode) not in twins:
                twins[id(inode)] = inode.copy()
            return twins[id(inode)]

        clone = CrashableFileSystem(self.capacity)
        clone._entries = {name: twin(inode) for name, inode in self._entries.items()}
        clone._durable_entries = {
            name: twin(inode) for name, inode in self._durable_entries.items()
        }
        clone._changes = [copied(change) for change in self._changes]
        return clone

    def create(self, name: str) -> CrashableFile:
        inode = Inode()
        self._change("create", name, {name: inode})
        return CrashableFile(self, name, inode, 0)

    def open_append(self, name: str) -> CrashableFile:
        self.call("open", name)
        inode = self._inode(name)
        return CrashableFile(self, name, inode, len(inode.content))

    def map(self, name: str) -> bytes:
        self.call("map", name)
        return bytes(self._inode(name).content)

    def read(self, name: str, offset: int = 0, length: int = -1) -> bytes:
        self.call("read", name)
        content = self._inode(name).content
        return bytes(content[offset : len(content) if length < 0 else offset + length])

    def names(self) -> list[str]:
        self.call("names", "")
        return sorted(self._entries)

    def exists(self, name: str) -> bool:
        return name in self._entries

    def size(self, name: str) -> int:
        return len(self._inode(name).content)

    def rename(self, source: str, target: str) -> None:
        inode = self._inode(source)
        self._change("rename", target, {source: None, target: inode})

    def link(self, name: str, target: CrashableFileSystem) -> None:
        target._change("link", name, {name: self._inode(name)})

    def subdirectory(self, name: str) -> CrashableFileSystem:
        self.call("mkdir", name)
        return self.subdirectories.setdefault(name, CrashableFileSystem())

    def unlink(self, name: str) -> None:
        self._inode(name)
        self._change("unlink", name, {name: None})

    def sync_dir(self) -> None:
        self.call("sync_dir", "")
        self._durable_entries = dict(self._entries)
        self._changes.clear()

    def free_bytes(self) -> int:
        if self.capacity is None:
            return 1 << 60
        inodes = {id(inode): inode for inode in self._entries.values()}
        return self.capacity - sum(len(inode.content) for inode in inodes.values())

    def lock(self, name: str) -> CrashableLock:
        if self.is_locked:
            raise DirectoryLockedError(self.directory)
        self.is_locked = True
        return CrashableLock(self)

    def _inode(self, name: str) -> Inode:
        inode = self._entries.get(name)
        if inode is None:
            raise FileNotFoundError(errno.ENOENT, "No such file or directory", name)
        return inode

    def _change(self, operation: str, name: str, change: Change) -> None:
        try:
            self.call(operation, name)
        except SimulatedCrash:
            self._remember(change)
            raise
        self._remember(change)

    def _remember(self, change: Change) -> None:
        _apply(self._entries, change)
        self._changes.append(change)


def _apply(entries: dict[str, Inode], change: Change) -> None:
    for name, inode in change.items():
        if inode is None:
            entries.pop(name, None)
        else:
            entries[name] = inode
