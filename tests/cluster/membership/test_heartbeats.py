from random import Random

from attrs import evolve

from cluster.identity import Endpoint, Generation, NodeId, new_id
from cluster.membership.events import MemberView
from cluster.membership.heartbeats import Heartbeats
from cluster.membership.messages import MemberStatus
from cluster.membership.node_metadata import NodeMetadata
from cluster.membership.phi import Level, PhiOptions

NODES = sorted(NodeId(new_id(Random(seed))) for seed in range(4))
OWN = NODES[0]


def view(node: NodeId, status: MemberStatus = MemberStatus.ALIVE) -> MemberView:
    endpoint = Endpoint(f"10.0.0.{NODES.index(node) + 1}", 7400)
    return MemberView(node, endpoint, Generation(1, 7), 0, None, NodeMetadata(), status, 0.0)


def started(*statuses: MemberStatus) -> Heartbeats:
    made = Heartbeats(OWN, PhiOptions(), 0.0)
    others = [view(node, status) for node, status in zip(NODES[1:], statuses, strict=False)]
    made.set_members([view(OWN), *others], 0.0)
    return made


def run(heartbeats: Heartbeats, start: float, end: float, *heard: NodeId) -> int:
    sent, now, second = 0, start, start
    while now < end:
        now = min(heartbeats.send_at, end)
        if now - second >= 1.0:
            second += 1.0
            for node in heard:
                heartbeats.receive(node, second)
        sent += len(heartbeats.start_round(now))
    return sent


def test_heartbeats_go_to_all_nodes_that_have_not_left() -> None:
    heartbeats = started(MemberStatus.ALIVE, MemberStatus.DEAD, MemberStatus.LEFT)
    assert 20 <= run(heartbeats, 0.0, 10.0) <= 22
    assert set(heartbeats.readings(10.0)) == {NODES[1], NODES[2]}


def test_silence_raises_phi_of_the_silent_node_only() -> None:
    heartbeats = started(MemberStatus.ALIVE, MemberStatus.ALIVE)
    run(heartbeats, 0.0, 20.0, NODES[1], NODES[2])
    run(heartbeats, 20.0, 28.0, NODES[1])
    readings = heartbeats.readings(28.0)
    assert readings[NODES[1]].level is Level.ALIVE
    assert readings[NODES[2]].level is Level.DEAD
    assert readings[NODES[2]].age_s >= 7.9


def test_no_peer_is_dead_right_after_a_pause_of_this_process() -> None:
    heartbeats = started(MemberStatus.ALIVE)
    run(heartbeats, 0.0, 20.0, NODES[1])
    heartbeats.start_round(80.0)
    assert heartbeats.readings(80.0)[NODES[1]].level is Level.SUSPECTED


def test_a_returning_node_starts_without_suspicion() -> None:
    heartbeats = started(MemberStatus.ALIVE)
    heartbeats.set_members([view(OWN)], 50.0)
    assert heartbeats.readings(50.0) == {}
    heartbeats.receive(NODES[1], 51.0)
    back = evolve(view(NODES[1]), generation=Generation(2, 9))
    heartbeats.set_members([view(OWN), back], 100.0)
    assert heartbeats.readings(100.0)[NODES[1]].level is Level.ALIVE
