"""Computes CPU shares for workers, and pauses for writers, from the amount of pending work.

Pure functions of the number of memtables that wait for a flush and the number of level-0 tables.
While there is little to do, workers get a small CPU share, so that they do not disturb a server on
the same core (worker.py). The share grows with the pending work. Writers are slowed only if that
is not enough.
"""

import math

from storage.compaction.shares import WHOLE_PERCENT
from storage.options import StorageOptions

#: The "gentle" CPU shares in percent, which apply while little work is pending: the share of a
#: compaction, and the maximum share of a flush.
GENTLE_PERCENT = 10
GENTLE_FLUSH_PERCENT = 20
#: Minimum CPU share of a flush. A lower share would keep the memtable in memory for longer.
LEAST_FLUSH_PERCENT = 2
#: A flush should end within this fraction of the time that the next memtable takes to fill.
_FLUSH_WITHIN = 0.6
#: Number of sealed memtables at which a flush gets more CPU; with one more it gets 100 %.
_FLUSH_HURRIES_AT = 2
_HURRY_PERCENT = 40
_HURRY_LEAST_PERCENT = 15
_HURRY_FACTOR = 3
#: (fraction of `level0_tables_slow` reached by level 0, CPU percent of a compaction).
_COMPACTION_PERCENT = ((0.75, WHOLE_PERCENT), (0.5, _HURRY_PERCENT))
#: Fraction of `sealed_memtables_max` at which back-pressure begins.
_DELAY_FROM = 0.5
#: Fraction of the maximum pause that is used until a limit is reached.
_GENTLE_DELAY = 0.1


def gentle_flush_percent(cpu_s: float, filling_s: float) -> int:
    """Returns the CPU share of a flush while writers do not wait for it.

    The flush should end well before the next memtable is full, assuming that it fills as fast as
    the last one. A lower share for a longer time is better: clients hardly notice a worker that
    takes 5 % of their core for seconds, but do notice one that takes 20 % for one second.

    Args:
        cpu_s: estimated CPU time of the flush.
        filling_s: time in which its memtable was filled.
    """
    if cpu_s >= filling_s:
        return GENTLE_FLUSH_PERCENT
    percent = math.ceil(WHOLE_PERCENT * cpu_s / (filling_s * _FLUSH_WITHIN))
    return min(GENTLE_FLUSH_PERCENT, max(LEAST_FLUSH_PERCENT, percent))


def flush_percent(sealed: int, gentle_percent: int, options: StorageOptions) -> int:
    """Returns the CPU share of a flush. It reaches 100 % before writers are slowed.

    With one sealed memtable, the flush gets `gentle_percent`. If a second memtable is sealed
    before that flush ends, the share was too small and is raised.
    """
    if sealed >= _DELAY_FROM * options.sealed_memtables_max or sealed > _FLUSH_HURRIES_AT:
        return WHOLE_PERCENT
    if sealed < _FLUSH_HURRIES_AT:
        return gentle_percent
    return max(_HURRY_LEAST_PERCENT, min(_HURRY_PERCENT, _HURRY_FACTOR * gentle_percent))


def compaction_percent(level0_tables: int, options: StorageOptions) -> int:
    """Returns the CPU share of a compaction for this number of tables in level 0."""
    reached = level0_tables / options.level0_tables_slow
    for least, percent in _COMPACTION_PERCENT:
        if reached >= least:
            return percent
    return GENTLE_PERCENT


def delay_s(sealed: int, level0_tables: int, options: StorageOptions) -> float:
    """Returns the pause of writers per tick in seconds; 0.0 unless workers fall behind."""
    flushes = sealed / options.sealed_memtables_max
    beyond = level0_tables - options.level0_tables_slow
    tables = beyond / (options.level0_tables_stop - options.level0_tables_slow)
    urgency = min(1.0, max(tables, flushes if flushes >= _DELAY_FROM else 0.0))
    if urgency < 1.0:
        # A tick is about 2 ms of work. Pauses of similar length already give workers most of a
        # shared core, and hardly affect clients that only read. The full pause is the last resort.
        urgency *= _GENTLE_DELAY
    return options.background_delay_s_max * max(0.0, urgency)
