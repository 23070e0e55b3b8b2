"""Strings, including those used as bitmaps and HyperLogLogs."""

from typing import Final

from meridian_resp.keyspace.pages import PagedString

VALUE: Final = PagedString
MODULES: Final = (
    "commands", "conditions", "ranges", "numbers", "lcs", "bitmaps", "bitfields", "hyperloglogs",
)  # fmt: skip
