import errno
import socket
from itertools import pairwise

import pytest
from attrs import evolve

from cluster.identity import Endpoint
from cluster.transport.link import Link
from cluster.transport.messages import (
    ClaimsRequest,
    GroupMessages,
    NodeStateRequest,
    PeerMessage,
    Publications,
)
from cluster.transport.network import SocketNetwork
from meridian_resp.server.io import READABLE
from tests.harness.memory_io import START_MS
from tests.harness.memory_peers import (
    PORT,
    PeerGroup,
    ends_of,
    identity_of,
    joined,
    numbers,
)

# Links come up and carry messages.


def test_the_first_message_opens_the_link() -> None:
    _, first, second = joined()
    assert first.up == [second.identity.node] and second.up == [first.identity.node]
    assert first.links[0].is_outgoing and not second.links[0].is_outgoing
    assert second.links[0].endpoint == first.endpoint
    assert second.received == [(first.identity.node, ClaimsRequest(1))]


def test_answers_go_back_over_the_same_link() -> None:
    group, first, second = joined()

    def answer(link: Link, message: PeerMessage) -> None:
        assert isinstance(message, GroupMessages)
        assert link.send(GroupMessages(b"pong"))

    second.on_message = answer
    first.peers.send(second.endpoint, GroupMessages(b"ping"))
    group.run()
    assert first.received == [(second.identity.node, GroupMessages(b"pong"))]
    assert len(ends_of(group, first.endpoint.host)) == 1


def test_messages_of_a_tick_leave_in_one_send_and_keep_their_order() -> None:
    group, first, second = joined()
    (near,), (far,) = (ends_of(group, node.endpoint.host) for node in (first, second))
    sends, reads = near.sends, len(far.reads)
    for number in range(100):
        first.peers.send(second.endpoint, ClaimsRequest(number))
    group.run()
    assert (near.sends - sends, len(far.reads) - reads) == (1, 1)
    assert numbers(second) == [1, *range(100)]


def test_large_messages_cross_in_pieces_and_do_not_hold_up_the_reader() -> None:
    group, first, second = joined()
    packet = bytes(range(256)) * 4096 * 3
    first.peers.send(second.endpoint, GroupMessages(packet))
    first.peers.send(second.endpoint, ClaimsRequest(2))
    group.run()
    assert [m.data for _, m in second.received if isinstance(m, GroupMessages)] == [packet]
    assert numbers(second) == [1, 2]
    (far,) = ends_of(group, second.endpoint.host)
    assert max(far.reads) <= group.options.read_bytes_max
    assert first.peers.links()[0].events == "r"


def test_reads_grow_with_what_comes_up_to_their_bound() -> None:
    group = PeerGroup(2)
    group.network.buffer_bytes = 4 << 20
    first, second = group.nodes
    first.peers.send(second.endpoint, ClaimsRequest(1))
    group.run()
    (far,) = ends_of(group, second.endpoint.host)
    far.reads.clear()
    for _ in range(20):  # all of it lies in the kernel before the first read
        first.peers.send(second.endpoint, GroupMessages(bytes(100_000)))
        first.tick()
    group.run()
    assert len(second.received) == 21
    assert far.reads[0] == group.options.read_bytes
    assert set(far.reads[1:-1]) == {group.options.read_bytes_max}


def test_a_peer_that_does_not_read_costs_no_system_calls() -> None:
    group, first, second = joined()
    (near,) = ends_of(group, first.endpoint.host)
    first.peers.send(second.endpoint, GroupMessages(bytes(1 << 20)))
    first.peers.flush()
    sends = near.sends
    for number in range(10):
        first.peers.send(second.endpoint, ClaimsRequest(number))
        first.peers.flush()
    assert near.sends == sends and first.peers.links()[0].events == "rw"
    group.run()
    assert numbers(second) == [1, *range(10)]


def test_a_failed_write_does_not_discard_the_last_messages_of_the_peer() -> None:
    group, first, second = joined()
    second.links[0].send(ClaimsRequest(2))
    second.peers.close()
    first.peers.send(second.endpoint, ClaimsRequest(3))
    first.peers.flush()
    group.run()
    assert numbers(first) == [2] and first.links[0].is_closing


def test_a_write_that_times_out_ends_the_link(monkeypatch: pytest.MonkeyPatch) -> None:
    def time_out(data: bytes) -> int:
        raise OSError(errno.ETIMEDOUT, "Connection timed out")

    group, first, second = joined()
    monkeypatch.setattr(ends_of(group, first.endpoint.host)[0], "send", time_out)
    first.peers.send(second.endpoint, ClaimsRequest(2))
    first.peers.flush()
    assert first.down == [(second.identity.node, "write failed: Connection timed out")]


def test_a_full_queue_drops_the_message_and_nothing_else() -> None:
    group, first, second = joined()
    half = GroupMessages(bytes(15 << 20))
    sent = [first.peers.send(second.endpoint, half) for _ in range(5)]
    assert sent == [True] * 4 + [False]
    assert first.peers.send(second.endpoint, ClaimsRequest(2))
    assert first.peers.statistics().dropped == 1
    group.run()
    assert len(second.received) == 1 + 4 + 1 and first.peers.statistics().queued_bytes == 0


def test_published_messages_delay_no_other_message() -> None:
    group, first, second = joined()
    large = Publications([(False, b"news", bytes(15 << 20))])
    assert [first.peers.send(second.endpoint, large) for _ in range(5)] == [True] * 4 + [False]
    assert first.peers.send(second.endpoint, GroupMessages(bytes(5 << 20)))
    group.run()
    kinds = [type(message) for _, message in second.received]
    assert kinds == [ClaimsRequest, GroupMessages, *[Publications] * 4]


def test_the_backlog_of_a_peer_counts_only_while_it_reads() -> None:
    group, first, second = joined()
    first.peers.send(second.endpoint, Publications([]))
    group.run()
    first.peers.send(second.endpoint, GroupMessages(bytes(12 << 20)))
    for _ in range(80):
        first.peers.send(second.endpoint, Publications([(False, b"news", bytes(100_000))]))
    while first.tick():
        pass
    assert 4 << 20 < first.peers.publication_backlog_bytes() < 8 << 20
    group.now_s += group.options.stall_s
    assert first.peers.publication_backlog_bytes() == 0
    second.tick()
    first.tick()
    assert first.peers.publication_backlog_bytes() > 4 << 20
    group.run()
    assert first.peers.publication_backlog_bytes() == 0


def test_the_link_for_published_messages_fails_alone_and_recovers_with_the_other() -> None:
    group, first, second = joined()
    first.peers.send(second.endpoint, Publications([]))
    group.run()
    second.peers.drop(second.links[1], "test")
    group.run()
    assert not first.down and first.links[0].is_up
    assert not first.peers.send(second.endpoint, Publications([]))
    second.peers.send(first.endpoint, ClaimsRequest(2))
    group.run()
    assert first.peers.send(second.endpoint, Publications([]))


def test_a_paused_link_is_not_read_but_its_sender_keeps_waiting() -> None:
    group, first, second = joined()
    first.peers.send(second.endpoint, Publications([]))
    group.run()
    second.links[1].is_paused = True
    for _ in range(80):
        first.peers.send(second.endpoint, Publications([(False, b"news", bytes(100_000))]))
    for _ in range(60):
        group.now_s += 0.5
        for node in (first, second):
            node.peers.on_deadline(node.io.monotonic())
            node.tick()
        assert first.peers.publication_backlog_bytes() > 0
    assert len(second.received) == 2
    second.links[1].is_paused = False
    group.run()
    assert len(second.received) == 82


@pytest.mark.parametrize(("busy_s", "is_lost"), [(35, False), (45, True)])
def test_the_first_published_message_waits_for_a_busy_peer(
    caplog: pytest.LogCaptureFixture, busy_s: int, is_lost: bool
) -> None:
    group, first, second = joined()
    first.peers.send(second.endpoint, Publications([]))
    for _ in range(2 * busy_s):
        group.now_s += 0.5
        first.peers.on_deadline(first.io.monotonic())
        first.tick()
    group.run()
    assert ((first.identity.node, Publications([])) not in second.received) == is_lost
    assert ("Published messages for the node at 10.0.0.2" in caplog.text) == is_lost


@pytest.mark.parametrize("has_failed", [False, True])
def test_the_first_published_message_survives_a_long_tick_of_its_sender(has_failed: bool) -> None:
    group, first, second = joined()
    if has_failed:
        first.peers.send(second.endpoint, Publications([]))
        group.run()
        second.peers.drop(second.links[1], "test")
        group.run()
        group.now_s += 1
        second.received.pop()
    sent = [Publications([(False, b"news", text)]) for text in (b"before", b"after")]
    first.peers.send(second.endpoint, sent[0])
    for _ in range(14):
        group.now_s += 0.5
        second.peers.on_deadline(second.io.monotonic())
        second.tick()
    first.peers.send(second.endpoint, sent[1])
    group.run()
    assert [message for _, message in second.received[1:]] == sent
    assert first.peers.statistics().dropped == 0


@pytest.mark.parametrize("is_timer_first", [False, True])
@pytest.mark.parametrize("ticks", range(7))
def test_a_long_tick_at_any_step_of_the_handshake_loses_no_published_message(
    ticks: int, is_timer_first: bool
) -> None:
    group, first, second = joined()
    sent = Publications([(False, b"news", b"before")])
    first.peers.send(second.endpoint, sent)
    for _ in range(ticks):
        first.tick()
        second.tick()
    for _ in range(50):
        group.now_s += 0.5
        first.peers.fill_buffers()
        second.peers.on_deadline(second.io.monotonic())
        second.tick()
    if is_timer_first:
        first.peers.on_deadline(first.io.monotonic())
    group.run()
    assert [message for _, message in second.received[1:]] == [sent]


def test_publishers_do_not_wait_for_a_peer_in_a_long_tick() -> None:
    group, first, second = joined()
    first.peers.send(second.endpoint, Publications([]))
    group.run()
    for _ in range(80):
        first.peers.send(second.endpoint, Publications([(False, b"news", bytes(100_000))]))
    for step in range(60):
        group.now_s += 0.5
        second.peers.fill_buffers()
        first.peers.on_deadline(first.io.monotonic())
        while first.tick():
            pass
        assert step < 7 or first.peers.publication_backlog_bytes() == 0
    group.run()
    assert len(second.received) == 82


def test_links_survive_a_long_tick() -> None:
    group, first, second = joined()
    for _ in range(60):
        group.now_s += 0.5
        first.peers.fill_buffers()
        second.peers.on_deadline(second.io.monotonic())
        second.tick()
    assert not second.down


def test_lost_messages_are_logged_once_per_minute(caplog: pytest.LogCaptureFixture) -> None:
    group, first, second = joined()
    for _ in range(7):
        first.peers.send(second.endpoint, Publications([(False, b"news", bytes(15 << 20))]))
    assert caplog.text.count("are lost: peer-queue-max is reached") == 1
    first.peers.send(group.add().endpoint, Publications([(False, b"news", bytes(16 << 20))]))
    assert caplog.text.count("are lost") == 2
    group.now_s += 60
    first.peers.close()
    assert caplog.text.count("are lost: this node is stopping") == 1


def test_a_message_above_the_frame_bound_is_dropped_here() -> None:
    group, first, second = joined()
    assert not first.peers.send(second.endpoint, GroupMessages(bytes(16 << 20)))
    group.run()
    assert first.links[0].is_up and first.peers.statistics().dropped == 1


def test_cluster_links_are_shown() -> None:
    """Direction, node, time of creation, events and the send buffer, as CLUSTER LINKS wants."""
    _, first, second = joined()
    (view,) = first.peers.links()
    assert (view.is_outgoing, view.node, view.events) == (True, second.identity.node, "r")
    assert view.created_ms >= START_MS
    first.peers.send(second.endpoint, ClaimsRequest(2))
    assert first.peers.links()[0].send_buffer_used > 8
    (view,) = second.peers.links()
    assert (view.is_outgoing, view.node, view.send_buffer_used) == (False, first.identity.node, 0)


def test_counters_tell_links_bytes_and_messages() -> None:
    group, first, second = joined()
    first.peers.send(second.endpoint, NodeStateRequest(3))
    group.run()
    here, there = first.peers.statistics(), second.peers.statistics()
    assert here.messages_out == there.messages_in == {"ClaimsRequest": 1, "NodeStateRequest": 1}
    assert here.bytes_out == there.bytes_in > 0 and here.bytes_in == there.bytes_out > 0
    assert (here.links_to, here.links_from, here.dialled, here.pending) == (1, 0, 1, 0)
    assert (there.links_to, there.links_from, there.accepted, there.pending) == (0, 1, 1, 0)


# Links end.


def test_numbers_are_not_reused_within_a_tick() -> None:
    group, first, second = joined()
    (far,) = ends_of(group, second.endpoint.host)
    far.inbound += b"\xff" * 8
    second.peers.on_ready(far.number, READABLE)
    assert second.down and second.peers.handles(far.number) and not far.is_closed
    second.peers.on_ready(far.number, READABLE)  # late readiness: nothing happens
    second.peers.flush()
    assert far.is_closed and not second.peers.handles(far.number)
    group.run()
    assert first.down == [(second.identity.node, "closed by the peer")]


def test_a_dropped_link_delivers_no_more_messages() -> None:
    group, first, second = joined()

    def drop(link: Link, message: PeerMessage) -> None:
        second.received.append((link.node, message))
        second.peers.drop(link, "malformed message")

    second.on_message = drop
    for number in (2, 3):
        first.peers.send(second.endpoint, ClaimsRequest(number))
    group.run()
    assert numbers(second) == [1, 2]


def test_the_next_message_reopens_a_lost_link() -> None:
    group, first, second = joined()
    ends_of(group, second.endpoint.host)[0].is_reset = True
    group.run()
    assert second.down and first.down
    assert not first.peers.send(second.endpoint, ClaimsRequest(2))  # the endpoint is in backoff
    group.advance(0.2)
    assert len(first.up) == 2, "wanted, so it was opened without another message"
    assert first.peers.send(second.endpoint, ClaimsRequest(3))
    group.run()
    assert numbers(second) == [1, 3]


def test_an_unreachable_endpoint_is_tried_ever_less_often() -> None:
    group = PeerGroup(1)
    (node,) = group.nodes
    nowhere = Endpoint("10.9.9.9", 7400)
    times = []
    node.on_dial_failed = lambda endpoint, reason: times.append(group.now_s)
    for _ in range(600):
        node.peers.send(nowhere, ClaimsRequest(1))
        group.advance(0.1)
    pauses = [later - earlier for earlier, later in pairwise(times)]
    assert pauses[0] <= 0.35 and 4.5 <= max(pauses) <= 10.5
    assert 8 <= len(times) <= 25
    statistics = node.peers.statistics()
    assert statistics.dial_failures == len(times) == statistics.dialled
    assert statistics.failed_endpoints == 1 and statistics.dropped == 600


def test_an_unused_failed_endpoint_is_forgotten() -> None:
    group = PeerGroup(1)
    (node,) = group.nodes
    node.peers.send(Endpoint("10.9.9.9", 7400), ClaimsRequest(1))
    group.advance(200.0)
    assert node.peers.statistics().failed_endpoints == 0 and node.peers.deadline() is None


def test_an_inbound_link_ends_the_backoff() -> None:
    group = PeerGroup(1)
    (node,) = group.nodes
    late = Endpoint("10.0.0.2", 7400)
    for _ in range(300):
        node.peers.send(late, ClaimsRequest(1))
        group.advance(0.1)
    other = group.add()
    node.peers.send(late, ClaimsRequest(1))
    other.peers.send(node.endpoint, ClaimsRequest(9))
    group.advance(0.3)
    assert node.peers.statistics().links_to == 1


def test_a_name_is_looked_up_without_waiting() -> None:

    class SlowNames:
        answers: dict[str, tuple[str, ...]] = {}  # noqa: RUF012 - one test, one dictionary

        def find(self, host: str) -> tuple[str, ...] | None:
            return self.answers.get(host)

    group = PeerGroup(1)
    names = SlowNames()
    node = group.add(names=names)
    named = Endpoint("first.example", 7400)
    assert node.peers.send(named, ClaimsRequest(1))
    group.advance(1.0)
    assert group.nodes[0].received == [] and node.failed == []
    names.answers["first.example"] = ("10.9.9.9", group.nodes[0].endpoint.host)
    group.advance(0.2)
    assert [reason for _, reason in node.failed] == ["Connection refused"]
    group.advance(0.5)
    assert node.peers.send(named, ClaimsRequest(2))
    group.run()
    assert numbers(group.nodes[0]) == [2]
    names.answers["void.example"] = ()
    node.peers.send(Endpoint("void.example", 7400), ClaimsRequest(3))
    node.peers.send(Endpoint("never.example", 7400), ClaimsRequest(3))
    group.advance(6.0)
    assert [reason for _, reason in node.failed[1:]] == ["its host has no address", "timed out"]


def test_filling_the_buffers_leaves_a_broken_link_to_the_reactor() -> None:
    """The caller may have interrupted the code that the callbacks would run."""
    group, first, second = joined()
    ends_of(group, second.endpoint.host)[0].close()
    first.peers.send(second.endpoint, ClaimsRequest(2))
    first.peers.fill_buffers()
    assert first.links[0].is_up
    first.tick()
    assert not first.peers.links()


def test_a_quiet_link_stays_and_a_silent_one_is_broken() -> None:
    group, first, second = joined()
    group.advance(120.0)
    assert first.down == second.down == []
    group.network.cut(first.endpoint.host, second.endpoint.host)
    group.advance(19.0 - group.options.keepalive_s)
    assert first.down == second.down == []
    group.advance(1.5 + group.options.keepalive_s)
    assert first.down == [(second.identity.node, "silent for too long")]
    assert second.down == [(first.identity.node, "silent for too long")]


def test_an_own_pause_is_not_the_silence_of_peers() -> None:
    group, first, second = joined()
    group.stand_still(60.0)
    group.advance(1.0)
    assert first.down == second.down == []


def test_the_initiator_closes_an_unused_link() -> None:
    group, first, second = joined()
    group.advance(group.options.idle_s + 10.0)
    assert first.down == [(second.identity.node, "idle")]
    assert second.down == [(first.identity.node, "closed by the peer")]
    assert first.peers.send(second.endpoint, ClaimsRequest(2))
    group.run()
    assert numbers(second) == [1, 2]


def test_an_owner_may_send_from_every_callback() -> None:
    group, first, second = joined()

    def on_down(link: Link, reason: str) -> None:
        assert not link.send(ClaimsRequest(7))
        assert not first.peers.send(second.endpoint, ClaimsRequest(8))
        first.peers.send(first.endpoint, ClaimsRequest(9))

    first.on_link_down = on_down

    def on_up(link: Link) -> None:
        assert link.send(ClaimsRequest(10))

    first.on_link_up = on_up
    ends_of(group, second.endpoint.host)[0].is_reset = True
    group.advance(1.0)
    assert numbers(second) == [1, 10]


def test_closing_sends_what_is_queued_and_leaves_nothing_open() -> None:
    group, first, second = joined()
    first.peers.send(second.endpoint, ClaimsRequest(2))
    first.peers.send(Endpoint("10.9.9.9", 7400), ClaimsRequest(2))
    first.peers.close()
    group.run()
    assert numbers(second) == [1, 2] and first.down == [] and first.failed == []
    assert ends_of(group, first.endpoint.host) == [] and first.listener.is_closed
    assert first.peers.statistics().links_to == 0


def test_a_renewed_node_presents_its_new_identity() -> None:
    group, first, second = joined()
    second.peers.send(first.endpoint, ClaimsRequest(9))
    group.run()
    identity = identity_of(7, endpoint=first.endpoint)
    first.peers.renew(identity)
    group.run()
    reason = "this node has another id now"
    assert first.down == [(second.identity.node, reason)] * 2
    assert first.peers.send(second.endpoint, ClaimsRequest(2))
    group.run()
    assert second.received[-1] == (identity.node, ClaimsRequest(2))


def test_an_earlier_deadline_is_reported() -> None:
    group = PeerGroup(2)
    first, second = group.nodes
    told = []
    first.on_earlier_deadline = lambda: told.append(first.peers.deadline())
    assert first.peers.deadline() is None
    first.peers.send(second.endpoint, ClaimsRequest(1))
    assert told == [first.peers.deadline()]


@pytest.mark.parametrize("is_dialling", [True, False])
def test_a_node_learns_its_address_from_its_first_link(is_dialling: bool) -> None:
    group = PeerGroup(2)
    other = group.nodes[0]
    node = group.add(guess="127.0.0.1")
    first, second = (node, other) if is_dialling else (other, node)
    assert first.peers.send(second.endpoint, ClaimsRequest(1))
    group.run()
    assert node.peers.identity.endpoint == node.endpoint
    (link,) = other.links
    assert link.endpoint == node.endpoint

    node.peers.identity = evolve(node.peers.identity, endpoint=Endpoint("10.9.9.9", PORT))
    assert group.nodes[1].peers.send(node.endpoint, ClaimsRequest(2))
    group.run()
    assert node.peers.identity.endpoint.host == "10.9.9.9"


def test_a_node_announces_another_address_only_while_the_first_one_is_gone() -> None:
    group = PeerGroup(3)
    node = group.add(guess="127.0.0.1")

    def announced_to(other: int, host: str) -> str:
        assert node.peers.send(group.nodes[other].endpoint, ClaimsRequest(1))
        ends_of(group, node.endpoint.host)[-1].host = host
        group.run()
        return group.nodes[other].links[0].endpoint.host

    assert announced_to(0, "10.1.0.1") == announced_to(1, "10.2.0.1") == "10.1.0.1"
    group.network.gone.add("10.1.0.1")
    assert announced_to(2, "10.2.0.1") == "10.2.0.1"
    for expected in ("10.2.0.1", "10.1.0.1"):
        group.now_s = node.peers.deadline()
        node.peers.on_deadline(group.now_s)
        assert node.peers.identity.endpoint.host == expected
        group.network.gone.clear()


def test_only_an_address_that_the_machine_lacks_is_gone() -> None:
    network = SocketNetwork()
    assert network.has_address("127.0.0.1") and network.has_address("198.51.100.77") is False


def test_a_link_shows_when_a_part_of_a_message_has_arrived() -> None:
    group = PeerGroup(2)
    group.network.buffer_bytes = 1000
    sender, receiver = group.nodes
    assert sender.peers.send(receiver.endpoint, ClaimsRequest(1))
    group.run()
    (link,) = receiver.links
    assert sender.peers.send(receiver.endpoint, GroupMessages(bytes(5000)))
    group.now_s = 0.5
    sender.peers.flush()
    receiver.tick()
    assert link.receiving_at == pytest.approx(receiver.io.monotonic())
    group.run()
    assert link.receiving_at is None and len(receiver.received) == 2


def test_a_node_learns_no_address_of_the_family_on_which_it_does_not_listen() -> None:
    group = PeerGroup(1)
    node = group.add(guess="127.0.0.1")
    other = group.add(endpoint=Endpoint("fd00::3", PORT))
    node.peers.learn_of(other.endpoint)
    assert node.peers.identity.endpoint.host == "127.0.0.1"

    assert node.peers.send(other.endpoint, ClaimsRequest(1))
    (near,) = ends_of(group, node.endpoint.host)
    near.host = "fd00::2"
    group.run()
    assert node.peers.identity.endpoint.host == other.links[0].endpoint.host == "127.0.0.1"

    assert group.nodes[0].peers.send(node.endpoint, ClaimsRequest(2))
    group.run()
    assert node.peers.identity.endpoint == node.endpoint


def test_a_node_without_free_descriptors_keeps_its_address(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def fail(*arguments: object) -> None:
        raise OSError(errno.EMFILE, "Too many open files")

    node = PeerGroup(0).add(guess="127.0.0.1")
    monkeypatch.setattr(socket, "socket", fail)
    node.peers.learn_of(Endpoint("10.0.0.9", PORT))
    assert node.peers.identity.endpoint.host == "127.0.0.1"


@pytest.mark.parametrize(
    ("own", "name", "address", "is_own"),
    [
        ("10.0.0.1", "db1", "127.0.1.1", True),
        ("10.0.0.1", "db2", "10.0.0.2", False),
        ("10.0.0.1", "localhost", "127.0.0.1", False),
        ("10.0.0.1", "127.0.1.1", "127.0.1.1", False),
        ("127.0.0.1", "db2", "127.0.0.2", False),
    ],
)
def test_a_node_with_one_address_reaches_itself_by_the_name_of_its_machine(
    own: str, name: str, address: str, is_own: bool
) -> None:
    """Otherwise it does not count itself as a seed, and two seeds form no cluster."""

    class Hosts:
        def find(self, host: str) -> tuple[str, ...]:
            return (address if host == name else host,)

    group = PeerGroup(0)
    node = group.add(names=Hosts(), endpoint=Endpoint(own, PORT))
    for _ in range(2):
        node.peers.send(Endpoint(name, PORT), ClaimsRequest(1))
        group.advance(1.0)
    assert ("own_id" in node.peers.statistics().refused) == is_own
