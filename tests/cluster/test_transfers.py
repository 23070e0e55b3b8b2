"""Snapshots between two real engines, with the tasks that the server runs."""

import errno
import logging
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from random import Random
from typing import Any

import pytest
import trio
from msgspec.structs import replace
from trio.testing import MockClock

from cluster import transfers
from cluster.identity import Endpoint
from cluster.metadata.values import MapMember
from cluster.replication import copies, installs
from cluster.replication.copies import Adopted
from cluster.replication.messages import (
    FileData,
    FileRequest,
    LaterTerm,
    Message,
    SnapshotOffer,
    SnapshotRequest,
    decode_messages,
    encode_messages,
)
from cluster.replication.options import ReplicationOptions
from cluster.replication.replicator import Replicator
from cluster.replication.sender import Write
from cluster.transfers import Transfers
from storage import WriteBatch
from storage.blocking import run_inline
from storage.engine import Engine
from storage.entry_format import KeyCounts, next_keyspace
from storage.filenames import table_name
from storage.group_log import GroupLog
from storage.keys import PACK_SHORT_KEY, keyspace_id_of
from storage.options import StorageOptions
from storage.records import encode_string, encode_tombstone, is_tombstone
from storage.snapshots import Snapshots
from storage.sstable.metadata import decode_metadata
from storage.wakeup import Wakeup
from tests.harness.crashable_files import CrashableFileSystem
from tests.harness.failing_files import FailWhile
from tests.sim.replication.maps import Maps, first_slot

KEYS = {1: 150, 2: 50, 3: 0}
BYTES_PER_S = 20_000
OPTIONS = StorageOptions(
    "simulated",
    segment_bytes_override=16384,
    table_bytes_override=8192,
    block_bytes=512,
    workers=0,
    cache_size_mb=1,
    replication_backlog_mb=0,
)


@pytest.fixture(autouse=True)
def small_pieces(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transfers, "PIECE_BYTES", 2000)
    monkeypatch.setattr(transfers, "RECLAIM_AFTER_S", 0.5)


def key(number: int, group: int = 1, keyspace: int = 0) -> bytes:
    return PACK_SHORT_KEY[3](first_slot(group) + number % 3, keyspace, b"%03d" % number)


class Node:
    def __init__(self, name: str, request_tick: Callable[[], None]) -> None:
        self.files, wakeup = CrashableFileSystem(), Wakeup()
        engine = self.engine = Engine(OPTIONS, self.files, run_blocking=run_inline)
        self.core = Replicator(
            name, ReplicationOptions(), engine.groups, {}, boot="1", random=Random(name), now=0,
            on_background_work=wakeup.ring,
        )  # fmt: skip
        self.transfers = Transfers(
            self.core.state, engine, wakeup, request_tick, lambda: BYTES_PER_S, lambda: 0
        )
        self.writes: list[Write] = []
        self.epoch = self.save_number = 0
        self.is_journal_slow = False

    def records(self, keyspace: int = 0) -> dict[bytes, bytes]:
        pairs = self.engine.store.scan(b"", b"\xff")
        return {k: r for k, r in pairs if keyspace_id_of(k) == keyspace and not is_tombstone(r)}

    def tables(self) -> list[str]:
        return [name for name in self.files.names() if name.endswith(".sst")]


class Pair:
    """A has had keys before it formed a cluster. B should get copies of them."""

    def __init__(self) -> None:
        self.wakeup = Wakeup()
        self.a, self.b = Node("A", self.wakeup.ring), Node("B", self.wakeup.ring)
        self.maps = Maps(dict.fromkeys(KEYS, "A"))
        self.change: Callable[[Message], Message] = lambda message: message
        #: If set, pieces are collected here instead of being delivered.
        self.held: list[Message] | None = None
        self.want("AB")
        self.connect()

    def want(self, names: str) -> None:
        for number in KEYS:
            self.maps.move(number, names)

    def connect(self) -> None:
        """Begin a new connection. What was not sent yet is lost."""
        for node, peer in ((self.a, "B"), (self.b, "A")):
            for link in list(node.core.state.links.values()):
                node.core.disconnect(link, trio.current_time())
            node.core.connect(peer, trio.current_time())

    async def run_until(self, condition: Callable[[], object]) -> None:
        with trio.fail_after(60):
            while not condition():
                self._tick(self.a, self.b)
                self._tick(self.b, self.a)
                await self.wakeup.wait(0.05)

    def _tick(self, node: Node, peer: Node) -> None:
        now, core = trio.current_time(), node.core
        if node.epoch != self.maps.newest.epoch:
            node.epoch = self.maps.newest.epoch
            core.place(self.maps.newest, now, Adopted(KeyCounts(0, sum(KEYS.values()), 0), 1))
        result, node.writes = core.finish(now, node.writes), []
        assert result.error is None
        if result.save is not None:
            node.save_number = result.save.number
        if core.state.saved_number < node.save_number and not node.is_journal_slow:
            core.saved(node.save_number)
        if command := core.take_reports():
            self.maps.report_all(command)
        for _, messages in result.messages:
            if self.held is not None:
                self.held += [it for it in messages if isinstance(it, FileData)]
                messages = [it for it in messages if not isinstance(it, FileData)]
            received = decode_messages(encode_messages([*map(self.change, messages)]))
            peer.core.receive(peer.core.state.links[core.state.name], received, now)

    async def run_halfway(self) -> None:
        receiving = self.b.transfers.receiving
        await self.run_until(lambda: 1 in receiving and receiving[1].done_bytes > 10_000)

    async def run_to_end(self, voters: str = "AB") -> None:
        await self.run_until(
            lambda: all(p.voters == tuple(voters) for p in self.maps.newest.partitions.values())
        )

    async def write(self, effects: list[tuple[bytes, bytes]], *counts: KeyCounts) -> None:
        self.a.writes.append(Write(self.a.core.groups[1], 2, effects, counts))
        await self.run_until(lambda: not self.a.writes)

    async def make_remote_copies(self) -> None:
        """Leaves A as the only voter, and gives B a remote copy of each partition."""
        self.want("A")
        copied = {
            n: replace(p, placements=(*p.placements, ("far", ("B",))))
            for n, p in self.maps.newest.partitions.items()
        }
        members = {name: MapMember(name, Endpoint(name, 1)) for name in "AB"}
        self.maps.change(partitions=copied, members=members, settings={"copies far": "1"})
        await self.run_until(lambda: self.b.transfers.installed == 3)

    async def miss_splits(self, *numbers: int) -> None:
        """Cuts B off, and splits these partitions. B then needs snapshots of them and of 1."""
        self.change, maps = lambda _: LaterTerm(1, 0), self.maps
        for number in numbers:
            maps.split(number)
            await self.run_until(lambda: all(p.voters for p in maps.newest.partitions.values()))
        await self.write([(key(0), encode_string(2, b"new"))])
        await self.a.engine.flush()
        for number in (1, numbers[0]):
            log = self.a.core.groups[number].log
            log.forget(log.applied)


@asynccontextmanager
async def running() -> AsyncIterator[Pair]:
    pair, random = Pair(), Random(1)
    async with trio.open_nursery() as nursery:
        for node in (pair.a, pair.b):
            await nursery.start(node.engine.run)
            nursery.start_soon(node.transfers.run)
        batch = WriteBatch()
        for group, count in KEYS.items():
            batch.entries += [
                (key(n, group), encode_string(1, random.randbytes(200))) for n in range(count)
            ]
        pair.a.engine.store.commit(batch)
        yield pair
        nursery.cancel_scope.cancel()


@pytest.mark.parametrize("are_lost", [False, True])
async def test_late_pieces_are_sent_once_and_lost_ones_again(
    autojump_clock: MockClock, are_lost: bool
) -> None:
    """On a slow link, repetitions would delay the next pieces, which causes more of them."""
    async with running() as pair:
        await pair.run_halfway()
        pair.held, until = [], trio.current_time() + 30
        await pair.run_until(lambda: trio.current_time() > until)
        held, pair.held = pair.held, None
        assert len({(it.transfer, it.file, it.offset) for it in held}) == len(held) > 0
        if not are_lost:
            pair.b.core.receive(pair.b.core.state.links["A"], held, trio.current_time())
        await pair.run_to_end()
        assert pair.b.records() == pair.a.records()
        assert (pair.a.transfers.sent_bytes > pair.b.transfers.received_bytes) == are_lost


async def test_requests_for_pieces_survive_a_long_script_of_the_sender(
    autojump_clock: MockClock,
) -> None:
    """The sender then reads them together with all messages that the waiting receiver has sent."""
    unread: list[Message] = []

    def hold(message: Message) -> Message:
        if not isinstance(message, FileRequest):
            return message
        unread.append(message)
        return replace(message, file=99)  # only shows that the receiver is alive

    async with running() as pair:
        await pair.run_halfway()
        pair.change, until = hold, trio.current_time() + 35
        await pair.run_until(lambda: trio.current_time() > until)
        pair.change = lambda message: message
        pair.a.core.receive(pair.a.core.state.links["B"], unread, trio.current_time())
        await pair.run_to_end()
        assert trio.current_time() < until + 10


async def test_partitions_move_at_the_allowed_speed_and_leave_no_files(
    autojump_clock: MockClock,
) -> None:
    async with running() as pair:
        expected = pair.a.records()
        pair.want("B")
        await pair.run_to_end("B")
        assert pair.b.records() == expected
        assert {n: group.log.counts.keys for n, group in pair.b.core.groups.items()} == KEYS
        # The largest partition is first written and then sent, both at this speed.
        assert 1.5 < trio.current_time() / (pair.b.transfers.received_bytes / BYTES_PER_S) < 2.7
        size = pair.b.engine.snapshots.size_bytes(pair.b.core.groups[1].log.slots)
        assert size == pytest.approx(KEYS[1] * 230, rel=0.2)
        assert pair.a.tables()
        await pair.run_until(lambda: not pair.a.tables())
        assert not pair.a.records()


async def test_changes_during_a_snapshot_follow_although_there_is_no_backlog(
    autojump_clock: MockClock,
) -> None:
    async with running() as pair:
        await pair.run_halfway()
        await pair.write([(key(0), encode_tombstone(2)), (key(1), encode_string(2, b"new"))])
        await pair.a.engine.flush()
        await pair.run_to_end()
        assert key(0) not in pair.b.records()
        assert pair.b.records() == pair.a.records()
        assert pair.b.transfers.installed == len(KEYS)


async def test_flushall_during_a_snapshot(autojump_clock: MockClock) -> None:
    async with running() as pair:
        await pair.run_halfway()
        counts = KeyCounts(next_keyspace(0), 1, 0)
        effects = [(key(0, keyspace=counts.keyspace), encode_string(2, b"new"))]
        await pair.write(effects, counts)
        await pair.run_to_end()
        assert pair.b.core.groups[1].log.counts == counts
        assert pair.b.records(counts.keyspace) == dict(effects)


async def test_a_transfer_continues_on_a_new_connection(autojump_clock: MockClock) -> None:
    async with running() as pair:
        await pair.run_halfway()
        await pair.run_until(lambda: pair.a.core.state.links["B"].messages)
        pair.connect()
        await pair.run_to_end()
        assert pair.b.records() == pair.a.records()
        assert pair.b.transfers.received_bytes == sum(map(pair.b.files.size, pair.b.tables()))


async def test_a_cancelled_move_leaves_nothing_behind(autojump_clock: MockClock) -> None:
    async with running() as pair:
        await pair.run_halfway()
        pair.want("A")
        await pair.run_until(lambda: not pair.b.tables() and not pair.a.transfers.sending)
        assert not pair.b.core.groups
        assert len(pair.a.tables()) == sum(
            level.tables for level in pair.a.engine.statistics().levels
        )


@pytest.mark.parametrize("what", ["data", "a bit", "metadata", "slots", "cluster"])
async def test_a_damaged_snapshot_is_fetched_again(
    autojump_clock: MockClock, what: str, caplog: pytest.LogCaptureFixture
) -> None:
    def damage(message: Message) -> Message:
        match what, message:
            case "data", FileData():
                return replace(message, data=message.data[::-1])
            case "a bit", FileData(offset=0, data=data):
                # In a block, which installing the table does not read.
                return replace(message, data=bytes([data[0] ^ 1]) + data[1:])
            case "metadata", SnapshotOffer():
                return replace(message, tables=[table[:-3] for table in message.tables])
            case "slots", SnapshotOffer():
                return replace(message, state=replace(message.state, slots=((99, 99),)))
            case "cluster", SnapshotOffer():
                return replace(message, state=replace(message.state, cluster="other"))
        return message

    async with running() as pair:
        intact, pair.change = pair.change, damage
        await pair.run_until(lambda: "Partition 1 cannot be copied" in caplog.text)
        assert not pair.b.records()
        pair.change = intact
        await pair.run_to_end()
        assert pair.b.records() == pair.a.records()
        assert all(g.slots == pair.a.core.groups[n].slots for n, g in pair.b.core.groups.items())


async def test_a_snapshot_that_is_damaged_on_the_senders_disk_is_made_again(
    autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    def damage(message: Message) -> Message:
        if isinstance(message, SnapshotOffer) and message.tables and not caplog.text:
            table = decode_metadata(message.tables[0])
            pair.a.files.open_append(table_name(table.number)).write_at(100, bytes(100))
        return message

    async with running() as pair:
        pair.change = damage
        await pair.run_to_end()
        assert pair.b.records() == pair.a.records()
        assert "the file of a snapshot is damaged" in caplog.text


async def test_a_snapshot_that_is_damaged_on_the_receivers_disk_is_fetched_again(
    autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    def damage(number: int, call: str, name: str) -> None:
        if call == "sync" and name.endswith(".sst") and not caplog.text:
            pair.b.files.open_append(name).write_at(100, bytes(100))

    async with running() as pair:
        pair.b.files.on_call = damage
        await pair.run_to_end()
        assert pair.b.records() == pair.a.records()
        assert "it differs from what was written" in caplog.text


async def test_a_snapshot_that_cannot_be_installed_is_removed_and_fetched_again(
    autojump_clock: MockClock, caplog: pytest.LogCaptureFixture
) -> None:
    async with running() as pair:
        await pair.run_halfway()
        fault = FailWhile(errno.EIO, lambda call, name: call != "read" and name.endswith(".wal"))
        pair.b.files.on_call = fault
        await pair.run_until(lambda: "Partition 1 cannot be copied" in caplog.text)
        fault.active = False
        await pair.run_to_end()
        assert pair.b.records() == pair.a.records()
        levels = pair.b.engine.statistics().levels
        assert len(pair.b.tables()) == sum(level.tables for level in levels)


@pytest.mark.parametrize("work", ["count_error", "reclaim"])
async def test_work_in_the_background_is_repeated_after_a_disk_error(
    autojump_clock: MockClock, work: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def fail_once(*_: object) -> None:
        monkeypatch.setattr(Snapshots, work, original)
        raise OSError(errno.EIO, "Input/output error")

    original = getattr(Snapshots, work)
    monkeypatch.setattr(Snapshots, work, fail_once)
    async with running() as pair:
        pair.want("B")
        await pair.run_to_end("B")
        await pair.run_until(lambda: not pair.a.tables())
        assert getattr(Snapshots, work) is original
        assert {n: group.log.counts.keys for n, group in pair.b.core.groups.items()} == KEYS


@pytest.mark.parametrize("other", ["arrives", "is cancelled", "is lost"])
async def test_the_snapshot_of_one_part_of_a_split_waits_for_the_other(
    other: str, autojump_clock: MockClock
) -> None:
    async with running() as pair:
        a, b, maps = pair.a, pair.b, pair.maps
        await pair.make_remote_copies()
        old, held = b.records(), {"B"}
        pair.change = lambda message: message if not held else LaterTerm(1, 0)
        maps.split(1)
        await pair.run_until(lambda: maps.newest.partitions[4].voters)
        await pair.write([(key(0), encode_string(2, b"new"))])
        await a.engine.flush()
        a.core.groups[1].log.forget(a.core.groups[1].log.applied)

        def hold_back(message: Message) -> Message:
            is_held = held and isinstance(message, SnapshotRequest) and message.group == 4
            return LaterTerm(1, 0) if is_held else message

        pair.change, before = hold_back, b.transfers.received_bytes
        pair.connect()
        end = trio.current_time() + 30
        await pair.run_until(lambda: trio.current_time() > end)
        waiting = b.transfers.received_bytes - before
        assert waiting > 15_000 and b.records() == old and b.transfers.installed == 3
        if other == "is lost":
            part = maps.newest.partitions[4]
            copies.detach(a.core.state, a.core.groups[4])  # as if X had had this copy
            a.core.state.dropping[4] = 0
            placed = ((part.placements[0][0], ("B",)),)
            lost = replace(part, placements=placed, voters=("B", "X"), configuration=9)
            maps.change(lost, removed=("X",))
            await pair.run_until(lambda: maps.newest.partitions[4].voters == ("B",))
            assert b.transfers.installed == 4
            assert b.records() == old | {key(0): encode_string(2, b"new")}
            return
        if other == "is cancelled":
            pair.want("A")
            maps.move(4, "A")
            await pair.run_until(lambda: not b.tables())
            return
        held.clear()
        await pair.run_until(lambda: b.transfers.installed == 5 and b.records() == a.records())
        assert b.transfers.received_bytes - before < 2 * waiting, "nothing is sent twice"


async def test_waiting_snapshots_do_not_hold_up_the_missing_parts_of_their_split(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With many parts, or on a busy node, trying all of them takes longer than `retry_s`."""
    begin_install = installs.begin_install

    def begin_slowly(*arguments: Any) -> installs.Install | None:
        autojump_clock.jump(0.3)
        return begin_install(*arguments)

    async with running() as pair:
        a, b = pair.a, pair.b
        await pair.make_remote_copies()
        await pair.miss_splits(1, 1, 4)
        monkeypatch.setattr(installs, "begin_install", begin_slowly)
        b.core.state.options = ReplicationOptions(retry_s=0.1)
        pair.change = lambda message: message
        pair.connect()
        await pair.run_until(lambda: b.transfers.installed == 3 + 4)
        await pair.run_until(lambda: b.records() == a.records())


async def test_waiting_snapshots_are_tried_only_a_few_times_a_second(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A try blocks the node for a time that grows with the number of waiting snapshots."""
    tries: list[float] = []
    async with running() as pair:
        await pair.make_remote_copies()
        await pair.miss_splits(1, 1, 4)
        monkeypatch.setattr(
            installs, "begin_install", lambda *_: tries.append(trio.current_time())
        )
        pair.b.core.state.options = ReplicationOptions(retry_s=0.1)
        pair.change = lambda message: message
        pair.connect()
        await pair.run_until(lambda: len(tries) >= 40)
        assert tries[39] - tries[19] > 3


async def test_downloads_do_not_hold_up_a_waiting_snapshot(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its partition may have lost its majority, and is then not served until the installation."""
    begin_install, make = installs.begin_install, Snapshots.make
    tries: list[float] = []

    def refuse_once(state: Any, need: copies.Need, received: Any) -> installs.Install | None:
        if need.group.number == 1:
            tries.append(trio.current_time())
            if len(tries) == 1:
                return None
        return begin_install(state, need, received)

    async def make_slowly(*arguments: Any) -> Any:
        await trio.sleep(5)
        return await make(*arguments)

    async with running() as pair:
        a, b = pair.a, pair.b
        await pair.make_remote_copies()
        await pair.miss_splits(2, 2, 4)
        monkeypatch.setattr(installs, "begin_install", refuse_once)
        monkeypatch.setattr(Snapshots, "make", make_slowly)
        pair.change = lambda message: message
        pair.connect()
        await pair.run_until(lambda: len(tries) == 2)
        assert tries[1] - tries[0] < 3
        await pair.run_until(lambda: b.records() == a.records())


@pytest.mark.parametrize("work", ["make", "count_error"])
async def test_work_that_a_split_interrupts_is_repeated_without_an_alarm(
    autojump_clock: MockClock,
    work: str,
    caplog: pytest.LogCaptureFixture,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    flush, is_flushing, is_split = Engine.flush, trio.Event(), trio.Event()

    async def slow_flush(engine: Engine) -> None:
        await flush(engine)
        if engine.groups.logs:
            is_flushing.set()
            await is_split.wait()

    monkeypatch.setattr(Engine, "flush", slow_flush)
    caplog.set_level(logging.INFO)
    async with running() as pair:
        groups = pair.a.core.groups
        if work == "count_error":
            pair.want("A")
        await pair.run_until(is_flushing.is_set)
        slots = groups[1].log.slots
        pair.maps.split(1)
        await pair.run_until(lambda: groups[1].log.slots != slots)
        is_split.set()
        await pair.run_to_end("AB" if work == "make" else "A")
        await pair.run_until(lambda: not any(group.log.is_estimate for group in groups.values()))
    assert "partition 1 has changed during the flush" in caplog.text
    assert max(record.levelno for record in caplog.records) < logging.WARNING


async def test_a_snapshot_is_installed_only_when_the_journal_has_the_end_of_the_old_log(
    autojump_clock: MockClock,
) -> None:
    async with running() as pair:
        await pair.run_halfway()
        pair.b.is_journal_slow, end = True, trio.current_time() + 10
        await pair.run_until(lambda: trio.current_time() > end)
        assert 1 in pair.b.core.state.installing and 1 not in pair.b.engine.groups.logs
        pair.b.is_journal_slow = False
        await pair.run_to_end()


async def test_keys_are_not_reclaimed_before_their_partitions_have_adopted_them(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running() as pair:
        expected = pair.a.records()
        pair.a.engine.store.group_logs.has_dropped = True  # as after leaving another cluster
        with monkeypatch.context() as patch:
            patch.setattr(copies, "create_copies", lambda *_: None)
            await pair.run_until(lambda: trio.current_time() > 30)
        pair.a.core.state.review()
        await pair.run_to_end()
        assert pair.b.records() == expected


async def test_an_empty_partition_does_not_adopt_the_keys_of_the_one_that_it_replaces(
    autojump_clock: MockClock,
) -> None:
    async with running() as pair:
        await pair.run_to_end()
        groups, empty = pair.a.core.groups, replace(pair.maps.all[0].partitions[1], number=4)
        partitions = {**pair.maps.newest.partitions, 4: empty}
        del partitions[1]
        pair.maps.change(partitions=partitions, next_partition=5)
        await pair.run_until(lambda: 4 in groups and not groups[4].log.is_estimate)
        assert groups[4].log.counts.keys == 0


async def test_a_count_from_before_a_split_is_not_used(
    autojump_clock: MockClock, monkeypatch: pytest.MonkeyPatch
) -> None:
    count_error, is_counted, is_split = Snapshots.count_error, trio.Event(), trio.Event()

    async def count_slowly(snapshots: Snapshots, log: GroupLog) -> KeyCounts:
        correction = await count_error(snapshots, log)
        is_counted.set()
        await is_split.wait()
        return correction

    monkeypatch.setattr(Snapshots, "count_error", count_slowly)
    async with running() as pair:
        groups = pair.a.core.groups
        pair.want("A")
        await pair.run_until(is_counted.is_set)
        pair.maps.split(1)
        await pair.run_until(lambda: pair.maps.newest.partitions[4].voters)
        is_split.set()
        await pair.run_until(lambda: not any(group.log.is_estimate for group in groups.values()))
        assert [groups[number].log.counts.keys for number in (1, 4)] == [100, 50]
