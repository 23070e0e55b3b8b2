"""Sets."""

from typing import Final

from meridian_resp.types.sets.value import Set

VALUE: Final = Set
MODULES: Final = ("commands", "set_operations")
