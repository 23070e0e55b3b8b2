"""Divides text into words, by the rules of RediSearch, and finds their stems."""

import re
from collections.abc import Iterator
from functools import cache, lru_cache
from typing import Any, Final

import Stemmer

from meridian_resp.search.arguments import unsupported

STOP_WORDS: Final = frozenset(
    b"a an and are as at be but by for if in into is it no not of on or such that the their then "
    b"there these they this to was will with".split()
)
#: All ASCII punctuation except `_` separates words, unless it follows a backslash.
WORD: Final = rb"(?:[^\x00-/:-@\[-^`{-\x7f]++|\\[\s!-/:-@\[-`{-~])++"
_WORD: Final = re.compile(WORD)
_ESCAPE: Final = re.compile(rb"\\([\s!-/:-@\[-`{-~])")
#: Longer words are their own stems.
_STEMMED_BYTES_MAX: Final = 64
#: Shorter words of a document are their own stems, as with MINSTEMLEN of RediSearch.
_STEMMED_BYTES_MIN: Final = 4
_CACHED_WORDS_MAX: Final = 16384


def lower(text: bytes) -> bytes:
    if text.isascii():
        return text.lower()
    # Python has another small sigma for the end of a word, which a prefix would then miss.
    letters = text.decode("utf-8", "surrogateescape").replace("\u03a3", "\u03c3")
    return letters.lower().encode("utf-8", "surrogateescape")


def fold_case(text: bytes) -> bytes:
    """Returns the form in which RediSearch sorts and groups a SORTABLE text."""
    if text.isascii():
        return text.lower()
    return text.decode("utf-8", "surrogateescape").casefold().encode("utf-8", "surrogateescape")


def unescape(text: bytes) -> bytes:
    return b"".join(_ESCAPE.split(text)) if b"\\" in text else text


def words_of(text: bytes) -> Iterator[bytes]:
    """Yields the words of a text in lower case, including stop words."""
    for found in _WORD.finditer(text):
        yield lower(unescape(found[0]))


def located_words(text: bytes) -> Iterator[tuple[bytes, tuple[int, int]]]:
    """Like `words_of`, but also yields the start and end of each word."""
    for found in _WORD.finditer(text):
        yield lower(unescape(found[0])), found.span()


def with_stem(word: bytes, language: str) -> tuple[bytes, bytes]:
    """Returns a word and its stem. Frequent words share their objects, which saves memory."""
    return _with_stem(word, language) if len(word) <= _STEMMED_BYTES_MAX else (word, word)


def indexed_form(word: bytes, language: str) -> tuple[bytes, bytes]:
    """Like `with_stem`, for a word of a document."""
    return with_stem(word, language if len(word) >= _STEMMED_BYTES_MIN else "")


@lru_cache(_CACHED_WORDS_MAX)
def _with_stem(word: bytes, language: str) -> tuple[bytes, bytes]:
    try:
        stem = _stemmer(language).stemWord(word.decode()).encode() if language else word
    except UnicodeDecodeError:
        stem = word
    return word, word if stem == word else stem


def check_language(given: str) -> str:
    """Returns the name of a language in lower case. Raises CommandError."""
    if given.lower() not in Stemmer.algorithms():
        raise unsupported(f"The language {given.lower()}")
    return given.lower()


@cache
def _stemmer(language: str) -> Any:
    return Stemmer.Stemmer(language, 0)
