"""Authentication of datagrams and detection of replays."""

from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from cluster.identity import Generation, NodeId, new_id
from cluster.transport.messages import WireError
from cluster.transport.seal import (
    OVERHEAD_BYTES,
    WINDOW,
    Opener,
    ReplayWindow,
    ReplayWindows,
    Sealer,
    seal_key,
)

KEY = seal_key("test", b"secret")
NODE, OTHER = (NodeId(new_id(Random(seed))) for seed in (1, 2))


def sealer(key: bytes = KEY, node: NodeId = NODE, nonce: int = 7) -> Sealer:
    return Sealer(key, node, Generation(1, nonce))


def reason_of(opener: Opener, data: bytes) -> str:
    """Why a datagram is refused; empty when it is opened."""
    try:
        opener.open(data)
    except WireError as refusal:
        return refusal.reason
    return ""


@given(st.binary(max_size=1400))
def test_a_payload_survives_its_seal(payload: bytes) -> None:
    data = sealer().seal(payload)
    opened = Opener(KEY, OTHER).open(data)
    assert (opened.sender, opened.nonce, opened.payload) == (NODE, 7, payload)
    assert len(data) == len(payload) + OVERHEAD_BYTES


@given(st.binary(max_size=100), st.data())
def test_a_changed_bit_or_a_cut_end_is_noticed(payload: bytes, data: st.DataObject) -> None:
    sealed = bytearray(sealer().seal(payload))
    place = data.draw(st.integers(0, len(sealed) - 1))
    assert reason_of(Opener(KEY, OTHER), bytes(sealed[:place]))
    sealed[place] ^= 1 << data.draw(st.integers(0, 7))
    assert reason_of(Opener(KEY, OTHER), bytes(sealed)) in ("magic", "version", "seal")


@given(st.binary(max_size=200), st.sampled_from([b"", b"M", b"MS", b"MS\x01"]))
def test_any_bytes_are_refused_by_name(garbage: bytes, start: bytes) -> None:
    assert reason_of(Opener(KEY, OTHER), start + garbage) in ("short", "magic", "version", "seal")


def test_a_datagram_is_opened_once() -> None:
    source, opener = sealer(), Opener(KEY, OTHER)
    first, second, third = (source.seal(b"same") for _ in range(3))
    assert len({first, second, third}) == 3
    assert [reason_of(opener, data) for data in (first, third, second)] == ["", "", ""]
    assert [reason_of(opener, data) for data in (first, third, second)] == ["replay"] * 3


def test_each_generation_has_its_own_counter() -> None:
    opener = Opener(KEY, OTHER)
    assert reason_of(opener, sealer(nonce=7).seal(b"x")) == ""
    assert reason_of(opener, sealer(nonce=8).seal(b"x")) == ""
    assert reason_of(opener, sealer(nonce=8).seal(b"y")) == "replay"


def test_a_wrong_seal_does_not_move_the_window() -> None:
    opener = Opener(KEY, OTHER)
    forged = bytearray(sealer().seal(b"x"))
    forged[27:35] = b"\xff" * 8
    assert reason_of(opener, bytes(forged)) == "seal"
    assert reason_of(opener, sealer().seal(b"x")) == ""


@pytest.mark.parametrize(
    ("key", "reason"),
    [
        (seal_key("test", b"guess"), "seal"),
        (seal_key("other", b"secret"), "seal"),
        (seal_key("test", b""), "seal"),
        (KEY, ""),
    ],
)
def test_another_secret_or_cluster_does_not_open(key: bytes, reason: str) -> None:
    assert reason_of(Opener(KEY, OTHER), sealer(key).seal(b"x")) == reason


def test_a_node_refuses_its_own_datagrams() -> None:
    assert reason_of(Opener(KEY, NODE), sealer().seal(b"x")) == "own"


def test_another_version_is_distinguished_from_garbage() -> None:
    data = sealer().seal(b"x")
    assert reason_of(Opener(KEY, OTHER), data[:2] + b"\x02" + data[3:]) == "version"
    assert reason_of(Opener(KEY, OTHER), b"") == "short"


@given(st.lists(st.integers(-5, 5 * WINDOW), max_size=60))
def test_the_window_behaves_like_a_set_of_recent_counters(numbers: list[int]) -> None:
    window = ReplayWindow()
    seen: set[int] = set()
    for number in numbers:
        is_new = number >= 1 and number not in seen and number > max(seen, default=0) - WINDOW
        assert window.accept(number) is is_new
        if is_new:
            seen.add(number)


def test_the_edges_of_the_window() -> None:
    window = ReplayWindow()
    assert window.accept(2000)
    assert window.accept(2000 - WINDOW + 1) and not window.accept(2000 - WINDOW + 1)
    assert not window.accept(2000 - WINDOW)
    assert window.accept(2**64 - 1) and not window.accept(2000)


def test_the_sender_that_was_silent_longest_is_forgotten() -> None:
    windows = ReplayWindows(2)
    assert windows.accept(b"a", 1) and windows.accept(b"b", 1) and windows.accept(b"a", 2)
    assert windows.accept(b"c", 1) and len(windows) == 2
    assert not windows.accept(b"a", 1)
    assert windows.accept(b"b", 1), "forgotten, so taken for new"
