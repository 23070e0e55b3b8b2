from collections import Counter

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.identity import NodeId
from cluster.ring import Ring, RingNode, place_of, virtual_nodes

KEYS = [f"key {number}" for number in range(400)]


def nodes_of(shape: list[tuple[int, int, int]]) -> list[RingNode]:
    """Nodes by (datacenter, rack, machine) numbers."""
    return [
        RingNode(NodeId(f"n{i}"), f"dc{dc}", f"r{rack}", f"m{machine}")
        for i, (dc, rack, machine) in enumerate(shape)
    ]


shapes = st.lists(
    st.tuples(st.integers(0, 2), st.integers(0, 2), st.integers(0, 2)), min_size=1, max_size=12
).map(nodes_of)


@given(shapes, st.sampled_from(KEYS))
def test_a_walk_visits_each_node_once(nodes: list[RingNode], key: str) -> None:
    ring = Ring(nodes, vnodes_per_weight=8)
    ring.check_invariants()
    assert sorted(ring.walk(key)) == sorted(node.node for node in nodes)


@given(st.sampled_from(KEYS))
def test_the_answer_does_not_depend_on_the_order_of_nodes(key: str) -> None:
    nodes = nodes_of([(0, i % 3, i) for i in range(9)])
    assert list(Ring(nodes).walk(key)) == list(Ring(nodes[::-1]).walk(key))


def test_keys_move_only_to_a_new_node() -> None:
    nodes = nodes_of([(0, 0, i) for i in range(11)])
    before, after = Ring(nodes[:10]), Ring(nodes)
    moved = [key for key in KEYS if next(before.walk(key)) != next(after.walk(key))]
    assert {"n10"} == {next(after.walk(key)) for key in moved}
    assert 0.03 * len(KEYS) < len(moved) < 0.2 * len(KEYS)


def test_weight_is_a_share_of_the_ring() -> None:
    heavy = RingNode(NodeId("heavy"), weight=4.0)
    ring = Ring([heavy, *(RingNode(NodeId(f"n{i}")) for i in range(4))])
    owned = Counter(next(ring.walk(f"k{i}")) for i in range(4000))
    assert 0.42 < owned[heavy.node] / 4000 < 0.58
    assert virtual_nodes(4.0) == 512
    assert virtual_nodes(0.001) == 1


def test_positions_are_sha_256() -> None:
    assert place_of("abc") == 0xBA7816BF8F01CFEA


def test_an_empty_ring_owns_nothing() -> None:
    ring = Ring([])
    with pytest.raises(LookupError):
        next(ring.walk("k"))
    with pytest.raises(ValueError):
        RingNode(NodeId("n"), weight=0.0)
