"""Saves a data directory before its node discards keys that may exist nowhere else.

That happens after directories were restored from older copies, in two ways:

* A node that was restored or down drops partitions that have moved away. Their present voters may
  have been restored from before the move.
* Restored nodes elect a leader that lacks acknowledged writes, and its snapshots replace the
  copies of an intact node. If the logs do not show that, a later comparison finds that these
  copies differ from the majority, and repairs them.

Not every restore is detected, so a node also saves a copy whose log can no longer be compared with
the leader's. After a move, it does so only if another voter has restarted: a restore needs that.

The node cannot keep such keys as a replica: a log from a discarded history could win an election.
So they go to a subdirectory that only the operator reads and removes (docs/cluster.md).
"""

import logging
import os
from glob import glob
from typing import TYPE_CHECKING, Final

import attrs

from cluster.errors import ClusterStopped, SafetyCopyError
from cluster.replication.layout import Layout, digest_restores
from cluster.slots import SlotSet
from storage.errors import StorageError
from storage.filenames import CURRENT

if TYPE_CHECKING:
    from collections.abc import Mapping

    from cluster.metadata.values import ClusterMap
    from cluster.replication.group import Group
    from cluster.replication.link import Link
    from cluster.replication.state import NodeState
    from storage.engine import Engine
    from storage.files import FileSystem
    from storage.group_log import GroupLog

logger = logging.getLogger(__name__)

_PREFIX: Final = "safety-copy-"
_ADVICE: Final = 'Before you remove it, read "Safety copies" in docs/cluster.md'
_MOVED: Final = (
    "Nodes were restored from older copies, and these slots of this directory have moved or"
    " split: %s"
)
_CONTRADICTED: Final = (
    "This node has committed writes that the leaders of these slots lack: %s. Other nodes were"
    " restored from older copies, or have lost data. This node makes a safety copy before it"
    ' discards them. See "Diverged histories" in docs/cluster.md'
)
_UNPROVEN: Final = (
    "This node may have writes that the leaders of these slots lack: %s. It makes a safety copy"
    " before it discards them. You need that copy only if other nodes were restored from older"
    " copies, or have lost data"
)
#: Each attempt blocks the server, and every waiting partition would make its own.
_RETRY_S: Final = 5.0
#: (term, index, version) at which a log ends. Restored nodes can use a term and an index again.
_End = tuple[int, int, int]


def save_moved_partitions(state: NodeState, cluster_map: ClusterMap, engine: Engine) -> None:
    """Must be called before the replication core gets a map. Blocks while it makes a copy.

    Raises:
        ClusterStopped: a copy is needed, but cannot be written.
    """
    slots = _find_moved_slots(state, cluster_map, engine)
    if not slots:
        return
    logger.warning(_MOVED, slots)
    try:
        _save(engine, engine.appended_offset)
    except SafetyCopyError as failure:
        raise ClusterStopped(
            "nodes were restored from older copies, so this directory may have the last copy of"
            f" some keys, and {failure}. Then start again"
        ) from None


@attrs.frozen
class _SafetyCopy:
    """A safety copy, with the logs and links that its node had when it was made."""

    files: FileSystem
    ends: Mapping[int, _End]
    logs: frozenset[GroupLog]
    links: frozenset[Link]


class ContradictedCopies:
    """Saves the copies that have, or may have, committed writes which their leaders lack."""

    def __init__(self, state: NodeState, engine: Engine) -> None:
        self._state = state
        self._engine = engine
        self._reported: dict[int, _End] = {}
        self._newest: _SafetyCopy | None = None
        self._failure: tuple[str, str] | None = None
        self._retry_at = float("-inf")
        #: The N of `safety-copy-N` while that copy fails. The operator may put a link there.
        self._directory_number: int | None = None

    @property
    def failure(self) -> SafetyCopyError | None:
        """The error of the last attempt, if it has failed."""
        return SafetyCopyError(*self._failure) if self._failure else None

    def save(self) -> None:
        """Must be called before a snapshot is installed. Blocks while it makes a copy.

        A safety copy has all partitions, so it also covers those that are contradicted later.

        Raises:
            SafetyCopyError: no snapshot may be installed.
        """
        state = self._state
        held = {n: log for n, log in state.store.logs.items() if n in state.held_drops}
        contradicted = [*held, *[n for n, group in state.copies.items() if group.is_contradicted]]
        different = [group for group in state.copies.values() if group.is_different]
        if not (contradicted or different):
            return
        logs = held | {number: group.log for number, group in state.copies.items()}
        ends = {number: (log.last_term, log.last, log.version) for number, log in logs.items()}
        if new := [n for n in contradicted if self._reported.get(n) != ends[n]]:
            self._reported |= {number: ends[number] for number in new}
            self._report([logs[number] for number in new])
        newest = self._newest
        if (
            newest is None
            or any(newest.ends.get(n) != ends[n] for n in contradicted)
            or self._has_unsaved_differences(newest, different)
            or not _is_in_place(newest.files)
        ):
            files = self._save_unless_failing()
            self._newest = _SafetyCopy(
                files, ends, frozenset(logs.values()), frozenset(state.links.values())
            )
        for group in different:
            state.set_different(group, False)

    def release_drops(self) -> None:
        """Makes the safety copy that `held_drops` waits for, then clears that set. Blocks."""
        state = self._state
        if not state.held_drops or state.now < self._retry_at:
            return
        try:
            self.save()
        except SafetyCopyError as failure:
            logger.error("Writes that the leaders may lack cannot be dropped yet: %s", failure)
        else:
            state.held_drops.clear()
            state.review()

    def _report(self, logs: list[GroupLog]) -> None:
        proven = {number for number, group in self._state.groups.items() if group.has_proof}
        if slots := SlotSet.union(SlotSet(log.slots) for log in logs if log.group in proven):
            logger.error(_CONTRADICTED, slots)
        if slots := SlotSet.union(SlotSet(log.slots) for log in logs if log.group not in proven):
            logger.warning(_UNPROVEN, slots)

    def _has_unsaved_differences(self, newest: _SafetyCopy, different: list[Group]) -> bool:
        """Returns whether the newest safety copy may lack the writes of a copy that differs.

        Scheduled comparisons find the partitions of one restore over a whole week, and each safety
        copy can grow to the size of the store, so one is reused. It has all writes that a peer has
        lost unless that peer has connected since: a restore needs a restart.
        """
        return bool(different) and not (
            newest.logs.issuperset(group.log for group in different)
            and newest.links.issuperset(self._state.links.values())
        )

    def _save_unless_failing(self) -> FileSystem:
        if self._failure and self._state.now < self._retry_at:
            raise SafetyCopyError(*self._failure)
        if self._directory_number is None:
            self._directory_number = self._engine.appended_offset
        try:
            files = _save(self._engine, self._directory_number)
        except SafetyCopyError as failure:
            self._failure = failure.directory, failure.reason
            self._retry_at = self._state.now + _RETRY_S
            raise
        self._directory_number = self._failure = None
        return files


def log_safety_copies(directory: str) -> None:
    for name in sorted(glob(f"{_PREFIX}*", root_dir=directory)):
        logger.warning("%s takes up disk space. %s", os.path.join(directory, name), _ADVICE)


def _is_in_place(copy: FileSystem) -> bool:
    try:
        return copy.exists(CURRENT)
    except OSError:
        return False


def _save(engine: Engine, number: int) -> FileSystem:
    """Returns the directory of the new safety copy. Raises SafetyCopyError."""
    files = engine.store.files
    stem = os.path.join(files.directory, _PREFIX)
    try:
        # A complete copy may be from another restore, or from another node through a link.
        while (target := files.subdirectory(f"{_PREFIX}{number}")).exists(CURRENT):
            number += 1
        engine.copy_to(target)
    except (OSError, StorageError) as failure:
        raise SafetyCopyError(f"{stem}{number}", str(failure)) from None
    logger.warning("Saved all keys of this node in %s%d. %s", stem, number, _ADVICE)
    return target


def _find_moved_slots(state: NodeState, cluster_map: ClusterMap, engine: Engine) -> SlotSet:
    """Returns no slots unless this is the first map that shows this node a restore."""
    before, restores = state.layout, digest_restores(cluster_map)
    if restores in (0, before and before.restores) or state.name not in cluster_map.members:
        return SlotSet()
    layout = Layout(cluster_map, state.name)
    if any((r.cluster, r.restores) == (layout.cluster, restores) for r in state.records.values()):
        return SlotSet()
    slots = _find_unlisted_slots(state, layout, engine)
    if before is not None and layout.has_restored_others(before):
        # An intact node takes part in the moves of its earlier map, but has missed later ones.
        given_up = _own_slots(before) - _own_slots(layout)
        slots -= _find_unlisted_slots(state, before, engine) - given_up
    return slots


def _own_slots(layout: Layout) -> SlotSet:
    return SlotSet.union(partition.slots for partition in layout.own)


def _find_unlisted_slots(state: NodeState, layout: Layout, engine: Engine) -> SlotSet:
    moved = []
    for number, log in state.store.logs.items():
        target, slots = layout.target(number), SlotSet(log.slots)
        is_listed = state.name in target.reported + target.remote
        is_kept = is_listed and layout.partitions[number].slots == slots
        if not is_kept and engine.groups.may_have_keys(log):
            moved.append(slots)
    return SlotSet.union(moved)
