"""Tests of walks and whole databases as commands. Expected replies come from redis-server 7.0."""

import itertools
from collections.abc import Collection
from typing import Any

import hiredis
import pytest

from meridian_resp.keyspace.numbered import FLUSH_ID_MAX
from meridian_resp.keyspace.scanning import EXAMINED_MAX
from meridian_resp.keyspace.system_records import KEYSPACES_KEY, encode_keyspaces
from meridian_resp.protocol.replies import encode
from meridian_resp.session.outcomes import Slices, run_to_end
from tests.harness.command_runner import CommandRunner

ZERO, ONE, TWO = b":0\r\n", b":1\r\n", b":2\r\n"
OK = b"+OK\r\n"
SYNTAX = b"-ERR syntax error\r\n"
INVALID_CURSOR = b"-ERR invalid cursor\r\n"


@pytest.fixture
def runner() -> CommandRunner:
    """30 keys in database 0, one in database 1."""
    made = CommandRunner()
    for number in range(30):
        made.run(f"SET key:{number} v")
    made.run("COPY key:1 other DB 1")
    return made


def parsed(reply: bytes) -> object:
    """A reply as Python values."""
    reader = hiredis.Reader()
    reader.feed(reply)
    return reader.gets()


def walked(runner: CommandRunner, options: str = "") -> list[bytes]:
    """All keys of a whole SCAN."""
    found: list[bytes] = []
    cursor = b"0"
    for _ in range(1000):
        reply = parsed(runner.run(f"SCAN {cursor.decode()} {options}"))
        assert isinstance(reply, list)
        cursor = reply[0]
        found += reply[1]
        if cursor == b"0":
            return found
    raise AssertionError("the walk does not end")


@pytest.mark.parametrize("options", ["", "COUNT 1", "count 1000", "MATCH * COUNT 7"])
def test_scan_gives_every_key(runner: CommandRunner, options: str) -> None:
    assert sorted(walked(runner, options)) == sorted(b"key:%d" % n for n in range(30))


def test_scan_filters(runner: CommandRunner) -> None:
    """By pattern, and by type in any case; unknown types have no keys."""
    assert sorted(walked(runner, "MATCH key:?")) == sorted(b"key:%d" % n for n in range(10))
    assert walked(runner, "MATCH none*") == []
    assert len(walked(runner, "TYPE String")) == 30
    assert walked(runner, "TYPE zset") == walked(runner, "TYPE foo") == []
    assert walked(runner, "MATCH *9 TYPE string MATCH key:29") == [b"key:29"]


@pytest.mark.parametrize(
    "cursor", [b"x", b"1x", b" 1", b"18446744073709551616", b"9" * 6000, b"--1"]
)
def test_invalid_cursors_are_refused(runner: CommandRunner, cursor: bytes) -> None:
    assert runner.run(b"SCAN", cursor) == INVALID_CURSOR


@pytest.mark.parametrize("cursor", [b"", b"+0", b"-0", b"0" * 6000])
def test_cursors_as_strtoul_reads_them(runner: CommandRunner, cursor: bytes) -> None:
    first = parsed(runner.run("SCAN 0"))
    assert parsed(runner.run(b"SCAN", cursor)) == first


def test_the_end_of_all_cursors(runner: CommandRunner) -> None:
    for cursor in ("18446744073709551615", "-1"):
        assert runner.run(f"SCAN {cursor}") == b"*2\r\n$1\r\n0\r\n*0\r\n"


@pytest.mark.parametrize("options", ["COUNT", "COUNT 0", "COUNT -1", "MATCH", "FOO 1", "TYPE"])
def test_scan_options_that_are_wrong(runner: CommandRunner, options: str) -> None:
    assert runner.run(f"SCAN 0 {options}") == SYNTAX
    not_integer = b"-ERR value is not an integer or out of range\r\n"
    assert runner.run("SCAN 0 COUNT x") == not_integer


def test_keys(runner: CommandRunner) -> None:
    """All keys of the database, or those that fit a pattern."""
    everything = parsed(runner.run("KEYS *"))
    assert isinstance(everything, list)
    assert sorted(everything) == sorted(b"key:%d" % n for n in range(30))
    assert parsed(runner.run("KEYS key:2")) == [b"key:2"]
    some = parsed(runner.run("KEYS *[12]5"))
    assert isinstance(some, list)
    assert sorted(some) == [b"key:15", b"key:25"]
    assert runner.run("KEYS none*") == b"*0\r\n"


def test_a_long_reply_of_keys_is_whole(runner: CommandRunner) -> None:
    names = [b"%05d" % number + b"k" * 95 for number in range(4500)]
    for name in names:
        runner.run(f"SET {name.decode()} v")
    everything = parsed(runner.run("KEYS *kkk"))
    assert isinstance(everything, list)
    assert sorted(everything) == names


def test_keys_is_long_work(runner: CommandRunner) -> None:
    """KEYS is answered in slices, so that others are served meanwhile."""
    outcome = runner.commands.by_name["keys"].handler(runner, [b"keys", b"*"])
    assert isinstance(outcome, Slices)


def after_deletions() -> CommandRunner:
    """One slot with many tombstones, which precede its only key."""
    made = CommandRunner()
    names = [b"{tag}%d" % number for number in range(EXAMINED_MAX + 500)]
    made.run("MSET", *[word for name in [*names, b"{tag}last"] for word in (name, b"v")])
    made.run("DEL", *names)
    return made


def begun(runner: CommandRunner, command: bytes) -> Slices:
    words = command.split()
    outcome = runner.commands.by_name[words[0].decode()].handler(runner, words)
    assert isinstance(outcome, Slices)
    return outcome


@pytest.mark.parametrize(
    ("command", "expected"), [(b"scan 0", [b"0", [b"{tag}last"]]), (b"randomkey", b"{tag}last")]
)
def test_many_tombstones_in_a_slot_are_passed_in_slices(command: bytes, expected: object) -> None:
    runner = CommandRunner(after_deletions().store)
    assert sum(1 for _ in begun(runner, command).steps) > 5
    assert parsed(runner.run(*command.split())) == expected


def test_randomkey_passes_deleted_keys_of_the_cache_in_slices() -> None:
    runner = after_deletions()
    runner.database.forget(b"{tag}last")
    assert sum(1 for _ in begun(runner, b"randomkey").steps) > 15


def test_randomkey_finds_a_key_that_was_renamed_between_slices() -> None:
    runner = CommandRunner(after_deletions().store)
    work = begun(runner, b"randomkey")
    runner.run("RENAME {tag}last {tag}")
    assert run_to_end(work) == b"$5\r\n{tag}\r\n"


@pytest.mark.parametrize(
    ("command", "expected"), [(b"scan 0", [b"0", [b"{tag}"]]), (b"randomkey", b"{tag}")]
)
def test_a_key_of_both_databases_is_found_despite_swapdb(command: bytes, expected: object) -> None:
    """After the swap, the record of the key precedes the place where the search has paused."""
    before = after_deletions()
    for line in ("RENAME {tag}last {tag}", "SELECT 1", "SET {tag} v", "SWAPDB 0 1"):
        before.run(line)
    runner = CommandRunner(before.store)
    work = begun(runner, command)
    runner.run("SWAPDB 0 1")
    assert parsed(encode(run_to_end(work), 2)) == expected


def test_randomkey_finds_a_key_that_is_renamed_after_each_slice() -> None:
    """The key moves backwards in storage, and to another shard of the cache."""
    runner, name = after_deletions(), b"{tag}last"
    for attempt in range(8):
        runner.run("RENAME", name, name := b"{tag}last")
        runner.database.forget(name)
        steps, reply = begun(runner, b"randomkey").steps, None
        try:
            for number in itertools.count():
                next(steps)
                if number >= 12:  # the first search of the cache has ended
                    runner.run("RENAME", name, name := b"{tag}-%d-%d" % (attempt, number))
        except StopIteration as stop:
            reply = stop.value
        assert reply is not None


@pytest.mark.parametrize("command", ["SCAN 0", "RANDOMKEY"])
def test_a_search_in_a_transaction_does_not_start_a_scan_per_slice(
    command: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Each scan of storage seeks in all tables."""
    runner = CommandRunner(after_deletions().store)
    starts, scan_keys = itertools.count(), runner.store.scan_keys

    def counting(*arguments: Any) -> Any:
        next(starts)
        return scan_keys(*arguments)

    monkeypatch.setattr(runner.store, "scan_keys", counting)
    runner.recorder.is_in_transaction = True
    assert b"{tag}last" in runner.run(command)
    assert next(starts) <= 5


def test_a_scan_of_a_full_slot_returns_each_key_once() -> None:
    runner, names = CommandRunner(), [b"{tag}%d" % number for number in range(2500)]
    runner.run("MSET", *[word for name in names for word in (name, b"v")])
    assert sorted(walked(runner, "COUNT 700")) == sorted(names)


def test_randomkey(runner: CommandRunner) -> None:
    """Some key of the database; null when it is empty."""
    seen = {parsed(runner.run("RANDOMKEY")) for _ in range(300)}
    assert seen <= {b"key:%d" % n for n in range(30)}
    assert len(seen) > 10
    runner.run("FLUSHDB")
    assert runner.run("RANDOMKEY") == b"$-1\r\n"


@pytest.mark.parametrize("mode", ["", "ASYNC", "sync"])
def test_flushdb_empties_only_the_selected_database(runner: CommandRunner, mode: str) -> None:
    assert runner.run(f"FLUSHDB {mode}") == OK
    assert runner.run("DBSIZE") == ZERO
    assert runner.keyspace.databases[1].count == 1
    assert CommandRunner(runner.store).run("KEYS *") == b"*0\r\n"


@pytest.mark.parametrize("mode", ["", "ASYNC", "sync"])
def test_flushall_empties_every_database(runner: CommandRunner, mode: str) -> None:
    assert runner.run(f"FLUSHALL {mode}") == OK
    assert [database.count for database in runner.keyspace.databases] == [0] * 16


def test_a_flush_is_refused_before_the_keyspace_ids_overflow() -> None:
    store = CommandRunner().store
    store.records[KEYSPACES_KEY] = encode_keyspaces(1, range(16), FLUSH_ID_MAX)
    runner = CommandRunner(store)
    assert [runner.run(call) for call in ("SET k old", "FLUSHDB", "SET k new")] == [OK] * 3
    for call in "FLUSHDB", "FLUSHALL":
        assert runner.run(call).startswith(b"-ERR This data directory cannot be flushed again")
    assert CommandRunner(store).run("GET k") == b"$3\r\nnew\r\n"


def test_flushing_again_writes_nothing() -> None:
    runner = CommandRunner()
    assert [runner.run(call) for call in ("FLUSHALL", "FLUSHALL", "FLUSHDB")] == [OK] * 3
    assert len(runner.store.batches) == 1


@pytest.mark.parametrize("between", ["", "restart", "SWAPDB 0 1"])
def test_a_flush_gives_up_the_draft_of_an_interrupted_restore(between: str) -> None:
    """The database has no key, but the draft may fill the disk."""
    runner = CommandRunner()
    runner.run("FLUSHALL")
    if between.startswith("SWAPDB"):
        runner.run(between)
    draft = parsed(runner.run("MERIDIAN RESTORE-ELEMENTS k 0 \x01field value"))
    assert isinstance(draft, int)
    keyspace_id = runner.database.keyspace_id
    if between == "restart":
        runner = CommandRunner(runner.store)
    elif between:
        assert runner.run(between) == OK
    assert runner.run("FLUSHALL") == OK
    assert keyspace_id not in runner.keyspace.numbered.live_keyspace_ids


def test_flushall_writes_no_more_records_than_flushdb(runner: CommandRunner) -> None:
    """One record has the ids of all databases, so one per database would cost O(N²)."""
    counts = []
    for name in "flushdb", "flushall":
        runner.run("SET k v")
        runner.commands.by_name[name].handler(runner, [name.encode()])
        counts.append(len(runner.keyspace.numbered.batch.entries))
        runner.keyspace.commit()
    assert counts == [1, 1]
    assert not any(database.count for database in CommandRunner(runner.store).keyspace.databases)


@pytest.mark.parametrize("call", ["FLUSHDB x", "FLUSHALL x", "FLUSHALL ASYNC SYNC"])
def test_invalid_flush_modes_are_refused(runner: CommandRunner, call: str) -> None:
    assert runner.run(call) == SYNTAX
    assert runner.run("DBSIZE") == b":30\r\n"


def test_swapdb(runner: CommandRunner) -> None:
    """Clients see the other database's keys at once, also after a restart."""
    assert runner.run("SWAPDB 0 1") == OK
    assert parsed(runner.run("KEYS *")) == [b"other"]
    assert CommandRunner(runner.store).run("DBSIZE") == ONE
    assert runner.run("SWAPDB 1 1") == OK


@pytest.mark.parametrize("tag", ["{tag}", ""])
@pytest.mark.parametrize("swaps_after", [[1], [3], [2, 4], range(1000)], ids=str)
def test_keys_returns_each_key_once_although_the_databases_are_swapped(
    tag: str, swaps_after: Collection[int]
) -> None:
    runner, names = CommandRunner(), [f"{tag}k{number}" for number in range(2000)]
    for _ in range(2):
        runner.run(f"MSET {' 1 '.join(names)} 1")
        runner.run("SWAPDB 0 1")
    outcome = runner.commands.by_name["keys"].handler(runner, [b"KEYS", b"*"])
    assert isinstance(outcome, Slices)
    with pytest.raises(StopIteration) as stop:
        for count in range(1, 1000):
            next(outcome.steps)
            if count in swaps_after:
                runner.run("SWAPDB 0 1")
    assert sorted(parsed(encode(stop.value.value, 2))) == sorted(map(str.encode, names))
    assert count > max(swaps_after) + 1 or len(swaps_after) > 2, "two restarts run in slices"


@pytest.mark.parametrize(
    ("call", "refusal"),
    [
        ("SWAPDB x 1", b"-ERR invalid first DB index\r\n"),
        ("SWAPDB 1 x", b"-ERR invalid second DB index\r\n"),
        ("SWAPDB 99999999999 1", b"-ERR invalid first DB index\r\n"),
        ("SWAPDB 0 16", b"-ERR DB index is out of range\r\n"),
        ("SWAPDB -1 0", b"-ERR DB index is out of range\r\n"),
    ],
)
def test_swapdb_refusals(runner: CommandRunner, call: str, refusal: bytes) -> None:
    """Each wrong number is named as Redis names it."""
    assert runner.run(call) == refusal
