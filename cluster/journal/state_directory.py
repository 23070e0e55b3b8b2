"""Opens the directory `cluster`, which has the identity file and the journal of a node.

A start fails if only one of the two exists, because the node would have lost its votes or its id.
The first start creates an empty journal before the identity, so a crash in between is harmless.

A node that gets a new id first writes the journal for that id. Renaming the identity file then
switches both atomically.
"""

import os
from collections.abc import Sequence
from random import Random

from attrs import frozen

from cluster.journal.identity_file import (
    DISPLAY_NAME,
    Identity,
    new_identity,
    next_generation,
    read_identity,
    write_identity,
)
from cluster.journal.journal import DIRECTORY_NAME, Journal, newest_content
from cluster.journal.records import Record, RecordKind
from storage.errors import CorruptionError
from storage.files import FileSystem
from storage.os_files import OsFileSystem, directory_id_of, make_directory, sync_directory


@frozen
class OpenedState:
    """A durable identity, the open journal, and the records in it."""

    identity: Identity
    journal: Journal
    records: tuple[Record, ...]


def cluster_files(data_directory: str) -> FileSystem:
    """Returns the directory, and creates it durably if necessary. Raises OSError."""
    path = os.path.abspath(os.path.join(data_directory, DIRECTORY_NAME))
    make_directory(path)
    sync_directory(data_directory)  # an earlier start may have crashed before its fsync
    return OsFileSystem(path, directory_id_of(path))


def open_state(files: FileSystem, rng: Random) -> OpenedState:
    """Opens the journal and starts the next generation; blocks.

    Raises:
        CorruptionError: a file is damaged or missing.
        FormatVersionError: another version wrote the files.
        OSError: the disk failed.
    """
    former = check_state(files)
    identity = new_identity(rng) if former is None else next_generation(former, rng)
    journal, records = Journal.open(files, identity.node)
    try:
        if former is not None:
            records.append(_started(former))
            journal.append(records[-1:])
            journal.sync()
        write_identity(files, identity)
    except BaseException:
        journal.close()
        raise
    return OpenedState(identity, journal, tuple(records))


def check_state(files: FileSystem) -> Identity | None:
    """Checks both files, and returns the identity of the last start. Raises like `open_state`."""
    former = read_identity(files)
    if former is None:
        _require_no_records(files)
    else:
        _require_journal(files, former)
    return former


def renew_state(
    files: FileSystem, records: Sequence[Record], rng: Random, *, former: Identity | None = None
) -> OpenedState:
    """Replaces the journal by `records`, under a new id unless `former` is given; blocks.

    After an OSError a crash may leave either state, so the node must retry and send nothing.
    `former` is the identity in use. The file may have another one, from a failed attempt.
    """
    identity = new_identity(rng) if former is None else next_generation(former, rng)
    if former is not None:
        records = (*records, _started(former))
    journal = Journal.create(files, identity.node, records)
    try:
        write_identity(files, identity)
    except BaseException:
        journal.close()
        raise
    journal.remove_others()
    return OpenedState(identity, journal, tuple(records))


def _started(former: Identity) -> Record:
    """Returns a record with the previous nonce. Save it before replacing the identity file."""
    return Record(RecordKind.STARTED, former.generation.nonce.to_bytes(8, "big"))


def _require_journal(files: FileSystem, former: Identity) -> None:
    if newest_content(files, former.node) is None:
        detail = "this node was started before, but its journal is gone, and its votes with it"
        raise CorruptionError(f"{DIRECTORY_NAME}/journal_*.log", None, detail)


def _require_no_records(files: FileSystem) -> None:
    content = newest_content(files, None)
    if content is not None and content.records:
        raise CorruptionError(DISPLAY_NAME, None, "it is missing, but the node's journal is there")
