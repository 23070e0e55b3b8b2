"""Encoding and decoding of messages between nodes."""

from typing import get_args

import msgspec
import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.metadata.values import Claim
from cluster.raft.messages import Heartbeat
from cluster.slots import SlotSet
from cluster.transport.messages import (
    ClaimsReply,
    MapReply,
    PeerMessage,
    ProposalReply,
    RaftMessage,
    WireError,
    decode_message,
    encode_message,
)
from tests.cluster.metadata.maps import CLUSTER, first_map, node_id
from tests.cluster.test_encoding import YEAR_10000

N1 = node_id(1)


def test_every_message_has_a_tag_of_its_own() -> None:
    tags = [kind.__struct_config__.tag for kind in get_args(PeerMessage)]
    assert len(tags) == len(set(tags))
    assert all(isinstance(tag, int) and 0 < tag < 40 for tag in tags)


@pytest.mark.parametrize(
    "message",
    [
        ClaimsReply(7, Claim(N1, SlotSet.parse("0-100 200"), 3), has_data=True, is_bound=False),
        ProposalReply(1 << 62, None, N1),
        RaftMessage(CLUSTER, Heartbeat(source=N1, target=N1, term=1, commit=2)),
        MapReply(CLUSTER, None, first_map(3), [N1]),
    ],
)
def test_a_message_round_trips(message: PeerMessage) -> None:
    assert decode_message(encode_message(message)) == message


def test_fields_of_a_later_version_are_ignored() -> None:
    longer = msgspec.msgpack.encode([19, 7, b"c" * 16, 9, 300, None, 0, [], [], "new"])
    assert encode_message(decode_message(longer)) != longer


@pytest.mark.parametrize(
    "data",
    [
        msgspec.msgpack.encode([14, b"a" * 16, "??", False]).replace(b"??", b"\xff\xfe"),
        b"\x93\x0a\x01" + b"\x91" * 1_000_000 + b"\x01",
        b"\x92\x0d" + YEAR_10000,
    ],
    ids=["text that is no UTF-8", "lists in lists in lists", "a timestamp in place of an id"],
)
def test_all_decoder_errors_become_wire_errors(data: bytes) -> None:
    with pytest.raises(WireError):
        decode_message(data)


@given(st.binary(max_size=200))
def test_garbage_is_refused_by_name(data: bytes) -> None:
    try:
        message = decode_message(data)
    except WireError as refusal:
        assert refusal.reason in ("message", "msgpack")
    else:
        assert isinstance(message, get_args(PeerMessage))
