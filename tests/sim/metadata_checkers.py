"""Checks Raft's safety properties, one map per epoch, and that commands are applied once."""

from cluster.encoding import decode
from cluster.events import Answered
from cluster.identity import NodeId
from cluster.journal.records import Record
from cluster.metadata.commands import MapCommand, SetSetting
from cluster.metadata.metadata_log import MetadataLog
from cluster.metadata.records import RecordFold, SavedEntries
from cluster.metadata.values import ClusterMap
from cluster.raft import StableLog
from cluster.requests import Answer, Done
from tests.sim.raft_checkers import Checkers, Violation, terms_of_log


class MetadataCheckers:
    def __init__(self) -> None:
        self.raft = Checkers()
        self.maps: dict[int, ClusterMap] = {}
        self.newest_of: dict[NodeId, int] = {}
        self.leaders: set[tuple[NodeId, int]] = set()
        self.applied_results = 0
        self.unknown_results = 0
        self._digests: dict[int, bytes] = {}
        self.commands: dict[int, MapCommand] = {}
        self.answers: dict[int, Answer] = {}
        self._applied: dict[NodeId, int] = {}
        self._states: dict[int, tuple[bytes, tuple[int, ...]]] = {}

    def map_changed(self, node: NodeId, shown: ClusterMap | None) -> None:
        """Each epoch has one map, and the epoch of a node never decreases."""
        assert shown is not None
        shown.check_invariants()
        digest = shown.digest()
        if self._digests.setdefault(shown.epoch, digest) != digest:
            raise Violation(f"{node} shows another map of epoch {shown.epoch}")
        if shown.epoch < self.newest_of.get(node, 0):
            raise Violation(f"{node} went back to epoch {shown.epoch}")
        self.newest_of[node] = shown.epoch
        self.maps.setdefault(shown.epoch, shown)

    def answered(self, answered: Answered) -> None:
        request_id, answer = answered.request_id, answered.answer
        if request_id in self.answers:
            raise Violation(f"proposal {request_id} has two answers")
        self.answers[request_id] = answer
        if not isinstance(answer, Done):
            self.unknown_results += answer.is_unknown
        else:
            self.applied_results += 1
            shown, command = self.maps.get(answer.epoch), self.commands[request_id]
            if shown is not None and isinstance(command, SetSetting):
                value = shown.settings.get(command.name)
                if value != command.value:
                    raise Violation(f"epoch {shown.epoch} holds {value}, not {command}")

    def entries_written(self, record: Record, written: RecordFold) -> None:
        """Log Matching."""
        entries = decode(record.payload, SavedEntries).entries
        term_before = written._log.term_at(entries[0].index - 1)
        if term_before is not None:
            self.raft.see_entries(entries, term_before)

    def check_raft(self, node: NodeId, log: MetadataLog) -> None:
        """Election Safety, Leader Completeness and State Machine Safety."""
        group = log.group
        if group is None:
            return
        status = group.raft.status()
        if log.is_leader and (node, status.term) not in self.leaders:
            self.leaders.add((node, status.term))
            terms = terms_of_log(group.raft, group.stable.first_index)
            self.raft.see_leader(node, status.term, terms)
        last = self._applied.get(node, 0)
        if status.applied == last:
            return
        self._applied[node] = status.applied
        state = (group.map.digest(), group.map.applied_ids) if group.map else (b"", ())
        if self._states.setdefault(status.applied, state) != state:
            raise Violation(f"{node} applied entry {status.applied} to another map")
        stable: StableLog = group.stable
        first = max(last + 1, stable.first_index)
        if first <= status.applied:
            entries = tuple(stable.entries(first, status.applied + 1, 1 << 62))
            self.raft.see_applied(node, first - 1, entries)

    def crashed(self, node: NodeId) -> None:
        self._applied.pop(node, None)

    def check_once(self) -> None:
        """A setting never returns to an earlier value, since all proposed values differ."""
        gone: set[tuple[str, str]] = set()
        current: dict[str, str] = {}
        for epoch in sorted(self.maps):
            for name, value in self.maps[epoch].settings.items():
                before = current.get(name)
                if before is not None and before != value:
                    gone.add((name, before))
                if (name, value) in gone:
                    raise Violation(f"{name} became {value} again in epoch {epoch}")
                current[name] = value
