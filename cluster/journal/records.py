"""The records of the journal; see docs/formats/cluster-journal.md.

Each kind belongs to one core, which encodes it, restores its state from it, and provides the
current records when the journal is compacted.
"""

import enum

from attrs import frozen


class RecordKind(enum.IntEnum):
    """The numbers are on disk."""

    CLAIMS = 1
    BOOTSTRAP_PREPARED = 2
    BOOTSTRAP_COMMITTED = 3
    BOOTSTRAP_ABORTED = 4
    CLUSTER_JOINED = 5
    MAP = 6
    RAFT_HARD_STATE = 7
    RAFT_ENTRIES = 8
    RAFT_SNAPSHOT = 9
    RAFT_DROPPED = 10
    DETACHED = 12
    STARTED = 15
    GROUPS = 16


@frozen
class Record:
    kind: RecordKind
    payload: bytes
