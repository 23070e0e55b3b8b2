"""Messages between the replication cores of two nodes.

In each tick, a node sends a peer one list of messages, encoded at once. Its order
matters: messages about single groups come first, then `LogTail`, then `Replicate`.
"""

from collections.abc import Sequence

import msgspec

from cluster.encoding import Number
from storage.group_state import FirstWrite, GroupNumber, GroupState, Index, Term


class Replicate(msgspec.Struct, frozen=True, array_like=True, tag=1, gc=False):
    """A tick's new entries for the peer, and the acknowledgement of the peer's ticks.

    The receiver applies the fields in this order: first `out_of_sync`, then `in_sync`, and only
    then `appended` and `fsynced`.
    """

    tick: Index
    """The sender's tick; 0 if it needs no acknowledgement."""
    is_fsync_wanted: bool
    """The receiver fsyncs its log at once, and reports it."""
    appended: Index
    """The receiver's newest tick that the sender has appended."""
    fsynced: Index
    """The receiver's newest tick that the sender has fsynced."""
    out_of_sync: list[tuple[int, int]]
    """(group, term): the sender no longer follows the receiver in these groups."""
    in_sync: list[tuple[int, int]]
    """(group, term): from now on, acknowledgements count for this group."""
    committed: dict[int, int]
    """Committed index by group, where it has changed."""
    entries: bytes
    """New log entries, one after the other, of groups in which the receiver is in sync."""


class LogTail(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Entries that the peer lacks."""

    entries: bytes
    groups: list[tuple[int, int, int]]
    """(group, term, committed index) of all groups in this message."""
    complete: list[int]
    """Groups that have all entries now. The next ones follow in `Replicate`."""


class VoteRequest(msgspec.Struct, frozen=True, array_like=True, tag=3, gc=False):
    """A candidate asks for a vote. `last` and `last_term` describe the end of its log."""

    group: GroupNumber
    term: Term
    last: Index
    last_term: Term
    is_pre_vote: bool
    """Asks only if the vote would be given. `term` is the one that the candidate would begin."""
    is_hand_over: bool
    """The election is a leadership transfer."""
    configuration: Number | None = None
    """The sender's `Group.newest_configuration`. None from earlier builds."""
    set_backs: Number = 0
    """How often the receiver was restored, according to the sender's map."""
    is_void: bool = False
    """The sender's log is from before the group's last failover."""


class Vote(msgspec.Struct, frozen=True, array_like=True, tag=4, gc=False):
    """The vote is given. It is in the sender's journal, unless it is a pre-vote."""

    group: GroupNumber
    term: Term
    is_pre_vote: bool
    is_recovering: bool
    """The sender may lack entries that it has acknowledged."""


class LaterTerm(msgspec.Struct, frozen=True, array_like=True, tag=5, gc=False):
    """The answer to a message of an earlier term."""

    group: GroupNumber
    term: Term


class Probe(msgspec.Struct, frozen=True, array_like=True, tag=6):
    """Announces the leader, and asks for the last index at which both logs match."""

    group: GroupNumber
    term: Term
    terms: list[tuple[Index, Term]]
    """(index, term) where each term begins in the leader's log."""
    last: Index
    tick: Index
    """Returned in the answer, so that the leader knows which probe it belongs to."""
    first_writes: tuple[FirstWrite, ...] = ()
    """As in `GroupLog`. Earlier builds send none."""
    history: tuple[tuple[Index, Term], ...] = ()
    """Like `terms`, but with terms that the leader has trimmed. Earlier builds send none."""
    configuration: Number | None = None
    """As in `VoteRequest`."""
    set_backs: Number = 0
    """As in `VoteRequest`."""
    reported: Number = 0
    """The number of the configuration in the sender's map. 0 from earlier builds."""


class Match(msgspec.Struct, frozen=True, array_like=True, tag=7, gc=False):
    """The logs are the same up to `index`; None if the sender needs a snapshot."""

    group: GroupNumber
    term: Term
    tick: Index
    index: int | None
    is_blocked: bool = False
    """The sender has a split that this leader's last snapshot lacked. Older builds skip this."""


class TakeOver(msgspec.Struct, frozen=True, array_like=True, tag=8, gc=False):
    """Transfers leadership to the receiver, like Raft's TimeoutNow."""

    group: GroupNumber
    term: Term


class Leaderships(msgspec.Struct, frozen=True, array_like=True, tag=9):
    """The leaderships that the sender has gained and lost, as (group, term)."""

    is_complete: bool
    """`led` has all groups that the sender leads: the first message of each connection."""
    led: list[tuple[GroupNumber, Term]]
    lost: list[tuple[GroupNumber, Term]]
    is_declining: bool = False
    """The sender declines leadership: it is stopping, refuses writes, or cannot make snapshots."""
    is_refusing: bool = False
    """The sender refuses writes. Builds before version 9 neither send nor read this field."""
    is_short: bool = False
    """The sender's disk is almost full. Builds before version 10 neither send nor read this."""
    is_last_resort: bool = False
    """The sender declines only because its snapshots have failed. Older builds skip this."""


class Release(msgspec.Struct, frozen=True, array_like=True, tag=10, gc=False):
    """From the leader of this term: the receiver is neither a voter nor a learner."""

    group: GroupNumber
    term: Term


class SnapshotRequest(msgspec.Struct, frozen=True, array_like=True, tag=11):
    """Asks the leader of a term for a partition snapshot. It is repeated until the offer comes."""

    transfer: Index
    """A random number that names the transfer."""
    group: GroupNumber
    term: Term


class SnapshotOffer(msgspec.Struct, frozen=True, array_like=True, tag=12):
    """The files of a snapshot are ready."""

    transfer: Index
    state: GroupState
    tables: list[bytes]
    """The metadata of each file, as in the manifest."""


class FileRequest(msgspec.Struct, frozen=True, array_like=True, tag=13):
    """Asks for a piece of a file, identified by its index in the offer."""

    transfer: Index
    file: Index
    offset: Index


class FileData(msgspec.Struct, frozen=True, array_like=True, tag=14):
    """A piece of a file."""

    transfer: Index
    file: Index
    offset: Index
    checksum: int
    data: bytes


class TransferEnd(msgspec.Struct, frozen=True, array_like=True, tag=15):
    """The sender of this message has finished or given up the transfer."""

    transfer: Index


class DigestRequest(msgspec.Struct, frozen=True, array_like=True, tag=16):
    """The leader asks for the hashes of a copy at a committed index."""

    number: Index
    """Random; it is returned in the answer."""
    group: GroupNumber
    index: Index


class Digest(msgspec.Struct, frozen=True, array_like=True, tag=17):
    """A hash for each slot that has records; None if they could not be computed."""

    number: Index
    hashes: dict[int, bytes] | None
    is_damaged: bool = False


class Differs(msgspec.Struct, frozen=True, array_like=True, tag=18):
    """The receiver's copy differs from the majority."""

    group: GroupNumber


class Damaged(msgspec.Struct, frozen=True, array_like=True, tag=19):
    """All groups whose copy on the sender is damaged. The sender should not lead them."""

    groups: frozenset[GroupNumber]


class CompareRequest(msgspec.Struct, frozen=True, array_like=True, tag=20):
    """An operator wants the leader to compare the copies of a group."""

    number: Index
    group: GroupNumber


class Comparison(msgspec.Struct, frozen=True):
    """The result of comparing the copies of a group, by node."""

    equal: tuple[str, ...] = ()
    """Correct copies: they agree with a majority, or with all others that can be read."""
    wrong: tuple[str, ...] = ()
    """Copies that are damaged or differ from the correct ones. They will be replaced."""
    disputed: tuple[str, ...] = ()
    """Copies that differ while there is no majority."""
    missing: tuple[str, ...] = ()
    """Nodes that are not in sync, or did not answer."""


class Compared(msgspec.Struct, frozen=True, array_like=True, tag=21):
    """The answer to a `CompareRequest`. It names no node if the sender does not lead the group."""

    number: Index
    comparison: Comparison


RepairMessage = DigestRequest | Digest | Differs | CompareRequest | Compared
GroupMessage = VoteRequest | Vote | LaterTerm | Probe | Match | TakeOver | Release
TransferMessage = SnapshotRequest | SnapshotOffer | FileRequest | FileData | TransferEnd
Message = (
    Replicate | LogTail | Leaderships | Damaged | GroupMessage | TransferMessage | RepairMessage
)

_encoder = msgspec.msgpack.Encoder()
_decoder = msgspec.msgpack.Decoder(list[Message])


def encode_messages(messages: Sequence[Message]) -> bytes:
    """Encodes one tick's messages for a peer."""
    return _encoder.encode(messages)


def decode_messages(data: bytes) -> list[Message]:
    """Returns the messages that `encode_messages` was given.

    Raises:
        msgspec.DecodeError: the bytes are malformed.
    """
    return _decoder.decode(data)


class JournalRecord(msgspec.Struct, frozen=True, array_like=True):
    """The hard state of a group on this node. A later record replaces it."""

    group: int
    term: int
    vote: str | None
    boot: str
    """The boot id when the replica was last in sync, or `CLEAN`, or `RECOVERING`."""
    cluster: str = ""
    """As in `Layout`."""
    floor: tuple[int, int] = (0, 0)
    """As in `Group`."""
    set_backs: int = 0
    """As in `Layout`. If the map has a higher number, this record is from a restored old copy."""
    restores: int = 0
    """As in `Layout`. If no record has the map's number, this node has missed a restore."""
    is_contradicted: bool = False
    """As in `Group`. Also set while the group is in `NodeState.held_drops`."""
    is_different: bool = False
    """As in `Group`."""
    starts: tuple[int, ...] = ()
    """As in `Group`."""


#: Nothing acknowledged can be missing, whatever happened to the machine since.
CLEAN = "clean"
#: Acknowledged entries may be missing.
RECOVERING = ""
