"""Divides the stream that a primary sends to its replicas into commands and transactions."""

from collections.abc import Iterator, Mapping
from itertools import chain
from typing import Final

import attrs
import msgspec

from meridian_resp.commands.declarations import REPLAYED
from meridian_resp.keyspace.values import OVERHEAD_BYTES
from meridian_resp.protocol.numbers import INT64_MAX, parse_int64
from meridian_resp.protocol.request_limits import ProtocolError, RequestLimits
from meridian_resp.protocol.strict_requests import StrictRequestParser
from meridian_resp.transfer.psync import LinkError
from meridian_resp.types.streams.adding import GROUP_MODES, MODES

#: Limit of a command or transaction that has not arrived completely.
_INCOMPLETE_BYTES_MAX: Final = 1 << 30
#: The parser gets pieces of this length, because the rest of a piece is copied for each command.
_PIECE_BYTES: Final = 4096
#: Meridian sends the definitions of its indexes as PING with a message that begins with this.
#: All replicas get the same bytes, and one that is not Meridian must be able to run them.
INDEXES_MARK: Final = b"meridian-indexes "
#: What RediSearch sends for its indexes. They change no key: the deletions of DD arrive as DEL.
OF_REDISEARCH: Final = frozenset(
    b"FT._CREATEIFNX FT._ALTERIFNX FT._DROPINDEXIFX FT._ALIASADDIFNX FT._ALIASDELIFX"
    b" FT.ALIASUPDATE FT.SYNUPDATE FT.DICTADD FT.DICTDEL".split()
)
PRODUCER_IDS_NOTE: Final = "the ids by which XADD IDMP finds duplicates"
#: With these options, Redis sorts and leaves the order of ties open. That order depends on its
#: C library, on its partial sort, and on the seed of its hash tables.
_UNSTABLE: Final = {
    b"SORT": {b"BY", b"ALPHA"},
    b"GEOSEARCHSTORE": {b"COUNT"},
    b"GEORADIUS": {b"COUNT"},
    b"GEORADIUSBYMEMBER": {b"COUNT"},
}
_OPERATORS: Final = ([b"="], [b"~"])
#: The options of XADD and XTRIM, with the number of their values.
_STREAM_OPTIONS: Final = {
    b"MAXLEN": 1, b"MINID": 1, b"LIMIT": 1, b"NOMKSTREAM": 0, **dict.fromkeys(MODES, 0),
    b"IDMP": 2, b"IDMPAUTO": 1,
}  # fmt: skip


@attrs.define
class Unit:
    """What must be applied as a whole. `end` is the offset after it.

    The names of the commands are in upper case. MULTI, EXEC and REPLCONF are left out: `Backlog`
    acknowledges each new offset, which also answers REPLCONF GETACK.
    """

    commands: list[list[bytes]]
    is_transaction: bool
    end: int


def estimate_written(commands: list[list[bytes]]) -> int:
    """Returns the bytes that commands write if each argument is an element of its key.

    That covers the effects of one command, which a primary sends as a transaction, such as the
    XCLAIMs of XREADGROUP. It does not cover commands that copy or expand data.
    """
    total = 0
    for words in commands:
        key_bytes = len(words[1]) if len(words) > 1 else 0
        total += sum(map(len, words)) + len(words) * (key_bytes + OVERHEAD_BYTES)
    return total


class CommandReader:
    """Reads the stream from an offset on.

    Attributes:
        fed: the offset after the last byte.
        transaction: the commands after a MULTI whose EXEC has not arrived.
    """

    def __init__(self, offset: int) -> None:
        self._parser = StrictRequestParser(RequestLimits(bulk_bytes_max=_INCOMPLETE_BYTES_MAX))
        #: The offsets after the last command, and after the last unit.
        self.fed = self._parsed = self._complete = offset
        self.transaction: list[list[bytes]] | None = None

    def feed(self, data: bytes) -> Iterator[Unit]:
        """Yields the units that are complete now. Raises LinkError."""
        for command in self._commands(data):
            name = command[0] = command[0].upper()
            commands, transaction = [] if name == b"REPLCONF" else [command], self.transaction
            if transaction is None and name == b"MULTI":
                self.transaction = []
            elif transaction is not None and name != b"EXEC":
                transaction += commands
            else:
                self.transaction, self._complete = None, self._parsed
                is_transaction = transaction is not None
                yield Unit(
                    commands if transaction is None else transaction, is_transaction, self._parsed
                )
        if self.fed - self._complete > _INCOMPLETE_BYTES_MAX:
            raise LinkError(f"the stream has a transaction above {_INCOMPLETE_BYTES_MAX} bytes")

    def _commands(self, data: bytes) -> Iterator[list[bytes]]:
        parser, start = self._parser, self.fed
        self.fed += len(data)
        at = 0
        while at < len(data):
            piece, found = data[at : at + _PIECE_BYTES], list[list[bytes]]()
            if start + at == self._parsed and not piece.startswith(b"*"):
                raise self._no_command()
            try:
                at += len(piece) - parser.read(piece, found, to_boundary=True)
            except ProtocolError:
                raise self._no_command() from None
            if found:
                self._parsed = start + at
                yield found[0]
            elif not parser.buffered:
                raise self._no_command()

    def _no_command(self) -> LinkError:
        return LinkError(f"the stream has something other than a command at offset {self._parsed}")


def indexes_command(definitions: Mapping[str, bytes]) -> list[bytes]:
    return [b"PING", INDEXES_MARK + msgspec.msgpack.encode(definitions)]


def deletes_inside_document(command: list[bytes]) -> bool:
    is_deletion = command[0] in (b"JSON.DEL", b"JSON.FORGET") and len(command) > 2
    return is_deletion and command[2] not in (b"$", b".")


def drop_unsupported(commands: list[list[bytes]]) -> tuple[list[list[bytes]], set[str]]:
    """Drops changes of state that a snapshot also loses. Returns the rest, and what is lost."""
    kept, omissions = [], set()
    for command in commands:
        options, rest = _stream_options(command) if command[0] == b"XADD" else ({}, [])
        if command[0] in OF_REDISEARCH:
            omissions.add("the search indexes of Redis")
        elif command[0] in (b"XCFGSET", b"XIDMPRECORD"):
            omissions.add(PRODUCER_IDS_NOTE)
        elif options.pop(b"IDMP", None) or options.pop(b"IDMPAUTO", None):
            omissions.add(PRODUCER_IDS_NOTE)
            if rest[:1] != [b"*"]:  # Redis also sends rejected duplicates, still with `*`
                kept.append([*command[:2], *chain.from_iterable(options.values()), *rest])
        else:
            kept.append(command)
    return kept, omissions


def for_replay(command: list[bytes]) -> list[bytes]:
    """Returns a command that has the same result here as in Redis, or fails."""
    name = command[0]
    if name in (b"XADD", b"XTRIM"):
        return _with_exact_trimming(command)
    if name in (b"HSETEX", b"HPEXPIREAT"):
        return _with_fields_last(command)
    has_counter = name == b"XGROUP" and len(command) == 7 and command[5] == b"ENTRIESREAD"
    if has_counter and (parse_int64(command[6]) or 0) < -1:  # it has overflowed in Redis
        return [*command[:6], b"%d" % INT64_MAX]
    if name in _UNSTABLE and _UNSTABLE[name] <= {*map(bytes.upper, command)}:
        return [*command, REPLAYED]
    return command


def _with_exact_trimming(command: list[bytes]) -> list[bytes]:
    """Redis makes the trimming of streams exact, but leaves LIMIT, which its replicas ignore.

    With DELREF or ACKED it is not always exact. These commands get the option `REPLAYED`:

    * `MINID = ms-seq`, which is also the form in which Redis sends `MINID ~`.
    * MAXLEN with ACKED, unless LIMIT shows that Redis has replaced `~` by the resulting length.
    """
    options, rest = _stream_options(command)
    was_approximate = options.pop(b"LIMIT", None) is not None
    if minid := options.get(b"MINID"):
        is_exact = b"=" not in minid or b"-" not in minid[-1]
    else:
        is_exact = was_approximate or b"ACKED" not in options
    mark = [] if is_exact or options.keys().isdisjoint(GROUP_MODES) else [REPLAYED]
    return [*command[:2], *mark, *chain.from_iterable(options.values()), *rest]


def _stream_options(command: list[bytes]) -> tuple[dict[bytes, list[bytes]], list[bytes]]:
    """Returns the words of each option of XADD or XTRIM, and the arguments after the options."""
    options, at = dict[bytes, list[bytes]](), 2
    while at < len(command) and (word := command[at].upper()) in _STREAM_OPTIONS:
        has_operator = word in (b"MAXLEN", b"MINID") and command[at + 1 : at + 2] in _OPERATORS
        end = at + 1 + has_operator + _STREAM_OPTIONS[word]
        options[word], at = command[at:end], end
    return options, command[at:]


def _with_fields_last(command: list[bytes]) -> list[bytes]:
    """Redis 8.8 also accepts options after the fields, and sends them in that place."""
    for at in range(2, len(command) - 1):
        if command[at].upper() == b"FIELDS":
            count = max(parse_int64(command[at + 1]) or 0, 0)
            end = at + 2 + count * (2 if command[0] == b"HSETEX" else 1)
            return command[:at] + command[end:] + command[at:end]
    return command
