"""Writes the journal in a thread, with growing pauses after failures.

The cores send a vote or an acknowledgement only after its record is durable. So a node whose disk
fails stops voting and acknowledging without any further mechanism.
"""

import logging
from collections.abc import Callable
from functools import partial
from typing import Final

import trio

from cluster.journal.journal import Journal, display_name
from cluster.journal.reserve import with_reserve
from cluster.journal.save_queue import Write
from cluster.journal.state_directory import OpenedState
from cluster.statistics import JournalStatistics
from storage.blocking import BlockingRunner
from storage.errors import StorageError
from storage.files import FileSystem

logger = logging.getLogger(__name__)

RETRY_MIN_S: Final = 0.1
RETRY_MAX_S: Final = 5.0
CHECK_INTERVAL_S: Final = 1.0


class JournalWriter:
    """Owns the open journal. Cancellation lets a running write finish."""

    def __init__(self, journal: Journal, files: FileSystem, run_blocking: BlockingRunner) -> None:
        self._journal = journal
        self._files = files
        self._run_blocking = run_blocking
        self._saves = self._syncs = self._failures = 0
        #: 0 if the last write succeeded.
        self._pause_s = 0.0
        #: The last journal for which a failed check was logged.
        self._unchecked_name = ""

    async def write(self, write: Write) -> bool:
        """Makes records durable. After a failure, pauses and returns False."""
        try:
            await self._run_blocking(with_reserve, self._files, partial(self._write, write))
        except (OSError, StorageError) as failure:
            await self._failed(failure)
            return False
        self._succeeded()
        self._saves += write.saves
        self._syncs += 1
        return True

    async def replace(self, create: Callable[[], OpenedState]) -> OpenedState:
        """Calls `create` in a thread until it succeeds, and continues with its journal."""
        while True:
            try:
                state: OpenedState = await self._run_blocking(with_reserve, self._files, create)
            except (OSError, StorageError) as failure:
                await self._failed(failure)
                continue
            self._succeeded()
            self._journal.close()
            self._journal = state.journal
            return state

    async def check(self) -> bool:
        """Writes the journal again if it was deleted. Must not run during another method.

        Returns False if its records are gone, so that the caller must rewrite it from memory.
        """
        return await self._run_blocking(self._check)

    def close(self) -> None:
        self._check()
        self._journal.close()

    def statistics(self, waiting: int) -> JournalStatistics:
        return JournalStatistics(
            saves=self._saves,
            syncs=self._syncs,
            failures=self._failures,
            waiting=waiting,
            size_bytes=self._journal.size_bytes,
            is_failing=self._pause_s > 0,
        )

    def _write(self, write: Write) -> None:
        if write.is_rewrite:
            self._journal.rewrite(write.records)
        else:
            self._journal.append(write.records)
            self._journal.sync()

    def _check(self) -> bool:
        """Returns False if the records are gone. Jobs that clean up logs may match the name."""
        name = display_name(self._journal.name)
        try:
            if self._journal.replace_if_deleted():
                logger.error(
                    "another program has deleted or replaced %s. The data is written again", name
                )
        except (OSError, StorageError) as failure:
            if name != self._unchecked_name:
                self._unchecked_name = name
                logger.error("The next start may not find %s: %s", name, failure)
            return isinstance(failure, OSError)
        return True

    def _succeeded(self) -> None:
        if self._pause_s:
            self._pause_s = 0.0
            logger.warning("The cluster journal can be written again")

    async def _failed(self, failure: OSError | StorageError) -> None:
        self._failures += 1
        if not self._pause_s:
            logger.error(
                "The cluster journal could not be written: %s. Until a retry succeeds, this node"
                " does not vote or become a leader. Make room on its disk, or repair the disk",
                failure,
            )
        self._pause_s = min(max(2 * self._pause_s, RETRY_MIN_S), RETRY_MAX_S)
        await trio.sleep(self._pause_s)
