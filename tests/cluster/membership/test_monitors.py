from hypothesis import given
from hypothesis import strategies as st

from cluster.identity import NodeId
from cluster.membership.monitors import (
    MONITORS,
    heartbeat_sources,
    heartbeat_targets,
)

NODES = [NodeId(f"n{i:02}") for i in range(40)]


@given(st.sets(st.sampled_from(NODES), min_size=2))
def test_sources_are_the_other_end_of_targets(members: set[NodeId]) -> None:
    pairs = {(node, t) for node in members for t in heartbeat_targets(node, members)}
    assert pairs == {(s, node) for node in members for s in heartbeat_sources(node, members)}
    assert len(pairs) == len(members) * min(MONITORS, len(members) - 1)
    assert all(source != target for source, target in pairs)
