"""Packets of gossip: their bytes, and how much fits into a datagram."""

import re

from cluster.encoding import decode, encode
from cluster.identity import ClusterId, Endpoint, Generation, NodeId, Precedence
from cluster.membership.events import SendPacket, SendStream
from cluster.membership.messages import Alive, Packet, Ping, Suspect
from cluster.membership.node_metadata import NodeMetadata
from cluster.membership.options import SwimOptions
from tests.cluster.membership.lone_node import OWN, PEERS, LoneNode, alive
from tests.tidy.sources import ROOT

SENDER = NodeId("11111111-1111-4111-8111-111111111111")
TARGET = NodeId("22222222-2222-4222-8222-222222222222")
CLUSTER = ClusterId("cccccccc-cccc-4ccc-8ccc-cccccccccccc")


def test_the_example_of_the_document() -> None:
    suspicion = Suspect(TARGET, Precedence(2, 1), SENDER)
    packet = Packet(CLUSTER, SENDER, 300, (Ping(5, TARGET), suspicion))
    text = (ROOT / "docs" / "protocols" / "gossip.md").read_text(encoding="utf-8")
    (block,) = re.findall(r"^```hex\n(.*?)^```$", text, re.MULTILINE | re.DOTALL)
    assert encode(packet).hex(" ") == " ".join(block.split())
    assert decode(bytes.fromhex(block), Packet) == packet


def test_a_datagram_has_room_for_many_new_members() -> None:
    metadata = NodeMetadata(rack="rack-1", machine="host-17", software_version="0.1.0")
    alive = Alive(
        SENDER, Endpoint("10.20.30.40", 7400), Generation(9, 1 << 63), 3, CLUSTER, metadata
    )
    assert 10 * len(encode(alive)) < SwimOptions().packet_bytes_max - len(encode(SENDER)) * 3


def test_packets_are_filled_with_rumours_up_to_the_bound() -> None:
    node = LoneNode()
    for incarnation in range(3):
        for peer in PEERS:
            node.hear(peer, alive(peer, incarnation))
    node.forget()
    node.hear(PEERS[0], Ping(1, OWN))
    (sent,) = node.told(SendPacket)
    assert len(sent.packet.messages) == 1 + len(PEERS) + 1
    assert len(encode(sent.packet)) <= 1400 - 32


def test_streams_carry_one_message() -> None:
    node = LoneNode(3)
    node.hear(PEERS[0], Ping(1, OWN), is_stream=True)
    (sent,) = node.told(SendStream)
    assert len(sent.packet.messages) == 1
