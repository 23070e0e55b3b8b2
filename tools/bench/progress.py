"""A progress bar on stderr, shown only on a terminal."""

import sys
import time
from contextlib import suppress
from typing import TextIO

BAR_CHARACTERS = 28
REDRAW_SECONDS_MIN = 0.1


class Progress:
    """Shows the current step, the number of steps and the estimated remaining time."""

    def __init__(self, steps_total: int, stream: TextIO = sys.stderr) -> None:
        assert steps_total > 0
        self._stream = stream
        self._shown = stream.isatty()
        self._steps_total = steps_total
        self._steps_done = 0
        self._text = ""
        self._begin_s = time.monotonic()
        self._drawn_s = 0.0

    def begin(self, text: str) -> None:
        self._text = text
        self.draw()

    def finish(self) -> None:
        self._steps_done += 1
        assert self._steps_done <= self._steps_total
        self.draw()

    def tick(self) -> None:
        """Redraws the bar if it is outdated. Cheap enough for inner loops."""
        if time.monotonic() - self._drawn_s >= REDRAW_SECONDS_MIN:
            self.draw()

    def draw(self) -> None:
        self._drawn_s = time.monotonic()
        self._show(self.line())

    def clear(self) -> None:
        self._show("")

    def line(self) -> str:
        """Returns the bar as text, with the remaining time once a step is finished."""
        share = self._steps_done / self._steps_total
        filled = int(share * BAR_CHARACTERS)
        run_s = time.monotonic() - self._begin_s
        left = f", about {run_s / share - run_s:.0f} s left" if share else ""
        bar = "#" * filled + "." * (BAR_CHARACTERS - filled)
        return f"[{bar}] {self._steps_done}/{self._steps_total} {self._text} ({run_s:.0f} s{left})"

    def _show(self, text: str) -> None:
        if self._shown:
            with suppress(OSError):  # a closed terminal must not prevent the cleanup
                self._stream.write(f"\r\x1b[K{text}")
                self._stream.flush()
