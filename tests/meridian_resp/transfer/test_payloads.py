"""Hostile payloads. compat_tests/test_dump.py exchanges valid ones with redis-server."""

import sys
from contextlib import suppress

import pytest

from meridian_resp.errors import CommandError
from meridian_resp.keyspace.jobs import finish
from meridian_resp.transfer import payloads
from meridian_resp.transfer.encodings import encode_length, encode_listpack, encode_string
from meridian_resp.transfer.payloads import PayloadReader, with_footer, write_payload
from meridian_resp.types.sets.value import Set
from tests.harness.documents import hex_example

LISTPACK = b"\x13\x13\0\0\0\x04\0\x81a\x02\x05\x01\xdf\xff\x02\xf1ab\x03\xff"
ZIPLIST = b"\x10\x10\0\0\0\x0d\0\0\0\x02\0\0\x01a\x03\xf2\xff"
ID = (5 << 64).to_bytes(16)
#: The entry 5-0, which is pending for the consumer c of the group g.
STREAM = (
    b"\x13\x01\x10" + ID + encode_string(encode_listpack([1, 0, 1, b"f", 0, 2, 0, 0, b"v", 4]))
    + b"\x01\x05\0\x05\0\0\0\x01" + b"\x01\x01g\x05\0\x01\x01" + ID + bytes(8) + b"\x01"
    + b"\x01\x01c" + bytes(8) + b"\x01" + ID
)  # fmt: skip
#: No entries, and the group g with the consumer c, which has two times.
NEWER_STREAM = b"\0\0\x05" + bytes(6) + b"\x01\x01g\x05\0\0\0\x01\x01c" + bytes(17)
PRODUCERS = b"\x09\x09\x01\x01p\x01\x01i\x05\0\x01\0"
BODIES = [
    b"\0\xc3\x05\x0a\0a\xe0\0\0",
    b"\x03\x01\x01a\x031.5",
    b"\x04\x01\x01a\xc1ab",
    b"\x05\x01\x01a\0\0\0\0\0\0\xf8\x3f",
    b"\x0b\x0a\x02\0\0\0\x01\0\0\0ab",
    b"\x0e\x01" + ZIPLIST,
    b"\x11" + LISTPACK,
    b"\x12\x02\x01\x01a\x02" + LISTPACK,
    STREAM,
    b"\x0f\0\0\x05\0\x01\x01g\x05\0\0\0",
    b"\x09\x09\x01\x01f\x01\x02v..\xff",
    b"\x14" + LISTPACK,
    b"\x15" + NEWER_STREAM,
    b"\x1a" + NEWER_STREAM + PRODUCERS,
    b"\x1b" + NEWER_STREAM + b"\0" + PRODUCERS,
]


def payload_of(body: bytes) -> bytes:
    return finish(with_footer([body]))


def read(body: bytes, value_bytes_max: int = 1000):
    reader = PayloadReader(payload_of(body), value_bytes_max)
    return finish(reader.read_string() if reader.is_string else reader.read_collection())


def test_the_example_of_the_document() -> None:
    assert finish(write_payload(Set([b"m", b"n"]))) == hex_example("dump-payloads.md")


@pytest.mark.parametrize("body", BODIES, ids=lambda body: str(body[0]))
def test_damage_gives_an_error_or_a_usable_value(body: bytes) -> None:
    assert read(body)
    for wrong in [body + b"\0", *[body[:end] for end in range(len(body))]]:
        with pytest.raises(CommandError, match="Bad data format"):
            read(wrong)
    for at in range(len(body)):
        for byte in range(0, 256, 17 if len(body) > 30 else 1):
            with suppress(CommandError):
                finish(write_payload(read(body[:at] + bytes([byte]) + body[at + 1 :])))


@pytest.mark.parametrize("body", BODIES, ids=lambda body: str(body[0]))
def test_the_limit_of_values_applies(body: bytes) -> None:
    with pytest.raises(CommandError, match="value-size-max-bytes"):
        read(body, 0)


def test_newer_versions() -> None:
    def read_version(body: bytes, version: int):
        data = body + version.to_bytes(2, "little")
        reader = PayloadReader(data + payloads.crc64(data, 0).to_bytes(8, "little"), 1000)
        return finish(reader.read_collection())

    for version in (11, 14, payloads.VALKEY_VERSION):
        assert set(read_version(b"\x14" + LISTPACK, version).members) >= {b"a", b"5", b"-1"}
    with pytest.raises(CommandError, match="version or checksum"):
        read_version(b"\x14" + LISTPACK, 79)
    with pytest.raises(CommandError, match="Bad data format"):
        read_version(b"\x1a" + NEWER_STREAM + PRODUCERS, payloads.VALKEY_VERSION)
    fields = b"\x16\x02\x01a\x01x" + b"\xff" * 8 + b"\x01b\x01y\x07" + bytes(7)
    value = read_version(fields, payloads.VALKEY_VERSION)
    assert [value.expiry_ms(field) for field in (b"a", b"b")] == [0, 7]
    with pytest.raises(CommandError, match="Bad data format"):
        read_version(fields, 12)


def test_decompression_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    length = 9 + 264 * 10
    data = b"\x07" + length.to_bytes(4, "little") + b"\xff\xff\x01\x01"
    data += b"\xe0\xff\x01" * 10 + b"\0\xff"
    body = b"\x12\x01\x02\xc3%c%b%b" % (len(data), (0x4000 | length).to_bytes(2), data)
    assert list(read(body).elements) == [b"1"] * 1321
    for bytes_max in (100, 10_000):
        monkeypatch.setattr(payloads, "MEMORY_BYTES_MAX", bytes_max)
        with pytest.raises(CommandError, match="too much memory"):
            read(body)


def stream_node(items: list[bytes | int], entries: int) -> bytes:
    """Returns a stream without groups that has one node."""
    node = encode_string(encode_listpack(items))
    return b"\x0f\x01\x10%b%b%c\x06\0\0" % (ID, node, entries)


@pytest.mark.parametrize(
    ("length", "back_length"),
    [(16383, "00ffff"), (16383, "7fff"), (2097151, "00ffffff"), (2097151, "7fffff")],
    ids=["Redis 7", "Redis 8.8", "Redis 7, longer", "Redis 8.8, longer"],
)
def test_the_length_after_an_entry_of_a_listpack_has_two_forms(
    length: int, back_length: str
) -> None:
    text = bytes(length - 5)
    entries = b"\xf0" + len(text).to_bytes(4, "little") + text + bytes.fromhex(back_length)
    entries += b"\x81a\x02"
    listpack = (len(entries) + 7).to_bytes(4, "little") + b"\x02\0" + entries + b"\xff"
    value = read(b"\x12\x01\x02" + encode_string(listpack), len(text))
    assert list(value.elements) == [text, b"a"]


def test_counters_of_a_stream_that_have_overflowed_in_redis_stop_at_their_limit() -> None:
    overflowed = b"\x81" + (1 << 63).to_bytes(8)
    stream = read(
        b"\x13\0\0\x05" + bytes(5) + b"%b\x01\x01g\x05\0%b\0\0" % (overflowed, overflowed)
    )
    assert stream.entries_added == stream.find_group(b"g").entries_read == (1 << 63) - 1


def test_pending_ids_with_the_same_hash_do_not_take_quadratic_time() -> None:
    """A dict with these numbers as keys would exceed the timeout of the test."""
    count, modulus = 250_000, sys.hash_info.modulus
    pending = [(number * modulus).to_bytes(16) + bytes(9) for number in range(count)]
    group = b"\x01g" + bytes(3) + encode_length(count) + b"".join(pending) + b"\0"
    with pytest.raises(CommandError, match="Bad data format"):  # they have no consumer
        read(b"\x13" + bytes(9) + b"\x01" + group)


def test_the_fields_of_a_stream_entry_are_limited() -> None:
    with pytest.raises(CommandError, match="value-size-max-bytes"):
        read(stream_node([1, 0, 2000, *[b""] * 2000, 0], 1))


@pytest.mark.parametrize(("fields", "field_bytes"), [(1000, 0), (1, 100_000)])
def test_large_stream_entries_are_decoded_in_slices(fields: int, field_bytes: int) -> None:
    items: list[bytes | int] = [20, 0, fields, *[bytes(field_bytes)] * fields, 0]
    for sequence in range(20):
        items += [2, 0, sequence, *[b""] * fields, fields + 3]
    reader = PayloadReader(payload_of(stream_node(items, 20)), 1 << 20)
    assert len(list(reader.read_collection())) >= 20
