"""A group or consumer with many records is removed at once, and deleted in slices."""

from __future__ import annotations

import errno
from collections.abc import Iterator
from itertools import pairwise
from typing import Any

import attrs
import msgspec
import pytest
import trio

from storage import WriteBatch
from storage.keys import metadata_key
from storage.records import decode_record, encode_record
from tests.harness.collection_model import use_small_limits
from tests.harness.documents import hex_example
from tests.harness.failing_files import fail_at
from tests.harness.on_disk import keep_on_disk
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


@pytest.mark.parametrize("ranges", [[[1, 22]], [[1, 104]], [[200, 24]], [[3, 1], [0, 1]]])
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
