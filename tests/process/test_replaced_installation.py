"""A server keeps to its own code when another release is installed while it runs."""

import shutil
from pathlib import Path

import pytest

import storage
from tests.harness.cluster_processes import wait_until
from tests.harness.server_process import running

pytestmark = pytest.mark.process

OPTIONS = ("--memtable-size-mb", "1")
VALUE = "v" * 10_000


@pytest.fixture
def installation(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """A copy of the packages, from which servers start."""
    place = tmp_path / "installation"
    for package in ("storage", "meridian_resp"):
        shutil.copytree(Path(storage.__file__).parents[1] / package, place / package)
    monkeypatch.chdir(place)
    return place


def test_another_release_writes_no_tables(tmp_path: Path, installation: Path) -> None:
    data = tmp_path / "data"
    with running(data, *OPTIONS) as server, server.connect() as client:
        with (installation / "storage/sstable/block.py").open("a") as module:
            module.write("checksum = lambda *arguments: 0\n")  # another format of blocks
        for number in range(150):
            assert client.ask(f"SET {number} {VALUE}") == b"+OK"
        first = data / "segment_0000000001.wal"
        wait_until(lambda: not first.exists(), 30, "a table has replaced the first segment")
        assert server.stop() == 0
        log = "".join(server.log)
    shutil.rmtree(installation / "storage")
    with running(data, *OPTIONS) as server, server.connect() as client:
        assert {client.ask(f"GET {number}") for number in range(150)} == {VALUE.encode()}
    assert "another build of Meridian is installed" in log


def test_scripts_need_no_installed_files(tmp_path: Path, installation: Path) -> None:
    with running(tmp_path / "data") as server, server.connect() as client:
        shutil.rmtree(installation / "meridian_resp")
        assert client.ask("EVAL return(cjson.encode({1})) 0") == b"[1]"
