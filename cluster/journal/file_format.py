"""The bytes of the journal; see docs/formats/cluster-journal.md.

The header has a mark with the durable length of the file. An invalid record beyond that length is
a torn write and is dropped. An invalid record within that length is reported as corruption: a node
that loses its vote could vote twice.

The checksum of a record is seeded with that of the header, so the record is invalid in any other
file.
"""

import re
import struct
from collections.abc import Iterable

from attrs import frozen

from cluster.identity import NodeId, id_from_bytes, id_to_bytes
from cluster.journal.records import Record, RecordKind
from storage.codec import checksum
from storage.errors import CorruptionError, FormatVersionError
from storage.wal.durable_mark import MARK_BYTES, decode_mark, encode_mark

MAGIC = b"MERIDJNL"
FORMAT = 3
_HEADER = struct.Struct(">8sIQ16sI")
MARK_AT = _HEADER.size  # 40
HEADER_BYTES = MARK_AT + MARK_BYTES  # 64
_RECORD = struct.Struct(">II")
RECORD_BYTES = _RECORD.size  # 8
ALIGNMENT = 4

_RECORD_TAIL = struct.Struct(">IB")
_PADDING = (b"", b"\x00", b"\x00\x00", b"\x00\x00\x00")
_CHECKED_HEADER_BYTES = MARK_AT - 4
_NAME = re.compile(r"journal_([0-9]{10})\.log")
_TEMPORARY_NAME = re.compile(r"journal_[0-9]{10}\.log\.tmp")


def file_name(number: int) -> str:
    return f"journal_{number:010}.log"


def temporary_name(number: int) -> str:
    return file_name(number) + ".tmp"


def file_number(name: str) -> int | None:
    """Returns None for temporary files and other names."""
    found = _NAME.fullmatch(name)
    return int(found[1]) if found else None


def is_temporary(name: str) -> bool:
    return _TEMPORARY_NAME.fullmatch(name) is not None


@frozen
class FileHeader:
    """`number` is also in the file name. `owner` is the node that wrote the records."""

    number: int
    owner: NodeId

    def encode(self, durable: int) -> bytes:
        """Returns the header, with `durable` bytes in its mark."""
        head = self._encode()
        return head + encode_mark(durable, checksum(head))

    def seed(self) -> int:
        """Returns the initial value for the checksums of the mark and the records."""
        return checksum(self._encode())

    def _encode(self) -> bytes:
        head = _HEADER.pack(MAGIC, FORMAT, self.number, id_to_bytes(self.owner), 0)
        head = head[:_CHECKED_HEADER_BYTES]
        return head + checksum(head).to_bytes(4, "big")


@frozen
class FileContent:
    """`end` is the offset after the last valid record; `torn_bytes` follow it."""

    header: FileHeader
    records: tuple[Record, ...]
    end: int
    torn_bytes: int


def decode_header(data: bytes, name: str) -> tuple[FileHeader, int]:
    """Returns header and durable length. Raises CorruptionError or FormatVersionError."""
    head = data[:HEADER_BYTES]
    if len(head) < HEADER_BYTES or head[:8] != MAGIC:
        raise CorruptionError(name, 0, "no header of a journal")
    _, version, number, owner, crc = _HEADER.unpack_from(head)
    if crc != checksum(head[:_CHECKED_HEADER_BYTES]):
        raise CorruptionError(name, 0, "the header's checksum does not match")
    if version != FORMAT:
        raise FormatVersionError(name, version, FORMAT)
    durable = decode_mark(head[MARK_AT:], checksum(head[:MARK_AT]))
    if durable is None:
        raise CorruptionError(name, MARK_AT, "the mark of the durable length is damaged")
    return FileHeader(number, NodeId(id_from_bytes(owner))), durable


def encode_records(records: Iterable[Record], seed: int) -> bytes:
    parts: list[bytes] = []
    for record in records:
        length = 1 + len(record.payload)
        body = _RECORD_TAIL.pack(length, record.kind) + record.payload + _PADDING[-length & 3]
        parts += (checksum(body, seed).to_bytes(4, "big"), body)
    return b"".join(parts)


def read_file(data: bytes, name: str) -> FileContent:
    """Parses a whole file. Raises CorruptionError or FormatVersionError, with `name`."""
    header, durable = decode_header(data, name)
    seed = header.seed()
    records: list[Record] = []
    position = HEADER_BYTES
    while position + RECORD_BYTES < len(data):
        crc, length = _RECORD.unpack_from(data, position)
        end = position + RECORD_BYTES + length + (-length % ALIGNMENT)
        if length == 0 or end > len(data) or crc != checksum(data[position + 4 : end], seed):
            break
        records.append(_record(data, position, length, name))
        position = end
    if position < durable:
        raise CorruptionError(name, position, "a durable record is damaged")
    return FileContent(header, tuple(records), position, len(data) - position)


def _record(data: bytes, position: int, length: int, name: str) -> Record:
    start = position + RECORD_BYTES
    try:
        kind = RecordKind(data[start])
    except ValueError:
        text = f"a record of the unknown kind {data[start]}; was it written by a newer version?"
        raise CorruptionError(name, position, text) from None
    return Record(kind, data[start + 1 : start + length])
