"""Long scripts in a cluster of processes."""

import json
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


def test_the_status_tells_a_busy_node_from_a_dead_one(tmp_path: Path) -> None:
    with cluster_of(tmp_path, 3, options=PATIENT) as nodes:
        form(nodes)
        asked, busy, killed = nodes
        busy_id = busy.ask("CLUSTER MYID").split()[-1].decode()

        def troubles(dead_count: int) -> str:
            status = json.loads(asked.ask("MERIDIAN CLUSTER-STATUS"))
            return "\n".join(status["troubles"]) if status["members"]["dead"] == dead_count else ""

        with Wire(busy.socket_path) as wire:
            wire.send(request("EVAL", "while true do end", 0))
            wait_until(lambda: troubles(1), 60, "membership gives up the busy node")
            first, *others = troubles(1).splitlines()
            assert "is busy" in first and f"port {busy.port}, send SCRIPT KILL" in first
            assert not any("dead" in text for text in others)
            for change in ("LOSS", "ACCEPT-LOSS 1"):
                assert b"is running, but busy" in asked.ask(f"MERIDIAN {change} {busy_id}")
            killed.kill()
            killed.start()
            refusal = b"is running, but busy"
            wait_until(lambda: refusal in killed.ask(f"MERIDIAN LOSS {busy_id}"), 60, "a refusal")
            killed.kill()
            wait_until(lambda: troubles(2), 60, "membership gives up the killed node")
            text = troubles(2)
            assert f":{killed.gossip_port}) is dead" in text and "accept-loss" not in text
            assert "check the disks" not in text
            assert b"accept-loss" not in asked.ask("MERIDIAN PLAN")
            busy.kill()
            wait_until(lambda: "accept-loss" in troubles(2), 30, "the majority is reported lost")
            assert "busy" not in troubles(2)
