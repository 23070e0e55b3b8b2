"""Selects sealed memtables to flush together, and those whose flush can be delayed.

If the same keys are overwritten all the time, consecutive memtables contain the same keys, and one
table for each would be merged soon after. Flushing a few of them together takes a third of the
work and produces a third of the level-0 tables. RocksDB has `min_write_buffer_number_to_merge` for
this. Here, only memtables with little remaining data are delayed, so that together they need no
more memory than one full memtable. The price is a longer log: it takes more disk space, and more
has to be replayed at a start.

A *seal* (`Seal`) is a sealed memtable together with its range of the log.
"""

from typing import TYPE_CHECKING, Final

from storage.batch_format import EFFECT_BYTES
from storage.memtable import ENTRY_BYTES, Contents, Memtable

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from storage.store import Seal

#: Once this many memtables are sealed, their flush is not delayed, however small they are.
RESTING_MAX: Final = 3
#: Maximum delay in seconds, since the segment takes disk space and must be replayed at a start.
REST_S_MAX: Final = 60.0
#: A memtable counts as overwritten if its writes exceed its live records by this factor, in number
#: and in bytes.
_OVERWRITES_MIN: Final = 2
#: Smaller memtables are flushed quickly in any case.
_PUTS_MIN: Final = 8192
#: A memtable with a longer record does not count as overwritten. The server would have to encode
#: that record for the flush worker (condensing.py), which would block the event loop.
_RECORD_BYTES_MAX: Final = 1 << 16


NOTHING: Final = Contents(0, 0, 0)


def measured(memtable: Memtable) -> Iterator[Contents]:
    """Measures a memtable in steps. Yields running totals; the last one covers all records."""
    left = NOTHING
    yield left
    for count, content, longest in memtable.lengths():
        left = Contents(
            left.log_bytes + content + EFFECT_BYTES * count,
            max(left.longest, longest),
            left.memory_bytes + content + ENTRY_BYTES * count,
        )
        yield left


def size(seal: Seal) -> int:
    """Returns the size of a seal's effects in the log."""
    return max(0, seal.end_offset - seal.base_offset)


def seems_overwritten(memtable: Memtable) -> bool:
    """Returns whether most effects were overwritten, judging by their number only."""
    if memtable.puts < _PUTS_MIN:
        return False
    return memtable.count() * _OVERWRITES_MIN <= memtable.puts


def is_overwritten(seal: Seal) -> bool:
    """Returns whether most effects of a measured seal were overwritten by later ones."""
    left = seal.contents
    if left is None or not seems_overwritten(seal.memtable):
        return False
    return left.longest <= _RECORD_BYTES_MAX and left.log_bytes * _OVERWRITES_MIN <= size(seal)


def work_bytes(seal: Seal) -> int:
    """Returns the number of bytes that a flush of the seal processes."""
    if seal.contents is not None and is_overwritten(seal):
        return seal.contents.log_bytes
    return size(seal)


def together(seals: Sequence[Seal], segment_bytes: int) -> list[Seal]:
    """Returns the oldest seals whose flush is about as much work as that of one full segment."""
    chosen: list[Seal] = []
    total = 0
    for seal in seals:
        total += work_bytes(seal)
        if chosen and total > segment_bytes:
            break
        chosen.append(seal)
    return chosen


def may_rest(seals: Sequence[Seal], segment_bytes: int, sealed_max: int) -> bool:
    """Returns whether to delay the flush of these seals until there are more.

    Args:
        seals: all seals, measured.
        segment_bytes: size of a segment.
        sealed_max: number of sealed memtables at which writers are stopped.
    """
    if len(seals) >= min(RESTING_MAX, sealed_max) or not all(map(is_overwritten, seals)):
        return False
    return sum(map(work_bytes, seals)) * 2 <= segment_bytes
