"""Settings shared by all tests.

Hypothesis tries the same examples in each run, so that only a change makes a test fail.
`HYPOTHESIS_PROFILE=ci` and `HYPOTHESIS_PROFILE=deep` try more, and new ones each time.
The same holds for the order of Trio's tasks and for the salts of the storage engine.
"""

import gc
import os
import secrets
from collections.abc import Generator
from random import Random
from typing import NoReturn

import pytest
import trio
from hypothesis import HealthCheck, settings
from hypothesis.internal.conjecture import providers

from meridian_resp.server import faults
from tests.harness.effort import effort
from tools.bench.accounting import resident_bytes

#: Garbage is collected after a test if the process has grown by this much.
GROWTH_MAX_BYTES = 200 << 20
_RESIDENT_BYTES = pytest.StashKey[int]()

# No deadline: two processes share two cores, so one slow example says nothing about the code.
settings.register_profile(
    "ci",
    max_examples=100,
    deadline=None,
    print_blob=True,
    suppress_health_check=[HealthCheck.too_slow],
)
settings.register_profile("deep", settings.get_profile("ci"), max_examples=5000)
settings.register_profile("default", settings.get_profile("ci"), max_examples=40, derandomize=True)
PROFILE = os.environ.get("HYPOTHESIS_PROFILE", effort("default", "ci"))
settings.load_profile(PROFILE)

if PROFILE == "default":
    # Hypothesis draws constants from the source of all imported modules, so its examples would
    # depend on which tests a worker has run before.
    providers.is_local_module_file = lambda path: False


def pytest_configure() -> None:
    if PROFILE != "default":
        settings.load_profile(PROFILE)  # compat_tests/conftest.py may have loaded its own
    # The default of 700 makes simulations spend much of their time in the garbage collector.
    gc.set_threshold(50_000, 20, 20)
    faults._abort = _fail_test


def _fail_test(reason: str, failure: BaseException | None = None) -> NoReturn:
    """A server in this process must not end pytest, which would report nothing."""
    raise pytest.fail.Exception(f"the server ends: {reason}") from failure


@pytest.fixture
def no_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    """Trio has no idle thread and cannot start one, as at a limit on processes."""

    def refuse(*arguments: object) -> NoReturn:
        raise RuntimeError("can't start new thread")

    monkeypatch.setattr("trio._threads.start_thread_soon", refuse)


def pytest_collection_finish() -> None:
    """Keeps the garbage collector from visiting ten thousand test items again and again."""
    gc.freeze()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item: pytest.Item) -> Generator[None, object, object]:
    """Frees the simulated servers of finished tests.

    They are reference cycles with few objects but large disks. Python's collector counts only
    objects, so it would let them grow to several gigabytes.
    """
    result = yield
    stash = item.session.stash
    resident = resident_bytes(os.getpid())
    if resident > stash.setdefault(_RESIDENT_BYTES, resident) + GROWTH_MAX_BYTES:
        gc.collect()
        stash[_RESIDENT_BYTES] = resident_bytes(os.getpid())
    return result


def pytest_fixture_setup(fixturedef: pytest.FixtureDef[object]) -> None:
    if fixturedef.scope != "function":
        _seed(fixturedef.argname)


@pytest.fixture(autouse=True)
def _seeded(request: pytest.FixtureRequest) -> None:
    _seed(request.node.nodeid)


def _seed(name: str) -> None:
    """Makes a test or a shared fixture independent of chance and of the tests before it."""
    if PROFILE == "default":
        # Trio shuffles the runnable tasks. pytest-trio makes that depend on this generator alone.
        trio._core._run._r.seed(name)
        secrets.randbits = Random(name).getrandbits
