"""The commands of `meridian-ctl` that change a cluster: its members, plans and settings."""

import argparse
import sys
from collections.abc import Generator, Iterator, Sequence
from typing import TYPE_CHECKING

from tools.ctl.cluster import (
    Cluster,
    Document,
    Node,
    Outcome,
    Plan,
    Status,
    cluster_of,
)
from tools.ctl.commands import add_command, add_group
from tools.ctl.output import Failure, Line, labels, plural, table
from tools.ctl.probes import find_running
from tools.ctl.progress import (
    Pace,
    drain_line,
    lagging_lines,
    moves_lines,
    note_lines,
    wait_applied,
    wait_drained,
    wait_settled,
    watch_moves,
)

if TYPE_CHECKING:
    from tools.ctl.commands import Commands

NODE_HELP = "node name, or at least the first 4 characters of its id"
MOVES_SHOWN_MAX = 20
LOAD_HEADINGS = ("NODE", "LEADS", "WOULD LEAD", "HOLDS", "WOULD HOLD")
#: Codes of the errors after which a change may still take effect.
UNCERTAIN_CODES = ("TIMEOUT", "SHUTDOWN", "RESET")
#: Attempts to commit the current plan while the map keeps changing.
COMMIT_ATTEMPTS = 10


def add(commands: Commands) -> None:
    _add_members(commands)
    _add_plans(commands)
    _add_recover(commands)
    _add_settings(commands)


def _add_waiting(command: argparse.ArgumentParser) -> None:
    command.add_argument("--wait", action="store_true", help="show the moves until they finish")


def _change(
    options: argparse.Namespace, *words: str, done: str, waits: bool = False
) -> Iterator[Line]:
    """Requests a change and shows its outcome; with `waits`, also the resulting moves."""
    with cluster_of(options) as cluster:
        document = cluster.document(*words)
        yield outcome_line(document, done)
        if waits:
            wait_applied(cluster, document, Pace())
            yield from wait_settled(cluster, Pace())


def outcome_line(document: Document, done: str) -> Line:
    """Returns the outcome of a change. `done` is the text if the server returns none."""
    outcome = document.shaped(Outcome)
    text = outcome.text or done
    if outcome.epoch:
        text += f" (epoch {outcome.epoch})"
    return Line(text, {**document.data, "text": outcome.text or done})


# Members.


def _add_members(commands: Commands) -> None:
    command = add_command(
        commands, "join", run_join, "connect this node to others, to join their cluster"
    )
    command.add_argument(
        "nodes",
        nargs="+",
        metavar="HOST[:PORT]",
        help="gossip addresses; one reachable node of the cluster is enough",
    )
    add_command(
        commands, "form", run_form, "form a cluster of the connected nodes, or of this one alone"
    )
    drain = add_command(commands, "drain", run_drain, "move partitions away from a node")
    decommission = add_command(
        commands, "decommission", run_decommission, "drain a node and remove it when it is empty"
    )
    activate = add_command(commands, "activate", run_activate, "undo drain or decommission")
    for command in (drain, decommission, activate):
        command.add_argument("node", help=NODE_HELP)
        _add_waiting(command)
    command = add_command(
        commands,
        "replace",
        run_replace,
        "move a node's replicas to another one, then remove it",
    )
    command.add_argument("old", help=f"the node to remove: {NODE_HELP}")
    command.add_argument("new", help="the node that takes over; it must be a member already")
    _add_waiting(command)
    command = add_command(
        commands, "weight", run_weight, "set the share of the data that a node takes"
    )
    command.add_argument("node", help=NODE_HELP)
    command.add_argument(
        "weight", help="0.001 to 1000; 1 is usual, 0 returns to its capacity-weight"
    )
    _add_waiting(command)
    add_command(
        commands, "force-sync", run_force_sync, "exchange membership tables with all nodes now"
    )


def run_join(options: argparse.Namespace) -> Iterator[Line]:
    """Connects to the nodes. Nodes of one cluster then find each other automatically."""
    done = "connected; meridian-ctl nodes lists the nodes"
    yield from _change(options, "JOIN", *options.nodes, done=done)


def run_form(options: argparse.Namespace) -> Iterator[Line]:
    """Forms the cluster now. Two or more connected nodes do so automatically."""
    yield from _change(options, "FORM", done="the cluster is formed")


def run_drain(options: argparse.Namespace) -> Iterator[Line]:
    yield from _empty_node(options, "DRAIN", options.node, done="gets no more partitions")


def run_decommission(options: argparse.Namespace) -> Iterator[Line]:
    yield from _empty_node(
        options, "DECOMMISSION", options.node, done="will be removed when it is empty"
    )


def run_replace(options: argparse.Namespace) -> Iterator[Line]:
    old, new = options.old, options.new
    yield from _empty_node(options, "REPLACE", old, new, done=f"will be replaced by {new}")


def _empty_node(
    options: argparse.Namespace, verb: str, name: str, *more: str, done: str
) -> Iterator[Line]:
    """Requests a change that empties a node, and shows whether it can be switched off."""
    with cluster_of(options) as cluster:
        asked = cluster.status().node  # a removed node takes a new id
        document = cluster.document(verb, name, *more)
        yield outcome_line(document, f"{name} {done}")
        node = document.shaped(Outcome).node
        if options.wait:
            wait_applied(cluster, document, Pace())
            yield from wait_drained(cluster, node, Pace(), is_self=node == asked)
        else:
            yield drain_line(cluster, node, is_self=node == asked)


def run_activate(options: argparse.Namespace) -> Iterator[Line]:
    """Ends drain or decommission."""
    done = f"{options.node} gets partitions again"
    yield from _change(options, "ACTIVATE", options.node, done=done, waits=options.wait)


def run_weight(options: argparse.Namespace) -> Iterator[Line]:
    """Sets the weight. The next plan takes it into account."""
    node, weight = options.node, options.weight
    done = f"{node} has {f'weight {weight}' if weight.strip('0.') else 'its own weight again'}"
    yield from _change(options, "WEIGHT", node, weight, done=done, waits=options.wait)


def run_force_sync(options: argparse.Namespace) -> Iterator[Line]:
    yield from _change(options, "FORCE-SYNC", done="exchanging tables with all live nodes")


# Plans.


def _add_plans(commands: Commands) -> None:
    command = add_command(
        commands, "plan", run_plan, "show which partitions would move, and where to"
    )
    command.add_argument("--all", action="store_true", help="show all changes")
    command.add_argument(
        "--watch", action="store_true", help="follow the current moves until interrupted"
    )
    command = add_command(commands, "commit", run_commit, "carry out the plan")
    command.add_argument(
        "epoch",
        type=int,
        nargs="?",
        help="epoch of the plan; the command fails if the map has changed since then. Without"
        " an epoch, the current plan is carried out",
    )
    _add_waiting(command)
    command = add_command(commands, "abort", run_abort, "cancel the move of a partition")
    command.add_argument("partition", type=int, help="its number, from map --moves")


def run_plan(options: argparse.Namespace) -> Iterator[Line]:
    with cluster_of(options) as cluster:
        if options.watch:
            yield from watch_moves(cluster, Pace(), is_endless=True)
            return
        document = cluster.document("PLAN")
    plan = document.shaped(Plan)
    yield Line(
        "\n".join(_plan_lines(plan, None if options.all else MOVES_SHOWN_MAX)), document.data
    )


def _plan_lines(plan: Plan, moves_max: int | None) -> Iterator[str]:
    yield from plan.notes
    names = labels(plan.names)
    if plan.is_empty:
        yield f"nothing to do at epoch {plan.epoch}" + (
            ", besides these committed moves" if plan.moves.items else ""
        )
        yield from moves_lines(plan.moves, names, moves_max)
        return
    yield f"plan for epoch {plan.epoch}"
    rows = [
        [
            names[it.node],
            *map(str, (it.leads_before, it.leads_after, it.holds_before, it.holds_after)),
        ]
        for it in plan.loads
    ]
    yield table(LOAD_HEADINGS, rows)
    if plan.splits:
        yield f"{plural(len(plan.splits), 'partition')} to split, which copies nothing"
    yield from moves_lines(plan.moves, names, moves_max)
    yield f"carry it out with: meridian-ctl commit {plan.epoch}"


def run_commit(options: argparse.Namespace) -> Iterator[Line]:
    with cluster_of(options) as cluster:
        document, epoch = _commit(cluster, options.epoch)
        yield outcome_line(document, f"committed the plan of {epoch}")
        if options.wait:
            wait_applied(cluster, document, Pace())
            yield from watch_moves(cluster, Pace())
            yield from note_lines(cluster.plan())
            yield from lagging_lines(cluster.status())
        elif (status := cluster.status()).moves.items:
            summary = next(moves_lines(status.moves, labels(status.names), 0))
            yield Line(summary, {"moving": len(status.moves.items)})


def _commit(cluster: Cluster, epoch: int | None) -> tuple[Document, int]:
    """Returns the outcome, and the epoch of the committed plan."""
    if epoch is not None:
        return cluster.document("COMMIT", epoch), epoch
    epoch = cluster.map().epoch
    for _ in range(COMMIT_ATTEMPTS - 1):
        try:
            return _commit(cluster, epoch)
        except Failure as failure:
            if str(failure).startswith(UNCERTAIN_CODES):
                raise
            refused, epoch = epoch, cluster.map().epoch
            if epoch == refused:
                raise
    return _commit(cluster, epoch)


def run_abort(options: argparse.Namespace) -> Iterator[Line]:
    number = options.partition
    done = f"partition {number} is not moved"
    yield from _change(options, "ABORT", str(number), done=done)


# Lost data.


def _add_recover(commands: Commands) -> None:
    command = add_command(
        commands,
        "recover",
        run_recover,
        "continue without nodes whose data is lost, or with an older copy of it",
    )
    lost = command.add_mutually_exclusive_group(required=True)
    lost.add_argument(
        "--accept-loss",
        nargs="+",
        metavar="NODE",
        help="ids of the lost nodes, or their first characters",
    )
    lost.add_argument(
        "--accept-old-copy",
        nargs="+",
        metavar="NODE",
        help="all nodes that will start from older copies of their data directories; writes after "
        "a copy was made are lost",
    )
    add_consent(command)
    _add_waiting(command)


def add_consent(command: argparse.ArgumentParser) -> None:
    """Adds the options that `accept_loss` reads."""
    command.add_argument("--yes", action="store_true", help="do not ask for confirmation")
    command.add_argument(
        "--accept-empty",
        metavar="SLOTS",
        help="in a failover to another datacenter: the slots that may lose all their keys",
    )
    command.add_argument(
        "--no-probe",
        action="store_true",
        help="with --accept-loss: do not check whether this machine can reach the lost nodes",
    )


def run_recover(options: argparse.Namespace) -> Iterator[Line]:
    """Shows the loss, asks for confirmation and accepts it."""
    nodes, old = options.accept_loss, options.accept_old_copy
    with cluster_of(options) as cluster:
        if old is not None:
            for node in old:
                yield Line(f"All writes of {node} after the copy was made are lost.", {})
            yield Line(
                "Without a majority of voters, this node continues under a new cluster id. It must"
                " have the newest backup: nodes with a newer one would stay a separate cluster."
                " Nodes that start together can also form a separate cluster. Start one at a time,"
                " and wait until `meridian-ctl status` shows the same cluster id there as here.",
                {},
            )
            yield Line(
                "If this cluster was restored before, never accept a copy from the time that the"
                " restore has undone. Its values can replace acknowledged writes unnoticed.",
                {},
            )
            yield Line(
                "Keep a second copy of each directory until the keys are checked. A node deletes"
                " partitions that have moved away since. Unless it runs an older build, it first"
                " saves its keys in a subdirectory safety-copy-N, which you must remove later.",
                {},
            )
            yield from _warn_of_other_copies(cluster.nodes(), old)
            if not options.yes:
                _confirm()
            done = "accepted"
            yield outcome_line(cluster.document("ACCEPT-OLD-COPY", *old), done)
            return
        unowned = cluster.status().slots_unowned
        is_accepted = yield from accept_loss(cluster, nodes, options)
        if is_accepted and options.wait:
            yield from wait_settled(cluster, Pace())
            require_no_lost_slots(cluster.status(), unowned)


def accept_loss(
    cluster: Cluster, nodes: Sequence[str], options: argparse.Namespace
) -> Generator[Line, None, bool]:
    """Shows the loss of these nodes and accepts it. Returns False if there is none.

    With `--wait`, it returns when the server's map has the change.
    """
    loss = cluster.document("LOSS", *nodes)
    epoch = loss.shaped(Outcome).epoch
    yield Line(loss.shaped(Outcome).text, loss.data)
    if not epoch:
        return False
    if not options.no_probe:
        _require_stopped(cluster, nodes)
    if not options.yes:
        _confirm()
    empty = ("EMPTY", options.accept_empty) if options.accept_empty else ()
    document = cluster.document("ACCEPT-LOSS", epoch, *empty, *nodes)
    yield outcome_line(document, "the loss is accepted")
    if options.wait:
        wait_applied(cluster, document, Pace())
    return True


def _require_stopped(cluster: Cluster, named: Sequence[str]) -> None:
    """Raises `Failure` if a probe finds that one of the named nodes may be running."""
    nodes = cluster.nodes()
    lost = [node for node in _down(nodes) if _is_named(node, named, nodes)]
    if findings := find_running(lost, cluster.name()):
        raise Failure(
            f"nothing was changed. {' '.join(findings)} Writes that such a node acknowledges"
            " would be lost. Stop it, end its script, or repair the network. To accept the loss"
            " anyway, add --no-probe"
        )


def require_no_lost_slots(status: Status, unowned_before: int) -> None:
    """Raises `Failure` if an accepted loss has left more slots without an owner."""
    if (count := status.slots_unowned - unowned_before) > 0:
        raise Failure(
            f"the cluster has found no copy of {count} slots, so they are not served. "
            "meridian-ctl map lists them. CLUSTER ADDSLOTSRANGE starts them without keys"
        )


def _warn_of_other_copies(nodes: Sequence[Node], named: Sequence[str]) -> Iterator[Line]:
    """Before protocol version 15, a member counts as intact again as soon as it has started."""
    yield Line(
        "A partition in which most voters are older copies is served when all its nodes run, in"
        " all datacenters. If the metadata log has no majority, or `CLUSTER INFO` shows a"
        " meridian_protocol_version below 15, accept all older copies before you start any of"
        " them. Otherwise partitions can stay unserved, or lose writes that intact nodes still"
        ' have. See "Older copies of a data directory" in docs/cluster.md.',
        {},
    )
    for node in _down(nodes):
        if not _is_named(node, named, nodes):
            yield Line(
                f"! {node.name or node.node} at {node.endpoint} is down, but this command does not"
                " name it. If it is restored too, name it in the same command.",
                {},
            )


def _down(nodes: Sequence[Node]) -> list[Node]:
    return [node for node in nodes if node.is_member and node.status != "alive"]


def _is_named(node: Node, words: Sequence[str], nodes: Sequence[Node]) -> bool:
    """As on the server, a word that is a member's name is not matched as an id prefix."""
    digits = node.node.replace("-", "")
    ids = set(words).difference(one.name for one in nodes if one.is_member)
    # An id in the format of Redis has padding after these digits.
    prefixes = tuple(word.lower().replace("-", "")[: len(digits)] for word in ids)
    return node.name in words or digits.startswith(prefixes)


def _confirm() -> None:
    """Asks the operator for confirmation.

    Raises:
        Failure: the answer is not yes, or stdin is not a terminal.
    """
    if not sys.stdin.isatty():
        raise Failure("nothing was changed. Repeat the command with --yes to accept this loss")
    sys.stdout.flush()
    if input("Type yes to accept this loss: ").strip().lower() != "yes":
        raise Failure("nothing was changed")


# Settings.


def _add_settings(commands: Commands) -> None:
    verbs = add_group(commands, "settings", "settings of the whole cluster")
    add_command(verbs, "get", run_get, "show the settings that were changed")
    put = add_command(verbs, "set", run_set, "change a setting on all nodes")
    put.add_argument("name", help="auto-rebalance: yes or no")
    put.add_argument("value")
    unset = add_command(verbs, "unset", run_unset, "return a setting to its default")
    unset.add_argument("name")
    unpin = add_command(
        verbs, "unpin", run_unpin, "let the planner move slots that were placed by hand"
    )
    unpin.add_argument("slots", nargs="+", metavar="SLOTS", help="slots and ranges: 0-99 200")


def run_get(options: argparse.Namespace) -> Iterator[Line]:
    with cluster_of(options) as cluster:
        status = cluster.status()
    rows = [[name, value] for name, value in sorted(status.settings.items())]
    text = table(("SETTING", "VALUE"), rows) if rows else "no settings were changed"
    yield Line(text, {"settings": status.settings})


def run_set(options: argparse.Namespace) -> Iterator[Line]:
    name, value = options.name, options.value
    yield from _change(options, "SETTING", name, value, done=f"{name} = {value}")


def run_unset(options: argparse.Namespace) -> Iterator[Line]:
    name = options.name
    yield from _change(options, "SETTING", name, "", done=f"{name} has its default value again")


def run_unpin(options: argparse.Namespace) -> Iterator[Line]:
    slots = options.slots
    yield from _change(
        options, "UNPIN", *slots, done=f"the planner may move slots {' '.join(slots)}"
    )
