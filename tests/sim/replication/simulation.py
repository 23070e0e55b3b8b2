"""Runs histories: `python -m tests.sim.replication.simulation --seeds 1000`."""

import argparse
import functools
import logging
import sys
import time
from collections import Counter
from collections.abc import Callable, Sequence

from tests.sim.replication.cancelled_moves import CancelledMoveWorld
from tests.sim.replication.datacenters import DatacenterWorld
from tests.sim.replication.disk import Disk
from tests.sim.replication.engine_disk import EngineDisk
from tests.sim.replication.missed_moves import MissedMoveWorld
from tests.sim.replication.missed_splits import MissedSplitWorld
from tests.sim.replication.old_maps import (
    LaggingWorld,
    OldCopyWorld,
    OldMapWorld,
    RestoredFailoverWorld,
    SwitchoverWorld,
)
from tests.sim.replication.restores_in_turn import RestoreInTurnWorld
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
    has_old_copies: bool = False,
    has_missed_moves: bool = False,
    has_restores_in_turn: bool = False,
    has_cancelled_moves: bool = False,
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
        kind = LaggingWorld if seed % 4 == 1 else OldMapWorld
        kind = SwitchoverWorld if has_datacenters and seed % 2 == 0 else kind
        changes = {"has_datacenters": has_datacenters}
    if has_old_copies:
        kind = RestoredFailoverWorld if has_datacenters and seed % 4 == 3 else OldCopyWorld
        changes = {"has_datacenters": has_datacenters}
    if has_missed_moves:
        kind, changes = MissedMoveWorld, {"has_datacenters": has_datacenters}
    if has_restores_in_turn:
        kind, changes = RestoreInTurnWorld, {"has_datacenters": has_datacenters}
    if has_cancelled_moves:
        kind, changes = CancelledMoveWorld, {"has_datacenters": has_datacenters}
    world = kind(seed, changes=changes, trace=trace, make_disk=EngineDisk if has_engine else Disk)
    try:
        world.run()
    except AssertionError as error:
        replay = f"python -m tests.sim.replication.simulation --first {seed} --trace"
        replay += " --engine" if has_engine else ""
        replay += " --datacenters" if has_datacenters else ""
        replay += " --old-maps" if has_old_maps else ""
        replay += " --old-copies" if has_old_copies else ""
        replay += " --missed-moves" if has_missed_moves else ""
        replay += " --restores-in-turn" if has_restores_in_turn else ""
        replay += " --cancelled-moves" if has_cancelled_moves else ""
        raise AssertionError(f"{error}\nreplay with: {replay}") from error
    return world.counts


def run_seeds(run: Callable[[int], Counter[str]], seeds: range) -> int:
    """Run a history for each seed, and print the progress and a summary.

    Returns:
        The exit status: 1 if the checker has given up on a history, which may hide a violation.
    """
    counts: Counter[str] = Counter()
    started = time.monotonic()
    for done, seed in enumerate(seeds, 1):
        history = run(seed)
        counts += history
        if history["undecided"]:
            print(f"seed {seed}: the checker gave up its search for an order", flush=True)
        if done % max(10, len(seeds) // 10) == 0:
            print(f"{done} of {len(seeds)} histories", file=sys.stderr, flush=True)
    seconds = time.monotonic() - started
    verdict = "not all fully checked" if counts["undecided"] else "without a violation"
    print(f"{len(seeds)} histories in {seconds:.1f} s, {verdict}: {dict(counts)}")
    return 1 if counts["undecided"] else 0


def main(arguments: Sequence[str] | None = None) -> int:
    """Run the histories that the command line asks for."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--first", type=int, default=0, help="the first seed")
    parser.add_argument("--seeds", type=int, default=1, help="how many histories")
    parser.add_argument("--trace", action="store_true", help="print what happens")
    parser.add_argument("--engine", action="store_true", help="run the real storage engine")
    parser.add_argument("--datacenters", action="store_true", help="remote copies and failovers")
    parser.add_argument("--old-maps", action="store_true", help="recoveries from an old map")
    parser.add_argument("--old-copies", action="store_true", help="nodes restored from backups")
    parser.add_argument("--missed-moves", action="store_true", help="old maps after a recovery")
    parser.add_argument("--restores-in-turn", action="store_true", help="accepted one at a time")
    parser.add_argument("--cancelled-moves", action="store_true", help="followed by a restore")
    options = parser.parse_args(arguments)
    restores = options.old_copies or options.missed_moves or options.restores_in_turn
    if (restores or options.cancelled_moves) and options.engine:
        parser.error("histories with restored nodes cannot copy the disks of --engine")
    logging.disable(logging.ERROR)  # the storage engine reports each fault
    run = functools.partial(
        run_seed,
        trace=print if options.trace else None,
        has_engine=options.engine,
        has_datacenters=options.datacenters,
        has_old_maps=options.old_maps,
        has_old_copies=options.old_copies,
        has_missed_moves=options.missed_moves,
        has_restores_in_turn=options.restores_in_turn,
        has_cancelled_moves=options.cancelled_moves,
    )
    return run_seeds(run, range(options.first, options.first + options.seeds))


if __name__ == "__main__":
    sys.exit(main())
