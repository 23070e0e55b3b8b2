"""LCS: the longest common subsequence of two strings.

Redis fills the classic table of N x M lengths. Here a row of the table is one integer: bit j is 0
where the length grows between column j and j + 1. The next row follows from the last by one
addition and a few logical operations over all columns at once (Crochemore, Iliopoulos, Pinzon and
Reid, "A fast and practical bit-vector algorithm for the longest common subsequence problem",
2001), so a row of thousands of columns costs about a microsecond. All rows are kept, a bit per
cell, so that backtracking finds the same subsequence and ranges as Redis.

A table with many cells or many rows is worked on in slices.
"""

from collections.abc import Generator
from typing import TYPE_CHECKING, Final

import attrs

from meridian_resp.commands.arguments import integer_argument
from meridian_resp.commands.declarations import integer, word
from meridian_resp.commands.reading import read
from meridian_resp.errors import SYNTAX, CommandError
from meridian_resp.keyspace.database import string_in
from meridian_resp.keyspace.values import Live
from meridian_resp.protocol.replies import Map, Reply, array, bulk
from meridian_resp.protocol.replies import integer as integer_reply
from meridian_resp.session.handlers import command
from meridian_resp.session.outcomes import Outcome, Slices, run_to_end
from meridian_resp.session.registry import Argument, Flag, Group, Keys
from meridian_resp.types.strings.parts import is_string

if TYPE_CHECKING:
    from meridian_resp.session.context import Context

#: Cells of the table (bits) that are filled in one slice: well below a millisecond.
CELLS_AT_ONCE: Final = 1_000_000
#: Rows that are filled, or steps of the walk back, in one slice if the rows are short.
STEPS_AT_ONCE: Final = 2_000
#: Size of a cell in Redis, which refuses tables above proto-max-bulk-len.
REDIS_CELL_BYTES: Final = 4

NOT_STRINGS: Final = "ERR The specified keys must contain string values"
BOTH_FORMS: Final = "ERR If you want both the length and indexes, please just use IDX."
TOO_LARGE: Final = "ERR Insufficient memory, transient memory for LCS exceeds proto-max-bulk-len"


@attrs.define(eq=False)
class LcsOptions:
    """Options of LCS as given."""

    wants_length: bool = False
    wants_ranges: bool = False
    wants_range_lengths: bool = False
    range_length_min: int = 0


@attrs.frozen
class CommonRange:
    """A common substring: its start in each string, and its length."""

    first_start: int
    second_start: int
    length: int


@attrs.frozen
class Subsequence:
    """A longest common subsequence and its matching ranges, last ones first."""

    text: bytes
    ranges: tuple[CommonRange, ...]


@command(
    "LCS", arity=-3, flags=Flag.READONLY | Flag.LONG, group=Group.STRING, since="7.0.0",
    summary="Returns the longest common subsequence of the strings at two keys.",
    complexity="O(N*M) where N and M are the lengths of the two strings",
    keys=[Keys(("RO", "access"), last=1)], categories=["@string"],
    arguments=[
        Argument("key1", "key", key_spec_index=0),
        Argument("key2", "key", key_spec_index=0),
        word("len", optional=True),
        word("idx", optional=True),
        integer("len", "MINMATCHLEN", optional=True),
        word("withmatchlen", optional=True),
    ],
)  # fmt: skip
def lcs(context: Context, arguments: list[bytes]) -> Outcome:
    """LCS key1 key2 [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]."""
    values = [read(context, key) for key in arguments[1:3]]
    first = _string(context, arguments[1], values[0])
    second = _string(context, arguments[2], values[1])
    options = _parse_options(arguments)
    cells = (len(first) + 1) * (len(second) + 1)
    if cells * REDIS_CELL_BYTES > context.settings.proto_max_bulk_len_bytes:
        raise CommandError(TOO_LARGE)
    outcome = Slices(_answer(first, second, options))
    return outcome if cells > CELLS_AT_ONCE or len(first) > STEPS_AT_ONCE else run_to_end(outcome)


def _string(context: Context, key: bytes, live: Live | None) -> bytes:
    if live is not None and not is_string(live):
        raise CommandError(NOT_STRINGS)
    return string_in(context.database, key, live) or b""


def _parse_options(arguments: list[bytes]) -> LcsOptions:
    options = LcsOptions()
    index = 3
    while index < len(arguments):
        name = arguments[index].upper()
        if name == b"IDX":
            options.wants_ranges = True
        elif name == b"LEN":
            options.wants_length = True
        elif name == b"WITHMATCHLEN":
            options.wants_range_lengths = True
        elif name == b"MINMATCHLEN" and index + 1 < len(arguments):
            index += 1
            options.range_length_min = max(integer_argument(arguments[index]), 0)
        else:
            raise CommandError(SYNTAX)
        index += 1
    if options.wants_length and options.wants_ranges:
        raise CommandError(BOTH_FORMS)
    return options


def _answer(first: bytes, second: bytes, options: LcsOptions) -> Generator[None, None, Reply]:
    places = yield from _find_places(first, second)
    rows = yield from _fill_rows(first, len(second), places)
    # Bits that are 0 in the last row are the columns where the length grew.
    length = len(second) - rows[-1].bit_count()
    if options.wants_length:
        return integer_reply(length)
    found = yield from _walk_back(first, second, places, rows)
    if not options.wants_ranges:
        return bulk(found.text)
    matches = [
        _range_reply(item, options.wants_range_lengths)
        for item in found.ranges
        if item.length >= options.range_length_min
    ]
    return Map([(bulk(b"matches"), array(matches)), (bulk(b"len"), integer_reply(length))])


def _range_reply(item: CommonRange, with_length: bool) -> bytes:
    parts = [
        array([integer_reply(start), integer_reply(start + item.length - 1)])
        for start in (item.first_start, item.second_start)
    ]
    if with_length:
        parts.append(integer_reply(item.length))
    return array(parts)


def _find_places(first: bytes, second: bytes) -> Generator[None, None, dict[int, int]]:
    """Maps at least the bytes common to both strings to bit masks of their places in `second`."""
    places: dict[int, int] = {}
    for byte in set(first if len(first) < len(second) else second):
        bits = second.translate(bytes(0x31 if value == byte else 0x30 for value in range(256)))
        # int() of base 2 reads the first column as the highest bit: reverse the text.
        places[byte] = int(bits[::-1], 2)
        yield
    return places


def _steps_at_once(columns: int) -> int:
    return min(CELLS_AT_ONCE // (columns + 1) + 1, STEPS_AT_ONCE)


def _fill_rows(
    first: bytes, columns: int, places: dict[int, int]
) -> Generator[None, None, list[int]]:
    """The rows of the table: one before the first byte of `first`, then one per byte."""
    everything = (1 << columns) - 1
    rows = [everything]
    row = everything
    rows_at_once = _steps_at_once(columns)
    for done, byte in enumerate(first, 1):
        matching = row & places.get(byte, 0)
        row = ((row + matching) | (row - matching)) & everything
        rows.append(row)
        if done % rows_at_once == 0:
            yield
    return rows


def _walk_back(
    first: bytes, second: bytes, places: dict[int, int], rows: list[int]
) -> Generator[None, None, Subsequence]:
    """Backtracks from the ends. On a tie it steps back in `second`, as Redis does."""
    at_first, at_second = len(first), len(second)
    text = bytearray()
    ranges: list[CommonRange] = []
    length = 0
    steps, steps_at_once = 0, _steps_at_once(len(second))
    while at_first and at_second:
        is_match = first[at_first - 1] == second[at_second - 1]
        if length and not is_match:
            ranges.append(CommonRange(at_first, at_second, length))
            length = 0
        if is_match:
            at_first -= 1
            at_second -= 1
            text.append(first[at_first])
            length += 1
        elif rows[at_first] >> (at_second - 1) & 1:
            # A step takes time for the whole row, so skip to the next match or growth.
            stops = places.get(first[at_first - 1], 0) | ~rows[at_first]
            at_second = (stops & ((1 << at_second) - 1)).bit_length()
        else:
            at_first -= 1
        steps += 1
        if steps % steps_at_once == 0:
            yield
    if length:
        ranges.append(CommonRange(at_first, at_second, length))
    text.reverse()
    return Subsequence(bytes(text), tuple(ranges))
