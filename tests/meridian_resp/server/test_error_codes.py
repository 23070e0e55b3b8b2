"""Error codes that scripts invent must not disturb INFO, the metrics or the alerts."""

import re

import pytest

from meridian_resp.server.metrics import MeridianCollector, render_metrics
from tests.harness.simulated_server import SimulatedServer, request
from tests.tidy.sources import ROOT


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


def test_codes_of_alerts_are_counted_after_scripts_have_used_up_the_limit() -> None:
    server = SimulatedServer().open()
    for number in range(200):
        fail_with(server, b"job%d is locked" % number)
    rules = (ROOT / "tools/deploy/alerts.yml").read_text()
    codes = "|".join(re.findall(r'code=~?"(.*?)"', rules)).split("|")
    assert "OOM" in codes
    for code in codes:
        server.node.accounting.count_error(f"{code} text")
        assert server.node.statistics().errors_by_code.get(code) == 1


@pytest.mark.parametrize(("code", "shown"), [(b"Error:", b"Error_"), (b"#1", b"_1")])
def test_info_replaces_its_separators_in_a_code(code: bytes, shown: bytes) -> None:
    server = SimulatedServer().open()
    fail_with(server, code + b" text")
    assert b"\nerrorstat_%b:count=1\r" % shown in server.ask(server.connect(), "INFO errorstats")
