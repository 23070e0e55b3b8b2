"""Disk space that is set aside for the journal.

A node needs its journal to start, to vote and to lead. Without it, a full disk would also end the
reads. The file `reserve` has no content. It is halved rather than deleted, because other writers
may take the space that becomes free.
"""

from __future__ import annotations

import errno
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Final, TypeVar

from storage.files import FileSystem

NAME: Final = "reserve"
#: Enough to replace a journal that is about to be compacted.
RESERVE_BYTES: Final = 16 << 20

_Result = TypeVar("_Result")


def with_reserve(files: FileSystem, write: Callable[[], _Result]) -> _Result:
    """Calls `write`, and repeats it with space from the reserve while the disk is full; blocks."""
    while True:
        try:
            result = write()
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT) or not _release(files):
                raise
        else:
            with suppress(OSError):  # the next write tries again
                _refill(files)
            return result


def _size(files: FileSystem) -> int:
    return files.size(NAME) if files.exists(NAME) else 0


def _release(files: FileSystem) -> bool:
    size = _size(files)
    if size:
        with closing(files.open_append(NAME)) as file:
            file.truncate(size // 2)
    return size > 0


def _refill(files: FileSystem) -> None:
    size = _size(files)
    if size < RESERVE_BYTES and files.free_bytes() >= 2 * RESERVE_BYTES:
        with closing(files.open_append(NAME) if size else files.create(NAME)) as file:
            file.preallocate(RESERVE_BYTES)
