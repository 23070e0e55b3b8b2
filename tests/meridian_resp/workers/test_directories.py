"""No start on the directory of workers may hide keys."""

import shutil
from pathlib import Path
from random import Random

import pytest

from cluster.journal.identity_file import encode_identity, new_identity
from meridian_resp.workers.directories import mark, require_complete, require_no_workers
from tests.harness.recorded_syncs import RecordedSyncs


@pytest.fixture
def three(tmp_path: Path) -> Path:
    for number in (1, 2, 3):
        (tmp_path / f"worker-{number}/cluster").mkdir(parents=True)
        for name in ("CURRENT", "cluster/node"):
            (tmp_path / f"worker-{number}" / name).touch()
        mark(str(tmp_path), number, is_retired=False)
    return tmp_path


def test_fewer_workers_need_the_others_to_be_retired(three: Path) -> None:
    require_complete(str(three), 4)
    mark(str(three), 3, is_retired=True)
    require_complete(str(three), 2)
    with pytest.raises(OSError, match="Start with --workers 2"):
        require_complete(str(three), 1)
    mark(str(three), 3, is_retired=False)
    with pytest.raises(OSError, match="Start with --workers 3"):
        require_complete(str(three), 2)


def test_an_older_copy_of_a_retired_worker_is_needed_again(three: Path) -> None:
    shutil.copytree(three / "worker-3", three / "copy")
    mark(str(three), 3, is_retired=True)
    shutil.rmtree(three / "worker-3")
    require_complete(str(three), 2)
    (three / "copy").rename(three / "worker-3")
    with pytest.raises(OSError, match="Start with --workers 3"):
        require_complete(str(three), 2)


def test_directories_count_without_their_markers(three: Path) -> None:
    for marker in three.glob("*.member"):
        marker.unlink()
    with pytest.raises(OSError, match="Start with --workers 3"):
        require_complete(str(three), 2)
    with pytest.raises(OSError, match="Start with --workers 3"):
        require_no_workers(str(three))


@pytest.mark.parametrize("count", [2, 3, 4])
def test_a_missing_or_empty_directory_is_refused(three: Path, count: int) -> None:
    shutil.rmtree(three / "worker-3")
    for _ in range(2):
        with pytest.raises(OSError, match="worker-3 is missing"):
            require_complete(str(three), count)
        (three / "worker-3").mkdir(exist_ok=True)


@pytest.mark.parametrize("name", ["CURRENT", "segment_0000000001.wal", "table_0000000001.sst"])
def test_data_of_a_single_server_is_refused(tmp_path: Path, name: str) -> None:
    (tmp_path / name).touch()
    with pytest.raises(OSError, match="data of a server without workers"):
        require_complete(str(tmp_path), 2)


def test_a_copy_of_another_worker_is_refused(three: Path) -> None:
    for number in (1, 2, 3):
        identity = encode_identity(new_identity(Random(number)))
        (three / f"worker-{number}/cluster/node").write_bytes(identity)
    require_complete(str(three), 4)
    shutil.copytree(three / "worker-2", three / "worker-4")
    with pytest.raises(OSError, match="worker-4 has the same node id as worker-2"):
        require_complete(str(three), 4)


def test_an_unreadable_directory_is_not_reported_as_lost(three: Path) -> None:
    """The advice would be to remove it. Unlike a mode, a loop of links stops root too."""
    shutil.rmtree(three / "worker-2/cluster")
    (three / "worker-2/cluster").symlink_to("cluster")
    with pytest.raises(OSError, match="symbolic links"):
        require_complete(str(three), 3)


@pytest.mark.parametrize(("is_retired", "marker"), [(True, "retired"), (False, "member")])
def test_markers_are_durable(
    three: Path, monkeypatch: pytest.MonkeyPatch, is_retired: bool, marker: str
) -> None:
    mark(str(three), 3, is_retired=not is_retired)
    syncs = RecordedSyncs(monkeypatch)
    mark(str(three), 3, is_retired=is_retired)
    assert ("RETIRED" in syncs.names(three / "worker-3")[-1]) == is_retired
    assert f"worker-3.{marker}" in syncs.names(three)[-1]
