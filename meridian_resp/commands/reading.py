"""Reading keys, with the hits and misses that INFO counts.

As in Redis, only reads count. Looking at a value before overwriting it does not.
"""

from typing import TYPE_CHECKING

from meridian_resp.errors import WRONG_TYPE, CommandError
from meridian_resp.keyspace.collection import Collection
from meridian_resp.keyspace.database import string_in
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.values import Entry, Live
from meridian_resp.protocol.replies import ZERO, integer

if TYPE_CHECKING:
    from meridian_resp.keyspace.database import Database
    from meridian_resp.session.context import Context


def read(context: Context, key: bytes) -> Live | None:
    """Returns the value of a key, or None; counts a hit or a miss, and publishes a miss."""
    live = look_up(context, key)
    if live is None:
        context.server.notifications.missed(context.database, key)
    return live


def look_up(context: Context, key: bytes) -> Live | None:
    """Returns the value of a key, or None; counts a hit or a miss."""
    live = context.database.get(key)
    if live is None:
        context.keyspace.counters.misses += 1
    else:
        context.keyspace.counters.hits += 1
    return live


def read_string(context: Context, key: bytes) -> bytes | None:
    """Like `read`, for a string. Raises CommandError WRONGTYPE."""
    live = look_up(context, key)  # not through `read`, which would cost GET another call
    if live is None:
        context.server.notifications.missed(context.database, key)
        return None
    return string_in(context.database, key, live)


def read_collection[C: Collection](context: Context, key: bytes, collection: type[C]) -> C | None:
    """Like `read`, for a collection. Raises CommandError WRONGTYPE."""
    counters = context.keyspace.counters
    try:
        found = context.database.get_collection(key, collection)
    except CommandError:
        counters.hits += 1
        raise
    if found is None:
        counters.misses += 1
        context.server.notifications.missed(context.database, key)
    else:
        counters.hits += 1
    return found


def read_elements[C: Collection](context: Context, key: bytes, collection: type[C]) -> C | None:
    """Like `read_collection`, for a command that can use a part (keyspace/on_disk.py)."""
    counters = context.keyspace.counters
    try:
        found = context.database.open_collection(key, collection)
    except CommandError:
        counters.hits += 1
        raise
    if found is None:
        counters.misses += 1
        context.server.notifications.missed(context.database, key)
    else:
        counters.hits += 1
    return found


def length_reply(context: Context, key: bytes, kind: Kind) -> bytes:
    """Like `read`, but replies with only the length. Raises CommandError WRONGTYPE."""
    live = read(context, key)
    if live is None:
        return ZERO
    if isinstance(live, bytes) or live.kind != kind:
        raise CommandError(WRONG_TYPE)
    if 0 < live.fields_due_ms <= context.now_ms:
        return integer(len(context.database.value_of(key, live)))
    return integer(len(live.value))


def string_with_expiry(database: Database, key: bytes) -> tuple[bytes | None, int]:
    """Returns the string (or None) and its expiry (Unix ms, 0 for never). Counts no hit.

    Raises:
        CommandError: WRONGTYPE, the key holds another type.
    """
    live = database.get(key)
    return string_in(database, key, live), live.expire_at_ms if isinstance(live, Entry) else 0
