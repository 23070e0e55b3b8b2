"""CPU time and memory of a process, read from the kernel.

The CPU time is utime + stime from `/proc/PID/stat`, but read from the process's CPU clock
(clock_getcpuclockid(3)), which counts nanoseconds instead of hundredths of a second. For a run of
50,000 operations of 2 us, `stat` has an error of 10 %. Threads are included, also those that have
ended. Child processes are counted separately: running ones by their own clocks, ended ones by the
parent's cutime + cstime.
"""

import os
import time
from pathlib import Path

import attrs

NANOSECONDS_PER_TICK = 1_000_000_000 // os.sysconf("SC_CLK_TCK")
PAGE_BYTES = os.sysconf("SC_PAGESIZE")


@attrs.frozen
class CpuTime:
    """CPU time used so far, in nanoseconds, by a process and by its children."""

    own_ns: int
    children_ns: int

    def since(self, earlier: CpuTime) -> CpuTime:
        """Returns the time used between two readings, at least 0 for the children."""
        return CpuTime(
            self.own_ns - earlier.own_ns, max(0, self.children_ns - earlier.children_ns)
        )


def cpu_time(pid: int) -> CpuTime:
    """Returns the CPU time of a process on this machine.

    Raises:
        ProcessLookupError: there is no such process.
    """
    children_ns = ended_children_ns(pid)
    for child in descendants(pid):
        try:
            children_ns += process_clock_ns(child) + ended_children_ns(child)
        except ProcessLookupError:
            continue  # it ended in the meantime
    return CpuTime(process_clock_ns(pid), children_ns)


def process_clock_ns(pid: int) -> int:
    """Returns the CPU time of all threads, user and system time together."""
    # Build the clock id like clock_getcpuclockid(3): the inverted pid, shifted left by three bits,
    # plus the clock type 2 (scheduler time).
    clock = (~pid << 3) | 2
    try:
        return time.clock_gettime_ns(clock)
    except OSError:
        user, system = stat_fields(pid)[11:13]
        return (int(user) + int(system)) * NANOSECONDS_PER_TICK


def ended_children_ns(pid: int) -> int:
    """Returns the CPU time of children that have ended and were waited for."""
    user, system = stat_fields(pid)[13:15]
    return (int(user) + int(system)) * NANOSECONDS_PER_TICK


def stat_fields(pid: int) -> list[str]:
    """Returns the fields of /proc/PID/stat from the third one (the state) on; see proc(5).

    The second field is the program name in parentheses. It may itself contain spaces and
    parentheses, so the line is split after its last parenthesis.
    """
    try:
        text = Path(f"/proc/{pid}/stat").read_text(encoding="utf-8", errors="replace")
    except FileNotFoundError as error:
        raise ProcessLookupError(pid) from error
    return text.rpartition(")")[2].split()


def descendants(pid: int) -> list[int]:
    """Returns the process ids of all running children and their children."""
    found: list[int] = []
    waiting = [pid]
    while waiting:
        parent = waiting.pop()
        for path in Path(f"/proc/{parent}/task").glob("*/children"):
            try:
                children = [int(word) for word in path.read_text(encoding="ascii").split()]
            except OSError:
                continue  # it ended in the meantime
            found += children
            waiting += children
    return found


def resident_bytes(pid: int) -> int:
    """Returns the resident memory of a process."""
    try:
        text = Path(f"/proc/{pid}/statm").read_text(encoding="ascii")
    except FileNotFoundError as error:
        raise ProcessLookupError(pid) from error
    return int(text.split()[1]) * PAGE_BYTES


def anonymous_bytes(pid: int) -> int:
    """Returns the resident memory of a process and its children without pages of files.

    The kernel cannot reclaim this memory, so it must fit into the limit of a container.
    """
    # A child that has not called exec shares the memory of its parent. Both have the same stack
    # address, so each address is counted only once.
    pages_by_stack: dict[str, int] = {}
    for process in (pid, *descendants(pid)):
        try:
            stack = stat_fields(process)[25]
            fields = Path(f"/proc/{process}/statm").read_text(encoding="ascii").split()
        except OSError:
            continue  # it ended in the meantime
        pages_by_stack.setdefault(stack, int(fields[1]) - int(fields[2]))
    return sum(pages_by_stack.values()) * PAGE_BYTES
