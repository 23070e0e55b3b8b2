"""What a power failure would keep of the files that code writes without a `FileSystem`."""

import os
from pathlib import Path

import pytest


class RecordedSyncs:
    """Records what each file or directory contains when `os.fsync` is called for it."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self._names: dict[int, list[list[str]]] = {}
        self._contents: dict[int, bytes] = {}
        monkeypatch.setattr(os, "fsync", self._fsync)

    def names(self, directory: Path) -> list[list[str]]:
        """Returns the sorted names in a directory at each of its fsyncs."""
        return self._names.get(directory.stat().st_ino, [])

    def content(self, file: Path) -> bytes | None:
        """Returns the bytes of a file at its last fsync, which may have preceded a rename."""
        return self._contents.get(file.stat().st_ino)

    def _fsync(self, descriptor: int) -> None:
        path, inode = Path(f"/proc/self/fd/{descriptor}"), os.fstat(descriptor).st_ino
        if path.is_dir():
            self._names.setdefault(inode, []).append(sorted(os.listdir(path)))
        else:
            self._contents[inode] = path.read_bytes()
