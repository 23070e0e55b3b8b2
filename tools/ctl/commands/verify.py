"""`meridian-ctl verify DIR`: checks a data directory, or a backup (backup.py).

Checks the manifest, all tables that it lists (checksums, key order, filter and counts), and that
the log is complete up to its durable offset. On a cluster node it also checks the id and the
journal. Nothing is changed. The directory is locked during the check, so that no server can use
it. If a server is already using it, the command fails, because the files may change.
"""

import argparse
import os
from collections.abc import Iterator
from itertools import chain
from typing import TYPE_CHECKING

from cluster.journal.journal import DIRECTORY_NAME
from cluster.journal.state_directory import check_state
from meridian_resp.config.workers import worker_name
from meridian_resp.workers.directories import workers_in
from storage.batch_format import decode_batch
from storage.entry_format import EntryKind, decode_effects, decode_header, decode_payload
from storage.errors import StorageError
from storage.filenames import LOCK, FileKind, parse_name, table_name
from storage.group_logs import GroupLogs, has_entries
from storage.manifest.log import ManifestState, read_manifest
from storage.os_files import path_exists
from storage.sstable.metadata import TableMetadata
from storage.sstable.reader import Table
from storage.wal.log_state import log_state
from storage.wal.recovery import LogReader
from tools.ctl.backup.files import is_backup
from tools.ctl.commands import add_command
from tools.ctl.commands.backup import run_verify
from tools.ctl.data_files import open_directory
from tools.ctl.output import Failure, Line, Value, plural

if TYPE_CHECKING:
    from storage.files import FileSystem
    from tools.ctl.commands import Commands


def add(commands: Commands) -> None:
    verify = add_command(commands, "verify", run, "check all data of a directory or backup")
    verify.add_argument("directory", help="a backup, or the data directory of a stopped server")


def run(options: argparse.Namespace) -> Iterator[Line]:
    """Checks all files and shows a line for each.

    Raises:
        Failure: a file is damaged, or the directory has no data.
        DirectoryLockedError: a server is using the directory.
    """
    if is_backup(options.directory):
        yield from run_verify(options.directory)
        return
    if numbers := workers_in(options.directory):
        paths = [os.path.join(options.directory, worker_name(number)) for number in numbers]
        raise Failure(f"each worker has its own data directory; verify {', '.join(paths)}")
    files = open_directory(options.directory)
    kinds = {parsed[0] for name in files.names() if (parsed := parse_name(name)) is not None}
    if not kinds & {FileKind.CURRENT, FileKind.SEGMENT, FileKind.TABLE}:
        raise Failure(f"{options.directory} is not a data directory of Meridian")
    damaged = 0
    with files.shared_lock(LOCK):
        node_lines = list(check_cluster(options.directory))
        for line in chain(check(files), node_lines):
            damaged += line.data["ok"] is False
            yield line
        if damaged:
            raise Failure(f"{options.directory}: {plural(damaged, 'damaged file')}")
        for note in _notes(files, has_id=bool(node_lines)):
            yield Line(f"note: {note}", {"event": "note", "text": note})
    yield Line("everything is intact", {"intact": True})


def check(files: FileSystem) -> Iterator[Line]:
    """Checks the manifest, then all tables and segments that it needs."""
    try:
        state = read_manifest(files)
    except (StorageError, OSError) as error:
        yield verdict("manifest", error)
        return
    tables = list(state.version.tables())
    yield Line(f"ok       manifest: {len(tables)} tables", {"file": "manifest", "ok": True})
    for metadata in tables:
        yield check_table(files, metadata)
    yield from check_segments(files, state)


def check_cluster(directory: str) -> Iterator[Line]:
    """Yields nothing if the directory has neither the id of a node nor a journal."""
    path = os.path.join(directory, DIRECTORY_NAME)
    if not path_exists(path):
        return
    try:
        if check_state(open_directory(path)) is None:
            return
    except (StorageError, OSError) as error:
        yield verdict(DIRECTORY_NAME, error)
    else:
        yield Line("ok       cluster: id and journal", {"file": DIRECTORY_NAME, "ok": True})


def check_table(files: FileSystem, metadata: TableMetadata) -> Line:
    name = table_name(metadata.number)
    try:
        table = Table(files, name, metadata, None)
        try:
            entries = table.verify()
        finally:
            table.close()
    except (StorageError, OSError) as error:
        return verdict(name, error)
    return Line(
        f"ok       {name}: {entries} entries", {"file": name, "ok": True, "entries": entries}
    )


def check_segments(files: FileSystem, state: ManifestState) -> Iterator[Line]:
    """Checks the segments whose records are not in tables yet, up to the first damage."""
    name = "log"
    try:
        log = LogReader(files, log_state(state))
        for segment in log.segments():
            name = segment.name
            batches = 0
            for payload in segment.payloads():
                check_payload(payload)
                batches += 1
            facts: dict[str, Value] = {"file": name, "ok": True, "batches": batches}
            yield Line(f"ok       {name}: {batches} batches", facts)
    except (StorageError, OSError) as error:
        yield verdict(name, error)
        return
    if log.dropped:
        note = "an incomplete write; the next start drops it"
        yield Line(f"ok       {log.dropped} ({note})", {"dropped": log.dropped, "ok": True})


def check_payload(payload: bytes) -> None:
    """Decodes a log record. Raises CorruptionError or FormatVersionError."""
    if not has_entries(payload):
        decode_batch(payload)
        return
    for entry in decode_payload(payload):
        if decode_header(entry).kind == EntryKind.EFFECTS:
            decode_effects(entry)


def verdict(name: str, error: Exception) -> Line:
    """Returns the line of a damaged file."""
    text = str(error) if isinstance(error, StorageError) else f"{name}: {error}"
    return Line(f"DAMAGED  {text}", {"file": name, "ok": False, "damage": str(error)})


def _notes(files: FileSystem, *, has_id: bool) -> Iterator[str]:
    """Yields notes on unread segments and on a missing node id. The files must be intact."""
    state = read_manifest(files)
    log = log_state(state)
    parsed = filter(None, map(parse_name, files.names()))
    if older := sum(kind is FileKind.SEGMENT and n < log.first_number for kind, n in parsed):
        yield f"did not read {plural(older, 'older log segment')}, whose writes are in the tables"
    if has_id:
        return
    payloads = (one for segment in LogReader(files, log).segments() for one in segment.payloads())
    if GroupLogs(state.values).logs or any(map(has_entries, payloads)):
        yield (
            "this data is from a cluster node, but the node's id (cluster/node) is missing. The"
            " node cannot return to its cluster without it. This is normal for a safety copy"
        )
