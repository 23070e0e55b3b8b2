"""Checks invariants across all nodes after each step."""

from collections import defaultdict
from collections.abc import Mapping
from itertools import pairwise

from cluster.replication.configuration import Quorum, decode_configuration
from storage.group_log import TRIMMED_TERMS_MAX, GroupLog
from tests.sim.replication.disk import Disk, Store
from tests.sim.replication.server import Process, Request

Position = tuple[int, int]
"""(index, term) of an entry."""


class Violation(AssertionError):
    """A promise was broken."""


class Checkers:
    """The observations of one history.

    Args:
        stores: by node, of its process or what the next one will find.
        is_committed_kept: committed entries survive all power losses of this history, not only
            those that were acknowledged after an fsync.
    """

    def __init__(
        self,
        disks: Mapping[str, Disk],
        stores: Mapping[str, Store],
        *,
        is_committed_kept: bool,
    ) -> None:
        self.owners: dict[int, int] = defaultdict(int)
        """The newest group that has answered a command, by slot."""
        self.ignored = ""
        """Nodes whose loss was accepted."""
        self.has_old_copies = False
        """Disks were restored from backups, and have lost entries that they had fsynced."""
        self._disks = disks
        self._stores = stores
        self._is_committed_kept = is_committed_kept
        self.acknowledged: dict[int, Position] = defaultdict(lambda: (0, 0))
        """The newest entry that an answered command has seen, by group."""
        self.leaders: dict[tuple[int, int], str] = {}
        """By group and term."""
        self._applied: dict[tuple[int, int], int] = {}
        self._configurations: set[tuple[int, int, int]] = set()
        self._votes: dict[tuple[int, int, str], str] = {}

    def logs(self, group: int) -> dict[str, GroupLog]:
        """Return the copies of a group, by node."""
        stores = [(name, s) for name, s in self._stores.items() if name not in self.ignored]
        return {name: store.logs[group] for name, store in stores if group in store.logs}

    def see_answer(self, request: Request) -> None:
        """No reply shows an older state than one that was sent before the command was."""
        index, _ = request.end
        if index < request.floor:
            raise Violation(
                f"{request.operation} saw group {request.group} up to entry {index}, but "
                f"{request.floor} was acknowledged before"
            )
        if request.group < request.owner:
            raise Violation(f"groups {request.group} and {request.owner} own slot {request.slot}")
        self.owners[request.slot] = max(request.group, self.owners[request.slot])
        if request.need == -1:
            self._check_fsynced(request)
        known = self.acknowledged[request.group]
        self.acknowledged[request.group] = max(request.end, known)

    def see_process(self, process: Process) -> None:
        """Check a node after its tick."""
        if process.name in self.ignored:
            return
        for number, term, candidate in process.votes:
            key = number, term, process.name
            if self._votes.setdefault(key, candidate) != candidate:
                raise Violation(f"{process.name} votes twice in term {term} of group {number}")
        process.votes = []
        ranges = sorted([span for log in process.store.logs.values() for span in log.slots])
        if any(one[1] >= other[0] for one, other in pairwise(ranges)):
            raise Violation(f"two copies on {process.name} share a slot: {ranges}")
        for group in process.core.groups.values():
            if group.number in process.core.state.installing:
                continue
            group.check_invariants()
            number, log = group.number, group.log
            if group.first:
                leader = self.leaders.setdefault((number, group.term), process.name)
                if leader != process.name:
                    raise Violation(f"{leader} and {process.name} lead {number} in {group.term}")
            if group.is_serving and number not in process.caches:
                index, term = self.acknowledged[number]
                if term <= group.term and not _has(log, index, term):
                    raise Violation(
                        f"{process.name} serves group {number} in term {group.term} without "
                        f"the acknowledged entry {index} of term {term}"
                    )
            if group.first and log.start < group.configuration_index <= log.applied:
                # The leader of an outdated log has a later quorum than the one that committed it.
                quorums = [group.quorum, quorum_of(log)] if group.is_outdated else [group.quorum]
                self._see_configuration(log, group.configuration_index, quorums)
            if self._is_committed_kept and log.last_term:  # a remainder has term 0
                self._see_applied(process.name, number, log.applied, log.term_at(log.applied))
            has_losses = self.ignored or self.has_old_copies or not self._is_committed_kept
            # After so many terms, the leader may no longer be able to compare the logs.
            is_old = group.term - log.term_at(log.applied) > TRIMMED_TERMS_MAX
            if group.is_contradicted and not has_losses and (group.has_proof or not is_old):
                raise Violation(f"{process.name} wants a needless safety copy of group {number}")

    def _see_configuration(self, log: GroupLog, index: int, quorums: list[Quorum]) -> None:
        """A majority has fsynced a configuration when it is committed."""
        entry = log.group, index, log.term_at(index)
        has_lost = any(name in self.ignored for name in quorum_of(log).voters)
        if entry not in self._configurations and not (has_lost or self.has_old_copies):
            self._configurations.add(entry)
            has = {name: disk.has(*entry) for name, disk in self._disks.items()}
            has |= {n: True for n, other in self.logs(log.group).items() if other.start >= index}
            if not any(quorum.reached(has) for quorum in quorums):
                raise Violation(
                    f"configuration {index} of group {log.group} is not fsynced: {has}"
                )

    def _see_applied(self, name: str, group: int, index: int, term: int) -> None:
        if (group, index) not in self._applied:
            self._applied[group, index] = term
            self._check_elections(group, index, term)
        elif self._applied[group, index] != term:
            raise Violation(f"{name} has applied another entry {index} of group {group}")

    def _check_elections(self, group: int, index: int, term: int) -> None:
        """No replica without a committed entry could win an election now.

        This finds in any history what would otherwise need a rare sequence of kills.
        """
        logs = self.logs(group)
        ends = dict.fromkeys(self._disks, (0, 0))
        ends |= {name: (log.last_term, log.last) for name, log in logs.items()}
        for name, disk in self._disks.items():
            if group in disk.journal:
                ends[name] = max(ends[name], disk.journal[group].floor)
        recovering = {name for name, disk in self._disks.items() if disk.is_recovering(group)}
        for name, log in logs.items():
            if _has(log, index, term) or ends[name] > (log.last_term, log.last):
                continue
            votes = {voter for voter, end in ends.items() if end <= ends[name]}
            if all(
                len((votes - recovering).intersection(voters)) >= majority or votes >= set(voters)
                for voters, majority in quorum_of(log).sets
            ):
                raise Violation(
                    f"entry {index} of group {group} was committed in term {term}, but {name} "
                    f"could be elected without it"
                )

    def _check_fsynced(self, request: Request) -> None:
        """A majority has fsynced the last entry that the command has seen."""
        logs = list(self.logs(request.group).values())
        if self.ignored or any(log.start or log.configuration[0] or log.offset for log in logs):
            return  # which nodes must have the entry is not that simple; power losses check it
        replicas = quorum_of(logs[0]).voters
        synced = [name for name in replicas if self._disks[name].has(request.group, *request.end)]
        if 2 * len(synced) <= len(replicas):
            raise Violation(
                f"{request.operation} was acknowledged as fsynced up to {request.end}, but only "
                f"{synced} of {replicas} have fsynced it"
            )


def see_follower(process: Process, processes: Mapping[str, Process]) -> None:
    """With no message in flight, a node follows each leader that sends to it, and does not lag.

    The comparison at the end of a history misses a lag that the next write or fault ends.
    """
    name, commits = process.name, process.core.state.commits
    for peer, (connection, link) in process.connections.items():
        if peer not in processes or connection.queues[name]:
            continue
        same, outgoing = processes[peer].connections.get(name, (None, None))
        if same is not connection or outgoing is None or outgoing.entries:
            continue
        is_silent = not (connection.queues[peer] or link.out_of_sync or link.messages)
        for number, led in processes[peer].core.groups.items():
            group = process.core.groups.get(number)
            if group is None or outgoing not in led.receivers or number in outgoing.committed:
                continue
            if group.follows is link:
                committed = max(group.log.applied, commits.get(group, 0))
                # A leader announces a commit only when it has applied all of it.
                lacks_commit = committed < led.log.applied and not led.is_split_delayed
                if group.log.last < led.log.last or lacks_commit:
                    raise Violation(f"{name} stays behind {peer} in group {number}")
            elif is_silent and group.term == led.term and not group.target.is_frozen:
                raise Violation(f"{peer} does not know that {name} has left group {number}")


def quorum_of(log: GroupLog) -> Quorum:
    return Quorum.of(decode_configuration(log.configuration[1]))


def _has(log: GroupLog, index: int, term: int) -> bool:
    return index < log.start or (index <= log.last and log.term_at(index) == term)
