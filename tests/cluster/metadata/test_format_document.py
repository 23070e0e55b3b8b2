"""The examples of docs/formats/cluster-map.md are executed: decoded, and encoded again."""

import re
from typing import get_args

import pytest

from cluster.encoding import Value, decode, encode
from cluster.metadata import values
from cluster.metadata.commands import (
    MapCommand,
    PlannedChange,
    Proposal,
    SetSetting,
    Source,
    VoterReport,
)
from cluster.metadata.deltas import Delta, DeltaLog
from cluster.metadata.initial_map import initial_map
from cluster.metadata.state_machine import apply_command
from cluster.slots import SlotSet
from tests.cluster.metadata.maps import initial_of, member, node_id
from tests.tidy.sources import ROOT

DOCUMENT = ROOT / "docs" / "formats" / "cluster-map.md"
TEXT = DOCUMENT.read_text(encoding="utf-8")
CLASSES = (
    values.ClusterMap,
    values.MapMember,
    values.MapPartition,
    values.Predecessor,
    values.RememberedResult,
    values.CommandResult,
    values.InitialCluster,
    values.Claim,
    Proposal,
    Delta,
    PlannedChange,
    VoterReport,
    Source,
)


def examples() -> dict[str, Value]:
    """One node that claims slot 5, a command, the map after it, and the delta to that."""
    initial = initial_of([member(1)], values.Claim(node_id(1), SlotSet.of([5]), 1))
    first, log = initial_map(initial), DeltaLog()
    proposal = Proposal(7, SetSetting("a", "b"))
    after, _ = apply_command(first, proposal.identifier, proposal.command)
    log.note(first.epoch, proposal)
    delta = log.delta_since(1, after)
    assert delta is not None
    return {"initial": initial, "proposal": proposal, "map": after, "delta": delta}


@pytest.mark.parametrize("name", ["initial", "proposal", "map", "delta"])
def test_examples(name: str) -> None:
    """The documented bytes are those that the code writes and reads."""
    (block,) = re.findall(rf"^```hex {name}\n(.*?)^```$", TEXT, re.DOTALL | re.MULTILINE)
    data, value = bytes.fromhex(block), examples()[name]
    assert encode(value) == data
    assert decode(data, type(value)) == value


def test_the_tables_of_fields_are_complete() -> None:
    rows = re.findall(r"^\| `(\w+)` \| (.*) \|$", TEXT, re.MULTILINE)
    assert rows == [(kind.__name__, ", ".join(kind.__struct_fields__)) for kind in CLASSES]
    commands = re.findall(r"^\| (\d+) \| `(\w+)` \| (.*) \|$", TEXT, re.MULTILINE)
    kinds = sorted(get_args(MapCommand), key=lambda kind: int(kind.__struct_config__.tag))
    assert commands == [
        (str(kind.__struct_config__.tag), kind.__name__, ", ".join(kind.__struct_fields__))
        for kind in kinds
    ]
