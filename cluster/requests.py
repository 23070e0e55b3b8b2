"""Requests from the server to the control plane, and their answers.

A command of the cluster map is a request by itself; it reaches the metadata log unchanged. The
classes here are the other requests. Each request gets exactly one answer.
"""

from random import Random

from attrs import frozen

from cluster.errors import ClusterError
from cluster.identity import Endpoint, NodeId
from cluster.membership.node_metadata import ClientPorts
from cluster.metadata.commands import ID_BITS, MapCommand
from cluster.slots import SlotSet

#: The refusal of `Reset` on a node that has a copy of any key, in the words of Redis.
RESET_WITH_KEYS = "ERR CLUSTER RESET can't be called with master nodes containing keys"


@frozen
class Done:
    """Success. `epoch` is that of the first map with the change; 0 if no map is involved."""

    text: str = ""
    epoch: int = 0


@frozen
class RequestRefused:
    """Failure; `text` is the error reply. With `is_unknown` the change may still take effect."""

    text: str
    is_unknown: bool = False


Answer = Done | RequestRefused


class ClusterRequestRefused(ClusterError):
    """`RequestRefused` as an exception, for callers that wait for the answer."""

    def __init__(self, text: str, *, is_unknown: bool = False) -> None:
        super().__init__(text)
        self.text = text
        self.is_unknown = is_unknown


@frozen
class Meet:
    """Contacts a node at one of these gossip endpoints.

    If no node answers in time and `needs_answer` is set, the request is refused. Without that
    flag it succeeds, as CLUSTER MEET does in Redis, and the attempts continue. With the flag, a
    request between a member and a node without a cluster succeeds only when that node has joined.
    """

    endpoints: tuple[Endpoint, ...]
    needs_answer: bool = False


@frozen
class Form:
    """Forms a cluster of this node and the unformed nodes that it knows."""


@frozen
class DelSlots:
    """Withdraws the claim to slots. Refused in a formed cluster."""

    slots: SlotSet


@frozen
class FlushSlots:
    """Withdraws the claim to all slots. Refused in a formed cluster."""


@frozen
class Reset:
    """Leaves the cluster and continues under a new node id."""


@frozen
class CommitPlan:
    """Commits the plan for the map of `at_epoch`. Refused if the map has changed."""

    at_epoch: int
    #: Commit only the moves of the partitions on this node.
    away_from: NodeId | None = None


@frozen
class CollectReports:
    """Asks all live members about their data; the result is in `ControlStatistics.reports`."""


@frozen
class AnnounceEpoch:
    """Waits until all live members have a map of at least this epoch."""

    epoch: int


@frozen
class AwaitShared:
    """Waits until no live member names this noun in `DataPort.unshared`, and this node has the
    newest of their maps. Members that do not answer are left out, and named in `Done.text`.
    """

    noun: str


@frozen
class ShowLoss:
    """Describes the effect of `AcceptLoss` for these nodes."""

    nodes: tuple[NodeId, ...]


@frozen
class AcceptOldCopies:
    """`AcceptOldCopy` for several nodes. If they are down, it needs no majority of the voters."""

    nodes: tuple[NodeId, ...]


@frozen
class ForceSync:
    """Exchanges membership tables with all live nodes."""


@frozen
class Leave:
    """Gossips that this process is shutting down."""


@frozen
class SetClientPort:
    """Announces another port for clients; see `NodeMetadata.client_port`."""

    port: int | ClientPorts


@frozen
class ScaleSuspicions:
    """Sets the suspicion timeouts to a multiple of their defaults."""

    scale: float


#: Requests whose handling depends on whether the node is in a cluster.
MemberRequest = (
    MapCommand
    | DelSlots
    | FlushSlots
    | CommitPlan
    | AnnounceEpoch
    | AwaitShared
    | ShowLoss
    | AcceptOldCopies
)
Request = (
    MemberRequest
    | Meet
    | Form
    | Reset
    | CollectReports
    | ForceSync
    | Leave
    | SetClientPort
    | ScaleSuspicions
)


def new_request_id(rng: Random) -> int:
    """Returns a positive id that is unique in the cluster with overwhelming probability."""
    return rng.randrange(1, 1 << ID_BITS)
