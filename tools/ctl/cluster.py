"""The cluster state that a server reports: decoded replies of the MERIDIAN command.

The structs have the fields that the tables show. `--json` prints the original documents, so it
also has fields that are unknown to this version of the tool.
"""

from __future__ import annotations

import argparse
import json
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from typing import TypeVar

import msgspec
from attrs import frozen

from tools.connection import Address, Connection, ConnectionLost, ErrorReply
from tools.ctl.login import connect, log_in
from tools.ctl.output import Failure, Value

#: Changes wait for the metadata log, which may be electing a leader.
CHANGE_TIMEOUT_S = 60.0

Shape = TypeVar("Shape")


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
    open_moves: int = 0
    waiting_for: dict[str, str] = {}
    settings: dict[str, str] = {}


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
    slots: int = 0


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


class Transition(msgspec.Struct, kw_only=True):
    """A move in progress."""

    step: str
    old: dict[str, list[str]]
    new: dict[str, list[str]]


class Partition(msgspec.Struct, kw_only=True):
    partition: int
    slots: str
    leader: str | None
    placements: dict[str, list[str]]
    epoch: int
    is_pinned: bool
    transition: Transition | None


class ClusterMap(msgspec.Struct, kw_only=True):
    cluster: str
    epoch: int
    home_datacenter: str
    replicas: int
    partitions: list[Partition]
    unowned: str


class Split(msgspec.Struct, kw_only=True):
    """A partition whose upper half of slots becomes a new partition."""

    partition: int
    new: int


class Change(msgspec.Struct, kw_only=True):
    """A change of one partition in one datacenter."""

    partition: int
    datacenter: str
    old: list[str]
    new: list[str]


class LeaderChange(msgspec.Struct, kw_only=True):
    """A partition that gets a new leader."""

    partition: int
    old: str
    new: str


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
    aborts: list[int]
    splits: list[Split]
    changes: list[Change]
    moved_replicas: int
    leader_changes: list[LeaderChange]
    loads: list[Load]
    notes: list[str]


class Metadata(msgspec.Struct, kw_only=True):
    """The part of MERIDIAN METADATA that this tool uses."""

    leader: str | None


class Phi(msgspec.Struct, kw_only=True):
    """An element of MERIDIAN PHI."""

    node: str
    phi: float | None
    level: str
    age_s: float


class Outcome(msgspec.Struct, kw_only=True):
    """The outcome of a change. `epoch` is that of the map with the change, 0 if there is none."""

    text: str
    epoch: int


@frozen
class Document:
    """A reply in its original form."""

    text: str

    def shaped(self, shape: type[Shape]) -> Shape:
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

    def __init__(self, connection: Connection, *, password: str = "") -> None:
        self.connection = connection
        self._password = password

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

    def status_at_leader(self) -> Status:
        """Returns the status of the metadata log's leader, which knows what moves are waiting for.

        Connects to the host of its gossip address with the same password. If that fails, returns
        the status of this node.
        """
        own = self.status()
        leader = self.document("METADATA").shaped(Metadata).leader
        found = [node for node in self.nodes() if node.node == leader and not node.is_self]
        if not found:
            return own
        host = found[0].endpoint.rpartition(":")[0].strip("[]")
        try:
            with log_in(Address(host, found[0].client_port), self._password) as connection:
                return Cluster(connection).status()
        except (ConnectionLost, ErrorReply, Failure):
            return own

    def nodes(self) -> list[Node]:
        return self.document("NODES").shaped(list[Node])

    def plan(self) -> Plan:
        """Returns the moves that would be made now."""
        return self.document("PLAN").shaped(Plan)

    def is_auto_rebalance(self) -> bool:
        """Returns whether plans are carried out automatically.

        Uses the cluster's setting, or else the option of this node. The leader's option counts,
        but they rarely differ.
        """
        chosen = self.status().settings.get("auto-rebalance")
        if chosen is None:
            answer = self.connection.call("CONFIG", "GET", "auto-rebalance")
            return isinstance(answer, list) and answer[-1:] == [b"yes"]
        return chosen == "yes"

    def map(self) -> ClusterMap:
        return self.document("MAP").shaped(ClusterMap)


@contextmanager
def cluster_of(options: argparse.Namespace) -> Iterator[Cluster]:
    """Connects to the server of the command line for the duration of the block.

    Raises:
        ConnectionLost: it cannot be reached.
        ErrorReply: the password is wrong.
    """
    with connect(options, timeout_s=CHANGE_TIMEOUT_S) as connection:
        yield Cluster(connection, password=options.password)
