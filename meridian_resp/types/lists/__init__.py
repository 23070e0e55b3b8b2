"""Lists."""

from typing import Final

from meridian_resp.types.lists.value import List

VALUE: Final = List
MODULES: Final = ("pushing", "ranges", "blocking", "sorting")
