"""Reading RDB files that redis-server 7.0 cannot write. test_transfer.py has those that it can."""

import io

import pytest

from meridian_resp.keyspace.jobs import finish
from meridian_resp.transfer import rdb
from meridian_resp.transfer.payloads import PayloadReader, crc64
from meridian_resp.transfer.rdb import Key, Library, ModuleData, RdbError, RdbReader, RdbWriter
from tests.harness.documents import hex_example
from tests.meridian_resp.transfer.test_payloads import BODIES

#: A value of ReJSON-RL in the unknown encoding 9, with a number, a float, a double and a string.
MODULE = b"\x81\x45\xe2\x52\x38\xdf\x91\x2c\x09\x02\x07\x03abcd\x04abcdefgh\x05\x01x\0"
LAST = b"\0\x04last\x01v"


def file_of(*records: bytes, header: bytes = b"REDIS0014") -> bytes:
    data = b"".join([header, *records, b"\xff"])
    return data + crc64(data, 0).to_bytes(8, "little")


def read(data: bytes, payload_bytes_max: int = 1000) -> list:
    return list(RdbReader(io.BytesIO(data), payload_bytes_max).items())


VALUES = file_of(*[body[:1] + b"\x01k" + body[1:] for body in BODIES])


@pytest.mark.parametrize("read_bytes", [1, 7, 1000])
def test_values_become_payloads(monkeypatch: pytest.MonkeyPatch, read_bytes: int) -> None:
    monkeypatch.setattr(rdb, "_READ_BYTES", read_bytes)
    keys = read(VALUES)
    assert [key.payload[:-10] for key in keys] == BODIES
    for key in keys:
        reader = PayloadReader(key.payload, 1000)
        assert finish(reader.read_string() if reader.is_string else reader.read_collection())


def test_all_damage_is_found() -> None:
    damaged = [VALUES[:end] for end in range(len(VALUES))] + [VALUES + b"*1\r\n"]
    for at, byte in enumerate(VALUES):
        damaged += [VALUES[:at] + bytes([byte ^ bit]) + VALUES[at + 1 :] for bit in (1, 16, 128)]
    for data in damaged:
        with pytest.raises(RdbError):
            read(data)


def test_a_huge_length_allocates_nothing() -> None:
    huge = b"\x81" + b"\x7f" * 8
    for record in (b"\0" + huge, b"\0\x01k" + huge, b"\x01\x01k" + huge, b"\0\xc3\x01" + huge):
        with pytest.raises(RdbError, match="damaged"):
            read(file_of(record))


def test_records_between_keys() -> None:
    items = read(
        file_of(
            b"\xfa\x01a\xc0\x40", b"\xf5\x04code", b"\xf7" + MODULE, b"\xfe\x03\xfb\x02\x01",
            b"\xf4\x01\x02\x03", b"\xfd\x10\0\0\0\xf8\x05\xf9\x09", b"\0\xc1\x00\x01\x01v",
            b"\xf3\x01name\x02\x01\0", LAST,
        )
    )  # fmt: skip
    assert [type(item) for item in items] == [Library, ModuleData, Key, ModuleData, Key]
    keys = [(key.database, key.name, key.expire_at_ms) for key in items[2::2]]
    assert keys == [(3, b"256", 16_000), (3, b"last", None)]


@pytest.mark.parametrize(
    ("record", "problem"),
    [
        (b"\x07\x01k" + MODULE, "module type ReJSON-RL"),
        (b"\x1c\x01k\x02\x01\x05\0\0\x01a\x09\x01" + bytes(8), "array"),
        (b"\0\x01k\x44\0" + bytes(1024), "it has 1037 bytes"),
    ],
)
def test_a_value_that_cannot_be_restored_is_passed_over(record: bytes, problem: str) -> None:
    key, last = read(file_of(record, LAST))
    assert problem in key.problem
    assert (key.payload, last.name) == (b"", b"last")


@pytest.mark.parametrize(
    ("header", "body"),
    [
        (b"REDIS0012", b"\x18" + bytes(8) + b"\x01\x01\x01f\x01v"),
        (b"REDIS0012", b"\x19" + bytes(8) + b"\x03abc"),
        (b"VALKEY080", b"\x16\x01\x01f\x01v" + bytes(8)),
    ],
)
def test_hashes_whose_fields_expire(header: bytes, body: bytes) -> None:
    key, last = read(file_of(body[:1] + b"\x01k" + body[1:], LAST, header=header))
    assert (key.payload[:-10], last.name) == (body, b"last")


def test_files_without_a_checksum() -> None:
    for data in (b"REDIS0004" + LAST + b"\xff", b"REDIS0010" + LAST + b"\xff" + bytes(8)):
        reader = RdbReader(io.BytesIO(data), 1000)
        assert [key.name for key in reader.items()] == [b"last"]
        assert not reader.has_checksum


@pytest.mark.parametrize("header", [b"REDIS0079", b"REDIS0080", b"VALKEY099", b"*1\r\n$4\r\nP"])
def test_unknown_versions_are_refused(header: bytes) -> None:
    with pytest.raises(RdbError, match=r"not supported|not an RDB file"):
        read(file_of(LAST, header=header))


def test_the_example_of_the_document() -> None:
    example, file = hex_example("rdb-files.md"), io.BytesIO()
    writer = RdbWriter(file)
    (key,) = read(example)
    writer.add(key)
    writer.finish()
    assert file.getvalue() == example
    with pytest.raises(RdbError, match="checksum"):
        writer.add(Key(0, b"k", None, b"\1" + key.payload[1:]))


def test_the_checksum_is_not_computed_from_damaged_bytes() -> None:
    file = io.BytesIO()
    writer = RdbWriter(file)
    writer.add(*read(file_of(LAST)))
    file.getbuffer()[-1] ^= 1
    with pytest.raises(RdbError, match="other bytes"):
        writer.finish()
