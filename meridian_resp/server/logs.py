"""The log of the process: one line per event, to standard output or to `logfile`."""

import logging
import os
import sys
from typing import Final, TextIO

from meridian_resp.config.choices import LogLevel
from meridian_resp.config.settings import Settings
from meridian_resp.config.workers import worker_name
from storage.os_files import make_directory

_LEVELS: Final = {
    LogLevel.DEBUG: logging.DEBUG,
    LogLevel.VERBOSE: logging.INFO,
    LogLevel.NOTICE: logging.INFO,
    LogLevel.WARNING: logging.WARNING,
}


class Log(logging.StreamHandler[TextIO]):
    """Writes log records to a file, or to standard output if `path` is empty.

    After logrotate has moved the file away, the next record goes to a new file of the old name. As
    long as the new file cannot be opened, records go to the moved file.
    """

    def __init__(self, path: str) -> None:
        """Opens the file. Raises OSError."""
        self._path = os.path.abspath(path) if path else ""
        if path:
            # Text from clients may contain bytes that are not UTF-8.
            file = os.fdopen(_open(path), "a", encoding="utf-8", errors="backslashreplace")
            super().__init__(file)
        else:
            super().__init__(sys.stdout)

    def emit(self, record: logging.LogRecord) -> None:
        """Writes a record."""
        try:
            if self._path and not self._is_in_place():
                self.reopen()
        except OSError:
            pass
        super().emit(record)

    def reopen(self) -> None:
        """Closes the file and opens its path again. Raises OSError."""
        if not self._path:
            return
        number = _open(self._path)
        # The stream keeps its descriptor, so a signal handler may do this in the middle of a
        # record.
        os.dup2(number, self.stream.fileno(), inheritable=False)
        os.close(number)

    def close(self) -> None:
        """Closes the file."""
        if self._path:
            self.stream.close()
        super().close()

    def handleError(self, record: logging.LogRecord) -> None:  # noqa: N802 (name of the base)
        """Drops records that cannot be written: the disk is full, or the terminal is closed."""
        if not isinstance(sys.exception(), OSError):
            super().handleError(record)

    def _is_in_place(self) -> bool:
        try:
            return os.path.samestat(os.stat(self._path), os.fstat(self.stream.fileno()))
        except FileNotFoundError:
            return False


def _open(path: str) -> int:
    return os.open(path, os.O_WRONLY | os.O_APPEND | os.O_CREAT, 0o666)


def set_up_logging(settings: Settings) -> Log:
    """Configures logging from the settings and follows `loglevel`. Raises OSError."""
    path = settings.located(settings.logfile)
    if path != settings.logfile:
        make_directory(settings.server_dir)
    log = Log(path)
    worker = f"{worker_name(settings.worker)} " if settings.worker else ""
    line = f"%(process)d %(asctime)s.%(msecs)03d %(levelname)-7s {worker}%(name)s: %(message)s"
    log.setFormatter(logging.Formatter(line, datefmt="%Y-%m-%d %H:%M:%S"))
    logging.getLogger().handlers[:] = [log]
    set_log_level(settings)
    settings.on_change("loglevel", lambda: set_log_level(settings))
    return log


def set_log_level(settings: Settings) -> None:
    logging.getLogger().setLevel(_LEVELS[settings.loglevel])


def drop_unwritten_output() -> None:
    """Must run at the exit. Python exits with 120 if it cannot flush standard output."""
    try:
        if sys.stdout is not None:
            sys.stdout.flush()
    except OSError:
        sys.stdout = None
