"""SAVE and BGSAVE: flush all logged data to tables.

The log already makes writes durable. A flush shortens the recovery at the next start. One flush
runs at a time, in a task owned by `run`.
"""

import logging
from collections.abc import Callable

import trio

from meridian_resp.keyspace.keyspace import Keyspace
from storage import StorageError
from storage.engine import Engine

logger = logging.getLogger(__name__)


class Saving:
    """Runs flushes requested by commands, and records the result of the last one."""

    def __init__(self, engine: Engine, keyspace: Keyspace, wall_ms: Callable[[], int]) -> None:
        self._engine = engine
        self._keyspace = keyspace
        self._wall_ms = wall_ms
        self._wanted = trio.Event()
        self.is_running = False
        self.last_s = wall_ms() // 1000
        self.was_good = True
        #: Value of `Keyspace.changes` at the last flush, for INFO.
        self.changes_at_last = 0

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Runs background flushes until cancelled."""
        task_status.started()
        while True:
            await self._wanted.wait()
            self._wanted = trio.Event()
            try:
                await self.flush()
            except StorageError as failure:
                logger.error("The requested flush failed: %s", failure)
            finally:
                self.is_running = False

    def start(self) -> bool:
        """Starts a flush in the background; returns False if one is already running."""
        if self.is_running:
            return False
        self.is_running = True
        self._wanted.set()
        return True

    async def flush(self) -> None:
        """Flushes and waits. If cancelled, the engine completes the flush. Raises StorageError."""
        changes = self._keyspace.state.changes
        try:
            await self._engine.flush(is_patient=False)
        except StorageError:
            self.was_good = False
            raise
        self.was_good = True
        self.last_s = self._wall_ms() // 1000
        self.changes_at_last = changes
