"""Encodes the structs of messages, the cluster map and the journal.

A struct is a msgpack array of its fields, a quarter of the size of a msgpack map with field names.
Ids are 16 bytes, or text where they are keys of a mapping. The decoder checks types and bounds,
and rejects unknown fields.
"""

from typing import Annotated, Any

import msgspec

from cluster.errors import ClusterError
from cluster.identity import ClusterId, NodeId, id_from_bytes, id_to_bytes, parse_id

#: The limit for counters, terms and indexes, so that sums fit into 64 bits.
NUMBER_MAX = 1 << 62
Number = Annotated[int, msgspec.Meta(ge=0, le=NUMBER_MAX)]


class Value(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """Base of the structs that are stored or sent. Unknown fields are an error."""


class EncodingError(ClusterError):
    """The bytes are invalid. `reason` names the first wrong value."""

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason

    def __str__(self) -> str:
        return self.reason


def encode(value: object) -> bytes:
    return _encoder.encode(value)


def decode[T](data: bytes | memoryview, kind: type[T]) -> T:
    """Decodes a value of this type, or raises `EncodingError`."""
    try:
        value: T = _decoder(kind).decode(data)
    except (ValueError, RecursionError) as failure:  # msgspec raises more than `DecodeError`
        raise EncodingError(str(failure)) from failure
    return value


def encode_custom(value: object) -> bytes:
    """The msgspec hook for ids."""
    assert isinstance(value, (NodeId, ClusterId)), value
    return id_to_bytes(value)


def decode_custom(kind: type, value: object) -> object:
    """The msgspec hook for ids. Raises `ValueError` for other bytes."""
    if isinstance(value, bytes):
        return kind(id_from_bytes(value))
    if isinstance(value, str):
        return kind(parse_id(value))
    raise ValueError("not an id")


def _decoder(kind: Any) -> msgspec.msgpack.Decoder[Any]:
    decoder = _decoders.get(kind)
    if decoder is None:
        decoder = _decoders[kind] = msgspec.msgpack.Decoder(kind, dec_hook=decode_custom)
    return decoder


_decoders: dict[Any, msgspec.msgpack.Decoder[Any]] = {}
_encoder = msgspec.msgpack.Encoder(enc_hook=encode_custom)
