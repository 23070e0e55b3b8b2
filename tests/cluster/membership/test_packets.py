"""Packets of gossip: their bytes, and how much fits into a datagram."""

from __future__ import annotations

import re

from cluster.encoding import decode, encode
from cluster.identity import ClusterId, Endpoint, Generation, NodeId, Precedence
from cluster.membership.messages import Alive, Packet, Ping, Suspect
from cluster.membership.node_metadata import NodeMetadata
from cluster.membership.options import SwimOptions
from tests.tidy.sources import ROOT

SENDER = NodeId("11111111-1111-4111-8111-111111111111")
TARGET = NodeId("22222222-2222-4222-8222-222222222222")
CLUSTER = ClusterId("cccccccc-cccc-4ccc-8ccc-cccccccccccc")


def test_the_example_of_the_document() -> None:
    """A ping, and the suspicion that the target should hear of."""
    suspicion = Suspect(TARGET, Precedence(2, 1), SENDER)
    packet = Packet(CLUSTER, SENDER, 300, (Ping(5, TARGET), suspicion))
    text = (ROOT / "docs" / "protocols" / "gossip.md").read_text(encoding="utf-8")
    (block,) = re.findall(r"^```hex\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)
    assert encode(packet).hex(" ") == " ".join(block.split())
    assert decode(bytes.fromhex(block), Packet) == packet


def test_a_datagram_has_room_for_many_new_members() -> None:
    """A rumour with all metadata takes about a hundred bytes."""
    metadata = NodeMetadata(rack="rack-1", machine="host-17", software_version="0.1.0")
    alive = Alive(
        SENDER, Endpoint("10.20.30.40", 7400), Generation(9, 1 << 63), 3, CLUSTER, metadata
    )
    assert 10 * len(encode(alive)) < SwimOptions().packet_bytes_max - len(encode(SENDER)) * 3
