"""Runs a test program in another language, with a failover in the middle.

The program prints `waiting`, reads a line, and then prints its results as JSON.
"""

import json
import os
import signal
import subprocess
from collections.abc import Callable
from contextlib import suppress
from typing import Any

from compat_tests.raw_client import DEADLINE_S


def run_program(command: list[str], failover: Callable[[], None], **variables: str) -> Any:
    """Returns the results of the program. Ends its child processes, too."""
    with subprocess.Popen(
        command,
        env={**os.environ, **variables},
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        start_new_session=True,
    ) as process:
        try:
            assert process.stdout.readline() == "waiting\n"
            failover()
            output, _ = process.communicate("continue\n", timeout=DEADLINE_S)
            assert process.returncode == 0, output
            return json.loads(output)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
