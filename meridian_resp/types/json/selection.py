"""Finds the values that a path selects in a decoded document, in the order of RedisJSON."""

import operator
import re
from collections.abc import Iterator, Sequence
from functools import lru_cache
from typing import Any, Final

import msgspec

from meridian_resp.errors import CommandError
from meridian_resp.keyspace.jobs import Steps
from meridian_resp.types.json.paths import (
    Children,
    Comparison,
    Condition,
    Descent,
    Indexes,
    Names,
    Query,
    Segment,
    Term,
)
from meridian_resp.types.json.texts import Json, is_number
from meridian_resp.types.json.value import Document
from meridian_resp.types.json.work import BYTES_PER_STEP, TOO_MUCH_WORK, Meter

#: Values that one segment may select. Each takes about 80 bytes.
MATCHES_MAX = 1_000_000
_REGEX_BYTES_MAX: Final = 1024
_REGEX_MEMORY_BYTES_MAX: Final = 1 << 20
_CACHED_REGEXES_MAX: Final = 32
#: RE2 joins adjacent repetitions such as `a{0,1000}`, and compiles the result in quadratic time.
#: This limits the sum of their upper bounds.
_REPETITIONS_MAX: Final = 2000
_UPPER_BOUND: Final = re.compile(r"\{[0-9]+,([0-9]+)\}")
#: Unicode classes and repetitions are slow to compile, even if the program does not contain them.
_SLOW_PART: Final = re.compile(r"\\[pP]|\{")
_SLOW_PART_STEPS: Final = 400
#: In the worst case, a search takes time in proportion to the length of the string times the size
#: of the compiled expression. This limits the product, because a search cannot be divided.
_SEARCH_COST_MAX: Final = 32 << 20
_ORDERS: Final = {"<": operator.lt, "<=": operator.le, ">": operator.gt, ">=": operator.ge}


class Node(msgspec.Struct, gc=False):
    """A selected value and its place, `container[key]`. The root is in a list of its own."""

    value: Json
    container: Json
    key: Any
    parent: Node | None

    @property
    def current(self) -> Json:
        """The value after `replace`, also if another node of the same place was used for it."""
        return self.container[self.key]

    def replace(self, value: Json) -> None:
        self.container[self.key] = value


def root_of(document: Document) -> Node:
    tree = document.decode()
    return Node(tree, [tree], 0, None)


def select(
    work: Meter, segments: Sequence[Segment], root: Node, start: Node | None = None
) -> Steps[list[Node]]:
    """Applies segments to `start`, or to the root. A value may be selected several times."""
    nodes = [root if start is None else start]
    for segment in segments:
        condition = segment.condition if isinstance(segment, Children) else None
        cost = len(segment.keys) if isinstance(segment, (Names, Indexes)) else 1
        found: list[Node] = []
        for node in nodes:
            if work.spend(cost):
                yield
            for child in _candidates(segment, node):
                if work.spend():
                    yield
                if condition is None or (yield from _holds(work, condition, root, child)):
                    found.append(child)
            if len(found) > MATCHES_MAX:
                raise CommandError(TOO_MUCH_WORK)
        if not (nodes := found):
            break
    return nodes


def outermost(work: Meter, nodes: list[Node]) -> Steps[list[Node]]:
    """Leaves out repeated nodes, and those inside of another one."""
    if len(nodes) < 2:
        return nodes
    by_place = {}
    for node in nodes:
        by_place[id(node.container), node.key] = node
        if work.spend():
            yield
    kept = []
    for node in by_place.values():
        above, steps = node.parent, 1
        while above is not None and (id(above.container), above.key) not in by_place:
            above, steps = above.parent, steps + 1
        if above is None:
            kept.append(node)
        if work.spend(1 + steps // 4):
            yield
    return kept


def are_equal(work: Meter, left: Json, right: Json, *, is_strict: bool) -> Steps[bool]:
    """Compares two values. If `is_strict`, 1 differs from 1.0."""
    pending: list[Iterator[tuple[Any, Any]]] = [iter([(left, right)])]
    while pending:
        for one, other in pending.pop():
            kind = type(one)
            if work.spend(1 + len(one) // 1024 if kind is str else 1):
                yield
            if kind is not type(other):
                if is_strict or not (is_number(one) and is_number(other) and one == other):
                    return False
            elif kind is list and len(one) == len(other):
                pending.append(zip(one, other, strict=True))
            elif kind is dict and len(one) == len(other):
                pending.append(_paired_members(one, other))
            elif one != other:
                return False
    return True


def _paired_members(one: dict[str, Any], other: dict[str, Any]) -> Iterator[tuple[Any, Any]]:
    """A missing member is `...`, which is equal to no JSON value."""
    return ((value, other.get(name, ...)) for name, value in one.items())


def _candidates(segment: Segment, node: Node) -> Iterator[Node]:
    value = node.value
    if isinstance(segment, Names):
        if type(value) is dict:
            for name in segment.keys:
                if name in value:
                    yield Node(value[name], value, name, node)
    elif isinstance(segment, Children):
        yield from _children(node)
    elif isinstance(segment, Descent):
        yield from _descendants(node)
    elif type(value) is list:
        length = len(value)
        for index in segment.keys if isinstance(segment, Indexes) else range(length)[segment]:
            # As in RedisJSON, an index before the first element selects that element.
            at = max(index + length, 0) if index < 0 else index
            if at < length:
                yield Node(value[at], value, at, node)


def _children(node: Node) -> Iterator[Node]:
    value = node.value
    if type(value) is dict or type(value) is list:
        for key, child in value.items() if type(value) is dict else enumerate(value):
            yield Node(child, value, key, node)


def _descendants(node: Node) -> Iterator[Node]:
    """Yields a node and all below it, each before its children."""
    levels = [iter([node])]
    while levels:
        for child in levels[-1]:
            yield child
            if type(child.value) is dict or type(child.value) is list:
                levels.append(_children(child))
                break
        else:
            levels.pop()


# --- filters ---


def _holds(work: Meter, condition: Condition, root: Node, node: Node) -> Steps[bool]:
    for parts in condition.alternatives:
        for part in parts:
            if work.spend(2):
                yield
            if isinstance(part, Condition):
                is_true = yield from _holds(work, part, root, node)
            else:
                is_true = yield from _compare(work, part, root, node)
            if not is_true:
                break
        else:
            return True
    return False


def _compare(work: Meter, comparison: Comparison, root: Node, node: Node) -> Steps[bool]:
    """A comparison is true if it is for any pair of values. `!=` is the opposite of `==`."""
    lefts, sign = (yield from _values(work, comparison.left, root, node)), comparison.operator
    if not sign:
        return bool(lefts)
    rights = yield from _values(work, comparison.right, root, node)
    for left in lefts if rights else ():
        for right in rights:
            if sign in _ORDERS:
                if work.spend(1 + len(left) // 1024 if type(left) is str else 1):
                    yield
                is_true = _is_ordered(sign, left, right)
            elif sign == "=~":
                is_true = yield from _matches(work, left, right)
            else:
                is_true = yield from are_equal(work, left, right, is_strict=False)
            if is_true:
                return sign != "!="
    return sign == "!="


def _values(work: Meter, term: Term, root: Node, node: Node) -> Steps[list[Any]]:
    if not isinstance(term, Query):
        return [term]
    nodes = yield from select(work, term.segments, root, None if term.is_absolute else node)
    return [one.value for one in nodes]


def _is_ordered(sign: str, left: Json, right: Json) -> bool:
    if left is None and right is None:
        return sign.endswith("=")
    is_comparable = type(left) is type(right) and isinstance(left, (str, bool))
    return (is_comparable or (is_number(left) and is_number(right))) and _ORDERS[sign](left, right)


def _matches(work: Meter, string: Json, pattern: Json) -> Steps[bool]:
    if type(string) is not str or type(pattern) is not str:
        if work.spend():
            yield
        return False
    misses = _compile.cache_info().misses
    regex, data = _compile(pattern), string.encode()
    size = regex.programsize
    if size * len(data) > _SEARCH_COST_MAX:
        raise CommandError(TOO_MUCH_WORK)
    compiling = 0
    if _compile.cache_info().misses > misses:
        slow_parts = len(_SLOW_PART.findall(pattern))
        compiling = 100 + size + 4 * len(pattern) + _SLOW_PART_STEPS * slow_parts
    if work.spend(5 + compiling + size * len(data) // BYTES_PER_STEP):
        yield
    return regex.search(data) is not None


@lru_cache(_CACHED_REGEXES_MAX)
def _compile(pattern: str) -> Any:
    """Compiles with RE2, which does not backtrack."""
    import re2  # most servers never need it

    data, options = pattern.encode(), re2.Options()
    if len(data) > _REGEX_BYTES_MAX:
        raise CommandError(f"ERR regular expression is longer than {_REGEX_BYTES_MAX} bytes")
    if sum(map(int, _UPPER_BOUND.findall(pattern))) > _REPETITIONS_MAX:
        raise CommandError(f"ERR regular expression has more than {_REPETITIONS_MAX} repetitions")
    options.max_mem, options.never_capture = _REGEX_MEMORY_BYTES_MAX, True
    options.log_errors = False
    try:
        return re2.compile(data, options)
    except re2.error as failure:
        reason = failure.args[0].decode("utf-8", "replace")
        raise CommandError(f"ERR invalid regular expression: {reason}") from None
    finally:
        re2.purge()  # its own cache would keep 128 expressions
