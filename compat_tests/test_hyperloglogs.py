"""HyperLogLogs: the same counts and strings, and errors for invalid strings."""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from compat_tests.both import Both

SPARSE = b"HYLL\1" + bytes(10) + b"\x80"


def test_sparse_and_dense_strings_are_equal(both2: Both) -> None:
    for count in (1, 100, 1000, 2000, 30_000):
        both2.do("PFADD", count, *[f"visitor {number}" for number in range(count)])
        both2.do("GET", count)
        assert abs(both2.do("PFCOUNT", count) - count) <= count // 30


def test_single_elements_give_the_same_replies_and_strings(both2: Both) -> None:
    for first in range(0, 3000, 100):  # each element comes twice, and the string becomes dense
        both2.pipeline(*[("PFADD", "a", number) for number in range(first, first + 200)])
        both2.do("GET", "a")


def test_unions_of_sparse_and_dense_strings_are_equal(both2: Both) -> None:
    counts = (30_000, 1, 1000, 5000, 100)
    for count in counts:
        both2.do("PFADD", count, *[f"visitor {count} {number}" for number in range(count)])
    for keys in (counts, counts[1:], (1, "none", 100, 1), ("none", "none")):
        both2.do("PFCOUNT", *keys)
        both2.pipeline(("DEL", "union"), ("PFMERGE", "union", *keys), ("GET", "union"))


def test_a_string_of_redis_can_be_copied_and_keeps_its_expiry(both2: Both) -> None:
    both2.redis.pipeline([["PFADD", "a", 1, 2, 3], ["PFCOUNT", "a"]])
    both2.do("SET", "a", both2.redis.value("GET", "a"), "EXAT", 4_102_444_800)
    both2.pipeline(("PFADD", "a", 4), ("PFMERGE", "a", "b"), ("EXPIRETIME", "a"))
    assert both2.do("PFCOUNT", "a") == 4


def test_invalid_strings_are_refused(both2: Both) -> None:
    for code, value in (
        *[("WRONGTYPE", text) for text in ("", "HYLL\1", "HYLL\0" + "x" * 20, "HYLL\2" * 9)],
        *[("INVALIDOBJ", SPARSE + runs) for runs in (b"", b"\x7f", b"\x7f\xfe", b"\x7f\xff\1")],
    ):
        both2.do("SET", "a", value)
        both2.error(code, "PFCOUNT", "a")
        both2.error(code, "PFMERGE", "b", "a")
