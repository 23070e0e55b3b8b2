"""Keeps the membership table in SQLite up to date. An error there never stops the node."""

import logging
import sqlite3
from collections.abc import Callable, Sequence
from typing import Final

import trio

from cluster.identity import NodeId
from cluster.membership.membership_table import MemberRow, MembershipTable, TableBatch
from storage.blocking import BlockingRunner
from storage.wakeup import Wakeup

logger = logging.getLogger(__name__)

#: A burst of changes becomes one transaction.
GATHER_S: Final = 0.2
#: The view `active_nodes` omits rows whose heartbeat is older than 30 s.
REFRESH_S: Final = 10.0
RETENTION_MS: Final = 24 * 3600 * 1000


class MembershipWriter:
    """Writes all rows after a change, and every `REFRESH_S`."""

    def __init__(
        self,
        table: MembershipTable,
        rows: Callable[[], Sequence[MemberRow]],
        wall_ms: Callable[[], int],
        run_blocking: BlockingRunner,
    ) -> None:
        self.batches = self.failures = 0
        self._table = table
        self._rows = rows
        self._wall_ms = wall_ms
        self._run_blocking = run_blocking
        self._removed: set[NodeId] = set()
        self._wakeup = Wakeup()
        self._is_failing = False

    def refresh_soon(self) -> None:
        self._wakeup.ring()

    def remove(self, node: NodeId) -> None:
        self._removed.add(node)
        self._wakeup.ring()

    async def run(self) -> None:
        """Runs until cancelled, then closes the file."""
        try:
            while True:
                await trio.sleep(GATHER_S)
                await self._write()
                await self._wakeup.wait(REFRESH_S)
        finally:
            with trio.CancelScope(shield=True):
                await self._run_blocking(self._table.close)

    async def _write(self) -> None:
        rows = tuple(self._rows())
        removed, self._removed = self._removed - {row.node_id for row in rows}, set()
        batch = TableBatch(rows, tuple(removed), self._wall_ms() - RETENTION_MS)
        try:
            await self._run_blocking(self._table.write, batch)
        except (sqlite3.Error, OSError) as failure:
            self.failures += 1
            self._removed |= removed
            if not self._is_failing:
                logger.warning("The membership table could not be written: %s", failure)
            self._is_failing = True
        else:
            self.batches += 1
            self._is_failing = False
