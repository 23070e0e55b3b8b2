"""Random elements of a collection, as HRANDFIELD and SRANDMEMBER return them."""

from collections.abc import Callable, Generator, Iterable
from typing import TYPE_CHECKING, Final

from meridian_resp.commands.arguments import bounded_integer_argument
from meridian_resp.errors import CommandError, reply_too_long
from meridian_resp.protocol.numbers import INT64_MAX
from meridian_resp.protocol.replies import Parts, Reply
from meridian_resp.session.outcomes import Outcome, Slices, run_to_end
from meridian_resp.session.reply_limit import check_reply_size, reply_bytes_max

if TYPE_CHECKING:
    from meridian_resp.keyspace.element_access import ElementAccess
    from meridian_resp.session.context import Context

#: Limits for a negative count: elements per slice, and in total.
SLICE_ELEMENTS: Final = 1000
REPETITIONS_MAX: Final = 1 << 27
_SLICE_BYTES: Final = 1 << 20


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
    between them. Raises CommandError if repeated elements exceed `proto-max-bulk-len` or the
    client's output limit.
    """
    if count >= 0:
        chosen = access.sample(context.random, count)
        return b"*%d\r\n%b" % (items * len(chosen), b"".join([show(key) for key in chosen]))
    if -count <= SLICE_ELEMENTS < len(access.keys):
        drawn = (access.draw(context.random) for _ in range(-count))
    else:
        keys = list(access.keys)
        drawn = (context.random.choice(keys) for _ in range(-count))
    work = Slices(_repeated(context, map(show, drawn), -count * items, reply_bytes_max(context)))
    return work if -count > SLICE_ELEMENTS else run_to_end(work)


def _repeated(
    context: Context, elements: Iterable[bytes], items: int, output_bytes_max: int
) -> Generator[None, None, Reply]:
    limit = context.settings.proto_max_bulk_len_bytes
    pieces, part = [], [b"*%d\r\n" % items]
    size = joined = 0
    for element in elements:
        size += len(element)
        if size > limit:
            raise CommandError(reply_too_long(limit))
        part.append(element)
        if len(part) > SLICE_ELEMENTS or size - joined > _SLICE_BYTES:
            check_reply_size(size, output_bytes_max)
            pieces.append(b"".join(part))
            part, joined = [], size
            yield
    if part:
        pieces.append(b"".join(part))
    return Parts(pieces) if len(pieces) > 1 else pieces[0]
