"""JSON documents in the payloads of DUMP and RESTORE."""

import struct

import pytest
from hypothesis import given
from hypothesis import strategies as st

from meridian_resp.errors import CommandError
from meridian_resp.keyspace.jobs import finish
from meridian_resp.transfer.encodings import BAD_FORMAT, encode_string
from meridian_resp.transfer.payloads import PayloadReader, with_footer, write_payload
from meridian_resp.types.json.texts import TOO_DEEP, normalize
from meridian_resp.types.json.value import Document
from tests.harness.documents import hex_example


def module_value(version: int, fields: bytes) -> bytes:
    return bytes.fromhex("07 81 45e25238df912c") + bytes([version]) + fields + b"\0"


def string(data: bytes) -> bytes:
    return b"\5" + encode_string(data)


def cbor(digits: str) -> bytes:
    return module_value(4, string(bytes.fromhex(digits)))


def restored(value: bytes, bytes_max: int = 1000) -> bytes:
    payload = finish(with_footer([value]))
    return finish(PayloadReader(payload, bytes_max).read_collection()).text


#: {"k":[null,true,-2,0.5,"s"]} as RedisJSON 1 writes it.
TREE = (
    bytes.fromhex("0220 0201 024080 05016b 024040 0205 0201 0210 05c001")
    + bytes.fromhex("0208 0281fffffffffffffffe 0204 04")
    + struct.pack("<d", 0.5)
    + bytes.fromhex("0202 050173")
)
VALID = [
    (module_value(0, TREE), b'{"k":[null,true,-2,0.5,"s"]}'),
    (module_value(2, string(b"[ 1 ]") + b"\2\0"), b"[1]"),
    (module_value(2, string(b"[]") + b"\2\1" + string(b"index") + string(b"$")), b"[]"),
    (module_value(3, b"\5\xc0\x07"), b"7"),
    (cbor("a2 6161 83f4f5f6 62c3a9 a0"), '{"a":[false,true,null],"é":{}}'.encode()),
    (cbor("83 17 3903e7 1bffffffffffffffff"), b"[23,-1000,18446744073709551615]"),
    (cbor("83 f93e00 fa47c35000 fb3ff199999999999a"), b"[1.5,100000.0,1.1]"),
    (cbor("82 d84042ff01 d84d44ffff0001"), b"[[255,1],[-1,256]]"),
    (cbor("d855 48 9a99993e ffff7f7f"), b"[0.3,3.4028235e38]"),
    (cbor("d854 44 cd34 ff7b"), b"[0.3,65504.0]"),
    (cbor("da00010000 44 9a3e 80bf"), b"[0.3,-1.0]"),
]


def test_dump_is_as_documented() -> None:
    payload = finish(write_payload(Document(b'{"a":1}')))
    assert payload == hex_example("dump-payloads.md", "json")
    assert payload[:-10] == module_value(3, string(b'{"a":1}'))


@pytest.mark.parametrize(("value", "text"), VALID, ids=range(len(VALID)))
def test_all_versions_of_the_encoding(value: bytes, text: bytes) -> None:
    assert restored(value) == text


@pytest.mark.parametrize(
    ("value", "error"),
    [
        (module_value(5, string(b"1")), BAD_FORMAT),
        (module_value(3, string(b"1")).replace(b"\x45", b"\x46"), BAD_FORMAT),
        (module_value(3, string(b"")), BAD_FORMAT),
        (module_value(3, string(b"{")), BAD_FORMAT),
        (module_value(3, string(b"1") * 2), BAD_FORMAT),
        (module_value(3, string(b"1")) + b"\0", BAD_FORMAT),
        (module_value(3, string(b"[" * 128 + b"]" * 128)), TOO_DEEP),
        (module_value(3, string(b"1" * 1001)), "value-size-max-bytes"),
        (module_value(0, bytes.fromhex("024040 0201") * 2000), TOO_DEEP),
        (cbor("81" * 2000), TOO_DEEP),
        (cbor("f97e00"), BAD_FORMAT),
        (cbor("d854 42 007c"), BAD_FORMAT),
        (cbor("d855 43 000000"), BAD_FORMAT),
        (cbor("61ff"), BAD_FORMAT),
        (cbor("a1 01 01"), BAD_FORMAT),
        (cbor("01 01"), BAD_FORMAT),
        (cbor("9bffffffffffffffff 01"), BAD_FORMAT),
        (cbor("d840 590400" + "01" * 1024), "value-size-max-bytes"),
    ],
    ids=lambda value: value[-8:],
)
def test_refusals(value: bytes, error: str) -> None:
    with pytest.raises(CommandError, match=error):
        restored(value)


@given(st.sampled_from(VALID), st.integers(9, 80), st.binary(max_size=3))
def test_damage_gives_an_error_or_a_valid_document(
    example: tuple[bytes, bytes], at: int, new: bytes
) -> None:
    value = example[0]
    at %= len(value)
    try:
        text = restored(value[:1] + (value[:at] + new + value[at + len(new) :])[1:])
    except CommandError:
        return
    assert normalize(text) == text
