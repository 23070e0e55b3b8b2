"""A real process misses splits, and is killed while it catches up by snapshots."""

from pathlib import Path
from random import Random

import pytest

from cluster.slots import SlotSet, slot_of
from tests.harness.cluster_processes import (
    ClusterProcess,
    cluster_of,
    form,
    wait_healthy,
    wait_until,
)
from tests.process.test_cluster_moves import copied, partitions
from tests.process.test_cluster_operations import OPTIONS, client_of, document

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(400)]

SLOTS_EACH = 128


def write(node: ClusterProcess, keys: list[bytes], seed: int) -> dict[bytes, bytes | None]:
    random = Random(seed)
    values = {key: random.randbytes(15_000) for key in keys}
    with client_of(node) as client:
        assert all(client.set(key, value) for key, value in values.items())
    return {**values}


def check(node: ClusterProcess, level: str, expected: dict[bytes, bytes | None]) -> None:
    with client_of(node) as client:
        for key, value in expected.items():
            assert client.execute_command("CONSISTENCY", level, "GET", key) == value, key


@pytest.mark.extended
def test_a_node_misses_splits_and_is_killed_while_it_catches_up(tmp_path: Path) -> None:
    options = (*OPTIONS, "--replication-backlog-mb", "0", "--transfer-throughput-mb", "1")
    with cluster_of(tmp_path, 3, options=options) as nodes:
        first, second, late = nodes
        form(nodes)
        states, leader = partitions(first), document(first)["node"]
        chosen = [s["partition"] for s in states if s["leader"] == s["wanted"][0] == leader][:4]
        names = [b"key:%d" % number for number in range(10_000)]
        keys = [key for key in names if slot_of(key) // SLOTS_EACH in chosen]
        expected = write(first, keys, 1)
        late.kill()

        # Slots that should have another leader are split off.
        moved = {slot_of(key) for key in keys[::10]}
        owner = document(second)["node"]
        assert first.ask(*[f"CLUSTER SETSLOT {slot} NODE {owner}" for slot in moved]) == b"+OK"

        def is_split() -> bool:
            new = partitions(first)[len(states) :]
            slots = SlotSet.union(SlotSet.parse(state["slots"]) for state in new)
            return set(slots) == moved and all(state["leader"] == owner for state in new)

        wait_until(is_split, 60, "the partitions are split", pause_s=0.5)
        expected |= write(second, keys[::2], 2) | dict.fromkeys(keys[::5])
        with client_of(first) as client:
            assert client.delete(*keys[::5]) == len(keys[::5])
        for node in (first, second):
            assert node.ask("SAVE") == b"+OK"

        late.log.clear()
        late.start()
        wait_until(lambda: copied(late), 60, "the first snapshot is installed")
        late.kill()
        late.log.clear()
        expected |= write(first, keys[::7], 3)
        late.start()
        wait_healthy(nodes)
        assert copied(late), "the node was killed before it had caught up"

        first.kill()
        wait_until(lambda: all(s["leader"] for s in partitions(late)), 60, "leaders", pause_s=0.5)
        check(late, "QUORUM", expected)
        second.kill()
        check(late, "ONE", expected)
