"""The boundary between the control plane and I/O: its inputs, and the outputs of its cores.

`ClusterNode` connects this boundary to sockets and the disk, the simulator to virtual ones. An
output may be acted on at once: a core emits an output only after the state that the output depends
on is durable.
"""

import logging
from collections import Counter

from attrs import frozen

from cluster.identity import Endpoint, NodeId
from cluster.journal.records import Record
from cluster.journal.save_queue import SaveQueue, Write
from cluster.membership.events import MemberChanged, MemberForgotten
from cluster.metadata.values import ClusterMap
from cluster.requests import Answer, Request, RequestRefused
from cluster.transport.messages import PeerMessage
from cluster.transport.statistics import Refusals

_WARNING_INTERVAL_S = 60.0

# Inputs. `node` and `start` (the nonce of its generation) identify the sending process.


@frozen
class DatagramReceived:
    source: Endpoint
    payload: bytes
    node: NodeId
    start: int


@frozen
class MessageReceived:
    """A message on a link. `endpoint` is the address that the sender announces."""

    node: NodeId
    endpoint: Endpoint
    message: PeerMessage
    start: int


@frozen
class LinkFailed:
    """A link broke or could not be opened. `is_duplicate`: the peer has this node's id."""

    endpoint: Endpoint
    is_duplicate: bool = False


@frozen
class AliasFound:
    """A node was reached at an endpoint that can differ from its announced one."""

    endpoint: Endpoint
    node: NodeId


@frozen
class EndpointChanged:
    """This node announces another address."""

    endpoint: Endpoint


@frozen
class Saved:
    write: Write


@frozen
class Requested:
    """A request from this node's server. Its id is random, and so unique in the cluster."""

    request_id: int
    request: Request


Input = (
    DatagramReceived
    | MessageReceived
    | LinkFailed
    | AliasFound
    | EndpointChanged
    | Saved
    | Requested
)

# Outputs. Datagrams and messages may be lost.


@frozen
class SendDatagram:
    endpoint: Endpoint
    payload: bytes


@frozen
class SendMessage:
    endpoint: Endpoint
    message: PeerMessage


@frozen
class Answered:
    request_id: int
    answer: Answer


@frozen
class MapChanged:
    """The map to route by; None if this node must not serve keys."""

    map: ClusterMap | None


@frozen
class LogLine:
    level: int
    text: str


@frozen
class Stop:
    """The process must exit."""

    reason: str


@frozen
class Restart:
    """Replaces the journal by `records`, creates a new control plane, then delivers `answers`.

    The node gets a new id unless `is_same_node`. This is the last output of a control plane.
    """

    records: tuple[Record, ...]
    is_same_node: bool = False
    answers: tuple[Answered, ...] = ()


Output = (
    SendDatagram
    | SendMessage
    | Answered
    | MapChanged
    | MemberChanged
    | MemberForgotten
    | LogLine
    | Stop
    | Restart
)


class Outbox:
    """Collects the outputs, saves and counters of all cores of a node."""

    def __init__(self) -> None:
        self.saves = SaveQueue()
        #: Dropped packets and messages by reason.
        self.counts: Counter[str] = Counter()
        self._outputs: list[Output] = []
        self._warnings = Refusals(_WARNING_INTERVAL_S)

    def put(self, output: Output) -> None:
        self._outputs.append(output)

    def take(self) -> list[Output]:
        outputs, self._outputs = self._outputs, []
        return outputs

    def send(self, endpoint: Endpoint, message: PeerMessage) -> None:
        self.put(SendMessage(endpoint, message))

    def answer(self, request_id: int, answer: Answer) -> None:
        self.put(Answered(request_id, answer))

    def refuse(self, request_id: int, error: str) -> None:
        self.put(Answered(request_id, RequestRefused(error)))

    def log(self, level: int, text: str) -> None:
        self.put(LogLine(level, text))

    def count_invalid(self, node: NodeId, reason: str, now: float, *, error: str = "") -> None:
        """Counts a message that a correct member cannot have sent.

        Logs `error`, or else a general warning, once a minute.
        """
        self.counts[f"messages_refused_{reason}"] += 1
        count = self._warnings.count(reason, now)
        if count and error:
            self.log(logging.ERROR, error)
        elif count:
            self.log(
                logging.WARNING,
                f"Dropped an invalid message from node {node} ({reason}); "
                f"{count} since the last warning",
            )
