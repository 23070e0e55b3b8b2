"""The reply queue of a session: replies that are not sent yet, in order.

During a tick, replies are collected in `ready`. Usually they are joined and sent at the end of the
tick. Replies that do not fit into the socket buffer, and all replies after a pending one, are
moved to `waiting`.

A reply is pending in two cases:

* Another node executes the request. A `PendingReply` is queued in place of the reply.
* The log must be fsynced first, or other replicas must acknowledge the writes of the tick.
  `hold_tick` queues one `PendingReply` in place of all replies of the tick.
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence
from itertools import filterfalse
from typing import Final


class PushedMessage(bytes):
    """A message that is not a reply, such as a line of MONITOR or the confirmation of SUBSCRIBE.

    If a tick cannot be logged, its replies are replaced by errors, but not these messages. CLIENT
    REPLY does not suppress them either.
    """


class PublishedMessage(PushedMessage):
    """A published message or a notification. It is dropped if its tick cannot be logged."""


class LastingReply(bytes):
    """The reply to a command like CONFIG SET, whose effect stays if its tick is undone.

    Attributes:
        parts: for a transaction with such a command, the replies of all its commands.
    """

    parts: Sequence[bytes] = ()


#: Stands for a reply that CLIENT REPLY suppresses. Later replies wait for its quorum, and
#: `fail_held` does not give its error to the next command.
MUTED: Final = LastingReply()
#: `sweep_muted` leaves shorter queues alone.
_SWEEP_MIN: Final = 64


class PendingReply(bytes):
    """Stands for one or more replies of a session that cannot be sent yet; hashed by identity.

    It is a bytes object of length 0, so dispatch handles it like any other reply.

    Attributes:
        parts: the replies, as far as they are known.
        is_settled: the replies may be sent.
        on_settled: called once when `is_settled` becomes true.
    """

    # Class-level defaults cost nothing per object.
    parts: Sequence[bytes] = ()
    is_settled = False
    is_queued = False
    on_settled: Callable[[], None] | None = None

    def settle(self, reply: bytes | None = None) -> None:
        """Allows sending. Pass `reply` if the bytes were not known before."""
        assert not self.is_settled, "settled twice"
        if reply is not None:
            self.parts = [reply]
        self.is_settled = True
        if self.on_settled is not None:
            # The callback may refer to this object, and old cycles are never collected.
            on_settled, self.on_settled = self.on_settled, None
            on_settled()

    @property
    def reply(self) -> bytes | None:
        """The bytes to send; None until they may be sent."""
        return b"".join(self.parts) if self.is_settled else None

    # Two pending replies are never equal, although both are empty bytes.
    __hash__ = object.__hash__

    def __eq__(self, other: object) -> bool:
        return self is other

    def __ne__(self, other: object) -> bool:
        return self is not other


class LongReply(PendingReply):
    """A reply in pieces, which are sent without joining them.

    KEYS with a million keys returns 25 MB, which would otherwise be copied.
    """

    def __new__(cls, parts: Iterable[bytes]) -> LongReply:
        made = super().__new__(cls)
        made.parts = list(parts)
        made.is_settled = True
        return made


class ReplyQueue:
    """All unsent replies of a session.

    Attributes:
        ready: replies of this tick. Dispatch appends to it directly.
        has_places: `ready` contains a `PendingReply`.
        waiting: replies of earlier ticks. Replies after a pending one are not sent.
        size: number of known bytes in `waiting`.
    """

    __slots__ = ("_sweep_at", "has_places", "ready", "size", "waiting")

    def __init__(self) -> None:
        self.ready: list[bytes] = []
        self.has_places = False
        self.waiting: deque[bytes | memoryview] = deque()
        self.size = 0
        self._sweep_at = _SWEEP_MIN

    def put(self, place: PendingReply) -> None:
        """Adds a pending or long reply to those of this tick."""
        self.ready.append(place)
        self.has_places = True

    def put_muted(self, place: PendingReply) -> None:
        """Lets later replies wait for a pending one that CLIENT REPLY suppresses."""
        if not place.is_settled:
            empty = PendingReply()
            place.on_settled = empty.settle
            self.put(empty)

    def sweep_muted(self) -> None:
        """Removes settled empty replies. Amortized O(1).

        No limit counts them, so they would pile up behind a reply that the client does not read.
        """
        if len(self.waiting) >= self._sweep_at:
            self.waiting = deque(filterfalse(_is_empty, self.waiting))
            self._sweep_at = 2 * len(self.waiting) + _SWEEP_MIN

    def fail_tick(self, error: bytes) -> None:
        """Replaces the replies of this tick by errors, because the append to the log failed.

        Published messages are dropped. Other pushed messages, lasting replies and the replies of
        other nodes stay.
        """
        self.ready[:] = [
            reply if _is_independent(reply) else _failed(reply, error)
            for reply in self.ready
            if not isinstance(reply, PublishedMessage)
        ]

    def queue_tick(self) -> None:
        """Appends the replies of this tick to the waiting ones."""
        for reply in self.ready:
            self.size += _size(reply)
        self.waiting += self.ready
        self.ready.clear()
        self.has_places = False

    def hold_tick(self) -> PendingReply:
        """Holds back the replies of this tick until the returned pending reply is settled."""
        held = PendingReply()
        held.parts = self.ready.copy()
        self.ready.clear()
        self.has_places = False
        self.waiting.append(held)
        self.size += _size(held)
        return held

    def fail_held(self, held: PendingReply, error: bytes, positions: Iterable[int]) -> None:
        """Replaces replies of an earlier tick by errors, because they missed their quorum.

        For each failed command, `positions` has the length that `ready` had when the command ran.
        Its reply is the first one at or after that index which is neither a pushed message nor the
        reply of another node.
        """
        self.size -= _size(held)
        held.parts = parts = list(held.parts)
        failed, is_due = set(positions), False
        for position, reply in enumerate(parts):
            is_due |= position in failed
            if is_due and not _is_independent(reply):
                parts[position], is_due = _failed(reply, error), False
        self.size += _size(held)

    def settle(self, place: PendingReply, reply: bytes) -> None:
        """Settles a pending reply with the bytes that another node has answered."""
        if place.is_queued:
            self.size += len(reply)
        place.settle(reply)

    @property
    def is_sendable(self) -> bool:
        """Returns whether there are bytes that may be sent now."""
        if not self.waiting:
            return False
        first = self.waiting[0]
        return not isinstance(first, PendingReply) or first.is_settled

    @property
    def has_pending(self) -> bool:
        """Returns whether there are replies that may not be sent yet."""
        return any(isinstance(one, PendingReply) and not one.is_settled for one in self.waiting)

    def find_pending(self) -> list[PendingReply]:
        """Returns the replies of earlier ticks that may not be sent yet."""
        found = [one for one in self.waiting if isinstance(one, PendingReply)]
        for place in found:  # also visits the appended ones
            found += [one for one in place.parts if isinstance(one, PendingReply)]
        return [one for one in found if not one.is_settled]

    def take(self, bytes_max: int) -> bytes | memoryview:
        """Removes and returns the next bytes to send: small replies joined, or a large one."""
        waiting = self.waiting
        taken: list[bytes | memoryview] = []
        size = 0
        while waiting:
            first = waiting[0]
            if isinstance(first, PendingReply):
                if not first.is_settled:
                    break
                waiting.popleft()
                waiting.extendleft(reversed(first.parts))
                continue
            if taken and size + len(first) > bytes_max:
                break
            taken.append(first)
            size += len(first)
            waiting.popleft()
        self.size -= size
        return taken[0] if len(taken) == 1 else b"".join(taken)

    def give_back(self, rest: bytes | memoryview) -> None:
        """Puts bytes that were taken, but not sent, back at the front of the queue."""
        self.waiting.appendleft(rest)
        self.size += len(rest)


def transaction_reply(replies: Sequence[bytes]) -> bytes:
    """Returns the reply of EXEC."""
    reply = b"*%d\r\n%b" % (len(replies), b"".join(replies))
    if LastingReply in map(type, replies):
        reply = LastingReply(reply)
        reply.parts = replies
    return reply


def _failed(reply: bytes, error: bytes) -> bytes:
    if not isinstance(reply, LastingReply):
        return error
    parts = [_failed(part, error) for part in reply.parts]
    return transaction_reply(parts) if parts else reply


def _is_independent(reply: bytes) -> bool:
    if isinstance(reply, LongReply):
        return False
    return isinstance(reply, (PendingReply, PushedMessage))


def _is_empty(reply: bytes | memoryview) -> bool:
    if isinstance(reply, PendingReply):
        return reply.is_settled and all(map(_is_empty, reply.parts))
    return not reply


def _size(reply: bytes) -> int:
    """Returns the number of known bytes of a reply that is added to the queue."""
    if not isinstance(reply, PendingReply):
        return len(reply)
    reply.is_queued = True
    return sum(map(_size, reply.parts)) if reply.parts else 0
