"""The storage engine on the simulated disk, in place of the small store of `disk`."""

import errno
from collections.abc import Awaitable, Callable, Mapping, Sequence
from contextlib import suppress
from os import strerror
from random import Random

import attrs
import trio
import trio.testing

from cluster.replication.installs import Install
from storage.blocking import run_inline
from storage.engine import Engine
from storage.entry_format import KeyCounts, decode_header
from storage.errors import DiskFullError, StorageError, WriteRefusedError
from storage.group_log import GroupLog
from storage.group_state import Slots, key_ranges
from storage.options import StorageOptions
from tests.harness.crashable_files import MODES, CrashableFileSystem
from tests.sim.replication.disk import Disk, Killed, Records, Snapshot, without_obsolete

OPTIONS = StorageOptions(
    "simulated",
    segment_bytes_override=2048,
    wal_reserve_bytes=512,
    level0_compaction_tables=2,
    table_bytes_override=8192,
    block_bytes=512,
    cache_size_mb=1,
    workers=0,
    compaction_throughput_mb=0,
)


@attrs.define(eq=False)
class EngineDisk(Disk):
    """Files, and what is known of the entries in them."""

    files: CrashableFileSystem = attrs.field(factory=CrashableFileSystem)
    offsets: dict[tuple[int, int, int], int] = attrs.field(factory=dict)
    """Log offset behind each entry, by (group, index, term)."""
    is_appending: bool = False

    def open_store(self) -> EngineStore:
        self.files.on_call = None
        self.files.is_locked = False
        store = EngineStore(self)
        self.synced = store.synced_offset
        self.files.on_call = self.interfere
        return store

    def interfere(self, _: int, operation: str, name: str) -> None:
        """Fail or kill in the middle of a system call."""
        if self.is_appending and self.random.random() < self.kill_chance:
            raise Killed
        is_logging = operation == "append" and name.startswith("segment")
        if is_logging and (self.is_full or self.has_error()):
            code = errno.ENOSPC if self.is_full else errno.EIO
            raise OSError(code, strerror(code), name)

    def has(self, group: int, index: int, term: int) -> bool:
        return self.offsets.get((group, index, term), self.synced + 1) <= self.synced

    def lose_power(self, random: Random) -> None:
        self.files = self.files.crash_clone(random, random.choice(MODES))
        self.boot += 1


class EngineStore:
    """An engine whose background tasks are stepped by the simulator."""

    def __init__(self, disk: EngineDisk) -> None:
        self.disk = disk
        self.engine = Engine(
            OPTIONS,
            disk.files,
            run_blocking=run_inline,
            salt=lambda: disk.random.getrandbits(64),
            unix_ms=lambda: 1_700_000_000_000,
        )
        self.engine.open()
        self.logs = self.engine.groups.logs
        self.sync_offset: int | None = None
        self.get = self.engine.store.get
        self.create = self.engine.groups.create
        self.shed = self.engine.groups.shed
        self.drop = self.engine.groups.drop

    def scan(self, slots: Slots) -> Records:
        scan = self.engine.store.scan
        records = dict(pair for part in key_ranges(slots) for pair in scan(part.start, part.end))
        return without_obsolete(records, self.logs)

    @property
    def appended_offset(self) -> int:
        return self.engine.groups.appended_offset

    @property
    def synced_offset(self) -> int:
        return self.engine.groups.synced_offset

    @property
    def reshaped_offset(self) -> int:
        return self.engine.groups.reshaped_offset

    def make_snapshot(self, log: GroupLog, index: int) -> Snapshot:
        snapshots = self.engine.snapshots

        async def make() -> Snapshot:
            made = await snapshots.make(log, index)
            contents = [await snapshots.read(table, 0, table.size) for table in made.tables]
            await snapshots.remove(made)
            return made.state, (made, contents)

        return self._run_with_background(make)

    def install(self, snapshots: Mapping[int, Snapshot], plan: Install) -> None:
        store = self.engine.snapshots
        number, (state, _) = next(iter(snapshots.items()))
        if plan.keeps_log and state.applied < self.logs[number].start:
            raise WriteRefusedError("the log no longer has the entries after the snapshot")

        async def install() -> None:
            received = {}
            for group, (_, (made, contents)) in snapshots.items():
                received[group] = await store.receive(made)
                for table, content in zip(received[group].tables, contents, strict=True):
                    await store.write(table, 0, content)
            if plan.keeps_log:
                before = self.scan(state.slots)
                await store.repair(self.logs[number], received[number])
                assert self.scan(state.slots) == before
            else:
                await store.install(received, plan.dropped, plan.remainders)

        self._run_with_background(install)

    def count_error(self, log: GroupLog) -> KeyCounts:
        return self._run_with_background(lambda: self.engine.snapshots.count_error(log))

    def request_sync(self) -> None:
        self.sync_offset = self.appended_offset

    def finish_sync(self) -> None:
        if self.sync_offset is not None:
            self.sync_offset = None
            with suppress(WriteRefusedError):
                self._run(self.engine.sync)

    def append(self, logs: Sequence[GroupLog], entries: Sequence[bytes]) -> None:
        self.disk.is_appending = True
        try:
            self.engine.groups.append(logs, entries)
        finally:
            self.disk.is_appending = False
        for entry in entries:
            header = decode_header(entry)
            self.disk.offsets[header.group, header.index, header.term] = self.appended_offset

    def write_committed(self) -> None:
        """Let the background tasks work."""
        self.engine.groups.write_positions()
        if not self.disk.is_full:
            self._run(self.engine.background_step)
            if self.engine.store.group_logs.has_dropped and self.disk.random.random() < 0.2:
                with suppress(WriteRefusedError):
                    self._run_with_background(self.engine.snapshots.reclaim)

    def apply(self, log: GroupLog, index: int) -> None:
        self.engine.groups.apply(log, index)

    def read_tail(self, positions: Mapping[GroupLog, int], bytes_max: int) -> list[bytes]:
        return self.engine.groups.read_tail(positions, bytes_max)

    def _run(self, step: Callable[[], Awaitable[None]]) -> None:
        trio.run(step, clock=trio.testing.MockClock(autojump_threshold=0))
        self.disk.synced = self.synced_offset

    def _run_with_background[Result](self, work: Callable[[], Awaitable[Result]]) -> Result:
        """Run something that may wait for a flush."""
        if self.disk.is_full or self.engine.refusal is not None:
            raise DiskFullError("the disk is full")
        results: list[Result | StorageError | OSError] = []
        done = trio.Event()

        async def keep_result() -> None:
            try:
                results.append(await work())
            except (StorageError, OSError) as error:
                results.append(error)
            done.set()

        async def run() -> None:
            async with trio.open_nursery() as nursery:
                nursery.start_soon(keep_result)
                while not results:
                    with trio.move_on_after(1):
                        await done.wait()
                    await self.engine.background_step()

        self._run(run)
        if isinstance(results[0], Exception):
            raise WriteRefusedError(str(results[0])) from results[0]
        return results[0]
