"""Sidekiq and Laravel, in the versions that Debian has."""

import shutil
import subprocess
from collections.abc import Callable
from pathlib import Path

import pytest

from compat_tests.applications.programs import run_program
from compat_tests.raw_client import DEADLINE_S

pytestmark = pytest.mark.slow

PROGRAMS = Path(__file__).resolve().parents[1]


def succeeds(*command: str) -> bool:
    if shutil.which(command[0]) is None:
        return False
    done = subprocess.run(command, capture_output=True, timeout=DEADLINE_S, check=False)
    return done.returncode == 0


def test_sidekiq(url: str, failover: Callable[[], None], namespace: str = "") -> None:
    if not succeeds("ruby", "-e", "gem 'sidekiq', '~> 6.4'; gem 'redis-namespace'"):
        pytest.skip("Sidekiq 6 or redis-namespace is not installed")
    command = ["ruby", str(PROGRAMS / "ruby" / "sidekiq_jobs.rb")]
    variables = {"SIDEKIQ_NAMESPACE": namespace} if namespace else {}
    assert run_program(command, failover, REDIS_URL=url, **variables) == {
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
    command = ["php", str(PROGRAMS / "php" / "laravel.php"), url, library]
    assert run_program(command, failover) == {
        "queue": ["delayed=1", "failing=broken", "plain=1", "released=2", 0],
        "cache": [False, 2, "text"],
        "tags": [None, "sour"],
        "lock": [False, True, True],
        "throttle": ["allowed", "allowed", "refused"],
        "funnel": [2, 2],
        "session": "me",
        "broadcast": "published",
    }
