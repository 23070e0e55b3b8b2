"""A JSON document, cached and stored as its compact text (docs/formats/keys-and-records.md).

A command decodes the text into a tree of its own, changes the tree and encodes it again. So a
command that fails has changed nothing, and a document takes little more memory than its text. The
price is that a command with a path takes time in proportion to the whole document.
"""

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, ClassVar, Final

import msgspec

from meridian_resp.keyspace.collection import ChangedElement, Collection, Element
from meridian_resp.keyspace.digests import mixed
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.types.json.texts import Json
from storage.errors import CorruptionError

if TYPE_CHECKING:
    from meridian_resp.config.settings import Settings

_check_syntax: Final = msgspec.json.Decoder(msgspec.Raw).decode
_ONE_RECORD: Final = "a JSON document has no records of elements"


class Document(Collection):
    """A collection whose only element is the text, so it is always packed.

    A change is the new text, as `texts.normalize` returns it.
    """

    __slots__ = ("text",)

    kind: ClassVar[Kind] = Kind.JSON
    empty_bytes: ClassVar[int] = 70
    element_bytes: ClassVar[int] = 40

    def __init__(self, text: bytes = b"") -> None:
        self.changes = None
        self.apply(text)

    def apply(self, change: bytes) -> None:
        self.text = change
        self.count, self.content_bytes = int(bool(change)), len(change)

    def decode(self) -> Json:
        """Returns a new tree of dictionaries, lists and scalars. Raises CorruptionError."""
        try:
            return msgspec.json.decode(self.text)
        except (msgspec.DecodeError, UnicodeDecodeError, RecursionError) as failure:
            raise _damaged(failure) from None

    def copy(self) -> Document:
        return Document(self.text)

    def free(self, count: int) -> bool:
        return False

    def encoding(self, settings: Settings) -> str:
        return "raw"

    def digest(self, digest: bytes) -> bytes:
        return mixed(digest, self.text)

    def pack(self) -> bytes:
        return self.text

    @classmethod
    def unpack(cls, packed: bytes) -> Document:
        try:
            _check_syntax(packed)
        except (msgspec.DecodeError, RecursionError) as failure:
            raise _damaged(failure) from None
        return cls(packed)

    def records(self) -> Iterator[Element]:
        raise TypeError(_ONE_RECORD)

    def take_changes(self) -> list[ChangedElement]:
        raise TypeError(_ONE_RECORD)

    def load(self, elements: Iterable[Element]) -> None:
        raise CorruptionError("", None, _ONE_RECORD)


def _damaged(failure: Exception) -> CorruptionError:
    return CorruptionError("", None, f"a JSON document can't be decoded: {failure}")
