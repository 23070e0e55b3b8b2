"""Real servers to copy keys from and to."""

from collections.abc import Iterator
from pathlib import Path

import pytest
import redis

from tests.harness.cluster_processes import PATIENT, ClusterProcess, cluster_of, form
from tests.harness.server_process import running
from tests.tools.ctl.transfers import (
    client_of,
    emptied,
    started_redis,
)


@pytest.fixture
def old(tmp_path: Path) -> Iterator[redis.Redis]:
    """A Redis that saves to `tmp_path`."""
    with started_redis(tmp_path) as server, client_of(server.address.port) as client:
        yield client


@pytest.fixture(scope="module")
def single_port(tmp_path_factory: pytest.TempPathFactory) -> Iterator[int]:
    with running(tmp_path_factory.mktemp("single"), "--loglevel", "notice") as server:
        yield server.port


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[ClusterProcess]]:
    with cluster_of(tmp_path_factory.mktemp("cluster"), 3, options=PATIENT) as started:
        form(started)
        yield started


@pytest.fixture
def single(single_port: int) -> Iterator[redis.Redis]:
    with emptied(single_port) as client:
        yield client


@pytest.fixture(params=["single", "cluster"])
def new(request: pytest.FixtureRequest, single_port: int) -> Iterator[redis.Redis]:
    is_single = request.param == "single"
    with emptied(single_port if is_single else request.getfixturevalue("nodes")[0].port) as client:
        yield client
