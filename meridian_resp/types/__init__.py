"""The data types: one package for each, with its value and its commands.

A package defines `VALUE`, the class of its cached values (most strings are plain bytes instead),
and `MODULES`, the names of its modules with commands.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from meridian_resp.keyspace.collection import Collection

#: The packages of all data types. A new type is registered here.
TYPES: Final = ("strings", "hashes", "lists", "sets", "sorted_sets", "streams", "json")


def collection_classes() -> dict[int, type[Collection]]:
    """The class of each kind of collection, for the keyspace."""
    classes = [import_module(f"{__name__}.{name}").VALUE for name in TYPES]
    return {value.kind: value for value in classes}
