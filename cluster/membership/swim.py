"""Cluster membership: SWIM with Lifeguard, as a state machine without I/O.

Every node has a table of all nodes. A stopped node becomes dead in all tables within a bounded
time, and traffic per node does not grow with the cluster. The tables are only eventually
consistent, so the ownership of data is decided in the metadata log.

The caller passes packets to `receive`, calls `on_deadline` at `deadline`, and acts on the outputs
from `take`.

See Das, Gupta and Motivala, "SWIM" (DSN 2002); Dadgar, Phillips and Currey, "Lifeguard" (DSN-W
2018); and docs/protocols/gossip.md for the additions.
"""

from collections.abc import Mapping
from random import Random

from attrs import evolve, frozen

from cluster.identity import ClusterId, Endpoint, Generation, NodeId
from cluster.membership.claims import Claims
from cluster.membership.events import (
    EpochSeen,
    ForeignCluster,
    LeaveFinished,
    MemberView,
    Output,
)
from cluster.membership.exchange import Exchange
from cluster.membership.local_node import LocalNode
from cluster.membership.messages import (
    Ack,
    Alive,
    Busy,
    Dead,
    Heartbeat,
    IndirectPing,
    Left,
    MemberStatus,
    Message,
    Nack,
    Packet,
    Ping,
    Removed,
    Suspect,
    SyncDigest,
    SyncStates,
)
from cluster.membership.node_metadata import NodeMetadata
from cluster.membership.options import SwimOptions
from cluster.membership.probing import Prober
from cluster.membership.table import Member


@frozen
class SwimStatistics:
    """Statistics of one node.

    Attributes:
        members: number of nodes by status.
        awareness: the local health score; 0 is healthy.
        rumours: number of claims queued for gossip.
        paused_s: total duration of the pauses of this process.
        counts: events since the start, such as probes, suspicions and refutations.
    """

    members: dict[MemberStatus, int]
    awareness: int
    rumours: int
    paused_s: float
    counts: dict[str, int]


class Swim:
    def __init__(
        self,
        node: NodeId,
        endpoint: Endpoint,
        *,
        generation: Generation,
        metadata: NodeMetadata,
        cluster: ClusterId | None,
        options: SwimOptions,
        rng: Random,
        now: float,
        incarnation: int = 0,
    ) -> None:
        """Starts with a table that contains only this node.

        Args:
            generation: must already be durable.
            incarnation: must be higher than any that this generation has used.

        Raises:
            OptionError: the options are invalid.
        """
        options.validate()
        self._local = local = LocalNode(
            node,
            endpoint,
            generation=generation,
            metadata=metadata,
            cluster=cluster,
            options=options,
            rng=rng,
            now=now,
            incarnation=incarnation,
        )
        self._claims = Claims(local)
        self._prober = Prober(local, self._claims, now)
        self._exchange = Exchange(local, self._claims, now)
        self._is_gossip_due = False
        self._foreign_noticed: dict[Endpoint, float] = {}
        local.broadcast(local.member.claim)
        self._arm_gossip(now)

    def receive(
        self, packet: Packet, source: Endpoint, now: float, *, is_stream: bool = False
    ) -> None:
        """Processes a packet. Replies go to `source`."""
        now = self._advance(now)
        self._receive(packet, source, now, is_stream=is_stream)
        self._arm_gossip(now)

    def join(
        self, endpoints: tuple[Endpoint, ...], now: float, *, is_invitation: bool = True
    ) -> None:
        """Contacts these endpoints, and again whenever this node has no live peers."""
        self._exchange.join(endpoints, self._advance(now), is_invitation=is_invitation)

    def leave(self, now: float) -> None:
        """Announces that this node shuts down. `LeaveFinished` follows."""
        now = self._advance(now)
        self._leave(now)
        self._arm_gossip(now)

    def remove(self, node: NodeId, now: float, quarantine_s: float | None = None) -> None:
        """Forgets a node and rejects its id for `quarantine_s` (default: from the options)."""
        now = self._advance(now)
        if quarantine_s is None:
            quarantine_s = self._local.options.quarantine_s
        self._claims.removed(node, quarantine_s, now)
        # An invitation may name the removed node by another address, and would bring it back.
        self._exchange.withdraw_invitations()
        self._arm_gossip(now)

    def set_cluster(self, cluster: ClusterId | None, now: float) -> None:
        """Changes this node's cluster. The change must already be durable."""
        local = self._local
        if local.member.cluster == cluster:
            return
        local.member.cluster = cluster
        local.map_epoch = 0  # epochs of different clusters are not comparable
        for member in list(local.table):
            if local.is_foreign(member.cluster):
                self._claims.forget(member, is_removed=False)
        self._renew(now)

    def set_metadata(self, metadata: NodeMetadata, now: float) -> None:
        self._local.member.metadata = metadata
        self._renew(now)

    def set_endpoint(self, endpoint: Endpoint, now: float) -> None:
        self._local.member.endpoint = endpoint
        self._renew(now)

    def set_starts(self, starts: Mapping[NodeId, int], now: float) -> None:
        """Sets each member's expected nonce, which the cluster map records when a node starts.

        A nonce of 0 matches any generation. If the membership table has a different nonce for a
        member, this node exchanges tables with that member.
        """
        local, now = self._local, self._advance(now)
        local.starts = starts
        for node, start in starts.items():
            member = None if node == local.node else local.table.get(node)
            if member is not None and start not in (0, member.generation.nonce):
                self._exchange.with_node(member.endpoint, now)

    def scale_suspicions(self, scale: float) -> None:
        """Sets the factor for the timeouts of future suspicions."""
        self._local.options = evolve(self._local.options, suspicion_scale=scale)

    def advertise_epoch(self, map_epoch: int) -> None:
        """Raises the epoch of the cluster map that this node's packets carry."""
        self._local.map_epoch = max(map_epoch, self._local.map_epoch)

    def force_sync(self, now: float) -> None:
        """Exchanges tables with every live member."""
        self._exchange.with_all(self._advance(now))

    def contact(self, endpoint: Endpoint, now: float) -> None:
        """Tries once to exchange tables with the node at this endpoint."""
        self._exchange.with_node(endpoint, self._advance(now))

    def announce(self, endpoint: Endpoint) -> None:
        """Sends this node's cluster id and epoch. Unlike `contact`, it makes no node join."""
        self._local.send_stream(endpoint, Heartbeat())

    def deadline(self) -> float | None:
        """Returns when to call `on_deadline`."""
        return self._local.timers.deadline()

    def on_deadline(self, now: float) -> None:
        core_now = self._advance(now)
        self._local.timers.run_due(core_now)
        self._arm_gossip(core_now)

    def take(self) -> list[Output]:
        """Returns the outputs since the last call, in order."""
        outputs, self._local.outputs = self._local.outputs, []
        return outputs

    def members(self) -> list[MemberView]:
        """Returns all members, including this node, sorted by id."""
        paused_s = self._local.timers.paused_s
        return sorted((m.view(paused_s) for m in self._local.table), key=lambda view: view.node)

    def member(self, node: NodeId) -> MemberView | None:
        found = self._local.table.get(node)
        return None if found is None else found.view(self._local.timers.paused_s)

    def start_of(self, node: NodeId) -> int | None:
        """Returns the nonce of a member's generation; None for an unknown node."""
        member = self._local.table.get(node)
        return None if member is None else member.generation.nonce

    def statistics(self) -> SwimStatistics:
        local = self._local
        members = dict.fromkeys(MemberStatus, 0)
        for member in local.table:
            members[member.status] += 1
        return SwimStatistics(
            members,
            local.awareness.score,
            len(local.broadcasts),
            local.timers.paused_s,
            dict(local.counts),
        )

    def check_invariants(self) -> None:
        local = self._local
        local.table.check_invariants()
        local.broadcasts.check_invariants()
        assert local.table.get(local.node) is local.member
        assert local.member.status is MemberStatus.ALIVE
        assert all(not local.is_foreign(member.cluster) for member in local.table)

    def _advance(self, now: float) -> float:
        core_now, is_pause = self._local.timers.advance(now)
        if is_pause:
            self._local.count("pauses")
            self._local.awareness.apply(1)
        return core_now

    def _renew(self, now: float) -> None:
        now = self._advance(now)
        if not self._local.is_leaving:  # a newer Alive would override the Left
            self._claims.renew(now)
        self._arm_gossip(now)

    def _receive(self, packet: Packet, source: Endpoint, now: float, *, is_stream: bool) -> None:
        local = self._local
        if local.is_foreign(packet.cluster):
            assert packet.cluster is not None
            self._exchange.foreign(packet.messages, source)
            self._notice_foreign(packet.sender, source, packet.cluster, now)
            return
        if packet.sender == local.node:
            local.count("packets_own")  # from a clone, or from this node itself
            return
        # Never answer Dead or Removed with Dead or Removed: two nodes could do so forever.
        is_verdict = all(isinstance(message, Removed | Dead) for message in packet.messages)
        if local.table.is_quarantined(packet.sender, now):
            local.count("packets_quarantined")
            if not is_verdict:
                verdicts = [r for r in local.table.removed(now) if r.node == packet.sender]
                local.send_packet(source, verdicts)
            return
        if packet.map_epoch > local.map_epoch:
            seen = EpochSeen(packet.sender, source, packet.map_epoch, packet.cluster)
            local.outputs.append(seen)
        held = local.table.get(packet.sender)
        if held is not None and held.status is MemberStatus.DEAD and not is_verdict:
            # The sender is alive, but only it can refute its death.
            verdict = Dead(held.node, held.precedence, local.node)
            local.send_packet(source, (verdict,))
        for message in packet.messages:
            self._dispatch(message, packet.sender, source, now)
        # Pings come last, so that the first ack can refute accusations in the same packet.
        pings = [message for message in packet.messages if isinstance(message, Ping)]
        newer = self._claims.corrections(packet.messages) if pings else []
        for ping in pings:
            self._prober.ping(ping, source, newer=newer, is_stream=is_stream)
            newer = []

    def _dispatch(self, message: Message, sender: NodeId, source: Endpoint, now: float) -> None:
        match message:
            case Suspect() | Alive():  # the most frequent
                self._claims.judge(message, sender, now)
            case Ack():
                self._prober.ack(message, sender)
            case IndirectPing():
                self._prober.indirect_ping(message, source, now)
            case Nack():
                self._prober.nack(message)
            case SyncDigest():
                self._exchange.digest(message, source, now)
            case SyncStates():
                self._exchange.states(message, sender, source, now)
            case Ping():
                pass  # answered after all other messages
            case Heartbeat() | Busy():
                pass  # handled by the control plane
            case _:
                self._claims.judge(message, sender, now)

    def _arm_gossip(self, now: float) -> None:
        local = self._local
        if not self._is_gossip_due and len(local.broadcasts):
            self._is_gossip_due = True
            # Jitter keeps the rounds of different nodes apart.
            local.timers.at(
                now + local.rng.random() * local.options.gossip_interval_s, self._gossip
            )

    def _gossip(self, now: float) -> None:
        local, options = self._local, self._local.options
        self._is_gossip_due = False
        horizon = now - options.gossip_to_dead_s

        def hears(member: Member) -> bool:
            if member is local.member:
                return False
            return member.status.is_live or member.changed_at > horizon

        for member in local.table.pick(options.gossip_nodes, hears):
            if not local.send_packet(member.endpoint, ()):
                return
        if len(local.broadcasts):
            self._is_gossip_due = True
            local.timers.at(now + options.gossip_interval_s, self._gossip)

    def _leave(self, now: float) -> None:
        local = self._local
        if local.is_leaving:
            return
        local.is_leaving = True
        local.broadcast(Left(local.node, local.member.precedence))
        ends = now + local.options.leave_timeout_s

        def finish(at: float) -> None:
            if at >= ends or local.node not in local.broadcasts or local.table.live_count == 1:
                local.outputs.append(LeaveFinished())
            else:
                local.timers.at(min(at + local.options.gossip_interval_s, ends), finish)

        local.timers.at(now + local.options.gossip_interval_s, finish)

    def _notice_foreign(
        self, sender: NodeId, source: Endpoint, cluster: ClusterId, now: float
    ) -> None:
        local = self._local
        local.count("packets_foreign")
        noticed = self._foreign_noticed.get(source)
        if noticed is None or now - noticed >= local.options.foreign_interval_s:
            # Other nodes choose the addresses, so the dict needs a limit.
            if len(self._foreign_noticed) >= 64:
                self._foreign_noticed.clear()
            self._foreign_noticed[source] = now
            local.outputs.append(ForeignCluster(sender, source, cluster))
