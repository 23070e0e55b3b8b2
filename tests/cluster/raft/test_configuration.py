from __future__ import annotations

from typing import Any

import pytest

from cluster.raft.configuration import Configuration


def test_members_are_sorted_and_complete() -> None:
    """Everybody who gets messages is a member once, in one order on all machines."""
    joint = Configuration(
        voters=frozenset("ba"),
        outgoing=frozenset("bc"),
        learners=frozenset("d"),
        learners_next=frozenset("c"),
    )
    assert joint.members() == ["a", "b", "c", "d"]
    assert [joint.is_voter(node) for node in "abcd"] == [True, True, True, False]
    assert str(joint) == "a,b & b,c learners d next c"


@pytest.mark.parametrize(
    "wrong",
    [
        {"voters": frozenset("a"), "learners": frozenset("a")},
        {"voters": frozenset("a"), "learners_next": frozenset("b")},
        {"voters": frozenset("a"), "is_auto_leave": True},
        {"outgoing": frozenset("a")},
    ],
)
def test_contradictions_are_refused(wrong: dict[str, Any]) -> None:
    """No change leads to such a configuration."""
    with pytest.raises(ValueError, match="invalid configuration"):
        Configuration(**wrong)
