"""How long the randomized and exhaustive tests search.

`make test` runs a sample of each, always the same one. `make test-long` runs them in full.
"""

import os

IS_LONG = bool(os.environ.get("LONG_TESTS"))


def effort[T](short: T, long: T) -> T:
    """Returns the value for the current kind of run."""
    return long if IS_LONG else short
