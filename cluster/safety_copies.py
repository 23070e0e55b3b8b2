"""Saves a restored data directory before its node drops the partitions that have moved away.

Their present voters may have been restored too, from before the move. This node then has the last
copy. It cannot keep that as a replica: a log from a discarded history could win an election. So
the keys go to a subdirectory that only the operator reads and removes (docs/cluster.md).
"""

from __future__ import annotations

import logging
import os
from glob import glob
from typing import TYPE_CHECKING, Final

from cluster.errors import ClusterStopped
from cluster.identity import NodeId
from cluster.replication.layout import Layout
from cluster.slots import SlotSet
from storage.errors import StorageError
from storage.filenames import CURRENT

if TYPE_CHECKING:
    from cluster.metadata.values import ClusterMap
    from cluster.replication.state import NodeState
    from storage.engine import Engine

logger = logging.getLogger(__name__)

_PREFIX: Final = "safety-copy-"
_ADVICE: Final = 'Before you remove it, read "Safety copies" in docs/cluster.md'


def save_moved_partitions(state: NodeState, cluster_map: ClusterMap, engine: Engine) -> None:
    """Must be called before the replication core gets a map. Blocks while it makes a copy.

    Raises:
        ClusterStopped: a copy is needed, but cannot be written.
    """
    slots = _find_moved_slots(state, cluster_map)
    if not slots:
        return
    files, number = engine.store.files, engine.appended_offset
    stem = os.path.join(files.directory, _PREFIX)
    logger.warning("These slots of the restored directory have moved or split since: %s", slots)
    try:
        # A complete copy may be from another restore, or from another node through a link.
        while (target := files.subdirectory(f"{_PREFIX}{number}")).exists(CURRENT):
            number += 1
        engine.copy_to(target)
    except (OSError, StorageError) as failure:
        raise ClusterStopped(
            f"this restored directory may have the last copy of some keys, and {stem}{number}"
            f" cannot be written: {failure}. Make room, or replace that directory by a symbolic"
            " link to an empty one on another disk. Then start again"
        ) from None
    logger.warning("Saved all keys of this node in %s%d. %s", stem, number, _ADVICE)


def log_safety_copies(directory: str) -> None:
    for name in sorted(glob(f"{_PREFIX}*", root_dir=directory)):
        logger.warning("%s takes up disk space. %s", os.path.join(directory, name), _ADVICE)


def _find_moved_slots(state: NodeState, cluster_map: ClusterMap) -> SlotSet:
    """Returns no slots unless this is the first map that shows the restore of this node."""
    member = cluster_map.members.get(NodeId(state.name))
    if member is None or member.set_backs <= (state.layout.set_backs if state.layout else 0):
        return SlotSet()
    layout = Layout(cluster_map, state.name)
    records = [record for record in state.records.values() if record.cluster == layout.cluster]
    if any(record.set_backs >= member.set_backs for record in records):
        return SlotSet()
    moved = []
    for number, log in state.store.logs.items():
        target, slots = layout.target(number), SlotSet(log.slots)
        is_listed = state.name in target.reported + target.remote
        if log.may_have_keys and not (is_listed and layout.partitions[number].slots == slots):
            moved.append(slots)
    return SlotSet.union(moved)
