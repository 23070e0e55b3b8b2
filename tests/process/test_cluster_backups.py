"""Backups of a cluster of real processes while it changes, and restores into one."""

import json
import subprocess
from collections.abc import Callable, Iterator
from contextlib import closing
from pathlib import Path

import pytest
import redis

from cluster.slots import slot_of
from compat_tests.raw_client import Address, RawClient
from tests.harness.cluster_processes import (
    PATIENT,
    ClusterProcess,
    cluster_of,
    form,
    wait_healthy,
    wait_until,
)
from tests.harness.server_process import running
from tests.process.test_cluster_moves import partitions
from tests.tools.ctl.test_backup import Bank, back_up, fill_strings
from tests.tools.ctl.transfers import client_of, contents, ctl, emptied, fill
from tools.ctl.backup.files import read_manifest

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(300)]

#: A tag in the first partition, which the tool reads first, and some in others.
FIRST = next(f"{{{n}}}" for n in range(100_000) if slot_of(b"%d" % n) == 100)
TAGS = [FIRST, "{a}", "{b}", "{c}"]
BALLAST = {f"{FIRST}b{number}": bytes([number]) * 100_000 for number in range(8)}


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[ClusterProcess]]:
    with cluster_of(tmp_path_factory.mktemp("cluster"), 3, options=PATIENT) as started:
        form(started)
        yield started


@pytest.fixture(scope="module")
def single_port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    with running(tmp_path_factory.mktemp("single")) as server:
        yield server.port


@pytest.fixture
def single(single_port: int) -> Iterator[redis.Redis]:
    with emptied(single_port) as client:
        yield client


def leader_of(nodes: list[ClusterProcess], slot: int) -> ClusterProcess:
    with client_of(nodes[0].port) as client:
        for first, last, (_, port, *_), *_ in client.execute_command("CLUSTER SLOTS"):
            if first <= slot <= last:
                return next(node for node in nodes if node.port == port)
    raise AssertionError(slot)


def back_up_during(
    node: ClusterProcess, change: Callable[[], None], single: redis.Redis, directory: Path
) -> list[str]:
    """Makes the change in the middle of the first part, and checks the restored data."""
    changes = [change]

    def pause() -> None:
        if changes:
            changes.pop()()
        else:
            node.ask("GET key0")  # waits for an election, so that the tool does not spin

    with emptied(node.port) as client:
        client.mset(BALLAST | {f"key{number}": number for number in range(1000)})
    with Bank(node.port, TAGS).working() as before:
        events = back_up(node.port, directory, pause)
    assert ctl(single, "restore", directory) == 0
    Bank.check(single, before)
    assert single.mget(list(BALLAST)) == list(BALLAST.values())
    assert single.mget([f"key{n}" for n in range(1000)]) == [b"%d" % n for n in range(1000)]
    return events


def test_from_a_single_server_into_a_cluster_and_back(
    nodes: list[ClusterProcess], single: redis.Redis, tmp_path: Path
) -> None:
    fill(single, (0, 5))
    fill_strings(single)
    assert ctl(single, "backup", tmp_path / "two") == 0
    single.execute_command("SELECT 5")
    single.flushdb()
    expected = contents(single)
    assert ctl(single, "backup", tmp_path / "one") == 0
    with emptied(nodes[0].port) as first, client_of(nodes[1].port) as second:
        assert ctl(first, "restore", tmp_path / "two") == 1
        assert ctl(first, "restore", tmp_path / "one") == 0
        assert ctl(second, "restore", tmp_path / "one") == 1
        assert contents(second) == expected
        assert ctl(second, "backup", tmp_path / "cluster") == 0
    single.flushall()
    single.function_flush()
    assert ctl(single, "restore", tmp_path / "cluster") == 0
    assert contents(single) == expected


def test_redis_cli_gets_every_key_once(
    nodes: list[ClusterProcess], single: redis.Redis, tmp_path: Path
) -> None:
    command = ["redis-cli", "--cluster", "backup", f"127.0.0.1:{nodes[0].port}", str(tmp_path)]
    with emptied(nodes[0].port) as client:
        fill(client, (0,))
        client.mset({f"key{number}": number for number in range(1000)})
        expected = contents(client)
    # It is refused while the balancing of leaders goes on.
    wait_until(lambda: not subprocess.run(command, check=False).returncode, 60, "the backup")
    count = 0
    for file in tmp_path.glob("*.rdb"):
        checked = subprocess.run(["redis-check-rdb", file], check=True, capture_output=True)
        count += int(checked.stdout.partition(b" keys read")[0].split()[-1])
        assert ctl(single, "import", file, "--replace") == 0
    assert contents(single) == expected and count == single.dbsize()


def test_a_node_refuses_replicas_and_a_backup_of_other_slots(nodes: list[ClusterProcess]) -> None:
    leader = leader_of(nodes, 9000)
    other = next(node for node in nodes if node is not leader)
    assert b"no stream of writes" in leader.ask("PSYNC ? -1")
    with closing(RawClient(Address("127.0.0.1", leader.port))) as replica:
        replica.do("REPLCONF", "listening-port", 6379)
        assert replica.do("SYNC").startswith(b"-ERR A cluster node")  # Redis tries it after PSYNC
    assert b"must be 0 in a cluster" in leader.ask("CONFIG SET min-replicas-to-write 1")
    with closing(RawClient(Address("127.0.0.1", leader.port))) as early:
        early.do("CLUSTER", "NODES")
        name = other.ask("CLUSTER MYID").decode()
        assert other.ask(f"CLUSTER SETSLOT 9000 NODE {name}") == b"+OK"
        wait_until(lambda: leader_of([leader, *nodes], 9000) is other, 60, "the slot has moved")
        assert early.do("SYNC").startswith(b"-TRYAGAIN The slots")


def test_a_leader_is_killed(
    nodes: list[ClusterProcess], single: redis.Redis, tmp_path: Path
) -> None:
    leader = leader_of(nodes, 100)
    other = next(node for node in nodes if node is not leader)
    try:
        assert "retry" in back_up_during(other, leader.kill, single, tmp_path / "b")
    finally:
        leader.start()
    wait_healthy(nodes)


def test_a_partition_is_split_and_moved(
    nodes: list[ClusterProcess], single: redis.Redis, tmp_path: Path
) -> None:
    count = len(partitions(nodes[0]))

    def move(slot: int) -> None:
        leader = leader_of(nodes, slot)
        other = next(node for node in nodes if node is not leader)
        name = other.ask("CLUSTER MYID").decode()
        assert other.ask(f"CLUSTER SETSLOT {slot} NODE {name}") == b"+OK"
        wait_until(lambda: leader_of(nodes, slot) is other, 60, "the slot has moved")

    def move_slots() -> None:
        """Two of the partition that is being read, and one of a partition that comes later."""
        for slot in (0, 100, slot_of(b"a")):
            move(slot)

    assert "retry" in back_up_during(nodes[0], move_slots, single, tmp_path / "b")
    # A slot is not split off if the balancing of leaders has brought it to that node meanwhile.
    assert len(read_manifest(str(tmp_path / "b")).parts) > count


def test_a_member_that_is_down_is_named(
    nodes: list[ClusterProcess], tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    """It could have joined with functions or indexes that it has not added to the map."""
    first, _, down = nodes
    down.stop()
    try:
        with client_of(first.port) as client:
            assert ctl(client, "backup", tmp_path / "b") == 0
    finally:
        down.start()
    wait_healthy(nodes)
    notes = [line for line in capsys.readouterr().out.splitlines() if line.startswith("note:")]
    assert any(f"(127.0.0.1:{down.gossip_port})" in note for note in notes)


def test_a_backup_without_unserved_slots_is_never_taken_for_complete(
    single: redis.Redis, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    backup = tmp_path / "backup"
    with cluster_of(tmp_path, 1) as (node,), client_of(node.port) as client:
        assert node.ask("CLUSTER ADDSLOTSRANGE 50 16000") == b"+OK"
        assert ctl(client, "form") == 0
        wait_until(lambda: all(it["leader"] for it in partitions(node)), 60, "slots are served")
        client.mset(dict.fromkeys(TAGS, 1))
        assert ctl(client, "backup", "--skip-unserved", backup) == 3
        assert "it lacks the slots 0-49 16001-16383" in capfd.readouterr().err
        client.delete(FIRST)
        assert ctl(client, "restore", "--slots", "50-9000", backup) == 1
        assert "already has keys in these slots" in capfd.readouterr().err
        assert ctl(client, "restore", "--slots", "50-200", backup) == 0
        assert client.get(FIRST) == b"1"
    assert not (backup / "backup.manifest").exists()
    assert ctl(single, "verify", backup) == 3
    for options in ((), ("--skip-damaged",), ("--slots", "0-100"), ("--slots", "0")):
        assert ctl(single, "restore", backup, *options) == 1
    assert single.dbsize() == 0
    assert ctl(single, "restore", backup, "--skip-unserved") == 3
    assert single.dbsize() == len(TAGS)
    assert ctl(single, "backup", "--skip-unserved", tmp_path / "whole") == 0


def test_slots_are_restored_while_the_next_ones_are_not_served(
    single: redis.Redis, tmp_path: Path
) -> None:
    single.mset({f"key:{number}": 1 for number in range(2000)})
    assert ctl(single, "backup", tmp_path / "backup") == 0
    with cluster_of(tmp_path, 2, options=(*PATIENT, "--cluster-replicas", "1")) as started:
        form(started)
        node, down = started
        own = json.loads(node.ask("MERIDIAN CLUSTER-STATUS"))["node"]
        down.kill()
        slots = " ".join([it["slots"] for it in partitions(node) if it["leader"] == own])
        with client_of(node.port) as client:
            assert ctl(client, "restore", "--slots", slots, tmp_path / "backup") == 0
            assert 0 < client.dbsize() < 2000
