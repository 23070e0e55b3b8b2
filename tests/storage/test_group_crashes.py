"""Crashes at every system call while several groups append, replace and apply log entries.

A seeded workload runs on `CrashableFileSystem`, once to count its calls and then once per call
with a crash there. Whichever unsynced pages survive, a start must find the logs as
they were after some append, not before the last synced one. The engine must contain the effects
of the applied entries and nothing else.
"""

import errno
from contextlib import suppress
from random import Random

import pytest
import trio
import trio.testing
from attrs import define, field

from storage.engine import Engine
from storage.entry_format import (
    EntryKind,
    KeyCounts,
    decode_counts,
    decode_effects,
    encode_effects,
    encode_empty,
    encode_entry,
)
from storage.errors import StorageError
from storage.group_state import GroupState, SplitPart, encode_split
from storage.keys import PACK_SHORT_KEY, metadata_key
from storage.options import FsyncPolicy
from storage.records import encode_string
from storage.wal import backlog
from tests.harness import directory_states
from tests.harness.crashable_files import MODES, CrashableFileSystem, Hook, SimulatedCrash
from tests.harness.effort import IS_LONG, effort
from tests.harness.failing_files import crash_at, fail_at

SEED = 20261217
GROUPS = (1, 2, 3)
STEPS = 70

Logs = dict[int, list[bytes]]
Records = dict[bytes, bytes]


def make_engine(files: CrashableFileSystem, seed: int, backlog_mb: int = 1) -> Engine:
    return directory_states.make_engine(
        files,
        seed,
        fsync=FsyncPolicy.EVERYSEC,
        segment_bytes_override=8192,
        table_bytes_override=8192,
        replication_backlog_mb=backlog_mb,
    )


@define
class Workload:
    """What was appended, applied and synced.

    Attributes:
        states: the entries of each group after the first k appends, for every k.
        offsets: end of the write-ahead log after each of them.
        synced: number of appends that are known to be durable.
        applied: how far each group is applied.
    """

    files: CrashableFileSystem
    rng: Random
    backlog_mb: int = 1
    states: list[Logs] = field(factory=lambda: [{}])
    offsets: list[int] = field(factory=lambda: [0])
    synced: int = 0
    applied: dict[int, int] = field(factory=dict)
    terms: dict[int, int] = field(factory=dict)
    refused: int = 0

    async def run(self, steps: int = STEPS) -> None:
        """Run to the end, or until the disk crashes."""
        engine = make_engine(self.files, self.rng.getrandbits(32), self.backlog_mb)
        engine.open()
        for step in range(1, steps + 1):
            if len(engine.groups.logs) < (3 if step > 30 else 2):
                self.create(engine, len(engine.groups.logs) + 1)
            self.append(engine)
            self.apply(engine)
            await self.background(engine, step)
        await engine.background_step()

    def create(self, engine: Engine, number: int) -> None:
        """Add a group."""
        self.terms[number] = self.terms.get(number, 0) + 1
        self.applied[number] = 0
        self.states.append({**self.states[-1], number: []})
        try:
            engine.groups.create({number: GroupState()})
        except StorageError:
            self.states.pop()
            self.refused += 1
        else:
            self.offsets.append(engine.appended_offset)

    def append(self, engine: Engine) -> None:
        """Append an entry to some groups; sometimes a new leader replaces what waits."""
        rng, groups = self.rng, engine.groups
        if not groups.logs:
            return
        logs, entries, after = [], [], dict(self.states[-1])
        for number in rng.sample(sorted(groups.logs), rng.randint(1, len(groups.logs))):
            log = groups.logs[number]
            index = log.last + 1
            if rng.random() < 0.15:
                self.terms[number] += 1
                index = rng.randint(log.applied + 1, log.last + 1)
            logs.append(log)
            entries.append(self.make_entry(number, index, log.version + 1))
            after[number] = [*after[number][: index - 1], entries[-1]]
        self.states.append(after)
        try:
            groups.append(logs, entries)
        except StorageError:
            self.states.pop()
            self.refused += 1
        else:
            self.offsets.append(engine.appended_offset)

    def make_entry(self, number: int, index: int, version: int) -> bytes:
        """An entry with a few records, or the first one of a leader."""
        rng, term = self.rng, self.terms[number]
        if rng.random() < 0.2:
            return encode_empty(number, term, index, version)
        effects = []
        for _ in range(rng.randint(1, 3)):
            key = metadata_key(0, b"%d:%d" % (number, rng.randint(1, 8)))
            effects.append((key, encode_string(version, rng.randbytes(rng.randint(0, 200)))))
        return encode_effects(number, term, index, version, effects, [KeyCounts(0, index, term)])

    def apply(self, engine: Engine) -> None:
        """Commit some of what waits."""
        for number, log in engine.groups.logs.items():
            if log.waiting and self.rng.random() < 0.5:
                self.applied[number] = self.rng.randint(log.applied + 1, log.last)
                engine.groups.apply(log, self.applied[number])

    async def background(self, engine: Engine, step: int) -> None:
        """What the engine's tasks would do."""
        if step % 5 == 0:
            engine.groups.write_positions()
        if step % 7 == 0:
            try:
                await engine.sync()
            except StorageError:
                self.refused += 1
        if step % 4 == 0:
            await engine.background_step()
        while (
            self.synced + 1 < len(self.offsets)
            and self.offsets[self.synced + 1] <= engine.synced_offset
        ):
            self.synced += 1


def open_again(files: CrashableFileSystem, seed: int) -> Engine:
    """Open an engine that will end like a killed process."""
    engine = make_engine(files, seed)
    engine.open()
    files.is_locked = False
    return engine


def read_logs(engine: Engine) -> Logs:
    """Return the entries of each group, as another replica would get them."""
    found: Logs = {}
    for number, log in engine.groups.logs.items():
        log.check_invariants()
        entries = found[number] = []
        calls = 0
        while log.start + len(entries) < log.last:
            entries += engine.groups.read_tail({log: log.start + len(entries) + 1}, 1000)
            calls += 1
            assert calls < 500, "an entry cannot be read"
    return found


def check(engine: Engine, workload: Workload, where: str) -> Logs:
    """Compare what a start has found with what was written; return the matching state."""
    logs = engine.groups.logs
    found = read_logs(engine)
    starts = {number: log.start for number, log in logs.items()}
    matching = [
        count
        for count, state in enumerate(workload.states)
        if {number: entries[starts.get(number, 0) :] for number, entries in state.items()} == found
    ]
    assert matching, f"{where}: the logs were never like this"
    assert max(matching) >= workload.synced, f"{where}: synced entries are lost"
    state = workload.states[max(matching)]
    expected: Records = {}
    for number, log in logs.items():
        assert log.applied <= workload.applied[number], f"{where}: applied without a commit"
        for entry in state[number][: log.applied]:
            if entry[4] == EntryKind.EFFECTS:
                expected.update(decode_effects(entry))
                assert log.counts.keys >= decode_counts(entry)[0].keys
    assert dict(engine.store.scan(b"", b"\xff")) == expected, f"{where}: other records"
    return state


def count_calls(backlog_mb: int) -> int:
    """Number of system calls of the undisturbed workload."""
    files = CrashableFileSystem()
    workload = Workload(files, Random(SEED), backlog_mb)
    trio.run(workload.run)
    assert not workload.refused
    return files.calls


@pytest.mark.timeout(300)
@pytest.mark.parametrize("backlog_mb", [0, 1])
def test_crash_at_every_call(backlog_mb: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """The logs are as after some append, and the engine has exactly the applied effects."""
    monkeypatch.setattr(backlog, "MARK_BYTES", 1000)
    step = effort(7, 1)
    for number in range(1 + backlog_mb, count_calls(backlog_mb) + 1, step):
        files = CrashableFileSystem()
        workload = Workload(files, Random(SEED), backlog_mb)
        files.on_call = crash_at(number)
        with pytest.raises(SimulatedCrash):
            trio.run(workload.run)
        files.on_call = None
        for mode in MODES if IS_LONG else {"torn", MODES[number % len(MODES)]}:
            where = f"seed {SEED}, backlog {backlog_mb} MB, crash at call {number}, {mode}"
            clone = files.crash_clone(Random(number), mode)
            check(open_again(clone, number), workload, where)
            again = clone.crash_clone(Random(number), "dropped")
            check(open_again(again, number + 1), workload, f"{where}, opened twice")


@pytest.mark.timeout(300)
@pytest.mark.parametrize("seed", [*range(effort(6, 200)), 1076])
def test_several_crashes_in_a_row(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backlog, "MARK_BYTES", 1000)
    rng = Random(seed)
    files = CrashableFileSystem()
    workload = Workload(files, rng, rng.choice((0, 1)))
    for life in range(8):
        where = f"seed {seed}, life {life}"
        files.on_call = fail_then_crash(rng)
        with suppress(SimulatedCrash, OSError):
            trio.run(workload.run, clock=trio.testing.MockClock(autojump_threshold=0))
        files.on_call = None
        if rng.random() < 0.3:
            files = files.process_clone()
            workload.synced = len(workload.offsets) - 1
        else:
            files = files.crash_clone(rng, rng.choice(MODES))
        engine = open_again(files, life)
        state = check(engine, workload, where)
        files = files.process_clone()
        applied = {number: workload.applied[number] for number in engine.groups.logs}
        workload = Workload(
            files, rng, workload.backlog_mb, [state], [0], 0, applied, workload.terms
        )


def fail_then_crash(rng: Random) -> Hook:
    """A disk that may answer errors for a while, and then crashes."""
    crash = crash_at(rng.randint(1, 300))
    fail = fail_at(rng.randint(20, 300), errno.EIO, rng.randint(1, 4))
    is_failing = rng.random() < 0.5

    def hook(number: int, operation: str, name: str) -> None:
        crash(number, operation, name)
        if is_failing:
            fail(number, operation, name)

    return hook


def slot_key(slot: int) -> bytes:
    return PACK_SHORT_KEY[0](slot, 0, b"")


async def reshape(engine: Engine, rng: Random, dropped: set[int], synced: dict[int, int]) -> None:
    """Split and drop groups. Each has the number of its first slot, and writes there."""
    groups = engine.groups
    for _ in range(60):
        log = rng.choice(list(groups.logs.values()))
        ((first, last),), index, luck = log.slots, log.last + 1, rng.random()
        with suppress(StorageError):
            if log.waiting:
                groups.apply(log, log.last)
            elif luck < 0.05 and len(groups.logs) > 1:
                dropped.update(range(first, last + 1))
                groups.drop(log)
            elif luck < 0.3 and first < last:
                middle = rng.randint(first + 1, last)
                parts = [
                    SplitPart(first, ((first, middle - 1),)),
                    SplitPart(middle, ((middle, last),)),
                ]
                entry = encode_entry(EntryKind.SPLIT, first, 1, index, 0, encode_split(parts))
                groups.append([log], [entry])
            else:
                effects = [(slot_key(first), encode_string(index, b"%900d" % index))]
                groups.append([log], [encode_effects(first, 1, index, index, effects)])
            if rng.random() < 0.2:
                await engine.sync()
                synced |= {n: log.last for n, log in groups.logs.items() if log.last > log.start}
        if rng.random() < 0.2:
            await engine.background_step()


@pytest.mark.parametrize("seed", range(effort(10, 400)))
def test_splits_and_drops_survive_crashes_and_failing_disks(seed: int) -> None:
    rng, files = Random(seed), CrashableFileSystem()
    engine = open_again(files, seed)
    engine.groups.create({0: GroupState(slots=((0, 99),))})
    trio.run(engine.sync)
    dropped: set[int] = set()
    synced: dict[int, int] = {}
    for life in range(6):
        files.on_call = fail_then_crash(rng)
        with suppress(SimulatedCrash, OSError):
            clock = trio.testing.MockClock(autojump_threshold=0)
            trio.run(reshape, engine, rng, dropped, synced, clock=clock)
        files = files.crash_clone(rng, rng.choice(MODES))
        engine = open_again(files, life)
        logs = engine.groups.logs
        slots = [s for log in logs.values() for a, b in log.slots for s in range(a, b + 1)]
        assert len(slots) == len(set(slots))
        assert dropped.union(slots) == set(range(100))
        assert all(
            number in dropped or logs[number].last >= last for number, last in synced.items()
        )
        for number, entries in read_logs(engine).items():
            applied = entries[: logs[number].applied - logs[number].start]
            effects = [decode_effects(entry) for entry in applied if entry[4] == EntryKind.EFFECTS]
            assert not effects or engine.store.get(slot_key(number)) == effects[-1][0][1]
