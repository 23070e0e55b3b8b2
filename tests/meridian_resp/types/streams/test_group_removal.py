"""A group or consumer with many records is removed at once, and deleted in slices."""

import errno
from collections.abc import Iterator
from functools import partial
from itertools import islice, pairwise
from typing import Any

import attrs
import msgspec
import pytest
import trio
from crc32c import crc32c

from compat_tests.raw_client import parse
from meridian_resp.server.replaying import CannotApply
from meridian_resp.transfer.rdb import Key
from meridian_resp.types.streams.value import tag_of
from storage import WriteBatch
from storage.filenames import table_name
from storage.keys import SYSTEM_PREFIX, is_metadata_key, metadata_key
from storage.records import decode_record, encode_record, encode_tombstone
from storage.roll_forward import LoggedBatch, roll_forward
from tests.harness.collection_model import parsed, use_small_limits
from tests.harness.crashable_files import CrashableFileSystem
from tests.harness.documents import hex_example
from tests.harness.failing_files import fail_at
from tests.harness.on_disk import keep_on_disk
from tests.harness.simulated_server import SimulatedServer, line, request
from tests.meridian_resp.server.test_replaying import Replica
from tests.meridian_resp.types.test_large_collections import (
    Server,
    deliver,
    remove_groups_at_once,
    undo,
)
from tests.meridian_resp.types.test_on_disk import cold, is_whole

#: Commands for `server`, with their replies and the number of records that they remove.
REMOVALS = {
    "XGROUP DESTROY x g": (1, 103),
    "XGROUP DESTROY x h": (1, 103),
    "XGROUP DESTROY x crowd": (1, 24),
    "XGROUP DELCONSUMER x g many": (90, 91),
    "XGROUP DELCONSUMER x h few": (10, 11),
}
ONE_OF_EACH = ["XGROUP DESTROY x g", "XGROUP DELCONSUMER x g many"]
STATE = "XINFO STREAM x FULL COUNT 0"


def fill(server: Server) -> None:
    deliver(server)
    server.reply("XGROUP CREATE x crowd 0", "XREADGROUP GROUP crowd c0 COUNT 3 STREAMS x >")
    server.reply(*[f"XGROUP CREATECONSUMER x crowd c{number}" for number in range(1, 20)])


def state_after(*commands: str) -> Any:
    """Returns the state on a server that removes all records at once."""
    with pytest.MonkeyPatch.context() as during:
        remove_groups_at_once(during)
        reference = Server()
        fill(reference)
        return reference.reply(*commands, STATE)


def slices_of(server: Server) -> Iterator[None]:
    """Yields before each slice of the work that no command waits for."""
    while server.keyspace.large.shortened:
        yield
        server.keyspace.large.clean_up()
        server.reactor.end_tick()


def run_slices(server: Server, count: int) -> None:
    for _ in islice(slices_of(server), count + 1):
        pass


def index_of(position: int, group: bytes) -> int:
    """Returns the index of a group's removal, as the format document describes it."""
    return position * 2**32 + crc32c(b"\4" + tag_of(group))


def records_left(server: SimulatedServer) -> int:
    """Returns the length of the pending removal in the stored summary of the only key."""
    records = server.engine.store.scan(b"", SYSTEM_PREFIX)
    (record,) = [record for key, record in records if is_metadata_key(key)]
    *_, removals = msgspec.msgpack.decode(decode_record(record).payload[1:])
    return sum([count for _, count in removals])


def replica_during(server: Server, command: str) -> Replica:
    """Returns a replica that has applied a removal, and deleted its first slice."""
    replica = Replica()
    load_snapshot(replica, server)
    trio.run(replica.server.compact)
    trio.run(replica.apply, command)
    replica.server.node.keyspace.large.clean_up()
    replica.server.reactor.end_tick()
    return replica


def load_snapshot(replica: Replica, server: Server) -> None:
    payload = parse(server.ask(server.client, "DUMP x"))
    trio.run(replica.load, [Key(0, b"x", None, payload)], b"library")


def with_damaged_deliveries(files: CrashableFileSystem) -> CrashableFileSystem:
    """Returns a copy of a disk whose only table has a damaged block of pending entries of g."""
    files = files.process_clone()
    (name,) = [name for name in files.names() if name.endswith(".sst")]
    files.open_append(name).write_at(files.size(name) * 2 // 3, b"damage")
    return files


@pytest.fixture(params=["in memory", "on disk"])
def server(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Server:
    use_small_limits(monkeypatch)
    if request.param == "on disk":
        keep_on_disk(monkeypatch)
    made = Server()
    fill(made)
    assert is_whole(made, "x") == (request.param == "in memory")
    return made


@pytest.mark.parametrize("command", REMOVALS)
def test_no_tick_writes_more_than_a_slice(server: Server, command: str) -> None:
    (reply, removed), records = REMOVALS[command], len(server.elements())
    written = [server.keyspace.state.changes]
    assert server.reply(command) == reply
    written += [server.keyspace.state.changes for _ in slices_of(server)]
    assert max(new - old for old, new in pairwise(written)) <= 6
    assert len(server.elements()) == records - removed
    assert server.reply(STATE) == state_after(command)


@pytest.mark.parametrize("command", REMOVALS)
def test_a_kill_between_any_two_slices_keeps_the_removal(server: Server, command: str) -> None:
    expected, records = state_after(command), len(server.elements()) - REMOVALS[command][1]
    server.reply(command)
    for _ in slices_of(server):
        restarted = server.restarted()
        assert restarted.reply("XLEN x", STATE) == expected
        assert len(restarted.elements()) == records


@pytest.mark.parametrize("command", ONE_OF_EACH)
def test_a_point_in_time_between_two_slices_has_the_removal(server: Server, command: str) -> None:
    def is_after(offset: int, batch: LoggedBatch) -> bool:
        return batch.end_offset > offset

    server.reply(command)
    points = [(server.engine.appended_offset, records_left(server)) for _ in slices_of(server)]
    for offset, left in (points[0], points[20]):
        files = CrashableFileSystem()
        list(roll_forward(None, [server.files], files, partial(is_after, offset)))
        restored = Server(files)
        assert records_left(restored) == left > 0
        assert restored.reply("XLEN x", STATE) == state_after(command)


@pytest.mark.parametrize("is_newest", [True, False])
def test_a_lost_table_with_slices_brings_no_group_back(server: Server, is_newest: bool) -> None:
    """The slices run again, unless a newer summary counts them as done."""
    server = Server(server.files.process_clone(), level0_compaction_tables=5)
    server.reply("XGROUP DESTROY x g")
    for _ in range(3):
        run_slices(server, 5)
        trio.run(server.compact)
    files = server.files.process_clone()
    numbers = [number for number in range(100) if files.exists(table_name(number))]
    number = numbers[-1 if is_newest else -2]
    files.unlink(table_name(number))

    async def accept_loss() -> None:
        async with SimulatedServer(files=files).engine.maintenance() as tables:
            await tables.accept_loss(number, keep_doubtful=True)

    trio.run(accept_loss)
    repaired = Server(files)
    if is_newest:
        assert records_left(repaired) > records_left(server) > 0
        assert repaired.reply("XLEN x", STATE) == state_after("XGROUP DESTROY x g")
    else:
        assert "matches no group" in str(repaired.reply("XLEN x"))


@pytest.mark.parametrize("command", ONE_OF_EACH)
@pytest.mark.parametrize("copying", ["COPY x y", "RENAME x y", "DUMP x"])
def test_a_copy_after_a_restart_has_the_removal(
    server: Server, command: str, copying: str
) -> None:
    server.reply(command)
    run_slices(server, 5)
    server = server.restarted()
    assert records_left(server)
    reply = server.ask(server.client, copying)
    if copying == "DUMP x":
        server.ask(server.client, request("RESTORE", "y", 0, parse(reply)))
    assert server.restarted().reply("XINFO STREAM y FULL COUNT 0") == state_after(command)


@pytest.mark.parametrize("command", ONE_OF_EACH)
@pytest.mark.parametrize("restarts", [False, True])
def test_a_replica_finishes_the_removal_before_the_next_command(
    server: Server, command: str, restarts: bool
) -> None:
    later = "XGROUP CREATE x new 0", "XCLAIM x h many 0 1 TIME 5 RETRYCOUNT 2 FORCE JUSTID"
    replica = replica_during(server, command)
    if restarts:
        replica = Replica(replica.server.files.process_clone())
    assert 0 < records_left(replica.server) < REMOVALS[command][1]
    trio.run(replica.apply, *later)
    restarted = Replica(replica.server.files.process_clone())
    assert parsed(restarted.ask(STATE)) == [state_after(command, *later)]


@pytest.mark.parametrize("command", ONE_OF_EACH)
def test_a_snapshot_ends_the_removal_on_a_replica(server: Server, command: str) -> None:
    """The new primary still has the group and the consumer."""
    replica = replica_during(server, command)
    replica.client.send(line(STATE))
    replica.server.tick()
    assert not replica.client.take()
    load_snapshot(replica, server)
    replica.server.node.keyspace.large.clean_up()
    replica.server.reactor.end_tick()
    assert parsed(replica.ask()) == [state_after()]
    assert parsed(Replica(replica.server.files.process_clone()).ask(STATE)) == [state_after()]


@pytest.mark.parametrize("command", ONE_OF_EACH)
def test_a_read_that_finishes_the_removal_keeps_the_position_of_a_replica(
    server: Server, command: str
) -> None:
    """Otherwise the replica would need a snapshot after its next restart."""
    before = replica_during(server, command)
    replica = Replica(before.server.files.process_clone())
    replica.server.pass_s(60)
    assert parsed(replica.ask(STATE)) == [state_after(command)]
    restarted = Replica(replica.server.files.process_clone())
    assert not records_left(restarted.server)
    assert restarted.numbered.position == before.numbered.position


@pytest.mark.parametrize("command", ONE_OF_EACH)
def test_a_promoted_replica_gives_the_same_names_no_old_entries(
    server: Server, command: str
) -> None:
    later = "XGROUP CREATE x g 95", "XREADGROUP GROUP g many STREAMS x >"
    replica = Replica(replica_during(server, command).server.files.process_clone())
    assert replica.ask("REPLICAOF NO ONE") == b"+OK\r\n"
    assert records_left(replica.server)
    replica.ask(*later)
    restarted = Server(replica.server.files.process_clone())
    assert restarted.reply(STATE) == state_after(command, *later)


@pytest.mark.parametrize("command", ONE_OF_EACH)
def test_a_damaged_block_stops_the_removal_but_not_del(server: Server, command: str) -> None:
    trio.run(server.compact)
    server.reply(command)
    run_slices(server, 5)
    damaged = Server(with_damaged_deliveries(server.files))
    for one in ("XLEN x", "XGROUP CREATE x g 0", "XREAD BLOCK 0 STREAMS x $", "COPY x y"):
        assert "checksum does not match" in str(damaged.reply(one))
    assert "checksum does not match" in str(damaged.reply("MULTI", "XPENDING x g", "EXEC"))
    assert not damaged.keyspace.large.clean_up() and not damaged.keyspace.state.changes
    assert damaged.reply("DEL x") == 1
    fill(damaged)
    assert damaged.restarted().reply(STATE) == state_after()


def test_a_snapshot_replaces_a_damaged_removal_on_a_replica(server: Server) -> None:
    commands = "XGROUP DESTROY x g", "XGROUP CREATE x g 0"
    replica = Replica(with_damaged_deliveries(replica_during(server, commands[0]).server.files))
    with pytest.raises(CannotApply, match="checksum does not match"):
        trio.run(replica.apply, commands[1])
    server.reply(*commands)
    load_snapshot(replica, server)
    assert parsed(replica.ask(STATE)) == [state_after(*commands)]


def test_finishing_a_removal_after_a_restart_needs_no_load(server: Server) -> None:
    server.reply("XGROUP DESTROY x g")
    restarted = cold(server)
    assert restarted.reply("XLEN x") == 100
    assert not is_whole(restarted, "x")


def test_a_group_is_destroyed_in_the_tick_that_has_created_its_stream() -> None:
    server = Server()
    adding = [f"XADD x {number} f v" for number in range(1, 1301)]
    reading = ["XGROUP CREATE x g 0", *["XREADGROUP GROUP g c COUNT 650 STREAMS x >"] * 2]
    server.ask(server.client, "MULTI", *adding, *reading, "XGROUP DESTROY x g", "EXEC")
    restarted = server.restarted()
    assert (restarted.reply("XLEN x"), restarted.reply("XINFO GROUPS x")) == (1300, [])


def test_the_entries_count_in_full_during_a_removal(monkeypatch: pytest.MonkeyPatch) -> None:
    use_small_limits(monkeypatch)
    server = Server()
    server.reply(*[f"XADD x {number} f {'v' * 300}" for number in range(1, 101)])
    server.reply("XGROUP CREATE x g 0", "XREADGROUP GROUP g c STREAMS x >")
    during = server.reply("XGROUP DESTROY x g", "MEMORY USAGE x")
    assert server.keyspace.large.shortened
    assert during == pytest.approx(server.reply("XLEN x", "MEMORY USAGE x"), rel=0.01)


@pytest.mark.parametrize("command", REMOVALS)
def test_a_failed_append_undoes_only_its_own_tick(server: Server, command: str) -> None:
    undo(server, command)
    assert server.reply(STATE) == state_after()
    server.reply(command)
    assert server.begin(server.slow, "XLEN x") == []
    server.files.on_call = fail_at(server.files.calls + 1, errno.ENOSPC)
    server.tick()
    assert server.engine.refusal is not None
    trio.run(server.engine.background_step)
    for one in (server, server.restarted()):
        assert one.reply(STATE) == state_after(command)


@pytest.mark.parametrize("is_transaction", [False, True])
def test_removals_and_new_owners_of_the_same_names_follow_each_other(
    server: Server, is_transaction: bool
) -> None:
    commands = [
        "XGROUP DELCONSUMER x g many", "XREADGROUP GROUP g many STREAMS x 0", "XGROUP DESTROY x g",
        "XGROUP CREATE x g 50", "XREADGROUP GROUP g many STREAMS x >", "XGROUP DESTROY x h",
        "XTRIM x MAXLEN 60", "XGROUP DESTROY x crowd", "RENAME x y", "COPY y x",
    ]  # fmt: skip
    server.reply(*(["MULTI", *commands, "EXEC"] if is_transaction else commands))
    for one in (server, server.restarted()):
        assert one.reply(STATE) == state_after(*commands)


def test_other_keys_are_served_while_commands_on_the_stream_wait(server: Server) -> None:
    assert server.begin(server.slow, "XGROUP DESTROY x g", "XADD x 101 f v") == [1]
    assert server.begin(server.client, "SET other 1", "TYPE x") == ["OK", "stream"]
    assert server.slow.take() == b""
    assert server.finish(server.slow) == ["101-0"]


@pytest.mark.parametrize("removal", ["XGROUP DESTROY x g", "XTRIM x MAXLEN 1"])
def test_other_keys_are_served_before_a_transaction_with_dump(
    server: Server, removal: str
) -> None:
    """The export reads a key in this way if MEMORY USAGE, which omits the removal, is low."""
    server.reply(removal)
    restarted = server.restarted()
    restarted.slow.send(b"MULTI\r\nDUMP x\r\nEXEC\r\n")
    assert restarted.begin(restarted.client, "GET other") == [None]
    assert records_left(restarted)
    restarted.step()
    assert restarted.slow.take().endswith(restarted.ask(restarted.client, "DUMP x"))


def test_a_blocked_consumer_learns_that_its_group_is_gone(server: Server) -> None:
    assert server.begin(server.slow, "XREADGROUP GROUP g few BLOCK 0 STREAMS x >") == []
    server.reply("XGROUP DESTROY x g")
    assert str(server.finish(server.slow)[0]).startswith("NOGROUP")


def test_each_removal_has_one_event(server: Server) -> None:
    server.reply("CONFIG SET notify-keyspace-events Kt")
    server.begin(server.slow, "SUBSCRIBE __keyspace@0__:x")
    server.reply("XGROUP DELCONSUMER x g many", "XGROUP DESTROY x h", "XLEN x")
    events = [message[2] for message in server.finish(server.slow)]
    assert events == ["xgroup-delconsumer", "xgroup-destroy"]


def test_a_lost_record_does_not_turn_the_removal_against_another_consumer(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    use_small_limits(monkeypatch)
    server = Server()
    server.reply(*[f"XADD x {number} f v" for number in range(1, 101)], "XGROUP CREATE x g 0")
    lost, removed, kept = sorted([b"a", b"b", b"c"], key=tag_of)
    server.reply(f"XGROUP CREATECONSUMER x g {lost.decode()}")
    for name in (removed, kept):
        server.reply(f"XREADGROUP GROUP g {name.decode()} COUNT 50 STREAMS x >")
    server.reply(f"XGROUP DELCONSUMER x g {removed.decode()}")
    stored, batch = server.engine.store.scan(b"", SYSTEM_PREFIX), WriteBatch()
    batch.put(next(key for key, _ in stored if key.endswith(tag_of(lost))), encode_tombstone(0))
    server.engine.store.commit(batch)
    restarted = server.restarted()
    assert "matches no group" in str(restarted.reply("XLEN x"))
    assert restarted.elements() == server.elements()


@pytest.mark.parametrize(
    "ranges",
    [
        [[index_of(22, b"h"), 102]], [[index_of(22, b"h"), 104]], [[index_of(22, b"g"), 103]],
        [[index_of(200, b"h"), 103]], [[crc32c(b"\4"), 1]], [[index_of(22, b"h"), 103], [0, 1]],
    ],
)  # fmt: skip
def test_invalid_ranges_remove_nothing(server: Server, ranges: list[list[int]]) -> None:
    key, batch = metadata_key(0, b"x"), WriteBatch()
    record = decode_record(server.engine.store.get(key) or b"")
    *sizes, _ = msgspec.msgpack.decode(record.payload[1:])
    payload = b"\1" + msgspec.msgpack.encode([*sizes, ranges])
    batch.put(key, encode_record(attrs.evolve(record, payload=payload)))
    server.engine.store.commit(batch)
    restarted = server.restarted()
    problem = "matches no group" if len(ranges) == 1 else "several removed ranges"
    assert problem in str(restarted.reply("XLEN x"))
    assert restarted.elements() == server.elements()


def test_the_summary_is_that_of_the_format_document() -> None:
    server = Server()
    server.reply(*[f"XADD k {number} f v" for number in range(1, 2001)])
    server.reply("XGROUP CREATE k g 0")
    for _ in range(4):
        server.reply("XREADGROUP GROUP g c COUNT 500 STREAMS k >")
    server.reply("XGROUP DELCONSUMER k g c")
    record = decode_record(server.engine.store.get(metadata_key(0, b"k")) or b"")
    assert record.payload == hex_example("keys-and-records.md", "removed-consumer")
