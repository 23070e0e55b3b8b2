"""Random elements and scans of every type that keeps its elements in a dictionary."""

import random
import sys
from collections import Counter
from collections.abc import Iterable

import pytest

from meridian_resp.keyspace.element_access import WALK_MAX
from meridian_resp.keyspace.jobs import NotInMemory
from meridian_resp.types.hashes.value import Hash
from meridian_resp.types.sets.value import Set

Value = Hash | Set

each_type = pytest.mark.parametrize("collection", [Hash, Set])


def add(value: Value, elements: Iterable[bytes]) -> None:
    """HSET or SADD."""
    value.apply(dict.fromkeys(elements, b"" if isinstance(value, Hash) else True))


def remove(value: Value, elements: Iterable[bytes]) -> None:
    """HDEL or SREM."""
    value.apply(dict.fromkeys(elements, None if isinstance(value, Hash) else False))


@each_type
@pytest.mark.parametrize("count", [5, WALK_MAX + 200])
def test_draws_are_uniform(collection: type[Value], count: int) -> None:
    """Each element is drawn equally often, also after elements came and went."""
    value, rng = collection(), random.Random(1)
    add(value, [b"%d" % number for number in range(count)])
    value.access.draw(rng)
    gone = [b"%d" % number for number in range(0, count, 3)]
    remove(value, gone)
    add(value, gone[::2])
    add(value, [b"new%d" % number for number in range(count)])
    drawn = Counter(value.access.draw(rng) for _ in range(50 * len(value)))
    assert set(drawn) == set(value.access.keys)
    assert max(drawn.values()) < 100


@each_type
@pytest.mark.parametrize("count", [0, 1, 10, 39, 40, 100])
def test_a_sample_has_no_repetitions(collection: type[Value], count: int) -> None:
    value = collection()
    add(value, [b"%d" % number for number in range(40)])
    chosen = value.access.sample(random.Random(3), count)
    assert len(set(chosen)) == len(chosen) == min(count, 40)
    assert set(chosen) <= set(value.access.keys)


def scan(value: Value, cursor: int, count: int) -> tuple[int, list[bytes]]:
    """HSCAN or SSCAN, which runs again after it was given up."""
    while True:
        try:
            return value.access.scan(cursor, count)
        except NotInMemory as missing:
            for number, _ in enumerate(missing.load):
                add(value, [b"meanwhile%d" % number])
                remove(value, [b"meanwhile%d" % (number - 1)])


@each_type
@pytest.mark.parametrize(("size", "count"), [(500, 1), (500, 10), (5000, 100), (5000, 3000)])
def test_a_scan_returns_what_exists_throughout(
    collection: type[Value], size: int, count: int
) -> None:
    rng = random.Random(2)
    value = collection()
    lasting = {b"%d" % number for number in range(size)}
    add(value, lasting)
    for _ in range(10):
        found, cursor = Counter[bytes](), 0
        while True:
            cursor, some = scan(value, cursor, count)
            assert len(some) <= count + 1
            found.update(some)
            if not cursor:
                break
            rng.choice([add, remove])(value, [b"other%d" % rng.randrange(100)])
            if rng.random() < 0.1:
                value = collection.unpack(value.pack())
        assert lasting <= set(found)
        assert max(found.values()) == 1


@each_type
def test_a_scan_of_a_collection_that_grows(collection: type[Value]) -> None:
    value = collection()
    names = [b"%d" % number for number in range(20_000)]
    for size in (1, 100, 1000, 1001, 20_000):
        add(value, names[:size])
        found, cursor = [], 0
        while True:
            cursor, some = scan(value, cursor, 500)
            found += some
            if not cursor:
                break
        assert sorted(name for name in found if name.isdigit()) == sorted(names[:size])


@each_type
def test_removed_elements_leave_no_holes(collection: type[Value]) -> None:
    value, rng = collection(), random.Random(4)
    names = [b"%d" % number for number in range(20_000)]
    add(value, names)
    value.access.draw(rng)
    for start in range(10, len(names), 1000):
        remove(value, names[start : start + 1000])
    assert sys.getsizeof(value.access.keys) < 100_000 < sys.getsizeof(dict.fromkeys(names))
    assert set(value.access.keys) == set(names[:10])
    assert value.access.draw(rng) in names[:10]


@each_type
def test_one_draw_does_not_keep_removed_elements_forever(collection: type[Value]) -> None:
    value, element = collection(), b"removed"
    references = sys.getrefcount(element)
    add(value, [element, *(b"%d" % number for number in range(WALK_MAX))])
    value.access.draw(random.Random(1))
    remove(value, [element])
    for number in range(2 * WALK_MAX):
        add(value, [b"new%d" % number])
        remove(value, [b"new%d" % number])
    kept = sys.getrefcount(element) - references
    assert not kept
