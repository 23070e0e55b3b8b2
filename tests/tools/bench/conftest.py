"""Ports for the servers that the benchmarks start."""

import pytest

from compat_tests.ports import free_port


@pytest.fixture(autouse=True)
def _reserved_ports(monkeypatch: pytest.MonkeyPatch) -> None:
    """Another test could get a port from the kernel before the server has bound it."""
    for module in ("servers", "cluster", "etcd"):
        monkeypatch.setattr(
            f"tools.bench.{module}.free_ports", lambda count: [free_port() for _ in range(count)]
        )
