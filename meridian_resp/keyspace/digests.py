"""Computes DEBUG DIGEST like Redis, so that equal data has the same digest."""

import hashlib
from typing import Final

from meridian_resp.keyspace.collection import Unloaded
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.values import Entry, Live

EMPTY: Final = bytes(20)
_EXPIRES: Final = b"!!expire!!"
#: The type numbers of Redis.
_TYPE_NUMBERS: Final = {
    Kind.STRING: 0,
    Kind.PAGED_STRING: 0,
    Kind.LIST: 1,
    Kind.SET: 2,
    Kind.SORTED_SET: 3,
    Kind.HASH: 4,
    Kind.JSON: 5,
    Kind.STREAM: 6,
}


def joined(digest: bytes, part: bytes) -> bytes:
    """Adds the hash of a part to a digest. The order of parts does not matter."""
    return exclusive_or(digest, hashlib.sha1(part, usedforsecurity=False).digest())


def mixed(digest: bytes, part: bytes) -> bytes:
    """Adds a part to a digest. The order of parts matters."""
    return hashlib.sha1(joined(digest, part), usedforsecurity=False).digest()


def exclusive_or(first: bytes, second: bytes) -> bytes:
    """Combines two digests."""
    number = int.from_bytes(first, "big") ^ int.from_bytes(second, "big")
    return number.to_bytes(20, "big")


def with_value(digest: bytes, live: Live) -> bytes:
    """Adds a value to a digest, and whether it expires."""
    kind = Kind.STRING if isinstance(live, bytes) else Kind(live.kind)
    value = live if isinstance(live, bytes) else live.value
    assert not isinstance(value, Unloaded), "the caller loads it"
    digest = mixed(digest, _TYPE_NUMBERS[kind].to_bytes(4, "big"))
    digest = mixed(digest, value) if isinstance(value, bytes) else value.digest(digest)
    if isinstance(live, Entry) and live.expire_at_ms:
        digest = joined(digest, _EXPIRES)
    return digest


def key_digest(key: bytes, live: Live) -> bytes:
    """Returns the digest of one key, to be combined into the database's digest."""
    return with_value(mixed(EMPTY, key), live)


def database_digest(digest: bytes, index: int) -> bytes:
    """Adds the number of a non-empty database to a digest."""
    return mixed(digest, index.to_bytes(4, "big"))
