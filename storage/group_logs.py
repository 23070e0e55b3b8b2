"""The logs of all groups of a node, and their records in the write-ahead log.

Entries are appended when they are created or received, and applied when they are committed. So an
entry can be in one segment, but in the memtable of a later one. The *position* of a group is its
commit index; all entries up to it are applied. Three rules ensure that each entry is in a table or
in a segment that is replayed at a start:

* A segment begins with the positions of all groups, and the entries not applied yet.
* A flush also writes to the manifest the `GroupState` of each group at the time when the memtable
  was sealed.
* The new table replaces the flushed segment only when the next segment's first record is fsynced.

Recovery reads the states from the manifest, and then replays the segments. Entries up to the
positions in a segment's first record belong to the previous segment's memtable.

The log also records when a group is created, dropped or split. Positions are replayed by
ascending group number, so a split is applied before any entry of the groups that it creates.
"""

from itertools import islice
from typing import TYPE_CHECKING, Final

from storage.entry_format import (
    FORMAT,
    HEADER,
    HEADER_BYTES,
    EntryKind,
    decode_committed,
    decode_effects,
    decode_payload,
    encode_committed,
    encode_payload,
)
from storage.errors import CorruptionError
from storage.group_log import GroupLog
from storage.group_state import (
    GroupState,
    LiveKeyspaces,
    Slots,
    decode_state,
    encode_state,
    other_slots,
)

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from storage.memtable import Memtable

_VALUE_NAME: Final = "group/"  # prefix of the manifest values for groups
_DROPPED: Final = b""  # the value of a dropped group
_EFFECTS: Final = int(EntryKind.EFFECTS)


def value_name(group: int) -> str:
    """Returns the name under which the manifest stores a group's state."""
    return f"{_VALUE_NAME}{group}"


def encode_values(logs: Iterable[GroupLog], dropped: Iterable[int]) -> dict[str, bytes]:
    """Returns the named values of the manifest that store these groups and drop the others."""
    values = {value_name(log.group): encode_state(log.state()) for log in logs}
    return values | {value_name(number): _DROPPED for number in dropped}


def has_entries(payload: bytes) -> bool:
    """Returns whether a record of the write-ahead log contains log entries, not a batch."""
    return payload[0] == FORMAT


class GroupLogs:
    """All groups of a node.

    Attributes:
        logs: by group number.
        unwritten: groups whose position is not in the write-ahead log yet. It is a dict, because
            the order of a set is not deterministic.
        replaced: logs that are being replaced by snapshots. Their positions must not be written
            again.
        is_used: this node has or had a group, so segments may contain log entries.
        has_dropped: tables may have records of slots that no group here has any more.
        reshaped_offset: offset in the write-ahead log just after the latest creation, split or
            removal of a group.
    """

    def __init__(self, values: Mapping[str, bytes] | None = None) -> None:
        """Loads the state of each group from the named values of the manifest.

        Raises:
            CorruptionError: the state of a group is malformed.
        """
        self.logs: dict[int, GroupLog] = {}
        self.unwritten: dict[GroupLog, None] = {}
        self.replaced: list[GroupLog] = []
        self.is_used = self.has_dropped = False
        self.reshaped_offset = 0
        self._changed: dict[int, None] = {}
        #: Replayed positions that are beyond the end of their log, by group.
        self._missing: dict[int, int] = {}
        for name, value in (values or {}).items():
            if name.startswith(_VALUE_NAME):
                self.is_used = self.has_dropped = True
                number = int(name.removeprefix(_VALUE_NAME))
                if value != _DROPPED:
                    self.logs[number] = GroupLog(number, decode_state(value))

    def add(self, log: GroupLog, offset: int) -> None:
        """Adds a group whose creation was logged before `offset`."""
        self.logs[log.group] = log
        self._changed[log.group] = None
        self.is_used, self.reshaped_offset = True, offset

    def add_children(self, log: GroupLog, offset: int) -> list[GroupLog]:
        """Adds the groups that were split off a group, and returns them."""
        children = [child for child in log.children if child.group not in self.logs]
        log.children = []
        for child in children:
            self.add(child, offset)
        return children

    def remove(self, log: GroupLog, offset: int) -> None:
        """Removes a group whose removal was logged before `offset`."""
        del self.logs[log.group]
        self.unwritten.pop(log, None)
        self._changed[log.group] = None
        self.has_dropped, self.reshaped_offset = True, offset

    def note_applied(self, log: GroupLog) -> None:
        """Marks the position and the state of a group as changed."""
        self.unwritten[log] = self._changed[log.group] = None

    def encode_unwritten(self) -> bytes:
        """Returns the entry with the positions that have changed."""
        return encode_committed({log.group: log.applied for log in self.unwritten})

    def opening(self, payloads: Iterable[bytes] = ()) -> bytes:
        """Returns the first record of a new segment; empty without groups.

        Args:
            payloads: after a failed sync, the records that will be written again to the new
                segment. The returned record describes the state before these records.
        """
        if not self.is_used:
            return b""
        begins: dict[int, int] = {}
        committed: dict[int, int] = {}
        positions: dict[int, int] = {}
        for payload in filter(has_entries, payloads):
            for entry in decode_payload(payload):
                _, kind, number, _, index, _ = HEADER.unpack_from(entry)
                if kind < EntryKind.COMMITTED:
                    begins[number] = min(index, begins.get(number, index))
                elif kind == EntryKind.COMMITTED:
                    committed |= decode_committed(entry)
                elif kind == EntryKind.DROPPED and number not in positions:
                    # The group exists before these records. If they lack its position, an earlier
                    # record has it, and 0 changes nothing.
                    applied = committed.get(number, 0)
                    positions[number] = min(applied, begins.get(number, applied + 1) - 1)
        waiting: list[bytes] = []
        for number, log in self.logs.items():
            if number in positions:
                continue  # the records drop the group and create it again
            end = begins.get(number, log.last + 1) - 1
            if log not in self.replaced:
                positions[number] = min(log.applied, end)
            if end > log.applied:
                waiting += islice(log.waiting, end - log.applied)
        return encode_payload([encode_committed(positions), *waiting])

    @property
    def waiting_bytes(self) -> int:
        """The size of the entries that `opening` repeats."""
        return sum([log.waiting_bytes for log in self.logs.values()])

    @property
    def has_changes(self) -> bool:
        """Whether `take_states` would return something."""
        return bool(self._changed)

    def take_states(self) -> dict[str, bytes]:
        """Returns the group states that changed since the last call, encoded for the manifest."""
        states = {}
        for number in self._changed:
            log = self.logs.get(number)
            states[value_name(number)] = _DROPPED if log is None else encode_state(log.state())
        self._changed.clear()
        return states

    def install(self, log: GroupLog) -> None:
        """Adds or replaces a group whose state was stored in the manifest."""
        if self.logs.get(log.group, log).slots != log.slots:  # the old copy has missed a split
            self.has_dropped, self.reshaped_offset = True, log.offset
        self.logs[log.group] = log
        self._changed.pop(log.group, None)
        self.is_used = True

    def unowned_slots(self) -> Slots:
        """Returns the slots whose records no group has."""
        return other_slots([log.slots for log in self.logs.values()])

    def keyspaces(self, values: Mapping[str, bytes]) -> LiveKeyspaces:
        """Returns the keyspace ids whose records are needed, now or after a power loss.

        Args:
            values: the named values of the manifest. A power loss may take a group back to its
                state in the manifest, so the keyspace id of that state is needed, too.
        """
        states: list[GroupLog | GroupState] = list(self.logs.values())
        for name, value in values.items():
            if name.startswith(_VALUE_NAME) and value != _DROPPED:
                states.append(decode_state(value))
        found: dict[int, list[Slots]] = {}
        for state in states:
            found.setdefault(state.counts.keyspace, []).append(state.slots)
        return {keyspace: other_slots([other_slots(parts)]) for keyspace, parts in found.items()}

    def return_states(self, states: Iterable[str]) -> None:
        """Undoes `take_states` for values that will not be stored in the manifest."""
        for name in states:
            self._changed[int(name.removeprefix(_VALUE_NAME))] = None

    def replay(self, payload: bytes, offset: int, memtable: Memtable) -> None:
        """Replays a record at a start; adds committed entries to the memtable.

        Args:
            offset: end of the record in the write-ahead log.

        Raises:
            CorruptionError, FormatVersionError: the record is malformed or does not fit.
        """
        self.is_used = True
        for entry in decode_payload(payload):
            _, kind, number, _, index, version = HEADER.unpack_from(entry)
            log = self.logs.get(number)
            if kind == EntryKind.COMMITTED:
                for group, committed in sorted(decode_committed(entry).items()):
                    self._replay_position(group, committed, offset, memtable)
            elif kind == EntryKind.CREATED:
                if log is None:
                    self.add(GroupLog(number, decode_state(entry[HEADER_BYTES:])), offset)
            elif log is None or offset <= log.offset:
                continue
            elif kind == EntryKind.DROPPED:
                self.remove(log, offset)
                self._missing.pop(number, None)
            elif index <= log.applied:
                # After a failed sync, the manifest may be ahead of the rewritten records. This
                # entry still replaces those with higher indexes.
                log.drop_after(log.applied)
                log.version = max(log.version, version)
            # After a failed sync, the log may contain obsolete entries that do not follow their
            # predecessors. Later records replace them.
            elif index <= log.last + 1:
                log.add(entry)

    def check_replayed(self, segment_name: str) -> None:
        """Raises `CorruptionError` if a replayed segment has committed an entry that is missing.

        Groups that the segment drops later are exempt. After a failed sync, the manifest may
        already have a new group with the same number, to which the old positions do not apply.
        """
        for number, index in self._missing.items():
            detail = f"entry {index} of group {number} is missing"
            raise CorruptionError(segment_name, None, detail)

    def _replay_position(self, number: int, index: int, offset: int, memtable: Memtable) -> None:
        log = self.logs.get(number)
        # After a failed sync, a segment's first record may name groups that later records create.
        if log is None or offset <= log.offset:
            return
        if index > log.last:
            self._missing.setdefault(number, index)
        elif index > log.applied:
            for entry in log.take(index):
                if entry[4] == _EFFECTS:
                    memtable.apply_logged(decode_effects(entry), len(entry))
            self._changed[number] = None
            self.add_children(log, offset)
