"""The bytes of the journal, and where a file of it ends."""

from random import Random

import pytest

from cluster.identity import NodeId
from cluster.journal.file_format import (
    ALIGNMENT,
    FORMAT,
    HEADER_BYTES,
    MARK_AT,
    RECORD_BYTES,
    FileHeader,
    decode_header,
    encode_records,
    file_name,
    file_number,
    is_temporary,
    read_file,
    temporary_name,
)
from cluster.journal.records import Record, RecordKind
from storage.codec import checksum
from storage.errors import CorruptionError, FormatVersionError
from tests.harness.documents import hex_example

NODE = NodeId("01234567-89ab-4cde-8f01-23456789abcd")
HEADER = FileHeader(7, NODE)
FIRST = [Record(RecordKind.CLAIMS, b"claims"), Record(RecordKind.MAP, b"")]
LAST = [Record(RecordKind.RAFT_HARD_STATE, b"term 1"), Record(RecordKind.RAFT_ENTRIES, b"12")]


def make_file(durable: int | None = None) -> tuple[bytes, int]:
    """A file to which LAST was added behind FIRST, and where LAST begins; marked there."""
    first = encode_records(FIRST, HEADER.seed())
    place = HEADER_BYTES + len(first)
    data = HEADER.encode(place if durable is None else durable) + first
    return data + encode_records(LAST, HEADER.seed()), place


def test_header_round_trip() -> None:
    assert len(HEADER.encode(1234)) == HEADER_BYTES
    assert decode_header(HEADER.encode(1234) + b"more", "file") == (HEADER, 1234)


@pytest.mark.parametrize("position", range(HEADER_BYTES))
def test_every_byte_of_a_header_is_checked(position: int) -> None:
    data = bytearray(HEADER.encode(1234))
    data[position] ^= 1
    if position >= MARK_AT:
        assert decode_header(bytes(data), "file") == (HEADER, 1234)
        data[MARK_AT:] = bytes(HEADER_BYTES - MARK_AT)
    with pytest.raises(CorruptionError, match=r"file at byte (0|40) is damaged"):
        decode_header(bytes(data), "file")


def test_half_a_header_is_damage() -> None:
    with pytest.raises(CorruptionError):
        decode_header(HEADER.encode(1234)[:-1], "file")


def test_a_newer_format_is_refused() -> None:
    head = bytearray(HEADER.encode(1234)[: MARK_AT - 4])
    head[11] = FORMAT + 1
    data = bytes(head) + checksum(bytes(head)).to_bytes(4, "big") + bytes(24)
    with pytest.raises(FormatVersionError, match=f"version {FORMAT + 1}"):
        decode_header(data, "file")


def test_temporary_names_differ_from_final_ones() -> None:
    assert file_number(file_name(12)) == 12
    assert file_number(temporary_name(12)) is None
    assert is_temporary(temporary_name(12)) and not is_temporary(file_name(12))
    assert file_number("membership.sqlite3") is None and not is_temporary("node.tmp")


def test_records_are_aligned() -> None:
    """Every record begins at a multiple of 4, whatever the length of those before it."""
    for size in range(9):
        data = encode_records([Record(RecordKind.CLAIMS, bytes(size))], 1)
        assert len(data) % ALIGNMENT == 0


def test_whole_file() -> None:
    """Everything that was written is read, in order, up to the end."""
    data, _ = make_file()
    content = read_file(data, "file")
    assert content.records == (*FIRST, *LAST)
    assert (content.end, content.torn_bytes) == (len(data), 0)


def test_a_cut_behind_the_mark_is_a_torn_end() -> None:
    data, last = make_file()
    for length in range(last, len(data)):
        content = read_file(data[:length], "file")
        assert content.records[:2] == tuple(FIRST) and len(content.records) < 4
        assert content.end + content.torn_bytes == length


def test_changes_behind_the_mark_are_a_torn_end() -> None:
    data, last = make_file()
    for garbage in (bytes(len(data) - last), Random(1).randbytes(8192)):
        content = read_file(data[:last] + garbage, "file")
        assert content.records == tuple(FIRST)
        assert content.torn_bytes == len(garbage)


def test_any_damage_before_the_mark_is_refused() -> None:
    length = len(make_file()[0])
    data, _ = make_file(durable=length)
    for position in range(HEADER_BYTES, length):
        damaged = bytearray(data)
        damaged[position] ^= 0xFF
        for content in (bytes(damaged), data[:position]):
            with pytest.raises(CorruptionError, match=r"file at byte \d+ is damaged"):
                read_file(content, "file")


def test_records_of_another_file_do_not_count() -> None:
    data, _ = make_file()
    header = FileHeader(2, NODE)
    content = read_file(header.encode(HEADER_BYTES) + data[HEADER_BYTES:], "file")
    assert content.records == () and content.end == HEADER_BYTES


def test_an_unknown_kind_is_refused() -> None:
    body = (1).to_bytes(4, "big") + b"\xfa" + bytes(3)
    record = checksum(body, HEADER.seed()).to_bytes(4, "big") + body
    assert len(record) == RECORD_BYTES + 4
    with pytest.raises(CorruptionError, match="unknown kind 250"):
        read_file(HEADER.encode(HEADER_BYTES) + record, "file")


def test_the_documented_journal() -> None:
    data = hex_example("cluster-journal.md")
    adopted = Record(RecordKind.CLUSTER_JOINED, bytes(range(16)))
    state = Record(RecordKind.RAFT_HARD_STATE, b"vote")
    content = read_file(data, "file")
    assert content.header == FileHeader(2, NODE)
    assert content.records == (adopted, state) and content.torn_bytes == 0
    made = content.header.encode(len(data))
    assert made + encode_records([adopted, state], content.header.seed()) == data
