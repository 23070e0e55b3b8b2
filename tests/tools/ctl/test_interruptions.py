"""The data tools clean up and say what is left, however they are interrupted."""

from __future__ import annotations

import io
import os
from contextlib import redirect_stdout
from pathlib import Path

import pytest
import redis

from tests.tools.ctl.transfers import ctl
from tools.ctl.transfer.server import Ticker

Capture = pytest.CaptureFixture[str]
Patch = pytest.MonkeyPatch


@pytest.mark.parametrize(
    ("error", "code", "cause"),
    [
        (BrokenPipeError(32, "Broken pipe"), 1, "cannot write to standard output: Broken pipe"),
        (OSError(28, "No space"), 1, "cannot write to standard output: No space"),
        (KeyboardInterrupt(), 130, "interrupted"),
    ],
    ids=["closed", "full", "blocked"],
)
@pytest.mark.parametrize(
    ("phase", "consequence"),
    [
        ("checking", "Nothing was restored"),
        ("restoring", "The restore is incomplete. Run it again with --replace"),
    ],
)
def test_a_restore_that_stops_in_its_output_says_what_is_left(
    error: BaseException,
    code: int,
    cause: str,
    phase: str,
    consequence: str,
    single: redis.Redis,
    tmp_path: Path,
    monkeypatch: Patch,
    capsys: Capture,
) -> None:
    class Failing(io.TextIOWrapper):
        def write(self, text: str) -> int:
            if phase in text:
                raise error
            return len(text)

    single.set("key", 1)
    assert ctl(single, "backup", tmp_path / "b") == 0
    monkeypatch.setattr(Ticker, "is_due", lambda _: True)
    with Failing(open(os.devnull, "wb")) as output, redirect_stdout(output):
        assert ctl(single, "restore", "--replace", tmp_path / "b") == code
    assert capsys.readouterr().err == f"meridian-ctl: {cause}. {consequence}\n"
