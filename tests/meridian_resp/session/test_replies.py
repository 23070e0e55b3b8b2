"""The reply queue of a session: order, waiting, errors, sizes."""

import random

import pytest

from meridian_resp.protocol.replies import encode
from meridian_resp.session.replies import LongReply, PendingReply, PushedMessage, ReplyQueue


def sent(queue: ReplyQueue, bytes_max: int = 1 << 20) -> bytes:
    """Take everything that may be sent."""
    data = b""
    while queue.is_sendable:
        data += queue.take(bytes_max)
    return data


def tick(queue: ReplyQueue, *replies: bytes) -> None:
    """A tick with these replies ends."""
    for reply in replies:
        if isinstance(reply, PendingReply):
            queue.put(reply)
        else:
            queue.ready.append(reply)
    queue.queue_tick()


def test_a_pending_reply_has_a_length_of_zero() -> None:
    one, other = PendingReply(), PendingReply()
    assert encode(one, 2) is one and encode(one, 3) is one
    assert one == one and one != other and len({one, other}) == 2
    told: list[bytes | None] = []
    one.on_settled = lambda: told.append(one.reply)
    assert one.reply is None
    one.settle(b"+OK\r\n")
    assert told == [b"+OK\r\n"]
    with pytest.raises(AssertionError, match="settled twice"):
        one.settle(b"+OK\r\n")


def test_replies_behind_a_pending_one_wait() -> None:
    queue, first, second = ReplyQueue(), PendingReply(), PendingReply()
    tick(queue, b"a", b"b", first, b"c", second, b"d")
    tick(queue, b"e")
    assert sent(queue) == b"ab"
    queue.settle(second, b"2")
    assert sent(queue) == b"" and queue.has_pending
    queue.settle(first, b"1")
    assert sent(queue) == b"1c2de"
    assert (queue.size, queue.has_pending) == (0, False)


def test_a_held_tick_waits_with_all_its_replies() -> None:
    queue, place = ReplyQueue(), PendingReply()
    queue.ready.append(b"a")
    queue.put(place)
    queue.ready.append(b"b")
    held = queue.hold_tick()
    tick(queue, b"c")
    assert (queue.ready, queue.size) == ([], 3)
    queue.settle(place, b"12")
    assert sent(queue) == b"" and queue.size == 5
    held.settle()
    assert sent(queue) == b"a12bc"
    assert queue.size == 0


def test_a_tick_that_was_not_logged() -> None:
    queue, place = ReplyQueue(), PendingReply()
    for reply in (b"+OK\r\n", place, PushedMessage(b">message"), LongReply([b"*1", b"x"]), b":1"):
        queue.ready.append(reply)
    queue.fail_tick(b"-E")
    queue.queue_tick()
    queue.settle(place, b"+there")
    assert sent(queue) == b"-E+there>message-E-E"


def test_small_replies_are_joined_and_long_ones_are_not() -> None:
    queue = ReplyQueue()
    pieces = [bytes((65 + number,)) * 100 for number in range(5)]
    tick(queue, b"a", b"b", LongReply(pieces), b"c")
    taken = []
    while queue.is_sendable:
        taken.append(queue.take(150))
    assert b"".join(taken) == b"ab" + b"".join(pieces) + b"c"
    assert max(map(len, taken)) <= 150


def test_random_operations_send_each_byte_once_and_in_order() -> None:
    for seed in range(200):
        rng, queue = random.Random(seed), ReplyQueue()
        expected, received = b"", b""
        open_places: list[tuple[PendingReply, bytes | None]] = []
        for number in range(40):
            reply = b"%d," % number
            expected += reply
            kind = rng.randrange(4)
            if kind == 0:
                place = PendingReply()
                open_places.append((place, reply))
                queue.put(place)
            elif kind == 1:
                queue.put(LongReply([reply[:1], reply[1:]]))
            else:
                queue.ready.append(reply)
            if rng.random() < 0.3:
                if rng.random() < 0.5:
                    open_places.append((queue.hold_tick(), None))
                else:
                    queue.queue_tick()
            if open_places and rng.random() < 0.5:
                place, content = open_places.pop(rng.randrange(len(open_places)))
                if content is None:
                    place.settle()
                else:
                    queue.settle(place, content)
            if queue.is_sendable:
                data = queue.take(rng.randrange(1, 9))
                cut = rng.randrange(len(data) + 1)
                received += data[:cut]
                if cut < len(data):
                    queue.give_back(data[cut:])
        queue.queue_tick()
        for place, content in open_places:
            place.settle() if content is None else queue.settle(place, content)
        assert received + sent(queue) == expected, f"seed {seed}"
        assert queue.size == 0, f"seed {seed}"
