"""The examples and tables of docs/protocols/peer.md match the code."""

import re
from pathlib import Path

from attrs import evolve

from cluster.identity import ClusterId, id_from_bytes
from cluster.transport import handshake
from cluster.transport.frames import encode_frame
from cluster.transport.handshake import Refusal
from cluster.transport.messages import NodeStateReply, encode_message
from cluster.transport.options import TransportOptions
from cluster.transport.seal import OVERHEAD_BYTES
from tests.harness import peer_captures

TEXT = (Path(__file__).resolve().parents[3] / "docs" / "protocols" / "peer.md").read_text(
    encoding="utf-8"
)


def example(name: str) -> bytes:
    """The bytes of one example."""
    (block,) = re.findall(rf"^```hex {name}\n(.*?)^```$", TEXT, re.DOTALL | re.MULTILINE)
    return bytes.fromhex(block)


def rows_below(title: str) -> list[list[str]]:
    """The rows of the first table below a title, without its head."""
    section = re.split(r"^## ", TEXT.split(f"## {title}\n", 1)[1], flags=re.MULTILINE)[0]
    rows = [line for line in section.splitlines() if line.startswith("|")]
    return [[cell.strip() for cell in row.strip("|").split("|")] for row in rows[2:]]


def test_the_example_of_a_handshake() -> None:
    names = ("initiator-hello", "acceptor-hello", "initiator-proof", "acceptor-proof")
    assert [example(name) for name in names] == list(peer_captures.load(1).values())[:4]


def test_the_example_of_a_frame() -> None:
    message = NodeStateReply(
        7, ClusterId(id_from_bytes(b"\xcc" * 16)), epoch=9, keys=300, leaderless_ms=0
    )
    assert encode_frame(encode_message(message)) == example("frame")


def test_the_example_of_a_datagram() -> None:
    assert dict(peer_captures.captures())["datagram"] == example("datagram")


def test_the_table_of_messages_is_complete() -> None:
    assert peer_captures.table() in TEXT
    assert len(rows_below("Messages")) == len(peer_captures.kinds())


def test_the_table_of_refusals_is_complete() -> None:
    shown = {row[0]: row[1] for row in rows_below("Handshake")}
    codes = {reason.value: str(code) for reason, code in handshake._CODES.items()}
    assert shown == {reason.value: codes.get(reason.value, "-") for reason in Refusal}


def test_the_figures_are_those_of_the_options() -> None:
    named = evolve(
        TransportOptions(),
        queue_bytes_max=64 << 20,
        read_bytes_max=256 << 10,
        handshake_timeout_s=5.0,
        back_off_min_s=0.1,
        back_off_max_s=10.0,
        jitter=0.5,
        keepalive_s=5.0,
        silence_s=20.0,
        idle_s=300.0,
        pending_max=64,
        links_max=4096,
    )
    assert named == TransportOptions()
    assert f"{OVERHEAD_BYTES} bytes of a datagram are its seal" in " ".join(TEXT.split())
