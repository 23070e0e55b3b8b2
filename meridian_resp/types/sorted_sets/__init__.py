"""Sorted sets."""

from typing import Final

from meridian_resp.types.sorted_sets.value import SortedSet

VALUE: Final = SortedSet
MODULES: Final = ("adding", "removing", "reading", "ranges", "set_operations", "blocking", "geo")
