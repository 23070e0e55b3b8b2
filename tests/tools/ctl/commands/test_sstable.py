"""`meridian-ctl sstable dump`."""

import errno
import json
from collections.abc import Mapping
from pathlib import Path

import pytest
import trio

from meridian_resp.keyspace.system_records import announce_loss
from storage import StorageOptions, WriteBatch
from storage.compaction.compactor import Compactor
from storage.engine import Engine
from storage.errors import CorruptionError
from storage.keys import metadata_key
from storage.os_files import OsFileSystem
from storage.records import encode_string, encode_tombstone, is_tombstone
from storage.store import Store
from tests.harness.recorded_syncs import RecordedSyncs
from tests.tools.ctl.directories import FIRST_SEGMENT, TABLE, damage, make_directory
from tools.ctl.__main__ import main

KEYS = [metadata_key(0, b"key:%d" % number) for number in range(10)]


def test_dump_shows_the_metadata_of_a_table(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    path = make_directory(tmp_path) / TABLE
    assert main(["sstable", "dump", str(path)]) == 0
    text = capsys.readouterr().out
    assert "table 1, written 1970-01-01T00:00:00.000Z" in text
    assert "12 entries, of which 0 tombstones" in text
    assert f"{path.stat().st_size} bytes on disk" in text
    assert "key:1" not in text


def test_entries_are_shown_on_demand(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = make_directory(tmp_path) / TABLE
    assert main(["sstable", "dump", "--keys", str(path)]) == 0
    text = capsys.readouterr().out
    assert all(f'"key:{number}" (slot' in text for number in range(9))
    assert 'system "keyspaces"' in text
    assert 'generation 3, element "red")' in text
    assert "= set, 0 bytes" in text
    assert "generation 3, expires 2024-01-02T03:04:05.678Z" in text


def test_json_lines_hold_the_same(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = make_directory(tmp_path) / TABLE
    assert main(["--json", "sstable", "dump", "--keys", str(path)]) == 0
    head, *entries = [json.loads(line) for line in capsys.readouterr().out.splitlines()]
    assert (head["table"], head["entries"]) == (1, 12)
    assert len(entries) == 12
    (colours,) = [
        entry for entry in entries if entry.get("key") == "colours" and "element" not in entry
    ]
    assert (colours["type"], colours["expiry_ms"]) == ("set", 1704164645678)


def test_damaged_table_is_reported(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = make_directory(tmp_path) / TABLE
    damage(path, 10)
    assert main(["sstable", "dump", "--keys", str(path)]) == 1
    assert f"{TABLE} at byte 0 is damaged" in capsys.readouterr().err


def test_other_files_are_refused(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    path = make_directory(tmp_path) / FIRST_SEGMENT
    assert main(["sstable", "dump", str(path)]) == 1
    assert "not the name of a table, such as table_0000000001.sst" in capsys.readouterr().err


async def fill(directory: Path) -> None:
    """Two tables: ten keys, then newer values of the first five, of which one is deleted."""
    engine = Engine(StorageOptions(str(directory), memtable_size_mb=1, workers=0))
    async with trio.open_nursery() as nursery:
        await nursery.start(engine.run)
        for version, count in ((1, 10), (2, 5)):
            batch = WriteBatch()
            for number in range(count):
                batch.put(KEYS[number], encode_string(version, b"v%d" % version))
            if version == 2:
                batch.put(KEYS[0], encode_tombstone(version))
            engine.store.commit(batch)
            await engine.flush()
        nursery.cancel_scope.cancel()


async def values(directory: Path) -> list[bytes | None]:
    """The payload of each key, None for those that do not exist."""
    engine = Engine(StorageOptions(str(directory), workers=0))
    async with engine.maintenance():
        records = [engine.store.get(key) for key in KEYS]
    return [None if record is None or is_tombstone(record) else record[9:] for record in records]


@pytest.mark.parametrize(
    ("choice", "expected"),
    [
        # The only key with a slot outside of those that the lost table covered.
        ("delete-older", [b"v1" if key == max(KEYS) else None for key in KEYS]),
        ("keep-older", [b"v1"] * 10),
    ],
)
def test_a_lost_table_is_given_up(
    choice: str,
    expected: list[bytes | None],
    tmp_path: Path,
    capsys: pytest.CaptureFixture[str],
) -> None:
    trio.run(fill, tmp_path)
    newest = max(tmp_path.glob("*.sst"))
    newest.unlink()
    with pytest.raises(CorruptionError, match=newest.name):
        trio.run(values, tmp_path)
    assert main(["sstable", "repair", str(newest)]) == 1
    complaint = capsys.readouterr().err
    assert f"{newest.name}: 5 records cannot be read, in slots 2592 to 14915" in complaint
    assert "some of 9 older ones. No record was changed" in complaint
    assert main(["sstable", "repair", "--accept-loss", choice, str(newest)]) == 0
    left = len(expected) - expected.count(None)
    assert f"{left} keys are left" in capsys.readouterr().out
    assert trio.run(values, tmp_path) == expected
    assert main(["sstable", "repair", str(newest)]) == 1
    assert "is not part of the data" in capsys.readouterr().err
    assert main(["verify", str(tmp_path)]) == 0


def test_older_records_are_counted_if_no_server_has_found_the_damage(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """Both tables are still in level 0 then."""
    trio.run(fill, tmp_path)
    newest = max(tmp_path.glob("*.sst"))
    damage(newest, 10)
    assert main(["sstable", "repair", str(newest)]) == 1
    assert "some of 5 older ones" in capsys.readouterr().err


def test_a_table_that_cannot_be_opened_is_kept(
    tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    trio.run(fill, tmp_path)
    before = trio.run(values, tmp_path)
    newest, real_map = max(tmp_path.glob("*.sst")), OsFileSystem.map

    def fail(files: OsFileSystem, name: str) -> object:
        if name == newest.name:
            raise OSError(errno.ESTALE, "Stale file handle")
        return real_map(files, name)

    with monkeypatch.context() as patch:
        patch.setattr(OsFileSystem, "map", fail)
        assert main(["sstable", "repair", "--accept-loss", "delete-older", str(newest)]) == 1
    assert "(Stale file handle), but may be intact" in capsys.readouterr().err
    assert trio.run(values, tmp_path) == before


def test_a_repair_keeps_the_damaged_file(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    trio.run(fill, tmp_path)
    newest = max(tmp_path.glob("*.sst"))
    damage(newest, 10)
    content, kept = newest.read_bytes(), tmp_path / "damaged" / newest.name
    command = ["sstable", "repair", "--accept-loss", "keep-older", str(newest)]
    kept.parent.mkdir()
    kept.write_bytes(b"from another history")
    assert main(command) == 1
    assert "cannot be kept" in capsys.readouterr().err and newest.exists()
    kept.unlink()
    assert main(command) == 0
    assert f"kept as {kept}" in capsys.readouterr().out
    assert not newest.exists() and kept.read_bytes() == content
    assert main(["verify", str(tmp_path)]) == 0


def test_the_link_to_the_damaged_file_is_durable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    trio.run(fill, tmp_path)
    newest = max(tmp_path.glob("*.sst"))
    damage(newest, 10)
    syncs = RecordedSyncs(monkeypatch)
    assert main(["sstable", "repair", "--accept-loss", "keep-older", str(newest)]) == 0
    assert [newest.name] in syncs.names(tmp_path / "damaged")


def test_no_loss_is_accepted_before_the_log_durably_announces_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise a power failure could leave changed tables with the old counts of keys."""
    trio.run(fill, tmp_path)
    newest = max(tmp_path.glob("*.sst"))
    damage(newest, 10)
    unsynced_bytes, accept_loss = [], Compactor.accept_loss
    stores: list[Store] = []

    def announcing(store: Store, returning: Mapping[int, int]) -> None:
        stores.append(store)
        announce_loss(store, returning)

    async def accepting(compactor: Compactor, number: int, *, keep_doubtful: bool) -> None:
        unsynced_bytes.append(stores[0].log.appended_offset - stores[0].log.synced_offset)
        await accept_loss(compactor, number, keep_doubtful=keep_doubtful)

    monkeypatch.setattr("tools.ctl.commands.sstable.announce_loss", announcing)
    monkeypatch.setattr(Compactor, "accept_loss", accepting)
    assert main(["sstable", "repair", "--accept-loss", "keep-older", str(newest)]) == 0
    assert unsynced_bytes == [0]


def test_sound_tables_need_no_repair(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    trio.run(fill, tmp_path)
    newest = max(tmp_path.glob("*.sst"))
    assert main(["sstable", "repair", "--accept-loss", "keep-older", str(newest)]) == 0
    assert "all records can be read" in capsys.readouterr().out


def test_a_repair_creates_no_data_directory(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """A server would take it for its own, and miss a backup or the workers' data beside it."""
    (tmp_path / "worker-1").mkdir()
    assert main(["sstable", "repair", str(tmp_path / TABLE)]) == 1
    assert [path.name for path in tmp_path.iterdir()] == ["worker-1"]
    assert "is not a data directory" in capsys.readouterr().err
