"""JSON documents, with the commands of RedisJSON; see docs/json.md."""

from typing import Final

from meridian_resp.types.json.value import Document

VALUE: Final = Document
MODULES: Final = ("reading", "writing", "updating")
