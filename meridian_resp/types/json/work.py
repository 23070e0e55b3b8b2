"""Runs the work of a JSON command in slices and within limits.

A short path such as `$..*..*..*` can visit billions of values. So all loops count their steps in
a `Work`, which tells them when to yield, and ends the command when it has done too much. Only
decoding and encoding one document cannot be divided.
"""

import sys
from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Final, Protocol, cast

from meridian_resp.commands.long_work import compute
from meridian_resp.commands.reading import read
from meridian_resp.errors import CommandError, value_too_long
from meridian_resp.keyspace.jobs import NextTick, Steps
from meridian_resp.keyspace.values import Entry, Live
from meridian_resp.protocol.numbers import INT64_MAX
from meridian_resp.protocol.replies import bulk, integer
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Argument, Group
from meridian_resp.session.reply_limit import check_reply_size, reply_bytes_max
from meridian_resp.types.json.paths import LEGACY_ROOT, Path, parse_path
from meridian_resp.types.json.texts import Json, check_depth, encode, normalize
from meridian_resp.types.json.value import Document

if TYPE_CHECKING:
    from meridian_resp.session.context import Context


#: The version of the protocol between nodes that has records of documents.
PROTOCOL: Final = 5
OLD_NODES: Final = (
    f"ERR JSON needs protocol version {PROTOCOL} of the cluster. Upgrade all nodes first"
)
WRONG_KEY_TYPE: Final = "Existing key has wrong Redis type"
NO_KEY: Final = "ERR could not perform this operation on a key that doesn't exist"
NO_PATH: Final = "ERR Path does not exist"
NOT_INTEGER: Final = "Couldn't parse as integer"
TOO_MUCH_WORK: Final = "ERR JSON path needs too much work. Use a more specific path"
TOO_MUCH_ATOMIC_WORK: Final = f"{TOO_MUCH_WORK}, or run it outside of transactions and scripts"
REPLY_TOO_LONG: Final = "ERR JSON reply would be too long. Use a more specific path"

#: A step takes about a microsecond. A command may take `STEPS_MAX` steps, and `_STEPS_PER_BYTE`
#: more for each byte of its documents and arguments.
STEPS_MAX = 1_000_000
_STEPS_PER_BYTE: Final = 4
#: The same in a transaction or script, during which no other client is served.
_ATOMIC_STEPS_MAX: Final = 100_000
_ATOMIC_STEPS_PER_BYTE: Final = 1
SLICE_STEPS = 1000
#: If the queue is full, a command runs about this many steps at once before it joins the queue.
_STEPS_BEFORE_QUEUE: Final = 8000
#: Decoding or encoding this many bytes counts as a step.
BYTES_PER_STEP: Final = 64
#: Decoding and encoding this many bytes takes about 2 ms. Other clients are served between two
#: such commands of a pipeline.
_LARGE_BYTES: Final = 32 << 10
#: A reply may be this much longer than the documents of its command.
REPLY_BYTES_MAX = 64 << 20

PATH: Final = Argument("path")
OPTIONAL_PATH: Final = Argument("path", optional=True)
#: `since` is the version of Redis that includes RedisJSON.
json_command: Final = partial(
    command, group=Group.JSON, since="8.0.0", categories=["@json"],
    complexity="O(N) where N is the size of the document",
)  # fmt: skip


class Meter(Protocol):
    """What selection.py needs of `Work`. Search indexes have their own limits."""

    def spend(self, steps: int = 1) -> bool:
        """Counts steps; returns whether the caller must yield. Raises CommandError."""


class Work:
    """The limits of one command. Steps use this instead of the context.

    Attributes:
        null: the encoded null reply for the client.
        steps: the steps so far.
    """

    def __init__(self, context: Context, document_bytes: int, argument_bytes: int) -> None:
        self.is_resp3 = context.session.protocol >= 3
        self.null = b"_\r\n" if self.is_resp3 else b"$-1\r\n"
        self._value_bytes_max = context.settings.value_size_max_bytes
        self._is_atomic, size = context.server.is_in_transaction, document_bytes + argument_bytes
        if self._is_atomic:
            self._steps_max = _ATOMIC_STEPS_MAX + _ATOMIC_STEPS_PER_BYTE * size
        else:
            self._steps_max = STEPS_MAX + _STEPS_PER_BYTE * size
        self._reply_bytes = 0
        self._reply_bytes_max = REPLY_BYTES_MAX + document_bytes
        self._output_bytes_max = reply_bytes_max(context)
        self.steps = 0
        self._pause_at = SLICE_STEPS

    def spend(self, steps: int = 1) -> bool:
        """Counts steps; returns whether the caller must yield. Raises CommandError."""
        self.steps += steps
        if self.steps < self._pause_at:
            return False
        if self.steps > self._steps_max:
            raise CommandError(TOO_MUCH_ATOMIC_WORK if self._is_atomic else TOO_MUCH_WORK)
        self._pause_at = self.steps + SLICE_STEPS
        return True

    def spend_reply(self, length: int) -> bool:
        """Like `spend`, for a part of the reply that has this many bytes."""
        self._reply_bytes += length
        if self._reply_bytes > self._reply_bytes_max:
            raise CommandError(REPLY_TOO_LONG)
        if self._reply_bytes > self._output_bytes_max:
            check_reply_size(self._reply_bytes, self._output_bytes_max)
        return self.spend(1 + length // BYTES_PER_STEP)

    def check_size(self, length: int) -> None:
        """Raises CommandError if a document of this length is too long."""
        if length > self._value_bytes_max:
            raise CommandError(value_too_long(length, self._value_bytes_max))

    def parse(self, given: bytes, prefix: str = "") -> bytes:
        """Returns the compact form of an argument; see `normalize`."""
        self.check_size(len(given))
        text = normalize(given, prefix)
        self.check_size(len(text))
        return text

    def text_to_store(self, tree: Json, old: Document) -> bytes:
        """Encodes a changed document. Raises CommandError if it is too long or too deep.

        A document that is above a lowered limit may still shrink.
        """
        text = encode(tree)
        if len(text) > len(old.text):
            self.check_size(len(text))
        check_depth(text)
        return text

    def number_reply(self, number: float) -> bytes:
        """An integer that does not fit the integers of RESP is a double with all its digits."""
        if isinstance(number, int) and number <= INT64_MAX:
            return integer(number)
        digits = repr(number).removesuffix(".0").encode()
        return b",%b\r\n" % digits if self.is_resp3 else bulk(digits)


def run[T](
    context: Context,
    arguments: list[bytes],
    documents: Mapping[bytes, Document | None],
    start: Callable[[Work], Steps[T]],
) -> T:
    """Runs steps that read these documents, which are given by key; returns the result.

    Most commands end in their first slice, and do not need a job.
    """
    # The first slice may take 70 ms, and a tick may run dozens of such commands.
    context.server.keep_alive()
    document_bytes = sum([len(one.text) for one in documents.values() if one is not None])
    argument_bytes, session = sum(map(len, arguments)), context.session
    is_large = document_bytes + argument_bytes > _LARGE_BYTES
    if is_large and session.owes_turn and not context.server.is_in_transaction:
        session.owes_turn = False
        raise NextTick
    queue = context.keyspace.jobs.json_queue
    work = Work(context, document_bytes, argument_bytes)
    steps = start(work)
    try:
        next(steps)
        while queue.is_full and not session.loads and work.steps < _STEPS_BEFORE_QUEUE:
            next(steps)
    except StopIteration as stop:
        session.owes_turn |= is_large
        return cast(T, stop.value)
    if queue.is_full:  # a waiting job must not keep decoded documents
        steps = start(Work(context, document_bytes, argument_bytes))
    return compute(context, arguments, list(documents), sys.maxsize, steps, queue)


def read_document(context: Context, key: bytes) -> Document | None:
    """Like `find_document`, but counts a hit or a miss."""
    return _document_in(read(context, key))


def find_document(context: Context, key: bytes) -> Document | None:
    """Raises CommandError if the key has another type."""
    return _document_in(context.database.get(key))


def _document_in(live: Live | None) -> Document | None:
    if live is None:
        return None
    if isinstance(live, Entry) and isinstance(live.value, Document):
        return live.value
    raise CommandError(WRONG_KEY_TYPE)


def check_json_protocol(context: Context) -> None:
    """Raises CommandError if the cluster has nodes that could not read a document."""
    context.require_protocol(PROTOCOL, OLD_NODES)


def optional_path(arguments: list[bytes], at: int = 2) -> Path:
    """Returns the path of a command that has the root as its default."""
    return parse_path(arguments[at]) if at < len(arguments) else LEGACY_ROOT


def wrong_path_type(expected: str) -> str:
    return f"WRONGTYPE wrong type of path value - expected {expected}"
