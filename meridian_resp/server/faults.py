"""Unexpected exceptions: most are logged and become an error reply, but some end the process.

A failed allocation can interrupt any code, so the cached values and the batch of the tick may
have a part of a command. They must reach neither the log nor a client. The process therefore ends
without cleanup, as after kill -9. Redis also ends when an allocation fails.
"""

import logging
import os
import sys
import threading
from collections.abc import Awaitable, Callable, Iterator
from contextlib import contextmanager
from queue import SimpleQueue
from typing import NoReturn

import trio

from meridian_resp.errors import PartlyApplied

logger = logging.getLogger(__name__)


def report_fault(failure: BaseException, place: str) -> None:
    """Logs an unexpected exception. Ends the process if the data in memory may be inconsistent."""
    # Not subclasses: lupa raises one when a script reaches its own memory limit.
    if MemoryError in (type(failure), type(failure.__cause__)):
        _abort("it is out of memory", failure)
    if isinstance(failure, PartlyApplied):
        _abort("an internal error has interrupted a write", failure)
    logger.error("Internal error in %s", place, exc_info=failure)


async def run_ticks(task: Callable[[], Awaitable[None]]) -> None:
    """Runs a task that changes the keyspace.

    Its exception alone would end the process too late: another task that is already scheduled
    could still log the interrupted tick.
    """
    try:
        await task()
    except (MemoryError, PartlyApplied) as failure:
        report_fault(failure, "a tick")
        raise


async def run_watched(serve: Callable[[], Awaitable[int]]) -> int:
    """Must be the main task. Returns the result of `serve`, or ends the process if Trio fails.

    When one of Trio's own tasks fails, Trio cancels the main task. It may no longer deliver the
    results of threads, so the cleanup would wait forever, with open ports and a locked directory.
    """
    ended = trio.Event()

    async def watch() -> None:
        try:
            await ended.wait()
        finally:
            if not ended.is_set():
                _abort("its event loop has failed, probably because it is out of memory")

    async with trio.open_nursery() as nursery:
        nursery.start_soon(watch)
        try:
            code = await serve()
        finally:
            ended.set()
    return code


@contextmanager
def watching_threads() -> Iterator[None]:
    """Passes the uncaught exceptions of threads and finalizers to `report_fault`.

    If a new thread gets no memory for its first Python frame, `Thread.start` never returns, and
    so the event loop stops. Such a thread cannot run a hook that is written in Python either. The
    hook therefore only fills a queue, and a thread that already runs reports the exception.
    """
    uncaught: SimpleQueue[sys.UnraisableHookArgs | threading.ExceptHookArgs | None] = SimpleQueue()

    def watch() -> None:
        while event := uncaught.get():
            report_fault(event.exc_value or event.exc_type(), "a thread or finalizer")
            del event  # its traceback keeps the variables of all its frames

    watcher = threading.Thread(target=watch, name="faults")
    watcher.start()
    hooks = sys.unraisablehook, threading.excepthook
    sys.unraisablehook = threading.excepthook = uncaught.put
    try:
        yield
    finally:
        sys.unraisablehook, threading.excepthook = hooks
        uncaught.put(None)
        watcher.join()


def _abort(reason: str, failure: BaseException | None = None) -> NoReturn:
    try:
        logger.critical("Meridian ends immediately: %s", reason)
        if failure is not None:  # separately, because a traceback needs more memory
            logger.critical("The cause:", exc_info=failure)
    finally:
        os._exit(1)
