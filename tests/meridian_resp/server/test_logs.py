"""The process's log."""

import logging
import os
import re
from collections.abc import Iterator
from pathlib import Path

import pytest

from meridian_resp.config.choices import LogLevel
from meridian_resp.config.settings import Settings
from meridian_resp.server.logs import set_up_logging

LINE = re.compile(r"\d+ \d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d{3} INFO    meridian: hello\n")


@pytest.fixture(autouse=True)
def _restored_logging() -> Iterator[None]:
    """Leave the root logger as it was."""
    root = logging.getLogger()
    handlers, level = list(root.handlers), root.level
    yield
    for handler in root.handlers:
        if handler not in handlers:
            handler.close()
    root.handlers[:] = handlers
    root.setLevel(level)


def test_lines_go_to_standard_output(capsys: pytest.CaptureFixture[str]) -> None:
    set_up_logging(Settings())
    logging.getLogger("meridian").info("hello")
    assert LINE.fullmatch(capsys.readouterr().out)


def test_lines_go_to_the_file_that_is_named(tmp_path: Path) -> None:
    path = tmp_path / "meridian.log"
    path.write_text("old\n")
    set_up_logging(Settings(logfile=str(path)))
    logging.getLogger("meridian").info("hello")
    old, new = path.read_text().splitlines(keepends=True)
    assert old == "old\n"
    assert LINE.fullmatch(new)


def test_a_file_that_was_moved_away(tmp_path: Path) -> None:
    path = tmp_path / "meridian.log"
    set_up_logging(Settings(logfile=str(path)))
    logger = logging.getLogger("meridian")
    logger.info("first")
    path.rename(tmp_path / "meridian.log.1")
    logger.info("second")
    assert "first" in (tmp_path / "meridian.log.1").read_text()
    assert [line.split()[-1] for line in path.read_text().splitlines()] == ["second"]


def test_a_log_that_can_not_be_opened_again(tmp_path: Path) -> None:
    folder = tmp_path / "logs"
    folder.mkdir()
    log = set_up_logging(Settings(logfile=str(folder / "meridian.log")))
    folder.rename(tmp_path / "moved")
    logging.getLogger("meridian").info("hello")
    with pytest.raises(FileNotFoundError):
        log.reopen()
    assert "hello" in (tmp_path / "moved" / "meridian.log").read_text()


def test_a_log_that_cannot_be_written(
    monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    with open("/dev/full", "w") as full:
        monkeypatch.setattr("sys.stdout", full)
        set_up_logging(Settings())
        logging.getLogger("meridian").info("hello")
        monkeypatch.undo()
        with pytest.raises(OSError):
            full.flush()
        assert capsys.readouterr().err == ""
        os.dup2(os.open(os.devnull, os.O_WRONLY), full.fileno())


def test_a_file_that_cannot_be_opened(tmp_path: Path) -> None:
    with pytest.raises(OSError):
        set_up_logging(Settings(logfile=str(tmp_path / "none" / "meridian.log")))


@pytest.mark.parametrize(
    ("level", "shown"),
    [
        (LogLevel.DEBUG, ["debug", "info", "warning"]),
        (LogLevel.VERBOSE, ["info", "warning"]),
        (LogLevel.NOTICE, ["info", "warning"]),
        (LogLevel.WARNING, ["warning"]),
    ],
)
def test_loglevel_selects_the_lines(
    level: LogLevel, shown: list[str], capsys: pytest.CaptureFixture[str]
) -> None:
    set_up_logging(Settings(loglevel=level))
    logger = logging.getLogger("meridian")
    for word in ("debug", "info", "warning"):
        getattr(logger, word)(word)
    assert [line.rsplit(" ", 1)[1] for line in capsys.readouterr().out.splitlines()] == shown


def test_the_level_follows_config_set(capsys: pytest.CaptureFixture[str]) -> None:
    settings = Settings()
    set_up_logging(settings)
    settings.change([(b"loglevel", b"warning")])
    logging.getLogger("meridian").info("hello")
    assert capsys.readouterr().out == ""
