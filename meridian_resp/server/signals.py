"""SIGTERM and SIGINT: the first one stops the server gracefully, and a second ends the process."""

import logging
import os
import signal
from collections.abc import Callable
from contextlib import suppress
from types import FrameType
from typing import Final

import trio

logger = logging.getLogger("meridian")

_ENDED: Final = (
    "Ended immediately by %s, without a last fsync. A power failure can lose the last writes"
)


def stop_on_signal(stop: Callable[[], None], is_stuck: Callable[[], bool] = lambda: False) -> None:
    """Makes Trio's loop call `stop` after the first signal. A second one exits with 1.

    The handlers stay until Python exits. A service manager sends SIGTERM right after its stop
    command, so the first signal can arrive at any point of a shutdown, and must not cut it short.

    Signals that arrive before `stop` is called count as one, because a wrapper may pass on a
    signal that its whole process group got.

    Args:
        is_stuck: returns whether Trio's loop may never call `stop`, as during an endless script.
    """
    token = trio.lowlevel.current_trio_token()
    has_arrived = is_stopping = False

    def begin_stop(name: str) -> None:
        nonlocal is_stopping
        is_stopping = True
        logger.info("Stopping on %s", name)
        stop()

    def on_signal(number: int, frame: FrameType | None) -> None:
        nonlocal has_arrived
        if not has_arrived:
            has_arrived = True
            with suppress(trio.RunFinishedError):
                token.run_sync_soon(begin_stop, signal.Signals(number).name)
        elif is_stopping or is_stuck():
            logger.warning(_ENDED, signal.Signals(number).name)
            os._exit(1)

    for number in (signal.SIGTERM, signal.SIGINT):
        signal.signal(number, on_signal)
