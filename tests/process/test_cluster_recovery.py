"""`meridian-ctl recover` after most disks of a cluster are lost, or were restored."""

import shutil
import signal
import subprocess
from pathlib import Path

import pytest
import trio

from cluster.slots import ALL_SLOTS, SlotSet, slot_of
from storage import WriteBatch
from storage.engine import Engine
from storage.keys import metadata_key
from storage.options import StorageOptions
from storage.records import encode_string
from tests.harness.cluster_processes import (
    ClusterProcess,
    agree,
    cluster_of,
    form,
    wait_healthy,
    wait_until,
)
from tests.harness.effort import effort
from tests.harness.server_process import running
from tests.process.test_cluster_operations import OPTIONS, document, join, wait_settled
from tools.ctl.__main__ import main

pytestmark = [pytest.mark.process, pytest.mark.slow, pytest.mark.timeout(240)]
KEYS = 100


def ctl(node: ClusterProcess, *words: str) -> int:
    """The exit code of `meridian-ctl` for this node."""
    return main(["--server", f"{node.address}:{node.port}", *words])


def is_noticed(asked: ClusterProcess, lost: list[ClusterProcess]) -> bool:
    """Whether the asked node considers these dead."""
    return all("fail" in asked.nodes()[f"{n.address}:{n.port}"][2].split(",") for n in lost)


@pytest.mark.parametrize(("count", "lost_count"), effort([(4, 3)], [(3, 2), (4, 3), (5, 3)]))
@pytest.mark.extended
def test_most_disks_are_lost(
    count: int, lost_count: int, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    """Keys with a surviving copy stay, every key can be written, and the map can change."""
    with cluster_of(
        tmp_path, count, options=(*OPTIONS, "--cluster-node-timeout", "3000")
    ) as nodes:
        lost, left = nodes[:lost_count], nodes[lost_count:]
        join(*nodes)
        wait_settled(nodes[0], 0)
        for number in range(KEYS):
            assert nodes[0].ask(f"CONSISTENCY ALL SET key:{number} {number}") == b"+OK"
        ids = [node.ask("CLUSTER MYID").decode() for node in lost]
        survivors = {document(node)["node"] for node in left}
        slots = SlotSet.union(
            SlotSet.parse(partition["slots"])
            for partition in document(left[0], "MAP")["partitions"]
            if survivors.intersection(partition["voters"])
        )
        kept = [b"%d" % n if slot_of(b"key:%d" % n) in slots else b"$-1" for n in range(KEYS)]

        for node in lost:
            node.kill()
            shutil.move(node.directory, tmp_path / f"old{node.number}")
        wait_until(lambda: is_noticed(left[0], lost), 90, "the lost nodes are declared dead")
        capfd.readouterr()
        wait_until(
            lambda: ctl(left[0], "recover", "--yes", "--accept-loss", *ids) == 0,
            60,
            "the loss is accepted",
        )
        shown = capfd.readouterr().out
        assert "are lost" in shown and "new cluster" in shown

        wait_until(lambda: agree(left), 60, "the nodes that are left agree")
        assert [left[0].ask(f"GET key:{number}") for number in range(KEYS)] == kept
        assert ctl(left[0], "settings", "set", "auto-rebalance", "no") == 0

        lost[0].start()
        join(left[0], lost[0])
        for number in range(KEYS):
            assert nodes[0].ask(f"SET key:{number} {number}") == b"+OK"

        # One of the lost disks comes back.
        back = lost[0]
        back.stop()
        shutil.move(back.directory, tmp_path / "new")
        shutil.move(tmp_path / f"old{back.number}", back.directory)
        back.log.clear()
        back.start()
        # That message may precede the ready line, and is then not in `log`.
        wait_until(lambda: back.ask("CLUSTER MYID").decode() not in ids, 60, "it has a new id")
        wait_until(lambda: back.ask("GET key:1").startswith(b"-CLUSTERDOWN"), 60, "it stops")
        assert left[0].ask("GET key:1") == b"1"
        assert ctl(back, "form") == 0
        wait_until(lambda: back.ask("DBSIZE") != b":0", 60, "it serves its old keys")


def write_all(node: ClusterProcess, value: str) -> None:
    for number in range(KEYS):
        assert node.ask(f"CONSISTENCY ALL SET key:{number} {value}") == b"+OK"


def read_all(node: ClusterProcess) -> list[bytes]:
    return [node.ask(f"GET key:{number}") for number in range(KEYS)]


def voting_slots(node: ClusterProcess, voter: str = "") -> SlotSet:
    """Returns the slots of a voter in this node's map; by default, those of the node itself."""
    voter, partitions = voter or document(node)["node"], document(node, "MAP")["partitions"]
    return SlotSet.union(SlotSet.parse(p["slots"]) for p in partitions if voter in p["voters"])


def served_slots(node: ClusterProcess) -> SlotSet:
    partitions = document(node, "MAP")["partitions"]
    return SlotSet.union(SlotSet.parse(p["slots"]) for p in partitions if p["leader"])


def accept_loss(asked: ClusterProcess, ids: list[str]) -> None:
    accept = "recover", "--yes", "--accept-loss", *ids
    wait_until(lambda: ctl(asked, *accept) == 0, 90, "the loss is accepted", pause_s=1)
    wait_until(lambda: ctl(asked, "health") == 0, 60, "all slots are served", pause_s=1)


@pytest.mark.extended
def test_the_remaining_node_has_splits_that_its_map_lacks(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    with cluster_of(tmp_path, 3, options=OPTIONS) as nodes:
        *lost, left = nodes
        form(nodes)
        ids = [document(node)["node"] for node in lost]
        write_all(left, "old")
        journal = left.directory / "cluster"
        shutil.copytree(journal, tmp_path / "earlier", ignore=shutil.ignore_patterns("*sqlite3*"))
        # Slots that should have another leader are split off.
        others = [p for p in document(left, "MAP")["partitions"] if p["wanted"][0] != ids[0]]
        movable = SlotSet.union(SlotSet.parse(partition["slots"]) for partition in others)
        slots = set(movable & SlotSet.of(slot_of(b"key:%d" % number) for number in range(20)))
        assert left.ask(*[f"CLUSTER SETSLOT {slot} NODE {ids[0]}" for slot in slots]) == b"+OK"

        def is_split() -> bool:
            new = document(left, "MAP")["partitions"][128:]
            return set(SlotSet.union(SlotSet.parse(p["slots"]) for p in new)) == slots

        wait_until(is_split, 60, "the partitions are split", pause_s=0.5)
        wait_settled(left, KEYS)
        write_all(left, "new")
        for node in nodes:
            node.kill()
        shutil.rmtree(journal)
        shutil.move(tmp_path / "earlier", journal)

        left.start()
        accept_loss(left, ids)
        assert "splits or moves that no remaining map shows" in capfd.readouterr().out
        assert read_all(left) == [b"new"] * KEYS
        write_all(left, "last")
        wait_settled(left, KEYS)


@pytest.mark.skipif(effort(True, False), reason="takes minutes; make test-long runs it")
@pytest.mark.timeout(600)
def test_a_remaining_node_has_joined_while_the_other_remaining_ones_were_down(
    tmp_path: Path,
) -> None:
    with cluster_of(tmp_path, 6, options=(*OPTIONS, "--cluster-node-timeout", "3000")) as nodes:
        lost, away, new = nodes[:3], nodes[3:5], nodes[5]
        form(lost + away)
        ids = [document(node)["node"] for node in lost]
        for node in away:
            node.stop()
        join(lost[0], new)
        wait_until(lambda: voting_slots(new), 90, "the new node has copies", pause_s=1)
        keys = [b"key:%d" % number for number in range(10_000)]
        slots = voting_slots(new)
        keys = [key.decode() for key in keys if slot_of(key) in slots][:20]
        for key in keys:
            assert new.ask(f"SET {key} 1") == b"+OK"
        level = "CONSISTENCY ONE"
        wait_until(lambda: all(new.ask(f"{level} GET {k}") == b"1" for k in keys), 60, "applied")
        for node in lost:
            node.kill()
        for node in away:
            node.start()
        address = f"{new.address}:{new.port}"
        wait_until(lambda: address in away[0].nodes(), 60, "they find each other", pause_s=1)
        accept_loss(away[0], ids)
        assert [away[0].ask(f"GET {key}") for key in keys] == [b"1"] * len(keys)


@pytest.mark.skipif(effort(True, False), reason="takes a minute; make test-long runs it")
def test_backups_from_a_rolling_restart_are_restored(tmp_path: Path) -> None:
    """The newest backup lacks some partitions, and the others have them in different states."""
    with cluster_of(tmp_path, 4, options=(*OPTIONS, "--cluster-node-timeout", "3000")) as nodes:
        join(*nodes)
        wait_settled(nodes[0], 0)
        *old, newest = nodes
        ids = [node.ask("CLUSTER MYID").decode() for node in old]
        for node in nodes:
            for number in range(KEYS):
                assert node.ask(f"CONSISTENCY ALL SET key:{number} {node.number}") == b"+OK"
            node.stop()
            shutil.copytree(node.directory, tmp_path / f"backup{node.number}")
            node.start()
            wait_healthy(nodes)
        for node in nodes:
            node.kill()
            shutil.rmtree(node.directory)
            shutil.move(tmp_path / f"backup{node.number}", node.directory)

        newest.start()
        refused = subprocess.run(old[0].command(), capture_output=True, timeout=30, check=False)
        assert b"is an older copy" in refused.stdout + refused.stderr
        accept = "recover", "--yes", "--accept-old-copy", *ids
        wait_until(lambda: ctl(newest, *accept) == 0, 60, "the copies are accepted", pause_s=1)
        for node in old:
            node.start()
        wait_until(lambda: agree(nodes), 60, "the nodes agree")
        wait_healthy(nodes)
        # Each partition continues from the newest of its three backups.
        assert {old[0].ask(f"GET key:{number}") for number in range(KEYS)} == {b"2", b"3"}
        assert ctl(newest, "repair") == 0


@pytest.mark.extended
def test_older_copies_are_accepted_and_started_one_at_a_time(tmp_path: Path) -> None:
    with cluster_of(tmp_path, 6, options=(*OPTIONS, "--cluster-node-timeout", "3000")) as nodes:
        join(*nodes)
        wait_settled(nodes[0], 0)
        write_all(nodes[0], "1")
        ids = {node.number: document(node)["node"] for node in nodes}
        voters = {it["node"] for it in document(nodes[0], "NODES") if it["is_metadata_voter"]}
        first, second, drained = sorted(nodes, key=lambda node: ids[node.number] in voters)[:3]
        asked = next(node for node in nodes if node not in (first, second, drained))
        for node in (first, second):
            node.stop()
            shutil.copytree(node.directory, tmp_path / f"backup{node.number}")
            node.start()
            wait_healthy(nodes)
        assert ctl(asked, "drain", ids[drained.number], "--wait") == 0
        wait_settled(asked, KEYS)
        write_all(asked, "2")
        shared = voting_slots(first) & voting_slots(second)
        assert shared
        for node in (first, second):
            node.kill()
            shutil.rmtree(node.directory)
            shutil.move(tmp_path / f"backup{node.number}", node.directory)
        wait_until(lambda: is_noticed(asked, [first, second]), 90, "both are declared dead")

        def find_waiting() -> dict[str, str]:
            settings = document(asked)["settings"]
            return {n: slots for n, slots in settings.items() if n.startswith("catching up ")}

        assert ctl(asked, "recover", "--yes", "--accept-old-copy", ids[first.number]) == 0
        first.start()
        waiting = {f"catching up {ids[first.number]}": str(shared)}
        wait_until(lambda: find_waiting() == waiting, 60, "the other slots have caught up")
        assert ctl(asked, "recover", "--yes", "--accept-old-copy", ids[second.number]) == 0
        second.start()
        wait_until(lambda: not find_waiting(), 60, "all slots have caught up")
        wait_healthy(nodes)
        assert read_all(first) == [b"2"] * KEYS


@pytest.mark.extended
def test_keys_of_a_moved_partition_return_from_a_safety_copy(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    """Follows "Safety copies" in docs/cluster.md. The restored directories are the only ones."""
    options = (*OPTIONS, "--cluster-node-timeout", "3000", "--cluster-replicas", "1")
    with cluster_of(tmp_path, 3, options=options) as nodes:
        join(*nodes)
        wait_settled(nodes[0], 0)
        former, voter, intact = nodes
        ids = [document(node)["node"] for node in (former, voter)]
        write_all(intact, "1")
        for node in (former, voter):
            node.stop()
            shutil.copytree(node.directory, tmp_path / f"backup{node.number}")
            node.start()
            wait_healthy(nodes)
        moved = voting_slots(former)
        assert ctl(intact, "drain", ids[0], "--wait") == 0
        wait_settled(intact, KEYS)
        moved &= voting_slots(voter)
        for node in (former, voter):
            node.kill()
            shutil.rmtree(node.directory)
            shutil.move(tmp_path / f"backup{node.number}", node.directory)
        accept = "recover", "--yes", "--accept-old-copy", *ids
        wait_until(lambda: ctl(intact, *accept) == 0, 60, "the copies are accepted", pause_s=1)
        former.start()
        voter.start()
        wait_until(lambda: served_slots(intact) == ALL_SLOTS - moved, 60, "the rest is served")
        kept = [n for n in range(KEYS) if slot_of(b"key:%d" % n) not in moved]
        assert 0 < len(kept) < KEYS
        for number in kept:
            assert intact.ask(f"SET key:{number} 2") == b"+OK"
        served, saved = str(tmp_path / "served"), str(tmp_path / "saved")
        assert ctl(intact, "backup", "--skip-unserved", served) == 3
        assert f"it lacks the slots {moved}\n" in capfd.readouterr().err
        wait_until(lambda: any(former.directory.glob("safety-copy-*/CURRENT")), 60, "saved")

    (copy,) = former.directory.glob("safety-copy-*")
    shutil.copytree(copy, tmp_path / "rescue" / "n0")
    with cluster_of(tmp_path / "rescue", 1, options=("--cluster-name", "rescue")) as (rescue,):
        assert ctl(rescue, "form") == 0
        wait_until(lambda: not moved - served_slots(rescue), 60, "the copy is served")
        assert ctl(rescue, "backup", "--skip-unserved", saved) == 3
        assert ctl(rescue, "export", str(tmp_path / "dump.rdb")) == 0
        unassigned = len(ALL_SLOTS - served_slots(rescue))
        assert f"no keys of {unassigned} unassigned slots" in capfd.readouterr().out
    (tmp_path / "new").mkdir()
    with cluster_of(tmp_path / "new", 1, options=OPTIONS) as (new,):
        assert ctl(new, "form") == 0
        wait_healthy([new])
        assert ctl(new, "restore", "--skip-unserved", served) == 3
        assert ctl(new, "restore", "--slots", str(moved), saved) == 0
        assert read_all(new) == [b"2" if n in kept else b"1" for n in range(KEYS)]


@pytest.mark.extended
def test_a_node_that_was_down_saves_what_has_moved_to_restored_nodes(tmp_path: Path) -> None:
    with cluster_of(tmp_path, 4, options=(*OPTIONS, "--cluster-node-timeout", "3000")) as nodes:
        join(*nodes)
        asked, down, restored = nodes[:3]
        wait_settled(asked, 0)
        down_id, restored_id = document(down)["node"], document(restored)["node"]
        write_all(asked, "1")
        restored.stop()
        shutil.copytree(restored.directory, tmp_path / "backup")
        restored.start()
        wait_healthy(nodes)
        write_all(asked, "2")
        moved = voting_slots(down)
        down.stop()
        wait_until(lambda: ctl(asked, "drain", down_id) == 0, 60, "it drains", pause_s=1)
        wait_until(lambda: not voting_slots(asked, down_id), 120, "all has moved", pause_s=1)
        restored.kill()
        shutil.rmtree(restored.directory)
        shutil.move(tmp_path / "backup", restored.directory)
        accept = "recover", "--yes", "--accept-old-copy", restored_id
        wait_until(lambda: ctl(asked, *accept) == 0, 60, "the copy is accepted", pause_s=1)
        down.start()
        wait_until(lambda: any(down.directory.glob("safety-copy-*/CURRENT")), 60, "saved")
    check_rescue(down, moved, tmp_path)


@pytest.mark.extended
def test_an_intact_node_saves_its_keys_after_an_undetected_restore(tmp_path: Path) -> None:
    """Snapshots of running nodes have their last starts, so they are not refused."""
    with cluster_of(tmp_path, 4, options=(*OPTIONS, "--cluster-node-timeout", "3000")) as nodes:
        join(*nodes)
        down, *restored = nodes
        asked = restored[0]
        wait_settled(asked, 0)
        down_id, moved = document(down)["node"], voting_slots(down)
        write_all(asked, "1")
        for number, node in enumerate(restored):
            assert node.server is not None
            node.server.process.send_signal(signal.SIGSTOP)
            without_socket = shutil.ignore_patterns(Path(node.socket_path).name)
            shutil.copytree(node.directory, tmp_path / f"backup{number}", ignore=without_socket)
            node.server.process.send_signal(signal.SIGCONT)
            wait_healthy(nodes)
        write_all(asked, "2")
        for node in nodes:
            node.kill()
        for number, node in enumerate(restored):
            shutil.rmtree(node.directory)
            shutil.move(tmp_path / f"backup{number}", node.directory)
            node.start()
        wait_until(lambda: ctl(asked, "drain", down_id) == 0, 60, "it drains", pause_s=1)
        wait_until(lambda: not voting_slots(asked, down_id), 120, "all has moved", pause_s=1)
        wait_until(lambda: set(read_all(asked)) == {b"1"}, 60, "the older values are served")
        down.start()
        wait_until(lambda: any(down.directory.glob("safety-copy-*/CURRENT")), 60, "saved")
    check_rescue(down, moved, tmp_path)


def check_rescue(down: ClusterProcess, moved: SlotSet, tmp_path: Path) -> None:
    """Checks that the only safety copy of a node has the value 2 for all moved keys."""
    (copy,) = down.directory.glob("safety-copy-*")
    shutil.copytree(copy, tmp_path / "rescue" / "n0")
    with cluster_of(tmp_path / "rescue", 1, options=("--cluster-name", "rescue")) as (rescue,):
        assert ctl(rescue, "form") == 0
        wait_until(lambda: not moved - served_slots(rescue), 60, "the copy is served")
        keys = [key for n in range(KEYS) if slot_of((key := f"key:{n}").encode()) in moved]
        assert {rescue.ask(f"GET {key}") for key in keys} == {b"2"}


def test_a_node_that_has_lost_its_id_keeps_its_keys(tmp_path: Path) -> None:
    with cluster_of(tmp_path, 1, options=OPTIONS) as (node,):
        # The edges of these partitions are not those of a new cluster.
        assert node.ask("CLUSTER ADDSLOTSRANGE 0 16000") == b"+OK"
        keys = [key for n in range(KEYS) if slot_of((key := f"key:{n}").encode()) <= 16000]
        assert ctl(node, "form") == 0
        node.ask("SET a flushed", "FLUSHALL", *[f"SET {key} {key}" for key in keys])
        node.kill()
        shutil.rmtree(node.directory / "cluster")
        node.start()
        assert node.ask("GET a").startswith(b"-CLUSTERDOWN")
        assert ctl(node, "form") == 0
        assert node.ask("GET a") == b"$-1"
        node.kill()
        node.start()
        assert [node.ask(f"GET {key}").decode() for key in keys] == keys
        wait_until(lambda: node.ask("DBSIZE") == b":%d" % len(keys), 60, "the keys are counted")


async def add_uncounted_key(directory: Path, key: bytes) -> None:
    """Leaves a count too low, as the writes of a leader whose copy differs do."""
    engine = Engine(StorageOptions(str(directory), workers=0))
    async with engine.maintenance():
        [log] = [log for log in engine.groups.logs.values() if slot_of(key) in SlotSet(log.slots)]
        batch = WriteBatch()
        batch.put(metadata_key(log.counts.keyspace, key), encode_string(log.version, b"1"))
        engine.store.commit(batch)
        await engine.sync()


def test_a_node_whose_counts_are_wrongly_0_keeps_its_keys(tmp_path: Path) -> None:
    with cluster_of(tmp_path, 1, options=OPTIONS) as (node,):
        assert ctl(node, "form") == 0
        wait_until(lambda: node.ask("SET {a}flushed 1") == b"+OK", 60, "it takes writes")
        assert node.ask("FLUSHALL", "SET {a}gone 1", "DEL {a}gone", "SAVE") == b"+OK"
        node.stop()
        trio.run(add_uncounted_key, node.directory, b"{a}kept")
        alone = [*node.command(), "--cluster-enabled", "no"]
        refused = subprocess.run(alone, capture_output=True, timeout=20, check=False)
        assert b"contains partitions of a cluster" in refused.stdout + refused.stderr
        shutil.rmtree(node.directory / "cluster")
        node.start()
        assert ctl(node, "form") == 0
        assert node.ask("GET {a}kept") == b"1"
        wait_until(lambda: node.ask("DBSIZE") == b":1", 60, "the key is counted")


def test_a_member_whose_counts_are_wrongly_0_is_not_reset(tmp_path: Path) -> None:
    """The cluster would continue without the key, which has no other copy."""
    with cluster_of(tmp_path, 2, options=(*OPTIONS, "--cluster-replicas", "1")) as nodes:
        form(nodes)
        other, node = nodes
        key = node.led_keys()[0]
        node.stop()
        trio.run(add_uncounted_key, node.directory, key.encode())
        node.start()
        wait_until(lambda: other.ask(f"GET {key}") == b"1", 60, "the key is served")
        assert b"containing keys" in node.ask("CLUSTER RESET")
        assert other.ask(f"GET {key}") == b"1"
        assert node.ask("FLUSHALL") == node.ask("CLUSTER RESET") == b"+OK"


def test_a_node_that_cannot_read_its_copies_says_why_it_is_not_reset(tmp_path: Path) -> None:
    with cluster_of(tmp_path, 1, options=OPTIONS) as (node,):
        assert ctl(node, "form") == 0
        wait_until(lambda: node.ask("SET gone 1") == b"+OK", 60, "it takes writes")
        assert node.ask("DEL gone", "SAVE") == b"+OK"
        node.stop()
        (table,) = node.directory.glob("*.sst")
        intact = table.read_bytes()
        table.write_bytes(bytes(len(intact)))
        node.start()
        refusal = node.ask("CLUSTER RESET").decode()
        assert table.name in refusal
        assert "docs/recovery.md" in refusal
        node.stop()
        table.write_bytes(intact)
        node.start()
        assert node.ask("CLUSTER RESET") == b"+OK"


@pytest.mark.extended
def test_keys_that_a_member_got_as_a_single_server_are_not_hidden(tmp_path: Path) -> None:
    with cluster_of(tmp_path, 1, options=OPTIONS) as (node,):
        assert ctl(node, "form") == 0
        assert node.ask("GET a") == b"$-1"
        node.stop()
        with running(node.directory) as server, server.connect() as wire:
            assert wire.ask("SET a 1") == b"+OK"
        refused = subprocess.run(node.command(), capture_output=True, timeout=20, check=False)
        assert b"written without cluster-enabled" in refused.stdout + refused.stderr
        shutil.rmtree(node.directory / "cluster")
        node.start()
        wait_until(lambda: node.ask("GET a") == b"1", 60, "the key is served")


def test_a_single_server_needs_the_storage_role_to_become_a_cluster(tmp_path: Path) -> None:
    with cluster_of(tmp_path, 1, options=OPTIONS) as (node,):
        node.stop()
        shutil.rmtree(node.directory)
        with running(node.directory) as server, server.connect() as wire:
            assert wire.ask("SET a 1") == b"+OK"
        node.options = (*OPTIONS, "--roles", "coordinator rebalancer")
        node.start()
        assert b"needs the storage role" in node.ask("MERIDIAN FORM")
        node.stop()
        node.options = OPTIONS
        node.start()
        wait_until(lambda: node.ask("GET a") == b"1", 60, "the key is served")


def test_keys_that_a_member_without_copies_got_as_a_single_server_are_not_hidden(
    tmp_path: Path,
) -> None:
    options = *OPTIONS, "--roles", "coordinator rebalancer"
    with cluster_of(tmp_path, 1, options=options) as (node,):
        assert ctl(node, "form") == 0
        node.stop()
        with running(node.directory) as server, server.connect() as wire:
            assert wire.ask("SET a 1") == b"+OK"
        refused = subprocess.run(node.command(), capture_output=True, timeout=20, check=False)
        assert b"written without cluster-enabled" in refused.stdout + refused.stderr
