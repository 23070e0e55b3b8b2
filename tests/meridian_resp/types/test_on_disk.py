"""Collections that stay on disk: their replies, their memory, and when they are loaded."""

import errno
import tracemalloc
from collections.abc import Callable, Iterable
from random import Random
from typing import Any

import pytest
import trio
from sortedcontainers import SortedList

from meridian_resp.config.choices import Permission
from meridian_resp.keyspace import slices, stored_dict, stored_elements, value_records
from meridian_resp.keyspace.collection import Collection, Unloaded
from meridian_resp.keyspace.stored_elements import StoredElements
from meridian_resp.keyspace.values import Entry, live_bytes
from meridian_resp.server.value_loading import ValueLoading
from meridian_resp.types.streams.stored_entries import StoredEntries
from storage import key_order
from storage.errors import CorruptionError
from tests.harness.collection_model import parsed, use_small_limits
from tests.harness.effort import effort
from tests.harness.failing_files import fail_at
from tests.harness.on_disk import keep_on_disk
from tests.harness.point_commands import (
    COMMANDS,
    READING,
    Reference,
    filling,
    random_commands,
    spelled,
)
from tests.harness.simulated_server import line, request
from tests.meridian_resp.types.test_large_collections import Server, remove_groups_at_once

#: No collection of `filling` fits into a quarter of it, but all their parts fit into it.
CACHE_BYTES = 14_000
NAMES = [f"n{number}" for number in range(400)]


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Server:
    use_small_limits(monkeypatch)
    made = Server()
    made.reply(*filling())
    return cold(made)


@pytest.fixture
def loads(monkeypatch: pytest.MonkeyPatch) -> list[type[Collection]]:
    """The types of the collections that have been loaded."""
    found: list[type[Collection]] = []
    read = slices.read_elements

    def note(*arguments: Any) -> Any:
        found.append(arguments[-1].collection)
        return read(*arguments)

    monkeypatch.setattr(slices, "read_elements", note)
    return found


def cold(server: Server, cache_bytes: int = CACHE_BYTES) -> Server:
    made = server.restarted()
    made.keyspace.cache_bytes_max = cache_bytes
    return made


def is_whole(server: Server, key: str) -> bool:
    live = server.keyspace.databases[0].find_cached(key.encode())
    return isinstance(live, Entry) and not isinstance(live.value, Unloaded)


def replies(server: Server, *commands: str) -> str:
    return repr(parsed(server.ask(server.client, *commands)))


def reference() -> Reference:
    made = Reference(enable_debug_command=Permission.YES)
    made.replies(*filling())
    return made


@pytest.mark.parametrize("form", ["alone", "transaction", "script"])
def test_no_command_of_the_list_loads_its_collection(
    server: Server, loads: list[type[Collection]], form: str
) -> None:
    expected, rng = reference(), Random(form)
    for template in COMMANDS:
        command = spelled(rng, template)
        if form == "script" and command.startswith(("B", "Z", "OBJECT")):
            continue
        keys = [word[1:] for word in template.split() if word[0] == "@"]
        call = f"EVAL return(redis.call(unpack(ARGV))) {len(keys)} {' '.join(keys)} {command}"
        commands = {"alone": [command], "script": [call]}.get(form, ["MULTI", command, "EXEC"])
        server.keyspace.cache_bytes_max = 0 if "MEMORY" in command else 6000
        found = replies(server, *commands)
        assert found == expected.replies(*commands) and "Error" not in found, command
        assert not loads, command


def compare_random_commands(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    use_small_limits(monkeypatch)
    keep_on_disk(monkeypatch)
    rng, server, expected = Random(seed), Server(), reference()
    server.reply(*filling())
    for _ in range(400):
        commands, chance = random_commands(rng), rng.random()
        if chance < 0.03:
            commands = [spelled(rng, one) for one in READING]
        elif chance < 0.05:
            trio.run(server.compact)
        elif chance < 0.07:
            server = cold(server, rng.choice([0, 1 << 30]))
        elif chance < 0.2:
            server.reactor.begin_tick()
            server.keyspace.large.clean_up()
            server.reactor.end_tick()
        assert replies(server, *commands) == expected.replies(*commands), commands
        cached = server.keyspace.databases[0].cached()
        assert server.keyspace.state.cache_bytes == sum([live_bytes(*one) for one in cached])
    commands = [spelled(rng, one) for one in READING]
    assert replies(server.restarted(), *commands) == expected.replies(*commands)


@pytest.mark.parametrize("seed", range(effort(1, 100)))
def test_replies_are_those_of_whole_values(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    compare_random_commands(seed, monkeypatch)


def scan_without_overlay(patch: pytest.MonkeyPatch) -> None:
    patch.setattr("meridian_resp.keyspace.stored_elements.merge_newest", lambda scans: scans[1])


def bisect_too_low(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(StoredElements, "_highest", lambda self, low, high, length: low)


def trim_without_reading(patch: pytest.MonkeyPatch) -> None:
    read_first = StoredEntries.read_first
    patch.setattr(StoredEntries, "read_first", lambda self, count: read_first(self, 1))


@pytest.mark.parametrize("plant", [scan_without_overlay, bisect_too_low, trim_without_reading])
def test_the_comparison_finds_planted_bugs(
    plant: Callable[[pytest.MonkeyPatch], None], monkeypatch: pytest.MonkeyPatch
) -> None:
    plant(monkeypatch)
    with pytest.raises((AssertionError, pytest.fail.Exception)):
        compare_random_commands(0, monkeypatch)


@pytest.mark.parametrize(
    "adding", ["HSET k {} v", "SADD k {}", "ZADD k 1 {}", "RPUSH k {}", "XADD k * f {}"]
)
def test_a_growing_collection_leaves_the_cache(
    server: Server, loads: list[type[Collection]], adding: str
) -> None:
    for name in NAMES:
        server.reply(adding.format(name))
        server.pass_s(0.1)
        assert server.keyspace.state.cache_bytes < CACHE_BYTES // 2
    assert not loads and not is_whole(server, "k")
    assert len(cold(server).elements()) >= len(server.elements()) >= 60 * 7 + len(NAMES)


def test_a_collection_that_fits_is_loaded_when_it_is_used_often(server: Server) -> None:
    server.keyspace.cache_bytes_max = 1 << 20
    for number in range(20):
        assert server.reply("HINCRBY h count 1") == number + 1
        assert is_whole(server, "h") == (number > 15)


def test_opening_a_stream_with_many_acknowledged_entries_is_no_reason_to_load_it(
    server: Server, loads: list[type[Collection]]
) -> None:
    identifiers = " ".join(map(str, range(1, 101)))
    server.reply(*[f"XADD big {number} f v" for number in identifiers.split()])
    server.reply("XGROUP CREATE big g 0", "XREADGROUP GROUP g c STREAMS big >")
    server.reply(f"XACK big g {identifiers}")
    server = cold(server, 1 << 20)
    loads.clear()
    for number in range(101, 110):
        assert server.reply(f"XADD big {number} f v") == f"{number}-0"
    assert not loads


def test_an_oversized_collection_stays_while_commands_need_it_whole(
    server: Server, loads: list[type[Collection]]
) -> None:
    for _ in range(10):
        server.reply("ZADD z 1 new", "ZRANGE z 0 0")
        server.pass_s(40)
    assert len(loads) == 1
    for _ in range(4):
        server.pass_s(40)
        assert server.reply("ZSCORE z new") == "1"
    assert len(loads) == 1 and not is_whole(server, "z")


@pytest.mark.parametrize("moving", ["RENAME s r", "MOVE s 1", "SWAPDB 0 1"])
def test_an_oversized_collection_leaves_the_cache_after_a_move(
    server: Server, moving: str
) -> None:
    server.reply("SMEMBERS s", moving)
    for _ in range(3):
        server.pass_s(61)
        server.reply("PING")
    assert server.keyspace.state.cache_bytes < CACHE_BYTES // 4


@pytest.mark.parametrize(
    ("adding", "command"),
    [
        ("RPUSH k", "LINDEX k 70"),
        ("RPUSH k", "LRANGE k -71 -70"),
        ("RPUSH k", "LTRIM k -1 -1"),
        ("RPUSH k", "LTRIM k 0 0"),
        ("XADD k * f", "XTRIM k MAXLEN 1"),
        ("XADD k * f", "XAUTOCLAIM k g other 3600000 0 COUNT 20"),
        ("XADD k * f", "XAUTOCLAIM k g other 0 0 JUSTID"),
    ],
)
def test_long_elements_that_a_command_passes_are_not_in_memory_at_once(
    monkeypatch: pytest.MonkeyPatch, adding: str, command: str
) -> None:
    monkeypatch.setattr(slices, "KEPT_BYTES_MAX", 500_000)
    server, last = Server(), "XLEN k" if adding[0] == "X" else "LRANGE k 0 0"
    add_long_elements(server, adding)
    if "CLAIM" in command:
        reading = "redis.call('XREADGROUP','GROUP','g','first','STREAMS','k','>')"
        assert server.reply("XGROUP CREATE k g 0", f"EVAL return#{reading}[1][2] 1 k") == 140
    found, peak = replies_and_peak_bytes(cold(server), command, last)
    assert found == replies(server, command, last)
    assert peak < 3 << 20


def add_long_elements(server: Server, adding: str) -> None:
    for number in range(140):
        server.ask(server.client, request(*adding.split(), f"{number:03}" * 40_000))


def replies_and_peak_bytes(server: Server, *commands: str) -> tuple[str, int]:
    tracemalloc.start()
    try:
        found = replies(server, *commands)
        while server.keyspace.large.clean_up():
            server.reactor.end_tick()
        return found, tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


def test_long_elements_among_many_short_ones_are_not_in_memory_at_once(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(slices, "KEPT_BYTES_MAX", 500_000)
    monkeypatch.setattr(slices, "SLICE_ELEMENTS", 4)
    server = Server()
    add_long_elements(server, "RPUSH k")
    server.reply("RPUSH k" + " short" * 10_000)
    found, peak = replies_and_peak_bytes(cold(server), "LINDEX k 141")
    assert "short" in found and peak < 3 << 20


def test_a_scan_of_long_members_returns_early(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stored_dict, "_SCAN_BYTES_MAX", 500_000)
    server = Server()
    add_long_elements(server, "SADD k")
    server = cold(server)
    assert replies_and_peak_bytes(server, "SSCAN k 0 MATCH none COUNT 1000")[1] < 3 << 20
    counting = """
        local cursor, count = '0', 0
        repeat
            local page = redis.call('SSCAN', 'k', cursor, 'COUNT', 1000)
            cursor, count = page[1], count + #page[2]
        until cursor == '0'
        return count
    """
    assert server.ask(server.client, request("EVAL", counting, "1", "k")) == b":140\r\n"


@pytest.mark.parametrize("indexes", [range(140), range(139, -1, -1)])
def test_a_loop_over_a_list_does_not_start_at_an_end_each_time(
    monkeypatch: pytest.MonkeyPatch, indexes: range
) -> None:
    monkeypatch.setattr(slices, "KEPT_BYTES_MAX", 500_000)
    server = Server()
    add_long_elements(server, "RPUSH k")
    server = cold(server, cache_bytes=1 << 20)
    reads = [f"EVAL return(redis.call('LINDEX','k',{one}):sub(1,3)) 1 k" for one in indexes]
    found, peak = replies_and_peak_bytes(server, "MULTI", *reads, "EXEC")
    assert found.endswith(f"{[f'{one:03}' for one in indexes]}]") and peak < 3 << 20
    entry: Any = server.keyspace.databases[0].find_cached(b"k")
    assert entry.value.stored.scanned < 10 * len(indexes)


def test_a_trim_of_a_few_long_elements_is_not_done_in_slices() -> None:
    """In a cluster, the slices would abort the next transaction that watches the key."""
    server = Server()
    add_long_elements(server, "RPUSH k")
    server = cold(server, cache_bytes=1 << 20)
    server.reply("LTRIM k 20 -1")
    entry: Any = server.keyspace.databases[0].find_cached(b"k")
    assert not entry.value.summary.removals


@pytest.mark.parametrize(
    "commands",
    [
        ["EVAL return#redis.call('HKEYS',KEYS[1]) 2 h l"],
        ["EVAL return#redis.call('lrange',KEYS[1],0,-1) 2 l h"],
        ["MULTI", "EVAL return#redis.call('HKEYS',KEYS[1]) 2 h l", "EXEC"],
        ["MULTI", "HGET h e20", "LRANGE l 0 -1", "EXEC"],
        ["MULTI", "LINDEX m 3", "LINDEX l 30", "EXEC"],
        ["MULTI", "LRANGE l 0 3", "XREVRANGE x + -", "EXEC"],
    ],
)
def test_a_script_or_transaction_waits_for_the_load_that_it_needs(
    server: Server,
    loads: list[type[Collection]],
    monkeypatch: pytest.MonkeyPatch,
    commands: list[str],
) -> None:
    monkeypatch.setattr(stored_elements, "RANGE_ELEMENTS_MAX", 20)
    assert len(server.begin(server.slow, *commands)) == len(commands) - 1
    assert server.finish(server.slow) == parsed(server.ask(server.client, *commands))[-1:]
    assert len(loads) == 1


def test_a_transaction_waits_for_the_load_that_its_cached_script_needs(server: Server) -> None:
    digest = server.reply("SCRIPT LOAD return#redis.call('HKEYS',KEYS[1])")
    assert server.begin(server.slow, "MULTI", f"EVALSHA {digest} 1 h", "EXEC") == ["OK", "QUEUED"]
    assert server.finish(server.slow) == [[60]]


@pytest.mark.parametrize("call", ["FCALL", "FCALL_RO"])
def test_a_transaction_waits_for_the_load_that_its_function_needs(
    server: Server, call: str
) -> None:
    code = """#!lua name=lib
    redis.register_function{function_name='count', flags={'no-writes'},
        callback=function(keys) return #redis.call('HKEYS', keys[1]) end}"""
    server.ask(server.client, request("FUNCTION", "LOAD", code))
    queued = server.begin(server.slow, "MULTI", f"{call} none 0", f"{call} COUNT 1 h", "EXEC")
    assert queued == ["OK", "QUEUED", "QUEUED"]
    assert server.finish(server.slow)[0][1] == 60


@pytest.mark.parametrize(
    "command",
    [
        "LRANGE l 0 -1",
        "LINDEX l 30",
        "XRANGE x - +",
        "XREAD STREAMS x 0",
        "XINFO STREAM x FULL COUNT 0",
    ],
)
def test_long_ranges_keep_an_oversized_collection_loaded(
    server: Server, loads: list[type[Collection]], monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    monkeypatch.setattr(stored_elements, "RANGE_ELEMENTS_MAX", 20)
    for _ in range(5):
        server.reply(command)
        server.pass_s(20)
        server.reply("PING")
    assert len(loads) == 1


@pytest.mark.parametrize(
    ("adding", "reading"),
    [
        ("RPUSH l e", "LPOP l"),
        ("RPUSH new e", "LPOP new"),
        ("XADD x * f v", "XREAD COUNT 1 STREAMS x 9"),
    ],
)
def test_a_read_does_not_sort_many_new_elements_at_once(
    server: Server, monkeypatch: pytest.MonkeyPatch, adding: str, reading: str
) -> None:
    monkeypatch.setattr(key_order, "STEP_KEYS", 10)
    server.reply(*[adding] * 1000)
    for _ in range(2):
        server.pass_s(61)
        server.reply("PING")
    assert not is_whole(server, adding.split()[1])
    sorted_at_once, update = [0], SortedList.update

    def note(keys: SortedList[bytes], new: Iterable[bytes]) -> None:
        before = len(keys)
        update(keys, new)
        sorted_at_once[-1] += len(keys) - before

    monkeypatch.setattr(SortedList, "update", note)
    server.slow.send(line(reading))
    while not (reply := server.slow.take()):
        server.tick()
        sorted_at_once.append(0)
    assert not reply.startswith(b"-") and max(sorted_at_once) < 500


@pytest.mark.parametrize("command", ["DESTROY big g", "DELCONSUMER big g c"])
def test_a_tick_does_not_sort_all_tombstones_of_a_large_group(
    server: Server, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    remove_groups_at_once(monkeypatch)
    server.reply(*[f"XADD big {number} f v" for number in range(1, 1001)])
    server.reply("XGROUP CREATE big g 0", "XREADGROUP GROUP g c STREAMS big >")
    server = cold(server)
    assert server.reply("XPENDING big g")[0] == 1000 and not is_whole(server, "big")
    steps, sort_step = [], key_order.KeyOrder.sort_step

    def note(order: key_order.KeyOrder, owner: bytes) -> bool:
        steps.append(owner)
        return sort_step(order, owner)

    server.reply("XADD big 1001 f v")
    with monkeypatch.context() as during:
        during.setattr(key_order, "STEP_KEYS", 2)
        during.setattr(key_order.KeyOrder, "sort_step", note)
        server.reply(f"XGROUP {command}")
    assert len(steps) < 200
    for one in (server, server.restarted()):
        assert one.reply("XRANGE big 1001 +") == [["1001-0", ["f", "v"]]]
        assert one.reply("XGROUP CREATE big g 0", "XPENDING big g")[0] == 0
        assert one.reply("COPY big copy") == 1  # a load compares the records with their summary


def test_writers_do_not_restart_a_load(server: Server, loads: list[type[Collection]]) -> None:
    server.reply("HSET h first v")
    assert server.begin(server.slow, "HKEYS h") == []
    assert server.begin(server.client, "HSET h second v") == []
    assert len(server.finish(server.slow)[0]) in (61, 62)
    assert len(loads) == 1 and server.reply("HLEN h") == 62


@pytest.mark.parametrize(("scan", "loading"), [("HSCAN h", "HKEYS h"), ("SSCAN s", "SMEMBERS s")])
def test_a_scan_returns_each_element_once_while_the_form_changes(
    server: Server, scan: str, loading: str
) -> None:
    no_listpacks = "CONFIG SET hash-max-listpack-entries 0 set-max-listpack-entries 0"
    server.reply(no_listpacks)
    expected, found, cursor, forms = server.reply(loading), [], "0", set()
    for number in range(100):
        server = cold(server) if number % 2 else server
        server.reply(no_listpacks, "PING" if number % 2 else loading)
        forms.add(is_whole(server, scan[-1]))
        cursor, items = server.reply(f"{scan} {cursor} COUNT 7")
        found += items[:: 2 if scan[0] == "H" else 1]
        if cursor == "0":
            break
    assert sorted(found) == sorted(expected) and len(forms) == 2


def test_a_scan_returns_names_with_the_same_crc_together(server: Server) -> None:
    server.reply("SADD s plumless buckeroo")
    cursor, calls = "", []
    while cursor != "0":
        cursor, items = server.reply(f"SSCAN s {cursor or 0} COUNT 1")
        calls.append(items)
    assert ["buckeroo", "plumless"] in calls and len(calls) == 61
    assert server.reply(f"SSCAN s {2**32}") == ["0", []]


@pytest.mark.parametrize("pipelined", [[], ["PING"]])
def test_a_scan_sorts_new_records_in_slices(
    server: Server, monkeypatch: pytest.MonkeyPatch, pipelined: list[str]
) -> None:
    monkeypatch.setattr(key_order, "STEP_KEYS", 10)
    for _ in range(2):
        server.reply(f"SADD s {' '.join(NAMES)}", f"SREM s {' '.join(NAMES)}")
        assert server.begin(server.slow, "SSCAN s 0", *pipelined) == []
        assert server.finish(server.slow)[0][0] != "0"
        trio.run(server.compact)


def test_a_scan_does_not_pass_all_tombstones_at_once(server: Server) -> None:
    server.reply(f"SADD s {' '.join(NAMES)}", f"SREM s {' '.join(NAMES)}")
    cursor, calls = "", []
    while cursor != "0":
        cursor, items = cold(server).reply(f"SSCAN s {cursor or 0} COUNT 2")
        calls.append(len(items))
    assert sum(calls) == 60 and min(calls[:-1]) < 2


@pytest.mark.parametrize(
    ("removal", "first"),
    [
        ("LTRIM l 25 -20", "LINDEX l 0"),
        ("XTRIM x MINID 3-2", "XRANGE x - + COUNT 1"),
        ("XADD x MAXLEN 20 * f v", "XLEN x"),
    ],
)
def test_a_long_removal_needs_no_load_and_survives_a_crash(
    server: Server,
    loads: list[type[Collection]],
    monkeypatch: pytest.MonkeyPatch,
    removal: str,
    first: str,
) -> None:
    monkeypatch.setattr(value_records, "TOMBSTONES_MIN", 1000)  # a rewrite would add records
    expected = reference()
    assert replies(server, removal) == expected.replies(removal)
    server.begin(server.slow, first)
    for one in (cold(server, 0), server):
        one.keyspace.cache_bytes_max = 0
        assert replies(one, first) == expected.replies(first)
        assert len(one.elements()) == len(Server(expected.files.process_clone()).elements())
    assert not loads


@pytest.mark.parametrize("mode", ["DELREF", "ACKED"])
@pytest.mark.parametrize("trimming", ["MAXLEN 58", "MINID 3-2", "MAXLEN 0"])
def test_trimming_with_a_mode_needs_no_load_and_survives_a_crash(
    server: Server, loads: list[type[Collection]], mode: str, trimming: str
) -> None:
    expected, reads = reference(), ("XRANGE x - + COUNT 5", "XINFO STREAM x", "XPENDING x g")
    writes = "XCLAIM x g c 0 2-1 2-9 FORCE LASTID 99", f"XADD x {mode} {trimming} 9 f v"
    server.keyspace.cache_bytes_max = 0
    assert replies(server, *writes) == expected.replies(*writes)
    assert not loads
    for one in (cold(server, 0), server):
        assert replies(one, *reads) == expected.replies(*reads)


@pytest.mark.parametrize("mode", ["DELREF", "ACKED"])
@pytest.mark.parametrize("trimming", ["MAXLEN 58", "MAXLEN 0"])
def test_trimming_with_a_mode_is_undone_with_its_tick(
    server: Server, mode: str, trimming: str
) -> None:
    reads = "XRANGE x - + COUNT 5", "XINFO STREAM x", "XPENDING x g"
    replies(server, "XCLAIM x g c 0 2-1 2-9 FORCE LASTID 99")
    before = replies(server, *reads)
    server.files.on_call = fail_at(server.files.calls + 1, errno.ENOSPC)
    assert replies(server, f"XADD x {mode} {trimming} 9 f v").count("Error") == 1
    assert replies(server, *reads) == before


def test_an_undone_tick_leaves_nothing_in_a_part(server: Server) -> None:
    changes = "HSET h e20 new", "HDEL h e21", "LPOP l 3", "RPUSH l new", "XADD x MAXLEN 55 * f v"
    reads = "HMGET h e20 e21", "LRANGE l 0 1", "LINDEX l -1", "XINFO STREAM x"
    server.keyspace.cache_bytes_max = 1 << 20
    before = replies(server, *reads)
    server.files.on_call = fail_at(server.files.calls + 1, errno.ENOSPC)
    assert replies(server, *changes).count("Error") == len(changes)
    assert replies(server, *reads) == before


@pytest.mark.parametrize(
    "command",
    [
        "HSET h a 1 b 2 c 3", "SMOVE s t e30", "ZADD z 1 a 2 b", "LMOVE l m RIGHT LEFT",
        "LTRIM l 3 -4", "XADD x MAXLEN 56 9-1 f v", "XDEL x 0-1 3-15",
        "XREADGROUP GROUP g c COUNT 3 STREAMS x >",
    ],
)  # fmt: skip
def test_a_failed_read_changes_nothing(
    server: Server, monkeypatch: pytest.MonkeyPatch, command: str
) -> None:
    expected, reading = reference(), [spelled(Random(), one) for one in READING]
    expected_reply, left = expected.replies(command), 0

    def failing(read: Callable[..., Any]) -> Callable[..., Any]:
        def fail_once(*arguments: Any) -> Any:
            nonlocal left
            left -= 1
            if not left:
                raise CorruptionError("", None, "planted")
            return read(*arguments)

        return fail_once

    for number in range(1, 100):
        one = cold(server)
        for name in ("get", "scan"):
            monkeypatch.setattr(one.engine.store, name, failing(getattr(one.engine.store, name)))
        left = number
        reply = replies(one, command)
        if left > 0:
            break
        assert "planted" in reply
        assert replies(one, command) == expected_reply
        assert replies(one, *reading) == expected.replies(*reading)
    assert number > 2 and reply == expected_reply


@pytest.mark.parametrize("seed", range(effort(3, 100)))
def test_reads_far_from_the_ends_follow_the_changes_of_a_list(
    server: Server, loads: list[type[Collection]], monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    monkeypatch.setattr(slices, "KEPT_BYTES_MAX", 1)
    monkeypatch.setattr(stored_elements, "READ_AHEAD_MAX", 2)
    rng, expected = Random(seed), reference()
    assert server.reply("RPUSH l " + " ".join(NAMES[:40])) == 100
    expected.replies("RPUSH l " + " ".join(NAMES[:40]))
    for number in range(100):
        commands = ["MULTI"]
        for index in rng.choices(range(-45, 45), k=4):
            change = rng.choice("LR") + rng.choice([f"PUSH l n{number}", "POP l"])
            commands += [change, f"LINDEX l {index}", f"LINDEX l {index + rng.randint(-5, 5)}"]
        assert replies(server, *commands, "EXEC") == expected.replies(*commands, "EXEC")
    assert not loads


@pytest.mark.parametrize(("push", "read"), [("RPUSH", "55 70"), ("LPUSH", "-70 -55")])
def test_a_range_may_reach_the_new_elements_at_the_other_end(
    server: Server,
    loads: list[type[Collection]],
    monkeypatch: pytest.MonkeyPatch,
    push: str,
    read: str,
) -> None:
    monkeypatch.setattr(slices, "KEPT_BYTES_MAX", 1)
    commands = "MULTI", f"{push} l {' '.join(NAMES)}", f"LRANGE l {read}", "EXEC"
    assert replies(server, *commands) == reference().replies(*commands) and not loads


def test_a_part_follows_its_database(server: Server) -> None:
    server.reply("LPOP l", "LPUSH l first", "SWAPDB 0 1", "SELECT 1", "RPUSH l last")
    assert server.reply("LRANGE l 0 -1")[::60] == ["first", "last"]


def test_a_hash_with_expiring_fields_is_loaded(server: Server) -> None:
    server.reply("HSET h new v", "HEXPIRE h 10 FIELDS 1 new")
    restarted = cold(server)
    assert restarted.reply("HGET h new") == "v" and is_whole(restarted, "h")


def test_with_maxmemory_a_collection_counts_whole_and_is_loaded(server: Server) -> None:
    server.keyspace.cache_bytes_max = 1 << 20
    server.reply("HSET h new v", "LLEN l", "CONFIG SET maxmemory 1gb")
    trio.run(ValueLoading(server.keyspace, server.reactor, list).load)
    usage = parsed(server.ask(server.client, *[request("MEMORY", "USAGE", k) for k in "hstzlmx"]))
    assert server.keyspace.state.cache_bytes == sum(usage)
    assert server.reply("HGET h new") == "v" and is_whole(server, "h")
