"""What the simulated world of the birth core is made of: nodes, clusters, and their messages."""

from __future__ import annotations

import attrs

from cluster.bootstrap.events import Save
from cluster.bootstrap.machine import Bootstrap
from cluster.control.requests import Done, RequestRefused
from cluster.identity import ClusterId, Endpoint, Generation, NodeId
from cluster.journal.records import Record
from cluster.membership.events import MemberView
from cluster.membership.messages import MemberStatus
from cluster.membership.node_metadata import ALL_ROLES, NodeMetadata, Role
from cluster.metadata.values import InitialCluster


def node_id(number: int) -> NodeId:
    """The id of node 1, 2, ...; their order is that of the numbers."""
    return NodeId(f"00000000-0000-4000-8000-{number:012d}")


def endpoint(number: int) -> Endpoint:
    """Where node `number` is."""
    return Endpoint("10.0.0.1", 7400 + number)


def view(number: int, *, cluster: ClusterId | None = None, roles: Role = ALL_ROLES) -> MemberView:
    """What membership holds of a live node."""
    return MemberView(
        node=node_id(number),
        endpoint=endpoint(number),
        generation=Generation(1, number),
        incarnation=0,
        cluster=cluster,
        metadata=NodeMetadata(roles=roles),
        status=MemberStatus.ALIVE,
        changed_at=0.0,
    )


@attrs.define(eq=False)
class Process:
    """A node: its disk, and what runs while it is up."""

    number: int
    roles: Role = ALL_ROLES
    has_data: bool = False
    journal: list[Record] = attrs.field(factory=list)
    entries: set[ClusterId] = attrs.field(factory=set)
    core: Bootstrap | None = None
    saving: list[Save] = attrs.field(factory=list)
    appended: set[ClusterId] = attrs.field(factory=set)
    group: InitialCluster | None = None
    acknowledged: set[NodeId] = attrs.field(factory=set)
    adopted: ClusterId | None = None
    seen: tuple[MemberView, ...] = ()
    life: int = 0
    answers: dict[int, Done | RequestRefused] = attrs.field(factory=dict)


@attrs.define(eq=False)
class ClusterModel:
    """A formed cluster as its log has it."""

    initial: InitialCluster
    members: set[NodeId]


@attrs.frozen
class GroupMessage:
    """The stand-in's append, or its acknowledgement."""

    cluster: ClusterId
    is_reply: bool


@attrs.frozen
class FormedMessage(GroupMessage):
    """A map that names the receiver."""

    is_reply: bool = False
