"""Tests of the value of a list against a plain Python list."""

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from meridian_resp.config.settings import Settings
from meridian_resp.keyspace.keyspace import Keyspace
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.types.lists import quicklist
from meridian_resp.types.lists.value import List, Removal, Splice
from storage.errors import CorruptionError
from tests.harness.documents import hex_example
from tests.harness.memory_store import MemoryStore

ELEMENTS = (b"", b"a", b"b", b"\0\xff", b"x" * 70)


def positions_in(model: list[bytes], element: bytes) -> list[int]:
    """Where an element is."""
    return [index for index, item in enumerate(model) if item == element]


def change(made: List, model: list[bytes], rng: random.Random) -> None:
    """Make the same random change to both."""
    length = len(model)
    if rng.random() < 0.15 and model:
        element, backwards = rng.choice(model), rng.random() < 0.5
        places = positions_in(model, element)
        count = rng.randint(1, len(places))
        made.apply((Removal(element, count, backwards),))
        gone = set(places[-count:] if backwards else places[:count])
        model[:] = [item for index, item in enumerate(model) if index not in gone]
        return
    index = rng.choice([0, length, rng.randint(0, length)])
    removed = rng.choice([0, 0, 1, rng.randint(0, length)])
    removed = min(removed, length - index)
    added = rng.choices(ELEMENTS, k=rng.choice([0, 1, 1, 2, 9]))
    made.apply((Splice(index, removed, added),))
    model[index : index + removed] = added


def check(made: List, model: list[bytes], rng: random.Random) -> None:
    """Every way to read the list agrees with the model, and chunks are neither empty nor full."""
    elements = made.elements
    assert list(elements) == model
    assert len(made) == len(model)
    start, stop = (rng.randint(0, len(model) + 2) for _ in range(2))
    assert elements.part(start, stop) == model[start:stop]
    for index in range(len(model)):
        assert elements[index] == model[index]
    element, length = rng.choice(ELEMENTS), rng.randint(0, len(model))
    assert list(elements.positions(element, length)) == positions_in(model[:length], element)
    backwards = list(elements.positions(element, length, backwards=True))
    assert backwards == positions_in(model[::-1][:length], element)
    sizes = [len(chunk) for chunk in elements._chunks]
    assert max(sizes) <= quicklist.CHUNK_MAX
    assert min(sizes) > 0 or sizes == [0]
    fresh = List()
    fresh.apply((Splice(0, 0, model),))
    assert made.memory_bytes() == fresh.memory_bytes()


@pytest.mark.parametrize("chunk_max", [2, 4, 7, 1024])
def test_a_list_is_a_list(chunk_max: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(quicklist, "CHUNK_MAX", chunk_max)

    @settings(max_examples=60)
    @given(st.integers(0, 2**32))
    def play(seed: int) -> None:
        rng = random.Random(seed)
        made, model = List(), list[bytes]()
        for _ in range(25):
            change(made, model, rng)
            check(made, model, rng)
            if rng.random() < 0.2:
                digest = made.digest(bytes(20))
                made = rng.choice([made.copy(), List.unpack(made.pack())])
                assert made.digest(bytes(20)) == digest

    play()


def test_chunks_stay_few() -> None:
    """Removing most elements, one by one or all equal ones, leaves no chain of tiny chunks."""
    rng = random.Random(1)
    for removes_equal in (False, True):
        made = List()
        made.apply((Splice(0, 0, [b"ab"[n % 50 == 0 :][:1] for n in range(100_000)]),))
        if removes_equal:
            made.apply((Removal(b"a", 98_000, False),))
        else:
            while len(made) > 2000:
                made.apply((Splice(rng.randrange(len(made)), 1),))
        assert len(made.elements._chunks) <= 12


def test_the_documented_record() -> None:
    store = MemoryStore()
    keyspace = Keyspace(store, {Kind.LIST: List}, databases=1, cache_bytes_max=1 << 20)
    keyspace.open(1_700_000_000_000)
    database = keyspace.databases[0]
    keyspace.effects.change(database, b"k", Kind.LIST, (Splice(0, 0, [b"a", b"b"]),))
    keyspace.apply()
    keyspace.commit()
    expected = hex_example("keys-and-records.md", "packed-list")
    assert store.records[database.storage_key(b"k")] == expected


def test_a_copy_is_independent() -> None:
    made = List()
    made.apply((Splice(0, 0, [b"1", b"2"]),))
    copy = made.copy()
    made.apply((Splice(0, 1, [b"3"]),))
    assert list(copy.elements) == [b"1", b"2"]


@pytest.mark.parametrize("packed", [b"", b"\x90", b"\x91", b"\x91\xc0", b"\x91\x91\x01"])
def test_damaged_bytes_are_refused(packed: bytes) -> None:
    with pytest.raises(CorruptionError):
        List.unpack(packed)


def test_there_is_one_encoding() -> None:
    """Redis 7.0 calls every list a quicklist."""
    assert List().encoding(Settings()) == "quicklist"
