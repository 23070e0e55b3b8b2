"""DBSIZE on the shared port. Workers count at different moments, while partitions may move."""

from __future__ import annotations

import pytest

from meridian_resp.errors import CommandError
from meridian_resp.protocol.replies import Reply, array, bulk, integer
from meridian_resp.workers.channel import Results
from meridian_resp.workers.shared_commands import RULES


def dbsize(slots: list[bytes], total: int) -> Reply:
    """Each worker has ten keys in its slots."""
    replies = [array([integer(10), bulk(one), integer(total)]) for one in slots]
    return RULES["dbsize"].reply(Results(0, dict(enumerate(replies, 1)), [], []))


@pytest.mark.parametrize(
    ("slots", "total"), [([b"0-9", b"10-19"], 20), ([b"0-19", b""], 20), ([b"0-3", b"9"], 0)]
)
def test_keys_are_added_up(slots: list[bytes], total: int) -> None:
    assert dbsize(slots, total) == integer(20)


@pytest.mark.parametrize(
    ("slots", "total"),
    [([b"0-9", b"10-14"], 20), ([b"0-14", b"10-19"], 20), ([b"0-9", b"5-14"], 20)],
    ids=["missing", "twice", "as many missing as twice"],
)
def test_each_slot_must_be_counted_once(slots: list[bytes], total: int) -> None:
    with pytest.raises(CommandError, match="TRYAGAIN"):
        dbsize(slots, total)
