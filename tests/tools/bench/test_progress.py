"""The progress bar."""

import io

from tools.bench.progress import Progress


class Terminal(io.StringIO):
    """A stream that says it is a terminal."""

    def isatty(self) -> bool:
        return True


def test_bar_shows_step_and_share() -> None:
    stream = Terminal()
    progress = Progress(4, stream)
    progress.begin("first")
    progress.finish()
    progress.begin("second")
    last = stream.getvalue().rpartition("\r")[2]
    assert "[#######....................." in last
    assert "1/4 second" in last
    assert "s left" in last


def test_bar_is_removed_at_the_end() -> None:
    stream = Terminal()
    progress = Progress(1, stream)
    progress.begin("only")
    progress.clear()
    assert stream.getvalue().endswith("\r\x1b[K")


def test_no_bar_is_written_to_a_file() -> None:
    """A log file is not filled with half lines."""
    stream = io.StringIO()
    progress = Progress(1, stream)
    progress.begin("only")
    progress.tick()
    progress.finish()
    progress.clear()
    assert stream.getvalue() == ""


def test_ticks_do_not_draw_without_end() -> None:
    stream = Terminal()
    progress = Progress(1, stream)
    progress.begin("only")
    for _ in range(1000):
        progress.tick()
    assert stream.getvalue().count("\r") <= 3
