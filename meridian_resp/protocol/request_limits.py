"""The limits of requests, and the error for invalid requests.

The limits and messages are those of Redis 7.0 (`server.h`, `networking.c`), because client
libraries compare them.
"""

from typing import Final

import attrs
from attrs.validators import ge

INT_MAX: Final = 2_147_483_647
BULK_BYTES_MAX_MIN: Final = 2048
ARGUMENTS_MAX_MIN: Final = 10_000
LINE_BYTES_MAX_MIN: Final = 16


@attrs.define(slots=True, eq=False, kw_only=True)
class RequestLimits:
    """Limits of a request. All sessions share one object, which may change at run time.

    Attributes:
        bulk_bytes_max: maximum length of an argument, the option `proto-max-bulk-len`.
        arguments_max: maximum number of arguments of a command.
        line_bytes_max: maximum length of an inline command, and of a line with a length.
        unauthenticated_arguments_max: maximum number of arguments before authentication.
        unauthenticated_bulk_bytes_max: maximum length of an argument before authentication.

    Each limit has a minimum, so that the fast parser can accept small requests without checking
    it.

    Raises:
        ValueError: a limit is set below its minimum.
    """

    bulk_bytes_max: int = attrs.field(default=512 * 1024 * 1024, validator=ge(BULK_BYTES_MAX_MIN))
    arguments_max: int = attrs.field(default=INT_MAX, validator=ge(ARGUMENTS_MAX_MIN))
    line_bytes_max: int = attrs.field(default=64 * 1024, validator=ge(LINE_BYTES_MAX_MIN))
    unauthenticated_arguments_max: int = 10
    unauthenticated_bulk_bytes_max: int = 16 * 1024


class ProtocolError(Exception):
    """A client sent an invalid request. Its connection is closed after the error reply.

    Attributes:
        text: the message of Redis, for example `Protocol error: invalid bulk length`. It may
            contain a byte of the request; bytes that are not UTF-8 are surrogate escapes.
        commands: the complete commands before the error, in order. They are executed first.
    """

    def __init__(self, reason: str, commands: list[list[bytes]]) -> None:
        self.text = f"Protocol error: {reason}"
        self.commands = commands
        super().__init__(self.text)

    @property
    def reply(self) -> bytes:
        """The encoded error reply, which is the same in both protocol versions."""
        return b"-ERR " + self.text.encode("utf-8", "surrogateescape") + b"\r\n"
