"""A backup as the beginning of a point-in-time recovery (storage/roll_forward.py)."""

import heapq
from collections.abc import Generator, Iterator

from meridian_resp.keyspace.system_records import KEYSPACES_KEY, decode_keyspaces
from storage.keys import system_key
from storage.read_view import Entry
from storage.roll_forward import BackedUp, LoggedBatch
from tools.ctl.backup.files import Drafts, Part, decode_block, read_blocks, read_manifest
from tools.ctl.backup.restoring import check
from tools.ctl.output import Failure, Line, plural
from tools.ctl.progress import Pace


class Continuing:
    """The constructor raises Failure if the backup has no position in the log."""

    def __init__(self, directory: str) -> None:
        self._directory = directory
        manifest = self._manifest = read_manifest(directory)
        if manifest.cluster:
            raise Failure(f"{directory} is a backup of a cluster, not of a single server")
        if manifest.log is None:
            raise Failure(
                f"{directory} has no position in the log, because an earlier build has written "
                "it or its last write. Use another backup, or a copy of the data directory"
            )
        self._position = manifest.log.position
        self._records = {
            system_key(name): record for name, record in manifest.log.system_records.items()
        }
        record = self._records.get(KEYSPACES_KEY)
        self._keyspaces, self._next_keyspace = decode_keyspaces(record) if record else ([], 0)

    def open(self) -> Generator[Line, None, BackedUp]:
        """Checks every key, and yields progress. Raises Failure."""
        manifest = self._manifest
        if damaged := (yield from check(self._directory, manifest, Pace())):
            raise Failure(f"{self._directory} has {plural(len(damaged), 'damaged key')}")
        yield Line("writing the tables", {"event": "copying"}, is_progress=True)
        drafts = () if manifest.drafts is None else self._read(manifest.drafts)
        records = heapq.merge(*map(self._read, manifest.parts), drafts)
        return BackedUp(self._directory, self._position, self._records, records)

    def check(self, batch: LoggedBatch) -> None:
        """Raises Failure if a database gets records that were hidden when the backup began."""
        for record in [record for key, record in batch.entries if key == KEYSPACES_KEY]:
            ids = set(decode_keyspaces(record)[0]).difference(self._keyspaces)
            if any(keyspace < self._next_keyspace for keyspace in ids):
                raise Failure(
                    "the backup began while the server was loading a snapshot of its primary. "
                    f"Pass --before {batch.end_offset}, or use another backup"
                )

    def _read(self, file: Part | Drafts) -> Iterator[Entry]:
        for block, _ in read_blocks(self._directory, file):
            yield from decode_block(block)
