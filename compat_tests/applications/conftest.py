"""Fixtures of the applications: the server under test with an empty database."""

import gc
import logging
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

import pytest
import redis

if TYPE_CHECKING:
    from compat_tests.servers import Server


@pytest.fixture(autouse=True, scope="module")
def _collected_garbage() -> Iterator[None]:
    """Applications leave sockets open. Their warnings must not fail a later test."""
    yield
    gc.collect()


@pytest.fixture(autouse=True)
def _restored_logging() -> Iterator[None]:
    """Leave the root logger as it was: the worker of Celery sets its level."""
    root = logging.getLogger()
    handlers, level = list(root.handlers), root.level
    yield
    root.handlers[:] = handlers
    root.setLevel(level)


@pytest.fixture
def failover() -> Callable[[], None]:
    """Marks the point at which a node dies when test_failover.py runs the same job."""
    return lambda: None


@pytest.fixture
def client(meridian_process: Server) -> Iterator[Any]:
    """A redis-py client; all databases are empty."""
    address = meridian_process.address
    with redis.Redis(address.host, address.port) as found:
        found.flushall()
        yield found


@pytest.fixture
def url(client: Any, meridian_process: Server) -> str:
    """The URL of an empty database."""
    address = meridian_process.address
    return f"redis://{address.host}:{address.port}/0"
