"""The records of streams. compat_tests and the crash model check what commands do to them."""

import msgspec
import pytest

from meridian_resp.keyspace.value_records import live_of
from meridian_resp.keyspace.values import Entry
from meridian_resp.types import collection_classes
from meridian_resp.types.streams.value import (
    ConsumerGroup,
    Edit,
    Stream,
    counters_record,
    entry_record,
    tag_of,
)
from storage.errors import CorruptionError
from tests.harness.documents import hex_example

ID = 5 << 64 | 1
GROUP = ConsumerGroup(b"g", tag_of(b"g"))
RECORDS = [
    entry_record(ID, [b"f", b"v"]),
    counters_record(ID, 0, 1),
    GROUP.record(ID, 1),
    GROUP.consumer_record(b"c", 1_700_000_000_000),
    GROUP.delivery_record(ID, tag_of(b"c"), 1_700_000_000_000, 1),
]


def test_the_example_of_the_document() -> None:
    record = hex_example("keys-and-records.md", "packed-stream")
    live = live_of(record, collection_classes())
    assert isinstance(live, Entry) and isinstance(live.value, Stream)
    assert list(live.value.records()) == RECORDS
    made = Stream()
    made.apply(Edit("", RECORDS))
    assert record[10:] == made.pack()


@pytest.mark.parametrize("index", range(len(RECORDS)))
def test_a_malformed_record_is_refused(index: int) -> None:
    key, payload = RECORDS[index]
    for record in (
        (key, payload[:-1]), (key, payload + b"\0"), (key[:-1], payload), (key + b"\0", payload),
        (b"\2" + key[1:], payload),
    ):  # fmt: skip
        with pytest.raises(CorruptionError):
            Stream.unpack(
                msgspec.msgpack.encode([[*RECORDS[:index], record, *RECORDS[index + 1 :]]])
            )


@pytest.mark.parametrize("indexes", [[], [0], [0, 0, 1], [1, 3], [1, 2, 4]])
def test_missing_and_repeated_records_are_refused(indexes: list[int]) -> None:
    with pytest.raises(CorruptionError):
        Stream.unpack(msgspec.msgpack.encode([[RECORDS[index] for index in indexes]]))


@pytest.mark.parametrize("has_pending", [False, True])
def test_consumers_are_freed_in_full_slices(has_pending: bool) -> None:
    stream = Stream()
    stream.load(RECORDS[:3])
    for number in range(1, 1001):
        name = b"%d" % number
        stream.load([GROUP.consumer_record(name, 0)])
        if has_pending:
            stream.load([GROUP.delivery_record(number, tag_of(name), 0, 1)])
    slices = 0
    while stream.free(100):
        slices += 1
    assert 10 <= slices <= 50
    assert not stream.groups
