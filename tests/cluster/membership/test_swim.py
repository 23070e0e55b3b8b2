"""The interface of the membership core."""

import pytest
from attrs import evolve
from msgspec.structs import replace

from cluster.errors import OptionError
from cluster.identity import Endpoint
from cluster.membership.events import (
    EpochSeen,
    ForeignCluster,
    LeaveFinished,
    MemberForgotten,
    SendPacket,
)
from cluster.membership.messages import (
    Ack,
    Alive,
    Left,
    MemberStatus,
    Packet,
    Ping,
    Removed,
    Suspect,
    SyncDigest,
    SyncStates,
)
from cluster.membership.node_metadata import NodeMetadata
from cluster.membership.options import SwimOptions
from tests.cluster.membership.lone_node import (
    MINE,
    OWN,
    PEERS,
    THEIRS,
    LoneNode,
    alive,
    at,
    endpoint_of,
)

A, B, C = PEERS[:3]


def test_gossip_of_another_formed_cluster_is_ignored() -> None:
    node = LoneNode(1, cluster=MINE)
    for _ in range(3):
        node.hear(A, Ping(1, OWN), alive(B), cluster=THEIRS)
    assert list(node.sent(Ack)) == []
    assert node.status(B) is None
    assert node.told(ForeignCluster) == [ForeignCluster(A, endpoint_of(A), THEIRS)]
    assert node.core.statistics().counts["packets_foreign"] == 3


def test_gossip_of_unformed_nodes_is_accepted() -> None:
    node = LoneNode(0, cluster=MINE)
    node.hear(A, alive(A))
    node.hear(B, replace(alive(B), cluster=MINE), cluster=MINE)
    assert {node.status(A), node.status(B)} == {MemberStatus.ALIVE}


def test_adopting_a_cluster_forgets_the_members_of_others() -> None:
    node = LoneNode(0)
    node.hear(A, replace(alive(A), cluster=MINE))
    node.hear(B, replace(alive(B), cluster=THEIRS))
    node.core.set_cluster(MINE, node.now)
    node.note()
    assert node.told(MemberForgotten) == [MemberForgotten(B, is_removed=False)]
    node.pass_time(0.3)
    own = [m for _, m, _ in node.sent(Alive) if m.node == OWN and m.incarnation == 1]
    assert {claim.cluster for claim in own} == {MINE}


def test_a_node_that_left_its_cluster_says_so() -> None:
    node = LoneNode(0)
    node.core.set_cluster(MINE, node.now)
    node.core.advertise_epoch(7)
    node.core.set_cluster(None, node.now)
    node.note()
    node.hear(A, replace(alive(A), cluster=THEIRS), Ping(1, OWN), map_epoch=3)
    packets = [out.packet for out in node.told(SendPacket) if Ack(1) in out.packet.messages]
    assert [(packet.cluster, packet.map_epoch) for packet in packets] == [(None, 0)]
    assert [seen.map_epoch for seen in node.told(EpochSeen)] == [3]


def test_epochs_travel_with_every_packet() -> None:
    node = LoneNode(1)
    node.core.advertise_epoch(5)
    node.hear(A, Ping(1, OWN), map_epoch=5)
    assert node.told(EpochSeen) == []
    node.hear(A, map_epoch=6)
    assert node.told(EpochSeen) == [EpochSeen(A, endpoint_of(A), 6, None)]
    packets = [o.packet for o in node.said if hasattr(o, "packet")]
    assert {packet.map_epoch for packet in packets} == {5}


def test_changed_metadata_is_gossiped() -> None:
    node = LoneNode(2)
    node.core.set_metadata(NodeMetadata(capacity_weight=2.5), node.now)
    node.note()
    node.pass_time(0.3)
    told = [m for _, m, _ in node.sent(Alive) if m.node == OWN and m.incarnation == 1]
    assert {claim.metadata.capacity_weight for claim in told} == {2.5}


@pytest.mark.parametrize("scale", [0.5, 1.0, 5.0])
def test_the_time_to_refute_can_be_changed(scale: float) -> None:
    node = LoneNode(4)
    node.hear(A, alive(A, generation=2), alive(B))
    node.core.scale_suspicions(scale)
    node.hear(B, Suspect(A, at(2, 0), B))
    node.pass_time(3.9 * scale)
    assert node.status(A) is MemberStatus.SUSPECTED
    node.pass_time(20.2 * scale)
    assert node.status(A) is MemberStatus.DEAD


def test_a_leaving_node_says_so_and_refutes_nothing() -> None:
    node = LoneNode(3)
    node.core.leave(node.now)
    node.hear(A, Suspect(OWN, at(2, 0), A))
    node.pass_time(6.0)
    assert node.told(LeaveFinished) == [LeaveFinished()]
    assert {m.node for _, m, _ in node.sent(Left)} == {OWN}
    assert "refutations" not in node.core.statistics().counts
    assert list(node.sent(Ping)) == []


def test_a_new_address_does_not_take_back_a_leave() -> None:
    node = LoneNode(3)
    node.core.leave(node.now)
    node.core.set_endpoint(Endpoint("10.9.9.9", 7401), node.now)
    node.pass_time(6.0)
    assert {m.node for _, m, _ in node.sent(Left)} == {OWN}
    assert OWN not in {m.node for _, m, _ in node.sent(Alive)}


def test_removing_a_node_spreads() -> None:
    node = LoneNode(3)
    node.core.remove(A, node.now, quarantine_s=100.0)
    node.note()
    assert node.told(MemberForgotten) == [MemberForgotten(A, is_removed=True)]
    node.pass_time(0.3)
    assert {(m.node, m.remaining_s) for _, m, _ in node.sent(Removed)} == {(A, 100)}


def test_packets_under_the_own_id_are_dropped() -> None:
    node = LoneNode(1)
    node.hear(A)
    node.core.receive(Packet(None, OWN, 0, (alive(B),)), endpoint_of(A), node.now)
    assert node.status(B) is None
    assert node.core.statistics().counts["packets_own"] == 1


def test_an_idle_single_node_sends_nothing() -> None:
    node = LoneNode(0)
    node.pass_time(300.0)
    assert node.said == []
    statistics = node.core.statistics()
    assert statistics.members[MemberStatus.ALIVE] == 1
    assert (statistics.awareness, statistics.paused_s) == (0, 0.0)


def test_early_calls_of_the_deadline_do_nothing() -> None:
    node = LoneNode(3)
    deadline = node.core.deadline()
    for _ in range(3):
        node.core.on_deadline(node.now)
    node.note()
    assert node.said == []
    assert node.core.deadline() == deadline


def test_loopback_addresses_stay_on_their_machine() -> None:
    node = LoneNode(1)
    local = Endpoint("127.0.0.1", 7400)
    node.hear(A, replace(alive(B), endpoint=local), alive(C), SyncDigest(()))
    node.pass_time(2.0)
    assert node.status(B) is MemberStatus.ALIVE
    told = {claim.node for to, claim, _ in node.sent(Alive) if not to.is_loopback}
    rows = [rows for to, rows, _ in node.sent(SyncStates) if not to.is_loopback]
    shown = {entry.alive.node for some in rows for entry in some.entries}
    assert C in told and C in shown
    assert B not in told | shown


def test_a_changed_endpoint_is_gossiped() -> None:
    node = LoneNode(1)
    endpoint = Endpoint("10.1.1.1", 7400)
    node.core.set_endpoint(endpoint, node.now)
    node.pass_time(0.3)
    own = [claim for _, claim, _ in node.sent(Alive) if claim.node == OWN]
    assert (own[-1].endpoint, own[-1].incarnation) == (endpoint, 1)


def test_defaults_are_the_lan_profile() -> None:
    options = SwimOptions()
    options.validate()
    assert (options.probe_interval_s, options.probe_timeout_s) == (1.0, 0.5)
    assert (options.gossip_interval_s, options.gossip_nodes) == (0.2, 3)
    assert (options.suspicion_multiplier, options.suspicion_max_multiplier) == (4, 6)
    assert (options.retransmit_multiplier, options.indirect_probes) == (4, 3)
    assert (options.sync_interval_s, options.packet_bytes_max) == (30.0, 1400)


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("probe_timeout_s", 1.0),
        ("nack_share", 1.0),
        ("gossip_interval_s", 0.0),
        ("suspicion_multiplier", 1),
        ("awareness_max", 0),
        ("packet_bytes_max", 600),
    ],
)
def test_invalid_options_are_named(name: str, value: float) -> None:
    with pytest.raises(OptionError, match=name):
        evolve(SwimOptions(), **{name: value}).validate()
