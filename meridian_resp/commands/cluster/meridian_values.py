"""Converts values of the cluster to JSON, for MERIDIAN and `/status`.

Frozen values become objects with the names of their attributes, so new statistics appear without a
change here. Ids and endpoints are their usual text, sets of slots are ranges (`0-99 200`),
enumerations their names in lower case. JSON has no infinity: an infinite phi is null.
"""

import enum
import json
import math
from collections.abc import Mapping, Sequence, Set
from typing import cast

import attrs
import msgspec

from cluster.identity import Endpoint
from cluster.membership.node_metadata import Role
from cluster.overview import Moves, PartitionState
from cluster.slots import SlotSet

type JsonValue = str | int | float | bool | Sequence[JsonValue] | Mapping[str, JsonValue] | None
JsonObject = Mapping[str, JsonValue]


def plain(value: object) -> JsonValue:
    """Returns a value of the cluster as JSON values.

    Raises:
        TypeError: its type cannot be converted.
    """
    if value is None or isinstance(value, bool | str):
        return value
    if isinstance(value, Moves | PartitionState):  # large, and made of JSON's own types
        return cast("JsonValue", msgspec.to_builtins(value, enc_hook=str))
    if isinstance(value, Endpoint | SlotSet):
        return str(value)
    if isinstance(value, Role):
        return roles_of(value)
    if isinstance(value, enum.Enum):
        return value.name.lower()
    if isinstance(value, int | float):
        return value if math.isfinite(value) else None
    if isinstance(value, bytes):
        return value.hex()
    if isinstance(value, Mapping):
        return {key_of(key): plain(item) for key, item in value.items()}
    if isinstance(value, Set):
        return sorted((plain(item) for item in value), key=str)
    if isinstance(value, Sequence):
        return [plain(item) for item in value]
    if isinstance(value, msgspec.Struct):
        return {name: plain(getattr(value, name)) for name in value.__struct_fields__}
    kind = type(value)
    if attrs.has(kind):
        return {field.name: plain(getattr(value, field.name)) for field in attrs.fields(kind)}
    raise TypeError(f"no form in JSON for {value!r}")


def key_of(key: object) -> str:
    """Converts the key of a mapping to a JSON key."""
    named = plain(key)
    return named if isinstance(named, str) else str(named)


def roles_of(roles: Role) -> list[JsonValue]:
    """Returns the name of each role."""
    return [str(role.name).lower() for role in roles]


def encode(document: JsonValue) -> bytes:
    """Returns a document as one line of JSON in ASCII."""
    return json.dumps(document, ensure_ascii=True, separators=(",", ":")).encode()
