"""SCAN of many keys with one hash tag: its cost, and its guarantees while the keys change."""

import zlib
from collections.abc import Iterator
from random import Random
from typing import Any

import pytest

from compat_tests.raw_client import parse
from meridian_resp.keyspace import scanning, slot_listings
from meridian_resp.keyspace.jobs import Steps, finish
from storage.errors import DiskFullError
from storage.keys import SLOT_COUNT, slot_of
from tests.harness.command_runner import CommandRunner
from tests.harness.simulated_server import SimulatedServer


def names_of(count: int, tag: bytes = b"tag") -> list[bytes]:
    return [b"{%b}%d" % (tag, number) for number in range(count)]


def with_keys(names: list[bytes]) -> CommandRunner:
    runner = CommandRunner()
    runner.run("MSET", *[word for name in names for word in (name, b"v")])
    return runner


class Scan:
    """A whole iteration that advances by one slice at a time."""

    def __init__(self, runner: CommandRunner, count: int = 10) -> None:
        self.found: list[bytes] = []
        self.is_done = False
        self.steps = self._run(runner, count)

    def _run(self, runner: CommandRunner, count: int) -> Steps[list[bytes]]:
        cursor = 0
        while not self.is_done:
            cursor, some = yield from scanning.scan(runner.database, cursor, count)
            runner.keyspace.apply()
            self.found += [key for key, _ in some]
            self.is_done = not cursor
            yield
        return sorted(self.found)


def begun(runner: CommandRunner) -> Scan:
    scan = Scan(runner)
    while not scan.found:
        next(scan.steps)
    return scan


def count_reads(runner: CommandRunner, monkeypatch: pytest.MonkeyPatch) -> list[object]:
    reads, scan_keys = list[object](), runner.store.scan_keys

    def counting(*arguments: Any) -> Iterator[object]:
        return (reads.append(entry) or entry for entry in scan_keys(*arguments))

    monkeypatch.setattr(runner.store, "scan_keys", counting)
    return reads


@pytest.mark.parametrize("clients", [1, 3])
def test_a_scan_does_not_read_the_slot_in_each_call(
    clients: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    runner = with_keys(names := names_of(3500))
    reads, scans = count_reads(runner, monkeypatch), list[Scan]()
    while not (scans and all(scan.is_done for scan in scans)):
        scans += [Scan(runner)] * (len(scans) < clients)
        for scan in scans:
            next(scan.steps, None)
    assert all(sorted(scan.found) == sorted(names) for scan in scans)
    assert len(reads) < 5 * clients * len(names)


def test_a_cancelled_call_does_not_slow_down_other_scans(monkeypatch: pytest.MonkeyPatch) -> None:
    runner = with_keys(names := names_of(2500))
    scan, cancelled, reads = begun(runner), Scan(runner), count_reads(runner, monkeypatch)
    next(cancelled.steps)
    cancelled.steps.close()
    assert finish(scan.steps) == sorted(names)
    assert len(reads) < 2 * len(names)


@pytest.mark.parametrize("seed", range(12))
def test_overlapping_scans_return_each_lasting_key_once(
    seed: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    rng = Random(seed)
    monkeypatch.setattr(scanning, "_UNLISTED_KEYS_MAX", 5)
    monkeypatch.setattr(scanning, "_SEARCHED_MAX", rng.choice([7, 1000]))
    monkeypatch.setattr(scanning, "SLICE_RECORDS", 3)
    monkeypatch.setattr(scanning, "_REREADS_MAX", 4)
    monkeypatch.setattr(scanning, "_MISSES_MAX", rng.choice([0, 1000]))
    monkeypatch.setattr(slot_listings, "LISTING_BYTES_MAX", rng.choice([200, 10_000]))
    names = names_of(80) + names_of(30, b"\0") + [b"a", b"b", b"c"]
    runner, present = with_keys(names[::2]), set(names[::2])
    #: The keys that have existed during the whole scan, and at some time of it.
    scans: dict[Scan, tuple[set[bytes], set[bytes]]] = {}
    for _ in range(1500):
        if not scans or (len(scans) < 4 and rng.random() < 0.1):
            scans[Scan(runner, rng.choice([1, 2, 5, 20]))] = set(present), set(present)
        if rng.random() < 0.3:
            name = rng.choice(names)
            runner.run(*(("DEL", name) if name in present else ("SET", name, "v")))
            present ^= {name}
            for always, ever in scans.values():
                always.discard(name)
                ever.add(name)
        scan = rng.choice(list(scans))
        next(scan.steps)
        if scan.is_done:
            always, ever = scans.pop(scan)
            assert always <= set(scan.found) <= ever
            assert len(scan.found) == len(set(scan.found))


@pytest.mark.parametrize("change", ["DEL", "PEXPIRE", "FLUSHDB", "SWAPDB 0 1"])
def test_a_listed_key_is_not_returned_after_it_is_gone(change: str) -> None:
    runner = with_keys(names := names_of(200))
    scan = begun(runner)
    for name in names if change in ("DEL", "PEXPIRE") else ():
        runner.run(change, name, "1")
    if change not in ("DEL", "PEXPIRE"):
        runner.run(change)
    runner.keyspace.set_time(runner.keyspace.state.now_ms + 2)
    assert len(finish(scan.steps)) == 10


def test_a_scan_returns_keys_whose_deletion_was_undone() -> None:
    runner = with_keys(names := names_of(300))
    scan, keyspace = begun(runner), runner.keyspace
    for name in names[:100]:
        keyspace.effects.delete(runner.database, name)
    keyspace.apply()
    begun(runner)
    runner.store.is_full = True
    with pytest.raises(DiskFullError):
        keyspace.commit()
    assert finish(scan.steps) == sorted(names)


@pytest.mark.parametrize("removal", ["DEL", "FLUSHDB", "FLUSHALL", "SWAPDB 0 1", "SWAPDB 1 0"])
def test_a_scan_returns_keys_that_a_transaction_removes_and_writes_again(removal: str) -> None:
    server, names = SimulatedServer().open(), [name.decode() for name in names_of(400)]
    scanner, writer = server.connect(), server.connect()
    writes = [f"SET {name} v" for name in names]
    server.ask(writer, *writes)
    cursor, first = parse(server.ask(scanner, "SCAN 0"))
    command = " ".join([removal, *names]) if removal == "DEL" else removal
    server.ask(writer, "MULTI", command, *writes[200:], "SCAN 0", *writes[:200], "EXEC")
    _, rest = parse(server.ask(scanner, f"SCAN {cursor.decode()} COUNT 1000"))
    assert sorted(first + rest) == sorted(names_of(400))


def test_transactions_after_a_flush_do_not_slow_down_a_scan(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    runner = with_keys(names := names_of(1000))
    runner.run("FLUSHDB")
    runner.run("MSET", *[word for name in names for word in (name, b"v")])
    reads, scan = count_reads(runner, monkeypatch), Scan(runner)
    for _ in scan.steps:
        runner.keyspace.begin_transaction()
        runner.keyspace.end_transaction()
    assert sorted(scan.found) == sorted(names)
    assert len(reads) < 10 * len(names)


def test_a_transaction_does_not_read_the_slot_again_for_its_own_deletions(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(scanning, "_MISSES_MAX", 10)
    runner = with_keys(names := sorted(names_of(1000), key=zlib.crc32))
    for name in names[:500]:
        runner.keyspace.effects.delete(runner.database, name)
    runner.keyspace.apply()
    reads, found = count_reads(runner, monkeypatch), list[bytes]()
    cursor = -1
    while cursor:
        cursor, some = finish(scanning.scan(runner.database, max(cursor, 0), 10, may_pause=False))
        found += [key for key, _ in some]
    assert found == names[500:]
    assert len(reads) < 3 * len(names)


def test_a_scan_does_not_read_the_slot_again_for_expired_keys(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(scanning, "_MISSES_MAX", 10)
    monkeypatch.setattr(scanning, "_UNLISTED_KEYS_MAX", 5)
    monkeypatch.setattr(scanning, "_REREADS_MAX", 1)
    runner = with_keys(names := names_of(1000))
    for name in set(names) - set(names[::20]):
        runner.run("PEXPIRE", name, "1")
    runner.keyspace.set_time(runner.keyspace.state.now_ms + 2)
    reads = count_reads(runner, monkeypatch)
    assert finish(Scan(runner).steps) == sorted(names[::20])
    assert len(reads) < 3 * len(names)


@pytest.mark.parametrize("change", ["DEL", "PEXPIRE"])
def test_a_scan_does_not_read_the_slot_again_for_each_deletion_ahead_of_it(
    change: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(scanning, "_MISSES_MAX", 10)
    monkeypatch.setattr(scanning, "_UNLISTED_KEYS_MAX", 5)
    monkeypatch.setattr(scanning, "_REREADS_MAX", 1)
    runner = with_keys(names := names_of(4000))
    scans = [begun(runner), begun(runner)]
    for name in set(names) - set(names[::20]) if change == "PEXPIRE" else ():
        runner.run("PEXPIRE", name, "1")
    runner.pass_ms(2)
    reads, ahead = count_reads(runner, monkeypatch), sorted(names, key=zlib.crc32)
    while not all(scan.is_done for scan in scans):
        if change == "DEL":
            runner.run("DEL", *ahead[:30], "other")
            del ahead[:30]
        for scan in scans:
            next(scan.steps, None)
            runner.keyspace.commit()
    assert len(reads) < 10 * len(names)


def test_expired_keys_are_counted_once() -> None:
    runner = with_keys(names := names_of(400))
    for name in names[::2]:
        runner.run("PEXPIRE", name, "1")
    runner.keyspace.set_time(runner.keyspace.state.now_ms + 2)
    assert finish(Scan(runner).steps) == sorted(names[1::2])
    assert runner.keyspace.counters.expired_keys == runner.database.count == 200


@pytest.mark.parametrize(("tag", "slot"), [(b"3560", 0), (b"39296", SLOT_COUNT - 1)])
def test_equal_hashes_in_the_first_and_last_slot(tag: bytes, slot: int) -> None:
    twins = [b"{%b}%b" % (tag, word) for word in (b"plumless", b"buckeroo")]
    assert slot_of(tag) == slot and zlib.crc32(twins[0]) == zlib.crc32(twins[1])
    names = names_of(150, tag) + twins
    assert finish(Scan(with_keys(names), 1).steps) == sorted(names)


def test_listings_are_limited_and_dropped_when_unused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(slot_listings, "LISTING_BYTES_MAX", 1000)
    runner = with_keys(names := names_of(500))
    scan, state = begun(runner), runner.keyspace.state
    (listing,) = state.listings.kept
    assert 0 < sum(len(name) for _, name in listing.names(0)) < 1000
    state.listings.trim(state.now_ms + slot_listings.IDLE_MS_MAX + 1)
    assert not state.listings.kept
    assert finish(scan.steps) == sorted(names)
    assert not state.listings.kept


def test_a_scan_continues_with_the_keys_of_a_swapped_database() -> None:
    names = sorted(names_of(400), key=zlib.crc32)
    runner = with_keys(names)
    for name in names[200:]:
        runner.run("MOVE", name, "1")
    scan = begun(runner)
    runner.run("SWAPDB 0 1")
    assert finish(scan.steps) == sorted(names[:10] + names[200:])


def test_a_scan_ends_soon_after_its_keys_were_deleted() -> None:
    runner = with_keys(names := names_of(5000))
    scan = begun(runner)
    runner.run("DEL", *names)
    assert sum(1 for _ in scan.steps) < 15


def test_distant_scans_keep_their_own_listings(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(slot_listings, "LISTING_BYTES_MAX", 4000)
    runner = with_keys(names := names_of(900))
    first = begun(runner)
    while len(first.found) < 500:
        next(first.steps)
    second, reads = begun(runner), count_reads(runner, monkeypatch)
    for _ in range(20):
        next(first.steps)
        next(second.steps)
        runner.keyspace.flush(runner.keyspace.databases[1])
    assert len(reads) < 3 * len(names)
