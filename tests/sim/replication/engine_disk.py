"""The storage engine on the simulated disk, in place of the small store of `disk`."""

from __future__ import annotations

import errno
import struct
from collections.abc import Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from os import strerror
from random import Random

import attrs
import trio
import trio.testing

from storage.blocking import run_inline
from storage.engine import Engine
from storage.entry_format import decode_header
from storage.errors import WriteRefusedError
from storage.group_log import GroupLog
from storage.keys import slot_range
from storage.options import StorageOptions
from storage.records import encode_string
from tests.harness.crashable_files import MODES, CrashableFileSystem
from tests.sim.replication.disk import Disk, Killed

_KEY = struct.Struct(">HI")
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
        if self.is_full and operation == "append" and name.startswith("segment"):
            raise OSError(errno.ENOSPC, strerror(errno.ENOSPC), name)

    def has(self, group: int, index: int, term: int) -> bool:
        return self.offsets.get((group, index, term), self.synced + 1) <= self.synced

    def lose_power(self, random: Random) -> None:
        self.files = self.files.crash_clone(random, random.choice(MODES))
        self.boot += 1


class Values(Mapping[bytes, bytes]):
    """What the engine has of a partition."""

    def __init__(self, engine: Engine, group: int) -> None:
        self._engine = engine
        self._group = group

    def __getitem__(self, key: bytes) -> bytes:
        record = self._engine.store.get(_storage_key(self._group, key))
        if record is None:
            raise KeyError(key)
        return record[9:]

    def __iter__(self) -> Iterator[bytes]:
        for key, _ in self._engine.store.scan(*slot_range(self._group)):
            yield key[_KEY.size : -2]

    def __len__(self) -> int:
        return sum(1 for _ in self)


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

    @property
    def values(self) -> dict[int, Mapping[bytes, bytes]]:
        return {number: Values(self.engine, number) for number in self.logs}

    @property
    def appended_offset(self) -> int:
        return self.engine.groups.appended_offset

    @property
    def synced_offset(self) -> int:
        return self.engine.groups.synced_offset

    def make_effect(
        self, group: int, key: bytes, value: bytes, version: int
    ) -> tuple[bytes, bytes]:
        return _storage_key(group, key), encode_string(version, value)

    def create(self, number: int) -> GroupLog:
        # The segment is reserved, so there is room for a few bytes.
        is_full, self.disk.is_full = self.disk.is_full, False
        log = self.engine.groups.create(number)
        self.disk.is_full = is_full
        return log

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

    def apply(self, log: GroupLog, index: int) -> None:
        self.engine.groups.apply(log, index)

    def read_tail(self, positions: Mapping[GroupLog, int], bytes_max: int) -> list[bytes]:
        return self.engine.groups.read_tail(positions, bytes_max)

    def _run(self, step: Callable[[], Awaitable[None]]) -> None:
        trio.run(step, clock=trio.testing.MockClock(autojump_threshold=0))
        self.disk.synced = self.synced_offset


def _storage_key(group: int, key: bytes) -> bytes:
    return _KEY.pack(group, 0) + key + b"\0\0"
