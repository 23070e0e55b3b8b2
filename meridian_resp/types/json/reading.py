"""The commands that read documents.

Their replies for a missing key, a missing path and a value of another type follow no common rule.
They are those of RedisJSON.
"""

from collections.abc import Callable, Sized
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

import attrs

from meridian_resp.commands.arguments import integer_argument
from meridian_resp.commands.declarations import KEY, KEYS, READ, VALUE
from meridian_resp.commands.help_lines import refuse_subcommand
from meridian_resp.errors import CommandError, wrong_arguments
from meridian_resp.keyspace.jobs import Steps
from meridian_resp.protocol.replies import (
    EMPTY_ARRAY,
    MINUS_ONE,
    ZERO,
    Array,
    Reply,
    array,
    bulk,
    bulks,
    integer,
)
from meridian_resp.session.registry import Argument, Flag, Keys
from meridian_resp.types.json.paths import Path, parse_path
from meridian_resp.types.json.replies import (
    COMPACT,
    Format,
    Layout,
    array_text,
    format_argument,
    lay_out,
    tree_reply,
    values_reply,
)
from meridian_resp.types.json.selection import Node, are_equal, root_of, select
from meridian_resp.types.json.texts import decode, encode
from meridian_resp.types.json.value import Document
from meridian_resp.types.json.work import (
    BYTES_PER_STEP,
    NO_KEY,
    NO_PATH,
    NOT_INTEGER,
    OPTIONAL_PATH,
    PATH,
    Work,
    json_command,
    optional_path,
    read_document,
    run,
    wrong_path_type,
)

if TYPE_CHECKING:
    from meridian_resp.session.context import Context

#: Returns the reply for one value; None if the command does not apply to its type.
_Describe = Callable[[Work, Any], Steps[bytes | None]]

_TYPE_NAMES: Final[dict[type, bytes]] = {
    type(None): b"null", bool: b"boolean", int: b"integer", float: b"number", str: b"string",
    list: b"array", dict: b"object",
}  # fmt: skip
_LAYOUT_OPTIONS: Final = (b"INDENT", b"NEWLINE", b"SPACE")
_NOT_AN_OBJECT: Final = f"{NO_PATH} or not an object"


@json_command(
    "JSON.GET", arity=-2, flags=Flag.READONLY, keys=[READ],
    summary="Returns the values at one or more paths as a JSON text.",
    arguments=[
        KEY,
        *[Argument(word.lower().decode(), token=word.decode(), optional=True)
          for word in _LAYOUT_OPTIONS],
        Argument("path", optional=True, multiple=True),
    ],
)  # fmt: skip
def json_get(context: Context, arguments: list[bytes]) -> Reply:
    """JSON.GET key [INDENT text] [NEWLINE text] [SPACE text] [FORMAT format] [path ...]."""
    given, layout, form = _get_options(context, arguments)
    document = read_document(context, arguments[1])
    if document is None:
        return None

    def steps(work: Work) -> Steps[Reply]:
        paths = {}
        for one in given:
            paths[one] = parse_path(one)
            if work.spend(len(one)):
                yield
        if form is not Format.STRING:
            root, items = root_of(document), []
            for one in given:
                nodes = yield from select(work, paths[one].segments, root)
                items.append((yield from values_reply(work, _values(nodes), form, layout)))
                if work.spend():
                    yield
            return array(items)
        if len(given) > 1:
            text = yield from _object_text(work, document, paths)
        else:
            text = yield from _text_at(work, document, paths[given[0]])
        if not text:
            raise CommandError(NO_PATH)
        return bulk((yield from lay_out(work, text, layout)))

    return run(context, arguments, {arguments[1]: document}, steps)


def _get_options(context: Context, arguments: list[bytes]) -> tuple[list[bytes], Layout, Format]:
    paths: list[bytes] = []
    layout, form = COMPACT, Format.STRING
    words, is_resp3 = iter(arguments[2:]), context.session.protocol >= 3
    for word in words:
        option = word.upper()
        if option in _LAYOUT_OPTIONS or option == b"FORMAT":
            value = next(words, None)
            if value is None:
                raise CommandError(wrong_arguments("json.get"))
            if option != b"FORMAT":
                layout = attrs.evolve(layout, **{option.lower().decode(): value})
            elif is_resp3 or not paths:  # RedisJSON ignores it after a path in RESP2
                form = format_argument(value, Format.STRINGS, is_resp3=is_resp3)
        elif option != b"NOESCAPE":
            paths.append(word)
    return paths or [b"."], layout, form


def _values(nodes: list[Node]) -> list[Any]:
    return [node.value for node in nodes]


def _text_at(work: Work, document: Document, path: Path) -> Steps[bytes]:
    """Returns an empty text if a legacy path selects nothing."""
    if not path.segments:
        return document.text if path.is_legacy else b"[%b]" % document.text
    nodes = yield from select(work, path.segments, root_of(document))
    if path.is_legacy:
        return encode(nodes[0].value) if nodes else b""
    return (yield from array_text(work, _values(nodes)))


def _object_text(work: Work, document: Document, paths: dict[bytes, Path]) -> Steps[bytes]:
    """Returns an object with a member for each path. One JSONPath makes all members arrays."""
    is_legacy = all(path.is_legacy for path in paths.values())
    root, members = root_of(document), []
    for given, path in paths.items():
        nodes = yield from select(work, path.segments, root)
        if is_legacy and not nodes:
            return b""
        text = yield from array_text(work, _values(nodes[:1] if is_legacy else nodes))
        members.append(encode(given.decode()) + b":" + (text[1:-1] if is_legacy else text))
    return b"{%b}" % b",".join(members)


@json_command(
    "JSON.MGET", arity=-3, flags=Flag.READONLY, keys=[Keys(READ.flags, last=-2)],
    summary="Returns the values at a path in several documents.", arguments=[KEYS, PATH],
    complexity="O(N) where N is the size of all documents",
)  # fmt: skip
def json_mget(context: Context, arguments: list[bytes]) -> Reply:
    """JSON.MGET key [key ...] path: null for a key that is not a document."""
    keys, path = arguments[1:-1], parse_path(arguments[-1])
    documents: dict[bytes, Document | None] = dict.fromkeys(keys)
    for key in documents:
        with suppress(CommandError):
            documents[key] = read_document(context, key)

    def steps(work: Work) -> Steps[Reply]:
        replies = dict.fromkeys(documents, work.null)
        for key, document in documents.items():
            if document is not None:
                if text := (yield from _text_at(work, document, path)):
                    replies[key] = bulk(text)
                if work.spend(1 + len(document.text) // BYTES_PER_STEP):
                    yield
        # The first reply for each key is already counted, or is no longer than its document.
        items = [replies[key] for key in keys]
        work.spend_reply(sum(map(len, items)) - sum(map(len, replies.values())))
        return array(items)

    return run(context, arguments, documents, steps)


def _describe(
    context: Context,
    arguments: list[bytes],
    found: tuple[bytes, Document, Path],
    describe: _Describe,
    *,
    missing: str = NO_PATH,
    mismatch: str = "",
) -> Reply:
    """Replies for each value of a JSONPath, or for the first value of a legacy path.

    Args:
        found: the key, its document and the path.
        missing: the error if a legacy path selects nothing. If it is empty, the reply is null.
        mismatch: the error if a legacy path selects a value of another type.
    """
    key, document, path = found

    def steps(work: Work) -> Steps[Reply]:
        nodes = yield from select(work, path.segments, root_of(document))
        if path.is_legacy:
            reply = (yield from describe(work, nodes[0].value)) if nodes else None
            if reply is None and (refusal := mismatch if nodes else missing):
                raise CommandError(refusal)
            return reply
        items = []
        for node in nodes:
            items.append((yield from describe(work, node.value)) or work.null)
            if work.spend():
                yield
        return array(items)

    return run(context, arguments, {key: document}, steps)


def _find(
    context: Context, arguments: list[bytes], no_key: str = ""
) -> tuple[bytes, Document, Path] | None:
    """Parses `key [path]`. If the key is missing, a JSONPath gets the error `no_key`, if any."""
    document, path = read_document(context, arguments[1]), optional_path(arguments)
    if document is None and no_key and not path.is_legacy:
        raise CommandError(no_key)
    return None if document is None else (arguments[1], document, path)


def _counted(work: Work, reply: bytes, read_bytes: int = 0) -> Steps[bytes]:
    """Counts a reply, and the bytes that were read to compute it."""
    if work.spend_reply(len(reply)) | work.spend(read_bytes // BYTES_PER_STEP):
        yield
    return reply


@json_command(
    "JSON.TYPE", arity=-2, flags=Flag.READONLY, keys=[READ],
    summary="Returns the types of the values at a path.", arguments=[KEY, OPTIONAL_PATH],
)  # fmt: skip
def json_type(context: Context, arguments: list[bytes]) -> Reply:
    """JSON.TYPE key [path]: in RESP3, the reply is in a further array."""

    def describe(work: Work, value: Any) -> Steps[bytes]:
        return _counted(work, bulk(_TYPE_NAMES[type(value)]))

    found = _find(context, arguments)
    reply = None if found is None else _describe(context, arguments, found, describe, missing="")
    return Array([reply]) if context.session.protocol >= 3 else reply


#: By the type that a command measures, its errors `no_key`, `missing` and `mismatch`.
_LENGTHS: Final[dict[type, tuple[str, str, str]]] = {
    str: (NO_KEY, NO_PATH, wrong_path_type("string")),
    list: (NO_KEY, NO_PATH, f"{NO_PATH} or not an array"),
    dict: (_NOT_AN_OBJECT, "", wrong_path_type("object")),
}


def _length(context: Context, arguments: list[bytes], kind: type[Sized]) -> Reply:
    def describe(work: Work, value: Any) -> Steps[bytes | None]:
        if not isinstance(value, kind):
            return None
        length = len(value.encode() if isinstance(value, str) else value)
        return (yield from _counted(work, integer(length), length if kind is str else 0))

    no_key, missing, mismatch = _LENGTHS[kind]
    found = _find(context, arguments, no_key)
    if found is None:
        return None
    return _describe(context, arguments, found, describe, missing=missing, mismatch=mismatch)


@json_command(
    "JSON.STRLEN", arity=-2, flags=Flag.READONLY, keys=[READ], arguments=[KEY, OPTIONAL_PATH],
    summary="Returns the lengths of the strings at a path, in bytes.",
)  # fmt: skip
def json_strlen(context: Context, arguments: list[bytes]) -> Reply:
    """JSON.STRLEN key [path]."""
    return _length(context, arguments, str)


@json_command(
    "JSON.ARRLEN", arity=-2, flags=Flag.READONLY, keys=[READ], arguments=[KEY, OPTIONAL_PATH],
    summary="Returns the lengths of the arrays at a path.",
)  # fmt: skip
def json_arrlen(context: Context, arguments: list[bytes]) -> Reply:
    """JSON.ARRLEN key [path]."""
    return _length(context, arguments, list)


@json_command(
    "JSON.OBJLEN", arity=-2, flags=Flag.READONLY, keys=[READ], arguments=[KEY, OPTIONAL_PATH],
    summary="Returns the numbers of members of the objects at a path.",
)  # fmt: skip
def json_objlen(context: Context, arguments: list[bytes]) -> Reply:
    """JSON.OBJLEN key [path]."""
    return _length(context, arguments, dict)


@json_command(
    "JSON.OBJKEYS", arity=-2, flags=Flag.READONLY, keys=[READ], arguments=[KEY, OPTIONAL_PATH],
    summary="Returns the names of the members of the objects at a path.",
)  # fmt: skip
def json_objkeys(context: Context, arguments: list[bytes]) -> Reply:
    """JSON.OBJKEYS key [path]."""

    def describe(work: Work, value: Any) -> Steps[bytes | None]:
        if not isinstance(value, dict):
            return None
        return (yield from tree_reply(work, list(value), has_markers=False))

    found = _find(context, arguments, NO_KEY)
    if found is None:
        return None
    return _describe(context, arguments, found, describe, missing="", mismatch=_NOT_AN_OBJECT)


@json_command(
    "JSON.ARRINDEX", arity=-4, flags=Flag.READONLY, keys=[READ],
    summary="Returns the first index of a value in the arrays at a path.",
    arguments=[KEY, PATH, VALUE, Argument("range", "block", optional=True, arguments=(
        Argument("start", "integer"), Argument("stop", "integer", optional=True),
    ))],
)  # fmt: skip
def json_arrindex(context: Context, arguments: list[bytes]) -> Reply:
    """JSON.ARRINDEX key path value [start [stop]]: `stop` is exclusive, and 0 means the end."""
    if len(arguments) > 6:
        raise CommandError(wrong_arguments("json.arrindex"))
    start, stop, *_ = *[integer_argument(one, NOT_INTEGER) for one in arguments[4:]], 0, 0
    wanted = decode(Work(context, 0, 0).parse(arguments[3], "ERR "))

    def describe(work: Work, value: Any) -> Steps[bytes | None]:
        if not isinstance(value, list):
            return None
        for index in range(len(value))[min(start, len(value) - 1) : stop or None]:
            if (yield from are_equal(work, value[index], wanted, is_strict=True)):
                return integer(index)
        return MINUS_ONE

    found = _find(context, arguments)
    if found is None:
        raise CommandError(NO_PATH)
    return _describe(context, arguments, found, describe, mismatch=wrong_path_type("array"))


@json_command(
    "JSON.RESP", arity=-2, flags=Flag.READONLY, keys=[READ], arguments=[KEY, OPTIONAL_PATH],
    summary="Returns the values at a path as nested replies.",
)  # fmt: skip
def json_resp(context: Context, arguments: list[bytes]) -> Reply:
    """JSON.RESP key [path]."""

    def describe(work: Work, value: Any) -> Steps[bytes]:
        return tree_reply(work, value, has_markers=True)

    found = _find(context, arguments)
    return None if found is None else _describe(context, arguments, found, describe)


@json_command(
    "JSON.DEBUG", arity=-2, summary="A container for commands that inspect documents.",
    complexity="Depends on the subcommand",
)  # fmt: skip
def json_debug(context: Context, arguments: list[bytes]) -> Reply:
    """Refuses an unknown subcommand of JSON.DEBUG."""
    refuse_subcommand("JSON.DEBUG", arguments)


@json_command(
    "MEMORY", container="json.debug", arity=-3, flags=Flag.READONLY,
    keys=[Keys(READ.flags, first=2)], arguments=[KEY, OPTIONAL_PATH],
    summary="Returns the bytes that the values at a path take as compact texts.",
)  # fmt: skip
def json_debug_memory(context: Context, arguments: list[bytes]) -> Reply:
    """JSON.DEBUG MEMORY key [path]."""

    def describe(work: Work, value: Any) -> Steps[bytes]:
        length = len(encode(value))
        return _counted(work, integer(length), length)

    key, path = arguments[2], optional_path(arguments, 3)
    document = read_document(context, key)
    if document is None:
        return ZERO if path.is_legacy else EMPTY_ARRAY
    return _describe(context, arguments, (key, document, path), describe)


@json_command(
    "HELP", container="json.debug", arity=2, summary="Describes the subcommands of JSON.DEBUG.",
    complexity="O(1)",
)  # fmt: skip
def json_debug_help(context: Context, arguments: list[bytes]) -> Reply:
    """JSON.DEBUG HELP."""
    return bulks([b"MEMORY <key> [path] - size of the values in bytes", b"HELP - this text"])
