"""Jobs: long work that a command needs first, done in slices while other clients are served.

The handler asks for the result of a job. Until there is one, it gets `NotInMemory`, and dispatch
runs the slices and then the command again. So the command takes effect in one tick and passes all
checks at that moment, for example that this node still leads the partition.

A job depends on some keys. Their values stay cached while a command waits for the job. If one of
them changes, the job is stale and starts again. To make that rare, a job can lock its keys:
commands that change their elements wait. Each such command waits only once, and a job that has
restarted too often runs to its end at once, so neither writers nor jobs starve.

A command that needs many collections looks up all earlier ones again in each attempt. One attempt
per collection would take quadratic time. So after each wait, the next loads may run some *spare
slices* at once, in proportion to the jobs that have ended. A load of one slice also uses a spare
slice, and then stays cached like the others. A long load still takes an attempt of its own.
docs/large-collections.md has the costs.

Some jobs need far more memory than their request and their keys. They pass through a `JobQueue`.
"""

import traceback
from collections import deque
from collections.abc import Callable, Generator, Hashable, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Final, cast

from meridian_resp.errors import CommandError, PartlyApplied

if TYPE_CHECKING:
    from storage.group_log import GroupLog

#: Yields after each slice of about half a millisecond, and returns the result.
type Steps[T] = Generator[None, None, T]

#: A writer stops waiting for a job after this many checks without progress. Jobs stall if their
#: clients are paused, or if the writer is a script.
_IDLE_SLICES_MAX: Final = 16
#: A job pauses while this many of its slices are not committed.
_UNCOMMITTED_SLICES_MAX: Final = 16
#: A higher value shortens the pauses of other clients. At 16, the repeated lookups take a small
#: part of the time of the loads.
_JOBS_PER_SPARE_SLICE: Final = 16
_SPARE_SLICES_MAX: Final = 1024
#: Any command may use the spare slices, so they must not all go to one large collection.
_SPARE_SLICES_PER_LOAD_MAX: Final = 16
#: A higher value takes more memory, but needs more slow jobs to hold up the queue.
_RUNNING_PER_QUEUE_MAX: Final = 4


class NotInMemory(Exception):
    """A command needs data that is not in memory: elements on disk, or a long computation.

    The command is aborted and runs again after `load`.

    Args:
        load: loads the data, in slices of at most a millisecond.
        job: the job that `load` runs, if any. It ends with the tick unless it has waiters.
        subject: what is loaded; by default the job. When a load completes, so do all others with
            the same subject.
    """

    def __init__(
        self, load: Generator[None], job: Job | None = None, subject: object = None
    ) -> None:
        super().__init__()
        self.load = load
        self.job = job
        self.subject = job if subject is None else subject


class NextTick(NotInMemory):
    """A command lacks nothing, but lets other clients run first."""

    def __init__(self) -> None:
        super().__init__(None for _ in range(0))


def finish[T](steps: Steps[T]) -> T:
    """Runs all slices without a pause."""
    while True:
        try:
            next(steps)
        except StopIteration as stop:
            return cast(T, stop.value)


class JobQueue:
    """Unfinished jobs in the order of their start. Only the first few get slices.

    A command that cannot wait, as in a transaction, still runs its job at once. The jobs must not
    write.
    """

    def __init__(self) -> None:
        self.jobs: dict[Job, None] = {}

    @property
    def is_full(self) -> bool:
        """Whether a new job would have to wait."""
        return len(self.jobs) >= _RUNNING_PER_QUEUE_MAX


class Job:
    """Work in slices. Every command that waits for it may run the next slice.

    Attributes:
        log: in a cluster, the log that the job writes to, if any.
        lockers: the jobs whose locks this job waits for.
        waiters: one function per waiting command, which returns whether it still needs the job.
        turns: how often the job has had the chance to run a slice. Commands that wait for its lock
            use this to detect that it has stalled.
        refusal: the error for the command of a job that must not start again; see `refuse`.
        is_removal, is_paused: see `Jobs.pause_removals`.
        applied: `log.applied` at the last call of `Jobs.refuse_stalled`.
        advanced_at: when that method last found a new commit, or that the job could run.
        stall_error: set by that method for a removal; see `is_stalled`.
    """

    def __init__(
        self,
        steps: Steps[object],
        log: GroupLog | None,
        locks: bool,
        lockers: Sequence[Job],
        queue: JobQueue | None,
    ) -> None:
        self._steps = steps
        self._queue = queue
        if queue is not None:
            queue.jobs[self] = None
        self.log = log
        self.locks = locks
        self.lockers = lockers
        self.waiters: list[Callable[[], bool]] = []
        self.restarts = self.turns = 0
        self.is_done = self.is_stale = self.is_removal = self.is_paused = False
        self.result: object = None
        self.failure: Exception | None = None
        self.refusal = self.stall_error = ""
        self.applied, self.advanced_at = -1, 0.0
        #: The log's last index at the start of each recent slice.
        self._entries: deque[int] = deque(maxlen=_UNCOMMITTED_SLICES_MAX)

    def step(self) -> None:
        if self.log is not None:
            self._entries.append(self.log.last)
        try:
            next(self._steps)
        except StopIteration as stop:
            self._set_done()
            self.result = stop.value
        except MemoryError, PartlyApplied:
            raise  # the slice may have changed data, so this tick must not be logged
        except Exception as failure:
            # The local variables of the frames may hold a million elements.
            traceback.clear_frames(failure.__traceback__)
            self._set_done()
            self.failure = failure

    def _set_done(self) -> None:
        self.is_done = True
        if self._queue is not None:
            del self._queue.jobs[self]
            self._queue = None

    def run(self) -> Steps[None]:
        """Runs the remaining slices. Errors are raised when the command runs again."""
        while not self.is_done:
            self.step()
            yield

    @property
    def is_queued(self) -> bool:
        """Whether the job waits for earlier ones in its queue."""
        queue = self._queue
        return queue is not None and self not in islice(queue.jobs, _RUNNING_PER_QUEUE_MAX)

    @property
    def must_wait(self) -> bool:
        """Whether the next slice must wait for a commit, for earlier jobs or for disk space.

        It waits for a commit if this job or one of `lockers` has too many uncommitted slices, or
        would keep its log full.
        """
        if self.is_done:
            return False
        if self.is_paused or self.is_queued:
            return True
        if self.log is not None:
            # If the entries that filled the log are applied, it is the jobs that keep it full.
            keeps_full = 0 < self.log.full_index <= self.log.applied
            return keeps_full or self._entries[0] > self.log.applied
        return any(job.must_wait for job in self.lockers)

    @property
    def is_stalled(self) -> bool:
        """Whether the commands that wait for this removal must fail with `stall_error`."""
        if not self.stall_error or self.log is None:
            return False
        return self.applied == self.log.applied and self.must_wait

    def cancel(self) -> None:
        self._steps.close()
        self._set_done()
        self.is_stale = True
        self.result = self.failure = None

    def refuse(self, text: str) -> None:
        """Cancels the job, and makes its command fail with this error."""
        self.cancel()
        self.refusal = text


class Jobs[D]:
    """The jobs of a node. `D` is a database, which jobs use only as an identity.

    Attributes:
        by_name: all jobs, in the order of their first start.
        by_place: the jobs that read each key.
        json_queue: for JSON commands, whose decoded documents take up to 45 times their size.
    """

    def __init__(self) -> None:
        self.by_name: dict[Hashable, Job] = {}
        self.by_place: dict[tuple[D, bytes], list[Job]] = {}
        self.json_queue = JobQueue()
        #: The keys that each job reads, and the database that it writes to.
        self._uses: dict[Job, tuple[list[tuple[D, bytes]], D | None]] = {}
        self._spare_slices = 0
        self.are_removals_paused = False
        #: The loads that spare slices have finished in this tick, until they get a waiter.
        self._loaded_at_once: list[Job] = []

    def result[T](
        self,
        name: Hashable,
        places: Sequence[tuple[D, bytes]],
        steps: Steps[T],
        *,
        target: D | None = None,
        log: GroupLog | None = None,
        locks: bool = False,
        lockers: Sequence[Job] = (),
        is_load: bool = False,
        is_removal: bool = False,
        queue: JobQueue | None = None,
    ) -> T:
        """Returns the result of the job with this name, or raises its error.

        If there is no such job, a new one is created from `steps`, and its first slice runs now,
        unless its queue is full. A job that locks its keys belongs to one command, and is removed
        when that command gets the result.

        Args:
            is_load: the job returns a value and writes nothing, so it may use spare slices.
            is_removal: the job writes the tombstones of a removed range.

        Raises:
            NotInMemory: the job has more slices.
        """
        job = old = self.by_name.get(name)
        if old is not None and old.refusal:
            self._remove(name)
            raise CommandError(old.refusal)
        if job is None or job.is_stale:
            job = Job(steps, log, locks, lockers, queue)
            if is_removal:
                job.is_removal, job.is_paused = True, self.are_removals_paused
            if old is not None:
                job.waiters, job.restarts = old.waiters, old.restarts + 1
                self._end(old)
            self._add(name, job, list(dict.fromkeys(places)), target)
            if not job.is_queued:
                job.step()
            # A restarted job may have earlier waiters, which this command must not overtake.
            if is_load and old is None and self._spare_slices and self._run_spare_slices(job):
                return cast(T, job.result)
        if not job.is_done:
            self._spare_slices = self._spare_slices_max()
            raise NotInMemory(job.run(), job)
        result, failure = job.result, job.failure
        if locks or not job.waiters:
            self._remove(name)
        if failure is not None:
            try:
                raise failure
            finally:
                del failure  # its traceback refers to this frame, which would be a reference cycle
        return cast(T, result)

    def _run_spare_slices(self, job: Job) -> bool:
        """Runs spare slices of a load; returns whether it has ended without an error."""
        if job.is_done:  # a load of one slice must stay cached too, or each attempt repeats it
            self._spare_slices -= 1
        for _ in islice(job.run(), min(self._spare_slices, _SPARE_SLICES_PER_LOAD_MAX)):
            self._spare_slices -= 1
        if job.result is not None:
            self._loaded_at_once.append(job)
        return job.result is not None

    def _spare_slices_max(self) -> int:
        ended = sum([job.is_done for job in self.by_name.values()])
        return min(ended // _JOBS_PER_SPARE_SLICE, _SPARE_SLICES_MAX)

    def add_waiter(self, missing: NotInMemory, is_waiting: Callable[[], bool]) -> None:
        """Keeps the job of an aborted command, and the loads that spare slices have finished.

        These can include loads of other commands in this tick, which then stay cached longer.
        """
        for job in filter(None, [missing.job, *self._loaded_at_once]):
            job.waiters.append(is_waiting)
        self._loaded_at_once.clear()

    def wait_for_locks(self, database: D, key: bytes) -> None:
        """Raises NotInMemory if a command should wait before it changes the elements of a key."""
        place = database, key
        # A queued job locks its keys only after a restart. Without that lock, writers would
        # restart it until it runs without slices.
        locking = [
            job
            for job in self.by_place.get(place, ())
            if job.locks and not job.is_stale and (job.restarts or not job.is_queued)
        ]
        if locking:
            self.result(place, (), _until_ended(locking), lockers=locking)

    def _add(
        self, name: Hashable, job: Job, places: list[tuple[D, bytes]], target: D | None
    ) -> None:
        self.by_name[name] = job
        self._uses[job] = places, target
        for place in places:
            self.by_place.setdefault(place, []).append(job)

    def _remove(self, name: Hashable) -> None:
        self._end(self.by_name.pop(name))

    def _end(self, job: Job) -> None:
        job.cancel()
        job.waiters = []  # the waiters refer to the job, so this breaks a reference cycle
        places, _ = self._uses.pop(job)
        for place in places:
            self.by_place[place].remove(job)
            if not self.by_place[place]:
                del self.by_place[place]

    def remove_unneeded(self) -> None:
        """Ends the jobs that no command waits for. Must be called between ticks."""
        for name, job in list(self.by_name.items()):
            job.waiters = [is_waiting for is_waiting in job.waiters if is_waiting()]
            if not job.waiters:
                self._remove(name)
        self._loaded_at_once.clear()
        if self._spare_slices:
            self._spare_slices = min(self._spare_slices, self._spare_slices_max())

    def pause_removals(self, is_paused: bool) -> None:
        """Sets whether removals wait, because their tombstones would fill the disk."""
        self.are_removals_paused = is_paused
        for job in self.by_name.values():
            job.is_paused = is_paused and job.is_removal

    def refuse_stalled(self, now: float, timeout_s: float, text: str) -> None:
        """Refuses the drafts that have waited this long without a commit. Call it regularly.

        A removal does not belong to one command. It stays, and only becomes stalled.
        """
        for job in self.by_name.values():
            if job.log is None:
                continue
            if job.applied != job.log.applied or job.is_paused or not job.must_wait:
                job.applied, job.advanced_at, job.stall_error = job.log.applied, now, ""
            elif now - job.advanced_at >= timeout_s:
                if job.is_removal:
                    job.stall_error = text
                else:
                    job.refuse(text)

    def cancel(self, database: D) -> None:
        """Marks all jobs that use a database as stale."""
        for job, (places, target) in self._uses.items():
            if target is database or any(place[0] is database for place in places):
                job.cancel()

    def changed(self, database: D, key: bytes) -> None:
        """Marks the jobs that read a key as stale."""
        for job in self.by_place.get((database, key), ()):
            job.cancel()


def _until_ended(jobs: list[Job]) -> Steps[None]:
    """Waits for jobs as long as they advance, and cancels them otherwise."""
    idle = 0
    while not all(job.is_stale for job in jobs):
        before = sum([job.turns for job in jobs])
        yield
        idle = idle + 1 if before == sum([job.turns for job in jobs]) else 0
        if idle > _IDLE_SLICES_MAX:
            for job in jobs:
                job.cancel()
