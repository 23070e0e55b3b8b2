"""Random commands from several clients at once; see sim/command_simulation.py."""

from collections.abc import Callable

import pytest

from meridian_resp.keyspace.numbered import NumberedDatabases
from meridian_resp.server.blocked_clients import BlockedCommand
from meridian_resp.server.dispatch import Dispatcher
from meridian_resp.server.node import Node
from meridian_resp.session.pubsub import PubSub
from tests.harness.effort import effort
from tests.sim.command_simulation import run_seed

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("is_cluster", [False, True])
@pytest.mark.parametrize("first_seed", range(0, effort(3, 150), 3))
def test_servers_survive_random_commands(first_seed: int, is_cluster: bool) -> None:
    """Three seeds in a row use all three kinds of size limits."""
    histories = [run_seed(first_seed + step, is_cluster=is_cluster) for step in range(3)]
    assert all(counts["replies"] for counts in histories)
    assert any(counts["keys"] for counts in histories), "no data was compared"


def reset_only_the_commands(node: Node) -> None:
    for runnable in node.runnables.by_full_name.values():
        runnable.reset()


def disconnect(dispatcher: Dispatcher, command: BlockedCommand, reply: object) -> None:
    dispatcher._output.close_later(command.session, "planted")


def do_nothing(*_: object) -> None:
    pass


@pytest.mark.parametrize(
    ("owner", "method", "planted", "complaint", "first_seed"),
    [
        (Node, "reset_statistics", reset_only_the_commands, "division by zero", 24),
        (Dispatcher, "_end_blocked", do_nothing, "no reply to", 0),
        (Dispatcher, "_end_blocked", disconnect, "a connection was closed", 0),
        (PubSub, "forget", do_nothing, "pubsub", 0),
        (NumberedDatabases, "undo_tick", NumberedDatabases._end_tick, "before the restart", 170),
    ],
)
def test_the_checks_find_a_planted_bug(
    owner: type,
    method: str,
    planted: Callable[..., None],
    complaint: str,
    first_seed: int,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """`first_seed` is one that finds the bug now. Later ones allow for changes."""
    monkeypatch.setattr(owner, method, planted)
    with pytest.raises(Exception, match=complaint):
        for seed in range(first_seed, first_seed + 60):
            run_seed(seed)
