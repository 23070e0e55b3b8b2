"""Sidekiq and Laravel, in the versions that Debian has."""

from __future__ import annotations

import json
import os
import shutil
import signal
import subprocess
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import pytest

from compat_tests.raw_client import DEADLINE_S

pytestmark = pytest.mark.slow

PROGRAMS = Path(__file__).resolve().parents[1]


def succeeds(*command: str) -> bool:
    if shutil.which(command[0]) is None:
        return False
    done = subprocess.run(command, capture_output=True, timeout=DEADLINE_S, check=False)
    return done.returncode == 0


def run(command: list[str], failover: Callable[[], None], **variables: str) -> Any:
    """Returns the results of a program that pauses once. Ends its child processes, too."""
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


def test_sidekiq(url: str, failover: Callable[[], None], namespace: str = "") -> None:
    if not succeeds("ruby", "-e", "gem 'sidekiq', '~> 6.4'; gem 'redis-namespace'"):
        pytest.skip("Sidekiq 6 or redis-namespace is not installed")
    command = ["ruby", str(PROGRAMS / "ruby" / "sidekiq_jobs.rb")]
    variables = {"SIDEKIQ_NAMESPACE": namespace} if namespace else {}
    assert run(command, failover, REDIS_URL=url, **variables) == {
        "queues": {"default": 2, "urgent": 1},
        "heartbeat": ["urgent", "default"],
        "dead": "broken",
        "exit": 0,
        "notes": ["urgent", "plain", "scheduled", "endless"],
        "requeued": ["Endless"],
        "enqueued": 1,
        "retry_size": 0,
        "dead_size": 1,
    }


@pytest.mark.parametrize("library", ["phpredis", "predis"])
def test_laravel(url: str, failover: Callable[[], None], library: str) -> None:
    check = "require 'Illuminate/autoload.php'; require 'Predis/autoload.php'; new Redis();"
    if not succeeds("php", "-r", check):
        pytest.skip("php-laravel-framework, php-predis or php-redis is not installed")
    assert run(["php", str(PROGRAMS / "php" / "laravel.php"), url, library], failover) == {
        "queue": ["delayed=1", "failing=broken", "plain=1", "released=2", 0],
        "cache": [False, 2, "text"],
        "tags": [None, "sour"],
        "lock": [False, True, True],
        "throttle": ["allowed", "allowed", "refused"],
        "funnel": [2, 2],
        "session": "me",
        "broadcast": "published",
    }
