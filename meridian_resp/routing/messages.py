"""The messages on a data connection; see docs/protocols/forwarding.md."""

import enum
from typing import Annotated, Final, Literal

import msgspec

from cluster.replication.messages import Message
from cluster.slots import SLOT_COUNT

#: In place of a term: any replica may answer.
ANY_TERM: Final = 0
#: The `count` of a read at ONE that a replica must answer even if that takes long.
LAST_RESORT: Final = 1
#: The part of `cluster-forward-timeout` for which a long read at ONE waits for a leader.
LEADER_WAIT_SHARE: Final = 0.6
#: The protocol version that introduced `ForwardedRequest.user`.
USERS_PROTOCOL: Final = 4
#: The refusal for a client that can get no reply. The leader neither tries the request nor counts
#: an error.
CLIENT_LEFT: Final = "ERR The client has left"

Command = Annotated[list[bytes], msgspec.Meta(min_length=1)]


class Kind(enum.IntEnum):
    """What a request asks for. The values are on the wire."""

    COMMAND = 0
    TRANSACTION = 1
    VERSIONS = 2
    """The versions of the keys in `commands[0]`, for WATCH."""
    PARTITION = 3
    """A command without keys, such as KEYS, for a partition that has `count` slots."""
    CONFIRM = 4
    """Replies OK as soon as `abs(count)` replicas have appended all earlier writes.

    If `count` is negative, they must also have fsynced the writes.
    """
    CANCEL = 5
    """Ends the blocking request or waiting script with the same number.

    The cancellation has no reply of its own.
    """
    SCRIPTS = 6
    """Caches the script in `commands[0]`; without commands, empties the cache. It has no reply."""


class Status(enum.IntEnum):
    """The outcome of a request. The values are on the wire."""

    ANSWERED = 0
    NOT_LEADER = 1
    """Nothing was done. This node will never serve the slot in this group and term.

    With `ANY_TERM`, it may also mean that the read is long and lacks `LAST_RESORT`.
    """
    LEADERSHIP_LOST = 2
    """The request was executed, but may not be committed. `reply` is the error for the client."""
    RUNNING = 3
    """The request is still running, or is queued. The sender restarts its timeout.

    For a blocked request, `reply` may have its new last arguments, separated by spaces.
    If a script writes to undeclared keys, `versions` has their partition and its term, and `reply`
    has the level. Older nodes send no level, and send the term 0 above ONE.
    """


class ForwardedRequest(msgspec.Struct, array_like=True, gc=False):
    """A request for the leader of a partition.

    Attributes:
        number: unique in the sending process; the reply has it, too.
        client: requests with the same client and slot are executed in order.
        protocol: version of RESP for the reply.
        level: consistency level.
        group, term: the leadership for which the request is meant.
        watched: versions that keys must still have, for a transaction.
        refusal: set when a request is cancelled: its error, or "" for a null reply.
        user: for scripts, the name and the rules of the client's user; empty if it may do
            everything. Older nodes would ignore it, so it needs `USERS_PROTOCOL`.
    """

    number: int
    client: int
    slot: Annotated[int, msgspec.Meta(ge=0, lt=SLOT_COUNT)]
    protocol: Literal[2, 3]
    level: str
    commands: list[Command]
    kind: Kind = Kind.COMMAND
    group: int = 0
    term: int = 0
    count: int = 0
    watched: dict[bytes, int] | None = None
    refusal: str | None = None
    user: bytes = b""


class ForwardedReply(msgspec.Struct, array_like=True, gc=False):
    number: int
    reply: bytes
    status: Status = Status.ANSWERED
    versions: list[int] | None = None


class Subscribe(msgspec.Struct, array_like=True, gc=False, tag=1):
    """Asks for `Changed` messages on this connection. Number 0 ends the subscription."""

    number: int


class Subscribed(msgspec.Struct, array_like=True, gc=False, tag=2):
    """Confirms a subscription: all changes from now on are reported."""

    number: int


class Changed(msgspec.Struct, array_like=True, gc=False, tag=3):
    """Committed changes of a partition.

    Attributes:
        writers: each key with the id of the receiver's client that has written it, or 0. The id
            is negative if the client's script has written it. None if any key may have changed.
    """

    writers: dict[bytes, int] | None


FeedMessage = Subscribe | Subscribed | Changed


class TickMessage(msgspec.Struct, array_like=True, gc=False):
    """All messages of one tick for one peer. The receiver handles `replication` first."""

    replication: list[Message]
    requests: list[ForwardedRequest]
    replies: list[ForwardedReply]
    feed: list[FeedMessage] | None = None


_encode: Final = msgspec.msgpack.Encoder().encode
decode_tick: Final = msgspec.msgpack.Decoder(TickMessage).decode


def encode_tick(message: TickMessage) -> bytes:
    """Leaves out an empty feed, which versions before 4 do not have."""
    if message.feed:
        return _encode(message)
    return _encode((message.replication, message.requests, message.replies))
