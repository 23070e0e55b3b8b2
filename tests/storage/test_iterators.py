"""Merging sorted runs: the newest source wins, order is kept."""

from hypothesis import given
from hypothesis import strategies as st

from storage.iterators import merge_chunks

runs = st.lists(
    st.dictionaries(st.binary(max_size=2), st.binary(max_size=3), max_size=30), max_size=5
)


def model(sources):
    """What merging must give: later (older) sources do not replace earlier ones."""
    merged = {}
    for source in reversed(sources):
        merged.update(source)
    return sorted(merged.items())


def in_chunks(source, size):
    keys = sorted(source)
    for start in range(0, len(keys), size):
        part = keys[start : start + size]
        yield part, [source[key] for key in part]


@given(runs, st.integers(1, 7))
def test_chunks_merge_to_the_newest(sources, size):
    chunks = list(merge_chunks([in_chunks(source, size) for source in sources]))
    assert all(len(keys) == len(records) > 0 for keys, records in chunks)
    merged = [pair for keys, records in chunks for pair in zip(keys, records, strict=True)]
    assert model(sources) == merged


def test_chunks_of_a_single_source_are_not_copied():
    keys, records = [b"a", b"b"], [b"1", b"2"]
    ((got_keys, got_records),) = merge_chunks([iter([(keys, records)]), iter([])])
    assert got_keys is keys and got_records is records
