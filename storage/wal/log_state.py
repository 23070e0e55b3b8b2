"""The write-ahead log's part of the manifest: where replay begins, and which segments must exist.

    state   := first number u64 | base offset u64 | durable offset u64 | segment*
    segment := number u64 | salt u64

Only segments with durable records are listed, so a power failure cannot remove them. If a listed
segment is missing, belongs to another log or is too short, the directory is damaged.
"""

from __future__ import annotations

import struct

from attrs import frozen

from storage.errors import CorruptionError
from storage.manifest.edit import VersionEdit
from storage.manifest.log import ManifestState

_VALUE_NAME = "log"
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
    """

    first_number: int = 1
    base_offset: int = 0
    durable_offset: int = 0
    segments: tuple[ListedSegment, ...] = ()

    def encode(self) -> bytes:
        head = _HEAD.pack(self.first_number, self.base_offset, self.durable_offset)
        return head + b"".join([_SEGMENT.pack(part.number, part.salt) for part in self.segments])


def log_edit(log: LogState) -> VersionEdit:
    """Returns the edit that replaces the log state in the manifest."""
    return VersionEdit(values={_VALUE_NAME: log.encode()})


def log_state(manifest: ManifestState) -> LogState:
    """Returns the log state of a manifest.

    Raises:
        CorruptionError: it is malformed.
    """
    data = manifest.values.get(_VALUE_NAME, b"")
    if len(data) < _HEAD.size or (len(data) - _HEAD.size) % _SEGMENT.size:
        raise CorruptionError("manifest", None, "the state of the log is malformed")
    first_number, base_offset, durable_offset = _HEAD.unpack_from(data)
    segments = [ListedSegment(*part) for part in _SEGMENT.iter_unpack(data[_HEAD.size :])]
    return LogState(first_number, base_offset, durable_offset, tuple(segments))
