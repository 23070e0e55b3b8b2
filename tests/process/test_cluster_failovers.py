"""Processes fail while clients work. `make failovers` does the same for longer."""

import time
from pathlib import Path

import pytest
import trio

from tests.harness.cluster_processes import PATIENT, cluster_of, form, wait_until
from tests.process.failovers import kill, pause, restart, run_faults

pytestmark = [pytest.mark.process, pytest.mark.slow]


def test_one_node_fails_at_a_time_and_then_two(tmp_path: Path) -> None:
    with cluster_of(tmp_path, 3, options=PATIENT) as nodes:
        form(nodes)
        keys = [node.led_keys()[0] + "kept" for node in nodes]
        for key in keys:
            assert nodes[0].ask(f"SET {key} value") == b"+OK"
        counts, _ = trio.run(run_faults, nodes, [kill, pause, restart, restart], 0.2)
        assert counts["answered"] > 50 and not counts["undecided"]

        last, *others = nodes
        assert last.ask("CONFIG SET cluster-forward-timeout 3000") == b"+OK"
        for node in others:
            node.kill()
        refusal = b"needs 2 of 3 replicas, and 1 can be reached; nothing was done"
        wait_until(lambda: all(refusal in last.ask(f"GET {k}") for k in keys), 60, "refusals")
        for key in keys:
            assert last.ask(f"CONSISTENCY ONE GET {key}") == b"value"
            for command in (f"GET {key}", f"DEL {key}", f"CONSISTENCY ONE DEL {key}"):
                started = time.monotonic()
                assert last.ask(command).endswith(refusal)
                assert time.monotonic() - started < 3, "no request waits for a leader any more"
        assert last.information()["cluster_state"] == "fail"
