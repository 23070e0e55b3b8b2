"""A real partition between real processes with addresses of their own, made and healed."""

import json
from pathlib import Path

import pytest

from tests.harness.cluster_processes import (
    PATIENT,
    ClusterProcess,
    cluster_of,
    form,
    wait_healthy,
    wait_until,
)
from tests.harness.namespaces import hosts_on_a_hub, why_not

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(240)]


@pytest.fixture
def namespaces() -> None:
    """Skip where network namespaces can't be made."""
    reason = why_not()
    if reason:
        pytest.skip(reason)


def sees_dead(asked: ClusterProcess, about: list[ClusterProcess]) -> bool:
    """Whether a node considers all of these failed."""
    shown = asked.nodes()
    return all("fail" in shown[f"{n.address}:{n.port}"][2].split(",") for n in about)


def sees_well(asked: ClusterProcess, about: list[ClusterProcess]) -> bool:
    """Whether a node considers none of these failed or suspected."""
    shown = asked.nodes()
    return all("fail" not in shown[f"{n.address}:{n.port}"][2] for n in about)


@pytest.mark.usefixtures("namespaces")
def test_the_majority_serves_on_and_the_halves_find_each_other_again(tmp_path: Path) -> None:
    """No connection is reset: packets vanish. The minority only answers reads at ONE."""
    with (
        hosts_on_a_hub(3) as hub,
        cluster_of(tmp_path, 3, hosts=hub.hosts, options=PATIENT) as nodes,
    ):
        form(nodes)
        wait_until(lambda: all(len(known_voters(n)) == 3 for n in nodes), 60, "all are voters")
        alone, *majority = nodes
        key = alone.led_keys()[0]
        assert alone.ask(f"SET {key} 1", "CONFIG SET cluster-forward-timeout 1000") == b"+OK"

        hub.divide(hub.hosts[:1])
        assert alone.ask(f"INCRBY {key} 100").startswith(b"-NOQUORUM")
        assert majority[0].ask(f"GET {key}") == b"1"
        assert majority[0].ask(f"INCR {key}") == b":2"
        wait_until(
            lambda: all(sees_dead(n, [alone]) for n in majority) and sees_dead(alone, majority),
            60,
            "each side considers the other dead",
            pause_s=0.5,
        )
        assert alone.ask(f"GET {key}").startswith(b"-NOQUORUM")
        assert alone.ask(f"CONSISTENCY ONE GET {key}") == b"1"
        assert majority[0].ask("CLUSTER BUMPEPOCH").startswith(b"+")
        assert alone.ask("CLUSTER BUMPEPOCH").startswith(b"-")

        hub.heal()
        wait_until(lambda: all(sees_well(n, nodes) for n in nodes), 90, "all live", pause_s=0.5)
        wait_healthy(nodes)
        assert alone.ask("CONFIG SET cluster-forward-timeout 15000", f"INCR {key}") == b":3"


def known_voters(node: ClusterProcess) -> list[str]:
    voters: list[str] = json.loads(node.ask("MERIDIAN METADATA"))["voters"]
    return voters
