"""Reads and changes parts of a string, which is one record or has pages (keyspace/pages.py).

A string gets pages when it is changed in place and has at least `PAGED_BYTES_MIN` bytes
afterwards. It keeps them until it is replaced. A change loads all pages first; a short read does
not.
"""

from typing import TYPE_CHECKING, Final

from meridian_resp.commands.reading import read
from meridian_resp.errors import WRONG_TYPE, CommandError
from meridian_resp.keyspace import pages
from meridian_resp.keyspace.collection import Unloaded
from meridian_resp.keyspace.pages import PagedString, PagedView
from meridian_resp.keyspace.values import Entry, Live
from storage.keys import after_prefix, element_prefix
from storage.read_view import overlay_of
from storage.records import HEADER_BYTES, RecordType

if TYPE_CHECKING:
    from collections.abc import Callable

    from meridian_resp.keyspace.database import Database
    from meridian_resp.session.context import Context

#: Supports `len` and slices.
Text = bytes | PagedView

PAGED_BYTES_MIN = 16384
#: The version of the protocol between nodes that has paged strings.
PROTOCOL: Final = 5
#: The record of each page repeats the key, so a string with a longer key gets no pages.
_KEY_BYTES_MAX: Final = 1024
#: A command that reads more pages from storage loads the string.
_POINT_READS_MAX: Final = 32


def is_string(live: Live) -> bool:
    return (
        isinstance(live, bytes) or isinstance(live.value, bytes) or live.kind == PagedString.kind
    )


def read_text(context: Context, key: bytes, *, is_whole: bool = False) -> Text | None:
    """Like `read_string`, but does not join pages.

    With `is_whole`, all pages are loaded now. Otherwise a slice may raise NotInMemory.
    """
    live = read(context, key)
    if (
        isinstance(live, Entry)
        and isinstance(live.value, Unloaded)
        and live.kind == PagedString.kind
        and not is_whole
    ):
        length = pages.stored_length(live.value.summary)
        return PagedView(length, _point_reader(context.database, key, live))
    return _loaded_text(context.database, key, live)


def text_with_expiry(database: Database, key: bytes) -> tuple[Text | None, int]:
    """Like `string_with_expiry`, but does not join pages."""
    live = database.get(key)
    return _loaded_text(database, key, live), live.expire_at_ms if isinstance(live, Entry) else 0


def write_part(
    context: Context, key: bytes, old: Text | None, expire_at_ms: int, offset: int, piece: bytes
) -> int:
    """Overwrites or extends the result of `text_with_expiry`; returns the new length."""
    end = offset + len(piece)
    value = as_stored(context, key, old, end)
    if isinstance(value, PagedView):
        value[offset:end] = piece
        put_pages(context, key, old, expire_at_ms, value)
        return len(value)
    present = memoryview(value)  # a slice of bytes would copy them once more
    gap = bytes(max(offset - len(value), 0))
    value = b"".join((present[:offset], gap, piece, present[end:]))
    context.effects.put_string(context.database, key, value, expire_at_ms)
    return len(value)


def as_stored(context: Context, key: bytes, old: Text | None, end: int) -> Text:
    """Returns a string as a view if it has pages after a change that reaches up to `end`."""
    text = old or b""
    if (
        isinstance(text, PagedView)
        or max(len(text), end) < PAGED_BYTES_MIN
        or len(key) > _KEY_BYTES_MAX
        or not context.has_protocol(PROTOCOL)
    ):
        return text
    return PagedView(len(text), lambda offset: text[offset : offset + pages.PAGE_BYTES])


def put_pages(
    context: Context, key: bytes, old: Text | None, expire_at_ms: int, view: PagedView
) -> None:
    """Records the assignments to a view from `as_stored`."""
    if isinstance(old, PagedView):
        context.effects.change(context.database, key, PagedString.kind, view.written)
    else:
        value = PagedString()
        value.apply(pages.pages_of(old or b"") | view.written)
        context.effects.put(context.database, key, Entry(value.kind, value, expire_at_ms))


def _loaded_text(database: Database, key: bytes, live: Live | None) -> Text | None:
    if live is None or isinstance(live, bytes):
        return live
    if isinstance(live.value, bytes):
        return live.value
    if live.kind != PagedString.kind:
        raise CommandError(WRONG_TYPE)
    value = database.value_of(key, live)
    assert isinstance(value, PagedString)
    return PagedView(value.length, value.page)


def _point_reader(database: Database, key: bytes, entry: Entry) -> Callable[[int], bytes]:
    """Returns a function that reads the pages of a string that is not loaded.

    Pages change only while they are loaded, but a large string may leave the cache before storage
    has its changes. Then it is loaded. A missing page may be zeros or lost; loading decides that.
    """
    prefix, reads = element_prefix(database.storage_key(key), entry.generation), 0

    def read_page(offset: int) -> bytes:
        nonlocal reads
        if reads < _POINT_READS_MAX:
            reads += 1
            record = database.state.store.get(prefix + pages.page_suffix(offset)) or b""
            size = len(record) - HEADER_BYTES
            is_page = 0 < size <= pages.PAGE_BYTES and record[0] == RecordType.ELEMENT
            if is_page and _is_applied(database, entry, prefix):
                return record[HEADER_BYTES:]
        value = database.value_of(key, entry)
        assert isinstance(value, PagedString)
        return value.page(offset)

    return read_page


def _is_applied(database: Database, entry: Entry, prefix: bytes) -> bool:
    """Returns whether a string is still not loaded, and storage has all its pages."""
    unloaded = entry.value
    if not isinstance(unloaded, Unloaded):
        return False
    if not unloaded.is_applied:
        records = overlay_of(database.unapplied(), prefix, after_prefix(prefix))
        unloaded.is_applied = next(records, None) is None
    return unloaded.is_applied
