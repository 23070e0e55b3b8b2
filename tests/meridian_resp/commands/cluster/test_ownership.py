"""Which node owns a slot for Redis tools and clients, with replicas and moves."""

import hiredis
import pytest

from cluster import requests
from cluster.identity import NodeId
from cluster.metadata import commands as c
from cluster.metadata.values import ClusterMap, MemberState
from cluster.redis_ids import to_redis_id
from cluster.slots import SlotSet
from meridian_resp.commands.cluster.arguments import picture_of
from meridian_resp.protocol.replies import OK
from tests.cluster.metadata.maps import first_map, node_id, run
from tests.harness.cluster_runner import ClusterRunner
from tests.harness.fake_cluster import fake_cluster

A, B, C = (node_id(number) for number in range(3))


def node_a(current: ClusterMap, *dead: NodeId) -> ClusterRunner:
    runner = ClusterRunner()
    runner.cluster.own_id = A
    runner.cluster.views = fake_cluster(current, *dead).views
    runner.cluster.set_map(current)
    return runner


def owner(runner: ClusterRunner, slot: int) -> NodeId:
    (node,) = [node.node for node in picture_of(runner).nodes if slot in node.slots]
    return node


def listed_nodes(runner: ClusterRunner) -> list[list[str]]:
    reader = hiredis.Reader()
    reader.feed(runner.run("cluster slots"))
    return [[holder[2].decode() for holder in entry[2:]] for entry in reader.gets()]


def test_slots_lists_the_actual_leaders_and_no_master_as_a_follower() -> None:
    runner = node_a(first_map(3))
    runner.cluster.show_leaders({**dict.fromkeys(range(128), B), 0: C})
    assert listed_nodes(runner) == [[to_redis_id(C)], [to_redis_id(B)]]


def listed_shards(runner: ClusterRunner) -> dict[NodeId, tuple[list[int], list[NodeId]]]:
    """Returns the slots and the replicas of each master, and checks that no node is repeated."""
    reader = hiredis.Reader(encoding="ascii")
    reader.feed(runner.resp3().run("cluster shards"))
    nodes = {to_redis_id(node): node for node in runner.cluster.map().members}
    shards = {}
    for shard in reader.gets():
        master, *replicas = [nodes.pop(node["id"]) for node in shard["nodes"]]
        roles = [node["role"] for node in shard["nodes"]]
        assert roles == ["master"] + ["replica"] * len(replicas)
        shards[master] = shard["slots"], replicas
    assert not nodes
    return shards


@pytest.mark.parametrize("count", [3, 4, 5])
def test_shards_has_one_shard_per_leader_and_no_master_as_a_replica(count: int) -> None:
    """rueidis keeps only the last shard of a master."""
    runner = node_a(first_map(count))
    runner.cluster.show_leaders({**dict.fromkeys(range(128), B), 0: C})
    shards = listed_shards(runner)
    assert (shards.pop(C), shards.pop(B)) == (([0, 127], []), ([128, 16383], []))
    assert list(shards.values()) == [([], [])] * (count - 2)


def test_shards_lists_a_replica_with_its_master() -> None:
    runner = node_a(run(first_map(3), c.SetReplicates(A, B)))
    runner.cluster.show_leaders({**dict.fromkeys(range(128), B), 0: C})
    assert listed_shards(runner) == {C: ([0, 127], []), B: ([128, 16383], [A])}


def test_shards_lists_a_dead_node_that_leads_nothing_as_a_replica() -> None:
    """go-redis sends DBSIZE to all masters, including dead ones without slots."""
    runner = node_a(first_map(3), C)
    runner.cluster.show_leaders({**dict.fromkeys(range(128), B), 0: A})
    assert listed_shards(runner) == {A: ([0, 127], [C]), B: ([128, 16383], [])}


def test_slots_lists_the_followers_of_a_node_that_leads_everything() -> None:
    """Otherwise clients would know no node that they could ask after its failure."""
    runner = node_a(first_map(3))
    runner.cluster.show_leaders(dict.fromkeys(range(128), B))
    assert listed_nodes(runner) == [[to_redis_id(node) for node in (B, A, C)]]


@pytest.mark.parametrize("dead", [(), (C,)])
@pytest.mark.parametrize("count", [4, 5])
def test_slots_lists_equally_many_live_replicas_and_only_with_their_master(
    count: int, dead: tuple[NodeId, ...]
) -> None:
    current = run(run(first_map(count), c.SetReplicates(B, A)), c.SetReplicates(C, A))
    runner = node_a(current, *dead)
    runner.cluster.show_leaders({
        number: next(node for node in partition.voters if node not in (B, C))
        for number, partition in current.partitions.items()
    })  # fmt: skip
    ranges = [nodes for nodes in listed_nodes(runner) if nodes[1:]]
    listed = {node for nodes in ranges for node in nodes[1:]}
    assert listed == {to_redis_id(node) for node in (B, C) if node not in dead}
    assert len({len(nodes) for nodes in ranges}) == 1
    assert {nodes[0] for nodes in ranges} == {to_redis_id(A)}


def test_a_chosen_owner_is_shown_at_once_unless_it_is_down() -> None:
    current = run(first_map(3), c.MoveSlots(SlotSet.of([5]), C))
    for dead, shown in (((), C), ((C,), B)):
        runner = node_a(current, *dead)
        runner.cluster.show_leaders({0: B})
        assert owner(runner, 5) == shown


def test_the_new_owner_claims_a_slot_before_any_node_has_the_new_map() -> None:
    runner = node_a(first_map(3))
    runner.cluster.show_leaders({0: B})
    seen = []
    runner.cluster.on_request = lambda request: seen.append(owner(runner, 5))
    assert runner.change(f"cluster setslot 5 node {to_redis_id(A)}") == OK
    assert seen == [A]


def test_setslot_needs_a_commit_although_the_local_map_shows_that_owner() -> None:
    """The map may be outdated, for example on a node that has lost contact with the others."""
    runner = node_a(run(first_map(3), c.MoveSlots(SlotSet.of([5]), C)))
    runner.cluster.answer = lambda _: requests.RequestRefused("ERR no majority")
    assert runner.change(f"cluster setslot 5 node {to_redis_id(C)}") == b"-ERR no majority\r\n"


def test_the_state_fails_without_majorities() -> None:
    assert b"cluster_state:ok" in node_a(first_map(3), B).run("cluster info")
    assert b"cluster_state:fail" in node_a(first_map(3), B, C).run("cluster info")


def test_a_node_that_owns_slots_is_not_forgotten() -> None:
    runner = node_a(first_map(3))
    assert b"decommission" in runner.change(f"cluster forget {to_redis_id(B)}")
    assert not runner.cluster.asked


def test_forget_ends_when_the_node_is_activated_again() -> None:
    runner = node_a(first_map(3))

    def commit(request: requests.Request) -> None:
        is_plan = isinstance(request, requests.CommitPlan)
        command = c.SetMemberState(B, MemberState.ACTIVE) if is_plan else request
        runner.cluster.set_map(run(runner.cluster.map(), command))

    runner.cluster.on_request = commit
    runner.cluster.show_leaders(dict.fromkeys(range(128), A))
    reply = runner.change(f"cluster forget {to_redis_id(B)}")
    assert reply == b"-ERR The node was not removed, because its state was changed to active\r\n"
    assert sum(isinstance(one, requests.CommitPlan) for one in runner.cluster.asked) == 1
