"""Log entries, snapshots and hard state.

They are immutable, because the log, messages and the journal share them.
"""

import enum

from cluster.encoding import Number, Value
from cluster.identity import NodeId
from cluster.raft.configuration import Configuration

#: The overhead of an entry, added to its data for all limits in bytes.
ENTRY_OVERHEAD_BYTES = 32


class EntryKind(enum.IntEnum):
    """The values are on disk and on the wire."""

    COMMAND = 0
    """Data for the state machine."""
    EMPTY = 1
    """The first entry of a leader. It commits the entries of earlier terms (Raft paper §5.4.2)."""
    CONFIGURATION = 2
    """A new configuration. It takes effect when it is appended (Raft paper §6)."""


class Entry(Value, frozen=True):
    """A log entry. Index and term identify its content (Log Matching)."""

    index: Number
    term: Number
    data: bytes = b""
    kind: EntryKind = EntryKind.COMMAND
    configuration: Configuration | None = None

    def __post_init__(self) -> None:
        if (self.configuration is None) == (self.kind is EntryKind.CONFIGURATION):
            raise ValueError(
                f"entry {self.index}: kind {self.kind:d} does not match its configuration"
            )

    @property
    def size_bytes(self) -> int:
        """The size that counts against limits."""
        return len(self.data) + ENTRY_OVERHEAD_BYTES


class HardState(Value, frozen=True):
    """The persistent state besides the log (Raft paper, figure 2).

    `commit` only saves work after a restart. It may be outdated, but never exceeds the saved log.
    """

    term: Number = 0
    vote: NodeId | None = None
    commit: Number = 0


class Snapshot(Value, frozen=True):
    """The position and configuration of a snapshot. The caller stores and sends its data."""

    index: Number = 0
    term: Number = 0
    configuration: Configuration = Configuration()
