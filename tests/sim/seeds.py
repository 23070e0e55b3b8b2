"""Runs the histories of a simulation by their seeds, from tests and from the command line."""

import argparse
import os
import time
from collections.abc import Awaitable, Callable, Sequence
from random import Random
from typing import Protocol
from unittest.mock import patch

import trio
import trio.testing

#: Up to so many histories, each gets a line.
_LINES_MAX = 20


class RunSeed(Protocol):
    """Plays one history; returns a line about it, or raises AssertionError."""

    def __call__(self, seed: int, *, is_traced: bool = False) -> str:
        """Play a seed, and print every output of every node if `is_traced`."""


def run_in_virtual_time[T](run: Callable[[], Awaitable[T]], seed: int, replay: str) -> T:
    """Runs a history under Trio, with an order of tasks that depends only on the seed.

    Raises:
        Exception: the first failure of a task. A note names `replay`, the command to repeat it.
    """
    # Trio runs tasks in a random order, and has no public way to seed it.
    with patch.multiple("trio._core._run", _ALLOW_DETERMINISTIC_SCHEDULING=True, _r=Random(seed)):
        try:
            return trio.run(run, clock=trio.testing.MockClock(autojump_threshold=0))
        except Exception as failure:
            error = failure
    while isinstance(error, ExceptionGroup):
        error = error.exceptions[0]
    if hash_seed := os.environ.get("PYTHONHASHSEED"):
        error.add_note(f"replay with: PYTHONHASHSEED={hash_seed} {replay}")
    else:
        error.add_note(f"the history depends on PYTHONHASHSEED; try values of it with: {replay}")
    raise error


def play_seeds(run_seed: RunSeed, description: str | None, arguments: Sequence[str] | None) -> int:
    """Play one seed or many, as the command line says; return the exit code.

    Raises:
        AssertionError: a promise was broken; the message says how to replay it.
    """
    parser = argparse.ArgumentParser(description=description)
    parser.add_argument("--seed", type=int, default=0, help="the first seed")
    parser.add_argument("--count", type=int, default=1, help="how many seeds")
    parser.add_argument("--trace", action="store_true", help="print every output of every node")
    options = parser.parse_args(arguments)
    started = time.monotonic()
    for seed in range(options.seed, options.seed + options.count):
        text = run_seed(seed, is_traced=options.trace)
        if options.count <= _LINES_MAX:
            print(text)
    print(f"{options.count} seeds in {time.monotonic() - started:.1f} s, all promises held")
    return 0
