"""The cluster state that a server reports: decoded replies of the MERIDIAN command.

The structs have the fields that the tables show. `--json` prints the original documents, so it
also has fields that are unknown to this version of the tool.
"""

import argparse
import json
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress

import msgspec
from attrs import frozen

from cluster.options import DEFAULT_CLUSTER_NAME
from cluster.overview import Datacenter, Moves, PartitionState
from tools.connection import Connection, ConnectionLost, ErrorReply
from tools.ctl.general import connect
from tools.ctl.output import Failure, Value

#: Changes wait for the metadata log, which may be electing a leader.
CHANGE_TIMEOUT_S = 60.0


class Status(msgspec.Struct, kw_only=True):
    """MERIDIAN CLUSTER-STATUS. A node without a cluster omits some fields."""

    node: str
    endpoint: str
    is_formed: bool
    members: dict[str, int]
    unserved: list[str]
    troubles: list[str]
    cluster: str = ""
    epoch: int = 0
    home_datacenter: str = ""
    replicas: int = 0
    map_members: int = 0
    partitions: int = 0
    slots_owned: int = 0
    slots_unowned: int = 0
    pinned_partitions: int = 0
    keys: int = 0
    size_bytes: int = 0
    moves: Moves = Moves()
    datacenters: list[Datacenter] = []
    names: dict[str, str] = {}
    settings: dict[str, str] = {}

    @property
    def is_served(self) -> bool:
        """Whether all partitions are served. Slots without an owner do not count."""
        return len(self.unserved) <= bool(self.slots_unowned)


class Node(msgspec.Struct, kw_only=True):
    """An element of MERIDIAN NODES. A node that is not in the map leads no partitions."""

    node: str
    is_self: bool
    is_member: bool
    status: str
    phi: float | None
    phi_level: str | None
    endpoint: str
    client_port: int
    datacenter: str
    rack: str
    machine: str
    weight: float
    roles: list[str]
    version: str = ""
    state: str = ""
    leads: int = 0
    holds: int = 0
    keys: int = 0
    name: str = ""
    #: The number of replicas on the node, as reported by the node itself; None if it did not
    #: reply.
    copies: int | None = None
    is_metadata_voter: bool = False


class RingNode(msgspec.Struct, kw_only=True):
    """A member in MERIDIAN RING."""

    node: str
    datacenter: str
    rack: str
    machine: str
    weight: float
    virtual_nodes: int
    share: float
    leads_wanted: float
    leads: int
    holds: int


class Ring(msgspec.Struct, kw_only=True):
    epoch: int
    partitions: int
    most_over_share: float
    nodes: list[RingNode]


class ClusterMap(msgspec.Struct, kw_only=True):
    cluster: str
    epoch: int
    home_datacenter: str
    replicas: int
    partitions: list[PartitionState]
    names: dict[str, str]
    unowned: str


class Load(msgspec.Struct, kw_only=True):
    """The number of partitions that a node leads and holds, before and after a plan."""

    node: str
    leads_before: int
    leads_after: int
    holds_before: int
    holds_after: int


class Plan(msgspec.Struct, kw_only=True):
    epoch: int
    is_empty: bool
    splits: list[int]
    moves: Moves
    names: dict[str, str]
    loads: list[Load]
    notes: list[str]


class Phi(msgspec.Struct, kw_only=True):
    """An element of MERIDIAN PHI."""

    node: str
    phi: float | None
    level: str
    age_s: float


class Outcome(msgspec.Struct, kw_only=True):
    """The outcome of a change.

    `epoch` is the epoch of the map that contains the change, or 0 if there is no such map.
    """

    text: str
    epoch: int
    #: The node that is being emptied.
    node: str = ""


@frozen
class Document:
    """A reply in its original form."""

    text: str

    def shaped[Shape](self, shape: type[Shape]) -> Shape:
        """Decodes the document.

        Raises:
            ConnectionLost: the server returned a document of another form.
        """
        try:
            return msgspec.json.decode(self.text, type=shape)
        except (msgspec.ValidationError, msgspec.DecodeError) as error:
            raise ConnectionLost(
                f"the reply has a form that is unknown to this version: {error}"
            ) from error

    @property
    def data(self) -> Mapping[str, Value]:
        """The document as a JSON object. A list becomes its field `items`."""
        loaded: object = json.loads(self.text)
        if isinstance(loaded, dict):
            return loaded
        assert isinstance(loaded, list), loaded
        return {"items": loaded}


class Cluster:
    """A connection to one node for cluster commands."""

    def __init__(self, connection: Connection) -> None:
        self.connection = connection

    def document(self, *words: bytes | str | int) -> Document:
        """Returns the reply to a MERIDIAN command.

        Raises:
            Failure: the server returned an error, is not a cluster node, or is not Meridian.
        """
        try:
            answer = self.connection.call("MERIDIAN", *words)
        except ErrorReply as refusal:
            text, where = str(refusal), self.connection.address
            if "cluster support disabled" in text:
                raise Failure(
                    f"{where} is not a cluster node. Start it with --cluster-enabled yes"
                ) from None
            if text.lower().startswith("err unknown command"):
                raise Failure(
                    f"{where} has no MERIDIAN command. Is it a Meridian server?"
                ) from None
            raise Failure(text.removeprefix("ERR ")) from None
        if not isinstance(answer, bytes):
            raise ConnectionLost(f"expected a document as reply, got {answer!r}")
        return Document(answer.decode())

    def status(self) -> Status:
        return self.document("CLUSTER-STATUS").shaped(Status)

    def nodes(self) -> list[Node]:
        return self.document("NODES").shaped(list[Node])

    def plan(self) -> Plan:
        """Returns the moves that would be made now."""
        return self.document("PLAN").shaped(Plan)

    def is_auto_rebalance(self) -> bool:
        """Returns whether plans are carried out automatically.

        Uses the cluster's setting, or else the option of this node. Strictly, the metadata
        leader's option applies, but nodes rarely differ in it.
        """
        chosen = self.status().settings.get("auto-rebalance")
        if chosen is None:
            answer = self.connection.call("CONFIG", "GET", "auto-rebalance")
            return isinstance(answer, list) and answer[-1:] == [b"yes"]
        return chosen == "yes"

    def name(self) -> str:
        """Returns the option `cluster-name`, or its default if this user may not read it."""
        with suppress(ErrorReply):
            match self.connection.call("CONFIG", "GET", "cluster-name"):
                case [_, bytes(name)]:
                    return name.decode(errors="replace")
        return DEFAULT_CLUSTER_NAME

    def map(self) -> ClusterMap:
        return self.document("MAP").shaped(ClusterMap)


@contextmanager
def cluster_of(
    options: argparse.Namespace, timeout_s: float = CHANGE_TIMEOUT_S
) -> Iterator[Cluster]:
    """Connects to the server given by `--server` for the duration of the block.

    Raises:
        ConnectionLost: it cannot be reached.
        ErrorReply: the password is wrong.
    """
    with connect(options, timeout_s=timeout_s) as connection:
        yield Cluster(connection)
