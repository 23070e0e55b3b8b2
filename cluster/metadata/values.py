"""The cluster map: the members of the cluster, its partitions, and where their replicas are.

The map is immutable. The metadata log orders commands and `state_machine` applies them, so all
nodes with the same epoch have the same map. Each slot is in at most one partition.

A partition has two lists of nodes. `placements` says where its replicas should be, and `voters`
where they are. The partition is moving while the two differ: the leader of its Raft group copies
the data, changes the voters and reports them. The map records no other progress.

`ClusterMap.flaws` has the invariants, and docs/formats/cluster-map.md the encoding.
"""

import enum
import hashlib
from collections.abc import Collection, Iterator, Mapping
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
from cluster.slots import ALL_SLOTS, SlotSet
from cluster.versions import Version

RESULTS_MAX = 256
REPLICAS_DEFAULT = 3
REPLICAS_MAX = 7
COUNTER_MAX = (1 << 63) - 1
DIGEST_BYTES = 16
#: A setting with this prefix and the name of a datacenter is its number of copies. `SetSetting`
#: rejects names with spaces.
COPIES_PREFIX = "copies "
#: With the name of a datacenter: the slots whose switchover to it was taken back, until their
#: groups have reported their voters again.
TAKEN_BACK_PREFIX = "taken back "
#: Followed by the id of a member; see start_history.py.
STARTS_PREFIX = "starts "
#: With the id of a restored member: the slots whose replicas on it have not caught up yet.
CATCHING_UP_PREFIX = "catching up "
#: With the id of a member: the slots whose move to it was cancelled, until their groups have
#: reported their voters again.
CANCELLED_PREFIX = "cancelled move "
#: The slots that the running failover may empty.
MAY_EMPTY = "may empty"
#: The first protocol version with `MAY_EMPTY` and `TAKEN_BACK_PREFIX`.
FENCING_PROTOCOL = 6
#: A failover raises a partition's `configuration` to the next multiple of this.
ERA = 1 << 32

ConfigEpoch = Annotated[int, Meta(ge=0, le=COUNTER_MAX)]
Replicas = tuple[NodeId, ...]
#: (datacenter, replicas with the preferred leader first), sorted by datacenter; no empty list.
Placements = tuple[tuple[str, Replicas], ...]


class MemberState(enum.IntEnum):
    """Plans move all replicas off DRAINING and LEAVING members. The latter are then removed."""

    ACTIVE = 0
    DRAINING = 1
    LEAVING = 2


class MapMember(Value, frozen=True):
    """A member of the cluster. Its addresses, location, roles and name come from the node itself.

    Attributes:
        endpoint: its address for other nodes.
        client_port: 0 if it serves no clients.
        config_epoch: as in Redis Cluster; decides between claims to the same slot.
        replicates: the argument of CLUSTER REPLICATE. Such a member stores replicas like any
            other, but is not a preferred leader.
        chosen_weight: set by an operator; overrides `capacity_weight`.
        start: the nonce of its newest known generation; 0 for none.
        is_set_back: an operator accepted an older copy of its data directory. The member has
            forgotten its votes, so it must leave the metadata log before its start is recorded.
        set_backs: how often an older copy was accepted. Its replicas then count as recovering.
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
    name: Name = ""
    protocol_max: Version = 1
    set_backs: Number = 0

    @property
    def weight(self) -> float:
        """Its share of the data, relative to other members."""
        return self.capacity_weight if self.chosen_weight is None else self.chosen_weight

    @property
    def label(self) -> str:
        """The member in messages for operators."""
        return f"{self.name or self.node[:8]} ({self.endpoint})"

    @property
    def is_storage(self) -> bool:
        """Whether it stores data at all."""
        return Role.STORAGE in self.roles

    @property
    def is_taking(self) -> bool:
        """Whether it may be given data. Plans empty all other members."""
        return self.is_storage and self.state is MemberState.ACTIVE

    def with_metadata_of(self, other: MapMember) -> MapMember:
        """Returns this member with the fields that the node announces taken from `other`."""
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
            name=other.name,
            protocol_max=other.protocol_max,
            start=other.start,
            is_set_back=self.is_set_back and not other.start,
        )


def replicas_in(placements: Placements, datacenter: str) -> Replicas:
    """Returns the replicas in one datacenter, the preferred leader first."""
    for name, replicas in placements:
        if name == datacenter:
            return replicas
    return ()


def leader_in(placements: Placements, home_datacenter: str) -> NodeId | None:
    """Returns the preferred leader."""
    return voters_wanted(placements, home_datacenter)[0] if placements else None


def voters_wanted(placements: Placements, home_datacenter: str) -> Replicas:
    """Returns the replicas of the leading datacenter."""
    return replicas_in(placements, leading_datacenter(placements, home_datacenter))


def leading_datacenter(placements: Placements, home_datacenter: str) -> str:
    """Returns the home datacenter or, if it has no replicas, the first by name."""
    is_away = placements and not replicas_in(placements, home_datacenter)
    return placements[0][0] if is_away else home_datacenter


def nodes_in(placements: Placements) -> Replicas:
    """Returns all nodes of all datacenters."""
    return tuple(node for _, replicas in placements for node in replicas)


def without_nodes(placements: Placements, nodes: Collection[NodeId]) -> Placements:
    """Remove nodes, and the datacenters that become empty."""
    lists = ((name, tuple(n for n in replicas if n not in nodes)) for name, replicas in placements)
    return tuple((name, replicas) for name, replicas in lists if replicas)


class MapPartition(Value, frozen=True):
    """A set of slots that replicates together, as one Raft group.

    Attributes:
        number: also identifies the Raft group; never used twice in a cluster.
        placements: where replicas should be.
        voters: members of the group, as its leader last reported them. May name removed nodes.
        configuration: rises with each change of the voters; 0 for the first ones.
        epoch: the epoch of the map in which the partition last changed.
        is_pinned: an operator chose the preferred leader, and plans keep it.
        planned: the next `placements`, while the move waits for its turn.
        parent: the partition that this one was split from. `voters` is empty until the leader
            of the new group first reports.
    """

    number: Number
    slots: SlotSet
    placements: Placements
    epoch: Number
    voters: Replicas = ()
    configuration: Number = 0
    is_pinned: bool = False
    planned: Placements = ()
    parent: Number | None = None

    def replicas(self, datacenter: str) -> Replicas:
        """Returns the replicas in one datacenter, the preferred leader first."""
        return replicas_in(self.placements, datacenter)

    def leader(self, home_datacenter: str) -> NodeId | None:
        """Returns the preferred leader."""
        return leader_in(self.placements, home_datacenter)

    @property
    def target(self) -> Placements:
        """Where the replicas will be after all committed moves."""
        return self.planned or self.placements

    def nodes(self) -> frozenset[NodeId]:
        """Return all nodes that have a replica, or are going to get one."""
        nodes = self.voters
        for _, replicas in self.placements + self.planned:
            nodes += replicas
        return frozenset(nodes)


class CommandResult(Value, frozen=True):
    """The outcome of a command, with a text for operators and the epoch of the resulting map."""

    is_applied: bool
    text: str
    epoch: Number


class RememberedResult(Value, frozen=True):
    """Cached result, so that a retried command is applied only once."""

    command_id: Number
    result: CommandResult


class Predecessor(Value, frozen=True):
    """The cluster that this one was recovered from, and the epoch of its map at that time."""

    cluster: ClusterId
    epoch: Number


class ClusterMap(Value, frozen=True):
    """The map of one epoch. Equal maps have equal bytes.

    Treat the mappings as frozen: maps share them. They are sorted by key.

    Attributes:
        replicas: how many per datacenter a partition should have.
        next_partition: the number that the next new partition gets.
        settings: cluster-wide settings by name, function libraries (libraries.py), and `copies`.
        removed: former members; their ids are never accepted again.
        continues: clusters that this one was recovered from, oldest first.
        results: cached results of the newest commands, oldest first. Only members of the metadata
            log have them.
        wanted_owners: slots that were given to a member by hand, until partitions have been
            split or created for them.
        protocol: the newest protocol version that all members support.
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
    wanted_owners: Mapping[NodeId, SlotSet] = {}
    protocol: Version = 1

    def __post_init__(self) -> None:
        for name in ("members", "partitions", "settings", "wanted_owners"):
            mapping = getattr(self, name)
            order = sorted(mapping)
            if order != list(mapping):
                force_setattr(self, name, {key: mapping[key] for key in order})

    @property
    def applied_ids(self) -> tuple[int, ...]:
        """The ids of the commands whose results are remembered, oldest first."""
        return tuple(remembered.command_id for remembered in self.results)

    def has_layout_of(self, other: ClusterMap | None) -> bool:
        """Whether the maps differ only in epoch, results and wanted owners.

        `redis-cli --cluster reshard` makes such a map for each slot. Replication and routing
        ignore these fields.
        """
        return other is not None and other == replace(
            self, epoch=other.epoch, results=other.results, wanted_owners=other.wanted_owners
        )

    def leader_of(self, partition_number: int) -> NodeId | None:
        """Return the preferred leader of a partition; None if there is no such partition."""
        partition = self.partitions.get(partition_number)
        return None if partition is None else partition.leader(self.home_datacenter)

    def partitions_led_by(self, node: NodeId) -> tuple[MapPartition, ...]:
        """Returns the partitions whose preferred leader is this node."""
        return tuple(
            partition
            for _, partition in self.partitions.items()
            if partition.leader(self.home_datacenter) == node
        )

    def partitions_with(self, node: NodeId) -> tuple[MapPartition, ...]:
        """Return the partitions of which a node has a replica, or is going to get one."""
        return tuple(
            partition for _, partition in self.partitions.items() if node in partition.nodes()
        )

    def is_ready_to_leave(self, node: NodeId) -> bool:
        """Whether a node is a decommissioned member that no partition needs any more."""
        member = self.members.get(node)
        if member is None or member.state is not MemberState.LEAVING:
            return False
        return not self.partitions_with(node) and node not in self.cancelled_moves

    def voters_of(self, partition: MapPartition) -> Replicas:
        """Return the members that have the data; during a split, the voters of the parent."""
        if not partition.voters and partition.parent is not None:
            partition = self.partitions.get(partition.parent, partition)
        return tuple(filter(self.members.__contains__, partition.voters))

    @property
    def copies(self) -> dict[str, int]:
        """The datacenters that have copies while they are not the home, and how many."""
        return {
            name.removeprefix(COPIES_PREFIX): int(count)
            for name, count in self.settings.items()
            if name.startswith(COPIES_PREFIX)
        }

    @property
    def taken_back(self) -> dict[str, SlotSet]:
        """By datacenter: the slots that may have voters there which the map does not show."""
        return self.slots_by_suffix(TAKEN_BACK_PREFIX)

    @property
    def cancelled_moves(self) -> dict[str, SlotSet]:
        """By member: the slots in which it may be a voter, although the map does not show that."""
        return self.slots_by_suffix(CANCELLED_PREFIX)

    def catching_up(self, node: str) -> SlotSet:
        """Returns the slots whose replicas on a restored member have not caught up yet."""
        return self.slots_in(CATCHING_UP_PREFIX + node)

    def slots_in(self, setting: str) -> SlotSet:
        """Returns the value of a setting that lists slots."""
        return SlotSet.parse(self.settings.get(setting, ""))

    def slots_by_suffix(self, prefix: str) -> dict[str, SlotSet]:
        """Returns the values of the settings with this prefix, by the rest of their names."""
        return {
            name.removeprefix(prefix): SlotSet.parse(slots)
            for name, slots in self.settings.items()
            if name.startswith(prefix)
        }

    def with_slots_in(self, setting: str, slots: SlotSet) -> ClusterMap:
        others = {name: value for name, value in self.settings.items() if name != setting}
        return replace(self, settings={**others, setting: str(slots)} if slots else others)

    def remote_of(self, placements: Placements) -> Replicas:
        """Returns the replicas that get data, but should not vote."""
        if len(placements) < 2:
            return ()
        voters = voters_wanted(placements, self.home_datacenter)
        return tuple(
            node
            for name, replicas in placements
            if replicas != voters and COPIES_PREFIX + name in self.settings
            for node in replicas
        )

    def may_have_copies(self, node: NodeId) -> bool:
        """Returns whether a member may have copies. It keeps them a while after a role change."""
        if self.members[node].is_storage or node in self.cancelled_moves:
            return True
        return bool(self.partitions_with(node))

    def orphans(self) -> list[MapPartition]:
        """Returns the partitions whose voters were all lost, during a failover (failover.py)."""
        if not (self.removed and self.copies):
            return []
        return [p for p in self.partitions.values() if not self.voters_of(p)]

    def is_moving(self, partition: MapPartition) -> bool:
        """Whether the partition's group is changing its voters."""
        wanted = voters_wanted(partition.placements, self.home_datacenter)
        return wanted != partition.voters and set(self.voters_of(partition)) != set(wanted)

    def moves(self) -> list[MapPartition]:
        """Returns the partitions whose move is queued or running."""
        return [p for p in self.partitions.values() if p.planned or self.is_moving(p)]

    @property
    def has_moves(self) -> bool:
        return any(p.planned or self.is_moving(p) for p in self.partitions.values())

    def splitting(self) -> set[int]:
        """Returns the parents and children of splits that have not been reported yet."""
        return {
            number
            for child in self.partitions.values()
            if child.parent is not None and not child.voters
            for number in (child.number, child.parent)
        }

    def chosen_owners(self) -> dict[NodeId, SlotSet]:
        """Returns the slots that were given to each member by hand, moved or not."""
        pinned: dict[NodeId, list[SlotSet]] = {node: [] for node in self.members}
        for partition in self.partitions.values():
            if partition.is_pinned:
                owner = voters_wanted(partition.target, self.home_datacenter)[0]
                pinned[owner].append(partition.slots)
        newer = SlotSet.union(self.wanted_owners.values())
        return {
            node: (SlotSet.union(slots) - newer) | self.wanted_owners.get(node, SlotSet())
            for node, slots in pinned.items()
        }

    def unassigned_slots(self) -> SlotSet:
        """Returns the slots that are in no partition."""
        return ALL_SLOTS - SlotSet.union(p.slots for p in self.partitions.values())

    def published(self) -> ClusterMap:
        """Returns the map without cached results, as nodes outside the Raft group have it."""
        return replace(self, results=()) if self.results else self

    def digest(self) -> bytes:
        """Returns 16 bytes that are the same on all nodes with the map of this epoch."""
        return hashlib.sha256(encode(self.published())).digest()[:DIGEST_BYTES]

    def check_invariants(self) -> None:
        """Assert that the map has no flaws."""
        flaw = next(self.flaws(), None)
        assert flaw is None, flaw

    def flaws(self) -> Iterator[str]:
        """Yields the violated invariants. Maps from other nodes are checked with this."""
        if self.epoch < 1 or not self.members:
            yield "it has no epoch or no members"
        if not 1 <= self.replicas <= REPLICAS_MAX:
            yield f"replicas are not 1 to {REPLICAS_MAX}"
        if len(self.results) > RESULTS_MAX or len(set(self.applied_ids)) != len(self.results):
            yield "results are too many, or remembered twice"
        counts = {n for name, n in self.settings.items() if name.startswith(COPIES_PREFIX)}
        if not counts <= {str(count + 1) for count in range(REPLICAS_MAX)}:
            yield f"the copies of a datacenter are not 1 to {REPLICAS_MAX}"
            return
        try:
            _ = self.taken_back, self.slots_in(MAY_EMPTY), *map(self.catching_up, self.members)
            if not self.cancelled_moves.keys() <= self.members.keys():
                yield "a cancelled move names a node that is not a member"
        except ValueError:
            yield "a setting that lists slots is malformed"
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
        wanted = self.wanted_owners.values()
        if sum(map(len, wanted)) != len(SlotSet.union(wanted)):
            yield "a slot has two wanted owners"
        if not self.wanted_owners.keys() <= self.members.keys():
            yield "a wanted owner is not a member"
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
        if master is not None and (master not in self.members or self.members[master].replicates):
            yield f"{node} replicates {master}, which is not a member or is a replica itself"

    def _flaws_of_partition(self, partition: MapPartition) -> Iterator[str]:
        what = f"partition {partition.number}"
        if not 0 <= partition.number < self.next_partition:
            yield f"{what} has a number that was not given out"
        if not 1 <= partition.epoch <= self.epoch:
            yield f"{what} has a wrong epoch"
        if len(partition.voters) != len(set(partition.voters)):
            yield f"{what} has a voter twice"
        if not self.voters_of(partition) and not self.copies:
            yield f"{what} has no voter that is a member"
        for placements in (partition.placements, partition.target):
            names = [name for name, _ in placements]
            nodes = nodes_in(placements)
            if not names or names != sorted(set(names)) or not all(r for _, r in placements):
                yield f"{what} has datacenters out of order, or empty ones"
            if len(nodes) != len(set(nodes)) or not all(node in self.members for node in nodes):
                yield f"{what} has a node twice, or one that is not a member"


class Claim(Value, frozen=True):
    """Slots that were assigned to a node without a cluster. The higher config epoch wins."""

    node: NodeId
    slots: SlotSet
    config_epoch: ConfigEpoch = 0


class InitialCluster(Value, frozen=True):
    """A proposed cluster.

    Attributes:
        identifier: the id that the cluster will have.
        voters: the members that will run the metadata log.
        claims: at most one per member. A single member may have several: one for each of its
            copies from a former cluster.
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
        """Rejects an invalid proposal.

        Raises:
            ValueError: it has a flaw.
        """
        flaw = self._flaw()
        if flaw:
            raise ValueError(f"no cluster can be made of this proposal: {flaw}")

    @property
    def has_claim_per_copy(self) -> bool:
        """Whether a single founder has several claims. Protocol version 1 rejects this."""
        return len(self.claims) > len(self.members)

    def _flaw(self) -> str:
        nodes = [member.node for member in self.members]
        claimants = [claim.node for claim in self.claims]
        if not nodes or len(nodes) != len(set(nodes)):
            return "its members are not a set of nodes"
        if len(set(self.voters)) != len(self.voters) or not set(self.voters) <= set(nodes):
            return "its voters are not a set of members"
        if self.proposer not in self.voters:
            return "its proposer is not a voter"
        if len(nodes) == 1:
            slots = [claim.slots for claim in self.claims]
            is_repeated = len(SlotSet.union(slots)) != sum(map(len, slots))
        else:
            is_repeated = len(set(claimants)) != len(claimants)
        if is_repeated or not set(claimants) <= set(nodes):
            return "its claims are not one per member"
        if not 1 <= self.replicas <= REPLICAS_MAX:
            return f"replicas are not 1 to {REPLICAS_MAX}"
        return ""
