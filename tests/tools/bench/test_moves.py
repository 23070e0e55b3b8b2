"""`meridian-bench moves` with real processes."""

import json

import pytest

from tools.bench.__main__ import main

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.extended]


@pytest.mark.timeout(300)
def test_a_joining_node_gets_all_partitions(capsys: pytest.CaptureFixture[str]) -> None:
    size = ["--nodes", "2", "--megabytes", "2", "--rate", "50", "--seconds", "0.2"]
    patient = ["--option", "quorum-timeout=10000", "--option", "cluster-forward-timeout=15000"]
    assert main(["moves", *size, *patient, "--events", "join", "--json"]) == 0
    quiet, join = json.loads(capsys.readouterr().out)["rows"]
    assert quiet["copied_bytes"] == 0 < join["copied_bytes"]
    assert join["copies"] == [128, 128]
