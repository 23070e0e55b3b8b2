"""The worker process that runs flushes and compactions. `pool.worker_command` starts it.

It writes a greeting, then reads jobs from stdin and writes the results to stdout until stdin ends
(frames.py). It only reads and writes files of the job's directory, without manifest, engine or
event loop, so it starts in a tenth of a second.

It must not outlive its parent. Between the slices of a job, every fraction of a millisecond, it
checks whether stdin was closed, which the kernel does when the parent dies. The wait in this check
also limits the bytes written per second.

A worker that shares a core with the server must not delay clients. The scheduler assigns the core
for 3 to 4 ms at a time, whatever the niceness. So after a burst of `BURST_S` the worker sleeps,
long enough to stay within its CPU share, which it reads from shared memory after each burst
(shares.py). With more cores than `SHARED_CORES_MAX` it does not sleep.

Python returns little memory to the system. After a job that needed much of it, the process exits,
and the pool starts another one on demand. The cyclic garbage collector runs only between jobs,
because it doubled the time of a flush (measured 2026-11).
"""

import gc
import os
import select
import signal
import time
import traceback
from collections.abc import Callable, Generator, Sequence

from attrs import evolve

from storage.compaction.flush import flush
from storage.compaction.frames import (
    HEAD_BYTES,
    Kind,
    decode_head,
    encode_error,
    encode_message,
    read_greeting,
)
from storage.compaction.job import FlushJob, Job, JobResult, decode_job, encode_result
from storage.compaction.merge import compact
from storage.compaction.shares import WHOLE_PERCENT, Shares, Throttle
from storage.files import FileSystem
from storage.os_files import OsFileSystem

MEMORY_BYTES_MAX = 256 << 20
NICENESS = 3  # clients have priority, but flushes must not starve, since writers wait for them
#: CPU time between two sleeps, in seconds. Short bursts delay many requests a little, long bursts
#: delay a few requests by more. Jobs with a small share use long bursts: these are so rare that
#: they delay less than 1 % of the requests, and they make better use of the CPU caches
#: (2026-11-29).
BURST_S = 0.0002
LONG_BURST_S = 0.003
LONG_BURST_PERCENT_MAX = 6
#: With this many cores or fewer, the worker probably shares a core with the server or its clients.
SHARED_CORES_MAX = 2
#: Maximum sleep, also after a long slice (values of megabytes), so that the worker notices the end
#: of its parent and changes of its share.
_NAP_S_MAX = 0.2
#: Minimum sleep, which leaves the core to the server even if the job is behind schedule.
_NAP_S_MIN = 0.0005
#: Time spent waiting for the core is subtracted from later sleeps, up to this limit.
_ARREARS_S_MAX = 0.05


class ParentGoneError(Exception):
    """Stdin was closed during a job: the parent exited or no longer needs the result."""


class Pace:
    """Computes how long to sleep between bursts, to stay within the CPU share.

    After a sleep, the worker may have to wait for the core longer than it uses it. That time
    counts as part of the sleep. Otherwise the job would get only half of its share.
    """

    def __init__(self, share_percent: Callable[[], int], cpu_s: float, now: float) -> None:
        """Starts with the current CPU time and clock time, both in seconds."""
        self._share_percent = share_percent
        self._began_cpu_s = cpu_s
        self._due = now

    def nap_s(self, cpu_s: float, now: Callable[[], float]) -> float:
        """Returns the seconds to sleep; 0 during a burst or with a share of 100 %."""
        burst_s = cpu_s - self._began_cpu_s
        if burst_s < BURST_S:
            return 0.0
        share = self._share_percent()
        if share <= LONG_BURST_PERCENT_MAX and burst_s < LONG_BURST_S:
            return 0.0
        self._began_cpu_s = cpu_s
        time_s = now()
        if share >= WHOLE_PERCENT:
            self._due = time_s
            return 0.0
        self._due = max(self._due, time_s - _ARREARS_S_MAX) + burst_s * WHOLE_PERCENT / share
        self._due = min(self._due, time_s + _NAP_S_MAX)
        return min(_NAP_S_MAX, max(_NAP_S_MIN, self._due - time_s))


def run_job(
    job: Job,
    shares: Shares,
    wait: Callable[[float], None],
    nap: Callable[[float], None] | None = None,
) -> JobResult:
    """Runs a job and calls `wait` after every slice with the seconds to wait, which may be 0.

    `nap` is called after every burst with the seconds to sleep; None disables these sleeps.
    """
    files = OsFileSystem(job.directory, job.directory_id)
    throttle = Throttle(shares, job, time.monotonic())
    pace = Pace(lambda: shares.percent(job), time.process_time(), time.monotonic())
    work = slices(files, job, time.monotonic, time.process_time)
    try:
        while True:
            try:
                written = next(work)
            except StopIteration as end:
                result: JobResult = end.value
                return result
            wait_s = throttle.wait_s(written, time.monotonic())
            wait(wait_s)
            while wait_s:
                wait_s = throttle.wait_s(0, time.monotonic())
                wait(wait_s)
            if nap is not None:
                nap_s = pace.nap_s(time.process_time(), time.monotonic)
                if nap_s:
                    nap(nap_s)
    finally:
        work.close()


def main(arguments: Sequence[str] = ()) -> int:
    """Runs jobs until stdin ends; returns the exit status.

    `arguments` contains the descriptor of `Shares`, or is empty; then there are no limits.
    """
    # Terminals and service managers signal the whole process group. The parent decides when to
    # stop.
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)
    gc.disable()
    gc.freeze()
    os.nice(NICENESS)
    # Results go to the original stdout. Any other output goes to stderr, so it cannot corrupt
    # them.
    output = os.dup(1)
    os.dup2(2, 1)
    poller = select.poll()
    # No event is requested: poll only reports that the other end was closed.
    poller.register(0, 0)

    shares = Shares.attach(int(arguments[0])) if arguments else Shares()

    def wait(seconds: float) -> None:
        if poller.poll(seconds * 1000):
            raise ParentGoneError

    try:
        _write(output, read_greeting())  # after all imports, which an installation may overlap
        while True:
            head = _read(HEAD_BYTES)
            if head is None:
                return 0
            body = _read(decode_head(head)[0])
            if body is None:
                return 0
            answer = _answer(body, wait, shares)
            gc.collect()  # the traceback of an error can keep inputs mapped
            _write(output, answer)
            if _is_large():
                return 0
    except ParentGoneError, BrokenPipeError:
        return 0


def slices(
    files: FileSystem,
    job: Job,
    monotonic: Callable[[], float],
    process_time: Callable[[], float],
) -> Generator[int, None, JobResult]:
    """Runs a job as a generator that yields after every few milliseconds of work.

    Yields the bytes read or written by each slice and returns the result. The two clocks, in
    seconds, are used to fill in its durations. For errors and clean-up, see `flush.flush` and
    `merge.compact`.
    """
    started, cpu_started = monotonic(), process_time()
    if isinstance(job, FlushJob):
        result = yield from flush(files, job)
    else:
        result = yield from compact(files, job)
    return evolve(result, duration_s=monotonic() - started, cpu_s=process_time() - cpu_started)


def _answer(body: bytes, wait: Callable[[float], None], shares: Shares) -> bytes:
    try:
        job = decode_job(body)
        is_core_shared = len(os.sched_getaffinity(0)) <= SHARED_CORES_MAX
        result = run_job(job, shares, wait, time.sleep if is_core_shared else None)
    except ParentGoneError:
        raise
    except Exception as error:  # the parent must get a reply in any case
        kind, text = encode_error(error, traceback.format_exc())
        return encode_message(kind, text, leaving=_is_large())
    return encode_message(Kind.RESULT, encode_result(result), leaving=_is_large())


def _is_large() -> bool:
    """Returns whether the process has used too much memory to be kept."""
    # Not getrusage: its peak includes the memory that was inherited from the parent.
    try:
        with open("/proc/self/status", "rb") as status:
            fields = dict(line.split(b":", 1) for line in status if b":" in line)
    except OSError:
        return False
    return int(fields[b"VmHWM"].split()[0]) * 1024 > MEMORY_BYTES_MAX


def _read(length: int) -> bytes | None:
    """Reads exactly `length` bytes from stdin; None if it ended."""
    parts = []
    while length:
        part = os.read(0, min(length, 1 << 20))
        if not part:
            return None
        parts.append(part)
        length -= len(part)
    return b"".join(parts)


def _write(descriptor: int, data: bytes) -> None:
    view = memoryview(data)
    while view:
        view = view[os.write(descriptor, view) :]
