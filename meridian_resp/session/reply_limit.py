"""Applies the hard limit of `client-output-buffer-limit` while a reply is built.

server/output.py sees only complete replies. That is too late for a command like MGET, where each
few bytes of the request can add a megabyte to the reply.

The commands of a script have a fixed limit instead, and the script ends if one exceeds it.
"""

import sys
from typing import TYPE_CHECKING, Final

from meridian_resp.errors import CommandError, reply_too_long
from meridian_resp.protocol.replies import Array, Reply, bulk, error
from meridian_resp.session.session import InternalSession

if TYPE_CHECKING:
    from collections.abc import Iterable

    from meridian_resp.session.context import Context

OPTION: Final = "client-output-buffer-limit"
#: Replies up to this size are always built, so usual commands need not look up the limit.
UNCHECKED_BYTES: Final = 1 << 20
#: Half of the memory limit of scripts, because Lua needs room for twice the size of a reply.
SCRIPT_REPLY_BYTES_MAX: Final = 128 << 20
#: A transaction never drops replies up to this size, because an error is not much shorter.
_KEPT_REPLY_BYTES: Final = 256


def reply_bytes_max(context: Context) -> int:
    """Returns the limit for the running command. A primary's commands have none."""
    session, limit = context.session, context.settings.client_output_buffer_limit.normal.hard_bytes
    forwarded_by, _ = session.origin
    if isinstance(session, InternalSession) and forwarded_by is None:
        return sys.maxsize if context.script_client is None else SCRIPT_REPLY_BYTES_MAX
    return limit or sys.maxsize


def is_too_long(size: int, limit: int) -> bool:
    return size > limit and size > UNCHECKED_BYTES


def check_reply_size(size: int, limit: int) -> None:
    """Raises CommandError if `size` bytes exceed the result of `reply_bytes_max`."""
    if is_too_long(size, limit):
        raise CommandError(reply_too_long(limit, OPTION))


def may_drop(reply: bytes) -> bool:
    """Returns whether a transaction above the limit may replace this reply by an error."""
    # Keep a failure visible. Subclasses like LastingReply matter if the tick is undone.
    return len(reply) > _KEPT_REPLY_BYTES and type(reply) is bytes and not reply.startswith(b"-")


def is_refused_in_script(reply: bytes) -> bool:
    """Returns whether this is the error of `check_reply_size` for a command of a script."""
    if not reply.startswith(b"-ERR The reply"):
        return False
    return reply == error(reply_too_long(SCRIPT_REPLY_BYTES_MAX, OPTION))


def limited_values(context: Context, values: Iterable[bytes | None]) -> Reply:
    """Returns an array of bulk strings and nulls. Raises CommandError if it is too long."""
    items: list[Reply] = []
    size = 0
    for value in values:
        if value is None:
            items.append(None)
            continue
        if (size := size + len(value)) > UNCHECKED_BYTES:
            check_reply_size(size, reply_bytes_max(context))
        items.append(bulk(value))
    return Array(items)
