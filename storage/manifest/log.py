"""The manifest log: edits are appended durably, replayed at startup and compacted by a rewrite.

    file    := header mark record*
    header  := magic 8 | format u32 | number u64 | crc32c u32
    mark    := durable length of the file, see wal/durable_mark.py
    record  := length u32 | crc32c u32 | edit
    CURRENT := name of the manifest in use | space | crc32c of the name, 8 hex digits | newline

The first record of every file is a snapshot: an edit that creates the whole state. With very long
keys, the snapshot takes several records. An edit is valid once it is appended and synced. Then the
durable mark is written and synced as well, because the next edit may follow hours later. CURRENT
is replaced atomically: a new file is written, synced and renamed, then the directory is synced.

After a failed append it is unknown whether the edit is on disk. The log is then *in doubt*. The
next append starts a new file with a snapshot. Until that has succeeded, no file may be removed
that the doubtful edit added or removed. `NoRoomForEdit` is the exception: it proves that this
attempt has not made the edit durable.

If a process dies between writing an edit (or renaming CURRENT) and the sync, the next process
reads the edit from the page cache and treats it as valid. `settle` makes it durable before any
file is removed because of it.

An invalid record beyond the durable length is a torn write and is ignored. Within that length it
is damage. These bytes are on disk; see docs/formats/manifest.md.
"""

import contextlib
import errno
import struct
from collections.abc import Iterator, Mapping

from attrs import Factory, evolve, frozen

from storage.codec import checksum
from storage.errors import ClosedError, CorruptionError, FormatVersionError
from storage.filenames import CURRENT, FileKind, manifest_name, parse_name, temporary_name
from storage.files import File, FileSystem, confirm_read
from storage.manifest.edit import (
    AddedTable,
    CompactionPointer,
    VersionEdit,
    decode_edit,
    encode_edit,
)
from storage.manifest.version import Version, VersionBuilder
from storage.wal.durable_mark import MARK_BYTES, decode_mark, encode_mark

FORMAT = 2
MAGIC = b"MERIDMAN"
ROTATE_BYTES = 4 << 20

_HEADER = struct.Struct(">8sIQI")
MARK_AT = _HEADER.size  # 24
HEADER_BYTES = MARK_AT + MARK_BYTES  # 48
_RECORD = struct.Struct(">II")
RECORD_BYTES = _RECORD.size  # 8
#: An edit with more bytes of keys is written as a snapshot, in several records.
_KEY_BYTES_MAX = 256 << 20


class NoRoomForEdit(OSError):
    """The disk was full before the edit was complete, so no recovery can find this attempt."""


@frozen
class ManifestState:
    """The contents of the store. Immutable.

    Attributes:
        version: the layout of tables.
        next_file_number: all file numbers in use are below this one.
        values: named values of the engine.
        pointers: compaction pointer of each level.
    """

    version: Version = Factory(Version)
    next_file_number: int = 1
    values: Mapping[str, bytes] = Factory(dict)
    pointers: Mapping[int, bytes] = Factory(dict)

    def apply(self, edit: VersionEdit) -> ManifestState:
        """Returns the state after an edit.

        Raises:
            CorruptionError: the edit does not fit the layout.
        """
        version = self.version.apply(edit) if edit.added or edit.removed else self.version
        return self._after(edit, version)

    def _after(self, edit: VersionEdit, version: Version) -> ManifestState:
        highest = max((added.table.number for added in edit.added), default=0)
        return ManifestState(
            version=version,
            next_file_number=max(self.next_file_number, edit.next_file_number or 0, highest + 1),
            values={**self.values, **edit.values},
            pointers={**self.pointers, **{part.level: part.key for part in edit.pointers}},
        )

    def snapshot(self) -> VersionEdit:
        """Returns a single edit that creates this state."""
        added = []
        for depth, level in enumerate(self.version.levels):
            # Level 0 is stored newest first, but tables must be added oldest first.
            tables = reversed(level) if depth == 0 else iter(level)
            added += [AddedTable(depth, table) for table in tables]
        return VersionEdit(
            added=tuple(added),
            next_file_number=self.next_file_number,
            values=dict(self.values),
            pointers=tuple(CompactionPointer(level, key) for level, key in self.pointers.items()),
        )


class ManifestLog:
    """The open manifest of one directory. All methods block; only one may run at a time.

    Attributes:
        state: the result of all edits that are known to be durable.
        in_doubt: an append failed, and none has succeeded since.
    """

    def __init__(
        self, files: FileSystem, state: ManifestState, *, rotate_bytes: int = ROTATE_BYTES
    ) -> None:
        """Use `open_manifest`. The first append starts a new file."""
        self.state = state
        self.in_doubt = False
        self._files = files
        self._rotate_bytes = rotate_bytes
        self._file: File | None = None
        self._number = 0
        self._seed = 0
        self._rotate_at = 0
        #: The position and the verified bytes of the last record that was replayed.
        self._last_record = 0, b""
        #: CURRENT may have been replaced, and the directory has not been synced since.
        self._is_current_doubtful = False
        self._is_closed = False

    @property
    def number(self) -> int:
        """Number of the current manifest file; 0 before the first append in a new directory."""
        return self._number

    @property
    def size_bytes(self) -> int:
        """Length of the current manifest file."""
        return self._file.position if self._file is not None else 0

    def append(self, edit: VersionEdit) -> ManifestState:
        """Makes an edit durable and returns the state after it.

        Raises:
            CorruptionError: the edit cannot be applied to the state. Nothing was written.
            NoRoomForEdit: the disk was full, and this attempt has not made the edit durable.
            OSError: the edit is in doubt (see the module's docstring).
            ClosedError: the log is closed.
        """
        if self._is_closed:
            raise ClosedError
        after = self.state.apply(edit)
        needs_snapshot = self.in_doubt or _is_long(edit)
        try:
            if self._file is None or needs_snapshot or self._file.position >= self._rotate_at:
                self._rotate(after)
            else:
                with _before_commit():  # recovery ignores an incomplete record
                    self._file.append(encode_record(encode_edit(edit), self._seed))
                self._file.sync()
                self._mark(self._file)
        except OSError:
            self.in_doubt = True
            raise
        self.in_doubt = False
        self.state = after
        return after

    def settle(self) -> None:
        """Makes the replayed edits durable, then removes unused manifest files.

        Only the last record can be unsynced, and only if no torn write follows it. It is written
        again, because a failed sync of the previous process may have left its pages marked as
        clean (see `storage.files`).

        Raises:
            OSError: it is unknown which edits are durable.
        """
        file = self._file
        if file is not None:
            file.write_at(*self._last_record)
            file.sync()
            self._mark(file)
        self._files.sync_dir()
        if self._number:
            self._remove_others()

    def close(self) -> None:
        """Closes the file. All appended edits are durable already."""
        self._is_closed = True
        if self._file is not None:
            self._file.close()
            self._file = None

    def _mark(self, file: File) -> None:
        """Writes and syncs the durable length of the file."""
        file.write_at(MARK_AT, encode_mark(file.position, self._seed))
        file.sync()

    def _rotate(self, state: ManifestState) -> None:
        """Writes `state` as the snapshot of a new file and makes that file CURRENT.

        Failed attempts reuse the same file name, unless CURRENT already contains it. In that case
        the directory is synced first, and the next number is used. So at most one unused file
        remains, however often this fails.
        """
        if self._is_current_doubtful:
            self._files.sync_dir()
            if self._files.exists(CURRENT):  # a failed rename may have taken effect
                with contextlib.suppress(CorruptionError):  # CURRENT is replaced below
                    _, self._number = decode_current(self._files.read(CURRENT))
            self._is_current_doubtful = False
            self._remove_others()
        number = self._number + 1
        name = manifest_name(number)
        header = encode_header(number)
        seed = checksum(header)
        records = [encode_record(encode_edit(part), seed) for part in _split(state.snapshot())]
        durable = HEADER_BYTES + sum(map(len, records))
        with _before_commit():
            file = self._files.create(name)
        try:
            with _before_commit():  # recovery ignores a file that CURRENT does not name
                file.append(header + encode_mark(durable, seed) + records[0])
                for record in records[1:]:
                    file.append(record)
                file.sync()
                self._files.sync_dir()
                self._write_next_current(name)
            self._is_current_doubtful = True
            self._files.rename(temporary_name(CURRENT), CURRENT)
        except OSError:
            file.close()
            raise
        if self._file is not None:
            self._file.close()
        self._file, self._number, self._seed = file, number, seed
        self._rotate_at = max(self._rotate_bytes, 4 * file.position)
        self._files.sync_dir()
        self._is_current_doubtful = False
        self._remove_others()

    def _write_next_current(self, name: str) -> None:
        file = self._files.create(temporary_name(CURRENT))
        try:
            file.append(encode_current(name))
            file.sync()
        finally:
            file.close()

    def _remove_others(self) -> None:
        for name in self._files.names():
            kind, number = parse_name(name) or (None, 0)
            if kind is FileKind.MANIFEST and number != self._number:
                with contextlib.suppress(
                    OSError
                ):  # it only takes up space; the next rotation tries again
                    self._files.unlink(name)


def read_manifest(files: FileSystem) -> ManifestState:
    """Like `open_manifest`, but only returns the state. The directory may be read-only."""
    return open_manifest(files, is_read_only=True).state


def open_manifest(
    files: FileSystem, *, rotate_bytes: int = ROTATE_BYTES, is_read_only: bool = False
) -> ManifestLog:
    """Replays the manifest that CURRENT names. The state of a new directory is empty.

    Writes nothing. After a torn write, the first append starts a new file. Call `settle` before
    changing the directory.

    Raises:
        CorruptionError: CURRENT or durable bytes of the manifest are damaged or missing.
        FormatVersionError: the manifest was written by another version.
        OSError: a file cannot be read.
    """
    if not files.exists(CURRENT):
        _require_new(files)
        return ManifestLog(files, ManifestState(), rotate_bytes=rotate_bytes)
    name, number = decode_current(files.read(CURRENT))
    if not files.exists(name):
        raise CorruptionError(name, None, f"the file is missing, but {CURRENT} names it")
    data = files.read(name)
    seed, durable = decode_header(data, name, number)
    state, builder = ManifestState(), VersionBuilder(Version())
    start = end = HEADER_BYTES
    for body in iterate_records(data, seed):
        try:
            edit = decode_edit(body)
            builder.apply(edit)
        except CorruptionError as error:
            raise CorruptionError(name, end, error.detail) from error
        state = state._after(edit, state.version)
        start, end = end, end + RECORD_BYTES + len(body)
    if end < durable:
        detail = f"the record is invalid, but the file was durable up to byte {durable}"
        raise CorruptionError(name, end, detail)
    if not is_read_only:  # the tables of a dropped edit are removed
        confirm_read(files, name, data)
    log = ManifestLog(files, evolve(state, version=builder.finish()), rotate_bytes=rotate_bytes)
    log._number, log._last_record = number, (start, data[start:end])
    if end == len(data) and not is_read_only:
        log._file = files.open_append(name)
        log._seed, log._rotate_at = seed, max(rotate_bytes, end)
    return log


def encode_header(number: int) -> bytes:
    """Returns the header of a manifest file, without the durable mark."""
    head = _HEADER.pack(MAGIC, FORMAT, number, 0)[:-4]
    return head + checksum(head).to_bytes(4, "big")


def decode_header(data: bytes, name: str, number: int) -> tuple[int, int]:
    """Returns (initial value of the records' checksums, durable length of the file).

    Raises:
        CorruptionError, FormatVersionError: the header is missing or damaged, or has another
            number or version.
    """
    head = data[:HEADER_BYTES]
    if len(head) < HEADER_BYTES or head[:8] != MAGIC:
        raise CorruptionError(name, 0, "no manifest header")
    _, version, found, crc = _HEADER.unpack_from(head)
    if crc != checksum(head[: MARK_AT - 4]):
        raise CorruptionError(name, 0, "the header's checksum does not match")
    if version != FORMAT:
        raise FormatVersionError(name, version, FORMAT)
    if found != number:
        raise CorruptionError(name, 0, f"the header says manifest {found}")
    seed = checksum(head[:MARK_AT])
    durable = decode_mark(head[MARK_AT:], seed)
    if durable is None:
        raise CorruptionError(name, MARK_AT, "both copies of the durable mark are damaged")
    return seed, durable


def encode_record(body: bytes, seed: int) -> bytes:
    """Returns one record; `seed` is `checksum` of the file's header."""
    return _RECORD.pack(len(body), checksum(body, seed)) + body


def iterate_records(data: bytes, seed: int) -> Iterator[bytes]:
    """Yields the encoded edits up to the end or the first invalid record."""
    offset = HEADER_BYTES
    while offset + RECORD_BYTES < len(data):
        length, crc = _RECORD.unpack_from(data, offset)
        start = offset + RECORD_BYTES
        body = data[start : start + length]
        if not body or len(body) != length or crc != checksum(body, seed):
            return
        offset = start + length
        yield body


def encode_current(name: str) -> bytes:
    return f"{name} {checksum(name.encode()):08x}\n".encode()


def decode_current(data: bytes) -> tuple[str, int]:
    """Returns the manifest name in CURRENT, and its number.

    Raises:
        CorruptionError: there is no valid name.
    """
    name, _, rest = data.partition(b" ")
    text = name.decode("ascii", "replace")
    kind, number = parse_name(text) or (None, 0)
    if rest != b"%08x\n" % checksum(name) or kind is not FileKind.MANIFEST:
        raise CorruptionError(CURRENT, 0, "the file does not contain the name of a manifest")
    return text, number


def _is_long(edit: VersionEdit) -> bool:
    bounds = sum(map(_key_bytes, edit.added))
    return bounds + sum(len(pointer.key) for pointer in edit.pointers) > _KEY_BYTES_MAX


def _key_bytes(added: AddedTable) -> int:
    return len(added.table.smallest) + len(added.table.largest)


def _split(snapshot: VersionEdit) -> list[VersionEdit]:
    """Divides a snapshot into edits that fit into a record. A key is shorter than a log record."""
    if not _is_long(snapshot):
        return [snapshot]
    groups: list[list[AddedTable]] = []
    size = 0
    for added in snapshot.added:
        size += _key_bytes(added)
        if not groups or size > _KEY_BYTES_MAX:
            groups.append([])
            size = _key_bytes(added)
        groups[-1].append(added)
    return [
        evolve(snapshot, added=(), pointers=()),
        *[VersionEdit(added=tuple(group)) for group in groups],
        *[VersionEdit(pointers=(pointer,)) for pointer in snapshot.pointers],
    ]


@contextlib.contextmanager
def _before_commit() -> Iterator[None]:
    """Raises `NoRoomForEdit` for a full disk. Use it only where a failure leaves no valid edit."""
    try:
        yield
    except OSError as error:
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            raise NoRoomForEdit(error.errno, error.strerror) from error
        raise


def _require_new(files: FileSystem) -> None:
    """Checks that a directory without CURRENT never contained data.

    It may contain the first manifest of an interrupted first start.

    Raises:
        CorruptionError: there are files that are only written after CURRENT.
    """
    for name in files.names():
        kind, number = parse_name(name) or (None, 0)
        is_first = kind is FileKind.MANIFEST and number == 1
        if kind in (FileKind.TABLE, FileKind.SEGMENT, FileKind.MANIFEST) and not is_first:
            raise CorruptionError(CURRENT, None, f"the file is missing, but there is {name}")
