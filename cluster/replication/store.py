"""The interface of the storage engine for the replication core."""

from collections.abc import Mapping, Sequence
from typing import Protocol

from storage.group_log import GroupLog
from storage.group_state import GroupState


class GroupStore(Protocol):
    """The write-ahead log with the entries of all groups, and the engine that applies them.

    The server uses `Engine.groups` once the engine is open.
    """

    @property
    def logs(self) -> Mapping[int, GroupLog]:
        """The logs of all groups on this node, by number: found on disk or created since."""

    def create(self, states: Mapping[int, GroupState], replaced: Sequence[GroupLog] = ()) -> None:
        """Adds groups without entries, by number, with one record in the log.

        The same record drops the `replaced` groups, so their data always belongs to a group.

        Raises:
            StorageError: nothing was written, and the groups were not created.
        """

    def shed(self, log: GroupLog, states: Mapping[int, GroupState]) -> None:
        """Applies the log's next entry, a split, and adds groups for slots that it gives up.

        No crash keeps the split without these groups.

        Raises:
            StorageError: the split was not applied, and the groups were not created.
        """

    def drop(self, log: GroupLog) -> None:
        """Removes a group.

        Raises:
            StorageError: nothing was written, and the group is still there.
        """

    @property
    def appended_offset(self) -> int:
        """End of the write-ahead log."""

    @property
    def synced_offset(self) -> int:
        """Up to where the write-ahead log is known to be fsynced."""

    @property
    def reshaped_offset(self) -> int:
        """Up to where the log must be fsynced to keep all creations, splits and drops."""

    def request_sync(self) -> None:
        """Starts an fsync of all that is appended, in the background, unless one is planned.

        `Engine.on_synced` is called when it is done.
        """

    def append(self, logs: Sequence[GroupLog], entries: Sequence[bytes]) -> None:
        """Writes the entries as one WAL record, then adds `entries[i]` to `logs[i]`.

        Afterwards, the entries survive the end of the process.

        Raises:
            StorageError: nothing was written, and the logs have not changed.
        """

    def apply(self, log: GroupLog, index: int) -> None:
        """Applies the log's waiting entries up to `index` to the memtable.

        A split among them adds its new groups to `logs`.
        """

    def read_tail(self, positions: Mapping[GroupLog, int], bytes_max: int) -> list[bytes]:
        """Returns entries of several groups, in the order of each group's log.

        Replaced and repeated entries are left out. The result is empty while the store still
        loads the entries from disk.

        Args:
            positions: the first index wanted of each group; it is after `log.start`.
            bytes_max: limit of the result; a single larger entry is returned alone.
        """
