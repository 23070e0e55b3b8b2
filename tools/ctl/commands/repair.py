"""`meridian-ctl repair`: compares the copies of partitions, and waits until they are equal."""

import argparse
from collections.abc import Iterator, Mapping, Sequence, Set
from typing import TYPE_CHECKING

import msgspec

from cluster.replication.messages import Comparison
from tools.ctl.cluster import Cluster, ClusterMap, cluster_of
from tools.ctl.commands import add_command
from tools.ctl.output import Failure, Line, plural
from tools.ctl.progress import Pace, bar_of

if TYPE_CHECKING:
    from tools.ctl.commands import Commands

#: A comparison reads the whole partition on each replica.
COMPARE_TIMEOUT_S = 3600.0
#: How long a leader or a replica may be missing before a partition is given up.
MISSING_S = 5.0
PROGRESS_INTERVAL_S = 2.0
_SAFETY_COPIES = (
    "a node whose copy was different may have left DIR/safety-copy-N, which you must remove later"
)


def add(commands: Commands) -> None:
    command = add_command(
        commands, "repair", run_repair, "compare all copies, and replace wrong ones"
    )
    command.add_argument(
        "partitions", nargs="*", type=int, metavar="PARTITION", help="default: all"
    )


def run_repair(options: argparse.Namespace) -> Iterator[Line]:
    """Reads all copies while clients are served. The exit code is 0 if they end up equal."""
    with cluster_of(options, COMPARE_TIMEOUT_S) as cluster:
        yield from repair(cluster, options.partitions, Pace())


def repair(cluster: Cluster, numbers: Sequence[int], pace: Pace) -> Iterator[Line]:
    held = cluster.document("MAP").shaped(ClusterMap)
    wanted = list(numbers) or [state.partition for state in held.partitions]
    unfinished = dict.fromkeys(wanted, Comparison())
    repairing: set[int] = set()
    # Only a new finding is progress. Those of an unstable cluster may alternate forever.
    seen: set[tuple[int, Comparison]] = set()
    changed_at = shown_at = pace.clock()
    while True:
        for number in list(unfinished):
            found = unfinished[number] = cluster.document("REPAIR", number).shaped(Comparison)
            if (number, found) not in seen:
                seen.add((number, found))
                changed_at = pace.clock()
            if found.equal and not (found.wrong or found.missing):
                del unfinished[number]
            elif found.equal and found.wrong and number not in repairing:
                repairing.add(number)
                yield _line(number, found, held.names)
            if pace.clock() >= shown_at + PROGRESS_INTERVAL_S:
                shown_at = pace.clock()
                yield _progress(len(wanted) - len(unfinished), len(wanted))
        if not numbers:
            # A split may have taken slots from a partition before it was found equal.
            held = cluster.document("MAP").shaped(ClusterMap)
            for number in sorted({state.partition for state in held.partitions} - {*wanted}):
                wanted.append(number)
                unfinished[number], changed_at = Comparison(), pace.clock()
        patience_s = pace.stuck_s if repairing & unfinished.keys() else MISSING_S
        if not unfinished or pace.clock() > changed_at + patience_s:
            break
        pace.sleep(pace.interval_s + (pace.clock() - changed_at) / 2)
    if repairing:
        yield Line(_SAFETY_COPIES, {"may_have_safety_copies": True})
    for number, found in unfinished.items():
        yield _line(number, found, held.names)
    if unfinished:
        raise Failure(
            f"the copies of {plural(len(unfinished), 'partition')} are not known to be equal"
        )
    yield Line(
        f"all copies of {plural(len(wanted), 'partition')} are equal; {len(repairing)} repaired",
        {"partitions": len(wanted), "repaired": len(repairing)},
    )


def verify_last_copies(cluster: Cluster, leaving: Set[str], pace: Pace) -> Iterator[Line]:
    """Compares the partitions that keep only one voter without the nodes `leaving`.

    A bad block is known only after a read. A leaving node that is down is no obstacle.
    Remote copies do not count as kept: they may be empty, or on a node that has restarted with
    another datacenter and so is not among `leaving`.

    Raises:
        Failure: such a copy is damaged, or cannot be compared.
    """
    verified: set[int] = set()
    shown_at = pace.clock()
    # A split may take slots from a partition before it is read, so the map is read again.
    while last := _find_last_copies(held := cluster.map(), leaving, verified):
        total = len(verified) + len(last)
        for number, node in last.items():
            _verify_copy(cluster, number, node, held.names, pace)
            verified.add(number)
            if pace.clock() >= shown_at + PROGRESS_INTERVAL_S:
                shown_at = pace.clock()
                yield _progress(len(verified), total)


def _find_last_copies(held: ClusterMap, leaving: Set[str], skipped: Set[int]) -> dict[int, str]:
    """Returns the node with the only remaining copy, by partition."""
    last = {}
    for state in held.partitions:
        kept = set(state.voters) - leaving or set(state.wanted)  # a switchover may be running
        has_others = bool({*state.voters, *state.remote} - kept)
        if len(kept) == 1 and has_others and state.partition not in skipped:
            last[state.partition] = kept.pop()
    return last


def _verify_copy(
    cluster: Cluster, number: int, node: str, names: Mapping[str, str], pace: Pace
) -> None:
    deadline = pace.clock() + MISSING_S
    while node not in (found := cluster.document("REPAIR", number).shaped(Comparison)).equal:
        if node in found.wrong or pace.clock() > deadline:
            raise Failure(
                f"the last copy of a partition, on {names.get(node) or node[:8]}, is not"
                f" known to be intact ({_line(number, found, names).text})"
            )
        pace.sleep(pace.interval_s)


def _progress(equal: int, total: int) -> Line:
    return Line(
        f"{bar_of(equal, total)} comparing: {equal} of {plural(total, 'partition')} found equal",
        {"event": "progress", "phase": "repair", "equal": equal, "total": total},
        is_progress=True,
    )


def _line(number: int, found: Comparison, names: Mapping[str, str]) -> Line:
    findings = {
        "damaged or different on": found.wrong,
        "different without a majority on": found.disputed,
        "not compared on": found.missing,
    }
    parts = [
        f"{text} {' '.join([names.get(node) or node[:8] for node in nodes])}"
        for text, nodes in findings.items()
        if nodes
    ]
    text = "; ".join(parts) or "has no leader, or is changing its replicas"
    return Line(f"partition {number}: {text}", {"partition": number, **msgspec.to_builtins(found)})
