"""The interfaces between the control plane and the server."""

from typing import Protocol, get_args

from cluster.identity import Endpoint, NodeId
from cluster.reports import NodeReport
from cluster.slots import SlotSet
from cluster.transport.messages import (
    GroupConnection,
    GroupMessages,
    PeerMessage,
    Publications,
)

DataMessage = Publications | GroupConnection | GroupMessages
DATA_MESSAGES = get_args(DataMessage)


class PeerLink(Protocol):
    """A link to another node. It is not read while `is_paused` is set."""

    is_paused: bool

    @property
    def node(self) -> NodeId:
        """The id of the peer."""

    @property
    def start(self) -> int:
        """The nonce of the peer's generation."""

    @property
    def endpoint(self) -> Endpoint:
        """The gossip endpoint that the peer announces."""

    @property
    def is_outgoing(self) -> bool:
        """Whether this node opened the connection."""

    @property
    def number(self) -> int:
        """The descriptor of the socket."""

    @property
    def queued_bytes(self) -> int:
        """Bytes that have not been sent yet."""

    @property
    def receiving_at(self) -> float | None:
        """When the last bytes of an incomplete message arrived; None between messages."""

    def send(self, message: PeerMessage) -> bool:
        """Queues a message for the next flush. Returns False if it could not be queued."""


class DataHandler(Protocol):
    """Receives the messages that are not for the control plane."""

    def on_message(self, link: PeerLink, message: DataMessage) -> None:
        """Called during a tick of the reactor."""

    def on_link_down(self, link: PeerLink) -> None:
        """Messages that were sent on the link may or may not have arrived."""

    def on_map_changed(self) -> None:
        """Called between two ticks when the map changes, or the node stops or resumes serving."""


class DataPort(Protocol):
    """The data of this node. Only `has_keys` and `verify_former_copies` read the disk."""

    def key_count(self) -> int:
        """Returns the number of keys in all copies on this node."""

    def has_keys(self) -> bool:
        """Whether a copy may have a key, even an uncounted one. Raises StorageError."""

    def copies(self) -> list[SlotSet]:
        """Returns the slots of each copy on this node; nothing if all copies are empty.

        Each part of a split that is not applied yet counts as a copy.
        """

    def verify_former_copies(self, cluster: str | None) -> None:
        """Makes sure that copies from another cluster count as empty only if they are.

        A count can be too low after an accepted loss, and empty copies are deleted.
        """

    def unshared(self) -> tuple[str, ...]:
        """Returns "library" and "index" if this node has one that it must still add to the map."""

    def busy_peers(self) -> tuple[NodeId, ...]:
        """Returns the nodes that send keepalives during a long script or command."""

    def report(self) -> NodeReport:
        """Returns the current state of the partitions on this node."""
