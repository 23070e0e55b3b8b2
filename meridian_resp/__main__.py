"""The `meridian` command."""

import atexit
import logging
import os
import signal
import sys
from types import FrameType

EXIT_WRONG_OPTIONS = 2


def main(arguments: list[str] | None = None) -> int:
    """Runs the command and returns its exit code; 2 if the options are invalid.

    `arguments` are those after the program's name; None uses those of the process.
    """
    # Set before other modules are imported, so that Ctrl-C prints no traceback.
    for number in (signal.SIGINT, signal.SIGTERM):
        signal.signal(number, _end_at_once)
        # Python removes handlers while it exits. A signal would then replace the exit code.
        atexit.register(signal.signal, number, signal.SIG_IGN)
    from meridian_resp.config.command_line import (
        Action,
        full_help_text,
        help_text,
        parse_command_line,
        version_text,
    )
    from meridian_resp.config.errors import StartError
    from meridian_resp.config.loading import load_command_line
    from meridian_resp.config.workers import SOCKETS_VARIABLE

    if SOCKETS_VARIABLE in os.environ:
        return _run_worker()
    texts = {
        Action.HELP: help_text,
        Action.HELP_ALL: full_help_text,
        Action.VERSION: version_text,
    }
    try:
        command_line = parse_command_line(sys.argv[1:] if arguments is None else arguments)
        if command_line.action is not Action.SERVE:
            sys.stdout.write(texts[command_line.action]())
            return 0
        is_redis = os.path.basename(sys.argv[0]) == "redis-server"
        settings = load_command_line(command_line, like_redis=is_redis)
    except StartError as error:
        lines = [f"meridian: {problem}\n" for problem in error.problems]
        sys.stderr.write("".join(lines) + "Try meridian --help.\n")
        return EXIT_WRONG_OPTIONS
    # Imported late, so that --help and errors are printed without delay.
    from meridian_resp.app import main as serve

    return serve(settings)


def _run_worker() -> int:
    """Runs a process that a server with `workers` has started."""
    from meridian_resp.app import main as serve
    from meridian_resp.config.errors import StartError
    from meridian_resp.workers.worker import take_assignment

    try:
        assignment = take_assignment()
    except StartError as error:
        sys.stderr.write(f"meridian: {error.problems[0]}\n")
        return 1
    return serve(assignment.settings, assignment)


def _end_at_once(number: int, frame: FrameType | None) -> None:
    """Ends the process on a signal during startup, which can be interrupted at any time."""
    logging.getLogger("meridian").warning("Ended immediately by %s", signal.Signals(number).name)
    os._exit(0)


if __name__ == "__main__":
    sys.exit(main())
