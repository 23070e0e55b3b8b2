"""Decoders skip unknown fields at the end of a record, and recurse to do so."""

from typing import TYPE_CHECKING

import pytest

from meridian_resp.types.hashes.value import Hash
from meridian_resp.types.lists.value import List
from meridian_resp.types.sets.value import Set
from meridian_resp.types.sorted_sets.value import SortedSet
from meridian_resp.types.streams.value import Stream
from storage.errors import CorruptionError

if TYPE_CHECKING:
    from meridian_resp.keyspace.collection import Collection

ARRAY, MAP = b"\x90", b"\x80"
#: Arrays within arrays, too deep for a stack of 8 MB, and without an innermost element.
NESTED = b"\x91" * 1_000_000


@pytest.mark.parametrize(
    ("kind", "fields"),
    [(Hash, MAP + MAP), (List, ARRAY), (Set, ARRAY), (SortedSet, MAP), (Stream, ARRAY)],
)
def test_a_deeply_nested_record_counts_as_damaged(kind: type[Collection], fields: bytes) -> None:
    with pytest.raises(CorruptionError, match=r"recursion|overflow|truncated"):
        kind.unpack(bytes([0x91 + len(fields)]) + fields + NESTED)
