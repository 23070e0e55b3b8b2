"""Collections with one record per element: what they write, and who waits for them."""

import errno
import gc
from functools import partial
from itertools import chain, count
from random import Random
from types import ModuleType
from typing import Any

import pytest
import trio

from meridian_resp.config.choices import Permission
from meridian_resp.keyspace import keyspace, large_collections, value_records
from meridian_resp.session.context import Context
from meridian_resp.types.sorted_sets import ordering
from meridian_resp.types.sorted_sets import value as sorted_sets
from meridian_resp.types.streams.ids import Timeline
from meridian_resp.types.streams.value import GROUP_REMOVAL_PROTOCOL
from storage import WriteBatch
from storage.keys import DRAFT_MARKER, SYSTEM_PREFIX, element_prefix_of, owner_of
from storage.records import encode_tombstone, is_tombstone
from tests.harness.collection_model import parsed, use_small_limits
from tests.harness.command_runner import CommandRunner
from tests.harness.crashable_files import CrashableFileSystem
from tests.harness.documents import hex_example
from tests.harness.failing_files import fail_at
from tests.harness.memory_io import MemoryClient
from tests.harness.on_disk import keep_on_disk
from tests.harness.simulated_server import SimulatedServer, line

NAMES = [f"e{number:03}" for number in range(100)]
FILLING = (
    "HSET h " + " ".join(f"{name} v" for name in NAMES),
    "RPUSH l " + " ".join(NAMES),
    "SADD s " + " ".join(NAMES),
    "ZADD z " + " ".join(f"{score} {name}" for score, name in enumerate(NAMES)),
)


class Server(SimulatedServer):
    def __init__(self, files: CrashableFileSystem | None = None, **storage: Any) -> None:
        super().__init__(
            files=files,
            storage={"level0_compaction_tables": 2, **storage},
            enable_debug_command=Permission.YES,
        )
        self.open()
        self.keyspace = self.node.keyspace
        self.client, self.slow = self.connect(), self.connect()

    def reply(self, *commands: str) -> Any:
        return parsed(self.ask(self.client, *commands))[-1]

    def begin(self, client: MemoryClient, *commands: str) -> list[Any]:
        """Returns the replies that arrive within three ticks."""
        client.send(b"".join(map(line, commands)))
        for _ in range(3):
            self.tick()
        return parsed(client.take())

    def finish(self, client: MemoryClient) -> list[Any]:
        self.step()
        return parsed(client.take())

    def restarted(self) -> Server:
        return Server(self.files.process_clone())

    def elements(self) -> list[bytes]:
        records = self.engine.store.scan(b"", SYSTEM_PREFIX)
        return [key for key, record in records if owner_of(key) and not is_tombstone(record)]

    def reclaim(self) -> int:
        """Merges all tables twice; returns the number of elements that are left."""
        for _ in range(4):
            while self.keyspace.large.clean_up():
                self.reactor.end_tick()
            self.reply("MSET " + " ".join(f"{name} v" for name in NAMES))
            trio.run(self.compact)
        return len(self.elements())


@pytest.fixture
def server(monkeypatch: pytest.MonkeyPatch) -> Server:
    use_small_limits(monkeypatch)
    made = Server()
    made.reply(*FILLING)
    return made


@pytest.mark.parametrize(
    "command",
    [
        "HSET h e050 w",
        "SREM s e050",
        "ZINCRBY z 1 e050",
        "LPOP l",
        "LREM l 1 e050",
        "LINSERT l AFTER e050 x",
        "EXPIRE h 100",
        "DEL z",
        "LTRIM l 40 60",
    ],
)
def test_a_change_writes_at_most_two_records(server: Server, command: str) -> None:
    before = server.keyspace.state.changes
    server.reply(command)
    assert 1 <= server.keyspace.state.changes - before <= 2


def test_insertions_at_one_place_move_few_elements(server: Server) -> None:
    expected, before, rng, pivot = list(NAMES), server.keyspace.state.changes, Random(1), "e050"
    for number in range(600):
        is_after = rng.random() < 0.5
        server.reply(f"LINSERT l {'AFTER' if is_after else 'BEFORE'} {pivot} n{number}")
        expected.insert(expected.index(pivot) + is_after, f"n{number}")
        pivot = f"n{number}"
    assert server.keyspace.state.changes - before < 600 * 30
    assert server.restarted().reply("LRANGE l 0 -1") == expected


def test_lengths_and_commands_for_keys_need_no_elements(server: Server) -> None:
    commands = "HLEN h", "LLEN l", "SCARD s", "ZCARD z", "MEMORY USAGE z", "TYPE l", "DEL h"
    cold = server.restarted()
    assert cold.begin(cold.client, *commands) == server.begin(server.client, *commands)


@pytest.mark.parametrize(
    "commands",
    [
        ["LPOS l e007"], ["MULTI", "INCR n", "LPOP l", "ZPOPMIN z", "EXEC"], ["BZPOPMIN z 0"],
        ["EVAL return{redis.call('incr','n'),redis.call('zpopmin',KEYS[1])} 1 z"],
        ["ZINTERSTORE r 2 s z"], ["SORT s ALPHA STORE r"], ["MOVE z 1"], ["COPY l l DB 1"],
    ],
)  # fmt: skip
def test_others_are_served_while_a_command_loads(server: Server, commands: list[str]) -> None:
    cold = server.restarted()
    cold.keyspace.cache_bytes_max = 0
    early = cold.begin(cold.slow, *commands)
    assert cold.begin(cold.client, "GET n") == [None]
    assert len(early) < len(commands) and not cold.slow.take()
    assert early + cold.finish(cold.slow) == parsed(server.ask(server.client, *commands))
    assert cold.restarted().reply("DEBUG DIGEST") == server.reply("DEBUG DIGEST")
    assert not cold.keyspace.jobs.by_name


def test_retries_of_a_long_rename_write_no_drafts_of_their_own(server: Server) -> None:
    """They must also run before a waiting push, or they would rename its list over the result."""
    assert not server.begin(server.slow, "RENAME l r")
    assert not server.begin(server.client, "RPUSH l new")
    retries = [server.io.connect() for _ in range(8)]
    for client in retries:
        client.send(line("RENAME l r"))
    drafts = set()
    while server.keyspace.jobs.by_name:
        server.tick()
        drafts.update(server.keyspace.large.drafts)
    assert len(drafts) == 1 and server.finish(server.slow) == ["OK"]
    assert {client.take() for client in retries} == {b"-ERR no such key\r\n"}
    assert server.finish(server.client) == [1] and server.reply("LLEN r") == len(NAMES)


def test_equal_store_commands_all_finish_in_slices(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    clients = [server.connect() for _ in range(12)]
    monkeypatch.setattr(type(server.node), "finish_now", None)
    for client in clients:
        client.send(line("SUNIONSTORE r s"))
    assert [server.finish(client) for client in clients] == [[len(NAMES)]] * len(clients)


def test_a_watched_key_that_changes_during_the_load_fails_exec(server: Server) -> None:
    cold = server.restarted()
    cold.begin(cold.slow, "WATCH n", "MULTI", "LREM l 1 x", "EXEC")
    cold.reply("SET n 1")
    assert cold.finish(cold.slow) == [None]


def test_blocked_clients_keep_their_order_while_a_copy_is_loaded(server: Server) -> None:
    workers = [server.connect() for _ in range(3)]
    for worker in workers:
        server.begin(worker, "BLPOP jobs 0")
    server.reply("COPY l jobs")
    assert [server.finish(worker) for worker in workers] == [[["jobs", one]] for one in NAMES[:3]]


@pytest.mark.parametrize(
    ("first", "pop"),
    [("LPOS l x", "BLPOP l 0"), ("COPY l copy", "BLPOP l 0"), ("BZPOPMIN z 0", "BZPOPMIN z 0")],
)
@pytest.mark.parametrize("tick_us", [1, 1000])
def test_commands_that_wait_for_the_same_slices_run_in_order_of_arrival(
    server: Server, monkeypatch: pytest.MonkeyPatch, first: str, pop: str, tick_us: int
) -> None:
    monkeypatch.setattr(sorted_sets, "_ORDERED_AT_ONCE_MAX", 1)
    monkeypatch.setattr(ordering, "SLICE_MEMBERS", 2)
    cold = server.restarted()
    clients = [cold.connect() for _ in range(5)]
    cold.settings.tick_time_max_us = tick_us
    monkeypatch.setattr(cold.io, "monotonic", partial(next, count(cold.io.monotonic(), 2e-6)))
    for client, command in zip(clients, [first, *[pop] * 4], strict=True):
        assert cold.begin(client, command) == []
    replies = [cold.finish(client)[0] for client in clients]
    popped = [reply[1] for reply in replies if isinstance(reply, list)]
    assert popped == NAMES[: len(popped)]


def test_an_abandoned_sort_does_not_keep_the_members_that_are_removed_later(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(sorted_sets, "_ORDERED_AT_ONCE_MAX", 1)
    monkeypatch.setattr(ordering, "SLICE_MEMBERS", 2)
    server.slow.send(line("ZRANGE z 0 0"))
    server.tick()
    assert not server.slow.take()
    assert server.reply("CLIENT KILL TYPE normal") == 1
    members = [f"{number}{'x' * 500}" for number in range(200)]
    for member in members:
        server.reply(f"ZADD z 1 {member}", f"ZREM z {member}")
    value = server.keyspace.databases[0].find_cached(b"z")
    assert reachable_bytes(value) < sum(map(len, members)) // 4
    assert server.reply("ZRANGE z 0 -1") == NAMES


def reachable_bytes(root: object) -> int:
    """Returns the total length of the byte strings that an object keeps alive."""
    found, due = {}, [root]
    while due:
        one = due.pop()
        if id(one) not in found and not (callable(one) or isinstance(one, ModuleType)):
            found[id(one)] = one
            due += gc.get_referents(one)
    return sum([len(one) for one in found.values() if isinstance(one, bytes)])


def test_a_writer_waits_for_a_rename_and_a_reader_does_not(server: Server) -> None:
    assert server.begin(server.slow, "RENAME l new") == []
    assert server.begin(server.client, "LINDEX l 0", "EXISTS new", "RPUSH l x") == ["e000", 0]
    assert server.finish(server.client) == [1]
    assert server.restarted().reply("LRANGE new 0 -1") == NAMES


def test_a_rename_ends_although_scripts_change_its_key_in_every_tick(server: Server) -> None:
    server.begin(server.slow, "RENAME l new")
    for _ in range(10):
        assert server.begin(server.client, "EVAL return(redis.call('rpush','l','x')) 0")
    assert server.slow.take() == b"+OK\r\n"
    assert server.reply("LLEN l") + server.reply("LLEN new") == 110


@pytest.mark.parametrize("command", ["FLUSHDB", "SWAPDB 1 2"])
def test_the_target_database_is_replaced_during_a_move(server: Server, command: str) -> None:
    server.begin(server.slow, "MOVE l 1")
    server.reply("SELECT 1", command)
    assert server.restarted().reply("SELECT 1", "LRANGE l 0 -1") == NAMES


def test_the_source_database_is_replaced_during_a_move(server: Server) -> None:
    server.reply("SELECT 2", "RPUSH l " + " ".join(reversed(NAMES)))
    server.begin(server.slow, "MOVE l 1")
    server.reply("SWAPDB 0 2")
    assert server.finish(server.slow) == [1]
    assert server.restarted().reply("SELECT 1", "LRANGE l 0 -1") == NAMES[::-1]


@pytest.mark.parametrize("store", ["SUNIONSTORE new s", "COPY s new"])
def test_a_stored_result_can_be_changed(server: Server, store: str) -> None:
    server.reply(store, "SREM new e000", "SADD new more")
    assert sorted(server.restarted().reply("SMEMBERS new")) == [*NAMES[1:], "more"]


def test_a_source_expires_during_a_computation(server: Server) -> None:
    server.begin(server.slow, "SADD s more", "EXPIRE s 1", "ZUNIONSTORE r 2 s z")
    server.pass_s(2)
    assert server.finish(server.slow) == [100]


@pytest.mark.parametrize("command", ["RENAME l new", "LINDEX new 0"])
def test_a_failed_append_in_the_middle_loses_no_element(server: Server, command: str) -> None:
    server.reply("COPY l new", "LTRIM l 50 -1", "LINDEX l 0", "LTRIM new 50 -1")
    server.begin(server.slow, command)
    server.files.on_call = fail_at(server.files.calls + 1, errno.ENOSPC)
    server.tick()
    assert server.engine.refusal is not None
    trio.run(server.engine.background_step)
    assert server.finish(server.slow)
    for one in (server, server.restarted()):
        assert one.reply("LRANGE new 0 -1") == NAMES[50:]


def test_compaction_reclaims_the_elements_of_replaced_collections(server: Server) -> None:
    assert server.reclaim() == 400
    server.reply("COPY l kept", "LTRIM kept 0 9", "DEL h", "SET l text", "EXPIRE s 1")
    server.pass_s(2)
    server.reply("EXISTS s", "ZRANGESTORE z z 0 0")
    assert server.reclaim() == 10


@pytest.mark.parametrize("command", ["COPY s r REPLACE", "SUNIONSTORE r s"])
def test_a_repeated_command_does_not_keep_its_earlier_results(
    server: Server, command: str
) -> None:
    before = len(server.elements())
    for _ in range(3):
        server.ask(server.slow, command)
    assert not server.begin(server.slow, command)
    server.keyspace.large.clean_up()
    server.reactor.end_tick()
    assert sum(key == element_prefix_of(key) + DRAFT_MARKER for key in server.elements()) == 1
    server.finish(server.slow)
    assert server.reclaim() == before + len(NAMES)


def test_a_draft_survives_compaction_but_not_a_crash(server: Server) -> None:
    server.reclaim()
    server.begin(server.slow, "COPY l new")
    crashed = server.restarted()
    for _ in range(4):
        server.keyspace.large.clean_up()
        server.tick()
        trio.run(server.compact)
    assert server.finish(server.slow) == [1]
    assert server.restarted().reply("LRANGE new 0 -1") == NAMES
    assert len(crashed.elements()) > 400
    assert crashed.reclaim() == 400


def test_a_missing_element_is_an_error_until_the_key_is_deleted(server: Server) -> None:
    batch = WriteBatch()
    for key in server.elements()[50::100]:
        batch.put(key, encode_tombstone(server.keyspace.state.version))
    server.engine.store.commit(batch)
    cold = server.restarted()
    assert "99 elements" in str(cold.reply("LREM l 1 x"))
    assert "missing" in str(cold.reply("LPOP l 100"))
    failure, count = cold.reply("MULTI", "HGETALL h", "EXISTS h", "EXEC")
    assert "99 elements" in str(failure) and count == 1
    assert cold.reply("DEL l", "RPUSH l x") == 1


def test_a_collection_larger_than_the_cache_is_loaded_once(server: Server) -> None:
    cold = server.restarted()
    cold.keyspace.cache_bytes_max = 4000
    cold.reply("HRANDFIELD h")
    for name in NAMES:
        assert cold.begin(cold.client, f"SET {name} v", "HRANDFIELD h 0") == ["OK", []]
    for name in NAMES:
        cold.reply(f"GET {name}")
    assert cold.keyspace.state.cache_bytes <= 4000


def test_long_replies_show_one_moment() -> None:
    server, names = Server(), [f"{number:05}" for number in range(12_000)]
    server.reply("HSET h " + " ".join(f"{name} v" for name in names))
    server.slow.send(line("HGETALL h"))
    server.begin(server.client, f"HDEL h {names[0]} {names[-1]}")
    server.client.send(line(f"HDEL h {names[1]} {names[-2]}"))
    received = b""
    while not parsed(received):
        assert server.step()
        received += server.slow.take()
    assert parsed(received)[0][::2] in (names, names[1:-1])


def test_a_long_reply_does_not_show_a_change_that_was_undone() -> None:
    server = Server()
    server.reply("RPUSH l" + " x" * 2000)
    server.files.on_call = fail_at(server.files.calls + 1, errno.ENOSPC)
    assert isinstance(server.reply("LPUSH l undone", "LRANGE l 0 -1"), Exception)


def test_records_are_those_of_the_format_document() -> None:
    runner = CommandRunner()
    runner.run("HSET", "k", "f", "v", "g", "x" * 1024)
    (element, record), _, (key, summary) = runner.store.batches[0][:3]
    assert element[: len(key) + 8] == key + summary[1:9]
    assert element[len(key) + 8 :] + record == hex_example("keys-and-records.md", "hash-element")
    assert summary == hex_example("keys-and-records.md", "hash-summary")


def test_the_packed_threshold_gives_short_lists_a_record_per_element() -> None:
    server = Server()
    server.reply("DEBUG QUICKLIST-PACKED-THRESHOLD 3b", "RPUSH l a bb", "SADD s long")
    assert not server.elements()
    server.reply("RPUSH l ccc", "RPUSH single long")
    server.reply("DEBUG QUICKLIST-PACKED-THRESHOLD 0", "RPUSH packed long")
    assert len(server.elements()) == 4
    assert server.restarted().reply("LRANGE l 0 -1") == ["a", "bb", "ccc"]


def test_a_sorted_set_becomes_small_while_it_is_sorted() -> None:
    server = Server()
    server.reply("ZADD z " + " ".join(f"{score} e{score}" for score in range(1001)))
    assert server.begin(server.slow, "ZRANGE z 0 0") == []
    server.reply("ZREM z e0")
    assert server.finish(server.slow) == [["e1"]]
    added = server.reply("ZADD z 0 new")
    server.reply("ZPOPMAX z")
    assert server.restarted().reply("ZRANGE z 0 1") == ["new", "e1"]
    assert added == 1


def test_a_transaction_that_pauses_clients_replaces_an_expired_key(server: Server) -> None:
    server.reply("EXPIRE s 1", "EXPIRE l 1")
    server.pass_s(2)
    assert server.reply("MULTI", "CLIENT PAUSE 1000 WRITE", "SADD s new", "EXEC") == ["OK", 1]
    assert server.reply("SMEMBERS s") == ["new"]
    assert server.reply("EXISTS l", "DBSIZE") == 4


@pytest.mark.parametrize(
    "store",
    ["SUNIONSTORE {} s", "ZUNIONSTORE {} 1 z", "ZRANGESTORE {} z 0 -1", "SORT l ALPHA STORE {}"],
)
def test_no_element_is_written_for_a_key_that_is_too_long(server: Server, store: str) -> None:
    before = server.keyspace.state.changes
    assert str(server.reply(store.format("k" * 513))).startswith("ERR key is too long")
    assert server.keyspace.state.changes == before


@pytest.mark.parametrize(
    "store",
    ["SUNIONSTORE new s", "ZUNIONSTORE new 1 z", "ZRANGESTORE new z 0 -1", "SORT z STORE new"],
)
def test_few_long_elements_are_stored_although_they_exceed_a_batch(store: str) -> None:
    server = SimulatedServer(storage={"wal_record_bytes_max": 1 << 20}).open()
    client = server.connect()
    for member in [f"{number:0100000}" for number in range(12)]:
        server.ask(client, f"SADD s {member}", f"ZADD z 0 {member}")
    assert server.ask(client, store) == b":12\r\n"
    cold = Server(server.files.process_clone())
    assert cold.reply("SORT new STORE again") == 12


def deliver(server: Server, key: str = "x") -> None:
    """In each of the groups g and h, `few` gets 10 pending entries and `many` gets 90."""
    server.reply(*[f"XADD {key} {number} f v" for number in range(1, 101)])
    for group in "gh":
        read = f"XREADGROUP GROUP {group} {{}} STREAMS {key} >".format
        server.reply(f"XGROUP CREATE {key} {group} 0")
        for _ in range(10):
            server.reply(read("few COUNT 1"), read("many COUNT 9"))


def remove_groups_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Lets XGROUP work without slices, as it does in a cluster with older nodes."""
    monkeypatch.setattr(Context, "has_protocol", lambda _, asked: asked < GROUP_REMOVAL_PROTOCOL)


def undo(server: Server, command: str) -> None:
    """Runs a command in a tick that cannot be logged."""
    server.files.on_call = fail_at(server.files.calls + 1, errno.ENOSPC)
    assert str(server.reply(command)).startswith("MISCONF")
    trio.run(server.engine.background_step)


@pytest.mark.parametrize("is_on_disk", [False, True])
@pytest.mark.parametrize(
    ("command", "left"), [("DESTROY x g", None), ("DELCONSUMER x g many", [["few", "10"]])]
)
def test_pending_entries_leave_with_their_owner_without_a_search_for_each(
    server: Server, monkeypatch: pytest.MonkeyPatch, command: str, left: Any, is_on_disk: bool
) -> None:
    remove_groups_at_once(monkeypatch)
    if is_on_disk:
        keep_on_disk(monkeypatch)
    deliver(server)
    before = server.reply("XINFO STREAM x FULL COUNT 0")
    undo(server, f"XGROUP {command}")
    assert server.reply("XINFO STREAM x FULL COUNT 0") == before
    with monkeypatch.context() as during:
        during.delattr(Timeline, "remove")
        server.reply(f"XGROUP {command}", "XGROUP CREATE x g 0")
    for one in (server, server.restarted()):
        assert one.reply("XPENDING x g")[3] == left
        assert one.reply("XPENDING x h")[0] == 100
        assert one.reply("COPY x y") == 1  # a load compares the records with their summary


@pytest.mark.parametrize(
    "command",
    ["ZPOPMIN z 90", "ZPOPMAX z 90", "ZMPOP 2 no z MAX COUNT 90", "BZMPOP 0 1 z MIN COUNT 90"],
)
def test_a_long_pop_of_a_sorted_set_writes_one_record(server: Server, command: str) -> None:
    undo(server, command)
    before = server.keyspace.state.changes
    reply = server.reply(command)
    assert server.keyspace.state.changes == before + 1
    names = NAMES[::-1] if "MAX" in command else NAMES
    pairs = [[name, str(NAMES.index(name))] for name in names[:90]]
    assert reply == (["z", pairs] if "MPOP" in command else [*chain(*pairs)])
    for one in (server.restarted(), server):
        assert one.reply("ZRANGE z 0 -1") == sorted(names[90:])


@pytest.mark.parametrize("left", [0, 1, 10])
def test_a_pop_of_most_of_a_set_writes_only_the_rest(server: Server, left: int) -> None:
    server.reply("EXPIRE s 100", "CONFIG SET notify-keyspace-events KA")
    undo(server, f"SPOP s {100 - left}")
    server.begin(server.slow, "SUBSCRIBE __keyspace@0__:s")
    before = server.keyspace.state.changes
    popped = server.reply(f"SPOP s {100 - left}")
    assert server.keyspace.state.changes - before <= left + 2
    assert len(popped) == 100 - left
    events = [message[2] for message in server.finish(server.slow)]
    assert events == (["spop"] if left else ["spop", "del"])
    server.reply("SADD s more")
    for one in (server, server.restarted()):
        assert sorted(popped + one.reply("SMEMBERS s")) == [*NAMES, "more"]
        assert (one.reply("TTL s") > 0) == bool(left)


#: 60 copies of this key are within the limit of the fixture `limited`, and 70 are not.
LONG_KEY = "k" * 10_000
WORDS = " ".join(NAMES)
NUMBERS = " ".join(map(str, range(120)))
PAIRS = " ".join(f"{number} {number}" for number in range(120))


@pytest.fixture
def limited(monkeypatch: pytest.MonkeyPatch) -> Server:
    monkeypatch.setattr(keyspace, "_REPEATED_KEY_BYTES_MAX", 650_000)
    monkeypatch.setattr(value_records, "PACKED_BYTES_MAX", 16)
    made = Server(wal_record_bytes_max=800_000)
    made.reply("CONFIG SET key-size-max-bytes 1mb", *FILLING)
    return made


@pytest.mark.parametrize(
    ("filling", "command"),
    [
        ("PING", f"SADD KEY {WORDS}"), ("SADD KEY old", f"SADD KEY {WORDS}"),
        ("PING", f"HSET KEY {PAIRS}"), ("PING", f"HSETEX KEY EX 9 FIELDS 120 {PAIRS}"),
        ("PING", f"ZADD KEY {PAIRS}"), ("RPUSH KEY a", f"RPUSH KEY {WORDS}"),
        ("SADD KEY {}", f"SREM KEY {WORDS}"), ("RPUSH KEY a", "LREM KEY 90 a"),
        ("RPUSH KEY a", "LPOP KEY 90"), ("XADD KEY * a b", "XTRIM KEY MAXLEN 1"),
        ("PING", "RENAME s KEY"), ("SET KEY old", "SUNIONSTORE KEY s"),
        ("PING", "SORT l BY w* STORE KEY"), ("PING", "SADD " + "\0" * 5000 + f" {WORDS}"),
    ],
    ids=lambda text: text[:4].strip(),
)  # fmt: skip
def test_a_write_that_repeats_a_long_key_too_often_is_refused_alone(
    limited: Server, filling: str, command: str
) -> None:
    for name in NAMES:
        limited.reply(filling.format(name).replace("KEY", LONG_KEY))
    before = limited.reply("DEBUG DIGEST")
    limited.slow.send(line(command.replace("KEY", LONG_KEY)))
    assert limited.reply("SET other 1") == "OK"
    assert str(limited.finish(limited.slow)[0]).startswith("ERR key is too long for")
    for one in (limited.restarted(), limited):
        assert one.reply("DEL other", "DEBUG DIGEST") == before


def test_pending_entries_count_as_repetitions_of_a_long_key(limited: Server) -> None:
    deliver(limited, LONG_KEY)
    for command in (f"DESTROY {LONG_KEY} g", f"DELCONSUMER {LONG_KEY} g many"):
        assert str(limited.reply(f"XGROUP {command}")).startswith("ERR key is too long for")
    assert limited.reply(f"XGROUP DELCONSUMER {LONG_KEY} g few") == 10
    assert limited.reply(f"DEL {LONG_KEY}") == 1


def test_writes_to_long_keys_that_exceed_a_batch_together_take_turns(limited: Server) -> None:
    clients = [limited.connect() for _ in range(4)]
    for number, client in enumerate(clients):
        client.send(line(f"SADD {LONG_KEY}{number} " + " ".join(NAMES[:60])))
    assert [limited.finish(client) for client in clients] == [[60]] * 4


def test_the_slices_of_a_draft_are_shorter_for_a_long_key(limited: Server) -> None:
    limited.reply("SADD s " + " ".join(map(str, range(1200))))
    assert limited.reply(f"RENAME s {LONG_KEY}") == "OK"
    assert len(limited.restarted().reply(f"SMEMBERS {LONG_KEY}")) == 1300


def test_elements_of_the_same_tick_do_not_count_against_a_long_key(limited: Server) -> None:
    push = f"RPUSH {LONG_KEY} " + " ".join(NAMES[:40])
    assert limited.reply(push, push) == 80


@pytest.mark.parametrize("command", ["RENAME s KEY", "COPY s KEY", "SUNIONSTORE KEY s"])
def test_a_whole_value_for_a_long_key_is_written_in_slices(limited: Server, command: str) -> None:
    members = set(limited.reply(f"SADD s {NUMBERS}", "SMEMBERS s"))
    assert limited.reply(command.replace("KEY", LONG_KEY)) in ("OK", 1, len(members))
    assert set(limited.restarted().reply(f"SMEMBERS {LONG_KEY}")) == members


@pytest.mark.parametrize(
    ("filling", "removal", "growth"),
    [
        (f"RPUSH KEY {NUMBERS}", "LPOP KEY", "RPUSH KEY"),
        (f"RPUSH KEY {NUMBERS}", "LREM KEY 0 1", "LSET KEY 0"),
        (f"RPUSH KEY {NUMBERS}", "LTRIM KEY 1 -2", "RPUSH KEY a"),
        (f"SADD KEY {NUMBERS}", "SREM KEY 1", "SADD KEY"),
        (f"HSET KEY {PAIRS}", "HDEL KEY 1", "HSET KEY empty"),
        (f"ZADD KEY {PAIRS}", "ZREM KEY 1", "ZADD KEY 0"),
        (f"ZADD KEY {PAIRS}", "ZPOPMIN KEY", "ZADD KEY 1"),
    ],
    ids=lambda text: text.split()[0],
)
def test_a_packed_value_of_a_long_key_can_always_shrink(
    limited: Server, monkeypatch: pytest.MonkeyPatch, filling: str, removal: str, growth: str
) -> None:
    monkeypatch.setattr(value_records, "PACKED_BYTES_MAX", 2000)
    assert limited.reply(filling, filling.replace("KEY", "a"), f"RENAME a {LONG_KEY}") == "OK"
    assert limited.reply(removal.replace("KEY", LONG_KEY)) == limited.reply(removal)
    refusal = limited.reply(f"{growth} {'x' * 2000}".replace("KEY", LONG_KEY))
    assert str(refusal).startswith("ERR key is too long for")


@pytest.mark.parametrize(
    ("filling", "removal", "use"),
    [
        ("RPUSH KEY {}", "LTRIM KEY 0 0", "LINDEX KEY 0"),
        ("ZADD KEY 0 {}", "ZREMRANGEBYRANK KEY 1 -1", "ZRANGE KEY 0 0"),
        ("XADD KEY * f {}", "XTRIM KEY MAXLEN 1", "XLEN KEY"),
        ("XGROUP CREATECONSUMER KEY g {}", "XGROUP DESTROY KEY g", "XLEN KEY"),
    ],
    ids=lambda text: text.split()[0],
)
def test_a_long_removal_from_a_long_key_is_refused_alone_in_a_transaction(
    limited: Server, monkeypatch: pytest.MonkeyPatch, filling: str, removal: str, use: str
) -> None:
    """The next command would write all its slices in the same tick."""
    use_small_limits(monkeypatch)
    filling, removal, use = (one.replace("KEY", LONG_KEY) for one in (filling, removal, use))
    if filling[0] == "X":
        limited.reply(f"XGROUP CREATE {LONG_KEY} g 0 MKSTREAM")
    for name in NAMES:
        limited.reply(filling.format(name))
    replies = limited.reply("MULTI", "SET other 1", removal, use, "EXEC")
    assert str(replies).count("ERR key is too long for") == 1
    assert "ERR" not in str(limited.reply(removal)) + str(limited.reply(use))
    assert limited.restarted().reply("GET other") == "1"


def test_a_transaction_can_remove_all_elements_of_a_long_key(
    limited: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    use_small_limits(monkeypatch)
    for name in NAMES:
        limited.reply(f"RPUSH {LONG_KEY} {name}")
    assert limited.reply("MULTI", f"LTRIM {LONG_KEY} 1 0", "EXEC") == ["OK"]


@pytest.mark.parametrize("added", [20, 1200])
@pytest.mark.parametrize("command", ["RENAME s KEY", "COPY s KEY", "SUNIONSTORE KEY s"])
def test_a_whole_value_for_a_long_key_is_refused_alone_in_a_transaction(
    limited: Server, command: str, added: int
) -> None:
    limited.reply("SADD s " + " ".join(map(str, range(added))))
    replies = limited.reply("MULTI", "SET other 1", command.replace("KEY", LONG_KEY), "EXEC")
    assert str(replies).count("ERR key is too long for") == 1
    assert limited.restarted().reply(f"EXISTS other s {LONG_KEY}") == 2


def test_a_draft_ends_when_other_writes_have_taken_its_room(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(large_collections, "_UNCHECKED_BYTES_MAX", 0)
    count = server.reclaim()
    assert not server.begin(server.slow, "RENAME h new")
    server.keyspace.large.spare_disk_bytes = -1
    assert "may use only 0 MB" in str(server.finish(server.slow)[0])
    assert (server.reply("EXISTS h"), server.reply("EXISTS new")) == (1, 0)
    assert server.reclaim() == count


def test_a_transaction_is_undone_if_it_gets_the_refusal_of_an_earlier_job(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The first COPY finds its destination when it runs again, and leaves its failed job."""
    monkeypatch.setattr(large_collections, "_UNCHECKED_BYTES_MAX", 0)
    transaction = "MULTI", "SELECT 0", "DEL new", "COPY h new", "DEL h", "EXEC"
    assert not server.begin(server.slow, "COPY h new", *transaction)
    server.client.send(line("SET new 1"))
    server.tick()
    server.keyspace.large.spare_disk_bytes = -1
    assert "was undone" in str(server.finish(server.slow)[-1])
    assert server.reply("EXISTS h new") == 2


def test_the_removal_of_a_range_continues_after_swapdb(server: Server) -> None:
    count = server.reclaim() - server.reply("LLEN l") + 1
    server.reply("LTRIM l -1 -1", "SWAPDB 0 1")
    assert server.reclaim() == count
