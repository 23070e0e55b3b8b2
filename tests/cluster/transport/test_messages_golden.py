"""The golden captures of each protocol version match the code."""

import pytest

from cluster.identity import NodeId
from cluster.transport.frames import FrameReader
from cluster.transport.messages import decode_message
from cluster.transport.seal import Opener, seal_key
from cluster.versions import PROTOCOL_MAX, PROTOCOL_MIN
from tests.harness import peer_captures
from tests.harness.memory_peers import identity_of

VERSIONS = range(PROTOCOL_MIN, PROTOCOL_MAX + 1)


def test_encoded_bytes_equal_the_captures() -> None:
    """`python -m tests.harness.peer_captures` rewrites those of an unreleased version."""
    assert dict(peer_captures.captures()) == peer_captures.load(PROTOCOL_MAX)


@pytest.mark.parametrize("version", VERSIONS)
def test_a_captured_handshake_is_understood(version: int) -> None:
    kept = peer_captures.load(version)
    initiator, acceptor = peer_captures.handshakes(version)
    initiator.take()
    acceptor.receive(kept["handshake 1 initiator"])
    acceptor.receive(kept["handshake 3 initiator"])
    assert acceptor.is_done and acceptor.peer == identity_of(1, protocol_max=version)
    initiator.receive(kept["handshake 2 acceptor"] + kept["handshake 4 acceptor"])
    assert initiator.is_done
    assert initiator.peer == identity_of(2, cluster=None, protocol_max=version)


@pytest.mark.parametrize("version", VERSIONS)
def test_captured_messages_are_understood(version: int) -> None:
    """Each frame is one message of its kind; in the newest version there is one of each kind."""
    frames = {
        name.removeprefix("frame "): data
        for name, data in peer_captures.load(version).items()
        if name.startswith("frame ")
    }
    for name, data in frames.items():
        (body,) = FrameReader().feed(data)
        assert type(decode_message(body)).__name__ == name
    if version == PROTOCOL_MAX:
        assert set(frames) == {type(message).__name__ for message in peer_captures.samples()}


@pytest.mark.parametrize("version", VERSIONS)
def test_a_captured_datagram_is_opened(version: int) -> None:
    opener = Opener(seal_key("test", peer_captures.SECRET), NodeId(identity_of(2).node))
    opened = opener.open(peer_captures.load(version)["datagram"])
    assert (opened.sender, opened.payload) == (identity_of(1).node, peer_captures.PAYLOAD)


def test_no_struct_changes_within_a_protocol_version() -> None:
    advice = "raise PROTOCOL_MAX if it was released; run python -m tests.harness.peer_captures"
    assert peer_captures.schema() == peer_captures.SCHEMA.read_text(encoding="ascii"), advice
