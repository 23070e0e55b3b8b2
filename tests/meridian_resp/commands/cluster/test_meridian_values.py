"""Values of the cluster as JSON."""

import json
import math

import pytest
from attrs import frozen

from cluster.identity import Endpoint
from cluster.membership.messages import MemberStatus
from cluster.membership.node_metadata import Role
from cluster.slots import SlotSet
from meridian_resp.commands.cluster.meridian_values import encode, plain


@frozen
class Reading:
    """A value with parts of many kinds."""

    endpoint: Endpoint
    slots: SlotSet
    roles: Role
    status: MemberStatus
    names: frozenset[str]
    counts: dict[MemberStatus, int]
    nothing: None = None


def test_values_have_their_usual_text() -> None:
    reading = Reading(
        Endpoint("::1", 7400),
        SlotSet.of([1, 2, 3, 9]),
        Role.STORAGE | Role.COORDINATOR,
        MemberStatus.DEAD,
        frozenset({"b", "a"}),
        {MemberStatus.ALIVE: 2},
    )
    assert plain(reading) == {
        "endpoint": "[::1]:7400",
        "slots": "1-3 9",
        "roles": ["coordinator", "storage"],
        "status": "dead",
        "names": ["a", "b"],
        "counts": {"alive": 2},
        "nothing": None,
    }


@pytest.mark.parametrize("number", [math.inf, -math.inf, math.nan])
def test_infinity_and_nan_become_null(number: float) -> None:
    assert plain({"phi": [number, 1.5]}) == {"phi": [None, 1.5]}
    assert json.loads(encode(plain([number]))) == [None]


def test_documents_are_one_line_of_ascii() -> None:
    assert encode({"a": ["ä\n"]}) == b'{"a":["\\u00e4\\n"]}'


def test_bytes_are_hexadecimal() -> None:
    assert plain(b"\x01\xff") == "01ff"


def test_a_value_without_a_json_form_raises() -> None:
    with pytest.raises(TypeError):
        plain(object())
