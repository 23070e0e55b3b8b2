"""Blocking calls are made through an injected function: in threads, or directly in simulations."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final, Protocol, TypeVar

import trio

if TYPE_CHECKING:
    from collections.abc import Callable

logger = logging.getLogger(__name__)

Result = TypeVar("Result")

#: If no thread can be started: the pause between attempts, and when to warn and to give up.
_RETRY_S: Final = 0.01
_WARN_AFTER_S: Final = 1.0
_WAIT_S_MAX: Final = 30.0


class BlockingRunner(Protocol):
    """Calls a blocking function while other tasks continue."""

    async def __call__(self, function: Callable[..., Result], *arguments: object) -> Result:
        """Returns the result of the function. Cannot be cancelled while it runs."""


async def run_in_thread(
    function: Callable[..., Result],
    *arguments: object,
    abandon_on_cancel: bool = False,
    limiter: trio.CapacityLimiter | None = None,
) -> Result:
    """Runs the function in a worker thread, with the options of `trio.to_thread.run_sync`.

    An exception that passes through Trio's thread code is left in a reference cycle with the
    variables of all its frames. A server never frees those, so the exception bypasses that code.

    Raises:
        RuntimeError: for about 30 s, no thread was idle and the system refused to start one.
    """
    results: list[Result] = []
    errors: list[Exception] = []

    def call() -> None:
        try:
            results.append(function(*arguments))
        except Exception as error:
            errors.append(error)

    refused_at_s, has_warned = None, False
    while True:
        try:
            await trio.to_thread.run_sync(
                call, abandon_on_cancel=abandon_on_cancel, limiter=limiter
            )
            break
        except RuntimeError:  # from Thread.start, because `call` raises nothing
            if refused_at_s is None:
                refused_at_s = trio.current_time()
            waited_s = trio.current_time() - refused_at_s
            if waited_s >= _WAIT_S_MAX:
                raise
        if waited_s >= _WARN_AFTER_S and not has_warned:
            has_warned = True
            logger.warning(
                "No thread can be started, so file operations wait. "
                "Raise the limit on processes (ulimit -u, pids.max) or on memory (ulimit -v)"
            )
        await trio.sleep(_RETRY_S)
    if errors:
        raise errors.pop()
    return results.pop()


async def run_inline(function: Callable[..., Result], *arguments: object) -> Result:
    """Calls the function directly; for simulated disks, which never block."""
    await trio.lowlevel.checkpoint()
    return function(*arguments)
