import pytest

from cluster.redis_ids import to_redis_id
from cluster.requests import ClusterRequestRefused
from meridian_resp.commands.cluster.arguments import (
    node_argument,
    refusal_text,
    slot_argument,
)
from meridian_resp.errors import CommandError
from tests.harness.cluster_runner import ClusterRunner
from tests.harness.fake_cluster import node_id


def test_a_slot_is_a_canonical_number() -> None:
    assert slot_argument(b"0") == 0 and slot_argument(b"16383") == 16383
    for text in (b"-1", b"16384", b"", b"01", b"x", b"1.0"):
        with pytest.raises(CommandError, match="of range slot"):
            slot_argument(text)
    with pytest.raises(CommandError, match="other words"):
        slot_argument(b"x", "ERR other words")


def test_a_node_is_named_by_any_form_of_its_id() -> None:
    runner = ClusterRunner()
    own = node_id(1)
    for text in (own, to_redis_id(own), to_redis_id(own)[:32], own.upper()):
        assert node_argument(runner, text.encode()).node == own
    for text in (node_id(2), "", "x" * 40):
        with pytest.raises(CommandError, match="Unknown node"):
            node_argument(runner, text.encode())


@pytest.mark.parametrize(
    ("text", "is_unknown", "shown"),
    [
        ("no such thing", False, "ERR no such thing"),
        ("ERR no such thing", False, "ERR no such thing"),
        ("TRYAGAIN later", False, "TRYAGAIN later"),
        ("A node said no", False, "ERR A node said no"),
        (
            "no answer",
            True,
            "ERR no answer; it may still take effect, so check before you retry",
        ),
    ],
)
def test_a_refusal_is_an_error_with_a_code(text: str, is_unknown: bool, shown: str) -> None:
    assert refusal_text(ClusterRequestRefused(text, is_unknown=is_unknown)) == shown
