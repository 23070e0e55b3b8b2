"""Exchanges values with Redis in its RDB encoding; see docs/formats/dump-payloads.md."""

from __future__ import annotations

from typing import Final

#: Modules of this package that declare commands.
MODULES: Final = ("commands", "migration")
