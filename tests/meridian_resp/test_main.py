"""The `meridian` command up to the server."""

import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from meridian_resp.__main__ import EXIT_WRONG_OPTIONS, main


@pytest.fixture(autouse=True)
def _restored_signals() -> Iterator[None]:
    """Leave the handlers of the process as they were."""
    numbers = (signal.SIGINT, signal.SIGTERM)
    handlers = [signal.getsignal(number) for number in numbers]
    yield
    for number, handler in zip(numbers, handlers, strict=True):
        signal.signal(number, handler)


def test_each_option_error_is_one_line(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--port", "70000", "--hz", "x"]) == EXIT_WRONG_OPTIONS == 2
    written = capsys.readouterr()
    assert written.out == ""
    assert written.err.splitlines() == [
        "meridian: --port must be a whole number from 0 to 65535, not 70000",
        "meridian: --hz must be a whole number from 1 to 500 (1/s), not x",
        "Try meridian --help.",
    ]


def test_help_and_version_end_well(capsys: pytest.CaptureFixture[str]) -> None:
    assert main(["--help"]) == 0
    assert capsys.readouterr().out.startswith("usage: meridian")
    assert main(["--version"]) == 0
    assert capsys.readouterr().out.startswith("meridian ")


@pytest.mark.process
def test_the_package_is_a_command(tmp_path: Path) -> None:
    done = subprocess.run(
        [sys.executable, "-m", "meridian_resp", str(tmp_path / "none.conf")],
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == EXIT_WRONG_OPTIONS
    assert "cannot read" in done.stderr
    assert "Traceback" not in done.stderr
