"""Applications of Node.js: queues, a rate limiter, sessions, and messages between servers."""

import shutil
from collections.abc import Callable
from pathlib import Path

import pytest

from compat_tests.applications.programs import run_program

ROOT = Path(__file__).resolve().parents[2]
MODULES = ROOT / ".venv" / "node" / "node_modules"
PROGRAM = ROOT / "compat_tests" / "node" / "applications.js"
RESULTS = {
    "bull": "5 1 1",
    "bullmq": "5 1 1",
    "bee-queue": "5 1 0",
    "rate-limiter-flexible": "1 0 refused",
    "rate-limit-redis": "1 2 1",
    "redlock": "LockError locked",
    "connect-redis": "me true 1 gone",
    "socket.io": "world 2",
}


def test_applications(url: str, failover: Callable[[], None]) -> None:
    node = shutil.which("node")
    if node is None or not all((MODULES / name).is_dir() for name in RESULTS):
        pytest.skip("the packages of compat_tests/node/package.json are not installed")
    assert run_program([node, str(PROGRAM), url], failover, NODE_PATH=str(MODULES)) == RESULTS
