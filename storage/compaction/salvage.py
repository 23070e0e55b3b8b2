"""Writes the readable part of a damaged table to a new table.

The unreadable records may have replaced records in deeper levels. If the unreadable records were
simply dropped, old values and deleted keys would reappear. This can affect any key in the lost
ranges that the Bloom filter of the damaged table does not exclude. The operator decides about
these *doubtful* records: either the new table contains a tombstone for each, or they become
visible again.
"""

from collections.abc import Iterator, Sequence

from storage.filenames import table_name
from storage.files import FileSystem
from storage.keys import KeyRange
from storage.options import TableOptions
from storage.read_view import ReadView
from storage.records import encode_tombstone, is_tombstone
from storage.sstable.builder import TableBuilder
from storage.sstable.metadata import TableMetadata
from storage.sstable.reader import Table, UnreadableTable


def doubtful(table: Table | UnreadableTable, lost: KeyRange, older: ReadView) -> Iterator[bytes]:
    """Yields the keys of older records that lost records may have replaced."""
    for key, record in older.scan(lost.start, lost.end):
        if is_tombstone(record) or table.metadata.predates(key, key):
            continue
        if table.may_contain(key):
            yield key


def salvage(
    files: FileSystem,
    table: Table | UnreadableTable,
    lost: Sequence[KeyRange],
    older: ReadView | None,
    number: int,
    options: TableOptions,
) -> TableMetadata | None:
    """Writes the new table (blocking); returns None if it would be empty.

    Args:
        files: the data directory.
        table: the damaged table.
        lost: its unreadable key ranges, in order.
        older: the deeper levels, whose doubtful records are deleted; None keeps them.
        number: file number of the new table.
        options: format options of the new table.

    Raises:
        CorruptionError: older records in the lost ranges are damaged as well.
        OSError: the table could not be written.
    """
    builder = TableBuilder(
        files.create(table_name(number)),
        options,
        number=number,
        created_ms=table.metadata.created_ms,
    )
    tombstone = encode_tombstone(table.metadata.newest_version)
    try:
        start = b""
        for part in lost:
            for keys, records in table.chunks(start, part.start, keep=False):
                builder.extend(keys, records)
            if older is not None:
                for key in doubtful(table, part, older):
                    builder.add(key, tombstone)
            start = part.end
        for keys, records in table.chunks(start, keep=False):
            builder.extend(keys, records)
        metadata = builder.finish()
        if metadata.entries:
            files.sync_dir()
            return metadata
    except BaseException:
        builder.abandon()
        files.unlink(table_name(number))
        raise
    files.unlink(table_name(number))
    return None
