"""Messages and gossip from processes that are not members."""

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
    return Packet(cluster, STRANGER, 0, messages)


def word() -> Alive:
    return Alive(STRANGER, HOME, Generation(1, START), 0, None, NodeMetadata())


def test_a_data_message_is_counted_and_dropped() -> None:
    process = CalmWorld(1).machines[0].process
    assert process is not None
    event = events.MessageReceived(STRANGER, HOME, GroupMessages(b""), START)
    process.plane.handle(event, 2000.0)
    assert process.plane.statistics().counts == {"messages_unexpected": 1}


def test_an_undecodable_datagram_is_counted_and_dropped() -> None:
    process = CalmWorld(1).machines[0].process
    assert process is not None
    event = events.DatagramReceived(HOME, b"garbage", STRANGER, START)
    process.plane.handle(event, 2000.0)
    assert process.plane.statistics().counts == {"messages_refused_packet": 1}


def test_gossip_is_accepted_from_datagrams_and_links() -> None:
    for is_stream in (False, True):
        process = CalmWorld(1).machines[0].process
        assert process is not None
        data = packet(word())
        event: events.Input = events.DatagramReceived(HOME, encode(data), STRANGER, START)
        if is_stream:
            event = events.MessageReceived(STRANGER, HOME, GossipStream(data), START)
        process.plane.handle(event, 2000.0)
        assert STRANGER in {member.node for member in process.plane.state.swim.members()}


def test_heartbeats_of_another_cluster_are_ignored() -> None:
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


def test_a_reset_node_ignores_gossip_except_for_a_join() -> None:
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


def test_a_returning_node_catches_up_from_members_that_have_restarted_twice() -> None:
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
