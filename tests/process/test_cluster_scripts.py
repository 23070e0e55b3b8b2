"""Long scripts in a cluster of processes."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.harness.cluster_processes import PATIENT, cluster_of, form, wait_until
from tests.harness.server_process import Wire
from tests.harness.simulated_server import request

pytestmark = [pytest.mark.process, pytest.mark.slow]

WRITE = "for i = 1, 12 do redis.call('set', KEYS[1] .. i, ('x'):rep(1e6)) end return 1"


def test_a_leader_with_unsent_entries_stays_leader_during_a_long_script(tmp_path: Path) -> None:
    """Keepalives cannot overtake the entries, so these must be sent while the script runs."""
    with cluster_of(tmp_path, 3, options=(*PATIENT, "--busy-reply-threshold", "7000")) as nodes:
        form(nodes)
        leader = nodes[0]
        with Wire(leader.socket_path) as wire:
            endless = request("EVAL", "while true do end", 0)
            wire.send(request("EVAL", WRITE, 1, leader.led_keys()[-1]), endless)
            wait_until(lambda: leader.ask("SCRIPT KILL") == b"+OK", 30, "the script is killed")
            assert wire.reply() == b":1"
            assert b"Script killed" in wire.reply()
