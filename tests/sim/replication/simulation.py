"""Runs histories: `python -m tests.sim.replication.simulation --seeds 1000`."""

from __future__ import annotations

import argparse
import logging
import sys
import time
from collections import Counter
from collections.abc import Callable, Sequence

from tests.sim.replication.datacenters import DatacenterWorld
from tests.sim.replication.disk import Disk
from tests.sim.replication.engine_disk import EngineDisk
from tests.sim.replication.missed_splits import MissedSplitWorld
from tests.sim.replication.old_maps import OldMapWorld
from tests.sim.replication.world import World

#: One of so many histories has voters that miss splits.
MISSED_SPLITS_EVERY = 3


def run_seed(
    seed: int,
    trace: Callable[[str], None] | None = None,
    *,
    has_engine: bool = False,
    has_datacenters: bool = False,
    has_old_maps: bool = False,
) -> Counter[str]:
    """Run one history and return what happened in it.

    Args:
        has_engine: the nodes have the real storage engine, on simulated disks.

    Raises:
        AssertionError: a promise was broken; the message says how to replay it.
    """
    kind, changes = DatacenterWorld if has_datacenters else World, {}
    if seed % MISSED_SPLITS_EVERY == 1:
        kind, changes = MissedSplitWorld, {"has_datacenters": has_datacenters}
    if has_old_maps:
        kind, changes = OldMapWorld, {"has_datacenters": has_datacenters}
    world = kind(seed, changes=changes, trace=trace, make_disk=EngineDisk if has_engine else Disk)
    try:
        world.run()
    except AssertionError as error:
        replay = f"python -m tests.sim.replication.simulation --first {seed} --trace"
        replay += " --engine" if has_engine else ""
        replay += " --datacenters" if has_datacenters else ""
        replay += " --old-maps" if has_old_maps else ""
        raise AssertionError(f"{error}\nreplay with: {replay}") from error
    return world.counts


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the histories that the command line asks for."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--seeds", type=int, default=1, help="how many histories")
    parser.add_argument("--trace", action="store_true", help="print what happens")
    parser.add_argument("--engine", action="store_true", help="run the real storage engine")
    parser.add_argument("--datacenters", action="store_true", help="remote copies and failovers")
    parser.add_argument("--old-maps", action="store_true", help="recoveries from an old map")
    options = parser.parse_args(arguments)
    logging.disable(logging.ERROR)  # the storage engine reports each fault
    counts: Counter[str] = Counter()
    started = time.monotonic()
    for seed in range(options.first, options.first + options.seeds):
        counts += run_seed(
            seed,
            print if options.trace else None,
            has_engine=options.engine,
            has_datacenters=options.datacenters,
            has_old_maps=options.old_maps,
        )
    seconds = time.monotonic() - started
    print(f"{options.seeds} histories in {seconds:.1f} s without a violation: {dict(counts)}")
    return 0


if __name__ == "__main__":
    sys.exit(main())
