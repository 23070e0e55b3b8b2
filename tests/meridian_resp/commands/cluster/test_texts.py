from msgspec.structs import replace

from meridian_resp.commands.cluster.picture import picture
from meridian_resp.commands.cluster.texts import nodes_text, shards_reply, slots_reply
from meridian_resp.protocol.replies import encode
from meridian_resp.session.cluster_port import SlotMarks
from tests.harness.collection_model import parsed
from tests.harness.fake_cluster import FakeCluster, client_port, map_of, member, node_id

SLOTS = {1: "0-99 300", 2: "100-299", 3: "301-16383"}


def seen_by(number: int) -> FakeCluster:
    """A node of the cluster of three."""
    port = FakeCluster(number)
    port.views = [member(other) for other in SLOTS]
    port.set_map(map_of(SLOTS))
    return port


def test_all_nodes_print_the_same_slots() -> None:
    signatures = set()
    for number in SLOTS:
        text = nodes_text(picture(seen_by(number), 0).nodes, SlotMarks())
        lines = [line.split(" ") for line in text.splitlines()]
        assert all(len(fields) >= 8 for fields in lines)
        assert sum("myself" in fields[2] for fields in lines) == 1
        signatures.add("|".join(sorted(f"{line[0]}:{','.join(line[8:])}" for line in lines)))
    assert len(signatures) == 1


def test_slots_and_shards_are_the_same_everywhere() -> None:
    for make in (slots_reply, shards_reply):
        replies = {encode(make(picture(seen_by(number), 0)), 2) for number in SLOTS}
        assert len(replies) == 1


def test_a_replica_is_the_master_of_its_shard_until_it_has_handed_the_slots_back() -> None:
    """CLUSTER NODES lists pinned slots under their owner as soon as it is reachable again."""
    plain, nodes = map_of({1: "0-16383", 2: ""}, replicates={2: 1}), (node_id(1), node_id(2))
    pinned = replace(
        plain.partitions[1], placements=(("dc1", nodes),), voters=nodes, is_pinned=True
    )
    port = FakeCluster(1)
    port.views = [member(1), member(2)]
    port.set_map(replace(plain, partitions={1: pinned}))
    port.show_leaders({1: node_id(2)})
    shards = [
        (slots, node[node.index("port") + 1], node[node.index("role") + 1])
        for _, slots, _, (node,) in parsed(encode(shards_reply(picture(port, 0)), 2))[0]
    ]
    assert shards == [([], client_port(1), "master"), ([0, 16383], client_port(2), "master")]
