r"""Configuration files, redis.conf and TOML, as lists of assignments.

A line of redis.conf is split into words by the rules of Redis 7.0: words are separated by white
space; in double quotes `\n \r \t \b \a \xHH` and a backslash before any other character are
escapes, in single quotes only `\'` is one; a closing quote ends the word.

A file that was saved in another encoding than UTF-8 is refused, because its lines could be
overlooked. For example, an unknown byte order mark would hide `requirepass` in the first line.
"""

import codecs
import enum
import fnmatch
import glob
import os
import re
import tomllib
from collections.abc import Iterable, Mapping, Sequence
from itertools import takewhile
from pathlib import Path

import attrs

from meridian_resp.config.errors import StartError

_INCLUDE_DEPTH_MAX = 16
_SPACES = " \n\r\t\v\f\0"
_ESCAPES = {"n": "\n", "r": "\r", "t": "\t", "b": "\b", "a": "\a"}
_ESCAPED = {character: f"\\{letter}" for letter, character in _ESCAPES.items()}
_HEX_DIGITS = frozenset("0123456789abcdefABCDEF")
_WIDE_ENCODINGS = {
    codecs.BOM_UTF32_LE: "UTF-32",
    codecs.BOM_UTF32_BE: "UTF-32",
    codecs.BOM_UTF16_LE: "UTF-16",
    codecs.BOM_UTF16_BE: "UTF-16",
}
_MODE_WITH_BASE = re.compile(
    r"""^[ \t]*["']?unixsocketperm["']?[ \t]*=[ \t]*0[box]""", re.IGNORECASE | re.MULTILINE
)
#: A word that begins with one of these is a rule of a user, not a name.
RULE_SIGNS = tuple("+-~%&<>#!(")


class Origin(enum.Enum):
    """Where the value of an option came from; later members have precedence."""

    DEFAULT = "default"
    FILE = "file"
    ARGUMENT = "command line"
    RUN_TIME = "CONFIG SET"


@attrs.frozen
class Provenance:
    """The origin of a value and its place there: `redis.conf line 12`, `--port`."""

    origin: Origin
    place: str = ""

    def __str__(self) -> str:
        return f"{self.origin.value} ({self.place})" if self.place else self.origin.value


@attrs.frozen
class Assignment:
    """A name and the words given for it, before the name is looked up."""

    name: str
    arguments: tuple[str, ...]
    provenance: Provenance


class UnbalancedQuotesError(ValueError):
    """A quote is not closed, or is followed by a character without a space."""


@attrs.define
class Sources:
    """The assignments read so far, in their order, and the files that they have included."""

    assignments: list[Assignment] = attrs.Factory(list)
    included: list[Path] = attrs.Factory(list)

    def add_redis_conf(self, path: Path, depth: int = 0) -> None:
        """Reads a file and the files that it includes. Raises like `add`."""
        self.add(parse_redis_conf(read_text(path), str(path)), depth)

    def add(self, assignments: Iterable[Assignment], depth: int = 0) -> None:
        """Appends assignments, with each `include` replaced by those of its files.

        Raises:
            StartError: a file cannot be read, is damaged, or includes itself.
        """
        for assignment in assignments:
            if assignment.name.lower() != "include":
                self.assignments.append(assignment)
                continue
            place = assignment.provenance.place
            if len(assignment.arguments) != 1:
                raise StartError((f"{place}: include must be followed by one path",))
            if depth == _INCLUDE_DEPTH_MAX:
                raise StartError((f"{place}: more than {depth} files include each other",))
            earlier = (it for it in self.assignments if it.name.lower() == "dir")
            directories = [word for it in earlier for word in it.arguments]
            for path in _included_files(assignment.arguments[0], directories[-1:], place):
                self.included.append(path)
                self.add_redis_conf(path, depth + 1)


def _included_files(pattern: str, directories: list[str], place: str) -> list[Path]:
    """The files of an `include`. A plain path must exist; an absolute pattern may match none.

    Redis changes its working directory at `dir`, so a relative path is looked up there first.
    A relative pattern must match a file, or begin with a directory that exists. Otherwise a start
    in another working directory would skip files that may set a password.
    """
    for directory in (*directories, ""):
        try:
            paths = _matching_paths(Path(directory), Path(pattern).parts)
        except OSError as error:
            raise StartError(
                (f"{place}: cannot read {error.filename}: {error.strerror}",)
            ) from None
        if paths:
            return sorted(paths, key=str)
    if not glob.has_magic(pattern):
        raise StartError((f"{place}: cannot read the included file {pattern}",))
    parent = Path(*takewhile(lambda part: not glob.has_magic(part), Path(pattern).parts))
    is_found = any(Path(directory, parent).is_dir() for directory in (*directories, ""))
    if not (parent.is_absolute() or (parent.parts and is_found)):
        problem = f"no file matches {pattern}. Check the working directory"
        raise StartError(
            (f"{place}: {problem}, or use an absolute pattern, which may match none",)
        )
    return []


def _matching_paths(path: Path, parts: Sequence[str]) -> list[Path]:
    """Like `glob`, but raises OSError for an unreadable directory instead of skipping it."""
    try:
        if not parts:
            path.lstat()
            return [path]
        names = [parts[0]]
        if glob.has_magic(parts[0]):
            listed = [name for name in os.listdir(path) if name[0] != "." or parts[0][0] == "."]
            names = fnmatch.filter(listed, parts[0])
    except FileNotFoundError, NotADirectoryError:
        return []
    return [found for name in names for found in _matching_paths(path / name, parts[1:])]


def parse_redis_conf(text: str, where: str) -> list[Assignment]:
    """Parses the text of a redis.conf. `where` names the file in messages.

    Raises:
        StartError: a line has unbalanced quotes or an unexpected character.
    """
    assignments: list[Assignment] = []
    for number, line in enumerate(text.split("\n"), start=1):
        place = f"{where} line {number}"
        words = words_of_line(line, place)
        if words:
            provenance = Provenance(Origin.FILE, place)
            assignments.append(Assignment(words[0], tuple(words[1:]), provenance))
    return assignments


def words_of_line(line: str, place: str) -> list[str]:
    """Splits a line of redis.conf. Comments and empty lines have no words.

    Raises:
        StartError: unbalanced quotes, a carriage return, or bytes that are not UTF-8.
    """
    line = line.strip(" \t\r\n")
    if "\r" in line:
        raise StartError((f"{place} contains a carriage return; end lines with a line feed",))
    if not line or line.startswith("#"):
        return []
    try:
        line.encode("utf-8")
    except UnicodeEncodeError:
        raise StartError(
            (
                f"{place} is not UTF-8: save the file as UTF-8, or write the bytes in double"
                r' quotes as escapes such as "\xe9"',
            )
        ) from None
    try:
        return split_words(line)
    except UnbalancedQuotesError:
        name = line.split()[0]
        raise StartError((f"{place}: unbalanced quotes in the value of {name}",)) from None


def read_text(path: Path) -> str:
    """Reads a configuration file.

    Raises:
        StartError: it cannot be read, or has another encoding than UTF-8.
    """
    try:
        return decode(path.read_bytes(), str(path))
    except OSError as error:
        raise StartError((f"cannot read {path}: {error.strerror}",)) from None


def decode(data: bytes, where: str) -> str:
    """Decodes a configuration file, without its byte order mark.

    Bytes that are not UTF-8 become surrogate escapes. They are allowed in comments.

    Raises:
        StartError: UTF-16, UTF-32 or a NUL byte.
    """
    for mark, encoding in _WIDE_ENCODINGS.items():
        if data.startswith(mark):
            raise StartError((f"{where} is encoded in {encoding}: save it as UTF-8",))
    if b"\0" in data:
        line = data.count(b"\n", 0, data.index(b"\0")) + 1
        raise StartError((f"{where} line {line} contains a NUL byte: save the file as UTF-8",))
    return data.removeprefix(codecs.BOM_UTF8).decode("utf-8", "surrogateescape")


def split_words(line: str) -> list[str]:
    """Splits a line into words as Redis does.

    Raises:
        UnbalancedQuotesError: a quote is not closed, or no space follows it.
    """
    words: list[str] = []
    at = 0
    while True:
        while at < len(line) and line[at] in _SPACES:
            at += 1
        if at == len(line):
            return words
        word, at = _word(line, at)
        words.append(word)


def quote(word: str) -> str:
    """Writes a word so that `split_words` returns it. Plain words stay as they are."""
    if word and all(32 < ord(c) < 127 and c not in "\"'\\#" for c in word):
        return word
    return '"' + "".join(map(_quoted_character, word)) + '"'


def _quoted_character(character: str) -> str:
    if character in '"\\':
        return "\\" + character
    if character in _ESCAPED:
        return _ESCAPED[character]
    if " " <= character <= "~":
        return character
    octets = character.encode("utf-8", "surrogateescape")
    return "".join(f"\\x{octet:02x}" for octet in octets)


def _word(line: str, at: int) -> tuple[str, int]:
    """The word that begins at `at`, and the position after it."""
    octets = bytearray()
    while at < len(line) and line[at] not in _SPACES:
        if line[at] in "\"'":
            piece, at = (_double_quoted if line[at] == '"' else _single_quoted)(line, at + 1)
            octets += piece
            if at < len(line) and line[at] not in _SPACES:
                raise UnbalancedQuotesError
            break
        octets += line[at].encode("utf-8", "surrogateescape")
        at += 1
    return octets.decode("utf-8", "surrogateescape"), at


def _double_quoted(line: str, at: int) -> tuple[bytes, int]:
    octets = bytearray()
    while at < len(line):
        character = line[at]
        if character == '"':
            return bytes(octets), at + 1
        if character == "\\" and at + 1 < len(line):
            code = line[at + 2 : at + 4]
            if line[at + 1] == "x" and len(code) == 2 and _HEX_DIGITS.issuperset(code):
                octets.append(int(code, 16))
                at += 4
                continue
            at += 1
            character = _ESCAPES.get(line[at], line[at])
        octets += character.encode("utf-8", "surrogateescape")
        at += 1
    raise UnbalancedQuotesError


def _single_quoted(line: str, at: int) -> tuple[bytes, int]:
    octets = bytearray()
    while at < len(line):
        character = line[at]
        if character == "'":
            return bytes(octets), at + 1
        if line.startswith("\\'", at):
            at += 1
            character = "'"
        octets += character.encode("utf-8", "surrogateescape")
        at += 1
    raise UnbalancedQuotesError


def parse_toml(text: str, where: str) -> list[Assignment]:
    """Parses the text of a TOML file. `where` names the file in messages.

    Raises:
        StartError: it is not TOML, or contains a table or a date.
    """
    try:
        document: Mapping[str, object] = tomllib.loads(text)
    except (tomllib.TOMLDecodeError, UnicodeError) as error:
        raise StartError((f"{where} is not a TOML file: {error}",)) from None
    problems: list[str] = []
    assignments: list[Assignment] = []
    for key, value in document.items():
        lines = _lines_of_users(value) if key.lower() == "user" else None
        if key.lower() == "unixsocketperm" and _MODE_WITH_BASE.search(text):
            # 0o660 is 432, and those digits in octal would let all users write.
            lines = [(f"{value:o}",)] if isinstance(value, int) else None
        if not lines and (words := words_of_value(value)) is not None:
            lines = [words]
        if not lines:
            problems.append(
                f"{where}: {key} must be a number, a text, true, false or a list of these, not a"
                " table or a date"
            )
            continue
        provenance = Provenance(Origin.FILE, f"{where} key {key}")
        name = key.replace("_", "-")
        assignments += [Assignment(name, line, provenance) for line in lines]
    if problems:
        raise StartError(tuple(problems))
    return assignments


def words_of_value(value: object) -> tuple[str, ...] | None:
    """Converts a TOML value to the words of a redis.conf line; None if that is impossible.

    A text is one word. Each text in a list is split, so `save = ["900 1", "300 10"]` and
    `bind = ["127.0.0.1", "::1"]` both work. An empty text stays a word.
    """
    if not isinstance(value, list):
        word = _word_of_scalar(value)
        return None if word is None else (word,)
    words: list[str] = []
    for item in value:
        word = _word_of_scalar(item)
        if word is None:
            return None
        try:
            words += split_words(word) or [word]
        except UnbalancedQuotesError:
            return None
    return tuple(words) or ("",)


def _lines_of_users(value: object) -> list[tuple[str, ...]] | None:
    """Returns the words of each item in a list of users; None if the list is one user's words.

    An inner list is always one user, so its name may begin like a rule.
    """
    lines = []
    for item in value if isinstance(value, list) else []:
        is_list = isinstance(item, list)
        line = words_of_value(item if is_list else [item]) or ()
        if len(line) < 2 or (line[0].startswith(RULE_SIGNS) and not is_list):
            return None
        lines.append(line)
    return lines


def _word_of_scalar(value: object) -> str | None:
    if isinstance(value, bool):
        return "yes" if value else "no"
    if isinstance(value, int | float | str):
        return str(value)
    return None
