"""Writes condensed copies of sealed segments, so that a flush skips overwritten effects.

A worker that flushes a segment decodes every effect in it. That is wasteful if most keys were
written many times: flushing 550,000 SETs of 100,000 keys took 0.9 s of CPU time, and takes 0.2 s
with a condensed copy (2026-11-29). The sealed memtable contains each key once. Its records are
written to a temporary file, which the worker reads instead of the segment (condensed.py). If few
effects were overwritten, no copy is made. A segment with log entries of replicated partitions is
always condensed, because some of its entries may be uncommitted.

The file is used for one flush attempt and is never synced, since the log still has the data. If
writing it fails, the worker reads the segment, or this process writes the table. Recovery removes
leftover temporary files.
"""

from contextlib import suppress
from itertools import islice
from typing import TYPE_CHECKING, Final

import trio

from storage.compaction.condensed import encode_piece
from storage.compaction.job import SegmentInput
from storage.memtable import Memtable

if TYPE_CHECKING:
    from collections.abc import Iterator

    from storage.blocking import BlockingRunner
    from storage.files import File, FileSystem
    from storage.store import Seal, Store

#: Free disk space to leave besides the copy, in segments.
_SPARE_SEGMENTS: Final = 4
#: Records encoded per step of the event loop: about 0.05 ms.
_PIECE_RECORDS: Final = 128
_PIECE_BYTES: Final = 1 << 16
#: Bytes per write call.
_WRITE_BYTES: Final = 1 << 18


def has_room(store: Store) -> bool:
    """Returns whether a condensed copy leaves enough space for log and tables (blocking)."""
    wanted = store.options.memtable_bytes_max + _SPARE_SEGMENTS * store.options.segment_bytes
    return store.files.free_bytes() >= wanted


async def condense(files: FileSystem, seal: Seal, run_blocking: BlockingRunner) -> SegmentInput:
    """Writes the condensed copy of a seal's segment.

    Removes the file if cancelled or failed.

    Raises:
        OSError: the file could not be written.
    """
    name = SegmentInput(seal.number, is_condensed=True).name
    file = await run_blocking(files.create, name)
    try:
        waiting, size = [], 0
        for piece in _pieces(seal.memtable):
            waiting.append(piece)
            size += len(piece)
            if size >= _WRITE_BYTES:
                await run_blocking(file.append, b"".join(waiting))
                waiting, size = [], 0
            else:
                await trio.lowlevel.checkpoint()
        await run_blocking(file.append, b"".join(waiting))
        file.close()
    except BaseException:
        with trio.CancelScope(shield=True):
            await run_blocking(_give_up, files, file)
        raise
    return SegmentInput(seal.number, file.position, is_condensed=True)


def _give_up(files: FileSystem, file: File) -> None:
    """Closes and removes a file (blocking). Recovery removes it if this fails."""
    file.close()
    with suppress(OSError):
        files.unlink(file.name)


def _pieces(memtable: Memtable) -> Iterator[bytes]:
    """Encodes the records of a sealed memtable in small pieces."""
    for shard in memtable.layers():
        keys, records = iter(shard), iter(shard.values())
        while some := list(islice(keys, _PIECE_RECORDS)):
            theirs = list(islice(records, _PIECE_RECORDS))
            share = max(1, len(some) * _PIECE_BYTES // (sum(map(len, theirs)) + 1))
            for start in range(0, len(some), share):
                yield encode_piece(some[start : start + share], theirs[start : start + share])
