"""Copies an open data directory, like a checkpoint of RocksDB.

Tables never change, so the copy shares them through hard links. The log is copied. CURRENT is
written last, and an engine refuses tables or segments without it.
"""

from contextlib import closing, suppress
from typing import TYPE_CHECKING, Final

from storage.errors import CorruptionError, StorageError
from storage.filenames import CURRENT, parse_name, segment_name, table_name, temporary_name
from storage.manifest.log import ManifestLog, ManifestState
from storage.wal.format import HEADER_BYTES
from storage.wal.log_state import log_edit, log_state

if TYPE_CHECKING:
    from storage.files import FileSystem
    from storage.store import Store

_PIECE_BYTES: Final = 1 << 20
_REREADS_MAX: Final = 4


def copy_directory(store: Store, manifest: ManifestState, target: FileSystem) -> None:
    """See `Engine.copy_to`."""
    assert not target.exists(CURRENT), target.directory
    # Writing to a link that an interrupted attempt has left would change the original table.
    _remove_files(target)
    try:
        _write_files(store, manifest, target)
    except OSError, StorageError:
        with suppress(OSError):
            if not target.exists(CURRENT):
                _remove_files(target)  # they may have filled the disk
        raise


def _remove_files(target: FileSystem) -> None:
    for name in filter(parse_name, target.names()):
        target.unlink(name)


def _write_files(store: Store, manifest: ManifestState, target: FileSystem) -> None:
    files = store.files
    # A thread may just have added a flush to the manifest, while the store still has its seals.
    seals = [seal for seal in store.seals if seal.number >= log_state(manifest).first_number]
    ends = [(seal.header, seal.end_offset) for seal in seals]
    if (writer := store.log.writer) is not None:
        ends.append((writer.header, writer.appended_offset))
    for header, end_offset in ends:
        size = HEADER_BYTES + end_offset - header.base_offset
        _copy_file(files, segment_name(header.number), size, target)
    names = {table_name(number) for number in manifest.version.numbers()}
    for name in sorted(names.intersection(files.names())):  # a damaged table may have no file
        try:
            files.link(name, target)
        except OSError:
            _copy_file(files, name, files.size(name), target)
    with closing(ManifestLog(target, manifest)) as log:
        log.append(log_edit(store.log_state(seals)))


def _copy_file(files: FileSystem, name: str, size: int, target: FileSystem) -> None:
    # Not under its own name: on NFS, a link can exist although the call has failed.
    with closing(target.create(temporary_name(name))) as file:
        while file.position < size:
            piece = _read(files, name, file.position, min(_PIECE_BYTES, size - file.position))
            if not piece:
                raise CorruptionError(name, file.position, f"the file should have {size} bytes")
            file.append(piece)
        file.sync()
    target.rename(file.name, name)


def _read(files: FileSystem, name: str, offset: int, length: int) -> bytes:
    """Reads until two reads agree. One may be wrong, or a thread may write the durable mark."""
    piece = files.read(name, offset, length)
    for _ in range(_REREADS_MAX):
        former, piece = piece, files.read(name, offset, length)
        if piece == former:
            return piece
    raise CorruptionError(name, offset, "each read returns different bytes")
