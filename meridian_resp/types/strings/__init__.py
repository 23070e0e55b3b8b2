"""Strings, including those used as bitmaps and HyperLogLogs."""

from __future__ import annotations

from typing import Final

VALUE: Final = None
MODULES: Final = (
    "commands", "conditions", "ranges", "numbers", "lcs", "bitmaps", "bitfields", "hyperloglogs",
)  # fmt: skip
