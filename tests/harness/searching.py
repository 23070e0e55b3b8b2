"""A client of a simulated server that decodes replies, for tests of search indexes."""

import shlex
import struct
from typing import Any

import hiredis

from tests.harness.simulated_server import SimulatedServer, request


class Error(str):
    """An error reply."""


def vector(*numbers: float) -> bytes:
    return struct.pack(f"<{len(numbers)}f", *numbers)


def pairs(items: list[Any]) -> dict[Any, Any]:
    return dict(zip(items[::2], items[1::2], strict=True))


class Searcher:
    """Strings become `str`, in Latin-1. A command is a list, or a line with quotes of a shell."""

    def __init__(self, server: SimulatedServer | None = None) -> None:
        self.server = server or SimulatedServer().open()
        self._client = self.server.connect(buffer_bytes=1 << 26)
        self._reader = hiredis.Reader(encoding="latin-1", replyError=Error, notEnoughData=...)

    def send(self, *commands: str | list[Any]) -> None:
        lists = [shlex.split(one) if isinstance(one, str) else one for one in commands]
        self._client.send(b"".join([request(*one) for one in lists]))

    def take(self) -> list[Any]:
        self._reader.feed(self._client.take())
        return list(iter(self._reader.gets, ...))

    def pipeline(self, *commands: str | list[Any]) -> list[Any]:
        self.send(*commands)
        self.server.step()
        return self.take()

    def ask(self, *commands: str | list[Any]) -> Any:
        """Returns the last reply. The others must not be errors."""
        *others, last = self.pipeline(*commands)
        assert not [one for one in others if isinstance(one, Error)]
        return last

    def keys(self, query: str, *options: Any, dialect: int = 2) -> str:
        """Returns the keys that the index `i` finds, separated by spaces, or the error."""
        reply = self.ask(["FT.SEARCH", "i", query, "NOCONTENT", "DIALECT", dialect, *options])
        return reply if isinstance(reply, Error) else " ".join(reply[1:])
