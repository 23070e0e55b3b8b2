"""Calling blocking functions."""

import contextlib
import gc
import threading
import weakref

import pytest
import trio
from trio.testing import MockClock

from storage.blocking import NoThreadError, run_in_thread, run_inline, run_only_in_thread


async def test_threads_and_inline_give_the_same_results() -> None:
    here = threading.get_ident()
    assert here == await run_inline(threading.get_ident)
    assert here != await run_in_thread(threading.get_ident)
    assert 5 == await run_inline(max, 3, 5) == await run_in_thread(max, 3, 5)


async def test_errors_come_through() -> None:
    for run in (run_inline, run_in_thread):
        with pytest.raises(ZeroDivisionError):
            await run(divmod, 1, 0)


async def test_without_a_thread_calls_run_on_the_event_loop_with_a_warning_per_minute(
    no_threads: None, mock_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    for _ in range(3):
        assert await run_in_thread(threading.get_ident) == threading.get_ident()
        mock_clock.jump(40)
    assert len(caplog.records) == 2


async def test_a_call_that_needs_a_thread_is_not_made_without_one(no_threads: None) -> None:
    with pytest.raises(NoThreadError):
        await run_only_in_thread(pytest.fail)


async def test_a_call_that_raises_a_runtime_error_is_not_repeated() -> None:
    errors = [RuntimeError("second"), RuntimeError("first")]

    def fail() -> None:
        raise errors.pop()

    with pytest.raises(RuntimeError, match="first"):
        await run_in_thread(fail)


async def test_a_failed_call_frees_its_arguments_without_the_collector() -> None:
    def fail(data: set[int]) -> None:
        raise OSError(len(data))

    data = {1}
    reference = weakref.ref(data)
    gc.disable()
    try:
        with contextlib.suppress(OSError):
            await run_in_thread(fail, data)
        del data
        with trio.fail_after(10):  # the thread may not have dropped its job yet
            while reference() is not None:
                await run_in_thread(int)
    finally:
        gc.enable()
