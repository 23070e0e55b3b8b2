import pytest

from cluster import recovery
from tests.harness.effort import effort
from tests.sim.recovery_simulation import run_recovery


@pytest.mark.parametrize("seed", range(effort(4, 100)))
def test_recovery_succeeds_despite_faults(seed: int) -> None:
    run_recovery(seed)


def test_the_simulation_detects_a_lost_node_that_still_serves(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(recovery, "_is_superseded", lambda *_: False)
    with pytest.raises(AssertionError, match="nodes that were given up serve nothing"):
        for seed in (3, 2, 0):
            run_recovery(seed)
