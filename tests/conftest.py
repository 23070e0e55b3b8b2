"""Settings shared by all tests.

Hypothesis tries the same examples in each run, so that only a change makes a test fail.
`HYPOTHESIS_PROFILE=ci` and `HYPOTHESIS_PROFILE=deep` try more, and new ones each time.
"""

from __future__ import annotations

import gc
import os

from hypothesis import HealthCheck, settings

from tests.harness.effort import effort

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


def pytest_configure() -> None:
    if PROFILE != "default":
        settings.load_profile(PROFILE)  # compat_tests/conftest.py may have loaded its own
    # The default of 700 makes simulations spend much of their time in the garbage collector.
    gc.set_threshold(50_000, 20, 20)


def pytest_collection_finish() -> None:
    """Keeps the garbage collector from visiting ten thousand test items again and again."""
    gc.freeze()
