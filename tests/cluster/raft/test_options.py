from __future__ import annotations

from typing import Any

import attrs
import pytest

from cluster.errors import OptionError
from cluster.raft.options import RaftOptions


def test_defaults_fit_together() -> None:
    """A group can be started without setting anything."""
    RaftOptions().validate()


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("election_timeout_s", 0),
        ("heartbeat_interval_s", 0.6),
        ("heartbeat_interval_s", 0),
        ("append_bytes_max", 0),
        ("inflight_messages_max", 0),
        ("inflight_bytes_max", 0),
        ("uncommitted_bytes_max", 0),
        ("apply_bytes_max", 0),
        ("snapshot_timeout_s", 0),
    ],
)
def test_what_does_not_fit_is_named(name: str, value: float) -> None:
    """Every bound is checked, and the error says which option broke it."""
    wrong: dict[str, Any] = {name: value}
    options = attrs.evolve(RaftOptions(), **wrong)
    with pytest.raises(OptionError) as caught:
        options.validate()
    assert caught.value.name == name
