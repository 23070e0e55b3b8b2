"""The handshake and its Hello."""

from itertools import pairwise
from random import Random

import pytest
from attrs import evolve
from hypothesis import given
from hypothesis import strategies as st

from cluster.errors import OptionError
from cluster.identity import ClusterId, Endpoint, Generation, NodeId, new_id
from cluster.transport.frames import HEADER, encode_frame
from cluster.transport.handshake import MAGIC, PROOF, REFUSAL, Handshake, Refusal, common_version
from cluster.transport.hello import Hello, HelloError, PeerIdentity, decode_hello, encode_hello
from cluster.versions import PROTOCOL_MAX
from tests.harness.memory_peers import identity_of

OURS, THEIRS = identity_of(1), identity_of(2)

ids = st.integers(0, 2**64).map(lambda seed: NodeId(new_id(Random(seed))))
versions = st.integers(1, 255)
identities = st.builds(
    lambda name, node, generation, endpoint, versions, cluster: PeerIdentity(
        name, node, generation, endpoint, min(versions), max(versions), cluster
    ),
    st.text(max_size=60),
    ids,
    st.builds(Generation, st.integers(1, 2**48 - 1), st.integers(0, 2**64 - 1)),
    st.builds(Endpoint, st.text(min_size=1, max_size=60), st.integers(1, 65535)),
    st.tuples(versions, versions),
    st.none() | ids.map(ClusterId),
)
hellos = st.builds(Hello, identities, st.binary(min_size=32, max_size=32))


def side(
    identity: PeerIdentity, *, is_outgoing: bool, secret: bytes = b"secret", challenge: int = 0
) -> Handshake:
    """One side of a handshake. By default, each role has its own challenge."""
    filled = bytes((challenge or 1 + is_outgoing,)) * 32
    return Handshake(identity, secret, is_outgoing=is_outgoing, challenge=filled)


def shake(initiator: Handshake, acceptor: Handshake) -> list[tuple[str, bytes]]:
    """Exchanges bytes until both sides are idle; returns the messages with their senders."""
    sent: list[tuple[str, bytes]] = []
    while initiator.has_output or acceptor.has_output:
        for name, near, far in (
            ("initiator", initiator, acceptor),
            ("acceptor", acceptor, initiator),
        ):
            if data := near.take():
                sent.append((name, data))
                far.receive(data)
    return sent


def test_both_sides_learn_the_identity_of_the_other() -> None:
    initiator = side(OURS, is_outgoing=True)
    acceptor = side(THEIRS, is_outgoing=False)
    sent = shake(initiator, acceptor)
    assert initiator.is_done and acceptor.is_done
    assert (initiator.peer, acceptor.peer) == (THEIRS, OURS)
    assert initiator.protocol == acceptor.protocol == PROTOCOL_MAX
    assert [name for name, _ in sent] == ["initiator", "acceptor"] * 2
    assert sent[0][1].startswith(MAGIC) and sent[1][1].startswith(MAGIC)


@given(st.lists(st.integers(1, 400), max_size=10))
def test_chunk_boundaries_do_not_matter(cuts: list[int]) -> None:
    initiator, acceptor = side(OURS, is_outgoing=True), side(THEIRS, is_outgoing=False)
    heard = b"".join(data for name, data in shake(initiator, acceptor) if name == "acceptor")
    heard += b"frames that follow"
    again = side(OURS, is_outgoing=True)
    places = sorted({0, len(heard), *(cut for cut in cuts if cut < len(heard))})
    kept = b""
    for start, end in pairwise(places):
        if again.is_done:
            kept += heard[start:end]
        else:
            again.receive(heard[start:end])
    assert again.is_done and again.remainder + kept == b"frames that follow"


def test_an_empty_secret_differs_from_any_other() -> None:
    initiator = side(OURS, is_outgoing=True, secret=b"")
    acceptor = side(THEIRS, is_outgoing=False, secret=b"")
    shake(initiator, acceptor)
    assert initiator.is_done and acceptor.is_done
    initiator, acceptor = side(OURS, is_outgoing=True, secret=b""), side(THEIRS, is_outgoing=False)
    shake(initiator, acceptor)
    assert acceptor.refusal is Refusal.SECRET and not initiator.is_done


@pytest.mark.parametrize(
    ("theirs", "reason"),
    [
        (identity_of(2, cluster_name="other"), Refusal.CLUSTER_NAME),
        (identity_of(2, protocol_min=254, protocol_max=255), Refusal.VERSION),
        (OURS, Refusal.OWN_ID),
        (identity_of(1, generation=Generation(1, 5)), Refusal.DUPLICATE_ID),
        (identity_of(1, generation=Generation(2, 1001)), Refusal.DUPLICATE_ID),
    ],
)
@pytest.mark.parametrize("is_outgoing", [True, False])
def test_both_sides_get_the_reason_of_a_refusal(
    theirs: PeerIdentity, reason: Refusal, is_outgoing: bool
) -> None:
    initiator = side(OURS if is_outgoing else theirs, is_outgoing=True)
    acceptor = side(theirs if is_outgoing else OURS, is_outgoing=False)
    shake(initiator, acceptor)
    assert acceptor.refusal is reason
    assert initiator.refusal is Refusal.BY_PEER and initiator.detail == reason.value
    assert not initiator.is_done and not acceptor.is_done


def test_the_initiator_refuses_by_the_same_rules() -> None:
    initiator = side(OURS, is_outgoing=True)
    initiator.take()
    hello = encode_hello(Hello(identity_of(2, cluster_name="other"), bytes(32)))
    initiator.receive(MAGIC + encode_frame(hello))
    assert initiator.refusal is Refusal.CLUSTER_NAME
    assert initiator.take() == encode_frame(bytes((REFUSAL, 3)))


def test_a_reflected_proof_does_not_verify() -> None:
    initiator = side(OURS, is_outgoing=True)
    initiator.take()
    initiator.receive(MAGIC + encode_frame(encode_hello(Hello(THEIRS, bytes(32)))))
    initiator.receive(initiator.take())
    assert initiator.refusal is Refusal.SECRET


def test_a_recorded_handshake_does_not_verify_again() -> None:
    initiator, acceptor = side(OURS, is_outgoing=True), side(THEIRS, is_outgoing=False)
    recorded = [data for name, data in shake(initiator, acceptor) if name == "initiator"]
    again = side(THEIRS, is_outgoing=False, challenge=7)
    for data in recorded:
        again.receive(data)
    assert again.refusal is Refusal.SECRET


def test_a_hello_changed_on_the_way_does_not_verify() -> None:
    initiator, acceptor = side(OURS, is_outgoing=True), side(THEIRS, is_outgoing=False)
    initiator.take()
    forged = encode_hello(Hello(identity_of(1, protocol_max=200), bytes((2,)) * 32))
    acceptor.receive(MAGIC + encode_frame(forged))
    initiator.receive(acceptor.take())
    acceptor.receive(initiator.take())
    assert acceptor.refusal is Refusal.SECRET


def test_the_acceptor_sends_its_proof_only_after_a_valid_one() -> None:
    acceptor = side(THEIRS, is_outgoing=False)
    stranger = side(OURS, is_outgoing=True, secret=b"guess")
    acceptor.receive(stranger.take())
    stranger.receive(acceptor.take())
    acceptor.receive(stranger.take())
    assert acceptor.take() == encode_frame(bytes((REFUSAL, 4)))


@pytest.mark.parametrize(
    ("data", "reason", "answer"),
    [
        (b"GET / HTTP/1.1\r\n", Refusal.MAGIC, b""),
        (b"*1\r\n$4\r\nPING\r\n", Refusal.MAGIC, b""),
        (MAGIC[:2] + b"X", Refusal.MAGIC, b""),
        (MAGIC + encode_frame(b"\x01\x01"), Refusal.GARBAGE, 1),
        (MAGIC + encode_frame(b""), Refusal.GARBAGE, 1),
        (MAGIC + HEADER.pack(4097, 0), Refusal.GARBAGE, 1),
        (MAGIC + HEADER.pack(2, 0) + b"ab", Refusal.GARBAGE, 1),
        (MAGIC + encode_frame(bytes((PROOF,)) + bytes(32)), Refusal.GARBAGE, 1),
        (MAGIC + encode_frame(bytes((REFUSAL, 2))), Refusal.BY_PEER, b""),
        (MAGIC + encode_frame(bytes((REFUSAL, 99))), Refusal.BY_PEER, b""),
    ],
)
def test_an_invalid_hello_is_refused(data: bytes, reason: Refusal, answer: bytes | int) -> None:
    acceptor = side(THEIRS, is_outgoing=False)
    acceptor.receive(data)
    assert acceptor.refusal is reason
    if isinstance(answer, int):
        answer = MAGIC + encode_frame(bytes((REFUSAL, answer)))
    assert acceptor.take() == answer
    acceptor.receive(data)
    assert acceptor.refusal is reason and not acceptor.has_output


def test_anything_but_a_proof_after_the_hello_is_garbage() -> None:
    acceptor = side(THEIRS, is_outgoing=False)
    acceptor.receive(side(OURS, is_outgoing=True).take())
    acceptor.take()
    acceptor.receive(encode_frame(b"\x93\x02"))
    assert acceptor.refusal is Refusal.GARBAGE
    assert acceptor.take() == encode_frame(bytes((REFUSAL, 1)))


@pytest.mark.parametrize(
    ("ours", "theirs", "version"),
    [((1, 1), (1, 1), 1), ((1, 3), (2, 5), 3), ((2, 5), (1, 2), 2), ((1, 2), (3, 4), None)],
)
def test_the_newest_common_version_is_chosen(
    ours: tuple[int, int], theirs: tuple[int, int], version: int | None
) -> None:
    one = identity_of(1, protocol_min=ours[0], protocol_max=ours[1])
    other = identity_of(2, protocol_min=theirs[0], protocol_max=theirs[1])
    assert common_version(one, other) == common_version(other, one) == version


@given(st.lists(st.binary(max_size=120), max_size=6), st.booleans(), st.booleans(), st.booleans())
def test_any_bytes_end_refused_or_wait(
    pieces: list[bytes], is_outgoing: bool, is_framed: bool, has_greeted: bool
) -> None:
    machine = side(OURS, is_outgoing=is_outgoing)
    machine.take()
    hello = encode_hello(Hello(THEIRS, bytes(32)))
    machine.receive(MAGIC + (encode_frame(hello) if has_greeted else b""))
    for piece in pieces:
        machine.receive(encode_frame(piece) if is_framed else piece)
    assert not machine.is_done


@given(hellos, st.binary(max_size=10))
def test_a_hello_round_trips(hello: Hello, later: bytes) -> None:
    assert decode_hello(encode_hello(hello) + later) == hello


@given(hellos, st.data())
def test_a_cut_hello_is_refused(hello: Hello, data: st.DataObject) -> None:
    encoded = encode_hello(hello)
    with pytest.raises(HelloError):
        decode_hello(encoded[: data.draw(st.integers(0, len(encoded) - 1))])


@given(st.binary(max_size=200), hellos, st.data())
def test_any_bytes_are_a_hello_or_refused(
    garbage: bytes, hello: Hello, data: st.DataObject
) -> None:
    changed = bytearray(encode_hello(hello))
    changed[data.draw(st.integers(0, len(changed) - 1))] = data.draw(st.integers(0, 255))
    for candidate in (garbage, bytes(changed)):
        try:
            decode_hello(candidate).identity.validate()
        except HelloError:
            continue


@pytest.mark.parametrize(
    ("changes", "name"),
    [
        ({"cluster_name": "ä" * 128}, "cluster_name"),
        ({"endpoint": Endpoint("", 1)}, "endpoint"),
        ({"protocol_min": 2, "protocol_max": 1}, "protocol_min"),
        ({"protocol_max": 256}, "protocol_min"),
    ],
)
def test_what_can_not_be_sent_is_refused_at_start(changes: dict[str, object], name: str) -> None:
    with pytest.raises(OptionError, match=name):
        evolve(identity_of(1), **changes).validate()
