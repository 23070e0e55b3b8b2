import logging
from collections.abc import Iterator

import pytest
import trio
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from cluster.identity import Endpoint
from cluster.transport.datagrams import Datagrams, bind_datagrams
from cluster.transport.options import TransportOptions
from tests.harness.memory_peers import identity_of

SOURCE = Endpoint("10.0.0.9", 7400)


class Node:
    """A node's datagrams on loopback, and what it received."""

    def __init__(self, seed: int, *, secret: bytes = b"secret", name: str = "test") -> None:
        bound = bind_datagrams("127.0.0.1", 0)
        self.endpoint = Endpoint("127.0.0.1", bound.getsockname()[1])
        self.now = 0.0
        self.received: list[tuple[Endpoint, bytes]] = []
        self.datagrams = Datagrams(
            bound,
            evolve(identity_of(seed), cluster_name=name),
            TransportOptions(),
            secret=secret,
            monotonic=lambda: self.now,
        )

    def accept(self, source: Endpoint, data: bytes) -> None:
        if opened := self.datagrams.open(source, data):
            self.received.append((source, opened.payload))

    def sealed(self, payload: bytes) -> bytes:
        """A datagram as this node seals it."""
        return self.datagrams._sealer.seal(payload)


@pytest.fixture
def pair() -> Iterator[tuple[Node, Node]]:
    """Two nodes of one cluster."""
    nodes = Node(1), Node(2)
    yield nodes
    for node in nodes:
        node.datagrams.close()


async def test_a_payload_arrives_with_its_source(pair: tuple[Node, Node]) -> None:
    first, second = pair
    assert first.datagrams.send(second.endpoint, b"hello")
    with trio.fail_after(10):
        ((source, opened),) = await second.datagrams.receive()
    assert (source, opened.payload) == (first.endpoint, b"hello")
    sent, got = first.datagrams.statistics(), second.datagrams.statistics()
    assert (sent.sent, got.received) == (1, 1) and sent.bytes_out == got.bytes_in > 5


def test_a_peer_of_the_other_ip_version_is_logged_once_in_a_while(
    pair: tuple[Node, Node], caplog: pytest.LogCaptureFixture
) -> None:
    node = pair[0]
    for node.now in (0.0, 0.1, 3600.0):
        assert not node.datagrams.send(Endpoint("::1", 7400), b"x")
    assert len(caplog.messages) == 2 and "[::1]:7400 has no IPv4 address" in caplog.messages[0]
    statistics = node.datagrams.statistics()
    assert (statistics.dropped, statistics.refused) == (3, {})


@pytest.mark.parametrize(
    "endpoint", [Endpoint("a.example", 7400), Endpoint("255.255.255.255", 7400)]
)
def test_what_can_not_be_sent_is_dropped_and_counted(
    pair: tuple[Node, Node], endpoint: Endpoint
) -> None:
    assert not pair[0].datagrams.send(endpoint, b"x")
    assert pair[0].datagrams.statistics().dropped == 1


def test_a_name_with_an_ipv6_address_first_is_reached_by_ipv4(
    pair: tuple[Node, Node], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(pair[0].datagrams._names, "find", lambda host: ("::1", "127.0.0.1"))
    assert pair[0].datagrams.send(Endpoint("a.example", pair[1].endpoint.port), b"x")


def test_a_datagram_that_is_too_long_is_dropped(pair: tuple[Node, Node]) -> None:
    assert not pair[0].datagrams.send(pair[1].endpoint, bytes(70_000))


def test_sending_to_a_closed_port_raises_nothing(pair: tuple[Node, Node]) -> None:
    first, second = pair
    third = Node(3)
    third.datagrams.close()
    for _ in range(3):
        first.datagrams.send(third.endpoint, b"x")
    assert first.datagrams.send(second.endpoint, b"x")


def test_strangers_replays_and_garbage_are_counted_and_dropped(pair: tuple[Node, Node]) -> None:
    first, second = pair
    strangers = [Node(3, secret=b"guess"), Node(4, name="other")]
    good = first.sealed(b"good")
    for data in (*(stranger.sealed(b"x") for stranger in strangers), good, good, b"", b"GET /"):
        second.accept(SOURCE, data)
    second.accept(SOURCE, second.sealed(b"mirror"))
    assert second.received == [(SOURCE, b"good")]
    refused = second.datagrams.statistics().refused
    assert refused == {"seal": 2, "replay": 1, "short": 1, "magic": 1, "own": 1}
    second.accept(SOURCE, first.sealed(b"more"))
    assert len(second.received) == 2
    for stranger in strangers:
        stranger.datagrams.close()


def test_a_renewed_node_is_another_sender(pair: tuple[Node, Node]) -> None:
    first, second = pair
    former = first.sealed(b"former")
    first.datagrams.renew(identity_of(5))
    for data in (former, first.sealed(b"again")):
        second.accept(SOURCE, data)
    first.accept(SOURCE, former[:-1])
    assert second.received == [(SOURCE, b"former"), (SOURCE, b"again")]
    assert first.datagrams.statistics().refused == {"seal": 1}


def test_refusals_are_logged_once_a_minute(
    pair: tuple[Node, Node], caplog: pytest.LogCaptureFixture
) -> None:
    caplog.set_level(logging.WARNING)
    node = pair[0]
    for _ in range(1000):
        node.accept(SOURCE, b"garbage")
    node.now = 60.0
    node.accept(SOURCE, b"garbage")
    first, second = (record.getMessage() for record in caplog.records)
    assert "refused: magic. " in first and "magic, 1000 times since" in second


@given(st.lists(st.binary(max_size=100), max_size=20))
def test_any_bytes_are_refused_and_service_goes_on(datagrams: list[bytes]) -> None:
    first, second = Node(1), Node(2)
    try:
        for data in datagrams:
            second.accept(SOURCE, data)
        assert sum(second.datagrams.statistics().refused.values()) == len(datagrams)
        second.accept(SOURCE, first.sealed(b"good"))
        assert second.received == [(SOURCE, b"good")]
    finally:
        first.datagrams.close()
        second.datagrams.close()


def test_a_renewed_node_sends_under_its_new_id_and_refuses_that_id(
    pair: tuple[Node, Node],
) -> None:
    first, second = pair
    identity = identity_of(5)
    first.datagrams.renew(identity)
    data = first.sealed(b"x")
    opened = second.datagrams.open(SOURCE, data)
    assert (opened.sender, opened.nonce) == (identity.node, identity.generation.nonce)
    assert first.datagrams.open(SOURCE, data) is None
