"""A directory is damaged while no server runs on it. Nothing is missing or wrong without an error.

Goal: after any damage to any file the start is refused, or each read returns the right value or an
error, and the errors name the file. `meridian-ctl verify` reports the damage as well.

Method: a seeded writer leaves a directory by a clean stop, a kill or a power failure. Then one or
two files get a flipped bit, zeros, a cut or another file's content, or are removed. What was
durable and marked must be there; what came later may end at any batch. `DAMAGES=1000` tries a
thousand directories; a failure prints the seed of its case.
"""

import os
from random import Random

import pytest
import trio

from storage.engine import Engine
from storage.errors import CorruptionError, FormatVersionError, StorageError
from storage.filenames import LOCK, parse_name
from storage.keys import metadata_key
from storage.records import WriteBatch, encode_string, encode_tombstone, is_tombstone
from tests.harness import directory_states
from tests.harness.crashable_files import CrashableFileSystem
from tools.ctl.commands.verify import check

DAMAGES = int(os.environ.get("DAMAGES", "60"))
KEYS = [metadata_key(0, b"key:%d" % number) for number in range(30)]
ENDS = ("clean stop", "kill", "power failure")

State = dict[bytes, bytes]


def make_engine(files: CrashableFileSystem, seed: int) -> Engine:
    return directory_states.make_engine(
        files,
        seed,
        segment_bytes_override=8192,
        table_bytes_override=2048,
        level1_bytes_override=8192,
    )


class Case:
    """One directory, what must be in it, and its damage.

    Attributes:
        files: the disk as the next process finds it.
        states: the data after the first k batches, for every k.
        marked: batches that must not be missing.
        damaged: names of the damaged files.
    """

    def __init__(self, seed: int) -> None:
        self.rng = Random(seed)
        self.end = self.rng.choice(ENDS)
        self.files = CrashableFileSystem()
        self.states: list[State] = [{}]
        self.marked = 0
        self.damaged: set[str] = set()

    async def write(self) -> None:
        """Run an engine, once or twice, and leave its directory in the way of `end`."""
        left = self.files
        for life in range(self.rng.randint(1, 2)):
            engine = make_engine(self.files, life)
            async with engine.maintenance():
                offsets = {0: len(self.states) - 1}
                for _ in range(self.rng.randint(1, 40)):
                    batch = self.make_batch()
                    offsets[engine.store.commit(batch)] = len(self.states) - 1
                    if self.rng.random() < 0.3:
                        await engine.sync()
                    if self.rng.random() < 0.2:
                        await engine.background_step()
                left = self.files.process_clone()
                if self.end == "power failure":
                    left = self.files.crash_clone(self.rng, "torn")
                durable = (
                    engine.synced_offset if self.end == "kill" else engine.store.log.marked_offset
                )
                self.marked = max(count for end, count in offsets.items() if end <= durable)
        if self.end == "clean stop":
            left, self.marked = self.files.process_clone(), len(self.states) - 1
        self.files = left
        self.files.is_locked = False

    def make_batch(self) -> WriteBatch:
        """Return a batch on top of the last state, and append the state after it."""
        batch, state = WriteBatch(), dict(self.states[-1])
        for number in range(self.rng.randint(1, 4)):
            key = self.rng.choice(KEYS)
            version = len(self.states) << 16 | number
            if self.rng.random() < 0.2:
                batch.put(key, encode_tombstone(version))
                state.pop(key, None)
            else:
                state[key] = encode_string(version, self.rng.randbytes(self.rng.randint(0, 300)))
                batch.put(key, state[key])
        self.states.append(state)
        return batch

    def damage(self) -> str:
        """Damage a file; return what was done."""
        names = [name for name in self.files.names() if parse_name(name) and name != LOCK]
        name = self.rng.choice(names)
        self.damaged.add(name)
        content = self.files._entries[name].content
        used = len(content.rstrip(b"\x00")) or 1
        place = self.rng.randrange(used)
        kind = self.rng.choice(("bit", "zeros", "cut", "missing", "exchanged"))
        if kind == "bit" and content:
            content[place] ^= 1 << self.rng.randrange(8)
        elif kind == "zeros":
            end = self.rng.randint(place, used)
            content[place:end] = bytes(end - place)
        elif kind == "cut":
            del content[place:]
        elif kind == "missing":
            del self.files._entries[name]
        elif kind == "exchanged":
            other = self.rng.choice([other for other in names if other[:5] == name[:5]])
            self.damaged.add(other)
            entries = self.files._entries
            entries[name], entries[other] = entries[other], entries[name]
        return f"{kind} at {place} of {used} in {name}"

    def check(self) -> None:
        """Start, read everything, let the engine merge, and read it again."""
        is_damage_found = any(line.data["ok"] is False for line in check(self.files))
        engine = make_engine(self.files, 3)
        try:
            engine.open()
        except (CorruptionError, FormatVersionError) as error:
            self.require_name(error)
            assert is_damage_found, f"verify reports nothing, but the start says: {error}"
            return
        is_error = self.check_reads(engine)
        assert is_damage_found or not is_error, "verify reports nothing, but reads fail"
        trio.run(engine.background_step)
        self.check_reads(engine)

    def check_reads(self, engine: Engine) -> bool:
        """Compare all keys with the states that are allowed; say whether there were errors."""
        found: dict[bytes, bytes | None] = {}
        is_error = False
        for key in KEYS:
            try:
                record = engine.store.get(key)
            except CorruptionError as error:
                self.require_name(error)
                is_error = True
                continue
            found[key] = None if record is None or is_tombstone(record) else record
        allowed = self.states[self.marked :]
        assert any(
            all(state.get(key) == record for key, record in found.items()) for state in allowed
        ), f"no state from batch {self.marked} on explains the answers"
        return is_error

    def require_name(self, error: StorageError) -> None:
        """The operator must learn which file is damaged."""
        assert any(name in str(error) for name in self.damaged), f"{error}: not {self.damaged}"


@pytest.mark.parametrize("seed", range(DAMAGES))
def test_damage_is_an_error_or_does_no_harm(seed: int) -> None:
    case = Case(seed)
    trio.run(case.write)
    done = [case.damage() for _ in range(case.rng.choice((1, 1, 2)))]
    try:
        case.check()
    except BaseException as error:
        error.add_note(f"seed {seed}, {case.end}: {done}")
        raise
