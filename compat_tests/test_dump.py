"""DUMP and RESTORE: each server reads the payloads of the other."""

import struct
from random import Random
from typing import TYPE_CHECKING, Any

import crcmod
import pytest

if TYPE_CHECKING:
    from compat_tests.both import Both

crc64 = crcmod.mkCrcFun(0x1_AD93_D235_94C9_35A9, 0)
BITS = (0, 7, 12, 15, 23, 31, 63)
NUMBERS = [sign * 2**bits + step for bits in BITS for sign in (1, -1) for step in (-1, 0)]
LENGTHS = (0, 63, 64, 125, 126, 4095, 4096, 16377, 16378, 16379, 16383, 16384, 300_000)
TEXTS = [Random(length).randbytes(length) for length in LENGTHS]
SCORES = ["inf", "-inf", "0", "0.1", "-7", "1e308", "5e-324", "9007199254740993"]
SCORED = [word for score in SCORES for word in (score, f"m{score}")]
VALUES: dict[str, list[list[Any]]] = {
    "strings": [["SET", text] for text in (*NUMBERS, *TEXTS, "007", "abc" * 99_999)],
    "paged strings": [["SETRANGE", 20_000, text] for text in TEXTS[1:]],
    "lists": [["RPUSH", *NUMBERS, *TEXTS], ["RPUSH", *[f"job:{n % 999}" for n in range(4000)]]],
    "intsets": [["SADD", 5, -(2**bits)] for bits in BITS],
    "sets": [["SADD", *NUMBERS, *TEXTS], ["SADD", *range(2000)]],
    "hashes": [["HSET", *NUMBERS], ["HSET", "a", *TEXTS], ["HSET", *range(4000)]],
    "sorted sets": [["ZADD", *SCORED], ["ZADD", *SCORED, *range(4000)]],
    "hyperloglogs": [["PFADD", "a"]],
}


def payload(body: bytes, version: int = 9) -> bytes:
    data = body + struct.pack("<H", version)
    return data + struct.pack("<Q", crc64(data))


def ziplist(*entries: bytes) -> bytes:
    """Returns a ziplist of encoded entries as a string of a payload."""
    body = last = b""
    for entry in entries:
        size = len(last)
        last = (bytes([size]) if size < 254 else struct.pack("<BI", 254, size)) + entry
        body += last
    head = struct.pack("<IIH", len(body) + 11, len(body) + 10 - len(last), len(entries))
    return struct.pack(">BI", 0x80, len(body) + 11) + head + body + b"\xff"


def exchange(both: Both) -> None:
    digest = both.do("DEBUG", "DIGEST-VALUE", "key")
    for dumped in both.values("DUMP", "key"):
        assert both.do("RESTORE", "copy", 0, dumped) == b"OK"
        assert both.do("DEBUG", "DIGEST-VALUE", "copy") == digest
        both.do("DEL", "copy")
    both.do("DEL", "key")


@pytest.mark.parametrize("kind", VALUES)
def test_values_pass_in_both_directions(both2: Both, kind: str) -> None:
    for name, *arguments in VALUES[kind]:
        both2.do(name, "key", *arguments)
        exchange(both2)


def test_lists_with_plain_nodes(both2: Both) -> None:
    for size in ("many", "-1", "4gb", "5b"):
        both2.do("DEBUG", "QUICKLIST-PACKED-THRESHOLD", size)
    both2.do("RPUSH", "key", "a", "long element", "b")
    both2.do("DEBUG", "QUICKLIST-PACKED-THRESHOLD", 0)
    exchange(both2)


def test_encodings_of_earlier_versions(both2: Both) -> None:
    entries = ziplist(
        b"\x01a", b"\xf1", b"\x41\x00" + bytes(256), b"\xfd", b"\x80\0\0\x40\0" + bytes(16384),
        b"\xfe\x80", b"\xc0\x01\x80", b"\xf0ab\xff", b"\xd0abcd", b"\xe0abcdefg\x80",
    )  # fmt: skip
    bodies = [head + entries for head in (b"\x0a", b"\x0c", b"\x0d", b"\x0e\x02" + entries)]
    for body in (*bodies, b"\x03\x03\x01a\xfe\x01b\xff\x01c\x031.5"):
        assert both2.do("RESTORE", "key", 0, payload(body)) == b"OK"
        exchange(both2)


def test_options(both: Both) -> None:
    assert both.do("DUMP", "key") is None
    both.do("SET", "key", "value")
    for dumped in (both.do("DUMP", "key"), payload(b"\x01\x01\x01a")):
        for text in (
            "0", "0", "x", "x REPLACE", "-1 REPLACE", "90000 replace", "0 REPLACE", "0 NOW",
            "0 FREQ", "0 FREQ 256", "0 FREQ x", "0 IDLETIME -1", "0 FREQ 1 IDLETIME 1",
            "0 REPLACE FREQ 1 FREQ 2", "0 REPLACE IDLETIME 9", "0 ABSTTL REPLACE",
            "99999999999999 ABSTTL REPLACE", "1 ABSTTL REPLACE", "1 ABSTTL",
        ):  # fmt: skip
            ttl, *options = text.split()
            both.do("RESTORE", "key", ttl, dumped, *options)
            both.approx("PEXPIRETIME", "key")


def test_malformed_payloads_change_nothing(both2: Both) -> None:
    both2.do("SET", "key", "kept")
    for wrong in (b"", b"short", payload(b"\0\0", 79), payload(b"\0\0")[:-8] + bytes(8)):
        both2.error("version or checksum", "RESTORE", "key", 0, wrong, "REPLACE")
    for body in (
        b"\x63\0", b"\0\x3fa", b"\x01\0", b"\x02\x02\x01a\x01a", b"\0\xc3\x02\x03\x20\0",
        b"\x05\x01\x01a" + struct.pack("<d", float("nan")), b"\x12\x01\x03\x01a",
    ):  # fmt: skip
        both2.error("Bad data format", "RESTORE", "key", 0, payload(body), "REPLACE")
    assert both2.do("GET", "key") == b"kept"


def test_large_values_in_transactions_and_scripts(both2: Both) -> None:
    both2.do("RPUSH", "key", *range(2000))
    dumped = both2.values("DUMP", "key")[0]
    restore = ["RESTORE", "a", 0, dumped, "REPLACE"]
    both2.pipeline(["MULTI"], restore, ["LPOP", "a"], restore, ["RPOP", "a"], ["EXEC"])
    both2.do("EVAL", "return redis.call('restore', 'b', 0, redis.call('dump', 'a'))", 0)
    both2.do("DEBUG", "RELOAD")
    assert len(both2.do("LRANGE", "b", 0, -1)) == 1999


def test_restore_serves_a_blocked_client(both2: Both) -> None:
    worker = both2.another()
    worker.send_bytes(b"BLPOP key 0\r\n")
    worker.silence()
    both2.do("RESTORE", "key", 0, payload(b"\x01\x01\x01a"))
    assert worker.reply() == [b"key", b"a"]
