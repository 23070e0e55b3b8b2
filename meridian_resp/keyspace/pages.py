"""Long strings that are stored as pages, so that a change writes only the pages that it touches.

A paged string is a collection whose elements are its pages. Bytes that no page has are zero. The
last page always exists and ends where the string ends. The summary counts the pages and their
bytes, so loading tells a lost page from a page of zeros. docs/formats/keys-and-records.md has the
encoding.
"""

import struct
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import TYPE_CHECKING, Final

import msgspec

from meridian_resp.keyspace.collection import ChangedElement, Collection, Element, Summary
from meridian_resp.keyspace.digests import mixed
from meridian_resp.keyspace.kinds import Kind
from storage.codec import decode_struct
from storage.errors import CorruptionError

if TYPE_CHECKING:
    from meridian_resp.config.settings import Settings

#: Part of the format on disk. Only tests change it.
PAGE_BYTES = 4096
_ZEROS: Final = bytes(PAGE_BYTES)
#: The kind of the elements.
_PAGE: Final = 6
#: The highest value of `value-size-max-bytes`.
_LENGTH_MAX: Final = 1 << 29
_SUFFIX: Final = struct.Struct(">BQ")


class PackedPages(msgspec.Struct, array_like=True):
    pages: list[Element]


_decoder = msgspec.msgpack.Decoder(PackedPages)


class PagedString(Collection):
    """The pages of a string.

    Attributes:
        pages: by the offset of their first byte. A page may be shorter than `PAGE_BYTES`.
        length: of the string.
    """

    __slots__ = ("length", "pages")

    kind = Kind.PAGED_STRING
    empty_bytes = 300
    element_bytes = 110

    def __init__(self) -> None:
        self.pages: dict[int, bytes] = {}
        self.length = self.count = self.content_bytes = 0
        self.changes = None

    def page(self, offset: int) -> bytes:
        return self.pages.get(offset, b"")

    def whole(self) -> bytes:
        return PagedView(self.length, self.page)[:]

    def apply(self, change: Mapping[int, bytes]) -> int:
        """Replaces pages; see `PagedView.written`."""
        pages, changes, rewritten = self.pages, self.changes, 0
        former_last = _last_offset(self.length)
        for offset, page in change.items():
            self.length = max(self.length, offset + len(page))
        last = _last_offset(self.length)
        if last != former_last and pages:  # that page may consist of zeros
            change = {former_last: pages[former_last], **change}
        for offset, page in change.items():
            old = pages.get(offset, b"")
            new = b"" if offset != last and _ZEROS.startswith(page) else page
            if new == old:
                continue
            if new:
                pages[offset] = new
            else:
                del pages[offset]
            self.content_bytes += len(new) - len(old)
            if changes is not None and offset not in changes:
                changes[offset] = None
                rewritten += len(old)
        self.count = len(pages)
        return rewritten

    def copy(self) -> PagedString:
        copied = PagedString()
        copied.apply(self.pages)
        return copied

    def free(self, count: int) -> bool:
        for _ in range(min(count, len(self.pages))):
            self.pages.popitem()
        return bool(self.pages)

    def encoding(self, settings: Settings) -> str:
        return "raw"

    def digest(self, digest: bytes) -> bytes:
        return mixed(digest, self.whole())

    def pack(self) -> bytes:
        return msgspec.msgpack.encode(PackedPages(sorted(self.records())))

    @classmethod
    def unpack(cls, packed: bytes) -> PagedString:
        value = cls()
        value.load(decode_struct(_decoder, packed, "a string").pages)
        if not value.count:
            raise CorruptionError("", None, "a paged string has no page")
        return value

    def records(self) -> Iterator[Element]:
        return ((page_suffix(offset), page) for offset, page in self.pages.items())

    def load(self, elements: Iterable[Element]) -> None:
        for suffix, page in elements:
            offset = _offset_in(suffix)
            if offset % PAGE_BYTES or offset < self.length or not 0 < len(page) <= PAGE_BYTES:
                raise CorruptionError("", None, "a string has an invalid page")
            self.pages[offset] = page
            self.length = offset + len(page)
            self.content_bytes += len(page)
        self.count = len(self.pages)

    def take_changes(self) -> list[ChangedElement]:
        changed, self.changes = self.changes or {}, {}
        return [(page_suffix(offset), self.pages.get(offset)) for offset in changed]

    def bounds(self) -> tuple[bytes, bytes]:
        return page_suffix(0), page_suffix(self.length)


class PagedView:
    """A long string as one command sees it, with slices like those of a bytearray.

    Args:
        length: of the string.
        read_page: returns the page at an offset; empty for a page of zeros.

    Attributes:
        written: the pages that differ from those of the string after assignments.
    """

    __slots__ = ("_length", "_read_page", "written")

    def __init__(self, length: int, read_page: Callable[[int], bytes]) -> None:
        self._length = length
        self._read_page = read_page
        self.written: dict[int, bytes] = {}

    def __len__(self) -> int:
        return self._length

    def __getitem__(self, part: slice) -> bytes:
        start, stop, _ = part.indices(self._length)
        if start >= stop:
            return b""
        written, read_page, zeros = self.written, self._read_page, _ZEROS[:PAGE_BYTES]
        offsets = range(start - start % PAGE_BYTES, stop, PAGE_BYTES)
        pieces = [
            (written.get(offset) or read_page(offset) or zeros).ljust(PAGE_BYTES, b"\0")
            for offset in offsets
        ]
        pieces[-1] = pieces[-1][: stop - offsets[-1]]
        pieces[0] = pieces[0][start - offsets[0] :]
        return b"".join(pieces)

    def __setitem__(self, part: slice, piece: bytes) -> None:
        """Overwrites `len(piece)` bytes from `part.start` on. The string grows if necessary."""
        start, stop = part.start, part.start + len(piece)
        for offset in range(start - start % PAGE_BYTES, stop, PAGE_BYTES) if piece else ():
            page = self.written.get(offset) or self._read_page(offset)
            at = max(start - offset, 0)
            new = piece[offset + at - start : offset + PAGE_BYTES - start]
            end = at + len(new)
            if offset + end > self._length or page[at:end].ljust(len(new), b"\0") != new:
                self.written[offset] = page[:at].ljust(at, b"\0") + new + page[end:]
                self._length = max(self._length, offset + end)


def pages_of(text: bytes) -> dict[int, bytes]:
    return {at: text[at : at + PAGE_BYTES] for at in range(0, len(text), PAGE_BYTES)}


def page_suffix(offset: int) -> bytes:
    """Returns the end of the storage key of a page."""
    return _SUFFIX.pack(_PAGE, offset)


def stored_length(summary: Summary) -> int:
    """Returns the length of a string whose pages are not loaded. Raises CorruptionError."""
    return _offset_in(summary.bounds[1])


def _offset_in(suffix: bytes) -> int:
    offset = int.from_bytes(suffix[1:])
    if offset > _LENGTH_MAX or suffix != page_suffix(offset):
        raise CorruptionError("", None, "a string has an invalid offset")
    return offset


def _last_offset(length: int) -> int:
    return (length - 1) // PAGE_BYTES * PAGE_BYTES
