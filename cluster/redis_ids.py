"""Node ids in the form that Redis tools require: 40 hexadecimal digits.

These are the 32 digits of the UUID and eight zeros. Commands also accept the 32 digits alone, and
the UUID as `meridian-ctl` prints it.
"""

import re

from cluster.identity import NodeId, id_from_bytes, id_to_bytes, parse_id

_PADDING = "0" * 8
_DIGITS = re.compile(r"([0-9a-f]{32})(?:0{8})?")


def to_redis_id(node: NodeId) -> str:
    return id_to_bytes(node).hex() + _PADDING


def from_redis_id(text: str) -> NodeId:
    """Parses any of the three forms, or raises `ValueError`."""
    lowered = text.strip().lower()
    digits = _DIGITS.fullmatch(lowered)
    if digits:
        return NodeId(id_from_bytes(bytes.fromhex(digits.group(1))))
    return NodeId(parse_id(lowered))
