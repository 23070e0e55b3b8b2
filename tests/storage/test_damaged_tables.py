"""Tables are damaged while they are read, written and merged. No answer is ever wrong.

`DAMAGES=1000 pytest tests/storage/test_damaged_tables.py` tries a thousand damages; a failure
prints the seed of its case.
"""

from pathlib import Path
from random import Random

import pytest

from storage.blocking import run_inline
from storage.engine import Engine
from storage.errors import CorruptionError
from storage.filenames import table_name
from storage.keys import metadata_key
from storage.options import CompactionStrategy, StorageOptions
from storage.records import WriteBatch, encode_string, encode_tombstone, is_tombstone
from tests.harness.crashable_files import CrashableFileSystem
from tests.harness.damage import DAMAGES, damage_table
from tests.harness.directory_states import live, make_engine

DAMAGES_PER_CASE = 4
KEYS = [metadata_key(0, b"key:%d" % number) for number in range(400)]
END = b"\xff"


class Case:
    """An engine, a dict with what it must answer, and the files that were damaged."""

    def __init__(self, directory: Path, seed: int) -> None:
        self.rng = Random(seed)
        self.directory = directory
        self.expected: dict[bytes, bytes] = {}
        self.damaged: set[str] = set()
        self.version = 0
        self.errors = 0
        self.engine = self.open()

    def open(self) -> Engine:
        """Start an engine without tasks; it must start whatever is wrong with its tables."""
        options = StorageOptions(
            str(self.directory),
            segment_bytes_override=1 << 16,
            table_bytes_override=1 << 13,
            level1_bytes_override=1 << 15,
            level_ratio=2,
            levels_max=self.rng.choice((2, 4)),
            level0_compaction_tables=2,
            compaction=self.rng.choice(list(CompactionStrategy)),
            block_bytes=512,
            workers=0,
            cache_size_mb=self.rng.choice((0, 1)),
            compaction_throughput_mb=0,
        )
        engine = Engine(options, run_blocking=run_inline)
        engine.open()
        return engine

    def write(self) -> None:
        """Put and delete keys."""
        batch = WriteBatch()
        for key in self.rng.choices(KEYS, k=self.rng.randrange(1, 100)):
            self.version += 1
            if self.rng.random() < 0.2:
                batch.put(key, encode_tombstone(self.version))
                self.expected.pop(key, None)
            else:
                record = encode_string(self.version, b"%d" % self.version * self.rng.randrange(20))
                batch.put(key, record)
                self.expected[key] = record
        self.engine.store.commit(batch)

    async def merge(self) -> None:
        """Flush what was written, and compact until nothing is due."""
        if self.engine.store.log.spare is None:
            self.engine.store.note_spare(
                self.engine.store.log.reserve(self.engine.store.log.spare_name())
            )
        self.engine.store.seal()
        await self.engine.background_step()
        steps = 0
        while await self.engine._compactor.step():
            steps += 1
            assert steps < 500, "compaction does not come to rest"
        assert (
            self.engine._table_set.damaged_numbers()
            or self.engine.statistics().levels[0].tables < 2
        )

    def damage(self) -> None:
        """Flip a bit, write zeros, truncate or remove: a table in use, at any place."""
        tables = [table_name(table.number) for table in self.engine._table_set.version.tables()]
        sound = sorted(set(tables) - self.damaged)
        if not sound:
            return
        path = self.directory / self.rng.choice(sound)
        self.damaged.add(path.name)
        damage_table(path, self.rng)

    async def accept_loss(self) -> None:
        """Give up one of the tables that are known to be damaged: only its lost keys may go."""
        tables = self.engine._table_set
        damaged = sorted(tables.damaged_numbers())
        if not damaged:
            return
        number = self.rng.choice(damaged)
        lost = tables.table(number).loss().ranges
        try:
            await self.engine._compactor.accept_loss(number, keep_doubtful=False)
        except CorruptionError as error:
            self.allow(error)  # of an older table
            return
        for key in KEYS:
            try:
                found = self.engine.store.get(key)
            except CorruptionError as error:
                assert error.name != table_name(number)
                continue
            if (found is None or is_tombstone(found)) and key in self.expected:
                assert any(part.start <= key < part.end for part in lost), key
                del self.expected[key]

    def check(self) -> None:
        """Read every key, and scan from some keys on."""
        for key in KEYS:
            try:
                found = self.engine.store.get(key)
            except CorruptionError as error:
                self.allow(error)
                continue
            if found is not None and is_tombstone(found):
                found = None
            assert found == self.expected.get(key), key
        for start in self.rng.choices(KEYS, k=3):
            wanted = [entry for entry in sorted(self.expected.items()) if entry[0] >= start]
            seen = []
            try:
                for key, record in self.engine.store.scan(start, END):
                    if not is_tombstone(record):
                        seen.append((key, record))
            except CorruptionError as error:
                self.allow(error)
                wanted = wanted[: len(seen)]
            assert seen == wanted

    def allow(self, error: CorruptionError) -> None:
        """An error must name a file that was damaged."""
        assert error.name in self.damaged, error
        self.errors += 1

    def restart(self) -> None:
        """Open the directory again."""
        self.engine.store.close()
        self.engine._table_set.close()
        assert self.engine._lock is not None
        self.engine._lock.release()
        self.engine = self.open()


@pytest.mark.parametrize("seed", range((DAMAGES or 40) // DAMAGES_PER_CASE))
async def test_damage_while_serving(tmp_path: Path, seed: int) -> None:
    """Every read returns the right value or an error that names a damaged file."""
    case = Case(tmp_path, seed)
    while len(case.damaged) < DAMAGES_PER_CASE:
        for _ in range(case.rng.randrange(1, 4)):
            case.write()
            if case.rng.random() < 0.7:
                await case.merge()
        case.damage()
        case.check()
        if case.rng.random() < 0.3:
            await case.accept_loss()
            case.check()
        if case.rng.random() < 0.3:
            case.restart()
            case.check()
    await case.merge()
    case.check()
    case.restart()
    case.check()


@pytest.mark.parametrize("place", [0, 50, 99])
async def test_the_loss_of_any_block_can_be_accepted(place: int) -> None:
    files, keys, batch = CrashableFileSystem(), sorted(KEYS[:100]), WriteBatch()
    engine = make_engine(files, 1, table_bytes_override=1 << 16)
    engine.open()
    for key in keys:
        batch.put(key, encode_string(1, key))
    engine.store.commit(batch)
    engine.store.note_spare(engine.store.log.reserve(engine.store.log.spare_name()))
    engine.store.seal()
    await engine.background_step()
    files = files.process_clone()
    offset = files.read(table_name(1)).index(encode_string(1, keys[place]))
    files.open_append(table_name(1)).write_at(offset, b"damage")
    async with make_engine(files, 1).maintenance() as compactor:
        found = await compactor.survey(1)
        assert found is not None and 0 < found[0].records < 50
        await compactor.accept_loss(1, keep_doubtful=False)
        engine = make_engine(files.crash_clone(Random(1), "dropped"), 1)
    engine.open()
    assert len(live(engine)) == 100 - found[0].records and keys[place] not in live(engine)
