"""Streams, with consumer groups."""

from typing import Final

from meridian_resp.types.streams.value import Stream

VALUE: Final = Stream
MODULES: Final = ("adding", "reading", "consumer_groups", "pending", "deleting", "inspecting")
