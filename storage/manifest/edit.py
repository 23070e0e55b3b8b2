"""A version edit is one atomic change of the store's contents.

    edit  := format u8 = 2 | field*
    field := tag varint | blob
    tag   := 1 table added        level varint | table metadata
           | 2 table removed      level varint | file number varint
           | 3 next file number   varint
           | 4 named value        name blob | value
           | 5 compaction pointer level varint | storage key

Within an edit, tables are removed before others are added, so one edit can move a table between
levels. Tables added to level 0 are listed oldest first. An unknown tag is an error, because
ignoring it could lose a table. The log adds the checksums (log.py).

These bytes are on disk; see docs/formats/manifest.md.
"""

import enum
from collections.abc import Mapping

from attrs import Factory, frozen

from storage.codec import decode_blob, decode_varint, encode_blob, encode_varint
from storage.errors import CorruptionError, FormatVersionError
from storage.sstable.metadata import TableMetadata, decode_metadata, encode_metadata

FORMAT = 2


class Tag(enum.IntEnum):
    """Kinds of fields. The numbers are on disk: never change or reuse one."""

    ADDED = 1
    REMOVED = 2
    NEXT_FILE_NUMBER = 3
    VALUE = 4
    POINTER = 5


@frozen
class AddedTable:
    level: int
    table: TableMetadata


@frozen
class RemovedTable:
    """A table to remove from a level. Its file is removed when no reader needs it."""

    level: int
    number: int


@frozen
class CompactionPointer:
    """The key after which the next compaction of a level continues."""

    level: int
    key: bytes


@frozen
class VersionEdit:
    """One atomic change.

    Attributes:
        added: new tables; those of level 0 are ordered oldest first.
        removed: tables to remove.
        next_file_number: all numbers below it may be in use; None leaves it unchanged.
        values: named values of the engine. They replace earlier values of the same name.
        pointers: changed compaction pointers.
    """

    added: tuple[AddedTable, ...] = ()
    removed: tuple[RemovedTable, ...] = ()
    next_file_number: int | None = None
    values: Mapping[str, bytes] = Factory(dict)
    pointers: tuple[CompactionPointer, ...] = ()


def encode_edit(edit: VersionEdit) -> bytes:
    parts = [bytes((FORMAT,))]
    for removed in edit.removed:
        numbers = encode_varint(removed.level) + encode_varint(removed.number)
        parts.append(_field(Tag.REMOVED, numbers))
    for added in edit.added:
        body = encode_varint(added.level) + encode_metadata(added.table)
        parts.append(_field(Tag.ADDED, body))
    if edit.next_file_number is not None:
        parts.append(_field(Tag.NEXT_FILE_NUMBER, encode_varint(edit.next_file_number)))
    for name, value in edit.values.items():
        parts.append(_field(Tag.VALUE, encode_blob(name.encode()) + value))
    for pointer in edit.pointers:
        parts.append(_field(Tag.POINTER, encode_varint(pointer.level) + pointer.key))
    return b"".join(parts)


def decode_edit(data: bytes) -> VersionEdit:
    """Decodes an edit.

    Raises:
        CorruptionError: the bytes are malformed.
        FormatVersionError: the format or a field is unknown to this build.
    """
    if not data:
        raise CorruptionError("", 0, "the edit is empty")
    if data[0] != FORMAT:
        raise FormatVersionError("version edit", data[0], FORMAT)
    reader = _EditReader()
    offset = 1
    while offset < len(data):
        tag, offset = decode_varint(data, offset)
        body, offset = decode_blob(data, offset)
        reader.take(tag, body)
    return reader.edit()


class _EditReader:
    """Collects the fields of one edit."""

    def __init__(self) -> None:
        self._added: list[AddedTable] = []
        self._removed: list[RemovedTable] = []
        self._next_file_number: int | None = None
        self._values: dict[str, bytes] = {}
        self._pointers: list[CompactionPointer] = []

    def take(self, tag: int, body: bytes) -> None:
        """Adds one field."""
        if tag == Tag.ADDED:
            level, offset = decode_varint(body)
            self._added.append(AddedTable(level, decode_metadata(body[offset:])))
        elif tag == Tag.REMOVED:
            level, number = _two_numbers(body)
            self._removed.append(RemovedTable(level, number))
        elif tag == Tag.NEXT_FILE_NUMBER:
            self._next_file_number, _ = decode_varint(body)
        elif tag == Tag.VALUE:
            name, offset = decode_blob(body)
            self._values[_text(name)] = body[offset:]
        elif tag == Tag.POINTER:
            level, offset = decode_varint(body)
            self._pointers.append(CompactionPointer(level, body[offset:]))
        else:
            raise FormatVersionError("version edit field", tag, max(Tag))

    def edit(self) -> VersionEdit:
        return VersionEdit(
            added=tuple(self._added),
            removed=tuple(self._removed),
            next_file_number=self._next_file_number,
            values=self._values,
            pointers=tuple(self._pointers),
        )


def _field(tag: Tag, body: bytes) -> bytes:
    return encode_varint(tag) + encode_blob(body)


def _two_numbers(body: bytes) -> tuple[int, int]:
    first, offset = decode_varint(body)
    second, offset = decode_varint(body, offset)
    if offset != len(body):
        raise CorruptionError("", offset, "unexpected bytes follow the numbers of a field")
    return first, second


def _text(name: bytes) -> str:
    try:
        return name.decode()
    except UnicodeDecodeError as error:
        raise CorruptionError("", None, f"the name of a value is not UTF-8: {name!r}") from error
