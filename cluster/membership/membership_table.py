"""Exports this node's view of the members to SQLite, for operators and monitoring.

The node never reads the file, so SQLite errors do not affect the node. A damaged file is renamed
and rebuilt. The database uses WAL mode, so this query works while the node runs:

`sqlite3 DIR/cluster/membership.sqlite3 'SELECT * FROM active_nodes'`

A power failure may lose the last transactions (`synchronous=NORMAL`). The columns:

* `status`: alive, suspected, dead or left, according to gossip.
* `last_heartbeat`: UTC on this node's clock. For a node that sends no heartbeats here, it is the
  time of writing while the node is alive, and otherwise the time of its last change of status.
* `metadata`: JSON. `phi` is at most 1000, and null for a node that sends no heartbeats here.
"""

import contextlib
import json
import os
import sqlite3
from datetime import UTC, datetime

from attrs import astuple, frozen

from cluster.identity import NodeId
from cluster.membership.events import MemberView
from cluster.membership.messages import MemberStatus
from cluster.membership.node_metadata import Role

FILE_NAME = "membership.sqlite3"
SCHEMA_VERSION = 1
PHI_MAX = 1000.0
BUSY_TIMEOUT_S = 1.0

_SCHEMA = """
BEGIN IMMEDIATE;
DROP VIEW IF EXISTS active_nodes;
DROP TABLE IF EXISTS cluster_membership;
CREATE TABLE cluster_membership (
    node_id         TEXT PRIMARY KEY,
    address         TEXT NOT NULL,
    port            INTEGER NOT NULL DEFAULT 7400,
    status          VARCHAR(20) NOT NULL DEFAULT 'alive',
    generation      BIGINT NOT NULL DEFAULT 0,
    datacenter      VARCHAR(64),
    rack            VARCHAR(64),
    capacity_weight REAL NOT NULL DEFAULT 1.0,
    last_heartbeat  TEXT DEFAULT (strftime('%Y-%m-%dT%H:%M:%fZ', 'now')),
    metadata        TEXT DEFAULT '{}'
);
CREATE INDEX idx_membership_status ON cluster_membership(status);
CREATE VIEW active_nodes AS
SELECT node_id, address, port, datacenter, rack, capacity_weight
FROM cluster_membership
WHERE status IN ('alive', 'suspected')
  AND last_heartbeat > strftime('%Y-%m-%dT%H:%M:%fZ', 'now', '-30 seconds');
"""
_UPSERT = "INSERT OR REPLACE INTO cluster_membership VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?)"
_DELETE = "DELETE FROM cluster_membership WHERE node_id = ?"
_DELETE_OLD = "DELETE FROM cluster_membership WHERE last_heartbeat < ?"


@frozen
class MemberRow:
    """One row. The fields are in the order of the columns."""

    node_id: str
    address: str
    port: int
    status: str
    generation: int
    datacenter: str
    rack: str
    capacity_weight: float
    last_heartbeat: str
    metadata: str


@frozen
class TableBatch:
    """The changes of one transaction.

    Attributes:
        rows: new or changed rows.
        removed: nodes whose rows are deleted.
        keep_since_ms: rows with an earlier heartbeat are deleted too (Unix time).
    """

    rows: tuple[MemberRow, ...]
    removed: tuple[NodeId, ...]
    keep_since_ms: int


def timestamp_text(wall_ms: int) -> str:
    """Formats Unix milliseconds as in ISO 8601."""
    seconds, milliseconds = divmod(wall_ms, 1000)
    moment = datetime.fromtimestamp(seconds, UTC)
    return f"{moment:%Y-%m-%dT%H:%M:%S}.{milliseconds:03}Z"


def member_row(
    view: MemberView, *, phi: float | None, silent_s: float | None, now: float, wall_ms: int
) -> MemberRow:
    """Returns the row of a member.

    Args:
        phi, silent_s: from the failure detector; None if this node does not monitor the member.
        now: local monotonic time.
        wall_ms: the same moment in Unix time.
    """
    metadata = view.metadata
    if silent_s is None:
        is_heard = view.status is MemberStatus.ALIVE
        silent_s = 0.0 if is_heard else max(0.0, now - view.changed_at)
    return MemberRow(
        view.node,
        view.endpoint.host,
        view.endpoint.port,
        view.status.name.lower(),
        view.generation.number,
        metadata.datacenter,
        metadata.rack,
        metadata.capacity_weight,
        timestamp_text(wall_ms - round(silent_s * 1000)),
        _metadata(view, phi),
    )


def _metadata(view: MemberView, phi: float | None) -> str:
    metadata = view.metadata
    content = {
        "boot_nonce": f"{view.generation.nonce:016x}",
        "client_port": metadata.plain_port,
        "cluster_id": view.cluster,
        "incarnation": view.incarnation,
        "machine": metadata.machine,
        "phi": None if phi is None else round(min(phi, PHI_MAX), 3),
        "protocol_max": metadata.protocol_max,
        "protocol_min": metadata.protocol_min,
        "roles": [str(role.name).lower() for role in Role if role in metadata.roles],
        "software_version": metadata.software_version,
    }
    return json.dumps(content)


class MembershipTable:
    """Writes the table. The methods block. Call them from one thread at a time."""

    def __init__(self, directory: str) -> None:
        """The first `write` opens the file."""
        self.path = os.path.join(directory, FILE_NAME)
        self._connection: sqlite3.Connection | None = None

    def write(self, batch: TableBatch) -> None:
        """Writes a batch in one transaction.

        Raises:
            sqlite3.Error: nothing was written. A damaged file was renamed.
            OSError: nothing was written, and a damaged file could not be renamed.
        """
        try:
            connection = self._open()
            connection.execute("BEGIN IMMEDIATE")
            connection.executemany(_UPSERT, map(_columns, batch.rows))
            connection.executemany(_DELETE, [(node,) for node in batch.removed])
            connection.execute(_DELETE_OLD, (timestamp_text(batch.keep_since_ms),))
            connection.execute("COMMIT")
        except BaseException as failure:
            self.close()  # rolls the transaction back
            if isinstance(failure, sqlite3.Error) and _is_damage(failure):
                self._put_aside()
            raise

    def close(self) -> None:
        connection, self._connection = self._connection, None
        if connection is not None:
            with contextlib.suppress(sqlite3.Error):
                connection.close()

    def _open(self) -> sqlite3.Connection:
        if self._connection is None:
            self._connection = connection = sqlite3.connect(
                self.path,
                timeout=BUSY_TIMEOUT_S,
                isolation_level=None,
                check_same_thread=False,
            )
            connection.execute("PRAGMA journal_mode=WAL")
            connection.execute("PRAGMA synchronous=NORMAL")
            (version,) = connection.execute("PRAGMA user_version").fetchone()
            if version != SCHEMA_VERSION:
                connection.executescript(
                    f"{_SCHEMA} PRAGMA user_version={SCHEMA_VERSION}; COMMIT;"
                )
        return self._connection

    def _put_aside(self) -> None:
        os.replace(self.path, self.path + ".damaged")
        for suffix in ("-wal", "-shm"):
            with contextlib.suppress(FileNotFoundError):
                os.unlink(self.path + suffix)


def _columns(row: MemberRow) -> tuple[str | int | float, ...]:
    columns: tuple[str | int | float, ...] = astuple(row)
    return columns


def _is_damage(failure: sqlite3.Error) -> bool:
    code = getattr(failure, "sqlite_errorcode", 0) & 0xFF  # the primary result code
    return code in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)
