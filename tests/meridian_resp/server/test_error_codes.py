"""Error codes that scripts invent must not disturb INFO, the metrics or the alerts."""

from __future__ import annotations

import pytest

from meridian_resp.server.metrics import MeridianCollector, render_metrics
from tests.harness.simulated_server import SimulatedServer, request


def fail_with(server: SimulatedServer, text: bytes) -> None:
    reply = server.ask(server.connect(), request("EVAL", "return {err = ARGV[1]}", 0, text))
    assert reply == b"-%b\r\n" % text


@pytest.mark.parametrize("accept", ["text/plain", "application/openmetrics-text;version=1.0.0"])
async def test_metrics_are_served_after_a_code_that_is_not_text(accept: str) -> None:
    server = SimulatedServer().open()
    fail_with(server, b"\xff\xfe is locked")
    collector = MeridianCollector(server.node.statistics, server.node.storage_statistics)
    page, _ = await render_metrics(collector, accept)
    assert b'meridian_error_replies_total{code="ERR"} 1' in page
