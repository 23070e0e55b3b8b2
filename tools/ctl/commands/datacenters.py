"""`meridian-ctl datacenter`: copies in other datacenters, switchover and failover."""

import argparse
from collections.abc import Callable, Generator, Iterator, Sequence
from typing import TYPE_CHECKING

from cluster.metadata.values import COPIES_PREFIX, TAKEN_BACK_PREFIX
from cluster.overview import KEEPS_COPIES, STARTING
from cluster.slots import SlotSet
from tools.ctl.cluster import Cluster, Node, Status, cluster_of
from tools.ctl.commands import add_command, add_group
from tools.ctl.commands.changes import (
    accept_loss,
    add_consent,
    outcome_line,
    require_no_lost_slots,
)
from tools.ctl.commands.repair import COMPARE_TIMEOUT_S, verify_last_copies
from tools.ctl.output import Failure, Line
from tools.ctl.progress import (
    Pace,
    datacenter_lines,
    member_status,
    troubles_line,
    wait_applied,
    wait_settled,
)

if TYPE_CHECKING:
    from tools.ctl.commands import Commands

_NEW_SEEDS = (
    "add remaining nodes to `seeds` before you start nodes with empty directories. If all their"
    " seeds are new too, they form a second, empty cluster"
)


def add(commands: Commands) -> None:
    verbs = add_group(commands, "datacenter", "keep copies in other datacenters, and use them")
    copies = add_command(verbs, "copies", run_copies, "set the number of copies in a datacenter")
    copies.add_argument("name", help="a datacenter other than the home")
    copies.add_argument("count", help="1 to 7; 0 drops its copies")
    copies.add_argument(
        "--no-verify",
        action="store_true",
        help="with 0: do not read a partition's last copy before the others are dropped",
    )
    switch = add_command(
        verbs, "switchover", run_switchover, "make another datacenter the home, without loss"
    )
    switch.add_argument("name", help="the new home")
    fail = add_command(verbs, "failover", run_failover, "continue without a lost datacenter")
    fail.add_argument(
        "--accept-loss",
        required=True,
        metavar="DATACENTER",
        help="the lost datacenter; its nodes can never return",
    )
    add_consent(fail)
    for command in (copies, switch, fail):
        command.add_argument("--wait", action="store_true", help="wait until it is done")


def run_copies(options: argparse.Namespace) -> Iterator[Line]:
    name, count = options.name, options.count
    if count == "0" and not options.no_verify:
        yield from _verify_remaining(options)
    with cluster_of(options) as cluster:
        document = cluster.document("COPIES", name, count)
        yield outcome_line(document, f"remote copies of each partition in {name}: {count}")
        if options.wait:
            wait_applied(cluster, document, Pace())
            yield from wait_settled(cluster, Pace())
            status = yield from _wait_until(cluster, lambda it: _is_in_sync(it, name))
            placed = sum(it.copies for it in status.datacenters if it.name == name)
            wanted = int(count) * status.partitions
            if placed < wanted and name != status.home_datacenter:
                raise Failure(
                    f"the change was made, but {name} has only {placed} of {wanted} copies. It"
                    f" needs {count} nodes that are up and active; meridian-ctl nodes lists them"
                )
            yield _last_line(status)


def _verify_remaining(options: argparse.Namespace) -> Iterator[Line]:
    name = options.name
    with cluster_of(options, COMPARE_TIMEOUT_S) as cluster:
        status = cluster.status()
        if name == status.home_datacenter:
            note = f"{name} is the home, so it keeps its copies"
            yield Line(f"note: {note}", {"event": "note", "text": note})
            return
        if COPIES_PREFIX + name not in status.settings:
            return  # no copy is dropped
        leaving = {it.node for it in cluster.nodes() if it.datacenter == name}
        try:
            yield from verify_last_copies(cluster, leaving, Pace())
        except Failure as error:
            raise Failure(
                f"{error}. No copy was dropped. If a last copy is damaged, switch over to {name}"
                " and run meridian-ctl repair. To drop the copies anyway, add --no-verify"
            ) from None


def run_switchover(options: argparse.Namespace) -> Iterator[Line]:
    name = options.name
    with cluster_of(options) as cluster:
        document = cluster.document("SWITCHOVER", name)
        yield outcome_line(document, f"{name} is the home; the leaders are moving there")
        if options.wait:
            wait_applied(cluster, document, Pace())
            status = yield from _wait_until(cluster, lambda it: _has_switched(cluster, it, name))
            yield _last_line(status)


def run_failover(options: argparse.Namespace) -> Iterator[Line]:
    """Accepts the loss of all members in a datacenter."""
    name = options.accept_loss
    with cluster_of(options) as cluster:
        before = cluster.status()
        if STARTING in before.troubles:
            raise Failure(STARTING)  # such a node has no map, so it lists no members
        nodes = [it.node for it in cluster.nodes() if it.is_member and it.datacenter == name]
        if not nodes:
            raise Failure(f"no member is in datacenter {name}; meridian-ctl nodes lists them")
        if not any(setting.startswith(COPIES_PREFIX) for setting in before.settings):
            _require_consent_to_empty(cluster, nodes, options.accept_empty)
        if (yield from accept_loss(cluster, nodes, options)):
            yield Line(f"note: {_NEW_SEEDS}", {"event": "note", "text": _NEW_SEEDS})
        if options.wait:
            status = yield from _wait_until(cluster, _is_at_home)
            require_no_lost_slots(status, before.slots_unowned)
            if status.home_datacenter == name and status.datacenters:
                raise Failure(
                    f"the loss is accepted, but the home is still {name}, because the map had a"
                    " remaining node there. Run meridian-ctl datacenter switchover"
                    f" {status.datacenters[0].name} --wait"
                )
            yield _last_line(status)


def _require_consent_to_empty(cluster: Cluster, nodes: Sequence[str], named: str | None) -> None:
    """Without remote copies, the server empties the lost slots even if they are not named."""
    lost = [it for it in cluster.map().partitions if set(nodes).issuperset(it.voters or it.wanted)]
    empty = SlotSet.union(SlotSet.parse(it.slots) for it in lost)
    try:
        accepted = SlotSet.parse(named or "")
    except ValueError as error:
        raise Failure(f"--accept-empty: {error}", 2) from None
    if empty - accepted:
        cluster.document("LOSS", *nodes)  # fails with a better reason if a node is alive
        raise Failure(
            "nothing was changed, because no other datacenter has copies. To give up all keys of"
            f" the lost slots, add --accept-empty '{empty}'"
        )


def _is_in_sync(status: Status, name: str) -> bool:
    return all(
        it.in_sync == it.copies and not it.partitions_behind
        for it in status.datacenters
        if it.name == name
    )


def _has_switched(cluster: Cluster, status: Status, name: str) -> bool:
    if status.home_datacenter != name:
        raise Failure(f"another command has made {status.home_datacenter} the home meanwhile")
    if not _is_at_home(status) or any(it.startswith(TAKEN_BACK_PREFIX) for it in status.settings):
        return False
    _require_placed_in(cluster, status)  # first, because such a node may also keep its vote
    # Without remote copies, members of any datacenter may vote.
    return not status.datacenters or _has_metadata_voters(cluster.nodes(), name)


def _has_metadata_voters(nodes: Sequence[Node], home: str) -> bool:
    """Returns whether the home has all voters of the metadata log, or a live majority of three.

    Raises:
        Failure: they cannot move there, or the asked node cannot confirm it.
    """
    voters = [it for it in nodes if it.is_metadata_voter]
    able = [
        it
        for it in nodes
        if it.datacenter == home and it.state == "active" and "rebalancer" in it.roles
    ]
    voting = [it for it in able if it in voters and it.copies is not None]  # they have replied
    keeps_third = len(voters) == 3 and len(able) == len(voting) == 2
    if keeps_third or {it.datacenter for it in voters} == {home}:
        # Only a voter can tell whether a node that has not replied votes.
        silent = [it for it in nodes if it.is_member and it.copies is None]
        unknown = [it for it in silent if it.datacenter != home]
        if not unknown or any(it.is_self for it in voters):
            return True
        if any(it.status in ("dead", "left") for it in unknown):
            names = ", ".join(it.name or it.node[:8] for it in voters)
            raise Failure(
                f"the leaders are in {home}, but a node outside it is down and may still vote in"
                " the metadata log. Do not stop the old home yet. Repeat the command with"
                f" --server and one of these voters: {names}"
            )
    if not able:
        raise Failure(
            f"the leaders are in {home}, but the voters of the metadata log cannot move there."
            f" Do not stop the old home until {home} has an active node with the role rebalancer"
        )
    return False


def _require_placed_in(cluster: Cluster, status: Status) -> None:
    """Raises `Failure` if a partition is placed outside the home, so no move brings it there."""
    home = status.home_datacenter
    if kept := [it for it in status.troubles if KEEPS_COPIES.format(home) in it]:
        raise Failure(f"{kept[0]}. Do not stop the old home until this command succeeds")
    outside = {it.node for it in cluster.nodes() if it.datacenter != home}
    away = [it for it in cluster.map().partitions if outside.intersection(it.wanted)]
    if slots := SlotSet.union(SlotSet.parse(it.slots) for it in away):
        raise Failure(
            f"the slots {slots} are placed outside {home}. Do not stop the old home yet. Make sure"
            f" that {home} has active nodes, run `meridian-ctl settings unpin {slots}` and"
            " `meridian-ctl commit --wait`, and repeat this command"
        )


def _is_at_home(status: Status) -> bool:
    is_moving = any(move.state != "queued" for move in status.moves.items)
    return status.is_served and not is_moving


def _wait_until(
    cluster: Cluster, is_done: Callable[[Status], bool]
) -> Generator[Line, None, Status]:
    """Shows the state of the datacenters when it changes, and returns the last one.

    Raises:
        Failure: nothing has progressed for a long time.
    """
    pace, last, changed_at, is_explained = Pace(), None, 0.0, False
    while not is_done(status := member_status(cluster, pace)):
        progress = len(status.moves.items), [it.in_sync for it in status.datacenters]
        if progress != last:
            last, changed_at, is_explained = progress, pace.clock(), False
            yield Line("; ".join(datacenter_lines(status)), {}, is_progress=True)
        elif pace.clock() - changed_at > pace.stuck_s:
            reasons = "; ".join(status.troubles) or "see meridian-ctl status"
            raise Failure(
                f"the change was made, but has not progressed for {pace.stuck_s:g} s: {reasons}"
            )
        elif pace.clock() - changed_at > pace.slow_s and status.troubles and not is_explained:
            is_explained = True
            yield troubles_line(status)
        pace.sleep(pace.interval_s)
    return status


def _last_line(status: Status) -> Line:
    return Line("\n".join(datacenter_lines(status)) or "done", {"is_settled": True})
