"""Copies in a second datacenter with real processes: the example of docs/datacenters.md."""

import shutil
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.harness.cluster_processes import ClusterProcess, cluster_of, wait_healthy, wait_until
from tests.harness.server_process import Wire
from tests.harness.simulated_server import request
from tests.process.test_cluster_operations import OPTIONS, document, join, wait_settled
from tests.process.test_cluster_recovery import ctl, is_noticed

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(400)]
KEYS = 200


def leading(node: ClusterProcess) -> set[str]:
    """Returns the datacenters that have leaders of partitions, or voters of the metadata log."""
    nodes = document(node, "NODES")
    return {it["datacenter"] for it in nodes if it["leads"] or it["is_metadata_voter"]}


def switch_under_load(node: ClusterProcess, name: str) -> None:
    replies, stop = [], threading.Event()

    def count() -> None:
        while not stop.wait(0.02):
            replies.append(node.ask(f"INCR {name}:{len(replies) % 10}"))

    thread = threading.Thread(target=count)
    thread.start()
    try:
        assert ctl(node, "datacenter", "switchover", name, "--wait") == 0
        assert leading(node) == {name}
    finally:
        stop.set()
        thread.join()
    assert replies == [b":%d" % (number // 10 + 1) for number in range(len(replies))]


@pytest.mark.extended
def test_switchover_and_failover(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    options = (*OPTIONS, "--cluster-node-timeout", "3000", "--cluster-replicas", "2")
    (tmp_path / "dc2").mkdir()
    with (
        cluster_of(tmp_path, 2, options=options) as home,
        cluster_of(tmp_path / "dc2", 2, options=(*options, "--datacenter", "dc2")) as others,
    ):
        asked = others[0]
        join(*home, *others)
        wait_settled(home[0], 0)
        assert asked.ask(*[f"SET key:{n} {n}" for n in range(KEYS)]) == b"+OK"
        assert sum(it["copies"] for it in document(asked, "NODES")) == 2 * 128
        assert ctl(asked, "datacenter", "switchover", "dc2") == 1

        assert ctl(asked, "datacenter", "copies", "dc2", "2", "--wait") == 0
        assert ctl(asked, "status") == 0
        assert "datacenter dc2: 256 of 256 copies in sync, lag" in capfd.readouterr().out
        switch_under_load(asked, "dc2")
        switch_under_load(asked, "dc1")
        wait_healthy([asked])

        assert ctl(asked, "datacenter", "failover", "--accept-loss", "dc1", "--yes") == 1
        assert home[0].ask("SET last word", "WAIT 2 10000") == b":2"
        for node in home:
            node.kill()
        assert asked.ask("CONSISTENCY ONE GET key:7") == b"7"
        wait_until(lambda: is_noticed(asked, home), 60, "the home is dead")
        capfd.readouterr()
        failover = ("datacenter", "failover", "--accept-loss", "dc1", "--yes", "--wait")
        wait_until(lambda: ctl(asked, *failover) == 0, 60, "the failover is done", pause_s=1)
        shown = capfd.readouterr().out
        assert "128 of 128 partitions have lost all voters" in shown
        assert "no node reports a copy" not in shown
        wait_healthy(others)
        assert [others[1].ask(f"GET key:{n}") for n in range(KEYS)] == [
            b"%d" % n for n in range(KEYS)
        ]
        assert asked.ask("GET last") == b"word"
        assert asked.ask("CONSISTENCY ALL SET last again") == b"+OK"

        for node in home:
            node.start()
        wait_until(
            lambda: all("declared lost" in "".join(node.log) for node in home), 60, "they leave"
        )
        assert home[0].ask("GET last").startswith((b"-CLUSTERDOWN", b"-LOADING", b"-NOQUORUM"))
        assert asked.ask("GET last") == b"again"


@contextmanager
def home_and_remote(
    tmp_path: Path, *extra: str
) -> Iterator[tuple[ClusterProcess, ClusterProcess]]:
    """Runs one node at home, and one in dc2 that has a copy of each partition."""
    options = (*OPTIONS, "--cluster-node-timeout", "3000", "--cluster-replicas", "1", *extra)
    (tmp_path / "dc2").mkdir()
    with (
        cluster_of(tmp_path, 1, options=options) as (home,),
        cluster_of(tmp_path / "dc2", 1, options=(*options, "--datacenter", "dc2")) as (remote,),
    ):
        join(home, remote)
        wait_settled(home, 0)
        assert ctl(remote, "datacenter", "copies", "dc2", "1", "--wait") == 0
        yield home, remote


def test_a_busy_home_is_not_lost_for_a_node_that_has_restarted(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    """A busy node accepts no connection. After a failover, it would acknowledge lost writes."""
    with home_and_remote(tmp_path) as (home, asked):
        loss = f"MERIDIAN LOSS {home.ask('CLUSTER MYID').split()[-1].decode()}"
        failover = ("datacenter", "failover", "--accept-loss", "dc1", "--yes")
        with Wire(home.socket_path) as wire:
            asked.kill()
            wire.send(request("EVAL", "while true do end", 0))
            asked.start()
            wait_until(lambda: b"is running, but busy" in asked.ask(loss), 60, "a refusal")
            assert ctl(asked, *failover) == 1
            assert "is running, but busy" in capfd.readouterr().err
            home.kill()
        wait_until(lambda: ctl(asked, *failover) == 0, 60, "the failover is done", pause_s=1)


def test_a_home_that_only_the_operator_can_reach_is_not_lost(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    """Another secret cuts the nodes off from each other, also from `Busy` datagrams."""
    with home_and_remote(tmp_path, "--cluster-name", "not-the-default") as (home, asked):
        home_id = document(home)["node"]
        asked.stop()
        asked.options += "--cluster-secret", "another"
        asked.start()
        loss = f"MERIDIAN LOSS {home_id}"
        wait_until(lambda: b"will be removed" in asked.ask(loss), 60, "the home looks dead")

        failover = ("datacenter", "failover", "--accept-loss", "dc1", "--yes")
        assert ctl(asked, *failover) == 1
        assert f":{home.gossip_port} is running" in capfd.readouterr().err
        with Wire(home.socket_path) as wire:
            wire.send(request("EVAL", "while true do end", 0))
            wait_until(lambda: home.ask("PING").startswith(b"-BUSY"), 60, "the script runs")
            assert ctl(asked, "recover", "--yes", "--accept-loss", home_id[:6]) == 1
            assert "may be busy or frozen" in capfd.readouterr().err
            home.kill()

        shutil.rmtree(home.directory)
        home.start()  # another node at the same address
        wait_until(lambda: ctl(asked, *failover) == 0, 60, "the failover is done", pause_s=1)
