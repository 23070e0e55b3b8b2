"""The commands that change values of one type: numbers, booleans, strings and arrays.

For a JSONPath they reply with an array that has null for each value of another type. For a legacy
path they change all values too, but reply only for the last one.
"""

import math
import operator
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from meridian_resp.commands.arguments import integer_argument
from meridian_resp.commands.declarations import KEY, READ_AND_UPDATE, VALUE
from meridian_resp.errors import CommandError
from meridian_resp.keyspace.jobs import Steps
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.protocol.replies import Reply, array, bulk, integer
from meridian_resp.session.registry import Argument, Flag
from meridian_resp.types.json.paths import LEGACY_ROOT, Path, parse_path
from meridian_resp.types.json.replies import Format, array_text, format_argument, value_reply
from meridian_resp.types.json.selection import Node, outermost, root_of, select
from meridian_resp.types.json.texts import INTEGERS, decode, encode, is_number
from meridian_resp.types.json.work import (
    BYTES_PER_STEP,
    NO_KEY,
    NO_PATH,
    NOT_INTEGER,
    OPTIONAL_PATH,
    PATH,
    Work,
    find_document,
    json_command,
    optional_path,
    run,
    wrong_path_type,
)
from meridian_resp.types.json.writing import GROWTH

if TYPE_CHECKING:
    from meridian_resp.session.context import Context

#: Changes the selected nodes. Returns the reply, and whether the document must be stored.
_Edit = Callable[[Work, list[Node]], Steps[tuple[Reply, bool]]]

_VALUES: Final = Argument("value", multiple=True)
_NOT_AN_ARRAY: Final = f"{NO_PATH} or not an array"
#: Moving this many elements of an array counts as a step.
_MOVES_PER_STEP: Final = 1024


def _update(context: Context, arguments: list[bytes], path: Path, edit: _Edit) -> Reply:
    key = arguments[1]
    old = find_document(context, key)
    if old is None:
        raise CommandError(NO_KEY)

    def steps(work: Work) -> Steps[tuple[Reply, bytes]]:
        root = root_of(old)
        reply, has_changed = yield from edit(work, (yield from select(work, path.segments, root)))
        return reply, work.text_to_store(root.current, old) if has_changed else b""

    reply, text = run(context, arguments, {key: old}, steps)
    if text:
        context.effects.change(context.database, key, Kind.JSON, text)
    return reply


def _results(
    work: Work, nodes: list[Node], kinds: tuple[type, ...], change: Callable[[Node], Any]
) -> Steps[list[Any]]:
    """Changes the nodes of these types. Returns a result for each node, None for the others."""
    results: list[Any] = []
    for node in nodes:
        value, steps = node.current if kinds == (str,) else node.value, 2
        if type(value) not in kinds:
            results.append(None)
        else:
            results.append(change(node))
            if isinstance(value, (str, list)):
                steps += len(value) // (BYTES_PER_STEP if kinds == (str,) else _MOVES_PER_STEP)
        if work.spend(steps):
            yield
    return results


def _last(results: list[Any], refusal: str) -> Any:
    """Returns the result for a legacy path. Raises CommandError if nothing was changed."""
    for result in reversed(results):
        if result is not None:
            return result
    raise CommandError(refusal)


def _numbers_reply(work: Work, results: list[Any]) -> Steps[tuple[Reply, bool]]:
    items = []
    for result in results:
        items.append(work.null if result is None else work.number_reply(result))
        if work.spend():
            yield
    return array(items), results.count(None) < len(results)


# --- scalars ---


@json_command(
    "JSON.NUMINCRBY", arity=4, flags=Flag.WRITE, keys=[READ_AND_UPDATE],
    summary="Adds a number to the numbers at a path.",
    arguments=[KEY, PATH, Argument("value", "double")],
)  # fmt: skip
def json_numincrby(context: Context, arguments: list[bytes]) -> Reply:
    """JSON.NUMINCRBY key path value."""
    return _calculate(context, arguments, operator.add)


@json_command(
    "JSON.NUMMULTBY", arity=4, flags=Flag.WRITE, keys=[READ_AND_UPDATE],
    summary="Multiplies the numbers at a path by a number.",
    arguments=[KEY, PATH, Argument("value", "double")],
)  # fmt: skip
def json_nummultby(context: Context, arguments: list[bytes]) -> Reply:
    """JSON.NUMMULTBY key path value."""
    return _calculate(context, arguments, operator.mul)


def _calculate(
    context: Context, arguments: list[bytes], operation: Callable[[Any, Any], Any]
) -> Reply:
    """The result for two integers is exact. In RESP3, a legacy path also gets an array."""
    path = parse_path(arguments[2])

    def edit(work: Work, nodes: list[Node]) -> Steps[tuple[Reply, bool]]:
        has_numbers = any(is_number(node.value) for node in nodes)
        operand = decode(work.parse(arguments[3], "ERR ")) if has_numbers else 0
        if not is_number(operand):
            raise CommandError("bad input number")

        def change(node: Node) -> Any:
            result = operation(node.current, operand)
            if isinstance(result, int) and result not in INTEGERS:
                raise CommandError("ERR numeric overflow")
            if not math.isfinite(result):
                raise CommandError("result is not a number")
            node.replace(result)
            return result

        results = yield from _results(work, nodes, (int, float), change)
        if work.is_resp3:
            return (yield from _numbers_reply(work, results))
        if path.is_legacy:
            return bulk(encode(_last(results, f"{NO_PATH} or does not contains a number"))), True
        return bulk((yield from array_text(work, results))), has_numbers

    return _update(context, arguments, path, edit)


@json_command(
    "JSON.TOGGLE", arity=3, flags=GROWTH, keys=[READ_AND_UPDATE], arguments=[KEY, PATH],
    summary="Inverts the booleans at a path.",
)  # fmt: skip
def json_toggle(context: Context, arguments: list[bytes]) -> Reply:
    """JSON.TOGGLE key path."""
    path = parse_path(arguments[2])

    def change(node: Node) -> int:
        node.replace(not node.current)
        return int(node.current)

    def edit(work: Work, nodes: list[Node]) -> Steps[tuple[Reply, bool]]:
        results = yield from _results(work, nodes, (bool,), change)
        if path.is_legacy:
            return bulk(b"true" if _last(results, f"{NO_PATH} or not a bool") else b"false"), True
        return (yield from _numbers_reply(work, results))

    return _update(context, arguments, path, edit)


@json_command(
    "JSON.STRAPPEND", arity=-3, flags=GROWTH, keys=[READ_AND_UPDATE],
    summary="Appends a JSON string to the strings at a path.",
    arguments=[KEY, OPTIONAL_PATH, VALUE],
)  # fmt: skip
def json_strappend(context: Context, arguments: list[bytes]) -> Reply:
    """JSON.STRAPPEND key [path] value: returns the new lengths in bytes."""
    path = parse_path(arguments[2]) if len(arguments) > 3 else LEGACY_ROOT

    def edit(work: Work, nodes: list[Node]) -> Steps[tuple[Reply, bool]]:
        count = sum([type(node.value) is str for node in nodes])
        suffix = decode(work.parse(arguments[:4][-1], "ERR ")) if count else ""
        if not isinstance(suffix, str):
            raise CommandError(wrong_path_type("string"))
        work.check_size(count * len(suffix))

        def change(node: Node) -> int:
            node.replace(node.current + suffix)
            return len(node.current.encode())

        results = yield from _results(work, nodes, (str,), change)
        if path.is_legacy:
            return integer(_last(results, f"{NO_PATH} or not a string")), True
        return (yield from _numbers_reply(work, results))

    return _update(context, arguments, path, edit)


@json_command(
    "JSON.CLEAR", arity=-2, flags=Flag.WRITE, keys=[READ_AND_UPDATE],
    summary="Empties the arrays and objects at a path, and sets the numbers to 0.",
    arguments=[KEY, OPTIONAL_PATH],
)  # fmt: skip
def json_clear(context: Context, arguments: list[bytes]) -> Reply:
    """JSON.CLEAR key [path]: returns the number of values that have changed."""

    def change(node: Node) -> bool:
        if node.value:
            node.replace(0 if is_number(node.value) else type(node.value)())
        return bool(node.value)

    def edit(work: Work, nodes: list[Node]) -> Steps[tuple[Reply, bool]]:
        nodes = yield from outermost(work, nodes)
        count = (yield from _results(work, nodes, (int, float, list, dict), change)).count(True)
        return integer(count), count > 0

    return _update(context, arguments, optional_path(arguments), edit)


# --- arrays ---


@json_command(
    "JSON.ARRAPPEND", arity=-4, flags=GROWTH, keys=[READ_AND_UPDATE],
    summary="Appends values to the arrays at a path.", arguments=[KEY, PATH, _VALUES],
)  # fmt: skip
def json_arrappend(context: Context, arguments: list[bytes]) -> Reply:
    """JSON.ARRAPPEND key path value [value ...]: returns the new lengths."""
    return _insert(context, arguments, None, arguments[3:])


@json_command(
    "JSON.ARRINSERT", arity=-5, flags=GROWTH, keys=[READ_AND_UPDATE],
    summary="Inserts values into the arrays at a path, before an index.",
    arguments=[KEY, PATH, Argument("index", "integer"), _VALUES],
)  # fmt: skip
def json_arrinsert(context: Context, arguments: list[bytes]) -> Reply:
    """JSON.ARRINSERT key path index value [value ...]: returns the new lengths."""
    return _insert(context, arguments, integer_argument(arguments[3], NOT_INTEGER), arguments[4:])


def _insert(
    context: Context, arguments: list[bytes], index: int | None, given: list[bytes]
) -> Reply:
    path = parse_path(arguments[2])

    def edit(work: Work, nodes: list[Node]) -> Steps[tuple[Reply, bool]]:
        count, added_bytes, values = sum([type(node.value) is list for node in nodes]), 0, []
        for one in given:
            text = work.parse(one)
            added_bytes += len(text)
            work.check_size(max(count, 1) * added_bytes)
            values.append(decode(text))
            if work.spend(3 + len(one) // BYTES_PER_STEP):
                yield

        def change(node: Node) -> int:
            length = len(node.value)
            at = length if index is None else index
            if not -length <= at <= length:
                raise CommandError("ERR index out of bounds")
            node.value[at:at] = values
            return len(node.value)

        results = yield from _results(work, nodes, (list,), change)
        if not path.is_legacy:
            return (yield from _numbers_reply(work, results))
        if index is None:
            return integer(_last(results, _NOT_AN_ARRAY)), True
        return integer((yield from _outer_result(work, nodes, results))), True

    return _update(context, arguments, path, edit)


@json_command(
    "JSON.ARRTRIM", arity=5, flags=Flag.WRITE, keys=[READ_AND_UPDATE],
    summary="Keeps only a range of the arrays at a path.",
    arguments=[KEY, PATH, Argument("start", "integer"), Argument("stop", "integer")],
)  # fmt: skip
def json_arrtrim(context: Context, arguments: list[bytes]) -> Reply:
    """JSON.ARRTRIM key path start stop: `stop` is inclusive. Returns the new lengths."""
    path = parse_path(arguments[2])
    start, stop = [integer_argument(one, NOT_INTEGER) for one in arguments[3:]]

    def change(node: Node) -> int:
        last = max(stop + len(node.value), 0) if stop < 0 else stop
        node.value[:] = node.value[start : last + 1]
        return len(node.value)

    def edit(work: Work, nodes: list[Node]) -> Steps[tuple[Reply, bool]]:
        results = yield from _results(work, nodes, (list,), change)
        if path.is_legacy:
            return integer((yield from _outer_result(work, nodes, results))), True
        return (yield from _numbers_reply(work, results))

    return _update(context, arguments, path, edit)


@json_command(
    "JSON.ARRPOP", arity=-2, flags=Flag.WRITE, keys=[READ_AND_UPDATE],
    summary="Removes and returns an element of the arrays at a path.",
    arguments=[KEY, Argument("path", "block", optional=True, arguments=(
        PATH, Argument("index", "integer", optional=True),
    ))],
)  # fmt: skip
def json_arrpop(context: Context, arguments: list[bytes]) -> Reply:
    """JSON.ARRPOP key [FORMAT format] [path [index]]: an index outside means the nearest end."""
    form, at = Format.STRINGS, 2
    if len(arguments) > 3 and arguments[2].upper() == b"FORMAT":
        is_resp3 = context.session.protocol >= 3
        form, at = format_argument(arguments[3], Format.STRING, is_resp3=is_resp3), 4
    path = optional_path(arguments, at)
    if path.is_legacy and form is not Format.STRINGS:
        raise CommandError("Legacy paths are supported only with FORMAT STRINGS")
    index = integer_argument(arguments[at + 1], NOT_INTEGER) if len(arguments) > at + 1 else -1

    def change(node: Node) -> list[Any]:
        length = len(node.value)
        return [node.value.pop(max(-length, min(index, length - 1)))] if length else []

    def edit(work: Work, nodes: list[Node]) -> Steps[tuple[Reply, bool]]:
        results = yield from _results(work, nodes, (list,), change)
        shown = [(yield from _outer_result(work, nodes, results))] if path.is_legacy else results
        items = []
        for popped in shown:
            items.append((yield from value_reply(work, popped[0], form)) if popped else work.null)
        return items[0] if path.is_legacy else array(items), any(results)

    return _update(context, arguments, path, edit)


def _outer_result(work: Work, nodes: list[Node], results: list[Any]) -> Steps[Any]:
    """Like `_last`, but in the order in which RedisJSON shortens arrays and inserts into them.

    That order is: inner values first, members by ascending name, elements by descending index.
    """
    best: list[tuple[int, Any]] = []
    found = None
    for node, result in zip(nodes, results, strict=True):
        rank: list[tuple[int, Any]] = [(2, 0)]
        while result is not None and node.parent is not None:
            rank.append((0, node.key) if isinstance(node.key, str) else (1, -node.key))
            node = node.parent
        rank.reverse()
        if result is not None and rank >= best:
            best, found = rank, result
        if work.spend(len(rank)):
            yield
    return _last([found], _NOT_AN_ARRAY)
