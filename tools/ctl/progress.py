"""Shows moves of partitions, and waits for them.

Waiting ends with an error if nothing progresses for a long time. The moves stay committed.
A node that is cut off has an old map and sees no hand-overs. So the moves count as finished only
when all partitions have a leader.
"""

import time
from collections.abc import Callable, Iterator, Mapping

from attrs import frozen

from cluster.metadata.values import CANCELLED_PREFIX
from cluster.overview import STARTING, Moves
from tools.ctl.cluster import Cluster, Document, Outcome, Plan, Status
from tools.ctl.output import Failure, Line, duration, labels, plural, size, table

BAR_WIDTH = 16
MOVE_HEADINGS = ("PARTITION", "STATE", "FROM", "TO", "KEYS", "TO COPY")
#: How long to wait for the removal of an empty node. Until then, it may still deliver popped
#: elements to its clients.
_REMOVAL_S = 15.0
_HAS_LEFT = (
    "the change was made, but the asked node has left the cluster and cannot show its progress."
    " Do not switch a node off yet. Ask another node with --server"
)


@frozen
class Pace:
    """Intervals and timeouts, with a replaceable clock."""

    interval_s: float = 0.5
    #: Time without progress until the cause is shown, and until waiting fails.
    slow_s: float = 10.0
    stuck_s: float = 300.0
    sleep: Callable[[float], None] = time.sleep
    clock: Callable[[], float] = time.monotonic


def bar_of(done: int, total: int) -> str:
    return f"[{'#' * (BAR_WIDTH * done // max(total, 1)):.<{BAR_WIDTH}}]"


def moves_lines(moves: Moves, names: Mapping[str, str], rows_max: int | None) -> Iterator[str]:
    """Yields a summary and a table of the moves; nothing if there are none."""
    if not moves.items:
        return
    yield _summary(moves, names)
    rows = [
        [
            str(move.partition),
            "waiting" if move.waits_for else move.state,
            " ".join(names[node] for node in move.old),
            " ".join(names[node] for node in move.new),
            str(move.keys),
            size(move.bytes_left),
        ]
        for move in moves.items[:rows_max]
    ]
    yield table(MOVE_HEADINGS, rows)
    if len(rows) < len(moves.items):
        yield f"and {len(moves.items) - len(rows)} more; meridian-ctl plan --all shows them"


def datacenter_lines(status: Status) -> Iterator[str]:
    """Yields the state of the copies in other datacenters; nothing if there are none."""
    if status.datacenters:
        yield f"datacenter {status.home_datacenter}: home"
    for it in status.datacenters:
        lag = f", lag {it.lag_ms} ms" if it.in_sync else ""
        yield f"datacenter {it.name}: {it.in_sync} of {it.copies} copies in sync{lag}"


def troubles_line(status: Status) -> Line:
    lines = [f"! {trouble}" for trouble in status.troubles]
    return Line("\n".join(lines), {"troubles": status.troubles})


def note_lines(plan: Plan) -> Iterator[Line]:
    """Yields what the plan leaves out, and why."""
    for note in plan.notes:
        yield _note_line(note)


def _note_line(note: str) -> Line:
    return Line(f"note: {note}", {"event": "note", "text": note})


def lagging_lines(status: Status) -> Iterator[Line]:
    """Yields a note for each datacenter with copies that are not in sync.

    A move that only adds remote copies ends before they have any data.
    """
    for it in status.datacenters:
        if it.in_sync < it.copies:
            note = (
                f"datacenter {it.name} has only {it.in_sync} of {it.copies} copies in sync."
                " meridian-ctl status shows their progress"
            )
            yield _note_line(note)


def wait_applied(cluster: Cluster, outcome: Document, pace: Pace) -> None:
    """Waits until the server's own map has a change, or until the server has no map.

    The reply to a change comes from the metadata leader, and can arrive before the new map.
    """
    bar, epoch = _Bar(pace), outcome.shaped(Outcome).epoch
    while (status := cluster.status()).is_formed and status.epoch < epoch:
        bar.pause(status, f"the asked node does not have the map of epoch {epoch}")


def member_status(cluster: Cluster, pace: Pace) -> Status:
    """Returns the status after a change. Raises `Failure` if the server has lost its map.

    After a recovery, the server starts again in the new cluster, and has no map for a moment.
    """
    bar = _Bar(pace)
    while not (status := cluster.status()).is_formed:
        if STARTING not in status.troubles:
            raise Failure(_HAS_LEFT)
        bar.pause(status)
    return status


def watch_moves(cluster: Cluster, pace: Pace, *, is_endless: bool = False) -> Iterator[Line]:
    """Shows the progress until no move is left, or with `is_endless` until interrupted."""
    bar = _Bar(pace)
    while True:
        status = cluster.status() if is_endless else member_status(cluster, pace)
        if is_endless:
            yield from bar.update(status)
            pace.sleep(pace.interval_s)
            continue
        if status.moves.items or status.is_served:
            yield from bar.update(status)
            if not status.moves.items:
                return
        yield from bar.explain(status)
        bar.pause(status)


def wait_settled(cluster: Cluster, pace: Pace) -> Iterator[Line]:
    """Shows the progress until nothing moves and nothing is left to plan."""
    bar = _Bar(pace)
    while True:
        status = member_status(cluster, pace)
        if status.moves.items:
            yield from bar.update(status)
            if bar.is_stalled and not cluster.is_auto_rebalance():
                _automatic_plan(cluster)  # raises if the plan needs a commit
        elif _is_idle(plan := _automatic_plan(cluster)) and status.is_served:
            yield from note_lines(plan)
            yield Line("no more partitions to move", {"epoch": plan.epoch, "is_settled": True})
            return
        yield from bar.explain(status)
        bar.pause(status)


def wait_drained(
    cluster: Cluster, node: str, pace: Pace, *, is_self: bool = False
) -> Iterator[Line]:
    """Shows the progress until the node may be switched off.

    Raises:
        Failure: its replicas do not move, or it was activated meanwhile.
    """
    bar = _Bar(pace)
    while not (line := drain_line(cluster, node, is_self=is_self)).data["may_be_switched_off"]:
        status = cluster.status()
        if status.moves.items:
            yield from bar.update(status)
            if bar.is_stalled and _needs_commit(cluster, node):
                _automatic_plan(cluster)  # raises if the plan needs a commit
        elif status.is_formed and _needed_copies(cluster, node):
            plan = _automatic_plan(cluster)
            if _is_idle(plan) and _needed_copies(cluster, node):
                raise Failure(" ".join([f"{line.text}. No move is possible.", *plan.notes]))
        yield from bar.explain(status)
        bar.pause(status, line.text)
    for _ in range(round(_REMOVAL_S / pace.interval_s)):
        state = next((it.state for it in cluster.nodes() if it.node == node), None)
        if state == "active":
            raise Failure("the node is active again: do not switch it off")
        if state != "leaving":
            break
        pace.sleep(pace.interval_s)
    yield line


def drain_line(cluster: Cluster, node: str, *, is_self: bool) -> Line:
    """Returns whether a node may be switched off: the map and the node agree that it is empty.

    Raises:
        Failure: the server has left the cluster, and was not that node (`is_self`).
    """
    left, nodes = _needed_copies(cluster, node), cluster.nodes()
    if not is_self and not any(it.is_self and it.is_member for it in nodes):
        raise Failure(_HAS_LEFT)
    found = next((it for it in nodes if it.node == node), None)
    is_confirmed = True
    if found is not None and found.status in ("alive", "suspected"):
        left, is_confirmed = max(left, found.copies or 0), found.copies is not None
    elif found is not None and not left and CANCELLED_PREFIX + node in cluster.status().settings:
        text = "the node may have keys from a cancelled move: keep its data directory"
        return Line(text, {"copies": 0, "may_be_switched_off": False})
    if left:
        text = f"the node still has copies of {plural(left, 'partition')}: do not switch it off"
    elif found is not None and found.is_metadata_voter:
        text, is_confirmed = (
            "the node still votes in the metadata log: do not switch it off",
            False,
        )
    elif is_confirmed:
        text = "the node has no partitions and can be switched off"
    else:
        text = "the node has not confirmed that it is empty: do not switch it off"
    return Line(text, {"copies": left, "may_be_switched_off": is_confirmed and not left})


def _needed_copies(cluster: Cluster, node: str) -> int:
    try:
        partitions = cluster.map().partitions
    except Failure:
        # If the server is the decommissioned node itself, it has lost its map and its id.
        if any(it.node == node for it in cluster.nodes()):
            raise
        return 0
    return sum(
        node in (*partition.voters, *partition.wanted, *partition.remote)
        for partition in partitions
    )


def _needs_commit(cluster: Cluster, node: str) -> bool:
    """Whether `auto-rebalance` is off, and the node keeps a copy after the committed moves."""
    if cluster.is_auto_rebalance():
        return False
    return any(node in (*it.wanted, *it.remote_wanted) for it in cluster.map().partitions)


def _automatic_plan(cluster: Cluster) -> Plan:
    """Returns the current plan. Raises `Failure` if an operator must commit it first."""
    plan = cluster.plan()
    if not plan.is_empty and not cluster.is_auto_rebalance():
        raise Failure(
            "the change was made, but auto-rebalance is off and the plan is not committed. Start "
            f"the moves with: meridian-ctl commit {plan.epoch} --wait"
        )
    return plan


def _is_idle(plan: Plan) -> bool:
    return plan.is_empty and not plan.moves.items


def _summary(moves: Moves, names: Mapping[str, str]) -> str:
    if not moves.items:
        return "no moves in progress"
    awaited = sorted({names.get(node, node) for move in moves.items for node in move.waits_for})
    verb = "move or split" if any(move.state == "splitting" for move in moves.items) else "move"
    end = f"about {duration(max(1, moves.seconds_left))}"
    if awaited:
        end = f"waiting for {', '.join(awaited)} to come back"
    return (
        f"{plural(len(moves.items), 'partition')} to {verb}: {plural(moves.keys, 'key')}, "
        f"{size(moves.bytes_left)}, {end}"
    )


class _Bar:
    """A progress bar that notices when nothing progresses."""

    def __init__(self, pace: Pace) -> None:
        self._pace = pace
        self._total = 1
        self._text = ""
        self._moves = Moves()
        self._progressed_at = pace.clock()
        self._is_explained = False

    @property
    def is_stalled(self) -> bool:
        """Whether the moves of the last update all wait for dead nodes, or make no progress."""
        return self._is_slow or all(move.waits_for for move in self._moves.items)

    @property
    def _is_slow(self) -> bool:
        return self._pace.clock() - self._progressed_at > self._pace.slow_s

    def update(self, status: Status) -> Iterator[Line]:
        moves, before, left = status.moves, self._moves, len(status.moves.items)
        if left != len(before.items) or moves.bytes_left < before.bytes_left:
            self._progressed_at, self._is_explained = self._pace.clock(), False
        if left:
            yield from self.explain(status)
        self._moves, self._total = moves, max(self._total, left)
        text = _summary(moves, labels(status.names))
        if text != self._text:
            self._text = text
            data = {
                "moving": left,
                "keys": moves.keys,
                "bytes_left": moves.bytes_left,
                "seconds_left": moves.seconds_left,
            }
            yield Line(f"{bar_of(self._total - left, self._total)} {text}", data, is_progress=True)

    def explain(self, status: Status) -> Iterator[Line]:
        """Yields the warnings of the cluster once, if nothing has progressed for a while."""
        if self._is_slow and status.troubles and not self._is_explained:
            self._is_explained, self._text = True, ""
            yield troubles_line(status)

    def pause(self, status: Status, *remarks: str) -> None:
        if self._pace.clock() - self._progressed_at > self._pace.stuck_s:
            reasons = "; ".join([*status.troubles, *remarks]) or "see meridian-ctl status"
            raise Failure(
                f"the change was made, but nothing has moved for {self._pace.stuck_s:g} s: "
                f"{reasons}"
            )
        self._pace.sleep(self._pace.interval_s)
