"""`meridian-ctl datacenter failover --wait` reports success only if all slots are served."""

from __future__ import annotations

import pytest
from msgspec.structs import replace

from cluster.metadata.commands import AcceptLoss
from cluster.requests import Done, Request
from tests.cluster.metadata.maps import first_map
from tests.harness.fake_cluster import fake_cluster
from tests.tools.ctl.cluster_server import ran


@pytest.mark.parametrize("is_done", [True, False])
def test_done_is_printed_only_if_no_slots_are_left_unassigned(
    capsys: pytest.CaptureFixture[str], is_done: bool
) -> None:
    cluster = fake_cluster(before := first_map(3))
    partitions = {n: p for n, p in before.partitions.items() if n or is_done}

    def fail_over(request: Request) -> None:
        if isinstance(request, AcceptLoss):
            cluster.set_map(replace(before, partitions=partitions))

    cluster.on_request, cluster.answer = fail_over, lambda _: Done("a loss", 1)
    words = "datacenter", "failover", "--accept-loss", "dc1", "--yes", "--wait"
    code, lines, complaint = ran(cluster, capsys, *words)
    assert (code == 0, "done" in lines) == (is_done, is_done)
    assert ("no copy of 128 slots" in complaint) != is_done
