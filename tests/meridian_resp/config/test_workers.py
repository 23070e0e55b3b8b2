"""The options of a server with workers."""

import pytest

from meridian_resp.config.component_options import cluster_options, storage_options
from meridian_resp.config.errors import StartError
from meridian_resp.config.loading import load
from meridian_resp.config.settings import Settings
from meridian_resp.config.workers import (
    become_worker,
    host_for_client,
    local_addresses,
    machines_needed,
)


def second_worker(options: str) -> Settings:
    settings = load(["--workers", "4", *options.split()])
    become_worker(settings, 2, addresses=("0.0.0.0", "10.0.0.1"), secret=b"random")
    return settings


def test_alone_workers_have_one_copy_and_a_secret_of_their_own() -> None:
    worker = second_worker("--bind * --requirepass x --wal-archive-dir archive")
    assert (worker.port, worker.gossip_port, worker.http_port) == (7421, 7410, 7412)
    assert (worker.cluster_replicas, worker.cluster_secret) == (1, b"random")
    assert worker.wal_archive_dir == "archive/worker-2"
    assert second_worker("--cluster-replicas 3").cluster_replicas == 3


def test_seeds_name_the_first_worker_of_each_machine() -> None:
    worker = second_worker("--seeds 10.0.0.2 --machine db1 --cluster-bootstrap no")
    assert worker.seeds[:3] == ("10.0.0.2:7400", "10.0.0.1:7400", "10.0.0.1:7410")
    assert (worker.cluster_replicas, worker.node_name) == (3, "db1-worker-2")
    assert machines_needed(worker.as_configured()) == 2
    assert not second_worker("--cluster-bootstrap yes").cluster_bootstrap


@pytest.mark.parametrize(
    ("options", "gossip", "shown"),
    [
        ("--bind *", "127.0.0.1", "10.0.0.7"),
        ("--bind 10.0.0.7 --cluster-announce-ip 10.9.9.9", "127.0.0.1", "10.9.9.9"),
        ("--bind * --gossip-bind 10.0.0.1", "10.0.0.1", "10.0.0.1"),
        ("--bind 10.0.0.1 --cluster-secret long-enough-for-a-secret", "10.0.0.1", "10.0.0.1"),
    ],
)
def test_workers_gossip_on_loopback_unless_others_may_join(
    options: str, gossip: str, shown: str
) -> None:
    settings = load(["--workers", "2", "--requirepass", "x", *options.split()])
    become_worker(settings, 2, addresses=local_addresses(settings), secret=b"random")
    assert cluster_options(settings).announced.host == settings.gossip_bind == gossip
    assert host_for_client(settings, gossip, "10.0.0.7:7401") == shown
    assert host_for_client(settings, "127.0.0.2", "10.0.0.7:7401") == "127.0.0.2"


def test_workers_divide_the_memory() -> None:
    options = storage_options(second_worker("--maxmemory 4gb"))
    assert (options.data_bytes_max, options.cache_size_mb) == (1 << 30, 64)


@pytest.mark.parametrize(
    ("options", "problem"),
    [
        ("--cluster-redirects yes", "cluster-redirects cannot be used with workers"),
        ("--tls-port 7421", "the port of worker-2 would be 7421, which is also the tls-port"),
        ("--port 65500", "the port of worker-4 would be 65540, which is too high"),
        ("--port 0 --unixsocket s", "workers needs port or tls-port"),
        ("--bind * --requirepass x --seeds 10.0.0.2", "set cluster-secret"),
    ],
)
def test_options_that_do_not_work_with_workers(options: str, problem: str) -> None:
    with pytest.raises(StartError, match=problem):
        load(["--workers", "4", *options.split()])
