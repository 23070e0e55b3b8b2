"""SORT: returns the sorted elements of a collection, or the values of keys named by them."""

import heapq
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import groupby, islice
from typing import TYPE_CHECKING, Any, Final

import attrs

from meridian_resp.commands.access_checks import may_read_all_keys
from meridian_resp.commands.arguments import integer_argument
from meridian_resp.commands.declarations import KEY, READ, REPLAYED, integer, word
from meridian_resp.commands.long_work import in_parts, store
from meridian_resp.commands.reading import read
from meridian_resp.errors import SYNTAX, WRONG_TYPE, CommandError, reply_too_long
from meridian_resp.keyspace.database import string_in
from meridian_resp.keyspace.jobs import Steps
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.values import OVERHEAD_BYTES, Entry
from meridian_resp.protocol.numbers import read_c_double
from meridian_resp.protocol.replies import Array, Reply, bulk, bulks
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Argument, Flag, Group, Keys
from meridian_resp.session.reply_limit import check_reply_size, reply_bytes_max
from meridian_resp.types.hashes.value import Hash
from meridian_resp.types.lists.value import List, Splice
from meridian_resp.types.sets.value import Set, in_reply_order
from meridian_resp.types.sorted_sets.scores import SCORE_BYTES
from meridian_resp.types.sorted_sets.value import SortedSet

if TYPE_CHECKING:
    from meridian_resp.session.context import Context

#: Options of SORT with the number of their values.
VALUES: Final = {b"LIMIT": 2, b"GET": 1, b"BY": 1, b"STORE": 1}
#: Elements per call of `sorted`. 300,000 take 0.8 s, in which a cluster node sends no keepalives.
_RUN_ELEMENTS: Final = 20_000


def _destination(arguments: list[bytes]) -> list[int]:
    """The index of the key after the last STORE."""
    found: list[int] = []
    index = 2
    while index < len(arguments):
        option = arguments[index].upper()
        if option == b"STORE" and index + 1 < len(arguments):
            found = [index + 1]
        index += 1 + VALUES.get(option, 0)
    return found


NAMED_KEYS: Final = Keys(
    ("RO", "access"),
    notes="BY and GET read keys whose names depend on the sorted elements",
    search=lambda _: [],
)
DESTINATION: Final = Keys(
    ("OW", "update"),
    notes="The key after STORE has no fixed position",
    search=_destination,
)
OPTIONS: Final = (
    Argument("pattern", "pattern", "BY", optional=True, key_spec_index=1),
    Argument(
        "offset_count", "block", "LIMIT", optional=True,
        arguments=(integer("offset"), integer("count")),
    ),
    Argument(
        "pattern", "pattern", "GET", optional=True, multiple=True, multiple_token=True,
        key_spec_index=1,
    ),
    Argument("order", "oneof", optional=True, arguments=(word("asc"), word("desc"))),
    Argument("sorting", "pure-token", "ALPHA", optional=True),
)  # fmt: skip
COST: Final = (
    "O(N*log(N)+M) where N is the number of elements and M the number returned. O(N) without"
    " sorting."
)


@attrs.define(eq=False)
class Request:
    """The options of a call."""

    #: The pattern of the values to sort by; None for the elements themselves.
    by: bytes | None = None
    patterns: list[bytes] = attrs.field(factory=list)
    offset: int = 0
    limit: int = -1
    is_descending: bool = False
    is_text: bool = False
    is_replayed: bool = False
    destination: bytes | None = None

    @property
    def keeps_order(self) -> bool:
        """Whether BY turns sorting off, as with `BY nosort`."""
        return self.by is not None and not _has_star(self.by)


@command(
    "SORT", arity=-2, flags=Flag.WRITE | Flag.DENYOOM | Flag.MOVABLEKEYS, group=Group.GENERIC,
    since="1.0.0",
    summary="Sorts the elements of a list, a set or a sorted set, and returns or stores them.",
    complexity=COST, keys=[READ, NAMED_KEYS, DESTINATION],
    categories=["@set", "@sortedset", "@list", "@dangerous"],
    arguments=[
        KEY,
        *OPTIONS,
        Argument("destination", "key", "STORE", optional=True, key_spec_index=2),
    ],
    event="sortstore",
)  # fmt: skip
def sort(context: Context, arguments: list[bytes]) -> Reply:
    """SORT key [BY p] [LIMIT offset count] [GET p ...] [ASC | DESC] [ALPHA] [STORE key]."""
    request = _read_options(context, arguments, may_store=True)
    value = _source(context, arguments[1])
    if request.destination is None:
        return _shown(_values(context, value, request))

    def steps() -> Steps[List]:
        # This is in the first slice, which runs within the command and may use the context.
        found = _values(context, value, request)
        made = List()
        for part in in_parts(found):
            made.apply([Splice(len(made), 0, [one or b"" for one in part])])
            yield
        return made

    # The job cannot lock the keys that BY and GET patterns name. With patterns, a size of 0 makes
    # it store the result at once, without slices.
    has_patterns = request.patterns or _has_star(request.by or b"")
    size = 0 if value is None or has_patterns else len(value)
    return store(context, arguments, request.destination, arguments[1:2], size, steps())


@command(
    "SORT_RO", arity=-2, flags=Flag.READONLY | Flag.MOVABLEKEYS, group=Group.GENERIC,
    since="7.0.0", summary="Returns the elements of a list, a set or a sorted set, sorted.",
    complexity=COST, keys=[READ, NAMED_KEYS],
    categories=["@set", "@sortedset", "@list", "@dangerous"], arguments=[KEY, *OPTIONS],
)  # fmt: skip
def sort_ro(context: Context, arguments: list[bytes]) -> Reply:
    """SORT_RO key [BY p] [LIMIT offset count] [GET p ...] [ASC | DESC] [ALPHA]."""
    request = _read_options(context, arguments, may_store=False)
    return _shown(_values(context, _source(context, arguments[1]), request))


def _shown(values: list[bytes | None]) -> Reply:
    present = [value for value in values if value is not None]
    if len(present) == len(values):
        return bulks(present)
    return Array([None if value is None else bulk(value) for value in values])


def _read_options(context: Context, arguments: list[bytes], *, may_store: bool) -> Request:
    request, options = Request(), arguments[2:]
    may_read_all = may_read_all_keys(context, "sort" if may_store else "sort_ro", arguments)
    index = 0
    while index < len(options):
        option = options[index].upper()
        values = options[index + 1 : index + 1 + VALUES.get(option, 0)]
        index += 1 + len(values)
        if len(values) < VALUES.get(option, 0) or (option == b"STORE" and not may_store):
            raise CommandError(SYNTAX)
        is_pattern = option == b"GET" or (option == b"BY" and _has_star(values[0]))
        if is_pattern and context.settings.cluster_enabled:
            # The keys that a pattern names may be on other nodes.
            raise CommandError(f"ERR {option.decode()} option of SORT denied in Cluster mode.")
        if is_pattern and not may_read_all:
            raise CommandError(
                f"ERR {option.decode()} option of SORT denied due to insufficient ACL permissions."
            )
        match option:
            case b"ASC" | b"DESC":
                request.is_descending = option == b"DESC"
            case b"ALPHA":
                request.is_text = True
            case b"LIMIT":
                request.offset, request.limit = map(integer_argument, values)
            case b"STORE":
                request.destination = values[0]
            case b"BY":
                # As in Redis, a later pattern does not turn sorting on again.
                if not request.keeps_order:
                    request.by = values[0]
            case b"GET":
                request.patterns.append(values[0])
            case _ if option == REPLAYED:
                request.is_replayed = True
            case _:
                raise CommandError(SYNTAX)
    return request


def _source(context: Context, key: bytes) -> List | Set | SortedSet | None:
    live = read(context, key)
    if live is None:
        return None
    value = context.database.value_of(key, live)
    if not isinstance(value, (List, Set, SortedSet)):
        raise CommandError(WRONG_TYPE)
    value.prepare()
    return value


def _values(
    context: Context, value: List | Set | SortedSet | None, request: Request
) -> list[bytes | None]:
    """Returns the elements or values that the command returns or stores."""
    size = 0 if value is None else len(value)
    start = min(max(request.offset, 0), size)
    stop = min(start + request.limit, size) if request.limit >= 0 else size
    if request.keeps_order and isinstance(value, (List, SortedSet)):
        found = _in_own_order(value, start, stop, backwards=request.is_descending)
    else:
        found = _sorted_elements(context, value, request)[start:stop]
    if not request.patterns:
        return list(found)
    named = (
        _named_value(context, pattern, element)
        for element in found
        for pattern in request.patterns
    )
    if request.destination is not None:
        return _values_to_store(context, named)
    # Patterns can repeat a value so often that allocating the reply would end the server.
    # Each read of a paged string makes a copy, so the size is checked after each value.
    output_bytes_max = reply_bytes_max(context)
    limit = context.settings.proto_max_bulk_len_bytes
    values, size = [], 0
    for one in named:
        size += len(one or b"")
        check_reply_size(size, output_bytes_max)
        if size > limit:
            raise CommandError(reply_too_long(limit))
        values.append(one)
    return values


def _values_to_store(context: Context, named: Iterable[bytes | None]) -> list[bytes | None]:
    """The values of GET patterns are written in one batch, so the limit of transactions holds."""
    if context.settings.replicaof is not None:
        return list(named)  # a replica must store whatever its primary has stored
    limit = context.settings.transaction_size_max_bytes
    values, size = [], 0
    for one in named:
        size += len(one or b"") + OVERHEAD_BYTES
        if size > limit:
            raise CommandError(
                f"ERR SORT would store more than transaction-size-max-bytes ({limit} bytes)"
            )
        values.append(one)
    return values


def _sorted_elements(
    context: Context, value: List | Set | SortedSet | None, request: Request
) -> list[bytes]:
    if value is None:
        return []
    by, is_text, backwards = request.by, request.is_text, request.is_descending
    if request.keeps_order:
        # A set has no order, so it is sorted for STORE and for scripts.
        if request.destination is None and not context.server.scripts.is_running:
            return _elements(value)
        by, is_text = None, True
    elements = _elements(value)
    keys = elements if by is None else _weights(context, by, elements)
    if is_text:
        pairs = _sorted(zip(keys, elements, strict=True), _text_order, backwards=backwards)
        if request.is_replayed:
            _check_ties(context, pairs, request)
        return [element for _, element in pairs]
    scored = _sorted(zip(_numbers(keys), elements, strict=True), None, backwards=backwards)
    return [element for _, element in scored]


def _sorted[Item](
    items: Iterator[Item], key: Callable[[Item], Any] | None, *, backwards: bool
) -> list[Item]:
    """Like `sorted`, and also stable."""
    order: dict[str, Any] = {"key": key, "reverse": backwards}
    runs = []
    while run := sorted(islice(items, _RUN_ELEMENTS), **order):
        runs.append(run)
    return runs[0] if len(runs) == 1 else list(heapq.merge(*runs, **order))


def _check_ties(
    context: Context, pairs: Sequence[tuple[bytes | None, bytes]], request: Request
) -> None:
    """Raises CommandError if the result depends on the order of elements with equal BY values."""
    start, end = max(request.offset, 0), 0
    stop = start + request.limit if request.limit >= 0 else len(pairs)
    for _, group in groupby(pairs, _text_order):
        tied = [element for _, element in group]
        begin, end = end, end + len(tied)
        if len(tied) == 1 or max(begin, start) >= min(end, stop):
            continue
        for pattern in request.patterns or [b"#"]:
            if len({_named_value(context, pattern, one) or b"" for one in tied}) > 1:
                raise CommandError(
                    "ERR the command does not determine how Redis has ordered equal BY values"
                )


def _weights(context: Context, pattern: bytes, elements: list[bytes]) -> list[bytes | None]:
    """Equal elements share their BY value, because each read of a paged string makes a copy."""
    first: dict[bytes, bytes | None] = {}
    return [first.setdefault(one, _named_value(context, pattern, one)) for one in elements]


def _in_own_order(
    value: List | SortedSet, start: int, stop: int, *, backwards: bool
) -> list[bytes]:
    """Returns a range of elements without copying the others."""
    if backwards:
        start, stop = len(value) - stop, len(value) - start
    if isinstance(value, List):
        elements = value.elements.part(start, stop)
    else:
        elements = [key[SCORE_BYTES:] for key in value.between(start, stop)]
    return elements[::-1] if backwards else elements


def _elements(value: List | Set | SortedSet) -> list[bytes]:
    if isinstance(value, List):
        return list(value.elements)
    return list(in_reply_order(value.members) if isinstance(value, Set) else value.scores)


def _text_order(pair: tuple[bytes | None, bytes]) -> tuple[bool, bytes]:
    """Returns the sort key for ALPHA. Elements whose BY value is missing come first."""
    return pair[0] is not None, pair[0] or b""


def _numbers(texts: Sequence[bytes | None]) -> list[float]:
    """The numbers to sort by, 0 for a value that does not exist. Raises CommandError."""
    numbers = []
    for text in texts:
        number = 0.0 if text is None else read_c_double(text)
        if number is None:
            raise CommandError("ERR One or more scores can't be converted into double")
        numbers.append(number)
    return numbers


def _has_star(pattern: bytes) -> bool:
    """As in Redis, `*` and `->` have no special meaning after a zero byte."""
    return b"*" in pattern.partition(b"\0")[0]


def _named_value(context: Context, pattern: bytes, element: bytes) -> bytes | None:
    """Looks up the string or hash field that a BY or GET pattern names for an element.

    The element takes the place of the first `*`, and `->` separates a field from the key. The
    pattern `#` is the element itself. None if there is no such value.
    """
    visible, zero, rest = pattern.partition(b"\0")
    if visible == b"#":
        return element
    before, star, after = visible.partition(b"*")
    if not star:
        return None
    end, arrow, field = after.partition(b"->")
    if field:
        field += zero + rest
    else:
        end, arrow = after + zero + rest, b""
    key = before + element + end
    live = read(context, key)
    value = live.value if isinstance(live, Entry) else live
    if arrow:
        if isinstance(live, Entry) and live.kind == Kind.HASH:
            value = context.database.value_of(key, live)
        return value.fields.get(field) if isinstance(value, Hash) else None
    if isinstance(live, Entry) and live.kind == Kind.PAGED_STRING:
        return string_in(context.database, key, live)
    return value if isinstance(value, bytes) else None
