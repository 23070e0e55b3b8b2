"""Order keys: a member with its score as bytes that sort as Redis sorts members.

An order key is the score as eight sortable bytes, then the member. So one comparison of bytes
orders by score and then by member, and the garbage collector has no tuples to visit.
"""

import struct
from typing import Final

#: Length of the score at the beginning of an order key.
SCORE_BYTES: Final = 8

_pack = struct.Struct(">d").pack
_unpack = struct.Struct(">d").unpack_from
_ZERO = _pack(-0.0)
_INVERTED = bytes(range(255, -1, -1))


def order_key(score: float, member: bytes) -> bytes:
    """The order key of a member. The scores 0.0 and -0.0 give the same key.

    The sign bit of a positive number is set, and all bits of a negative one are inverted.
    """
    if score > 0:
        return _pack(-score) + member
    return (_pack(score).translate(_INVERTED) if score else _ZERO) + member


def score_of(key: bytes) -> float:
    """The score in an order key."""
    if key[0] & 0x80:
        return -float(_unpack(key)[0])
    return float(_unpack(key[:SCORE_BYTES].translate(_INVERTED))[0])


def after_score(score: float) -> bytes:
    """The least bytes that sort after the order keys of all members with this score."""
    key = int.from_bytes(order_key(score, b""), "big") + 1
    return key.to_bytes(SCORE_BYTES, "big")
