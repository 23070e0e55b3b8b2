"""Values that nodes agree on have one form in bytes, and wrong bytes are refused."""

from random import Random
from typing import Any

import msgspec
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from cluster.encoding import NUMBER_MAX, EncodingError, decode, encode
from cluster.identity import COUNTER_MAX, Endpoint, Generation, NodeId
from cluster.membership.node_metadata import NodeMetadata
from cluster.metadata.commands import Proposal, SetSetting
from cluster.metadata.deltas import Delta
from cluster.metadata.values import DIGEST_BYTES, Claim, ClusterMap, InitialCluster
from cluster.raft import Configuration, Entry, EntryKind, Message
from cluster.raft.messages import Heartbeat
from cluster.slots import SlotSet
from tests.cluster.metadata.maps import (
    apply,
    first_map,
    initial_of,
    member,
    node_id,
    run,
    some_command,
    some_map,
)


@settings(max_examples=25)
@given(st.integers(0, 2**32))
def test_equal_maps_have_equal_bytes(seed: int) -> None:
    rng = Random(seed)
    current = some_map(rng)
    for number in range(25):
        proposal = Proposal(number, some_command(rng, current))
        assert decode(encode(proposal), Proposal) == proposal
        current, _ = apply(current, proposal.command)
    data = encode(current)
    assert decode(data, ClusterMap) == current
    assert encode(decode(data, ClusterMap)) == data
    shuffled = msgspec.structs.replace(
        current,
        members=dict(reversed(current.members.items())),
        partitions=dict(reversed(current.partitions.items())),
        settings=dict(reversed(current.settings.items())),
    )
    assert encode(shuffled) == data


def test_a_proposed_cluster_round_trips() -> None:
    claims = Claim(node_id(0), SlotSet.parse("0-5 9"), 3), Claim(node_id(1), SlotSet())
    initial = msgspec.structs.replace(
        initial_of([member(0), member(1)], *claims), replicas=2, settings={"b": "1", "a": "2"}
    )
    assert decode(encode(initial), InitialCluster) == initial


def test_the_digest_excludes_remembered_results() -> None:
    current = run(first_map(2), SetSetting("name", "value"))
    assert current.results and len(current.digest()) == DIGEST_BYTES
    assert current.digest() == current.published().digest()
    assert current.digest() != run(current, SetSetting("name", "other")).digest()
    rejected, _ = apply(current, SetSetting("", ""))
    assert current.digest() == rejected.digest()


@settings(max_examples=60)
@given(st.data())
def test_damaged_bytes_are_refused_or_give_a_value(data: st.DataObject) -> None:
    good = encode(first_map(2, Claim(node_id(0), SlotSet.span(0, 3))))
    start = data.draw(st.integers(0, len(good) - 1))
    length = data.draw(st.integers(0, 3))
    damaged = good[:start] + data.draw(st.binary(max_size=3)) + good[start + length :]
    try:
        current = decode(damaged, ClusterMap)
    except EncodingError:
        return
    list(current.flaws())
    assert decode(encode(current), ClusterMap) == current


@settings(max_examples=60)
@given(st.binary(max_size=40))
def test_garbage_is_refused(garbage: bytes) -> None:
    for kind in (ClusterMap, Proposal, InitialCluster, Delta):
        with pytest.raises(EncodingError):
            decode(garbage, kind)


_HEARTBEAT = Heartbeat(source=node_id(0), target=node_id(1), term=1, commit=0)
#: The last nanosecond of the year 9999 as a msgpack timestamp. The decoder rounds it up.
YEAR_10000 = bytes.fromhex("c70cff 3b9ac9ff 0000003afff4417f")


@pytest.mark.parametrize(
    ("data", "kind", "reason"),
    [
        (encode([1, 2, 3]), Generation, "at most length 2"),
        (encode([COUNTER_MAX, 1]), Generation, "<="),
        (encode(NodeMetadata(capacity_weight=0.0)), NodeMetadata, ">= 0.001"),
        (encode(NodeMetadata(rack="r" * 65)), NodeMetadata, "length <= 64"),
        (encode(["", 7400]), Endpoint, "length >= 1"),
        (encode(["host", 0]), Endpoint, ">= 1"),
        (encode([b"short"]), list[NodeId], "an id of 5 bytes"),
        (encode(["no id"]), list[NodeId], "not a UUID"),
        (encode([[[5, 9], [3, 4]]]), SlotSet, "not ranges of slots in order"),
        (encode([[[5, 9], [10, 12]]]), SlotSet, "not ranges of slots in order"),
        (encode([[[5, 16384]]]), SlotSet, "16383"),
        (encode([1, [99]]), Proposal, "99"),
        (encode([1, 2, [], b"short"]), Delta, "length >= 16"),
        (
            encode([[node_id(0)], [], [node_id(0)], [], False]),
            Configuration,
            "invalid configuration",
        ),
        (encode([1, 1, b"", EntryKind.CONFIGURATION, None]), Entry, "configuration"),
        (encode(msgspec.structs.replace(_HEARTBEAT, term=-1)), Message, ">= 0"),
        (encode(msgspec.structs.replace(_HEARTBEAT, term=NUMBER_MAX + 1)), Message, "<="),
        (b"\x91" * 100_000, ClusterMap, "."),
        (encode(["host"])[:-2] + b"\xff\xfe", Endpoint, "."),
        (YEAR_10000, NodeId, "."),
    ],
)
def test_wrong_values_are_refused_by_name(data: bytes, kind: Any, reason: str) -> None:
    with pytest.raises(EncodingError, match=reason):
        decode(data, kind)


def test_a_cluster_that_cannot_exist_is_refused() -> None:
    data = encode(initial_of([member(0)])).replace(encode(node_id(0)), encode(node_id(7)), 1)
    with pytest.raises(EncodingError, match="no cluster can be made"):
        decode(data, InitialCluster)
