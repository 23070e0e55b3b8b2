"""Names of the files in a data directory.

    segment_0000000001.wal    a segment of the write-ahead log
    table_0000000007.sst      an immutable sorted table
    MANIFEST_0000000003       the log of version edits
    CURRENT                   the name of the current manifest, one line
    LOCK                      locked (flock) by the process that has the directory open
    NAME.tmp                  an incomplete file with one of these names; removed at recovery

Segments, tables and manifests are numbered separately. Segment numbers have no gaps. Numbers have
at least ten digits, so names of equal length sort like numbers.
"""

import enum
import re

CURRENT = "CURRENT"
LOCK = "LOCK"
#: Marks the directory of a backup, which is not a data directory.
BACKUP_MANIFEST = "backup.manifest"
#: Takes its place in a backup that lacks damaged keys.
INCOMPLETE_BACKUP_MANIFEST = "incomplete.manifest"
#: Ends the names of the files with the keys of a backup. They are written before its manifest.
BACKUP_PART_SUFFIX = ".part"
#: An empty file that marks a data directory until `meridian-ctl wal restore` has built it.
UNFINISHED = "UNFINISHED"


class FileKind(enum.Enum):
    SEGMENT = "segment"
    TABLE = "table"
    MANIFEST = "manifest"
    CURRENT = "current"
    LOCK = "lock"
    TEMPORARY = "temporary"


_NUMBERED = re.compile(r"(segment|table|MANIFEST)_(\d{10,})(\.wal|\.sst|)")
_KINDS = {
    ("segment", ".wal"): FileKind.SEGMENT,
    ("table", ".sst"): FileKind.TABLE,
    ("MANIFEST", ""): FileKind.MANIFEST,
}


def segment_name(number: int) -> str:
    return f"segment_{number:010d}.wal"


def table_name(number: int) -> str:
    return f"table_{number:010d}.sst"


def manifest_name(number: int) -> str:
    return f"MANIFEST_{number:010d}"


def temporary_name(name: str) -> str:
    """Returns the name under which a file is written before it is renamed to `name`."""
    return f"{name}.tmp"


def parse_name(name: str) -> tuple[FileKind, int] | None:
    """Returns (kind, number), with number 0 for kinds without one; None for unknown files."""
    if name == CURRENT:
        return FileKind.CURRENT, 0
    if name == LOCK:
        return FileKind.LOCK, 0
    if name.endswith(".tmp"):
        return (FileKind.TEMPORARY, 0) if parse_name(name.removesuffix(".tmp")) else None
    match = _NUMBERED.fullmatch(name)
    if match is None:
        return None
    kind = _KINDS.get((match[1], match[3]))
    return None if kind is None else (kind, int(match[2]))
