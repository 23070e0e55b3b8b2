"""Disk space that is set aside for the journal.

A node needs its journal to start, to vote and to lead. Without it, a full disk would also end the
reads. The file `reserve` has no content. It is halved for a write, and then takes back what the
write has left, because other programs may take any space that is free.
"""

import errno
from collections.abc import Callable
from contextlib import closing, suppress
from typing import Final

from storage.files import FileSystem

NAME: Final = "reserve"
#: Enough to replace a journal that is about to be compacted.
RESERVE_BYTES: Final = 16 << 20
#: Space that the reserve leaves free when it grows back, for the file system's own records.
_SLACK_BYTES: Final = 64 << 10


def with_reserve[Result](files: FileSystem, write: Callable[[], Result]) -> Result:
    """Calls `write`, and repeats it with space from the reserve while the disk is full; blocks."""
    size_before = _size(files)
    while True:
        try:
            result = write()
        except OSError as error:
            if error.errno not in (errno.ENOSPC, errno.EDQUOT) or not _release(files):
                raise
        else:
            with suppress(OSError):  # the next write tries again
                _refill(files, size_before)
            return result


def _size(files: FileSystem) -> int:
    try:
        return files.size(NAME)
    except OSError:  # the journal works without it
        return 0


def _release(files: FileSystem) -> bool:
    size = _size(files)
    if size:
        with closing(files.open_append(NAME)) as file:
            file.truncate(size // 2)
    return size > 0


def _refill(files: FileSystem, size_before: int) -> None:
    size, free = _size(files), files.free_bytes()
    wanted = min(size_before, size + free - _SLACK_BYTES)
    if free >= 2 * RESERVE_BYTES:
        wanted = RESERVE_BYTES
    if size < wanted:
        with closing(files.open_append(NAME) if size else files.create(NAME)) as file:
            file.preallocate(wanted)
