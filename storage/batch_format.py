"""The bytes of a batch of effects, with their only encoder and decoder.

    batch  := header effect*
    header := format u8 = 1 | flags u8 = 0 | zero u16 | start id u64 | previous id u64 | count u32
    effect := op u8 | key length u32 | value length u32 | key | value
    op     := 1 put (key = storage key, value = record)

A batch is the payload of a WAL record. Replicated partitions use log entries instead
(entry_format.py). Integers are big endian. See docs/formats/batch.md.
"""

import struct
from typing import TYPE_CHECKING

from attrs import frozen

from storage.errors import CorruptionError, FormatVersionError
from storage.records import WriteBatch

if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

FORMAT = 1
OP_PUT = 1

HEADER = struct.Struct(">BB2xQQI")
EFFECT = struct.Struct(">BII")
HEADER_BYTES = HEADER.size  # 24
EFFECT_BYTES = EFFECT.size  # 9

_pack_header = HEADER.pack
_pack_effect = EFFECT.pack


@frozen
class BatchHeader:
    """The ids link a batch to the one before it in the log. An id is 0 if it is unknown.

    Attributes:
        start_id: the random number that the writing engine chose when it started.
        previous_id: the start id of the previous batch.
    """

    start_id: int
    previous_id: int
    count: int


def encode_batch(batch: WriteBatch, start_id: int = 0, previous_id: int = 0) -> bytes:
    """Returns the bytes of a batch (0.15 us per put of 100 bytes)."""
    pack = _pack_effect
    parts = [_pack_header(FORMAT, 0, start_id, previous_id, len(batch))]
    # A plain loop takes 0.145 us per put of 100 bytes, comprehensions 0.17 to 0.21 us
    # (2026-11-22).
    for key, record in batch.entries:
        parts.append(pack(OP_PUT, len(key), len(record)))
        parts.append(key)
        parts.append(record)
    return b"".join(parts)


def decode_header(data: bytes | memoryview) -> BatchHeader:
    """Decodes the header of a batch.

    Raises:
        CorruptionError: the batch is too short.
        FormatVersionError: the format is unknown to this build.
    """
    if len(data) < HEADER_BYTES:
        raise CorruptionError("", 0, f"batch of {len(data)} bytes is shorter than its header")
    version, flags, start_id, previous_id, count = HEADER.unpack_from(data)
    if version != FORMAT or flags:
        raise FormatVersionError("batch", version, FORMAT)
    return BatchHeader(start_id, previous_id, count)


def iterate_effects(data: bytes | memoryview) -> Iterator[tuple[bytes, bytes]]:
    """Yields (key, record) of each effect in order.

    Raises:
        CorruptionError: an effect is incomplete, or more bytes follow.
        FormatVersionError: the format or an operation is unknown to this build.
    """
    header = decode_header(data)
    unpack = EFFECT.unpack_from
    offset, total = HEADER_BYTES, len(data)
    for _ in range(header.count):
        if offset + EFFECT_BYTES > total:
            raise CorruptionError("", offset, "batch ends inside an effect")
        op, key_length, value_length = unpack(data, offset)
        key_start = offset + EFFECT_BYTES
        value_start = key_start + key_length
        offset = value_start + value_length
        if offset > total:
            raise CorruptionError("", key_start, "batch ends inside an effect")
        if op != OP_PUT:
            raise FormatVersionError("batch effect", op, OP_PUT)
        yield bytes(data[key_start:value_start]), bytes(data[value_start:offset])
    check_end(data, offset)


def take_effects(
    data: bytes,
    offset: int,
    count: int,
    shards: Sequence[dict[bytes, bytes]],
) -> int:
    """Decodes `count` effects from `offset` on into `shards`; returns the next offset.

    The first byte of a key selects its dict in `shards`. Per effect, this is 0.35 us faster than
    `iterate_effects`.

    Raises:
        CorruptionError: an effect is incomplete.
        FormatVersionError: an operation is unknown to this build.
    """
    unpack = EFFECT.unpack_from
    total = len(data)
    for _ in range(count):
        start = offset + EFFECT_BYTES
        if start > total:
            raise CorruptionError("", offset, "batch ends inside an effect")
        op, key_length, value_length = unpack(data, offset)
        middle = start + key_length
        offset = middle + value_length
        if offset > total:
            raise CorruptionError("", start, "batch ends inside an effect")
        if op != OP_PUT:
            raise FormatVersionError("batch effect", op, OP_PUT)
        key = data[start:middle]
        shards[key[0]][key] = data[middle:offset]
    return offset


def check_end(data: bytes | memoryview, offset: int) -> None:
    """Checks that no bytes follow the effects of a batch.

    Raises:
        CorruptionError: more bytes follow.
    """
    if offset != len(data):
        raise CorruptionError("", offset, f"{len(data) - offset} bytes follow the last effect")


def decode_batch(data: bytes | memoryview) -> tuple[BatchHeader, WriteBatch]:
    """Returns the header and the effects. Raises the errors of `iterate_effects`."""
    batch = WriteBatch()
    batch.entries.extend(iterate_effects(data))
    return decode_header(data), batch
