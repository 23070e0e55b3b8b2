"""Lua scripts: the runtime, the libraries that scripts use, and the commands."""

from typing import Final

#: Modules of this package that declare commands.
MODULES: Final = ("commands", "functions")
