"""Hashes."""

from typing import Final

from meridian_resp.types.hashes.value import Hash

VALUE: Final = Hash
MODULES: Final = ("commands", "expiry")
