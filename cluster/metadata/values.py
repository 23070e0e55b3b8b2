"""The cluster map: the one agreed statement of who belongs to the cluster and who owns what.

The map is a value. The metadata log orders commands, `state_machine` makes the next map of a map
and a command, and every node that has the same epoch has the same map. All 16384 slots are either
in exactly one partition or nobody's. A partition has per datacenter an ordered list of replicas;
its *leader* is the first of the home datacenter, or, where that has none, of the first
datacenter by name that has some. The leader alone serves the partition.

A change of placement is a *transition*: ALLOW_BOTH -> WRITE_BOTH -> STREAM -> READ_NEW ->
CLEAN_UP -> done, each step a commit. Up to STREAM the old list holds (`placements` is `old`),
from READ_NEW on the new one. Until then there is a way back. Moving the lead needs an empty
partition as long as nothing copies keys: the old leader's keys are counted, and so that the count
stays what it was, the old leader refuses writes that add keys (TRYAGAIN) to these slots while the
step is STREAM and the leader is about to change. `is_write_held` tells the server so.

Invariants are in `ClusterMap.flaws`. A partition's `epoch` is that of the map in which
its slots, its lists or its step changed last; requests of an earlier epoch may be out of date.

`results` remembers the newest answers, so that a proposal that is sent twice is carried out once.
It belongs to the log's replicas alone: followers hold maps without it (`published`), and the
digest of a map does not cover it.

Rejected: ownership in gossip (two nodes could both be right), and one replica set for all
slots of a node (a node that leaves would give all of its load to one other).
"""

from __future__ import annotations

import enum
import hashlib
from collections.abc import Iterator, Mapping
from itertools import pairwise
from typing import Annotated

from msgspec import Meta
from msgspec.structs import force_setattr, replace

from cluster.encoding import Number, Value, encode
from cluster.identity import ClusterId, Endpoint, NodeId, Nonce
from cluster.membership.node_metadata import (
    ALL_ROLES,
    Name,
    Port,
    Role,
    Weight,
)
from cluster.slots import SlotSet

RESULTS_MAX = 256
REPLICAS_DEFAULT = 3
REPLICAS_MAX = 7
COUNTER_MAX = (1 << 63) - 1
DIGEST_BYTES = 16

ConfigEpoch = Annotated[int, Meta(ge=0, le=COUNTER_MAX)]
Replicas = tuple[NodeId, ...]
#: (datacenter, replicas with the one to lead first), sorted by datacenter; no empty list.
Placements = tuple[tuple[str, Replicas], ...]


class MemberState(enum.IntEnum):
    """What the plan does with a member. The numbers are in the encoded map.

    DRAINING members are given nothing and are emptied; LEAVING ones are removed after that.
    """

    ACTIVE = 0
    DRAINING = 1
    LEAVING = 2


class TransitionStep(enum.IntEnum):
    """How far a change of placement has come. The numbers are in the encoded map."""

    ALLOW_BOTH = 1
    WRITE_BOTH = 2
    STREAM = 3
    READ_NEW = 4
    CLEAN_UP = 5


class MapMember(Value, frozen=True):
    """A member of the cluster, with what the map needs to know of it.

    Attributes:
        endpoint: where it gossips; client_port: where it serves Redis clients, 0 for nowhere.
        datacenter, rack, machine, capacity_weight, roles: as the node itself says.
        state: what the plan does with it.
        config_epoch: Redis Cluster's; it decides between claims, and is shown to its clients.
        replicates: whose partitions it holds as a replica, by hand; the planner leaves it alone.
        chosen_weight: a weight that an operator set, which holds instead of the node's own.
        start: its newest start that the cluster knows, by the nonce of its boot; 0 for none.
        is_set_back: an operator accepted an older copy of its data directory. It has forgotten
            votes, so it leaves the metadata log before its next start counts.
    """

    node: NodeId
    endpoint: Endpoint
    client_port: Port = 7401
    datacenter: Name = "dc1"
    rack: Name = ""
    machine: Name = ""
    capacity_weight: Weight = 1.0
    roles: Role = ALL_ROLES
    state: MemberState = MemberState.ACTIVE
    config_epoch: ConfigEpoch = 0
    replicates: NodeId | None = None
    chosen_weight: Weight | None = None
    start: Nonce = 0
    is_set_back: bool = False

    @property
    def weight(self) -> float:
        """How much of the data it should take: the operator's choice, else its own word."""
        return self.capacity_weight if self.chosen_weight is None else self.chosen_weight

    @property
    def is_storage(self) -> bool:
        """Whether it stores data at all."""
        return Role.STORAGE in self.roles

    def with_metadata_of(self, other: MapMember) -> MapMember:
        """Return this member with the endpoint and the facts of another value of the same node.

        State, epoch, chosen weight and whom it replicates are the map's and stay.
        """
        assert self.node == other.node, (self.node, other.node)
        return replace(
            self,
            endpoint=other.endpoint,
            client_port=other.client_port,
            datacenter=other.datacenter,
            rack=other.rack,
            machine=other.machine,
            capacity_weight=other.capacity_weight,
            roles=other.roles,
            start=other.start,
            is_set_back=self.is_set_back and not other.start,
        )


def replicas_in(placements: Placements, datacenter: str) -> Replicas:
    """Return the replicas in one datacenter, the one to lead first."""
    for name, replicas in placements:
        if name == datacenter:
            return replicas
    return ()


def leader_in(placements: Placements, home_datacenter: str) -> NodeId | None:
    """Return who leads: the first at home, else the first anywhere, by name of datacenter."""
    at_home = replicas_in(placements, home_datacenter)
    if at_home:
        return at_home[0]
    return placements[0][1][0] if placements else None


def voters_wanted(placements: Placements, home_datacenter: str) -> Replicas:
    """Return who should vote in a partition's group: the replicas of its leader's datacenter."""
    return replicas_in(placements, home_datacenter) or (placements[0][1] if placements else ())


def nodes_in(placements: Placements) -> Replicas:
    """Return all nodes of all datacenters."""
    return tuple(node for _, replicas in placements for node in replicas)


class Transition(Value, frozen=True):
    """A change of placement under way. `started_epoch` is the map in which it began."""

    step: TransitionStep
    old: Placements
    new: Placements
    started_epoch: Number

    @property
    def is_abortable(self) -> bool:
        """Whether there is a way back: reads are still at the old place."""
        return self.step < TransitionStep.READ_NEW

    def is_leader_change(self, home_datacenter: str) -> bool:
        """Whether another node is to lead, so that keys would have to move."""
        return leader_in(self.old, home_datacenter) != leader_in(self.new, home_datacenter)


class MapPartition(Value, frozen=True):
    """A set of slots that replicates together, as one Raft group.

    Attributes:
        number: also that of the group; never used twice in a cluster.
        placements: where replicas should be.
        voters: members of the group, as its leader last reported them.
        configuration: index of that configuration in the group's log; 0 for the first one.
        parent: the partition that this one was split from. `voters` is empty until the leader
            of the new group first reports.
        is_split: whether slots were ever split off this partition.
    """

    number: Number
    slots: SlotSet
    placements: Placements
    epoch: Number
    voters: Replicas = ()
    configuration: Number = 0
    is_pinned: bool = False
    transition: Transition | None = None
    parent: Number | None = None
    is_split: bool = False

    def replicas(self, datacenter: str) -> Replicas:
        """Return the replicas in one datacenter, the one to lead first."""
        return replicas_in(self.placements, datacenter)

    def leader(self, home_datacenter: str) -> NodeId | None:
        """Return who serves it now."""
        return leader_in(self.placements, home_datacenter)

    @property
    def target(self) -> Placements:
        """Where it is going to be: the new placement of a transition, else the present one."""
        return self.placements if self.transition is None else self.transition.new

    def nodes(self) -> frozenset[NodeId]:
        """Return all nodes that hold a place in it, before or after its transition."""
        held = set(nodes_in(self.placements))
        if self.transition is not None:
            held.update(nodes_in(self.transition.old), nodes_in(self.transition.new))
        return frozenset(held)


class CommandResult(Value, frozen=True):
    """What became of a command: `text` for people, `epoch` of the map after it."""

    is_applied: bool
    text: str
    epoch: Number


class RememberedResult(Value, frozen=True):
    """The answer to a command id, for the case that it comes again."""

    command_id: Number
    result: CommandResult


class Predecessor(Value, frozen=True):
    """A cluster that had lost most voters, and the epoch of its map that another one continues."""

    cluster: ClusterId
    epoch: Number


class ClusterMap(Value, frozen=True):
    """The map of one epoch. Equal maps have equal bytes.

    Treat the mappings as frozen: maps share them. They are sorted by key.

    Attributes:
        replicas: how many per datacenter a partition should have.
        next_partition: the number that the next new partition gets.
        settings: what holds for the whole cluster, by name.
        removed: ids that were members once and never will be again.
        continues: clusters that this one was recovered from, the last one last.
        results: answers to the newest commands, oldest first.
    """

    cluster: ClusterId
    epoch: Number
    home_datacenter: str
    replicas: int = REPLICAS_DEFAULT
    members: Mapping[NodeId, MapMember] = {}
    partitions: Mapping[int, MapPartition] = {}
    next_partition: Number = 0
    settings: Mapping[str, str] = {}
    removed: tuple[NodeId, ...] = ()
    continues: tuple[Predecessor, ...] = ()
    results: tuple[RememberedResult, ...] = ()

    def __post_init__(self) -> None:
        for name in ("members", "partitions", "settings"):
            mapping = getattr(self, name)
            order = sorted(mapping)
            if order != list(mapping):
                force_setattr(self, name, {key: mapping[key] for key in order})

    @property
    def applied_ids(self) -> tuple[int, ...]:
        """The ids of the commands whose results are remembered, oldest first."""
        return tuple(remembered.command_id for remembered in self.results)

    def leader_of(self, partition_number: int) -> NodeId | None:
        """Return who serves a partition; None when there is no such partition."""
        partition = self.partitions.get(partition_number)
        return None if partition is None else partition.leader(self.home_datacenter)

    def partitions_led_by(self, node: NodeId) -> tuple[MapPartition, ...]:
        """Return what a node serves, by number."""
        return tuple(
            partition
            for _, partition in self.partitions.items()
            if partition.leader(self.home_datacenter) == node
        )

    def partitions_with(self, node: NodeId) -> tuple[MapPartition, ...]:
        """Return where a node has a place, in the lists of a transition too, by number."""
        return tuple(
            partition for _, partition in self.partitions.items() if node in partition.nodes()
        )

    def published(self) -> ClusterMap:
        """Return the map as followers hold it, without remembered results."""
        return replace(self, results=()) if self.results else self

    def digest(self) -> bytes:
        """Return 16 bytes that are the same on all nodes with the map of this epoch."""
        return hashlib.sha256(encode(self.published())).digest()[:DIGEST_BYTES]

    def check_invariants(self) -> None:
        """Assert what holds for every map that genesis and commands can make."""
        flaw = next(self.flaws(), None)
        assert flaw is None, flaw

    def flaws(self) -> Iterator[str]:
        """Yield what is wrong with the map: nothing, if genesis and commands made it."""
        if self.epoch < 1 or not self.members:
            yield "it has no epoch or no members"
        if not 1 <= self.replicas <= REPLICAS_MAX:
            yield f"replicas are not 1 to {REPLICAS_MAX}"
        if len(self.results) > RESULTS_MAX or len(set(self.applied_ids)) != len(self.results):
            yield "results are too many, or remembered twice"
        yield from self._flaws_of_slots()
        for number, partition in self.partitions.items():
            if number != partition.number:
                yield f"partition {partition.number} has the key {number}"
            yield from self._flaws_of_partition(partition)
        for node, member in self.members.items():
            if node != member.node:
                yield f"{member.node} has the key {node}"
            yield from self._flaws_of_member(node)

    def _flaws_of_slots(self) -> Iterator[str]:
        # By ranges, not slot by slot: every map that comes from another node is looked at.
        ranges = sorted(
            (first, last, number)
            for number, partition in self.partitions.items()
            for first, last in partition.slots.ranges
        )
        for (_, last, _), (first, _, number) in pairwise(ranges):
            if first <= last:
                yield f"partition {number} has slots of another one"
        for number, partition in self.partitions.items():
            if not partition.slots.ranges:
                yield f"partition {number} has no slots"

    def _flaws_of_member(self, node: NodeId) -> Iterator[str]:
        master = self.members[node].replicates
        if node in self.removed:
            yield f"{node} was removed"
        if master is not None:
            if master not in self.members or self.members[master].replicates is not None:
                yield f"{node} follows {master}, who is no member or follows another one"
            if self.partitions_led_by(node):
                yield f"{node} follows {master} and leads"

    def _flaws_of_partition(self, partition: MapPartition) -> Iterator[str]:
        what = f"partition {partition.number}"
        if not 0 <= partition.number < self.next_partition:
            yield f"{what} has a number that was not given out"
        if not 1 <= partition.epoch <= self.epoch:
            yield f"{what} has a wrong epoch"
        if len(partition.voters) != len(set(partition.voters)):
            yield f"{what} has a voter twice"
        for placements in _all_placements(partition):
            names = [name for name, _ in placements]
            nodes = nodes_in(placements)
            if not names or names != sorted(set(names)) or not all(r for _, r in placements):
                yield f"{what} has datacenters out of order, or empty ones"
            if len(nodes) != len(set(nodes)) or not all(node in self.members for node in nodes):
                yield f"{what} has a node twice, or one that is no member"
        transition = partition.transition
        if transition is not None:
            now = transition.old if transition.is_abortable else transition.new
            if transition.old == transition.new or partition.placements != now:
                yield f"{what} is not where its transition says"
            if transition.started_epoch > partition.epoch:
                yield f"{what} began to move after its epoch"


def _all_placements(partition: MapPartition) -> Iterator[Placements]:
    yield partition.placements
    if partition.transition is not None:
        yield partition.transition.old
        yield partition.transition.new


def is_write_held(partition: MapPartition, home_datacenter: str) -> bool:
    """Whether its leader must refuse writes that add keys (TRYAGAIN), since it hands over."""
    transition = partition.transition
    return (
        transition is not None
        and transition.step == TransitionStep.STREAM
        and transition.is_leader_change(home_datacenter)
    )


class Claim(Value, frozen=True):
    """What an unformed node was told to own; the higher config epoch wins a slot."""

    node: NodeId
    slots: SlotSet
    config_epoch: ConfigEpoch = 0


class InitialCluster(Value, frozen=True):
    """A proposed cluster.

    Attributes:
        identifier: the id that the cluster will have.
        proposer: who proposes it; voters: who must accept, and then run the metadata log.
        members: all nodes of it; claims: at most one per member.
        replicas: how many per datacenter a partition should have.
    """

    identifier: ClusterId
    proposer: NodeId
    voters: tuple[NodeId, ...]
    members: tuple[MapMember, ...]
    claims: tuple[Claim, ...] = ()
    replicas: int = REPLICAS_DEFAULT
    settings: Mapping[str, str] = {}

    def __post_init__(self) -> None:
        """Refuse a proposal of which no cluster can be made.

        Raises:
            ValueError: it has a flaw.
        """
        flaw = self._flaw()
        if flaw:
            raise ValueError(f"no cluster can be made of this proposal: {flaw}")

    def _flaw(self) -> str:
        nodes = [member.node for member in self.members]
        claimants = [claim.node for claim in self.claims]
        if not nodes or len(nodes) != len(set(nodes)):
            return "its members are not a set of nodes"
        if len(set(self.voters)) != len(self.voters) or not set(self.voters) <= set(nodes):
            return "its voters are not a set of members"
        if self.proposer not in self.voters:
            return "its proposer is no voter"
        if len(set(claimants)) != len(claimants) or not set(claimants) <= set(nodes):
            return "its claims are not one per member"
        if not 1 <= self.replicas <= REPLICAS_MAX:
            return f"replicas are not 1 to {REPLICAS_MAX}"
        return ""
