import tracemalloc

import pytest
from hypothesis import given
from hypothesis import strategies as st

from storage.entry_format import (
    FORMAT_BYTE,
    HEADER_BYTES,
    KeyCounts,
    decode_committed,
    decode_counts,
    decode_effects,
    decode_header,
    decode_payload,
    encode_committed,
    encode_effects,
    encode_empty,
    encode_payload,
)
from storage.errors import CorruptionError, FormatVersionError
from tests.harness.documents import hex_example

Effects = list[tuple[bytes, bytes]]
EFFECTS = st.lists(st.tuples(st.binary(max_size=20), st.binary(max_size=20)), max_size=5)
COUNTS = st.lists(st.builds(KeyCounts, *[st.integers(0, 1 << 31)] * 3), max_size=3)


def test_the_documented_example() -> None:
    entries = [
        encode_effects(5, 2, 7, 99, [(b"foo", b"bar")], [KeyCounts(1, 1, 0)]),
        encode_committed({5: 7, 6: 1}),
    ]
    assert encode_payload(entries) == hex_example("log-entries.md")
    assert decode_payload(hex_example("log-entries.md")) == entries


@given(st.lists(st.tuples(EFFECTS, COUNTS), max_size=4))
def test_entries_are_read_as_written(
    contents: list[tuple[list[tuple[bytes, bytes]], list[KeyCounts]]],
) -> None:
    entries = [encode_effects(3, 4, 5, 6, *content) for content in contents]
    decoded = decode_payload(encode_payload([*entries, encode_empty(1, 2, 3, 4)]))
    assert decoded[:-1] == entries
    for entry, (effects, counts) in zip(entries, contents, strict=True):
        assert decode_effects(entry) == effects
        assert decode_counts(entry) == counts
        header = decode_header(entry)
        assert (header.group, header.term, header.index, header.version) == (3, 4, 5, 6)


def test_many_effects_are_not_joined_in_one_call() -> None:
    """That call would allocate 240 bytes per effect, and delay keepalives."""
    effects = [(b"%d" % number, b"v") for number in range(120_000)]
    counts = [KeyCounts(1, 2, 3)]
    tracemalloc.start()
    try:
        entry = encode_effects(3, 4, 5, 6, effects, counts)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert peak_bytes < 240 * len(effects)
    assert decode_payload(encode_payload([entry])) == [entry]
    assert (decode_effects(entry), decode_counts(entry)) == (effects, counts)


@given(EFFECTS, COUNTS, st.data())
def test_cut_entries_are_refused(
    effects: Effects, counts: list[KeyCounts], data: st.DataObject
) -> None:
    entry = encode_effects(3, 4, 5, 6, effects, counts)
    cut = entry[: data.draw(st.integers(1, len(entry) - 1))]
    with pytest.raises(CorruptionError):
        decode_payload(FORMAT_BYTE + cut)
    with pytest.raises(CorruptionError):
        decode_effects(cut if len(cut) > HEADER_BYTES else entry[:HEADER_BYTES])
    with pytest.raises(CorruptionError):
        decode_effects(entry + b"x")


def test_other_damage_is_refused() -> None:
    with pytest.raises(FormatVersionError):
        decode_payload(b"\x01")
    with pytest.raises(FormatVersionError):
        decode_payload(b"")
    with pytest.raises(CorruptionError):
        decode_payload(FORMAT_BYTE + bytes(HEADER_BYTES))  # an entry of 0 bytes would never end
    with pytest.raises(CorruptionError):
        decode_committed(encode_committed({1: 2})[:-1])
    with pytest.raises(CorruptionError):
        decode_counts(encode_effects(1, 1, 1, 1, [], [KeyCounts(1, 2, 3)])[:40])
