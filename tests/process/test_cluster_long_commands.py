"""Commands that take seconds, in a cluster of processes."""

from pathlib import Path

import pytest

from tests.harness.cluster_processes import cluster_of, form
from tests.harness.server_process import Wire
from tests.harness.simulated_server import request

pytestmark = [pytest.mark.process, pytest.mark.slow]


def test_a_leader_stays_leader_during_a_command_with_many_arguments(tmp_path: Path) -> None:
    with cluster_of(tmp_path, 3, options=("--quorum-timeout", "30000")) as nodes:
        form(nodes)
        tag = nodes[0].led_keys()[-1]
        with Wire(nodes[0].socket_path) as wire:
            wire.socket.settimeout(90)
            wire.send(request("DEL", *[f"{tag}{number}" for number in range(400_000)]))
            assert wire.reply() == b":0"
