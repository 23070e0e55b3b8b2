"""Tests of the signatures that DEBUG DIGEST shows."""

from hypothesis import given
from hypothesis import strategies as st

from meridian_resp.keyspace.digests import (
    EMPTY,
    exclusive_or,
    joined,
    key_digest,
    mixed,
    with_value,
)
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.values import Entry


def test_a_string_has_the_digest_that_redis_gives_it() -> None:
    digest = with_value(EMPTY, b"bar")
    assert digest.hex() == "68467c70ae30376e7ce005bcc8827f5ba7fd67dc"


def test_only_the_presence_of_an_expiry_counts() -> None:
    soon, late = Entry(Kind.STRING, b"v", 5), Entry(Kind.STRING, b"v", 500)
    assert with_value(EMPTY, soon) == with_value(EMPTY, late) != with_value(EMPTY, b"v")


@given(st.binary(), st.binary(), st.binary())
def test_joining_forgets_the_order_and_mixing_keeps_it(a: bytes, b: bytes, c: bytes) -> None:
    assert joined(joined(EMPTY, a), b) == joined(joined(EMPTY, b), a)
    assert (mixed(mixed(EMPTY, a), b) == mixed(mixed(EMPTY, b), a)) == (a == b)
    assert key_digest(a, b) == mixed(mixed(mixed(EMPTY, a), bytes(4)), b)
    first, second = mixed(EMPTY, a), mixed(EMPTY, c)
    assert exclusive_or(exclusive_or(first, second), second) == first
