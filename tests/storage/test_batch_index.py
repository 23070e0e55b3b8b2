"""Reads of a write batch that is still growing."""

from collections.abc import Iterator
from random import Random

import pytest

from storage.read_view import Entry, ReadView
from storage.records import WriteBatch


@pytest.mark.parametrize("seed", range(10))
def test_reads_see_exactly_the_earlier_changes(seed: int) -> None:
    rng, batch, view = Random(seed), WriteBatch(), ReadView([])
    keys = [b"%d" % number + b"\0" * (number % 2) for number in range(rng.choice([5, 300]))]
    scans: list[tuple[Iterator[Entry], list[Entry]]] = []
    for _ in range(600):
        for _ in range(rng.choice([0, 1, 1, 2, 30])):
            batch.put(rng.choice(keys), rng.randbytes(4))
        match rng.randrange(150):
            case 0:
                batch.clear()
            case 1:
                batch.coalesce()
            case 2 if batch:
                batch.replace(rng.randrange(len(batch)), b"replaced")
        model, (start, end) = dict(batch.entries), sorted(rng.choices(keys, k=2))
        assert batch.get(start) == model.get(start)
        expected = sorted([entry for entry in model.items() if start <= entry[0] < end])
        scans.append((view.scan(start, end, batch), expected))
    for scan, expected in scans:
        assert list(scan) == expected


def test_alternating_writes_and_scans_do_not_take_quadratic_time() -> None:
    """Filtering the batch for each scan would take 2000 comparisons per key."""
    comparisons = 0

    class Key(bytes):
        def __lt__(self, other: bytes) -> bool:
            nonlocal comparisons
            comparisons += 1
            return super().__lt__(other)

    batch, view = WriteBatch(), ReadView([])
    for number in range(4000, 0, -1):
        batch.put(key := Key(number.to_bytes(2)), b"record")
        assert next(view.scan(b"", b"\xff", batch)) == (key, b"record")
    assert 0 < comparisons < 200 * len(batch)
