"""The write-ahead log's part of the manifest: where replay begins, and which segments must exist.

    state   := first number u64 | base offset u64 | durable offset u64 | segment*
    segment := number u64 | salt u64
    link    := base offset u64 | start id u64

Only segments with durable records are listed, so a power failure cannot remove them. If a listed
segment is missing, belongs to another log or is too short, the directory is damaged.

The link is a value of its own, because earlier builds know only the state. They do not update the
link, so it counts only if it has the base offset of the state.
"""

import struct

from attrs import frozen

from storage.errors import CorruptionError
from storage.manifest.edit import VersionEdit
from storage.manifest.log import ManifestState

_VALUE_NAME = "log"
_LINK_NAME = "log link"
_LINK = struct.Struct(">QQ")
_HEAD = struct.Struct(">QQQ")
_SEGMENT = struct.Struct(">QQ")


@frozen
class ListedSegment:
    """A segment that must exist. The salt distinguishes it from a file of another log."""

    number: int
    salt: int


@frozen
class LogState:
    """The state of the write-ahead log in the manifest.

    Attributes:
        first_number: number of the first segment whose records are not in tables.
        base_offset: log offset at which that segment begins.
        durable_offset: log offset up to which everything is durable.
        segments: the segments with durable records, in order.
        previous_id: the start id of the batch that ends at `base_offset`; 0 if it is unknown.
    """

    first_number: int = 1
    base_offset: int = 0
    durable_offset: int = 0
    segments: tuple[ListedSegment, ...] = ()
    previous_id: int = 0

    def encode(self) -> bytes:
        head = _HEAD.pack(self.first_number, self.base_offset, self.durable_offset)
        return head + b"".join([_SEGMENT.pack(part.number, part.salt) for part in self.segments])


def log_edit(log: LogState) -> VersionEdit:
    """Returns the edit that replaces the log state in the manifest."""
    link = _LINK.pack(log.base_offset, log.previous_id)
    return VersionEdit(values={_VALUE_NAME: log.encode(), _LINK_NAME: link})


def log_state(manifest: ManifestState) -> LogState:
    """Returns the log state of a manifest.

    Raises:
        CorruptionError: it is malformed.
    """
    data = manifest.values.get(_VALUE_NAME, b"")
    link = manifest.values.get(_LINK_NAME, bytes(_LINK.size))
    if (
        len(data) < _HEAD.size
        or (len(data) - _HEAD.size) % _SEGMENT.size
        or len(link) != _LINK.size
    ):
        raise CorruptionError("manifest", None, "the state of the log is malformed")
    first_number, base_offset, durable_offset = _HEAD.unpack_from(data)
    segments = [ListedSegment(*part) for part in _SEGMENT.iter_unpack(data[_HEAD.size :])]
    linked_offset, linked_id = _LINK.unpack(link)
    previous_id = linked_id if linked_offset == base_offset else 0
    return LogState(first_number, base_offset, durable_offset, tuple(segments), previous_id)
