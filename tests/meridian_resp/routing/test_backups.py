"""The commands behind backup and restore, while partitions change, in virtual time."""

import errno
import math
import struct
from typing import Any

import attrs
import hiredis
import msgspec
import pytest
import trio
from msgspec.structs import replace
from trio.abc import Clock

from cluster.slots import slot_of
from meridian_resp.server.backups import IDLE_S, OPEN_MAX
from meridian_resp.transfer.backups import Opened
from storage.keys import DRAFT_MARKER, parse_key
from storage.records import HEADER_BYTES, Record, RecordType, decode_record, encode_record
from tests.harness.failing_files import FailWhile
from tests.harness.joined_servers import Client, JoinedServers, joined
from tests.harness.simulated_server import request
from tests.meridian_resp.routing.test_disk_space import TAG, save
from tests.meridian_resp.routing.test_migrate import Change, hand_over, move, split
from tests.meridian_resp.types.streams.test_group_removal import index_of
from tests.sim.replication.maps import Maps

SLOT = slot_of(TAG.encode())
FIELDS = " ".join(f"field{number} value{number}" for number in range(200))


def connect(servers: JoinedServers, number: int) -> Client:
    client = servers.connect(number)
    client._reader = hiredis.Reader(notEnoughData=...)  # blocks are no text
    return client


async def open_backup(client: Client) -> Opened:
    return msgspec.json.decode(await client.ask(f"MERIDIAN BACKUP-OPEN {SLOT}"), type=Opened)


async def read_block(client: Client, opened: Opened, number: int = 0) -> Any:
    return await client.ask(f"MERIDIAN BACKUP-READ {SLOT} {opened.identifier} {number}")


async def records_of(client: Client, opened: Opened) -> list[tuple[bytes, bytes]]:
    is_last, _, block = await read_block(client, opened)
    assert is_last
    return msgspec.msgpack.decode(block)


def pins(servers: JoinedServers, number: int) -> int:
    return servers[number].engine._table_set._versions.statistics().pins


async def large_value(servers: JoinedServers, command: str) -> tuple[bytes, list[bytes]]:
    """Returns the arguments that restore what a command creates. The key is then deleted."""
    client = connect(servers, 4)
    await client.ask(command)
    (key, record), *elements = await records_of(client, await open_backup(client))
    await client.ask(f"DEL {TAG}")
    return record, [x for at, one in elements for x in (at[len(key) + 8 :], one[HEADER_BYTES:])]


async def test_later_writes_and_compactions_do_not_change_an_open_backup(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = connect(servers, 4)
    await client.ask(f"HSET {TAG} {FIELDS}", f"HSET {{{TAG}}}gone {FIELDS}", "SAVE")
    await client.ask(f"SET {TAG} then", f"DEL {{{TAG}}}gone")
    opened = await open_backup(client)
    for number in range(10):
        await client.ask("FLUSHALL", f"SET {TAG} {number}")
        await save(servers)
    assert servers[1].engine.statistics().compactions
    found = [
        (parse_key(k).user_key, r[HEADER_BYTES:]) for k, r in await records_of(client, opened)
    ]
    assert found == [(TAG.encode(), b"then")]
    await trio.sleep(0.1)
    assert not pins(servers, 1)


async def test_a_write_at_one_is_included_once_it_is_committed(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = connect(servers, 1)
    await client.ask(f"SET {TAG} old", "SAVE")
    servers.isolate(1)
    assert await client.ask(f"CONSISTENCY ONE SET {TAG} new") == b"OK"
    client.send(f"MERIDIAN BACKUP-OPEN {SLOT}")
    await trio.sleep(0.2)
    servers.heal()
    opened = msgspec.json.decode(*await client.replies(1), type=Opened)
    assert [record[HEADER_BYTES:] for _, record in await records_of(client, opened)] == [b"new"]


@pytest.mark.parametrize("suffix", [".sst", ""])
async def test_a_cluster_with_full_disks_is_backed_up(
    servers: JoinedServers, autojump_clock: Clock, suffix: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("storage.backups._COPIED_RECORDS_MAX", 0)
    client = connect(servers, 1)
    await client.ask(f"SET {TAG} old", f"SET {{{TAG}}}gone 1", "SAVE")
    await client.ask(f"SET {TAG} new", f"DEL {{{TAG}}}gone")
    await trio.sleep(1)
    for server in servers.running.values():
        server.files.on_call = FailWhile(errno.ENOSPC, lambda _, name: suffix in name)
    opened = await open_backup(client)
    assert [record[HEADER_BYTES:] for _, record in await records_of(client, opened)] == [b"new"]
    await trio.sleep(0.1)
    assert not pins(servers, 1)


async def test_the_copy_of_the_memtables_has_only_committed_writes(
    servers: JoinedServers, autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("storage.backups._COPIED_RECORDS_MAX", 0)
    client = connect(servers, 1)
    await client.ask(f"SET {TAG} before")
    servers[1].files.on_call = FailWhile(errno.ENOSPC, lambda _, name: ".sst" in name)
    client.send(f"MERIDIAN BACKUP-OPEN {SLOT}")
    await trio.sleep(1)
    await servers.ask(1, f"SET {TAG} committed")
    await trio.sleep(8.8)  # the flush is given up after ten seconds
    servers.isolate(1)
    assert await servers.ask(1, f"CONSISTENCY ONE SET {TAG} uncommitted") == "OK"
    await trio.sleep(0.3)
    servers.heal()
    opened = msgspec.json.decode(*await client.replies(1), type=Opened)
    ((_, record),) = await records_of(client, opened)
    assert record[HEADER_BYTES:] == b"committed"


async def test_a_partition_with_few_new_records_waits_for_no_flush(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    """Under heavy writes each flush takes seconds, and each partition would need its own."""
    client, flushes = connect(servers, 1), servers[1].engine.statistics().flushes
    for value in (b"first", b"second"):
        await client.ask(request("SET", TAG, value))
        ((_, record),) = await records_of(client, await open_backup(client))
        assert record[HEADER_BYTES:] == value
    assert servers[1].engine.statistics().flushes == flushes


async def test_a_leader_that_is_cut_off_opens_no_backup(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    servers.isolate(1)
    assert "NOQUORUM" in str(await connect(servers, 1).ask(f"MERIDIAN BACKUP-OPEN {SLOT}"))


async def test_no_block_is_skipped_or_repeated(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    client = connect(servers, 4)
    await client.ask(*[f"SET {{{TAG}}}{number} {'x' * 100_000}" for number in range(4)])
    opened = await open_backup(client)
    assert str(await read_block(client, opened, 1)).startswith("TRYAGAIN")
    assert (await read_block(client, opened, 0))[0] == 0
    assert str(await read_block(client, opened, 0)).startswith("TRYAGAIN")
    assert (await read_block(client, opened, 1))[0] == 1


async def test_two_requests_for_a_block_do_not_share_its_records(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    first, second = connect(servers, 1), connect(servers, 1)
    await first.ask(f"SET {TAG} 1")
    opened = await open_backup(first)
    for client in (first, second):
        client.send(f"MERIDIAN BACKUP-READ {SLOT} {opened.identifier} 0")
    replies = await first.replies(1) + await second.replies(1)
    ((is_last, _, block),) = [one for one in replies if not str(one).startswith("TRYAGAIN")]
    assert is_last and len(msgspec.msgpack.decode(block)) == 1


async def test_tables_are_released_when_the_client_is_gone(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    own, other = connect(servers, 1), connect(servers, 4)
    await open_backup(own)
    for _ in range(OPEN_MAX - 1):
        await open_backup(other)
    assert "are open" in str(await other.ask(f"MERIDIAN BACKUP-OPEN {SLOT}"))
    await own.ask("QUIT")
    servers.kill(4)
    await trio.sleep(2)
    assert pins(servers, 1) == OPEN_MAX - 1
    await trio.sleep(IDLE_S)
    assert not pins(servers, 1)


async def test_requests_are_forwarded_although_clients_are_redirected(
    autojump_clock: Clock,
) -> None:
    async with joined(cluster_redirects=True) as servers:
        assert (await open_backup(connect(servers, 2))).slots == ((0, 5460),)


async def test_older_nodes_get_no_requests(servers: JoinedServers, autojump_clock: Clock) -> None:
    servers.set_map(replace(servers.map, protocol=4, epoch=servers.map.epoch + 1))
    for command in ("BACKUP-OPEN 0", "RESTORE-ELEMENTS key 0"):
        assert "are upgraded" in str(await servers.ask(4, f"MERIDIAN {command}"))


@pytest.mark.parametrize("change", [hand_over, move, split])
async def test_a_large_key_is_restored_across_a_change(
    servers: JoinedServers, autojump_clock: Clock, change: Change
) -> None:
    record, elements = await large_value(servers, f"HSET {TAG} {FIELDS}")
    client = connect(servers, 3)
    draft = await client.ask(request("MERIDIAN", "RESTORE-ELEMENTS", TAG, 0, *elements[:100]))
    for _ in range(5):  # compaction must keep the elements
        await client.ask(f"INCR {{{TAG}}}n")
        await save(servers)
    await change(servers, Maps.starting_with(servers.map))
    assert await client.ask(f"EXISTS {TAG}") == 0
    more = request("MERIDIAN", "RESTORE-ELEMENTS", TAG, draft, *elements[100:200])
    last = request("MERIDIAN", "RESTORE-KEY", TAG, draft, record, *elements[200:])
    assert await client.pipeline(more, more, last, last) == [draft, draft, 1, 1]
    assert sorted(await client.ask(f"HGETALL {TAG}")) == sorted(FIELDS.encode().split())
    assert "are gone" in str(await client.ask(more))


@pytest.mark.parametrize(
    ("protocol", "count", "problem"),
    [(17, 3, ""), (16, 3, "needs protocol version 17"), (17, 2, "matches no group")],
)
async def test_a_stream_is_restored_without_the_group_that_was_being_removed(
    servers: JoinedServers, autojump_clock: Clock, protocol: int, count: int, problem: str
) -> None:
    await servers.ask(4, f"XADD {TAG} 1 f {'x' * 2000}", f"XGROUP CREATE {TAG} g 0")
    record, elements = await large_value(servers, f"XREADGROUP GROUP g c STREAMS {TAG} >")
    decoded = decode_record(record)
    *sizes, _ = msgspec.msgpack.decode(decoded.payload[1:])
    payload = b"\1" + msgspec.msgpack.encode([*sizes, [[index_of(1, b"g"), count]]])
    record = encode_record(attrs.evolve(decoded, payload=payload))
    servers.set_map(replace(servers.map, protocol=protocol, epoch=servers.map.epoch + 1))
    reply = await servers.ask(4, request("MERIDIAN", "RESTORE-KEY", TAG, 0, record, *elements))
    if problem:
        assert problem in str(reply)
    else:
        assert await servers.connect(4).pipeline(f"XLEN {TAG}", f"XINFO GROUPS {TAG}") == [1, []]


async def test_a_pending_removal_is_finished_after_a_restore(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    record, elements = await large_value(servers, f"RPUSH {TAG} {FIELDS}")
    decoded = decode_record(record)
    count, size, bounds, _ = msgspec.msgpack.decode(decoded.payload[1:])
    payload = b"\1" + msgspec.msgpack.encode([count, size, bounds, [[0, count - 1]]])
    record = encode_record(attrs.evolve(decoded, payload=payload))
    restore = request("MERIDIAN", "RESTORE-KEY", TAG, 0, record, *elements)
    assert await servers.ask(4, restore, f"LRANGE {TAG} 0 -1") == ["value199"]


async def test_a_key_is_not_created_without_its_elements(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    record, elements = await large_value(servers, f"HSET {TAG} {FIELDS}")
    client = connect(servers, 4)
    draft = await client.ask(request("MERIDIAN", "RESTORE-ELEMENTS", TAG, 0, *elements))
    assert await records_of(client, await open_backup(client)) == []
    await client.ask(f"SET {TAG} 1", "FLUSHALL")
    string = encode_record(Record(1, b"text"))
    for arguments in [
        (draft, record), (0, record), (0, b""), (0, string[:5]), (0, string, b"\1", b""),
        (0, record, b"\0", b""), (0, record, b"\1"), (-1, string),
        (0, struct.pack(">BQ", 0x10, 1)), (0, struct.pack(">BQ", 13, 1)),
    ]:  # fmt: skip
        reply = await client.ask(request("MERIDIAN", "RESTORE-KEY", TAG, *arguments))
        assert str(reply).startswith("ERR") and "internal" not in str(reply), arguments
    assert await client.ask(f"EXISTS {TAG}") == 0


async def test_a_flush_gives_up_a_draft_in_an_emptied_partition(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    record, elements = await large_value(servers, f"HSET {TAG} {FIELDS}")
    client = connect(servers, 4)
    await client.ask("FLUSHALL")
    draft = await client.ask(request("MERIDIAN", "RESTORE-ELEMENTS", TAG, 0, *elements))
    await client.ask("FLUSHALL")
    reply = await client.ask(request("MERIDIAN", "RESTORE-KEY", TAG, draft, record))
    assert "are gone" in str(reply)


async def test_a_draft_that_lacks_elements_does_not_become_a_key(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    record, elements = await large_value(servers, f"HSET {TAG} {FIELDS}")
    client = connect(servers, 4)
    draft = await client.ask(request("MERIDIAN", "RESTORE-ELEMENTS", TAG, 0, *elements[4:]))
    last = "MERIDIAN", "RESTORE-KEY", TAG, draft, record
    assert "199 elements" in str(await client.ask(request(*last, *elements[:2])))
    assert await client.ask(f"EXISTS {TAG}") == 0
    assert await client.ask(request(*last, *elements[:6])) == 1


async def test_a_value_that_no_command_can_create_is_refused(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    def packed(kind: int, elements: object) -> bytes:
        return encode_record(Record(1, b"\0" + msgspec.msgpack.encode([elements]), kind))

    def large(count: int) -> bytes:
        summary = msgspec.msgpack.encode([count, 1, [b"\1", b"\xff"], []])
        return encode_record(Record(1, b"\1" + summary, RecordType.SET, generation=1))

    unsorted_vector = struct.pack(">BQ8B", 0xC2, 1, 1, 2, 2, 0, 0, 1, 0, 0)
    for arguments in [
        [packed(RecordType.LIST, [])], [packed(RecordType.HASH, {})],
        [packed(RecordType.SORTED_SET, {b"m": math.nan})],
        [encode_record(Record(1, b"text", expiry_ms=1 << 63))],
        [large(1 << 63), b"\1", b""], [large(1), b"\1" * 1000, b""], [unsorted_vector, b"\1", b""],
    ]:  # fmt: skip
        reply = await servers.ask(4, request("MERIDIAN", "RESTORE-KEY", TAG, 0, *arguments))
        assert str(reply).startswith("ERR") and "internal" not in str(reply), arguments


async def test_an_expired_record_deletes_the_present_key(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    record = encode_record(Record(1, b"text", expiry_ms=1))
    restore = request("MERIDIAN", "RESTORE-KEY", TAG, 0, record)
    assert await servers.ask(4, f"SET {TAG} 1", restore) == 0
    assert await servers.ask(4, f"GET {TAG}") is None


async def test_an_element_cannot_replace_the_marker_of_its_draft(
    servers: JoinedServers, autojump_clock: Clock
) -> None:
    for suffix in (b"", DRAFT_MARKER):
        reply = await servers.ask(4, request("MERIDIAN", "RESTORE-ELEMENTS", TAG, 0, suffix, ""))
        assert reply == "ERR syntax error"
