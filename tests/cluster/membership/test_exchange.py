import pytest

from cluster.identity import Endpoint
from cluster.membership.events import JoinFailed
from cluster.membership.exchange import sync_pause_s
from cluster.membership.messages import (
    Dead,
    MemberStatus,
    Removed,
    SyncDigest,
    SyncEntry,
    SyncStates,
)
from cluster.membership.options import SwimOptions
from tests.cluster.membership.lone_node import HOME, OWN, PEERS, LoneNode, alive, at, endpoint_of

A, B, C = PEERS[:3]


@pytest.mark.parametrize(("nodes", "pause"), [(1, 30), (32, 30), (33, 60), (64, 60), (500, 150)])
def test_pause_grows_with_the_logarithm(nodes: int, pause: float) -> None:
    assert sync_pause_s(nodes, interval_s=30.0, scale_nodes=32) == pause


def test_a_join_asks_for_everything_and_is_repeated_until_answered() -> None:
    node = LoneNode()
    node.core.join((endpoint_of(A), HOME), node.now)
    node.note()
    assert list(node.sent(SyncDigest)) == [(endpoint_of(A), SyncDigest(()), True)]
    node.pass_time(4.0)
    assert 2 <= len(list(node.sent(SyncDigest))) <= 4
    node.pass_time(400.0)
    assert node.told(JoinFailed)[0] == JoinFailed(endpoint_of(A))


def test_an_answered_join_is_over() -> None:
    node = LoneNode()
    node.core.join((endpoint_of(A),), node.now)
    rows = tuple(SyncEntry(alive(peer), MemberStatus.ALIVE, 0) for peer in (A, B))
    node.hear(A, SyncStates(rows, wanted=tuple(range(32))), is_stream=True)
    assert {node.status(A), node.status(B)} == {MemberStatus.ALIVE}
    (answer,) = [m for _, m, _ in node.sent(SyncStates)]
    assert {entry.alive.node for entry in answer.entries} == {OWN}
    node.forget()
    node.pass_time(20.0)
    assert [m for _, m, _ in node.sent(SyncDigest) if m == SyncDigest(())] == []


def test_equal_tables_exchange_nothing() -> None:
    node = LoneNode(4)
    node.core.force_sync(node.now)
    node.note()
    digests = list(node.sent(SyncDigest))
    assert {endpoint for endpoint, _, _ in digests} == {endpoint_of(p) for p in PEERS[:4]}
    node.forget()
    node.hear(A, digests[0][1], is_stream=True)
    assert [m for _, m, _ in node.sent(SyncStates)] == [SyncStates(())]


def test_only_buckets_that_differ_are_sent() -> None:
    node = LoneNode(4)
    own = list(node.core._local.table.digests(node.now))
    own[int(A[:2], 16) % 32] ^= 1
    node.hear(B, SyncDigest(tuple(own)), is_stream=True)
    (answer,) = [m for _, m, _ in node.sent(SyncStates)]
    assert answer.wanted == (int(A[:2], 16) % 32,)
    assert A in {entry.alive.node for entry in answer.entries}
    assert len(answer.entries) < 5
    node.forget()
    node.core.remove(C, node.now, quarantine_s=100.0)
    node.hear(B, SyncDigest(tuple(own)), is_stream=True)
    (answer,) = [m for _, m, _ in node.sent(SyncStates)]
    assert answer.removed == (Removed(C, 100),)


def test_dead_nodes_are_asked_again() -> None:
    node = LoneNode(1)
    node.hear(B, Dead(A, at(1, 0), B))
    node.pass_time(120.0)
    assert endpoint_of(A) in {e for e, _, is_stream in node.sent(SyncDigest) if is_stream}


def test_long_dead_nodes_are_forgotten() -> None:
    node = LoneNode(1, options=SwimOptions(dead_retention_s=100.0))
    node.hear(B, Dead(A, at(1, 0), B))
    node.pass_time(131)
    assert node.status(A) is None


def test_a_single_node_does_not_contact_removed_nodes() -> None:
    node = LoneNode(1)
    node.core.join((endpoint_of(PEERS[0]),), node.now)
    node.hear(PEERS[0], SyncStates((), (), ()), is_stream=True)
    node.core.remove(PEERS[0], node.now)
    node.note()
    node.forget()
    node.pass_time(200.0)
    assert [to for to, _, _ in node.sent(SyncDigest) if to == endpoint_of(PEERS[0])] == []
    node.core.join((endpoint_of(PEERS[0]),), node.now)
    node.note()
    assert [to for to, _, _ in node.sent(SyncDigest)] == [endpoint_of(PEERS[0])]


def test_an_invitation_is_not_repeated_after_a_removal() -> None:
    node = LoneNode(2)
    node.core.join((Endpoint("another-name", 7400),), node.now)
    node.core.remove(A, node.now)
    node.pass_time(20.0)
    assert [m for _, m, _ in node.sent(SyncDigest)].count(SyncDigest(())) == 1
