"""The pool of worker processes, used by the serving process.

`run` owns the processes. It has one task per worker, which sends a job to the most recently used
idle process, or starts a new one. When `run` ends, all processes have been killed and reaped. If
the serving process dies, its workers notice the end of stdin within a slice and exit (worker.py),
so no process is orphaned.

`execute` may be called from any task. Cancelling it kills the worker that runs the job and returns
when that process is dead. A job is tried once: the caller decides whether to retry it.
"""

import logging
import os
import subprocess
import sys
from collections.abc import Sequence
from importlib.util import find_spec

import trio
from attrs import define, field, frozen

from storage.compaction.frames import (
    HEAD_BYTES,
    MESSAGE_BYTES_MAX,
    Kind,
    decode_error,
    decode_head,
    encode_message,
    read_greeting,
)
from storage.compaction.job import Job, JobResult, decode_result, encode_job
from storage.compaction.shares import Shares
from storage.errors import ClosedError, CorruptionError, StorageError, WorkerError

logger = logging.getLogger(__name__)

#: Read at import, so it describes the code that this process runs.
GREETING = read_greeting()
START_TIMEOUT_S = 30.0
STOP_CHECK_S = 10.0
JOBS_WAITING_MAX = 64
_WORKER_PACKAGES = (
    "storage",
    "attr",
    "attrs",
    "crc32c",
    "msgspec",
    "sortedcontainers",
    "zstandard",
)
_START_WORKER = """\
import os, sys
sys.path += sys.argv.pop(1).split(os.pathsep)
from storage.compaction.worker import main
sys.exit(main(sys.argv[1:]))"""


@frozen
class WorkerPoolStatistics:
    workers: int
    busy: int
    waiting: int
    jobs: int
    failures: int
    processes_started: int


@define(eq=False)
class _Request:
    """A job and its outcome."""

    job: Job
    done: trio.Event = field(factory=trio.Event)
    scope: trio.CancelScope = field(factory=trio.CancelScope)
    is_taken: bool = False
    result: JobResult | None = None
    error: StorageError | OSError | None = None

    def settle(self) -> None:
        """Wakes the caller. A request without a result or an error fails with `ClosedError`."""
        if self.result is None and self.error is None:
            self.error = ClosedError()
        self.done.set()


class WorkerPool:
    """A pool of at most `size` worker processes."""

    def __init__(self, size: int, command: Sequence[str] | None = None) -> None:
        """Creates the pool. `run` starts the processes on demand.

        Args:
            size: number of workers, at least one.
            command: command that starts a worker; None starts `worker` with this Python.
        """
        assert size >= 1, size
        self._size = size
        self._command = command
        self.shares = Shares()
        self._send, self._receive = trio.open_memory_channel[_Request](JOBS_WAITING_MAX)
        self._is_running = False
        self._busy = 0
        self._jobs = 0
        self._failures = 0
        self._processes_started = 0
        self._pids: set[int] = set()
        #: Idle processes, the most recently used one last.
        self._idle: list[_Worker] = []

    @property
    def pids(self) -> frozenset[int]:
        """Process ids of the live workers."""
        return frozenset(self._pids)

    def statistics(self) -> WorkerPoolStatistics:
        return WorkerPoolStatistics(
            workers=self._size,
            busy=self._busy,
            waiting=self._receive.statistics().current_buffer_used,
            jobs=self._jobs,
            failures=self._failures,
            processes_started=self._processes_started,
        )

    async def run(self, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED) -> None:
        """Owns the worker processes until cancelled. Running jobs then fail with `ClosedError`."""
        self.shares.open()
        self._is_running = True
        try:
            async with trio.open_nursery() as nursery:
                for _ in range(self._size):
                    nursery.start_soon(self._serve)
                task_status.started()
        finally:
            self._is_running = False
            self._refuse_waiting()
            while self._idle:
                await self._end(self._idle.pop())
            self.shares.close()

    async def execute(self, job: Job) -> JobResult:
        """Runs a job in a worker and returns its result. Cancellation kills the worker.

        Raises:
            CorruptionError: an input is damaged.
            OSError: the worker could not read or write a file, for example because the disk is
                full.
            WorkerError: the worker died or failed otherwise, or too many jobs are waiting.
            ClosedError: the pool is not running, or was stopped.
        """
        if not self._is_running:
            raise ClosedError
        request = _Request(job)
        try:
            self._send.send_nowait(request)
        except trio.WouldBlock:
            detail = f"{JOBS_WAITING_MAX} jobs are already waiting"
            raise WorkerError(type(job).__name__, detail) from None
        try:
            await request.done.wait()
        except trio.Cancelled:
            request.scope.cancel()
            if request.is_taken:
                # The process could still write until it is dead.
                with trio.CancelScope(shield=True):
                    await request.done.wait()
            raise
        if request.error is not None:
            try:
                raise request.error
            finally:
                request.error = None  # its traceback refers to the request: a reference cycle
        assert request.result is not None
        return request.result

    async def _serve(self) -> None:
        """Runs requests, one at a time."""
        while True:
            request = await self._receive.receive()
            if request.scope.cancel_called:
                continue  # the caller was cancelled
            self._busy += 1
            request.is_taken = True
            worker: _Worker | None = None
            try:
                with request.scope:
                    worker = await self._take_idle() or await self._start()
                    request.result = await worker.perform(request.job)
            except (StorageError, OSError) as error:
                request.error = error
                self._failures += 1
            finally:
                if worker is not None and worker.is_usable:
                    self._idle.append(worker)
                elif worker is not None:
                    # The process must be dead, and no longer write, before the caller learns of a
                    # failure.
                    await self._end(worker)
                self._busy -= 1
                self._jobs += 1
                request.settle()

    async def _take_idle(self) -> _Worker | None:
        """Returns the most recently used idle process, so that no more are started than needed."""
        while self._idle:
            worker = self._idle.pop()
            if not worker.has_ended():
                return worker
            # It was killed while idle; another process takes its place.
            await self._end(worker)
        return None

    async def _start(self) -> _Worker:
        """Starts a process and waits for its greeting. A process that fails to start is killed."""
        with trio.CancelScope(shield=True):  # otherwise the process could start and be lost
            try:
                process = await trio.lowlevel.open_process(
                    self._command or worker_command(self.shares.descriptor),
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    pass_fds=(self.shares.descriptor,),
                )
            # Python was removed, or a limit allows no process, or no thread that would start it.
            except (OSError, RuntimeError) as error:
                raise WorkerError("start", str(error)) from error
        worker = _Worker(process)
        self._processes_started += 1
        self._pids.add(process.pid)
        try:
            with trio.fail_after(START_TIMEOUT_S):
                await worker.greet()
        except trio.TooSlowError:
            await self._end(worker)
            raise WorkerError("start", f"no greeting within {START_TIMEOUT_S} s") from None
        except BaseException:
            await self._end(worker)
            raise
        return worker

    async def _end(self, worker: _Worker) -> None:
        """Kills a process and waits for its end, even if cancelled."""
        with trio.CancelScope(shield=True):
            await worker.end()
        self._pids.discard(worker.pid)

    def _refuse_waiting(self) -> None:
        while True:
            try:
                request = self._receive.receive_nowait()
            except trio.WouldBlock:
                return
            request.settle()


class _Worker:
    """One process. `is_usable` is False when it must not get another job."""

    def __init__(self, process: trio.Process) -> None:
        assert process.stdin is not None and process.stdout is not None
        self._process = process
        self._stdin = process.stdin
        self._stdout = process.stdout
        self._is_stop_reported = False
        self.pid = process.pid
        self.is_usable = False

    def has_ended(self) -> bool:
        return self._process.poll() is not None

    async def greet(self) -> None:
        """Waits for the greeting."""
        greeting = await self._read(len(GREETING), "start")
        if greeting != GREETING:
            raise WorkerError(
                "start",
                f"the worker greeted with {greeting!r}, so another build of Meridian is "
                "installed. Restart the server. Until then it writes its tables without workers",
            )
        self.is_usable = True

    async def perform(self, job: Job) -> JobResult:
        """Sends a job and returns its result. Raises the errors of `WorkerPool.execute`."""
        name = type(job).__name__
        body = encode_job(job)
        if len(body) >= MESSAGE_BYTES_MAX:
            raise WorkerError(name, f"with its long keys, the job has {len(body)} bytes")
        # An exception before the end of the answer leaves the pipes in an unknown state.
        self.is_usable = self._is_stop_reported = False
        try:
            await self._stdin.send_all(encode_message(Kind.JOB, body))
        except trio.BrokenResourceError:
            raise WorkerError(name, "the worker exited") from None
        try:
            length, kind, leaving = decode_head(await self._read(HEAD_BYTES, name))
        except CorruptionError as error:  # very long keys can make a result too long
            raise WorkerError(name, error.detail) from None
        body = await self._read(length, name)
        self.is_usable = not leaving
        if kind is Kind.RESULT:
            return decode_result(body)
        raise decode_error(kind, body, name)

    async def end(self) -> None:
        """Kills the process and waits for its end."""
        self.is_usable = False
        self._process.kill()
        await self._process.wait()
        await self._stdin.aclose()
        await self._stdout.aclose()

    async def _read(self, length: int, job: str) -> bytes:
        parts = []
        while length:
            part = await self._receive(length)
            if not part:
                status = await self._process.wait()
                raise WorkerError(job, f"the worker ended with status {status}")
            parts.append(bytes(part))
            length -= len(part)
        return b"".join(parts)

    async def _receive(self, length: int) -> bytes | bytearray:
        """Reports a stopped process, but keeps it: a debugger or a CPU limiter may continue it."""
        while not self._is_stop_reported:
            with trio.move_on_after(STOP_CHECK_S):
                return await self._stdout.receive_some(length)
            if self._is_stopped():
                self._is_stop_reported = True
                logger.warning(
                    "the worker process %d was stopped by a signal. Writes will be refused while "
                    "flushes wait for it. Send it SIGCONT, or SIGKILL to replace it",
                    self.pid,
                )
        return await self._stdout.receive_some(length)

    def _is_stopped(self) -> bool:
        try:
            return os.waitid(os.P_PID, self.pid, os.WSTOPPED | os.WNOHANG) is not None
        except ChildProcessError:  # it has just ended
            return False


def worker_command(shares: int | None = None) -> list[str]:
    """Returns the command that starts a worker with this Python.

    The worker imports packages only from where this process found them. The current directory,
    which may belong to another user, and PYTHONPATH are not used.

    `shares` is `Shares.descriptor`. Without it, the worker has no limits.
    """
    roots = dict.fromkeys(map(_import_root, _WORKER_PACKAGES))
    # -I ignores PYTHONUTF8, but both processes must encode the paths of jobs in the same way.
    options = ["-I", "-S", "-X", f"utf8={sys.flags.utf8_mode}"]
    command = [sys.executable, *options, "-c", _START_WORKER, os.pathsep.join(roots)]
    return command if shares is None else [*command, str(shares)]


def _import_root(package: str) -> str:
    """Returns the directory from which this process imported a package or module."""
    spec = find_spec(package)
    assert spec is not None and spec.origin is not None, package
    place = spec.submodule_search_locations or [spec.origin]
    return os.path.dirname(os.path.abspath(place[0]))
