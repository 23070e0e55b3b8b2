"""The state of all partitions and moves, for operators.

The map says where replicas are and where they should be. The reports of the members add leaders,
sizes and progress. `meridian-ctl` and `/status` both show the structs of this module.
"""

import math
from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from typing import Literal

from msgspec import Struct
from msgspec.structs import replace

from cluster.identity import NodeId
from cluster.metadata.failover import awaited_members
from cluster.metadata.loss import describe_few_voters
from cluster.metadata.partition_changes import is_changing_home
from cluster.metadata.values import ClusterMap, MapPartition, leading_datacenter, voters_wanted
from cluster.placement.planning import (
    awaited_nodes,
    awaited_remote_nodes,
    crowded_partitions,
    new_voters,
    voting_datacenter,
)
from cluster.replication.remote import extend_report
from cluster.replication.state import NodeState
from cluster.reports import OTHER_TROUBLES, CopiesReport, DiskReport, NodeReport, PartitionReport
from cluster.slots import SlotSet

#: Assumed for estimates: what one node receives per second, and the fixed cost of a copy.
COPY_BYTES_PER_S = 30_000_000
COPY_KEYS_PER_S = 300_000
COPY_SETUP_S = 0.1
#: `meridian-ctl` compares this text, so it must not be reworded.
STARTING = "this node is starting and waits for the other members; try again in a moment"
#: Takes the name of a datacenter. `meridian-ctl` looks for this text too.
KEEPS_COPIES = "keeps copies for {} until a plan can replace them"
_NAMED_MAX = 8
_LOST_MAJORITY = (
    "after a recovery, a partition waits for all its nodes, also in other datacenters. Start "
    'them. If that does not help, see "A map that is older than the copies" in docs/cluster.md'
)

MoveState = Literal["queued", "splitting", "copying", "handing over"]
#: Milliseconds by partition and node.
_Lags = Mapping[tuple[int, NodeId], int]


class PartitionState(Struct, frozen=True, kw_only=True):
    """A partition. Without a leader, its keys, size and replicas in sync are unknown."""

    partition: int
    slots: str
    leader: str | None
    voters: Sequence[str]
    in_sync: Sequence[str]
    wanted: Sequence[str]
    keys: int
    size_bytes: int
    is_pinned: bool
    remote: Sequence[str] = ()
    remote_in_sync: Sequence[str] = ()
    remote_wanted: Sequence[str] = ()


class Datacenter(Struct, frozen=True, kw_only=True):
    """The copies in a datacenter other than the home.

    Attributes:
        copies: how many are placed there, of all partitions together.
        partitions_behind: those without a copy in sync there. Their lag is unknown.
        lag_ms: the largest lag of a copy in sync.
    """

    name: str
    copies: int
    in_sync: int
    partitions_behind: int
    lag_ms: int


class Move(Struct, frozen=True, kw_only=True):
    """An unfinished move. `waits_for` has the dead nodes that block it."""

    partition: int
    state: MoveState
    old: Sequence[str]
    new: Sequence[str]
    keys: int
    size_bytes: int
    bytes_left: int
    waits_for: Sequence[str]

    @property
    def receivers(self) -> list[str]:
        return [node for node in self.new if node not in self.old]


class Moves(Struct, frozen=True, kw_only=True):
    """All unfinished moves. `keys` is the number of keys in the partitions that must be copied."""

    running: int = 0
    queued: int = 0
    keys: int = 0
    bytes_left: int = 0
    seconds_left: int = 0
    items: Sequence[Move] = ()


class Event(Struct, frozen=True):
    """An entry in the history of the cluster, with its Unix time."""

    time_ms: int
    text: str


def own_datacenters(state: NodeState) -> list[Datacenter]:
    """Returns the state of the remote copies of the partitions that a node leads."""
    if state.layout is None:
        return []
    current = state.layout.map
    led = [p for n, p in current.partitions.items() if n in state.copies and state.copies[n].first]
    leaders = {partition.number: NodeId(state.name) for partition in led}
    reports = {NodeId(state.name): extend_report(state, NodeReport())}
    return _datacenters(current, led, _lags(reports, leaders))


def _datacenters(
    current: ClusterMap, partitions: Collection[MapPartition], lags: _Lags
) -> list[Datacenter]:
    """Returns the state of these partitions' remote copies."""
    found = []
    # A datacenter without members keeps its number of copies, for the nodes that replace them.
    names = {member.datacenter for member in current.members.values() if member.is_storage}
    for name in sorted(names.intersection(current.copies) - {current.home_datacenter}):
        placed = [[(p.number, node) for node in p.replicas(name)] for p in partitions]
        known = [[lags[copy] for copy in copies if copy in lags] for copies in placed]
        found.append(
            Datacenter(
                name=name,
                copies=sum(map(len, placed)),
                in_sync=sum(map(len, known)),
                partitions_behind=known.count([]),
                lag_ms=max([lag for some in known for lag in some], default=0),
            )
        )
    return found


def _lags(reports: Mapping[NodeId, NodeReport], leaders: Mapping[int, NodeId]) -> _Lags:
    """Returns the lags of the leaders and of the remote copies that are in sync.

    During a switchover, the leader's own copy is outside the home.
    """
    lags = dict.fromkeys(leaders.items(), 0)
    for node, report in reports.items():
        for copy in report.remote if isinstance(report, CopiesReport) else ():
            if leaders.get(copy.number, node) == node:  # a deposed leader may still report
                lags[copy.number, copy.node] = copy.lag_ms
    return lags


def _kept_copies(current: ClusterMap) -> list[str]:
    """Returns why copies stay on nodes that a plan would empty (placement/keeping.py)."""
    placed: set[tuple[str, NodeId]] = set()
    voting = set()
    for partition in current.partitions.values():
        target, remote = partition.target, current.remote_of(partition.target)
        here = leading_datacenter(target, current.home_datacenter)
        voting.add(here)
        placed.update((name, n) for name, it in target for n in it if name == here or n in remote)
    sentences = [
        f"node {member.label} is in datacenter {member.datacenter}, but "
        f"{KEEPS_COPIES.format(name)}. Restart it in {name}, add nodes there, or drain it; "
        'or see "Rename a datacenter" in docs/datacenters.md'
        for name, node in sorted(placed)
        if (member := current.members[node]).datacenter != name
    ]
    holding = {name for name, node in placed if current.members[node].datacenter == name}
    taking = {member.datacenter for member in current.members.values() if member.is_taking}
    advice = "switch over" if current.copies else "add enough nodes to another datacenter"
    return sentences + [
        f"no node in datacenter {name} is active and has the role storage, so its nodes keep "
        f"their copies. Activate or add nodes there, or {advice}"
        for name in sorted((voting & holding) - taking)
    ]


class Overview:
    """Combines a map with the live members and their reports.

    Without `reports`, a partition counts as served if a majority of its voters is live.
    """

    def __init__(
        self,
        current: ClusterMap,
        live: Collection[NodeId],
        reports: Mapping[NodeId, NodeReport] | None = None,
    ) -> None:
        self._map = current
        self._live = live
        self._has_reports = reports is not None
        self._reports = reports or {}
        self._led: dict[int, tuple[NodeId, PartitionReport]] = {}
        led = [(node, p) for node, report in (reports or {}).items() for p in report.partitions]
        # A deposed leader may still report. Its successor has more followers.
        for node, report in sorted(led, key=lambda pair: len(pair[1].in_sync)):
            self._led[report.number] = node, report
        leaders = {number: node for number, (node, _) in self._led.items()}
        self._lags = _lags(self._reports, leaders)
        self._divide_parents()
        self.partitions = [self._state(partition) for partition in current.partitions.values()]

    def unserved(self) -> list[str]:
        """Returns why some keys cannot be read or written; empty if all can."""
        reasons = []
        if leaderless := [state for state in self.partitions if state.leader is None]:
            reasons.append(self._sentence(leaderless, "have no leader and are not served"))
        listed = self._map.partitions  # their voters include the removed ones
        if any(0 < 2 * len(it.voters) <= len(listed[it.partition].voters) for it in leaderless):
            reasons.append(_LOST_MAJORITY)
        if self._map.orphans():
            awaited = awaited_members(self._map, self._reports) if self._has_reports else []
            labels = ", ".join(self._map.members[node].label for node in awaited)
            reasons.append(f"the failover waits for the copies of {labels or 'the other nodes'}")
        if unassigned := self._map.unassigned_slots():
            reasons.append(f"{len(unassigned)} slots have no owner, so their keys are not served")
        return reasons

    def degraded(self) -> list[str]:
        """Returns which served partitions have fewer copies than the cluster could keep."""
        current = self._map
        storing = [m.datacenter for m in current.members.values() if m.is_storage]
        home, kept = voting_datacenter(current), _kept_copies(current)
        if home not in storing and not kept:
            home = min(storing, default=home)  # it has the voters; see `leading_datacenter`
        # Nodes that have left a datacenter may still vote, so its size then says nothing.
        voting = min(len(state.wanted) for state in self.partitions) if kept else 0
        wanted = min(current.replicas, max(voting, storing.count(home)))
        reasons = [
            self._sentence(states, f"have only {count} of {wanted} copies in sync")
            for count in range(wanted)
            if (states := [s for s in self.partitions if s.leader and len(s.in_sync) == count])
        ]
        for it in self.datacenters() if self._has_reports else ():
            if it.in_sync < it.copies or it.partitions_behind:
                reason = f"datacenter {it.name} has {it.in_sync} of {it.copies} copies in sync"
                if it.partitions_behind:
                    reason += f"; {it.partitions_behind} partitions have none there"
                reasons.append(reason)
        if current.copies and 0 < wanted < current.replicas:
            reasons.append(describe_few_voters(current, home, wanted))
        elif 0 < wanted < min(current.replicas, len(storing)):
            reasons.append(
                f"keys have only {wanted} of {current.replicas} copies, because only the nodes in "
                f"datacenter {home} hold data. Add nodes with this `datacenter`"
            )
        return reasons + kept

    def crowded(self) -> list[str]:
        """Returns a warning if copies could be further apart, and no move is committed for it."""
        numbers = crowded_partitions(self._map, self._live)
        if not (states := [state for state in self.partitions if state.partition in numbers]):
            return []
        text = self._sentence(states, "have more copies on one machine or rack than necessary")
        return [f"{text}. See meridian-ctl plan, and start its moves with meridian-ctl commit"]

    def disk_troubles(self) -> list[str]:
        """Returns a sentence for each node whose disk is full, too slow or failing."""
        sentences = []
        for node, member in self._map.members.items():
            if isinstance(report := self._reports.get(node), DiskReport):
                text = report.trouble
                if not text.startswith(OTHER_TROUBLES):
                    text = f"refuses some or all writes: {text}"
                advice = "Check the free space, speed and errors of its disk"
                sentences.append(f"node {member.label} {text}. {advice}")
        return sentences

    def datacenters(self) -> list[Datacenter]:
        return _datacenters(self._map, self._map.partitions.values(), self._lags)

    def moves(self, throttle_bytes_per_s: int = 0) -> Moves:
        """Returns the unfinished moves, the running ones first. A throttle of 0 means none."""
        current, items = self._map, []
        splitting, wished = current.splitting(), SlotSet.union(current.wanted_owners.values())
        # These nodes may not accept leadership, so a hand-over to them does not count as a move.
        troubled = [node for node, it in self._reports.items() if isinstance(it, DiskReport)]
        for partition, state in zip(current.partitions.values(), self.partitions, strict=True):
            if partition.number in splitting:
                items.append(self._move(partition, state, "splitting"))
            elif current.is_moving(partition):
                items.append(self._move(partition, state, "copying"))
            elif partition.planned or partition.slots & wished:
                items.append(self._move(partition, state, "queued"))
            elif state.wanted[0] in {*state.in_sync} - {state.leader, *troubled}:
                items.append(self._move(partition, state, "handing over"))
        queued = sum(move.state == "queued" for move in items)
        return Moves(
            running=len(items) - queued,
            queued=queued,
            keys=sum(move.keys for move in items if move.receivers),
            bytes_left=sum(move.bytes_left for move in items),
            seconds_left=_estimate_s(items, throttle_bytes_per_s),
            items=sorted(items, key=lambda move: move.state == "queued"),
        )

    def _divide_parents(self) -> None:
        """Estimates keys and size of each part of a pending split from its share of the slots."""
        families: dict[int, list[MapPartition]] = {}
        for number, child in self._map.partitions.items():
            if not child.voters and number not in self._led and child.parent in self._led:
                parent = self._map.partitions[child.parent]
                families.setdefault(parent.number, [parent]).append(child)
        for number, family in families.items():
            leader, whole = self._led[number]
            total = sum(len(partition.slots) for partition in family)
            for partition in family:
                share = len(partition.slots) / total
                keys, size = round(whole.keys * share), round(whole.size_bytes * share)
                self._led[partition.number] = leader, replace(whole, keys=keys, size_bytes=size)

    def _state(self, partition: MapPartition) -> PartitionState:
        voters = self._map.voters_of(partition)
        unknown = PartitionReport(partition.number, 0, 0, ())
        leader, report = self._led.get(partition.number, (None, unknown))
        live = tuple(node for node in voters if node in self._live)
        if not self._has_reports and 2 * len(live) > len(voters):
            leader, report = live[0], replace(unknown, in_sync=live)
        remote = self._map.remote_of(partition.placements)
        return PartitionState(
            partition=partition.number,
            slots=str(partition.slots),
            leader=leader,
            voters=voters,
            in_sync=report.in_sync,
            wanted=voters_wanted(partition.target, self._map.home_datacenter),
            keys=report.keys,
            size_bytes=report.size_bytes,
            is_pinned=partition.is_pinned,
            remote=remote,
            remote_in_sync=[n for n in remote if (partition.number, n) in self._lags],
            remote_wanted=self._map.remote_of(partition.target),
        )

    def _move(self, partition: MapPartition, state: PartitionState, step: MoveState) -> Move:
        sent = self._led[partition.number][1].sent_bytes if partition.number in self._led else 0
        missing = new_voters(self._map, partition)
        if is_changing_home(self._map, partition):
            missing = []  # the new voters have remote copies
        awaited = awaited_nodes(self._map, partition, self._live)
        blocking = awaited_remote_nodes(self._map, partition, self._live)
        return Move(
            partition=partition.number,
            state=step,
            old=sorted(state.voters, key=lambda node: node != state.leader),
            new=state.wanted,
            keys=state.keys,
            size_bytes=state.size_bytes,
            bytes_left=max(0, state.size_bytes * len(missing) - sent),
            waits_for=sorted({*awaited, *blocking}),
        )

    def _sentence(self, states: Sequence[PartitionState], predicate: str) -> str:
        numbers = ", ".join(str(state.partition) for state in states[:_NAMED_MAX])
        more = f" and {len(states) - _NAMED_MAX} more" if len(states) > _NAMED_MAX else ""
        return f"{len(states)} of {len(self.partitions)} partitions {predicate}: {numbers}{more}"


def _estimate_s(moves: Sequence[Move], throttle_bytes_per_s: int) -> int:
    """Estimates the time that the busiest sender or receiver needs."""
    bytes_per_s = min(COPY_BYTES_PER_S, throttle_bytes_per_s or COPY_BYTES_PER_S)
    busy_ms: Counter[str] = Counter()
    for move in moves:
        for receiver in move.receivers:
            sending_s = move.bytes_left / len(move.receivers) / bytes_per_s
            copy_ms = round(1000 * (COPY_SETUP_S + max(sending_s, move.keys / COPY_KEYS_PER_S)))
            busy_ms.update(dict.fromkeys((receiver, *move.old[:1]), copy_ms))
    return math.ceil(max(busy_ms.values(), default=0) / 1000)
