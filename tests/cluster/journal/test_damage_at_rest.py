"""A node's identity and journal are damaged while it is stopped. It never forgets a vote silently.

Goal: after any damage to a file the start is refused with the name of the file, or everything that
was durable is there. `DAMAGES=1000` tries a thousand directories.
"""

import os
from random import Random

import pytest

from cluster.journal.records import Record, RecordKind
from cluster.journal.state_directory import open_state
from storage.errors import CorruptionError, FormatVersionError
from tests.harness.crashable_files import CrashableFileSystem

DAMAGES = int(os.environ.get("DAMAGES", "200"))


def leave_directory(rng: Random) -> tuple[CrashableFileSystem, str, list[Record], int]:
    """Return the files, the node's id, all records, and how many of them were synced."""
    files = CrashableFileSystem()
    records: list[Record] = []
    synced = 0
    for _ in range(rng.randint(1, 2)):
        state = open_state(files, rng)
        for _ in range(rng.randint(1, 5)):
            record = Record(RecordKind.RAFT_HARD_STATE, rng.randbytes(rng.randint(0, 300)))
            state.journal.append([record])
            records.append(record)
            if rng.random() < 0.8:
                state.journal.sync()
                synced = len(records)
        if rng.random() < 0.5:
            state.journal.sync()
            synced = len(records)
            state.journal.close()
            files = files.crash_clone(rng, "dropped")
        else:
            files = files.process_clone()
    return files, str(state.identity.node), records, synced


def damage(files: CrashableFileSystem, rng: Random) -> str:
    """Damage a file; return its name."""
    name = rng.choice(files.names())
    content = files._entries[name].content
    place = rng.randrange(len(content))
    kind = rng.randrange(4)
    if kind == 0:
        content[place] ^= 1 << rng.randrange(8)
    elif kind == 1:
        end = rng.randint(place, len(content))
        content[place:end] = bytes(end - place)
    elif kind == 2:
        del content[place:]
    else:
        files.unlink(name)
    return name


@pytest.mark.parametrize("seed", range(DAMAGES))
def test_damage_is_refused_or_does_no_harm(seed: int) -> None:
    rng = Random(seed)
    files, node, records, synced = leave_directory(rng)
    name = damage(files, rng)
    try:
        state = open_state(files, rng)
    except (CorruptionError, FormatVersionError) as error:
        assert f"cluster/{name[:4]}" in str(error), f"{name}: {error}"
        return
    assert str(state.identity.node) == node
    found = [record for record in state.records if record.kind is not RecordKind.STARTED]
    assert found == records[: len(found)] and len(found) >= synced, name
