"""Executors run flushes and compactions in worker processes, or in this process in slices.

A job is a generator of slices of a few milliseconds. In this process, other tasks run after every
slice. Simulations run all jobs this way. `WorkerExecutor` runs a job in this process after two
attempts in workers have failed: clients notice the load, but the job completes.
"""

import logging
import time
from collections.abc import Generator
from typing import TYPE_CHECKING, Protocol

import trio
from attrs import evolve

from storage.compaction.job import Job, JobResult
from storage.compaction.pool import WorkerPool
from storage.compaction.shares import Shares, Throttle
from storage.compaction.worker import slices
from storage.errors import WorkerError
from storage.os_files import OsFileSystem

if TYPE_CHECKING:
    from storage.files import FileSystem

logger = logging.getLogger(__name__)

WORKER_ATTEMPTS = 2

Slices = Generator[int, None, JobResult]


class Executor(Protocol):
    @property
    def shares(self) -> Shares:
        """The resource limits of jobs. Changes also apply to running jobs."""

    async def serve(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Owns the worker processes, if any, until cancelled."""

    async def run(self, job: Job) -> JobResult:
        """Runs one job. Outputs of a cancelled job are never used."""

    async def run_slices(self, slices: Slices) -> JobResult:
        """Runs a generator of slices in this process."""


class InProcessExecutor:
    """Runs jobs in this process. Other tasks run after every slice; CPU shares have no effect."""

    def __init__(self, files: FileSystem, shares: Shares | None = None) -> None:
        self.shares = shares or Shares()
        self._files = files

    async def serve(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Returns immediately, since there are no worker processes."""
        task_status.started()
        await trio.lowlevel.checkpoint()

    async def run(self, job: Job) -> JobResult:
        """Runs one job.

        Raises:
            CorruptionError: an input is damaged.
            OSError: the output could not be written.
        """
        work = slices(self._files, job, time.monotonic, time.process_time)
        return await self.run_slices(work, Throttle(self.shares, job, trio.current_time()))

    async def run_slices(self, slices: Slices, throttle: Throttle | None = None) -> JobResult:
        """Runs a generator of slices. Cancellation closes the generator, which cleans up."""
        try:
            while True:
                try:
                    written = next(slices)
                except StopIteration as stop:
                    result: JobResult = stop.value
                    return result
                await trio.lowlevel.checkpoint()
                while throttle and (wait_s := throttle.wait_s(written, trio.current_time())):
                    await trio.sleep(wait_s)
                    written = 0
        finally:
            slices.close()


class WorkerExecutor:
    """Runs jobs in worker processes, and in this process after repeated worker failures.

    Attributes:
        pool: the worker processes.
        fallbacks: number of jobs that ran in this process.
    """

    def __init__(self, files: FileSystem, size: int) -> None:
        self.pool = WorkerPool(size)
        self.shares = self.pool.shares
        self.fallbacks = 0
        self._files = files
        self._own = InProcessExecutor(files, self.shares)

    async def serve(
        self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Owns the worker processes until cancelled, then kills them."""
        await self.pool.run(task_status=task_status)

    async def run(self, job: Job) -> JobResult:
        """Runs one job. Cancellation kills its worker.

        Raises:
            CorruptionError: an input is damaged.
            OSError: the output could not be written.
            ClosedError: the engine is closing.
        """
        if isinstance(self._files, OsFileSystem):
            job = evolve(job, directory_id=self._files.directory_id)
        for attempt in range(1, WORKER_ATTEMPTS + 1):
            try:
                return await self.pool.execute(job)
            except WorkerError as error:
                logger.warning("attempt %d: %s", attempt, error)
        self.fallbacks += 1
        return await self._own.run(job)

    async def run_slices(self, slices: Slices) -> JobResult:
        return await self._own.run_slices(slices)
