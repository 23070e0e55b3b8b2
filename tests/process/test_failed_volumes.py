"""A real file system loses its unsynced writes, as when a network volume is detached."""

from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from tests.harness.cluster_processes import PATIENT, ClusterProcess, cluster_of, form, wait_until
from tests.harness.server_process import running
from tests.harness.simulated_server import request
from tests.harness.volumes import Volume, volume_at

pytestmark = [pytest.mark.process, pytest.mark.slow]


@pytest.fixture
def volume(tmp_path: Path) -> Iterator[Volume]:
    """The data directory of a cluster's first node."""
    with volume_at(tmp_path / "n0") as mounted:
        yield mounted


def test_fsynced_writes_survive(volume: Volume) -> None:
    options = "--appendfsync", "always", "--memtable-size-mb", "1", "--table-size-mb", "1"
    values: list[bytes] = []
    for count in (1, 120, 120, 0):
        with running(volume.directory / "data", *options) as server, server.connect() as client:
            assert client.ask("DBSIZE") == b":%d" % len(values)
            for number, value in enumerate(values):
                assert client.ask(f"GET {number}") == value
            for number in range(len(values), len(values) + count):
                values.append(b"%08d" % number * 3000)
                assert client.ask(request("SET", number, values[-1])) == b"+OK"
            volume.fail()
            assert client.ask("SET late value").startswith((b"-MISCONF", b"-UNKNOWN"))
        volume.remount()


def test_a_stop_without_a_durable_log_is_a_failure(volume: Volume) -> None:
    with running(volume.directory, "--appendfsync", "no") as server, server.connect() as client:
        assert client.ask("SET key value") == b"+OK"
        volume.fail()
        assert server.stop() == 1
    assert "The log is synced" not in "".join(server.log)


@pytest.mark.extended
@pytest.mark.timeout(300)
def test_a_replica_that_lost_writes_without_a_reboot_elects_no_stale_leader(
    tmp_path: Path, volume: Volume
) -> None:
    with cluster_of(tmp_path, 3, options=(*PATIENT, "--appendfsync", "no")) as nodes:
        form(nodes)
        failing, leader, stale = nodes
        key = leader.led_keys()[0]
        assert leader.ask(f"CONSISTENCY ALL SET {key} old") == b"+OK"
        stale.kill()
        failing.kill()
        failing.start()
        # A crash alone must not keep two nodes from electing leaders for all partitions.
        wait_until(lambda: leader.ask("KEYS none*") == b"*0", 60, "two of three nodes serve")
        assert leader.ask(f"SET {key} new") == b"+OK"

        volume.fail()
        failing.kill()
        leader.kill()
        volume.remount()
        failing.start()
        stale.start()
        assert _read(stale, key, 20) != b"old"

        leader.start()
        assert _read(stale, key, 90) == b"new"


def _read(node: ClusterProcess, key: str, within_s: float) -> bytes:
    """Returns the first value that the node serves in this time, or its last error."""
    replies = [b"-no reply"]

    def is_served() -> bool:
        replies.append(node.ask(f"GET {key}"))
        return not replies[-1].startswith(b"-")

    with suppress(AssertionError):
        wait_until(is_served, within_s, "the key is served", pause_s=0.5)
    return replies[-1]
