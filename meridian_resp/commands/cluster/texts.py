"""Formats the replies of CLUSTER NODES, SLOTS, SHARDS, INFO and LINKS.

`redis-cli --cluster` compares the slots that all nodes print byte by byte, so everything here is
in a fixed order: nodes by id, ranges by slot.
"""

from typing import TYPE_CHECKING

from cluster.metadata.views import shown_master
from cluster.redis_ids import to_redis_id
from meridian_resp.protocol.replies import Array, Map, Reply, array, bulk, integer, text

if TYPE_CHECKING:
    from collections.abc import Iterable

    from cluster.identity import NodeId
    from cluster.transport.statistics import LinkView
    from meridian_resp.commands.cluster.picture import ClusterPicture, PicturedNode
    from meridian_resp.session.cluster_port import ClusterStatistics, SlotMarks


def nodes_text(nodes: Iterable[PicturedNode], marks: SlotMarks) -> str:
    """Returns one line per node, as CLUSTER NODES."""
    return "".join([f"{_node_line(node, marks)}\n" for node in nodes])


def _node_line(node: PicturedNode, marks: SlotMarks) -> str:
    fields = [
        node.redis_id,
        f"{node.host}:{node.client_port}@{node.bus_port}",
        ",".join(_flags(node)),
        "-" if node.master is None else to_redis_id(node.master),
        "0",  # `ping-sent`: always 0, because heartbeats are sent without a ping
        str(node.pong_ms),
        str(node.config_epoch),
        "connected" if node.is_reachable else "disconnected",
    ]
    if len(node.slots):
        fields.append(str(node.slots))
    if node.is_self:
        open_slots = [(slot, "->-", to) for slot, to in marks.migrating.items()]
        open_slots += [(slot, "-<-", source) for slot, source in marks.importing.items()]
        fields += [
            f"[{slot}{arrow}{to_redis_id(other)}]" for slot, arrow, other in sorted(open_slots)
        ]
    return " ".join(fields)


def _flags(node: PicturedNode) -> list[str]:
    flags = ["myself"] if node.is_self else []
    flags.append("master" if node.master is None else "slave")
    if node.is_suspected:
        flags.append("fail?")
    if node.is_failed:
        flags.append("fail")
    return flags


def slots_reply(picture: ClusterPicture) -> Reply:
    """Returns ranges in the order of slots, each with its leader and some of its followers.

    A follower is listed only if it is live, and only with its `shown_master`. After MOVED to a
    listed follower, redis-py takes the former leader for a replica of all slots, and no longer
    sends it SCAN and FLUSHALL.

    The ranges of one leader have equally many followers, or none. redis-py has one round-robin
    index per master, and raises IndexError if the index exceeds a shorter list.
    """
    holders = {node.node: _holder(node) for node in picture.nodes}
    leaders = {entry.leader for entry in picture.ranges}
    masters = {
        node.node: shown_master(node.node, node.master, leaders)
        for node in picture.nodes
        if not node.is_failed
    }
    followers = [
        [holders[node] for node in entry.replicas if masters.get(node) == entry.leader]
        for entry in picture.ranges
    ]
    counts: dict[NodeId, int] = {}
    for entry, nodes in zip(picture.ranges, followers, strict=True):
        if nodes:
            counts[entry.leader] = min(len(nodes), counts.get(entry.leader, len(nodes)))
    return Array([
        Array([
            integer(entry.first), integer(entry.last), holders[entry.leader],
            *nodes[: counts.get(entry.leader)],
        ])
        for entry, nodes in zip(picture.ranges, followers, strict=True)
    ])  # fmt: skip


def _holder(node: PicturedNode) -> Reply:
    """Returns address, port, id and an empty map of further addresses."""
    return Array([
        text(node.host), integer(node.client_port), text(node.redis_id), Map([]),
    ])  # fmt: skip


def shards_reply(picture: ClusterPicture, *, is_tls: bool = False) -> Reply:
    """Returns one shard per leader, and an empty one per master that leads nothing.

    Each node is in exactly one shard, as in Redis. rueidis keeps only the last shard of a master.
    """
    # Some TLS clients read only `port`.
    port_names = ("port", "tls-port") if is_tls else ("port",)
    slots: dict[NodeId, list[int]] = {}
    for entry in picture.ranges:
        bounds = slots.setdefault(entry.leader, [])
        if bounds and bounds[-1] + 1 == entry.first:
            bounds[-1] = entry.last
        else:
            bounds += (entry.first, entry.last)
    # A leader is still pictured as a replica if all its slots are pinned to other nodes.
    masters = {*slots} | {n.node for n in picture.nodes if n.is_reachable and not n.master}
    shards: dict[NodeId, list[Reply]] = {}
    for node in sorted(picture.nodes, key=lambda node: node.node not in masters):
        head = _shard_head(picture, node, masters)
        is_master = head == node.node and (head in masters or not node.master)
        shards.setdefault(head, []).append(_shard_node(node, port_names, is_master=is_master))
    return Array([
        Map([
            (text("slots"), array([integer(bound) for bound in slots.get(head, ())])),
            (text("nodes"), Array(shards[head])),
        ])
        for head in sorted(shards)
    ])  # fmt: skip


def _shard_head(picture: ClusterPicture, node: PicturedNode, masters: set[NodeId]) -> NodeId:
    """Returns the first node of the shard that lists `node`.

    An unreachable node that leads nothing is listed with a leader that it follows. As an empty
    master, it would make the commands fail that go-redis sends to all masters.
    """
    if node.node in masters:
        return node.node
    if node.master is not None and node.master in masters:
        return node.master
    return next((it.leader for it in picture.ranges if node.node in it.replicas), node.node)


def _shard_node(node: PicturedNode, port_names: Iterable[str], *, is_master: bool) -> Reply:
    return Map([
        (text("id"), text(node.redis_id)),
        *[(text(name), integer(node.client_port)) for name in port_names],
        (text("ip"), text(node.host)),
        (text("endpoint"), text(node.host)),
        (text("role"), text("master" if is_master else "replica")),
        (text("replication-offset"), integer(0)),
        (text("health"), text("online" if node.is_reachable else "fail")),
    ])  # fmt: skip


def info_text(
    picture: ClusterPicture,
    statistics: ClusterStatistics,
    *,
    epoch: int,
    leader_epoch: int,
    needs_coverage: bool,
) -> str:
    """Returns the lines of CLUSTER INFO; `epoch` is the epoch of the map, or 0 without a map.

    `leader_epoch` is added to the config epochs. Valkey GLIDE scans a node again if its epoch has
    changed, and otherwise assumes that it has led its present slots during the whole scan.
    """
    assigned, failed = sum([len(node.slots) for node in picture.nodes]), picture.unserved_slots()
    suspected = min(
        assigned - failed, sum([len(n.slots) for n in picture.nodes if n.is_suspected])
    )
    counts = {
        "assigned": assigned,
        "ok": assigned - failed - suspected,
        "pfail": suspected,
        "fail": failed,
    }
    state = "ok" if picture.is_ok(needs_coverage=needs_coverage) else "fail"
    lines: list[tuple[str, int | str]] = [("cluster_state", state)]
    lines += [(f"cluster_slots_{name}", count) for name, count in counts.items()]
    lines += [
        ("cluster_known_nodes", len(picture.nodes)),
        ("cluster_size", sum([len(node.slots) > 0 for node in picture.nodes])),
        ("cluster_current_epoch", max([it.config_epoch for it in picture.nodes]) + leader_epoch),
        ("cluster_my_epoch", picture.own.config_epoch + leader_epoch),
        *_message_lines(statistics),
        ("total_cluster_links_buffer_limit_exceeded", statistics.peers.dropped),
        ("meridian_map_epoch", epoch),
        ("meridian_protocol_version", statistics.control.protocol),
    ]
    return "".join([f"{name}:{value}\r\n" for name, value in lines])


def _message_lines(statistics: ClusterStatistics) -> list[tuple[str, int | str]]:
    """Counters of messages: those over links by kind, and all datagrams as gossip."""
    lines: list[tuple[str, int | str]] = []
    for word, messages, datagrams in (
        ("sent", statistics.peers.messages_out, statistics.datagrams.sent),
        ("received", statistics.peers.messages_in, statistics.datagrams.received),
    ):
        lines += [
            (f"cluster_stats_messages_{kind.lower()}_{word}", count)
            for kind, count in sorted(messages.items())
        ]
        if datagrams:
            lines.append((f"cluster_stats_messages_datagram_{word}", datagrams))
        lines.append((f"cluster_stats_messages_{word}", sum(messages.values()) + datagrams))
    return lines


def links_reply(links: Iterable[LinkView]) -> Reply:
    """Returns one map per link, as CLUSTER LINKS."""
    return Array([
        Map([
            (text("direction"), text("to" if link.is_outgoing else "from")),
            (text("node"), text(to_redis_id(link.node))),
            (text("create-time"), integer(link.created_ms)),
            (text("events"), bulk(link.events.encode())),
            (text("send-buffer-allocated"), integer(link.send_buffer_allocated)),
            (text("send-buffer-used"), integer(link.send_buffer_used)),
        ])
        for link in links
    ])  # fmt: skip
