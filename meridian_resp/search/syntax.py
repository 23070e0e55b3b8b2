"""Parses the query language of RediSearch; see docs/search.md.

From dialect 2 on, `a b | c` is `(a b) | c`, and `-` and `@field:` apply to the next operand. In
dialect 1, `|` binds tighter than a sequence, adjacent words are one operand, and `-` applies to
the operands up to the next `-`, `~` or `"`. The other exceptions are results of the precedences in
the grammar of RediSearch. The parser returns None for a part that has only stop words.
"""

import math
import re
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Final, NoReturn

import attrs

from meridian_resp.errors import CommandError
from meridian_resp.protocol.numbers import parse_double, parse_int64
from meridian_resp.search import conditions
from meridian_resp.search.arguments import shown, unsupported
from meridian_resp.search.query import (
    EVERYTHING,
    NOTHING,
    All,
    Check,
    Either,
    Maybe,
    Near,
    Node,
    Not,
    Pattern,
    Query,
    Words,
)
from meridian_resp.search.records import check_vector
from meridian_resp.search.schema import Field, Schema, Type
from meridian_resp.search.words import WORD, indexed_form, lower, unescape, with_stem, words_of

#: A query is parsed at once. These limits keep that below a tenth of a second.
_QUERY_BYTES_MAX: Final = 1 << 20
_TOKEN_BYTES_MAX: Final = 32 << 10
_COST_MAX: Final = 8192
_BYTES_PER_COST: Final = 16
_OPERAND_COST: Final = 4
_NESTING_MAX: Final = 64

#: Spaces, and punctuation without a meaning.
_IGNORED: Final = re.compile(rb"(?:[\x00- #&,./?^`+<>!\x7f]|=(?!>))++|'")
_SPACES: Final = re.compile(rb"\s*+")
_NUMBER: Final = rb"[+-]?\d++(?:\.\d++)?(?:[eE][+-]?\d++)?"
_QUOTED: Final = rb"""\"(?:[^"\\]++|\\.)*+"|'(?:[^'\\]++|\\.)*+'"""
_TERM: Final = re.compile(rb"%b(?!%b)|\$?%b" % (_NUMBER, WORD, WORD))
_AFFIXED: Final = re.compile(rb"(\*?)(%b)(\*?)" % _TERM.pattern)
#: Quoted text with optional stars around it, in dialect 1 and in the later ones.
_OLD_PHRASE: Final = re.compile(rb'()("(?:[^"\\]++|\\.)*+"|\'\')()', re.DOTALL)
_PHRASE: Final = re.compile(rb"(\*?)(%b)(\*?)" % _QUOTED, re.DOTALL)
_WILDCARD: Final = re.compile(rb"w'((?:[^'\\]++|\\.)++)'", re.DOTALL)
_FUZZY: Final = re.compile(rb"(%%{1,3})(\$?%b)\1" % WORD)
_NAMES: Final = re.compile(rb"@(%b(?:\|%b)*+)" % (WORD, WORD))
_MISSING: Final = re.compile(rb"(?i:ismissing)\s*\(\s*@(%b)\s*\)" % WORD)
_COMPARISON: Final = re.compile(rb"[<>=!]=|[<>]")
_BOUND: Final = re.compile(rb",?\s*(\(?)\s*([+-]?)(\$%b|[\w.+-]++)" % WORD)
_TAG: Final = re.compile(
    rb"(\*?)(?:(%b)(?=\*?\s*[|}])|((?:[^\\|{}*]++|\\.)++))(\*?)" % _QUOTED, re.DOTALL
)
#: An operator of texts at the start of a tag.
_TAG_OPERATOR: Final = re.compile(rb"[%~(\"]|w'|-(?!\d)")
#: A list of tags such as ids, which needs no loop. LangGraph sends up to 10,000 of them.
_PLAIN_TAGS: Final = re.compile(rb"(?:(?:\w++|\\[-.:@/])++(?:\|(?!\})|(?=\})))++\}")
_TAG_WORD: Final = re.compile(rb"(?:[^\\\s]++|\\.)++", re.DOTALL)
_PARAMETER: Final = re.compile(rb"\$%b" % WORD)
_ATTRIBUTES: Final = re.compile(rb"=>\s*\{")
_NEAREST: Final = re.compile(rb"=>\s*\[\s*(?i:KNN)\b")
_RANGE: Final = re.compile(rb"(?i:VECTOR_RANGE)\b")
_END: Final = re.compile(rb"[)|]|=>|\Z")
#: In dialect 1, what else ends the operand of `-` and of `~`.
_OLD_ENDS: Final = {b"-": re.compile(rb'[~"]|-(?!\d)'), b"~": re.compile(rb"~")}
#: From dialect 2 on, numbers, parameters and patterns belong to the operand before them.
_ATTACHED: Final = re.compile(
    rb"%b(?!%b)|[$%%*]|(?:%b|%b)\*|%b" % (_NUMBER, WORD, WORD, _QUOTED, _WILDCARD.pattern),
    re.DOTALL,
)
_CONDITION: Final = re.compile(rb"@|%b" % _MISSING.pattern)
#: They tune the speed and the accuracy of RediSearch. An exact search has no use for them.
_TUNING: Final = (b"ef_runtime", b"epsilon", b"hybrid_policy", b"batch_size")


@attrs.define
class QueryOptions:
    """The options of a request that change the meaning of its query.

    Attributes:
        language: for the stems of words; empty for no stemming.
        fields: the only ones in which words are searched.
        slop, is_ordered: the defaults for `All`.
    """

    language: str
    fields: Sequence[Field]
    parameters: Mapping[bytes, bytes] = attrs.Factory(dict)
    dialect: int = 1
    slop: float = math.inf
    is_ordered: bool = False
    drops_stop_words: bool = True


def parse_query(text: bytes, schema: Schema, options: QueryOptions) -> Query:
    """Raises CommandError."""
    return _Parser(text, schema, options).parse()


def _combined(kind: Callable[[list[Node]], Node], parts: Sequence[Node | None]) -> Node | None:
    left = [part for part in parts if part is not None]
    return kind(left) if len(left) > 1 else next(iter(left), None)


class _Parser:
    def __init__(self, text: bytes, schema: Schema, options: QueryOptions) -> None:
        self._text = text
        self._schema = schema
        self._parameters = options.parameters
        self._is_old = options.dialect == 1
        self._language = options.language
        self._fields = options.fields
        self._stop_words = schema.stop_words if options.drops_stop_words else frozenset()
        self._phrase = _OLD_PHRASE if self._is_old else _PHRASE
        self._all = partial(All, slop=options.slop, is_ordered=options.is_ordered)
        self._query = Query()
        self._at = self._nesting = self._cost = self._attributes_end = 0
        self._answers: dict[tuple[bytes, int], bool] = {}
        #: How many conditions on attributes have begun, and how many of them are not complete.
        self._conditions = self._open_conditions = 0
        self._size = len(text)
        self._spend(0)

    def parse(self) -> Query:
        query = self._query
        self._skip()
        if self._at < len(self._text):
            query.root = self._group(self._fields) or NOTHING
        else:
            query.root = NOTHING
        if self._match(_NEAREST):
            self._nearest()
        self._skip()
        if self._at < len(self._text):
            self._fail()
        return query

    # --- tokens ---

    def _skip(self) -> None:
        while not self._is_at(self._phrase) and (found := self._match(_IGNORED)):
            self._spend(found[0] == b"'")

    def _is_at(self, pattern: re.Pattern[bytes]) -> bool:
        """Each level of nesting may ask about the same long token, so answers are cached."""
        question = pattern.pattern, self._skip_spaces()
        if question not in self._answers:
            self._answers[question] = pattern.match(self._text, self._at) is not None
        return self._answers[question]

    def _skip_spaces(self) -> int:
        found = _SPACES.match(self._text, self._at)
        self._at = self._at if found is None else found.end()
        return self._at

    def _match(self, pattern: re.Pattern[bytes]) -> re.Match[bytes] | None:
        found = pattern.match(self._text, self._skip_spaces())
        if found is not None:
            length, self._at = found.end() - self._at, found.end()
            self._spend(length // _BYTES_PER_COST if length <= _TOKEN_BYTES_MAX else _COST_MAX + 1)
        return found

    def _need(self, pattern: re.Pattern[bytes]) -> re.Match[bytes]:
        self._spend(1)
        return self._match(pattern) or self._fail()

    def _accept(self, token: bytes) -> bool:
        is_there = self._text.startswith(token, self._skip_spaces())
        self._at += len(token) * is_there
        return is_there

    def _expect(self, token: bytes) -> None:
        if not self._accept(token):
            self._fail()

    def _is_at_end(self) -> bool:
        self._skip()
        return self._is_at(_END)

    def _fail(self, problem: str = "Syntax error") -> NoReturn:
        near = shown(self._text[self._at : self._at + 20])
        raise CommandError(f"{problem} at offset {self._at} near {near}")

    def _spend(self, cost: int) -> None:
        self._cost += cost
        if self._cost > _COST_MAX or self._size > _QUERY_BYTES_MAX:
            raise CommandError("ERR The query is too long")

    def _parameter(self, token: bytes) -> bytes:
        value = self._parameters.get(token[1:])
        if value is None:
            raise CommandError(f"No such parameter `{shown(token[1:])}`")
        return value

    def _value(self, token: bytes) -> bytes:
        """Returns the text of a term or of a parameter. Both may have escapes."""
        if not token.startswith(b"$"):
            return unescape(token)
        value = self._parameter(token)
        self._size += len(value)
        self._spend(value.count(b"\\") // _BYTES_PER_COST)
        return unescape(value)

    # --- operators ---

    def _group(self, fields: Sequence[Field]) -> Node | None:
        if self._is_old:
            return self._sequence(fields)
        return self._alternatives(fields)

    def _sequence(self, fields: Sequence[Field], end: re.Pattern[bytes] = _END) -> Node | None:
        parse = self._alternatives if self._is_old else self._operand
        parts = [parse(fields)]
        while not (self._is_at_end() or self._is_at(end)):
            parts.append(parse(fields))
        return _combined(self._all, parts)

    def _alternatives(self, fields: Sequence[Field]) -> Node | None:
        parse, before = self._operand if self._is_old else self._sequence, self._conditions
        parts = [parse(fields)]
        while self._is_at_end() and self._accept(b"|"):
            if self._is_old or len(parts) < 2 or self._conditions > before:
                parts.append(parse(fields))
                continue
            # After three or more alternatives of text, a condition applies to all of them.
            parts.append(self._sequence(fields, _CONDITION))
            if not self._is_at_end():
                is_text = self._conditions == before
                joined, parts = (parts, []) if is_text else (parts[-1:], parts[:-1])
                both = [_combined(Either, joined), self._sequence(fields)]
                parts.append(_combined(self._all, both))
        return _combined(Either, parts)

    def _argument(self, fields: Sequence[Field], operator: bytes) -> Node | None:
        """Parses what follows `-`, `~` or the colon after the name of an attribute."""
        if self._is_old:
            end = _OLD_ENDS.get(operator)
            return self._alternatives(fields) if end is None else self._sequence(fields, end)
        parts = [self._operand(fields)]
        if operator == b":" and self._at == self._attributes_end:
            return parts[0]
        while not self._is_at_end() and self._is_at(_ATTACHED):
            parts.append(self._operand(fields))
        return _combined(self._all, parts)

    def _operand(self, fields: Sequence[Field]) -> Node | None:
        self._spend(_OPERAND_COST)
        self._nesting += 1
        if self._nesting > _NESTING_MAX:
            raise CommandError(f"ERR The query has more than {_NESTING_MAX} levels")
        self._skip()
        scored = self._query.scored
        first = len(scored)
        if self._accept(b"("):
            node = self._group(fields)
            self._expect(b")")
        elif self._accept(b"~"):
            node = self._argument(fields, b"~")
            node = node and Maybe(node)
        elif not _TERM.match(self._text, self._at) and self._accept(b"-"):
            node = self._argument(fields, b"-")
            node = node and Not(node)
            while len(scored) > first:
                scored.popitem()
        elif found := self._match(_MISSING):
            self._conditions += 1
            node = self._missing(unescape(found[1]))
        elif found := self._match(_NAMES):
            node = self._attribute([unescape(one) for one in re.findall(WORD, found[1])])
        else:
            node = self._words(fields)
        if self._match(_ATTRIBUTES):
            self._attributes(node, first)
            self._attributes_end = self._at
        self._nesting -= 1
        return node

    def _attributes(self, node: Node | None, first_scored: int) -> None:
        """Parses `$name: value; ... }`, which applies to the words from `first_scored` on."""
        scored = self._query.scored
        while not self._accept(b"}"):
            name = self._need(_PARAMETER)[0][1:].lower()
            self._expect(b":")
            value = self._value(self._need(_TERM)[0])
            if name == b"weight":
                weight = parse_double(value)
                if weight is None or not 0 <= weight < 1e9:
                    self._fail("Invalid value for `weight`")
                self._spend(len(scored) // 16)
                for words in list(scored)[first_scored:]:
                    scored[words] = min(scored[words] * weight, 1e9)
            elif name in (b"slop", b"inorder") and not isinstance(node, (Either, Not, Maybe)):
                self._proximity(node, name, value)
            elif isinstance(node, Near) and name == b"yield_distance_as":
                self._name_distance(node, value)
            elif not (isinstance(node, Near) and name in _TUNING):
                raise unsupported(f"The attribute ${shown(name)} at this place")
            self._accept(b";")

    def _proximity(self, node: Node | None, name: bytes, value: bytes) -> None:
        """Only a sequence has distances between its words. An exact phrase stays exact."""
        target = node if isinstance(node, All) and node.parts else All(())
        if name == b"inorder" and value.lower() in (b"true", b"1", b"false", b"0"):
            target.is_ordered |= value.lower() in (b"true", b"1")
        elif name == b"slop" and (slop := parse_int64(value)) is not None and slop >= -1:
            target.slop = target.slop if slop < 0 else slop
        else:
            self._fail(f"Invalid value for `{shown(name)}`")

    # --- text ---

    def _words(self, fields: Sequence[Field]) -> Node | None:
        node: Words | Pattern
        if (found := self._match(self._phrase)) and (found[1] or found[3]):
            word = lower(unescape(found[2][1:-1]))
            node = conditions.affixed(fields, word, bool(found[1]), bool(found[3]))
        elif found:
            words: list[bytes] = []
            for word in words_of(text := found[2][1:-1]):
                self._spend(1)
                words += [] if word in self._stop_words else [word]
            if text and not words:
                return None
            self._check_empty(fields, text)
            node = Words(fields, tuple(words) or (b"",), "")
        elif found := self._match(_WILDCARD):
            node = self._wildcard(fields, found[1])
        elif found := self._match(_FUZZY):
            node = conditions.similar(fields, lower(self._value(found[2])), len(found[1]))
        elif found := self._match(_AFFIXED):
            word = lower(self._value(found[2]))
            if not (found[1] or found[3]):
                return self._plain_words(fields, word)
            node = conditions.affixed(fields, word, bool(found[1]), bool(found[3]))
        elif not self._open_conditions and self._accept(b"*"):
            return EVERYTHING
        else:
            self._fail()
        return self._scored(node)

    def _plain_words(self, fields: Sequence[Field], first: bytes) -> Node | None:
        """In dialect 1, adjacent words are one operand. A stop word or a later number ends it."""
        words = [first]
        while self._is_old and first not in self._stop_words and not self._is_at_end():
            found = _AFFIXED.match(self._text, self._at)
            if found is None or found[1] or found[3] or _WILDCARD.match(self._text, self._at):
                break
            is_late_number = len(words) > 1 and re.fullmatch(_NUMBER, found[2])
            if is_late_number or lower(found[2]) in self._stop_words:
                break
            self._spend(_OPERAND_COST)
            words.append(lower(self._value(self._need(_TERM)[0])))
        left = [word for word in words if word not in self._stop_words]
        return _combined(self._all, [self._word(fields, word) for word in left])

    def _word(self, fields: Sequence[Field], word: bytes) -> Node | None:
        """As in RediSearch, synonyms are not stemmed, and VERBATIM turns them off."""
        others: set[bytes] = set()
        for group in self._schema.groups_of.get(word, ()) if self._language else ():
            self._spend(len(self._schema.synonyms[group]))
            others |= self._schema.synonyms[group]
        forms = [Words(fields, (one,), "") for one in sorted(others - {word})]
        forms.append(Words(fields, (word,), self._language))
        if (stem := with_stem(word, self._language)[1]) != word:
            forms += self._unstemmed_forms(fields, word, stem)
        return _combined(Either, [self._scored(one) for one in forms])

    def _unstemmed_forms(self, fields: Sequence[Field], word: bytes, stem: bytes) -> list[Words]:
        """Returns the word and its stem as words, where the index lacks them under that stem."""
        stemmed, forms = [field for field in fields if field.language], []
        if indexed_form(word, self._language)[1] != stem:
            forms.append(Words(stemmed, (word,), ""))
        else:  # the word itself ranks above its other forms
            self._scored(Words(stemmed, (word,), ""))
        places = stemmed if indexed_form(stem, self._language)[1] != stem else []
        if not self._open_conditions:
            places = places + [field for field in fields if not field.language]
        return [*forms, Words(places, (stem,), "")] if places else forms

    def _scored(self, node: Words | Pattern) -> Node:
        self._spend(len(node.fields) * (len(node.words) if isinstance(node, Words) else 1) // 4)
        self._query.scored[node] = 1.0
        return node

    def _wildcard(self, fields: Sequence[Field], token: bytes) -> Pattern:
        pattern = self._parameter(token) if _PARAMETER.fullmatch(token) else token
        self._spend(len(pattern) * 4)
        return conditions.wildcard(fields, fields[0].fold(pattern) if fields else pattern)

    def _check_empty(self, fields: Sequence[Field], text: bytes | None) -> None:
        if not text and not any(b"INDEXEMPTY" in field.flags for field in fields):
            raise CommandError("Use `INDEXEMPTY` in field creation in order to index and query "
                               "for empty strings")  # fmt: skip

    # --- attributes ---

    def _field(self, name: bytes, kind: Type | None) -> Field:
        field = self._schema.fields.get(name)
        if field is None:
            self._fail(f"Unknown field `{shown(name)}`")
        if kind is not None and field.type is not kind:
            self._fail(f"Expected a {kind.name} field instead of `{shown(name)}`")
        return field

    def _missing(self, name: bytes) -> Node:
        field = self._field(name, None)
        if b"INDEXMISSING" not in field.flags:
            raise CommandError(
                f"'ismissing' requires field '{shown(name)}' to be defined with 'INDEXMISSING'"
            )
        return Not(Check(field, lambda cell: True))

    def _attribute(self, names: list[bytes]) -> Node | None:
        """An attribute with NOINDEX matches nothing."""
        self._spend(len(names))
        self._conditions += 1
        self._open_conditions += 1
        node = self._condition(names)
        self._open_conditions -= 1
        is_indexed = any(b"NOINDEX" not in self._field(name, None).flags for name in names)
        return node if is_indexed else NOTHING

    def _condition(self, names: list[bytes]) -> Node | None:
        """INFIELDS narrows the attributes of words. An enclosing `@name:` does not."""
        if len(names) == 1 and (found := self._match(_COMPARISON)):
            field = self._field(names[0], Type.NUMERIC)
            return conditions.compared(field, found[0], self._number())
        self._expect(b":")
        if len(names) == 1 and self._accept(b"{"):
            return self._tags(self._field(names[0], Type.TAG))
        if len(names) == 1 and self._accept(b"["):
            node = self._brackets(names[0])
            self._expect(b"]")
            return node
        named = {self._field(name, Type.TEXT) for name in names}
        self._spend(len(self._fields) // 256)
        return self._argument([field for field in self._fields if field in named], b":")

    def _tags(self, field: Field) -> Node:
        if found := _PLAIN_TAGS.match(self._text, self._at):
            self._at = found.end()
            self._spend(found[0].count(b"|") // 4)
            listed = field.fold(found[0][:-1].replace(b"\\", b"")).split(b"|")
            return conditions.tagged(field, set(listed))
        tags: set[bytes] = set()
        parts: list[Node] = []
        while not (tags or parts) or self._accept(b"|"):
            if found := self._match(_WILDCARD):
                parts.append(self._wildcard([field], found[1]))
                continue
            self._spend(1)
            found = self._need(_TAG)
            tag = field.fold(self._tag_text(found[2], found[3], is_prefix=bool(found[4])))
            self._check_empty([field], tag)
            if found[1] or found[4]:
                self._spend(_OPERAND_COST)
                parts.append(conditions.affixed([field], tag, bool(found[1]), bool(found[4])))
            else:
                tags.add(tag)
        self._expect(b"}")
        return (
            _combined(Either, [*parts, conditions.tagged(field, tags) if tags else None])
            or NOTHING
        )

    def _tag_text(self, quoted: bytes | None, plain: bytes, *, is_prefix: bool) -> bytes:
        if quoted is not None:
            return unescape(quoted[1:-1])
        if _TAG_OPERATOR.match(plain):
            self._fail("Syntax error: put a backslash before the punctuation of a tag,")
        words = _TAG_WORD.findall(plain)
        self._spend(len(words) // 4)
        if is_prefix and not plain.endswith(tuple(words[-1:])):
            words.append(b"")
        return b" ".join(
            [self._value(w) if _PARAMETER.fullmatch(w) else unescape(w) for w in words]
        )

    def _number(self) -> float:
        number, is_excluded = self._bound()
        return self._fail("Expecting a number without a parenthesis") if is_excluded else number

    def _bound(self) -> tuple[float, bool]:
        """Returns a number, and whether it is excluded."""
        found = self._need(_BOUND)
        number = parse_double(self._value(found[3]))
        if number is None:
            self._fail("Expecting a number")
        return -number if found[2] == b"-" else number, bool(found[1])

    def _brackets(self, name: bytes) -> Node:
        if self._match(_RANGE):
            radius = self._number()
            if radius < 0:
                self._fail("Negative radius")
            return self._near(name, radius)
        low = self._bound()
        is_single = not low[1] and self._text.startswith(b"]", self._skip_spaces())
        high = low if is_single else self._bound()
        if self._text.startswith(b"]", self._skip_spaces()):
            return conditions.between(self._field(name, Type.NUMERIC), low, high)
        radius, unit = self._number(), self._value(self._need(_TERM)[0])
        return conditions.around(self._field(name, Type.GEO), low[0], high[0], radius, unit)

    # --- vectors ---

    def _near(self, name: bytes, radius: float) -> Near:
        field = self._field(name, Type.VECTOR)
        assert field.vector is not None
        given = self._parameter(self._need(_PARAMETER)[0])
        self._spend(field.vector.dimensions // 256)
        return Near(field, check_vector(field.vector, given), radius)

    def _name_distance(self, node: Near, name: bytes) -> None:
        names = self._query.distance_names
        if name in self._schema.fields:
            raise CommandError(f"Property `{shown(name)}` already exists in schema")
        if name in names or node.name or not name:
            raise CommandError(f"Property `{shown(name)}` specified more than once")
        node.name = name
        names.append(name)

    def _nearest(self) -> None:
        count = parse_int64(self._value(self._need(_TERM)[0]))
        if count is None or count < 0:
            self._fail("Invalid number of neighbors")
        node = self._near(unescape(self._need(_NAMES)[1]), math.inf)
        while not self._accept(b"]"):
            option, value = self._need(_TERM)[0].lower(), self._value(self._need(_TERM)[0])
            if option == b"as":
                self._name_distance(node, value)
            elif option not in _TUNING:
                raise unsupported(f"The option {shown(option)} of KNN")
        if self._match(_ATTRIBUTES):
            self._attributes(node, len(self._query.scored))
        if not node.name:
            self._name_distance(node, b"__%b_score" % node.field.name)
        self._query.nearest, self._query.count = node, count
