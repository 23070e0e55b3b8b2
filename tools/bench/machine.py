"""Describes the machine and the date of a measurement."""

import datetime
import os
import platform
from pathlib import Path

import attrs


@attrs.frozen
class Machine:
    """The machine description in every report."""

    processor: str
    cores: int
    memory_gb: float
    kernel: str
    python: str
    date: str


def this_machine() -> Machine:
    return Machine(
        processor=processor_name(),
        cores=os.cpu_count() or 1,
        memory_gb=round(os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGESIZE") / 2**30, 1),
        kernel=f"{platform.system()} {platform.release()}",
        python=platform.python_version(),
        date=datetime.datetime.now(datetime.UTC).strftime("%Y-%m-%d %H:%M UTC"),
    )


def processor_name() -> str:
    """Returns the name of the processor, or else its architecture."""
    try:
        lines = Path("/proc/cpuinfo").read_text(encoding="utf-8").splitlines()
    except OSError:
        lines = []
    names = [line.partition(":")[2].strip() for line in lines if line.startswith("model name")]
    return names[0] if names else platform.machine()


def cores_for_measuring() -> tuple[int | None, int | None]:
    """Returns (server core, load core), or (None, None) if only one core is available."""
    cores = sorted(os.sched_getaffinity(0))
    return (cores[0], cores[1]) if len(cores) > 1 else (None, None)
