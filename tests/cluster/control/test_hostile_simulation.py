"""Forged messages to whole control planes; `FORGED_MESSAGES` says how many for each node.

`FORGED_SEED` selects other messages.
"""

import os

import pytest

from tests.sim.forged_messages import GOSSIP_MESSAGES, MESSAGES
from tests.sim.hostile_simulation import play, play_unformed


@pytest.mark.slow
def test_forged_messages_change_nothing() -> None:
    """All nodes run, restart, and agree on one map of the same members, which they can change."""
    seed = int(os.environ.get("FORGED_SEED", "1"))
    count = int(os.environ.get("FORGED_MESSAGES", "400"))
    try:
        outcome = play(seed, nodes=3, messages=count)
    except BaseException as failure:
        failure.add_note(
            f"replay: python -m tests.sim.hostile_simulation --seed {seed} --messages {count}"
        )
        raise
    assert outcome.refused
    assert len(outcome.sent) > 20, outcome.sent
    assert len(MESSAGES) > 20 and len(GOSSIP_MESSAGES) == 13


@pytest.mark.slow
def test_forged_messages_prevent_no_cluster() -> None:
    seed = int(os.environ.get("FORGED_SEED", "1"))
    try:
        play_unformed(seed, nodes=3, messages=300)
    except BaseException as failure:
        failure.add_note(f"replay with FORGED_SEED={seed}")
        raise
