"""Replies with members in their order, which are sent in slices if they are long.

With scores they are flat in RESP2, and have a pair for each member in RESP3.
"""

from collections.abc import Callable, Generator, Iterable
from typing import TYPE_CHECKING

from meridian_resp.commands.long_work import SLICE_ITEMS, long_reply
from meridian_resp.protocol.numbers import format_double
from meridian_resp.protocol.replies import Parts, Reply
from meridian_resp.session.outcomes import Outcome
from meridian_resp.types.sorted_sets.scores import SCORE_BYTES, score_of

if TYPE_CHECKING:
    from meridian_resp.session.context import Context


def members_reply(
    context: Context,
    arguments: list[bytes],
    keys: Iterable[bytes],
    count: int,
    *,
    with_scores: bool,
) -> Outcome:
    """Replies with the members for these order keys, which belong to the command's first key."""
    head, show = _form(context, count, with_scores)
    if count <= SLICE_ITEMS:
        return head + b"".join(map(show, keys))
    return long_reply(
        context, arguments, head, keys, count, lambda part: b"".join(map(show, part))
    )


def members_in_slices(
    context: Context, count: int, parts: Iterable[list[bytes]], *, with_scores: bool
) -> Generator[None, None, Reply]:
    """Builds an array of members from their order keys, one part per slice."""
    head, show = _form(context, count, with_scores)
    pieces = [head]
    for part in parts:
        if part:
            pieces.append(b"".join(map(show, part)))
        yield
    return Parts(pieces) if len(pieces) > 2 else b"".join(pieces)


def scored_members(context: Context, keys: list[bytes]) -> bytes:
    """Encodes the members and scores of order keys at once."""
    head, show = _form(context, len(keys), with_scores=True)
    return head + b"".join(map(show, keys))


def scored_pairs(context: Context, keys: list[bytes]) -> bytes:
    """Like `scored_members`, but has a pair for each member in RESP2, too."""
    if context.session.protocol >= 3:
        return scored_members(context, keys)
    return b"*2\r\n".join([b"*%d\r\n" % len(keys), *map(_member_and_score, keys)])


def _form(
    context: Context, count: int, with_scores: bool
) -> tuple[bytes, Callable[[bytes], bytes]]:
    """Returns the header of the array, and a function that encodes one member."""
    if not with_scores:
        return b"*%d\r\n" % count, _member
    if context.session.protocol >= 3:
        return b"*%d\r\n" % count, _pair
    return b"*%d\r\n" % (2 * count), _member_and_score


def _member(key: bytes) -> bytes:
    return b"$%d\r\n%b\r\n" % (len(key) - SCORE_BYTES, key[SCORE_BYTES:])


def _member_and_score(key: bytes) -> bytes:
    member, score = key[SCORE_BYTES:], format_double(score_of(key))
    return b"$%d\r\n%b\r\n$%d\r\n%b\r\n" % (len(member), member, len(score), score)


def _pair(key: bytes) -> bytes:
    return b"*2\r\n%b,%b\r\n" % (_member(key), format_double(score_of(key)))
