"""Hashes."""

from __future__ import annotations

from typing import Final

from meridian_resp.types.hashes.value import Hash

VALUE: Final = Hash
MODULES: Final = ("commands", "expiry")
