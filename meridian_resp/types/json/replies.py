"""Converts JSON values to replies, in slices and within the limit of a reply."""

import enum
import re
from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Final

import attrs

from meridian_resp.errors import CommandError
from meridian_resp.keyspace.jobs import Steps
from meridian_resp.protocol.replies import array, bulk
from meridian_resp.types.json.texts import STRING, Json, encode, is_number
from meridian_resp.types.json.work import Work

_TOKEN: Final = re.compile(STRING + rb'|\[\]|\{\}|[^"\[\]{},:]+|.')


@attrs.frozen
class Layout:
    """The options INDENT, NEWLINE and SPACE of JSON.GET."""

    indent: bytes = b""
    newline: bytes = b""
    space: bytes = b""


COMPACT: Final = Layout()


class Format(enum.Enum):
    """How a value becomes a reply. The values are the words of the option FORMAT."""

    #: One JSON text for all values (JSON.GET), or one for each (JSON.ARRPOP).
    STRING = b"STRING"
    STRINGS = b"STRINGS"
    #: Numbers, booleans and null as types of RESP3; all other values as JSON texts.
    EXPAND1 = b"EXPAND1"
    #: All values as types of RESP3.
    EXPAND = b"EXPAND"


def format_argument(word: bytes, refused: Format, *, is_resp3: bool) -> Format:
    """Parses the value of the option FORMAT. Raises CommandError."""
    if word not in [known.value for known in Format if known is not refused]:
        raise CommandError("ERR wrong reply format")
    if not is_resp3:
        raise CommandError("ERR FORMAT argument is not supported on RESP2")
    return Format(word)


def array_text(work: Work, values: Iterable[Json]) -> Steps[bytes]:
    """Returns the JSON text of an array with these values."""
    texts = []
    for value in values:
        texts.append(encode(value))
        if work.spend_reply(len(texts[-1]) + 1):
            yield
    return b"[%b]" % b",".join(texts)


def lay_out(work: Work, text: bytes, layout: Layout) -> Steps[bytes]:
    """Adds white space to a compact text."""
    if layout == COMPACT:
        return text
    result, depth = bytearray(), 0
    for found in _TOKEN.finditer(text):
        token = found[0]
        is_end = token in (b"]", b"}")
        depth += (token in (b"[", b"{")) - is_end
        if is_end or token in (b"[", b"{", b","):
            must_pause = work.spend_reply(len(layout.newline) + depth * len(layout.indent))
            line = layout.newline + depth * layout.indent
            result += line + token if is_end else token + line
        else:
            space = layout.space if token == b":" else b""
            must_pause = work.spend_reply(len(space))
            result += token + space
        if must_pause:
            yield
    return bytes(result)


def values_reply(
    work: Work, values: Iterable[Json], form: Format, layout: Layout = COMPACT
) -> Steps[bytes]:
    """Returns an array with a reply for each value."""
    items = []
    for value in values:
        items.append((yield from value_reply(work, value, form, layout)))
    return array(items)


def value_reply(work: Work, value: Json, form: Format, layout: Layout = COMPACT) -> Steps[bytes]:
    if form is Format.EXPAND or (
        form is Format.EXPAND1 and not isinstance(value, (str, list, dict))
    ):
        return (yield from tree_reply(work, value, has_markers=False))
    text = encode(value)
    if work.spend_reply(len(text)):
        yield
    return bulk((yield from lay_out(work, text, layout)))


def tree_reply(work: Work, tree: Json, *, has_markers: bool) -> Steps[bytes]:
    """Returns a value as nested replies. JSON.RESP has markers instead of maps and booleans."""
    result = bytearray()
    levels: list[Iterator[Json]] = [iter([tree])]
    while levels:
        for value in levels[-1]:
            piece = _first_line(work, value, has_markers=has_markers)
            result += piece
            if work.spend_reply(len(piece)):
                yield
            if isinstance(value, (dict, list)):
                levels.append(
                    chain.from_iterable(value.items()) if isinstance(value, dict) else iter(value)
                )
                break
        else:
            levels.pop()
    return bytes(result)


def _first_line(work: Work, value: Json, *, has_markers: bool) -> bytes:
    """Returns the reply for a scalar, or what precedes the contents of an array or object."""
    if isinstance(value, str):
        return bulk(value.encode())
    if is_number(value):
        return work.number_reply(value)
    if value is None:
        return work.null
    if isinstance(value, bool):
        if has_markers:
            return b"+true\r\n" if value else b"+false\r\n"
        return b"#t\r\n" if value else b"#f\r\n"
    count = len(value)
    if isinstance(value, list):
        return b"*%d\r\n+[\r\n" % (count + 1) if has_markers else b"*%d\r\n" % count
    return b"*%d\r\n+{\r\n" % (2 * count + 1) if has_markers else b"%%%d\r\n" % count
