"""Invariants of a simulated cluster. A checker raises `Violation` at the first bad event."""

from collections.abc import Iterable, Mapping, Sequence

from attrs import frozen

from cluster.encoding import decode
from cluster.identity import ClusterId, NodeId
from cluster.journal.records import Record
from cluster.metadata.records import SavedEntries, SavedSnapshot
from cluster.metadata.values import ClusterMap
from cluster.raft import Entry, Snapshot


class Violation(AssertionError):
    pass


@frozen
class Seen:
    """The state of a running node at the end of a history."""

    node: NodeId
    map: ClusterMap | None
    members: Mapping[NodeId, str]
    is_removed: bool


class OneMapPerEpoch:
    def __init__(self) -> None:
        self._digests: dict[tuple[ClusterId, int], bytes] = {}

    def map_changed(self, node: NodeId, cluster_map: ClusterMap) -> None:
        key = (cluster_map.cluster, cluster_map.epoch)
        digest = cluster_map.digest()
        if key not in self._digests:
            cluster_map.check_invariants()
        if self._digests.setdefault(key, digest) != digest:
            raise Violation(f"{node} holds another map of epoch {cluster_map.epoch}")

    @property
    def epochs(self) -> int:
        return len(self._digests)


class MapsNeverGoBack:
    def __init__(self) -> None:
        self._held: dict[NodeId, tuple[ClusterId, int]] = {}

    def map_changed(self, node: NodeId, cluster_map: ClusterMap | None) -> None:
        if cluster_map is None:
            self._held.pop(node, None)
            return
        held = self._held.get(node)
        now = (cluster_map.cluster, cluster_map.epoch)
        if held is not None and held[0] == now[0] and now[1] < held[1]:
            raise Violation(f"{node} went back from epoch {held[1]} to {now[1]}")
        self._held[node] = now


class OneLeaderPerTerm:
    """Raft's Election Safety."""

    def __init__(self) -> None:
        self._leaders: dict[tuple[ClusterId, int], NodeId] = {}

    def leads(self, node: NodeId, cluster: ClusterId, term: int) -> None:
        leader = self._leaders.setdefault((cluster, term), node)
        if leader != node:
            raise Violation(f"{leader} and {node} both lead in term {term}")

    @property
    def terms(self) -> int:
        return len(self._leaders)


class LogsMatch:
    """Raft's Log Matching."""

    def __init__(self) -> None:
        self._entries: dict[tuple[ClusterId, int, int], tuple[bytes, int | None]] = {}
        self._terms: dict[tuple[NodeId, ClusterId], dict[int, int]] = {}

    def saved(self, node: NodeId, cluster: ClusterId, entries: Sequence[Entry]) -> None:
        """Records entries, which replace the node's log from their first index on."""
        terms = self._terms.setdefault((node, cluster), {})
        for index in [index for index in terms if index >= entries[0].index]:
            del terms[index]
        for entry in entries:
            before = terms.get(entry.index - 1)
            key = (cluster, entry.index, entry.term)
            data, first_before = self._entries.setdefault(key, (entry.data, before))
            if data != entry.data:
                raise Violation(f"{node} has another entry {entry.index} of term {entry.term}")
            if before is not None and first_before is None:
                self._entries[key] = (data, before)
            elif before is not None and before != first_before:
                raise Violation(f"{node} has another entry before {entry.index}")
            terms[entry.index] = entry.term

    def saved_snapshot(self, node: NodeId, cluster: ClusterId, snapshot: Snapshot) -> None:
        """Records a snapshot, which replaces a log that lacks its last entry (Raft paper §7)."""
        if self._terms.get((node, cluster), {}).get(snapshot.index) != snapshot.term:
            self._terms[node, cluster] = {snapshot.index: snapshot.term}

    @property
    def entries(self) -> int:
        return len(self._entries)


def read_snapshot(record: Record) -> tuple[ClusterId, Snapshot]:
    saved = decode(record.payload, SavedSnapshot)
    return saved.cluster, saved.snapshot


def read_entries(record: Record) -> tuple[ClusterId, tuple[Entry, ...]]:
    saved = decode(record.payload, SavedEntries)
    return saved.cluster, saved.entries


class Convergence:
    """After the faults, all nodes have the same map and consider each other alive."""

    def at_end(self, seen: Iterable[Seen]) -> None:
        members = [one for one in seen if not one.is_removed]
        unformed = [one.node for one in members if one.map is None]
        if unformed:
            raise Violation(f"without a map: {unformed}")
        maps = {(one.map.cluster, one.map.epoch) for one in members if one.map is not None}
        if len(maps) > 1:
            shown = {
                one.node[:4]: (one.map.cluster[:4], one.map.epoch) for one in members if one.map
            }
            raise Violation(f"different maps: {shown}")
        for one in members:
            for other in members:
                status = one.members.get(other.node)
                if status != "alive":
                    raise Violation(f"{one.node} considers {other.node} {status}")
