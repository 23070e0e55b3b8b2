"""Valid commands of all kinds, from several clients at once; see sim/command_simulation.py."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from meridian_resp.keyspace.numbered import NumberedDatabases
from meridian_resp.server.dispatch import Dispatcher
from meridian_resp.server.node import Node
from meridian_resp.session.pubsub import PubSub
from tests.harness.effort import effort
from tests.sim.command_simulation import run_seed

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("seed", range(effort(6, 300)))
def test_a_server_survives_any_commands(seed: int) -> None:
    assert run_seed(seed)["replies"]


@pytest.mark.parametrize("seed", range(effort(3, 100)))
def test_a_cluster_survives_any_commands(seed: int) -> None:
    assert run_seed(seed, is_cluster=True)["replies"]


def reset_only_the_commands(node: Node) -> None:
    for runnable in node.runnables.by_full_name.values():
        runnable.reset()


def do_nothing(*_: object) -> None:
    pass


@pytest.mark.parametrize(
    ("owner", "method", "planted", "complaint", "first_seed"),
    [
        (Node, "reset_statistics", reset_only_the_commands, "division by zero", 16),
        (Dispatcher, "_end_blocked", do_nothing, "no reply to", 0),
        (PubSub, "forget", do_nothing, "pubsub", 0),
        (NumberedDatabases, "undo_tick", NumberedDatabases._end_tick, "before the restart", 8),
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
    monkeypatch.setattr(owner, method, planted)
    with pytest.raises(Exception, match=complaint) as found:
        for seed in range(first_seed, first_seed + 60):
            run_seed(seed)
    print(*found.value.__notes__)
