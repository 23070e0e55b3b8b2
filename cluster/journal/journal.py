"""The append-only file with the durable state of the control plane.

A rewrite creates the file with the next number: write under a temporary name, fsync, rename. So
the node's file with the highest number is always complete. Files of other node ids are ignored.

After a failed write or fsync, a later fsync of the same file proves nothing. The journal then
drops the unsynced records, which the caller appends again, and the next `sync` writes a new file.
`open` also writes a new file, because what it has read may be in the page cache only.

All methods block, and only one may run at a time. See docs/formats/cluster-journal.md.
"""

from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from cluster.identity import NodeId
from cluster.journal.file_format import (
    HEADER_BYTES,
    MAGIC,
    MARK_AT,
    FileContent,
    FileHeader,
    encode_records,
    file_name,
    file_number,
    is_temporary,
    read_file,
    temporary_name,
)
from cluster.journal.records import Record
from storage.errors import CorruptionError
from storage.files import File, FileSystem, confirm_read
from storage.wal.durable_mark import encode_mark

DIRECTORY_NAME = "cluster"
_NO_OWNER: Final = NodeId("00000000-0000-0000-0000-000000000000")


class Journal:
    """Created by `open` or `create`.

    Attributes:
        torn_bytes: size of the incomplete write that `open` has dropped.
        is_in_doubt: a write or fsync has failed, so the next `sync` writes a new file.
    """

    def __init__(self, files: FileSystem, owner: NodeId) -> None:
        self.torn_bytes = 0
        self.is_in_doubt = True
        self._files = files
        self._owner = owner
        self._number = 0
        self._file: File | None = None
        self._seed = 0
        self._durable = 0
        self._is_mark_synced = True
        self._unsynced: list[Record] = []
        self._is_closed = False

    @classmethod
    def open(cls, files: FileSystem, owner: NodeId = _NO_OWNER) -> tuple[Journal, list[Record]]:
        """Opens or creates the journal. Raises CorruptionError, FormatVersionError or OSError."""
        journal = cls(files, owner)
        records: list[Record] = []
        content = newest_content(files, owner)
        if content is not None:
            journal.torn_bytes = content.torn_bytes
            records += content.records
        journal._number = max(_complete(files.names()), default=0)
        journal.rewrite(records)
        return journal, records

    @classmethod
    def create(cls, files: FileSystem, owner: NodeId, records: Sequence[Record]) -> Journal:
        """Creates a journal with these records, and leaves existing files in place."""
        journal = cls(files, owner)
        journal._number = max(_complete(files.names()), default=0)
        journal._begin(records)
        return journal

    @property
    def name(self) -> str:
        return file_name(self._number)

    @property
    def size_bytes(self) -> int:
        """The durable length of the current file."""
        return self._durable

    def append(self, records: Sequence[Record]) -> None:
        """Appends records. After an OSError, all records since the last `sync` are dropped."""
        assert not self._is_closed, "closed"
        file = self._file
        if file is not None and not self.is_in_doubt:
            try:
                file.append(encode_records(records, self._seed))
            except OSError:
                self._doubt()
                raise
        self._unsynced += records

    def sync(self) -> None:
        """Makes all appended records durable.

        Raises:
            OSError: the records since the last `sync` are dropped.
            CorruptionError: a new file is needed, and the current one is damaged.
        """
        file = self._file
        if file is None or self.is_in_doubt:
            records, self._unsynced = self._unsynced, []
            self.rewrite([*self._durable_records(), *records])
            return
        if not self._unsynced:
            return
        try:
            file.sync()
        except OSError:
            self._doubt()
            raise
        self._durable = file.position
        self._unsynced.clear()
        self._is_mark_synced = False
        with suppress(OSError):  # the previous mark stays valid
            file.write_at(MARK_AT, encode_mark(self._durable, self._seed))

    def rewrite(self, records: Sequence[Record]) -> None:
        """Atomically replaces all records.

        After an OSError the old records stay valid, but a crash may leave either version.
        """
        try:
            self._begin(records)
        except OSError:
            self._doubt()
            raise
        self.remove_others()

    def replace_if_deleted(self) -> bool:
        """Rewrites a deleted or emptied journal from its open file; returns whether it did.

        Call it only while all records are synced.

        Raises:
            OSError: the directory cannot be read or written.
            CorruptionError: the open file was truncated too.
        """
        if self._file is None or self._is_closed:
            return False
        numbers = _complete(self._files.names())
        # logrotate leaves an empty file. If it has truncated this one, appends leave a hole.
        is_own = numbers == [self._number]
        if numbers and (not is_own or self._files.read(self.name, 0, len(MAGIC)) == MAGIC):
            return False
        assert not self._unsynced
        self.rewrite(self._checked_records(self._file.read_at(0, self._durable)))
        return True

    def remove_others(self) -> None:
        """Deletes obsolete files. After an error, the next rewrite tries again."""
        try:
            names = self._files.names()
            useless = [name for name in names if is_temporary(name)]
            useless += [file_name(n) for n in _complete(names) if n != self._number]
            for name in useless:
                self._files.unlink(name)
        except OSError:
            return

    def close(self) -> None:
        """Makes the mark durable and closes the file. May be called twice."""
        if self._file is not None and not self._is_closed:
            if not (self._is_mark_synced or self.is_in_doubt):
                with suppress(OSError):
                    self._file.sync()
            self._file.close()
        self._is_closed = True

    def _begin(self, records: Sequence[Record]) -> None:
        assert not self._is_closed, "closed"
        # This replaces any file that a failed attempt has left under the same number.
        number = self._number + 1
        header = FileHeader(number, self._owner)
        seed = header.seed()
        data = encode_records(records, seed)
        file = _create(self._files, number, header.encode(HEADER_BYTES + len(data)) + data)
        if self._file is not None:
            self._file.close()
        self._number, self._file, self._seed = number, file, seed
        self._durable = file.position
        self._is_mark_synced = True
        self._unsynced.clear()
        self.is_in_doubt = False

    def _doubt(self) -> None:
        self.is_in_doubt = True
        self._unsynced.clear()

    def _durable_records(self) -> tuple[Record, ...]:
        return self._checked_records(self._files.read(self.name)[: self._durable])

    def _checked_records(self, data: bytes) -> tuple[Record, ...]:
        content = _parse(data, self._number)
        if content.end != self._durable:
            text = "a durable record is damaged"
            raise CorruptionError(display_name(self.name), content.end, text)
        return content.records


def newest_content(files: FileSystem, owner: NodeId | None) -> FileContent | None:
    """Reads the newest journal of a node, or of any node if `owner` is None."""
    for number in reversed(_complete(files.names())):
        data = files.read(file_name(number))
        content = _parse(data, number)
        # After a power failure, the mark may be before a synced vote.
        confirm_read(files, file_name(number), data)
        if owner is None or content.header.owner == owner:
            return content
    return None


def display_name(name: str) -> str:
    """Returns the path relative to the data directory, for messages."""
    return f"{DIRECTORY_NAME}/{name}"


def _create(files: FileSystem, number: int, data: bytes) -> File:
    temporary = temporary_name(number)
    file = files.create(temporary)
    try:
        file.append(data)
        file.sync()
        files.rename(temporary, file_name(number))
        files.sync_dir()
    except BaseException:
        file.close()
        raise
    return file


def _parse(data: bytes, number: int) -> FileContent:
    name = file_name(number)
    content = read_file(data, display_name(name))
    if content.header.number != number:
        text = f"the header is that of journal {content.header.number}"
        raise CorruptionError(display_name(name), 0, text)
    return content


def _complete(names: Sequence[str]) -> list[int]:
    return sorted(number for name in names if (number := file_number(name)) is not None)
