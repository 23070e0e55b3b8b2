"""The stored form of a definition; see docs/formats/keys-and-records.md, "System records"."""

from collections.abc import Mapping
from typing import Final

import msgspec

from meridian_resp.errors import CommandError

INDEXES_MAX: Final = 256
#: Of all definitions together. They are rewritten with each change.
_BYTES_MAX: Final = 512 << 10


class Stored(msgspec.Struct, frozen=True, array_like=True):
    """`arguments` are those of FT.CREATE after the name, followed by the fields of FT.ALTER."""

    arguments: tuple[bytes, ...]
    aliases: tuple[bytes, ...] = ()

    def encode(self) -> bytes:
        return msgspec.msgpack.encode(self)


def decode_stored(data: bytes) -> Stored:
    """A malformed definition has no arguments. It can be dropped, and affects no other."""
    try:
        return msgspec.msgpack.decode(data, type=Stored)
    except msgspec.DecodeError, RecursionError:
        return Stored(())


def check_joined(sources: Mapping[str, bytes]) -> Mapping[str, bytes]:
    """Like `check_sizes`. The last definition is new, and its name and aliases must be free."""
    *others, new = [
        {name.encode("latin-1", "replace"), *decode_stored(source).aliases}
        for name, source in sources.items()
    ]
    if not all(map(new.isdisjoint, others)):
        raise CommandError("ERR Another index has its name or one of its aliases")
    return check_sizes(sources)


def check_sizes(sources: Mapping[str, bytes]) -> Mapping[str, bytes]:
    """Returns the stored definitions, by name in Latin-1, if they are within the limits."""
    size = sum(map(len, sources)) + sum(map(len, sources.values()))
    if len(sources) > INDEXES_MAX or size > _BYTES_MAX:
        raise CommandError(
            f"ERR There may be at most {INDEXES_MAX} indexes, whose definitions together have at "
            f"most {_BYTES_MAX >> 10} KB"
        )
    return sources
