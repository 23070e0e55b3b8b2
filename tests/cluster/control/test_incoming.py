"""What arrives is sorted by whom it concerns; garbage and uninvited packets are counted."""

from __future__ import annotations

from random import Random

from cluster import events
from cluster.encoding import encode
from cluster.identity import ClusterId, Endpoint, Generation, NodeId, new_id
from cluster.membership.messages import Alive, Heartbeat, Message, Packet, SyncDigest
from cluster.membership.node_metadata import NodeMetadata
from cluster.requests import Reset
from cluster.transport.messages import GossipStream, GroupMessages
from tests.cluster.control.calm_world import CalmWorld

STRANGER = NodeId(new_id(Random(50)))
HOME = Endpoint("10.9.0.1", 7400)
START = 1


def packet(*messages: Message, cluster: ClusterId | None = None) -> Packet:
    """A packet of a stranger."""
    return Packet(cluster, STRANGER, 0, messages)


def word() -> Alive:
    """A stranger's word about itself."""
    return Alive(STRANGER, HOME, Generation(1, START), 0, None, NodeMetadata())


def test_a_message_that_nobody_expects_here_is_counted() -> None:
    """Messages about data never come this way."""
    process = CalmWorld(1).machines[0].process
    assert process is not None
    event = events.MessageReceived(STRANGER, HOME, GroupMessages(b""), START)
    process.plane.handle(event, 2000.0)
    assert process.plane.statistics().counts == {"messages_unexpected": 1}


def test_a_datagram_that_is_no_packet_is_counted() -> None:
    """Its sender knows the secret, so it is a node of another version."""
    process = CalmWorld(1).machines[0].process
    assert process is not None
    event = events.DatagramReceived(HOME, b"garbage", STRANGER, START)
    process.plane.handle(event, 2000.0)
    assert process.plane.statistics().counts == {"messages_refused_packet": 1}


def test_a_packet_is_taken_from_datagrams_and_from_links() -> None:
    """Both make the sender known."""
    for is_stream in (False, True):
        process = CalmWorld(1).machines[0].process
        assert process is not None
        data = packet(word())
        event: events.Input = events.DatagramReceived(HOME, encode(data), STRANGER, START)
        if is_stream:
            event = events.MessageReceived(STRANGER, HOME, GossipStream(data), START)
        process.plane.handle(event, 2000.0)
        assert STRANGER in {member.node for member in process.plane.state.swim.members()}


def test_heartbeats_feed_the_detector_unless_they_are_of_another_cluster() -> None:
    """A stranger of another cluster is nobody whose silence would mean anything."""
    world = CalmWorld(3)
    world.meet()
    process = world.machines[0].process
    assert process is not None
    now = world.world.local(world.machines[0])
    process.plane.handle(
        events.DatagramReceived(HOME, encode(packet(word())), STRANGER, START), now
    )
    other = ClusterId(new_id(Random(60)))
    process.plane.handle(
        events.DatagramReceived(HOME, encode(packet(Heartbeat(), cluster=other)), STRANGER, START),
        now + 5,
    )
    assert process.plane.heartbeats.readings(now + 5)[STRANGER].age_s == 5.0
    process.plane.handle(
        events.DatagramReceived(HOME, encode(packet(Heartbeat())), STRANGER, START), now + 6
    )
    assert process.plane.heartbeats.readings(now + 6)[STRANGER].age_s == 0.0


def test_who_has_left_hears_nobody_but_who_invites_it() -> None:
    """Rumours to the node that was here before are no invitation; a join is one."""
    world = CalmWorld(1)
    machine = world.machines[0]
    world.must(machine, Reset())
    process = machine.process
    assert process is not None
    process.plane.handle(
        events.DatagramReceived(HOME, encode(packet(word())), STRANGER, START), 2000.0
    )
    assert len(process.plane.state.swim.members()) == 1
    assert process.plane.statistics().counts == {"packets_uninvited": 1}
    join = GossipStream(packet(SyncDigest(()), word()))
    process.plane.handle(events.MessageReceived(STRANGER, HOME, join, START), 2001.0)
    assert len(process.plane.state.swim.members()) == 2


def test_a_node_that_was_away_learns_the_map_from_members_that_it_does_not_recognise() -> None:
    """They have started twice since, so their starts do not follow those in its map."""
    world = CalmWorld(3)
    world.meet()
    away, *others = world.machines
    world.run(5.0)
    world.world.crash(away, "kept")
    for _ in range(2):
        for machine in others:
            world.world.crash(machine, "kept")
            world.world.start(machine)
            world.run(10.0)
    world.world.start(away)
    world.run(1.0)
    world.run_until(world.is_agreed, within_s=5.0)
