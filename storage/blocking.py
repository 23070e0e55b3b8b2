"""Blocking calls are made through an injected function: in threads, or directly in simulations."""

import logging
import math
from typing import TYPE_CHECKING, Final, Protocol

import trio

if TYPE_CHECKING:
    from collections.abc import Callable

logger = logging.getLogger(__name__)


_WARNING_INTERVAL_S: Final = 60.0
_next_warning_s: Final = trio.lowlevel.RunVar("next_warning_s", default=-math.inf)


class NoThreadError(Exception):
    """No thread was idle, and the system refused to start one. The function was not called."""


class BlockingRunner(Protocol):
    """Calls a blocking function while other tasks continue."""

    async def __call__[Result](
        self, function: Callable[..., Result], *arguments: object
    ) -> Result:
        """Returns the result of the function. Cannot be cancelled while it runs."""


async def run_in_thread[Result](function: Callable[..., Result], *arguments: object) -> Result:
    """Runs the function in a worker thread, or on the event loop if no thread can be started.

    That delays other tasks, but fsyncs go on. The function must end without help from the event
    loop or a peer; otherwise use `run_only_in_thread`.
    """
    try:
        return await run_only_in_thread(function, *arguments)
    except NoThreadError:
        if trio.current_time() >= _next_warning_s.get():
            _next_warning_s.set(trio.current_time() + _WARNING_INTERVAL_S)
            logger.warning(
                "No thread can be started, so file operations delay all clients. "
                "Raise the limit on processes (ulimit -u, pids.max) or on memory (ulimit -v)"
            )
    return await run_inline(function, *arguments)


async def run_only_in_thread[Result](
    function: Callable[..., Result],
    *arguments: object,
    abandon_on_cancel: bool = False,
    limiter: trio.CapacityLimiter | None = None,
) -> Result:
    """Runs the function in a worker thread, with the options of `trio.to_thread.run_sync`.

    An exception that passes through Trio's thread code is left in a reference cycle with the
    variables of all its frames. A server never frees those, so the exception bypasses that code.

    Raises:
        NoThreadError: no thread can be started.
    """
    results: list[Result] = []
    errors: list[Exception] = []

    def call() -> None:
        try:
            results.append(function(*arguments))
        except Exception as error:
            errors.append(error)

    try:
        await trio.to_thread.run_sync(call, abandon_on_cancel=abandon_on_cancel, limiter=limiter)
    except RuntimeError:  # from Thread.start, because `call` raises nothing
        raise NoThreadError("no thread can be started") from None
    if errors:
        raise errors.pop()
    return results.pop()


async def run_inline[Result](function: Callable[..., Result], *arguments: object) -> Result:
    """Calls the function on the event loop, as suits simulated disks, which never block."""
    await trio.lowlevel.checkpoint()
    return function(*arguments)
