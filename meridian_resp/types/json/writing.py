"""The commands that set, merge and delete values of any type."""

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final

from meridian_resp.commands.declarations import KEY, READ_AND_UPDATE, VALUE, word
from meridian_resp.errors import SYNTAX, CommandError, queue_too_long, wrong_arguments
from meridian_resp.keyspace.jobs import Steps
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.protocol.replies import OK, ONE, ZERO, Reply, integer
from meridian_resp.session.registry import Argument, Flag, Keys
from meridian_resp.types.json.paths import Names, Path, parse_path
from meridian_resp.types.json.selection import Node, outermost, root_of, select
from meridian_resp.types.json.texts import decode, encode
from meridian_resp.types.json.value import Document
from meridian_resp.types.json.work import (
    BYTES_PER_STEP,
    NO_PATH,
    OPTIONAL_PATH,
    PATH,
    Work,
    check_json_protocol,
    find_document,
    json_command,
    optional_path,
    run,
)

if TYPE_CHECKING:
    from meridian_resp.keyspace.changes import Change
    from meridian_resp.session.context import Context

GROWTH: Final = Flag.WRITE | Flag.DENYOOM
NOT_AT_ROOT: Final = "ERR new objects must be created at the root"


@json_command(
    "JSON.SET", arity=-4, flags=GROWTH, keys=[READ_AND_UPDATE],
    summary="Sets the values at a path, or adds a member to an object.",
    arguments=[
        KEY, PATH, VALUE,
        Argument("condition", "oneof", optional=True, arguments=(word("nx"), word("xx"))),
    ],
)  # fmt: skip
def json_set(context: Context, arguments: list[bytes]) -> Reply:
    """JSON.SET key path value [NX | XX]: null if nothing was set."""
    condition, path = _options(arguments, (b"NX", b"XX")), parse_path(arguments[2])
    return _write(
        context, arguments, lambda work, old: _set(work, old, path, arguments[3], condition)
    )


@json_command(
    "JSON.MERGE", arity=-4, flags=GROWTH, keys=[READ_AND_UPDATE], arguments=[KEY, PATH, VALUE],
    summary="Applies a merge patch (RFC 7396) to the values at a path.",
)  # fmt: skip
def json_merge(context: Context, arguments: list[bytes]) -> Reply:
    """JSON.MERGE key path value: a value that does not exist yet is set as it is given."""
    _options(arguments, ())
    path = parse_path(arguments[2])

    def steps(work: Work, old: Document | None) -> Steps[bytes]:
        if old is not None:
            patch, root = decode(work.parse(arguments[3])), root_of(old)
            nodes = yield from select(work, path.segments, root)
            if len(nodes) > 1:
                # Each place gets at least this, and would take the memory before the last check.
                least = [None]
                yield from _merge(work, least, 0, patch)
                work.check_size(len(nodes) * len(encode(least[0])))
            for node in nodes:
                if isinstance(node.container, dict) and node.key not in node.container:
                    continue  # the patch has removed it from a value around it
                yield from _merge(work, node.container, node.key, patch)
            if nodes:
                return work.text_to_store(root.current, old)
        return (yield from _set(work, old, path, arguments[3], b""))

    return _write(context, arguments, steps)


def _merge(work: Work, container: Any, key: Any, patch: Any) -> Steps[None]:
    """Copies the objects of the patch. Its arrays are shared, because no merge changes one."""
    if work.spend():
        yield
    if not isinstance(patch, dict):
        container[key] = patch
        return
    if not isinstance(container[key], dict):
        container[key] = {}
    target = container[key]
    for name, value in patch.items():
        target.setdefault(name)
        yield from _merge(work, target, name, value)
        if value is None:
            del target[name]


def _options(arguments: list[bytes], conditions: tuple[bytes, ...]) -> bytes:
    """Returns the condition, if there is one. FORMAT may only name the default."""
    condition, words = b"", iter(arguments[4:])
    for option in map(bytes.upper, words):
        if option in conditions and not condition:
            condition = option
        elif option != b"FORMAT":
            raise CommandError(SYNTAX)
        elif next(words, b"") not in (b"JSON", b"STRING"):
            raise CommandError("ERR wrong format")
    return condition


def _write(
    context: Context,
    arguments: list[bytes],
    steps: Callable[[Work, Document | None], Steps[bytes]],
) -> Reply:
    """Stores the text that the steps return, unless it is empty."""
    check_json_protocol(context)
    key = arguments[1]
    old = find_document(context, key)
    text = run(context, arguments, {key: old}, lambda work: steps(work, old))
    if not text:
        return None
    context.effects.change(context.database, key, Kind.JSON, text)
    return OK


def _set(
    work: Work, old: Document | None, path: Path, given: bytes, condition: bytes
) -> Steps[bytes]:
    """Returns the new text of the document; an empty one if nothing is set."""
    text = work.parse(given)
    if old is None and path.segments and condition != b"XX":
        raise CommandError(NOT_AT_ROOT)
    if old is None or not path.segments:
        return b"" if condition == (b"XX" if old is None else b"NX") else text
    if condition == b"NX":
        _check_static(path)
    root = root_of(old)
    nodes = yield from outermost(work, (yield from select(work, path.segments, root)))
    if condition == (b"NX" if nodes else b"XX"):
        return b""
    nodes = nodes or (yield from _new_member(work, path, root))
    # Encoding would take this much memory before the result could be checked.
    work.check_size(len(nodes) * len(text))
    value = decode(text)
    for node in nodes:
        node.replace(value)
        if work.spend():
            yield
    return work.text_to_store(root.current, old) if nodes else b""


def _check_static(path: Path) -> None:
    if not path.is_static:
        raise CommandError("Err wrong static path")


def _new_member(work: Work, path: Path, root: Node) -> Steps[list[Node]]:
    """Returns the place that a path names in an existing object, if there is that object."""
    _check_static(path)
    *to_parent, last = path.segments
    if not isinstance(last, Names):
        raise CommandError("ERR array index out of range")
    parents = yield from select(work, to_parent, root)
    return [Node(None, one.value, last.keys[0], one) for one in parents if type(one.value) is dict]


@json_command(
    "JSON.MSET", arity=-4, flags=GROWTH, keys=[Keys(READ_AND_UPDATE.flags, last=-1, step=3)],
    summary="Sets values in several documents atomically.",
    complexity="O(N) where N is the size of all documents",
    arguments=[Argument("triplet", "block", multiple=True, arguments=(KEY, PATH, VALUE))],
)  # fmt: skip
def json_mset(context: Context, arguments: list[bytes]) -> Reply:
    """JSON.MSET key path value [key path value ...]: each part sees the ones before it."""
    if len(arguments) % 3 != 1:
        raise CommandError(wrong_arguments("json.mset"))
    check_json_protocol(context)
    documents = {key: find_document(context, key) for key in arguments[1::3]}
    bytes_max = context.settings.transaction_size_max_bytes

    def steps(work: Work) -> Steps[dict[bytes, Document]]:
        changed: dict[bytes, Document] = {}
        written_bytes = 0
        for at in range(1, len(arguments), 3):
            key, path, given = arguments[at : at + 3]
            old = changed.get(key, documents[key])
            text = yield from _set(work, old, parse_path(path), given, b"")
            if not text:
                raise CommandError(NO_PATH)
            written_bytes += len(text) - (len(changed[key].text) if key in changed else 0)
            changed[key] = Document(text)
            if written_bytes > bytes_max and len(changed) > 1:
                raise CommandError(queue_too_long(bytes_max))
            handled_bytes = len(text) + (0 if old is None else len(old.text))
            if work.spend(10 + len(path) + handled_bytes // BYTES_PER_STEP):
                yield
        return changed

    for key, document in run(context, arguments, documents, steps).items():
        context.effects.change(context.database, key, Kind.JSON, document.text)
    return OK


def _deletion_events(arguments: list[bytes], key: bytes, change: Change) -> tuple[str, ...]:
    """There is no event `del`, even if the key is deleted."""
    return ("json.del",)


@json_command(
    "JSON.DEL", arity=-2, flags=Flag.WRITE, keys=[READ_AND_UPDATE], event=_deletion_events,
    summary="Deletes the values at a path.", arguments=[KEY, OPTIONAL_PATH],
)  # fmt: skip
@json_command(
    "JSON.FORGET", arity=-2, flags=Flag.WRITE, keys=[READ_AND_UPDATE], event=_deletion_events,
    summary="Another name of JSON.DEL.", arguments=[KEY, OPTIONAL_PATH],
)  # fmt: skip
def json_del(context: Context, arguments: list[bytes]) -> Reply:
    """JSON.DEL key [path]: deletes the key if the root is deleted or becomes empty."""
    key, path = arguments[1], optional_path(arguments)
    old = find_document(context, key)
    if old is None:
        return ZERO
    if not path.segments:
        context.effects.delete(context.database, key)
        return ONE

    def steps(work: Work) -> Steps[tuple[int, bytes]]:
        root = root_of(old)
        nodes = yield from outermost(work, (yield from select(work, path.segments, root)))
        yield from _remove(work, nodes)
        return len(nodes), work.text_to_store(root.value, old) if nodes and root.value else b""

    count, text = run(context, arguments, {key: old}, steps)
    if text:
        context.effects.change(context.database, key, Kind.JSON, text)
    elif count:
        context.effects.delete(context.database, key)
    return integer(count)


def _remove(work: Work, nodes: list[Node]) -> Steps[None]:
    """Marks the elements of arrays first, because removing one changes the later indexes."""
    arrays = {}
    for node in nodes:
        if isinstance(node.container, dict):
            del node.container[node.key]
        else:
            node.replace(...)
            arrays[id(node.container)] = node.container
        if work.spend():
            yield
    for one in arrays.values():
        one[:] = [element for element in one if element is not ...]
        if work.spend(1 + len(one) // BYTES_PER_STEP):
            yield
