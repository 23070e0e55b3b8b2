"""Blocking calls are made through an injected function: in threads, or directly in simulations."""

from __future__ import annotations

from typing import TYPE_CHECKING, Protocol, TypeVar

import trio

if TYPE_CHECKING:
    from collections.abc import Callable

Result = TypeVar("Result")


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
    """
    results: list[Result] = []
    errors: list[Exception] = []

    def call() -> None:
        try:
            results.append(function(*arguments))
        except Exception as error:
            errors.append(error)

    await trio.to_thread.run_sync(call, abandon_on_cancel=abandon_on_cancel, limiter=limiter)
    if errors:
        raise errors.pop()
    return results.pop()


async def run_inline(function: Callable[..., Result], *arguments: object) -> Result:
    """Calls the function directly; for simulated disks, which never block."""
    await trio.lowlevel.checkpoint()
    return function(*arguments)
