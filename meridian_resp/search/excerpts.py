"""HIGHLIGHT and SUMMARIZE: marks the words of a query in a text, and cuts out their passages."""

import re
from collections.abc import Iterable, Sequence
from typing import Final

import attrs

from meridian_resp.keyspace.jobs import Steps
from meridian_resp.search.arguments import Arguments, Budget
from meridian_resp.search.query import Pattern, Words
from meridian_resp.search.records import Cell
from meridian_resp.search.schema import Field
from meridian_resp.search.words import indexed_form, located_words

#: As in RediSearch: the assumed size of a word, and the most words from one hit of a passage to
#: the next.
_WORD_BYTES: Final = 6
_PASSAGE_GAP_MAX: Final = 8
_PASSAGES_MAX: Final = 1000
_LETTERS: Final = bytes(one for one in range(256) if one > 127 or chr(one).isalnum()) + b"_"
_SEPARATORS: Final = bytes(one for one in range(256) if one not in _LETTERS)
_SPACES: Final = re.compile(rb"\s+")
_BYTES_AT_ONCE: Final = 4096
#: Estimated memory for each word of a text, while it is processed.
_HELD_BYTES: Final = 300


@attrs.frozen
class Tags:
    opening: bytes = b"<b>"
    closing: bytes = b"</b>"


@attrs.define
class Summary:
    passages: int = 3
    words: int = 20
    separator: bytes = b"... "


def parse_tags(arguments: Arguments) -> Tags:
    is_given = arguments.accept(b"TAGS")
    return Tags(arguments.take("TAGS"), arguments.take("TAGS")) if is_given else Tags()


def parse_summary(arguments: Arguments) -> Summary:
    summary = Summary()
    while arguments.peek() in (b"FRAGS", b"LEN", b"SEPARATOR"):
        if (option := arguments.word()) == "FRAGS":
            summary.passages = arguments.integer(option, 0, _PASSAGES_MAX)
        elif option == "LEN":
            summary.words = arguments.integer(option)
        else:
            summary.separator = arguments.take(option)
    return summary


@attrs.frozen
class _Hit:
    """`place` counts the words before it, without stop words."""

    place: int
    start: int
    end: int
    stem: bytes


@attrs.frozen
class Excerpt:
    """How the texts of an attribute are returned. `sought` are the words of the query for it."""

    field: Field
    stop_words: frozenset[bytes]
    sought: Sequence[Words | Pattern]
    tags: Tags | None
    summary: Summary | None

    def apply(self, text: bytes, budget: Budget) -> Steps[bytes]:
        if budget.spend(5 + len(text) // 128):
            yield
        hits = yield from self._find(text, budget)
        if self.summary is None:
            return (yield from self._marked(text, hits, 0, len(text), budget))
        if not hits:
            size = _WORD_BYTES * (self.summary.passages * self.summary.words + 1)
            return (yield from _with_single_spaces(_head(text, size), budget)).rstrip()
        passages, pieces = (yield from _best_passages(hits, self.summary.passages, budget)), []
        for number, passage in enumerate(passages):
            least = passages[number - 1][-1].end if number else 0
            most = passages[number + 1][0].start if number + 1 < len(passages) else len(text)
            start, end = _with_context(text, passage, self.summary.words, least, most)
            marked = yield from self._marked(text, passage, start, end, budget)
            budget.hold(len(self.summary.separator))
            pieces += [(yield from _with_single_spaces(marked, budget)), self.summary.separator]
        return b"".join(pieces)

    def _find(self, text: bytes, budget: Budget) -> Steps[list[_Hit]]:
        words, stems, spans = [], [], []
        for found, span in located_words(text) if self.sought else ():
            if found not in self.stop_words:
                word, stem = indexed_form(found, self.field.language)
                words.append(word)
                stems.append(stem)
                spans.append(span)
                budget.hold(_HELD_BYTES)
            if budget.spend(3):
                yield
        cell, places = Cell(None, tuple(words), tuple(stems)), set()
        for node in self.sought:
            places.update((yield from node.hits(self.field, cell, budget)))
        hits = []
        for place in sorted(places):
            hits.append(_Hit(place, *spans[place], stems[place]))
            if budget.spend(2):
                yield
        budget.hold(-_HELD_BYTES * len(words))
        return hits

    def _marked(
        self, text: bytes, hits: Iterable[_Hit], start: int, end: int, budget: Budget
    ) -> Steps[bytes]:
        marked, tags = bytearray(), self.tags or Tags(b"", b"")
        size = len(tags.opening) + len(tags.closing)
        for hit in hits:
            budget.hold(size)
            marked += text[start : hit.start] + tags.opening + text[hit.start : hit.end]
            marked += tags.closing
            start = hit.end
            if budget.spend(2 + size // 256):
                yield
        return bytes(marked) + text[start:end]


def _head(text: bytes, size: int) -> bytes:
    """Cuts a text between words, or else between characters of UTF-8."""
    if len(text) <= size:
        return text
    end = next((at for at in range(size, size - 4, -1) if text[at] & 0xC0 != 0x80), size)
    return text[:size].rstrip(_LETTERS) or text[:end]


def _with_single_spaces(text: bytes, budget: Budget) -> Steps[bytes]:
    result = bytearray()
    for start in range(0, len(text), _BYTES_AT_ONCE):
        piece = _SPACES.sub(b" ", text[start : start + _BYTES_AT_ONCE])
        result += piece.lstrip(b" ") if result.endswith(b" ") else piece
        if budget.spend(1 + min(len(text) - start, _BYTES_AT_ONCE) // 8):
            yield
    return bytes(result)


def _best_passages(hits: list[_Hit], count: int, budget: Budget) -> Steps[list[list[_Hit]]]:
    """Returns in their order the passages with the most distinct words of the query."""
    passages: list[list[_Hit]] = []
    stems: list[set[bytes]] = []
    for hit in hits:
        if not passages or hit.place - passages[-1][-1].place > _PASSAGE_GAP_MAX:
            passages.append([])
            stems.append(set())
        passages[-1].append(hit)
        stems[-1].add(hit.stem)
        if budget.spend(2):
            yield
    ranked = sorted(range(len(passages)), key=[*map(len, stems)].__getitem__, reverse=True)
    return [passages[number] for number in sorted(ranked[:count])]


def _with_context(
    text: bytes, passage: list[_Hit], words: int, least: int, most: int
) -> tuple[int, int]:
    """Returns the range of a passage. As in RediSearch, it never has the outermost words."""
    start, end = passage[0].start, passage[-1].end
    left = words - (passage[-1].place - passage[0].place + 1 - len(passage))
    if left <= 0:
        return start, end
    reach = left // 2 * _WORD_BYTES
    before = text[max(start - reach, least) : start].lstrip(_LETTERS).lstrip(_SEPARATORS)
    after = text[end : min(end + reach, most) + 1]
    return start - len(before), end + len(after.rstrip(_LETTERS).rstrip(_SEPARATORS) or after[:1])
