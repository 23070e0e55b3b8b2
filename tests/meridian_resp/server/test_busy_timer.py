"""The signal that interrupts long ticks."""

import os
import signal
import time
from itertools import count

import pytest

from meridian_resp.server.busy_timer import TICK_MAX_S, BusyTimer

#: The CPU time of a main thread that computes between any two signals.
BUSY = count(1).__next__


def test_work_is_called_in_a_computation_until_the_timer_is_stopped() -> None:
    calls: list[None] = []
    with BusyTimer(lambda: calls.append(None), (), time.monotonic, time.thread_time).running():
        until = time.process_time() + 5
        while len(calls) < 2:
            assert time.process_time() < until
    assert signal.getitimer(signal.ITIMER_PROF) == (0, 0)


def test_work_is_called_between_system_calls_that_use_cpu_time() -> None:
    calls: list[None] = []
    with BusyTimer(lambda: calls.append(None), (), time.monotonic, time.thread_time).running():
        until = time.thread_time() + 2
        while len(calls) < 5:
            os.urandom(1 << 22)
            assert time.thread_time() < until


def test_the_computation_of_another_thread_does_not_count() -> None:
    """The main thread may be waiting for a broken disk, and the node must then be replaced."""
    calls: list[None] = []
    with BusyTimer(lambda: calls.append(None), (), time.monotonic, lambda: 0.0).running():
        signal.raise_signal(signal.SIGPROF)
    assert not calls


def test_guarded_code_is_not_interrupted() -> None:
    calls: list[None] = []
    with BusyTimer(lambda: calls.append(None), (__name__,), time.monotonic, BUSY).running():
        signal.raise_signal(signal.SIGPROF)
        assert not calls


def test_a_callback_of_guarded_code_is_interrupted() -> None:
    calls: list[None] = []
    timer = BusyTimer(
        lambda: calls.append(None), ("_pytest.",), time.monotonic, BUSY, callbacks=(__name__,)
    )
    with timer.running():
        signal.raise_signal(signal.SIGPROF)
        assert calls


@pytest.mark.parametrize("has_ticked", [False, True])
def test_an_endless_tick_is_no_longer_interrupted(has_ticked: bool) -> None:
    calls: list[None] = []
    now = 0.0
    timer = BusyTimer(lambda: calls.append(None), (), lambda: now, BUSY)
    with timer.running():
        now += TICK_MAX_S
        if has_ticked:
            timer.reset(now)
        calls.clear()
        signal.raise_signal(signal.SIGPROF)
        assert bool(calls) is has_ticked


def test_work_is_not_called_near_the_recursion_limit() -> None:
    calls: list[None] = []

    def descend() -> None:
        try:
            descend()
        except RecursionError:
            calls.clear()
            signal.raise_signal(signal.SIGPROF)
            assert not calls

    with BusyTimer(lambda: calls.append(None), (), time.monotonic, BUSY).running():
        descend()
