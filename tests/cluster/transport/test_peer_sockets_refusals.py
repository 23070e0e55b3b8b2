"""Refused connections are counted by reason and do not affect existing links."""

import logging

import pytest
from attrs import evolve

from cluster.identity import Endpoint, Generation
from cluster.transport.frames import encode_frame
from cluster.transport.messages import ClaimsRequest
from cluster.transport.network import Acceptor
from cluster.transport.options import TransportOptions
from cluster.transport.statistics import Refusals
from tests.harness.memory_io import MemoryIo
from tests.harness.memory_peers import (
    PeerEnd,
    PeerGroup,
    PeerNode,
    ends_of,
    joined,
    numbers,
)


@pytest.mark.parametrize(
    ("changes", "secret", "reason"),
    [
        ({"cluster_name": "other"}, b"secret", "cluster_name"),
        ({"protocol_min": 254, "protocol_max": 255}, b"secret", "version"),
        ({}, b"guess", "secret"),
    ],
)
def test_both_sides_count_a_refusal(
    changes: dict[str, object], secret: bytes, reason: str
) -> None:
    group = PeerGroup(1)
    (node,) = group.nodes
    stranger = group.add(secret=secret, **changes)
    stranger.peers.send(node.endpoint, ClaimsRequest(1))
    group.run()
    assert node.peers.statistics().refused == {reason: 1}
    assert stranger.peers.statistics().refused == {"by_peer": 1}
    assert stranger.failed == [(node.endpoint, f"refused: by_peer ({reason})")]
    assert node.received == [] and node.up == []
    assert ends_of(group, node.endpoint.host) == []


def test_calling_oneself_is_noticed_without_a_warning(caplog: pytest.LogCaptureFixture) -> None:
    """A seed list may hold the node itself."""
    caplog.set_level(logging.WARNING)
    group = PeerGroup(1)
    (node,) = group.nodes
    node.peers.send(node.endpoint, ClaimsRequest(1))
    group.run()
    assert node.peers.statistics().refused == {"own_id": 1, "by_peer": 1}
    assert node.received == [] and caplog.messages == []


def test_both_sides_name_the_option_that_differs(caplog: pytest.LogCaptureFixture) -> None:
    group = PeerGroup(1)
    stranger = group.add(secret=b"guess")
    caplog.set_level(logging.WARNING)
    for endpoint in (stranger.endpoint, group.nodes[0].endpoint):  # its own seed comes first
        stranger.peers.send(endpoint, ClaimsRequest(1))
        group.run()
    assert ["same cluster-secret" in line for line in caplog.messages] == [True, True]


def test_a_second_process_with_our_id_is_refused() -> None:
    group = PeerGroup(1)
    (node,) = group.nodes
    clone = group.add(node=node.identity.node, generation=Generation(1, 77))
    clone.peers.send(node.endpoint, ClaimsRequest(1))
    group.run()
    assert node.peers.statistics().refused == {"duplicate_id": 1}


def raw_connection(group: PeerGroup, node: PeerNode, data: bytes = b"") -> PeerEnd:
    """An unauthenticated connection that has sent some bytes."""
    stranger = group.network.dial(
        group.nodes[-1].io, "10.0.0.99", node.endpoint.host, node.endpoint.port
    )
    if data:
        stranger.send(data)
    return stranger


def test_a_silent_connection_is_closed_after_five_seconds() -> None:
    group, _, second = joined()
    raw_connection(group, second)
    group.advance(4.0)
    assert second.peers.statistics().pending == 1
    group.advance(2.0)
    assert second.peers.statistics().pending == 0
    assert second.peers.statistics().refused == {"timeout": 1}


def test_the_oldest_unauthenticated_connection_is_closed_at_the_limit() -> None:
    group, first, second = joined()
    strangers = [raw_connection(group, second) for _ in range(group.options.pending_max)]
    group.run()
    third = group.add()
    assert third.peers.send(second.endpoint, ClaimsRequest(3))
    group.run()
    assert numbers(second) == [1, 3]
    assert second.peers.statistics().refused == {"too_many": 1}
    assert strangers[0].is_ended and not strangers[1].is_ended
    assert first.links[0].is_up


def test_strangers_that_have_gone_take_no_room() -> None:
    group, _, second = joined()
    for _ in range(3 * group.options.pending_max):
        raw_connection(group, second).close()
        group.run()
    assert second.peers.statistics().refused == {}
    assert second.peers.statistics().pending == 0


def test_above_the_bound_of_links_new_ones_are_refused() -> None:
    group, first, second = joined(evolve(TransportOptions(), links_max=3, pending_max=2))
    third = group.add()
    for _ in range(2):
        raw_connection(group, second)
        group.run()
    third.peers.send(second.endpoint, ClaimsRequest(3))
    group.run()
    assert second.peers.statistics().refused["too_many"] == 1
    assert first.links[0].is_up


def test_no_more_links_are_opened_than_the_bound() -> None:
    group, first, second = joined(evolve(TransportOptions(), links_max=3, pending_max=2))
    elsewhere = [Endpoint(f"10.9.9.{number}", 7400) for number in range(3)]
    sent = [first.peers.send(endpoint, ClaimsRequest(1)) for endpoint in elsewhere]
    assert sent == [True, True, False]
    assert first.peers.send(second.endpoint, ClaimsRequest(2))
    group.advance(1.0)
    assert first.peers.send(elsewhere[2], ClaimsRequest(1)), "there is room again"


def test_an_accept_error_pauses_the_listener_for_a_second() -> None:
    group, first, _ = joined()
    first.listener.failure = OSError(24, "Too many open files")
    group.run()  # would loop forever without the pause
    third = group.add()
    third.peers.send(first.endpoint, ClaimsRequest(3))
    group.run()
    assert numbers(first) == []
    group.advance(1.1)
    assert numbers(first) == [3]


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (b"\x00\x00\x00\x02\x00\x00\x00\x00ab", "checksum"),
        (b"\x7f\x00\x00\x00\x00\x00\x00\x00", "oversize"),
        (encode_frame(b"\xc1"), "msgpack"),
        (encode_frame(b"\x91\x7f"), "message"),
    ],
)
def test_a_frame_that_is_no_message_ends_the_link(data: bytes, reason: str) -> None:
    group, first, second = joined()
    third = group.add()
    third.peers.send(second.endpoint, ClaimsRequest(3))
    group.run()
    near = ends_of(group, first.endpoint.host)[0]
    first.peers.send(second.endpoint, ClaimsRequest(4))
    first.peers.flush()
    near.send(data)
    group.run()
    assert second.peers.statistics().refused == {reason: 1}
    assert second.down == [(first.identity.node, f"refused: {reason}")]
    assert third.peers.send(second.endpoint, ClaimsRequest(5))
    group.run()
    assert numbers(second) == [1, 3, 4, 5]


def test_refusals_are_logged_once_a_minute(caplog: pytest.LogCaptureFixture) -> None:
    group, _, second = joined()
    caplog.set_level(logging.WARNING)
    for _ in range(61):
        raw_connection(group, second, b"GET / HTTP/1.1\r\n\r\n")
        group.advance(1.0)
    lines = [record.getMessage() for record in caplog.records]
    assert len(lines) == 2 and "magic" in lines[0] and "60 times since" in lines[1]
    assert second.peers.statistics().refused == {"magic": 61}


def test_each_reason_has_its_own_rate_limit(caplog: pytest.LogCaptureFixture) -> None:
    refusals = Refusals(60.0)
    for reason in ("garbage", "secret", "garbage"):
        refusals.report("Link from 10.0.0.9", reason, "", 0.0)
    assert len(caplog.messages) == 2
    assert refusals.counts() == {"garbage": 2, "secret": 1}


def test_accepts_per_tick_are_limited() -> None:
    io = MemoryIo()
    acceptor = Acceptor(io.listener, io, TransportOptions(accepts_max=3))
    for _ in range(5):
        io.connect(peer="10.0.0.9:1")
    assert [len(acceptor.accept()) for _ in range(3)] == [3, 2, 0]


def test_an_aborted_connection_does_not_pause_the_acceptor() -> None:
    io = MemoryIo()
    acceptor = Acceptor(io.listener, io, TransportOptions())
    io.listener.failure = ConnectionAbortedError()
    assert acceptor.accept() == []
    assert not acceptor.is_paused


def test_an_accept_error_pauses_the_listener() -> None:
    io = MemoryIo()
    acceptor = Acceptor(io.listener, io, TransportOptions())
    io.listener.failure = OSError(24, "Too many open files")
    io.connect()
    assert io.poll() and acceptor.accept() == [] and acceptor.is_paused
    assert io.poll() == []
    acceptor.resume()
    acceptor.resume()
    assert io.poll() and len(acceptor.accept()) == 1 and not acceptor.is_paused


def test_a_closed_acceptor_is_not_polled() -> None:
    io = MemoryIo()
    acceptor = Acceptor(io.listener, io, TransportOptions())
    acceptor.close()
    io.connect()
    assert io.poll() == [] and io.listener.is_closed
