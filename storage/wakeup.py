"""A reusable event: plain functions ring it, and one task waits for it.

Several rings before the next wait count as one.
"""

import trio


class Wakeup:
    """A reusable event for one waiting task."""

    __slots__ = ("_event",)

    def __init__(self) -> None:
        self._event = trio.Event()

    def ring(self) -> None:
        """Wakes the waiting task, or makes its next wait return immediately."""
        self._event.set()

    async def wait(self, timeout_s: float | None = None) -> None:
        """Returns after a ring, or after `timeout_s` seconds. Always a checkpoint."""
        if timeout_s is None:
            await self._event.wait()
        else:
            with trio.move_on_after(timeout_s):
                await self._event.wait()
        self._event = trio.Event()
