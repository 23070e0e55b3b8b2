"""Random elements of a collection, as HRANDFIELD and SRANDMEMBER return them."""

from __future__ import annotations

from collections.abc import Callable, Generator
from typing import TYPE_CHECKING, Final

from meridian_resp.commands.arguments import bounded_integer_argument
from meridian_resp.errors import CommandError
from meridian_resp.protocol.numbers import INT64_MAX
from meridian_resp.protocol.replies import Parts, Reply
from meridian_resp.session.outcomes import Outcome, Slices, run_to_end

if TYPE_CHECKING:
    from meridian_resp.keyspace.element_access import ElementAccess
    from meridian_resp.session.context import Context

#: Limits for a negative count: elements per slice, and in total (a reply of at least 2 GB).
SLICE_ELEMENTS: Final = 1000
REPETITIONS_MAX: Final = 1 << 27


def random_count(text: bytes) -> int:
    """The count argument; a negative one allows repetitions. Raises CommandError."""
    count = bounded_integer_argument(text, -INT64_MAX, INT64_MAX)
    if count < -REPETITIONS_MAX:
        raise CommandError("ERR value is out of range")
    return count


def random_elements(
    context: Context,
    access: ElementAccess,
    count: int,
    show: Callable[[bytes], bytes],
    *,
    items: int = 1,
) -> Outcome:
    """Returns an array of random elements. `show` encodes the items of one element.

    More than `SLICE_ELEMENTS` repeated elements are encoded in slices. The collection may change
    between them.
    """
    if count >= 0:
        chosen = access.sample(context.random, count)
        return b"*%d\r\n%b" % (items * len(chosen), b"".join([show(key) for key in chosen]))
    if -count <= SLICE_ELEMENTS < len(access.keys):
        chosen = [access.draw(context.random) for _ in range(-count)]
        return b"*%d\r\n%b" % (items * len(chosen), b"".join([show(key) for key in chosen]))
    work = Slices(_repeated(context, list(access.keys), -count, show, items))
    return work if -count > SLICE_ELEMENTS else run_to_end(work)


def _repeated(
    context: Context, keys: list[bytes], count: int, show: Callable[[bytes], bytes], items: int
) -> Generator[None, None, Reply]:
    pieces = [b"*%d\r\n" % (items * count)]
    choose = context.random.choices
    while count:
        part = min(count, SLICE_ELEMENTS)
        pieces.append(b"".join([show(key) for key in choose(keys, k=part)]))
        count -= part
        if count:
            yield
    return Parts(pieces) if len(pieces) > 2 else b"".join(pieces)
