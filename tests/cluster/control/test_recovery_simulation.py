"""Recoveries that meet faults themselves, from seeds."""

from __future__ import annotations

import pytest

from cluster import recovery
from tests.sim.recovery_simulation import run_recovery


@pytest.mark.parametrize("first", range(0, 15, 5))
def test_what_is_left_becomes_one_cluster_with_its_keys(first: int) -> None:
    """Nodes crash, messages get lost, and the recovering node may be lost as well."""
    for seed in range(first, first + 5):
        run_recovery(seed)


def test_checkers_bite(monkeypatch: pytest.MonkeyPatch) -> None:
    """Without the rules that end the former cluster, its nodes go on beside the new one."""
    monkeypatch.setattr(recovery, "_is_superseded", lambda held, newer, own: False)
    with pytest.raises(AssertionError, match="nodes that were given up serve nothing"):
        for seed in (3, 2, 0):
            run_recovery(seed)
