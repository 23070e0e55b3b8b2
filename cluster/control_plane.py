"""The control plane: membership, bootstrap and the metadata log of one node, without I/O.

The driver passes an input to `handle`, or calls `on_deadline`, and then empties the outbox.
`ClusterNode` and the simulator run the same code.

    Swim         which nodes are alive  -> bootstrap, metadata log, heartbeats
    Bootstrap    which cluster to join  -> membership, metadata log
    MetadataLog  the cluster map        -> bootstrap, membership, rebalancing, the server

A process outside the cluster may only introduce itself and ask questions. A message counts as
coming from a member only if the sender's nonce matches the one that the map or gossip records for
that node id.
"""

import logging
from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from cluster import events, requests
from cluster.announcements import Announcements
from cluster.bootstrap.core import BootstrapMessage, ClaimRequest, Stage
from cluster.control_state import ControlState
from cluster.duplicates import Duplicates
from cluster.encoding import EncodingError, decode, encode
from cluster.identity import Endpoint, NodeId
from cluster.journal.records import Record
from cluster.manual_setup import ManualSetup
from cluster.membership import events as swim_events
from cluster.membership import messages as gossip
from cluster.membership.exchange import INVITATION
from cluster.membership.heartbeats import Heartbeats
from cluster.metadata import commands
from cluster.metadata.metadata_log import LogMessage
from cluster.metadata.values import ClusterMap
from cluster.old_copies import OldCopies
from cluster.other_clusters import OtherClusters
from cluster.rebalancing import Rebalancing
from cluster.recovery import Recovery
from cluster.reporting import Reporting, ReportMessage
from cluster.statistics import ControlStatistics
from cluster.transport import messages as wire

_MEMBERS_ONLY: Final = (wire.RaftMessage, wire.ProposalRequest, wire.ReportRequest)
_BUSY_PROTOCOL: Final = 20
#: As in Redis, a node stays ignored for a minute after CLUSTER FORGET.
_FORGET_S: Final = 60.0
_NO_CLUSTER: Final = "ERR this node is in no cluster yet; CLUSTER MEET it with another node first"
_NO_UNASSIGN: Final = (
    "ERR Slots of a cluster cannot be unassigned, because their keys would be lost. "
    "CLUSTER SETSLOT <slot> NODE <node-id> moves a slot with its keys"
)
_NO_CONFIG_EPOCH: Final = (
    "ERR The user can assign a config epoch only when the node does not know any other node."
)
_DIVERGED: Final = (
    "node {node} has another history of this cluster, because data directories were restored from"
    " older copies. The two nodes may have different writes, so they must not run together. See"
    ' "Diverged histories" in docs/cluster.md'
)
_NO_SEEDS: Final = (
    "After a lost disk, this node would form a second, empty cluster. Name the other machines in "
    "seeds, and remove cluster-bootstrap yes if it is set"
)
_ORPHANED_KEYS: Final = (
    "This node was removed from its cluster, or has lost its id. Its keys are still in the data "
    "directory, but are not served. To join a cluster, start it with an empty directory. To serve "
    "them as a separate cluster, run meridian-ctl form"
)


class ControlPlane:
    def __init__(self, state: ControlState, records: Sequence[Record]) -> None:
        self.state = state
        state.outbox.saves.count_recovered(records)
        self.heartbeats = Heartbeats(state.own_id, state.options.phi, state.now)
        self._old_copies = OldCopies(state, records)
        self._duplicates = Duplicates(state)
        self._others = OtherClusters(state)
        self._reporting = Reporting(state)
        self._recovery = Recovery(state, self._old_copies, self._reporting)
        self._rebalancing = Rebalancing(state, self._reporting)
        self._announcements = Announcements(state)
        self._setup = ManualSetup(state, self._on_request)
        self._timers = (
            state.swim,
            state.bootstrap,
            state.log,
            self._duplicates,
            self._old_copies,
            self._others,
            self._recovery,
            self._reporting,
            self._rebalancing,
            self._announcements,
            self._setup,
        )
        self._leave_requests: list[int] = []
        self._have_members_changed = True
        #: The last map with which this node tried to join a cluster.
        self._offered: ClusterMap | None = None
        if self._has_orphaned_keys:
            state.outbox.log(logging.WARNING, _ORPHANED_KEYS)
        self._propagate()
        known = [] if state.map is None else [m.endpoint for m in state.map.members.values()]
        if not (state.is_detached or self._has_orphaned_keys):
            known += state.options.seeds
        state.swim.join(tuple(known), state.now, is_invitation=False)
        self._propagate()

    @property
    def _has_orphaned_keys(self) -> bool:
        state = self.state
        if state.bootstrap.durable.is_bound:
            return False
        return bool(state.data.key_count() if state.is_detached else state.data.copies())

    def handle(self, event: events.Input, now: float) -> None:
        state = self.state
        state.advance(now)
        if state.is_ended:
            return
        if isinstance(event, events.DatagramReceived):
            self._on_datagram(event)
        elif isinstance(event, events.MessageReceived):
            self._on_message(event)
        elif isinstance(event, events.Saved):
            state.outbox.saves.complete(event.write, now)
        elif isinstance(event, events.Requested):
            self._setup.request(event.request_id, event.request)
        elif isinstance(event, events.LinkFailed):
            self._duplicates.link_failed(event.endpoint, is_duplicate=event.is_duplicate)
            if not event.is_duplicate:
                self._old_copies.note_vacant(event.endpoint)
            for member in state.swim.members():
                if member.endpoint == event.endpoint:
                    state.log.link_failed(member.node, now)
        elif isinstance(event, events.AliasFound):
            state.aliases[event.endpoint] = event.node
        else:
            state.endpoint = event.endpoint
            state.swim.set_endpoint(event.endpoint, now)
        self._propagate()

    def deadline(self) -> float | None:
        if self.state.is_ended:
            return None
        earliest = self.heartbeats.send_at
        for part in self._timers:
            due = part.deadline()
            if due is not None and due < earliest:
                earliest = due
        return earliest

    def on_deadline(self, now: float) -> None:
        """Runs the parts whose deadlines have passed."""
        state = self.state
        state.advance(now)
        if now >= self.heartbeats.send_at and not state.is_ended:
            epoch = 0 if state.map is None else state.map.epoch
            beat = (gossip.Heartbeat(),)
            payload = encode(gossip.Packet(state.bootstrap.cluster, state.own_id, epoch, beat))
            for endpoint in self.heartbeats.start_round(now):
                state.outbox.put(events.SendDatagram(endpoint, payload))
        for part in self._timers:
            due = part.deadline()
            if due is not None and due <= now and not state.is_ended:
                part.on_deadline(now)
                self._propagate()

    def busy_datagrams(self) -> list[events.SendDatagram]:
        """Returns a `Busy` message for each other member.

        Changes no state, so a signal handler may call it while another method runs.
        """
        state, own, current = self.state, self.state.own_id, self.state.map
        if current is None or current.protocol < _BUSY_PROTOCOL:
            return []
        # The epoch is 0, so that no node tries to fetch the map from here.
        payload = encode(gossip.Packet(current.cluster, own, 0, (gossip.Busy(),)))
        return [
            events.SendDatagram(state.endpoint_of(node) or member.endpoint, payload)
            for node, member in current.members.items()
            if node != own
        ]

    def statistics(self) -> ControlStatistics:
        state = self.state
        return ControlStatistics(
            stage=state.bootstrap.stage.value,
            cluster=state.bootstrap.cluster,
            map_epoch=0 if state.map is None else state.map.epoch,
            swim=state.swim.statistics(),
            open_moves=0 if state.map is None else len(state.map.moves()),
            reports=self._reporting.reports,
            counts=dict(state.outbox.counts),
            protocol=0 if state.map is None else state.map.protocol,
            other_clusters=self._old_copies.warnings() + self._others.warnings(),
        )

    def check_invariants(self) -> None:
        state = self.state
        state.swim.check_invariants()
        state.bootstrap.check_invariants()
        state.log.check_invariants()
        assert state.map is None or state.map.cluster == state.bootstrap.cluster

    # --- requests ---

    def _on_request(self, request_id: int, request: requests.Request) -> None:
        state = self.state
        match request:
            case requests.Meet() if self._has_orphaned_keys:
                state.outbox.refuse(request_id, f"ERR {_ORPHANED_KEYS}")
            case requests.Meet():
                self._others.meet(request_id, request)
            case requests.Form():
                state.bootstrap.request(request_id, request, state.now)
            case requests.Reset():
                self._recovery.reset(request_id)
            case requests.CollectReports():
                self._reporting.collect(request_id)
            case requests.Leave():
                self._leave_requests.append(request_id)
                state.swim.leave(state.now)
            case requests.ForceSync():
                state.swim.force_sync(state.now)
                state.outbox.answer(request_id, requests.Done())
            case requests.SetClientPort(port):
                state.metadata = replace(state.metadata, client_port=port)
                state.announce_metadata()
                state.outbox.answer(request_id, requests.Done())
            case requests.ScaleSuspicions(scale):
                state.swim.scale_suspicions(scale)
                state.outbox.answer(request_id, requests.Done())
            case _ if state.map is None:
                self._on_unformed_request(request_id, request)
            case _:
                self._on_member_request(request_id, request)

    def _on_member_request(self, request_id: int, request: requests.MemberRequest) -> None:
        state = self.state
        match request:
            case requests.ShowLoss() | commands.AcceptLoss():
                self._recovery.request(request_id, request)
            case requests.AcceptOldCopies():
                self._recovery.accept_old_copies(request_id, request)
            case requests.AnnounceEpoch(epoch):
                self._announcements.begin(request_id, epoch)
            case requests.AwaitShared(noun):
                self._announcements.begin(request_id, 0, noun)
            case requests.CommitPlan():
                self._rebalancing.commit(request_id, request)
            case requests.DelSlots() | requests.FlushSlots():
                state.outbox.refuse(request_id, _NO_UNASSIGN)
            case commands.SetConfigEpoch():
                state.outbox.refuse(request_id, _NO_CONFIG_EPOCH)
            case _:
                state.propose(request_id, request)

    def _on_unformed_request(self, request_id: int, request: requests.Request) -> None:
        state = self.state
        if isinstance(request, ClaimRequest):
            state.bootstrap.request(request_id, request, state.now)
        elif not isinstance(request, commands.RemoveMember):
            state.outbox.refuse(request_id, _NO_CLUSTER)
        elif state.swim.member(request.node) is None:
            state.outbox.refuse(request_id, f"ERR Unknown node {request.node}")
        else:
            state.swim.remove(request.node, state.now, quarantine_s=_FORGET_S)
            state.outbox.answer(request_id, requests.Done())

    # --- messages ---

    def _on_message(self, event: events.MessageReceived) -> None:
        state, counts = self.state, self.state.outbox.counts
        node, endpoint, message = event.node, event.endpoint, event.message
        if isinstance(message, _MEMBERS_ONLY) and not state.is_known(node, event.start):
            counts["messages_refused_start"] += 1
        elif isinstance(message, wire.RaftMessage) and not self._old_copies.may_vote:
            counts["messages_before_confirmation"] += 1
        elif isinstance(message, LogMessage):
            state.log.receive(node, endpoint, message, state.now)
            if state.log.diverged_member is not None:
                state.stop(_DIVERGED.format(node=state.log.diverged_member))
        elif isinstance(message, wire.GossipStream):
            self._on_gossip(node, event.start, endpoint, message.packet, is_stream=True)
        elif isinstance(message, BootstrapMessage):
            state.bootstrap.receive(node, endpoint, message, state.now)
        elif isinstance(message, ReportMessage):
            self._reporting.receive(node, endpoint, message)
        elif isinstance(message, wire.NodeStateRequest):
            state.has_contact = True  # the sender may confirm a CLUSTER MEET before it gossips
            state.outbox.send(endpoint, self.node_state(message.token))
        elif isinstance(message, wire.NodeStateReply):
            self._announcements.on_node_state(node, message)
            self._others.on_node_state(endpoint, message)
            self._recovery.on_node_state(node, event.start, message)
            self._old_copies.on_node_state(node, event.start, endpoint, message)
        elif isinstance(message, wire.ClusterRecovered):
            self._recovery.on_recovered(node, message.map)
        else:
            counts["messages_unexpected"] += 1

    def node_state(self, token: int) -> wire.NodeStateReply:
        state = self.state
        return wire.NodeStateReply(
            token,
            state.bootstrap.cluster,
            0 if state.map is None else state.map.epoch,
            state.data.key_count(),
            self._recovery.leaderless_ms(),
            state.log.status.last_index,
            state.data.unshared(),
            state.busy_members(),
        )

    def _on_datagram(self, event: events.DatagramReceived) -> None:
        try:
            packet = decode(event.payload, gossip.Packet)
        except EncodingError:
            self.state.outbox.count_invalid(event.node, "packet", self.state.now)
        else:
            self._on_gossip(event.node, event.start, event.source, packet, is_stream=False)

    def _on_gossip(
        self, node: NodeId, start: int, source: Endpoint, packet: gossip.Packet, *, is_stream: bool
    ) -> None:
        state, messages = self.state, packet.messages
        if packet.sender != node:
            state.outbox.counts["packets_refused_sender"] += 1
            return
        cluster = state.bootstrap.cluster
        # With keys of its own, this node would be added to the map but could never join.
        has_own_keys = self._has_orphaned_keys or (cluster is None and state.data.key_count())
        if has_own_keys or (state.is_detached and INVITATION not in messages):
            state.outbox.counts["packets_uninvited"] += 1
            return
        state.is_detached, state.has_contact = False, True
        if cluster is None or packet.cluster in (None, cluster):
            if gossip.Heartbeat in map(type, messages) and state.is_known(node, start):
                self.heartbeats.receive(node, state.now)
            # An unknown nonce counts too, because this node may have missed the sender's restart.
            if gossip.Busy in map(type, messages) and state.map and node in state.map.members:
                state.busy_at[node] = state.now
            if state.map is not None and not self._is_trusted(node, start, state.map):
                packet = _without_claims_about_members(packet, state.map)
        state.swim.receive(packet, source, state.now, is_stream=is_stream)

    def _is_trusted(self, node: NodeId, start: int, current: ClusterMap) -> bool:
        """Returns whether to accept this sender's gossip about members of the cluster.

        While `is_deserted()` holds, any sender is trusted. Otherwise a node that was down while
        the members were replaced could not find its cluster again.
        """
        state = self.state
        if node in current.members:
            return state.is_known(node, start)
        return not state.is_unverified and (len(current.members) == 1 or state.is_deserted())

    # --- changes that concern several cores ---

    def _propagate(self) -> None:
        """Passes the changes of each core to the others, until there are none."""
        state = self.state
        while not state.is_ended:
            answers = state.log.process(state.now)
            if state.log.map is not state.map:
                self._on_map(state.log.map)
            for answered in answers:
                if callback := state.callbacks.pop(answered.request_id, None):
                    callback(answered.answer)
                else:
                    state.outbox.put(answered)
            has_work = bool(answers)
            for output in state.swim.take():
                if isinstance(output, swim_events.SendPacket):
                    state.outbox.put(events.SendDatagram(output.endpoint, encode(output.packet)))
                else:
                    self._on_membership_output(output)
                    has_work = True
            if self._have_members_changed:
                self._on_members_changed()
            elif not has_work:
                break
        self._recovery.leave_if_lost()
        saves = state.outbox.saves
        is_due = saves.needs_rewrite(state.options.journal_rewrite_bytes)
        if not state.is_ended and (state.bootstrap.durable.drop_obsolete_proposal() or is_due):
            parts = (state.bootstrap.durable, state.log, state.groups, self._old_copies)
            saves.rewrite([record for part in parts for record in part.records()])

    def _on_map(self, newer: ClusterMap | None) -> None:
        state = self.state
        if newer is None:
            return
        if state.own_id not in newer.members:
            state.leave_cluster("it was removed from its cluster")
        elif not state.metadata.supports(newer.protocol):
            state.stop(
                f"the cluster uses protocol version {newer.protocol}, but this build supports "
                f"{state.metadata.protocol_min} to {state.metadata.protocol_max}. Start the "
                "release that the other nodes run"
            )
        elif state.bootstrap.cluster == newer.cluster:
            self._use_map(newer)
        elif newer is not self._offered:
            self._offered = newer
            state.bootstrap.join(newer.cluster, newer.members, state.now)

    def _use_map(self, newer: ClusterMap) -> None:
        state, swim, now = self.state, self.state.swim, self.state.now
        removed = set() if state.map is None else set(state.map.removed)
        if state.map is not None and state.map.protocol != newer.protocol:
            state.outbox.log(
                logging.INFO, f"The cluster now uses protocol version {newer.protocol}"
            )
        self._have_members_changed |= not newer.has_layout_of(state.map)
        self._rebalancing.check_soon()
        if self._needs_seeds(newer) and not self._needs_seeds(state.map):
            state.outbox.log(logging.WARNING, _NO_SEEDS)
        state.map, state.is_detached = newer, False
        swim.set_cluster(newer.cluster, now)
        swim.advertise_epoch(newer.epoch)
        state.announce_metadata()
        swim.set_starts({node: member.start for node, member in newer.members.items()}, now)
        for node in newer.removed:
            if node not in removed:
                swim.remove(node, now, quarantine_s=state.options.removal_quarantine_s)
        self._old_copies.map_changed(newer)
        state.publish_map()

    def _needs_seeds(self, current: ClusterMap | None) -> bool:
        """Whether this machine forms a cluster by itself, although the map has other machines."""
        options = self.state.options.bootstrap
        if current is None or options.seeds or not (options.is_bootstrap or options.members_min):
            return False
        machines = {member.machine for member in current.members.values()}
        return len(machines) > 1 and len(current.members) > options.members_min

    def _on_members_changed(self) -> None:
        self._have_members_changed = False
        state = self.state
        members = state.swim.members()
        state.bootstrap.set_members(members, state.now)
        state.log.set_members(members, state.now)
        self._rebalancing.check_soon()
        self.heartbeats.set_members(members, state.now)

    def _on_membership_output(self, output: swim_events.Output) -> None:
        state, outbox = self.state, self.state.outbox
        match output:
            case swim_events.SendStream(endpoint, packet):
                outbox.send(endpoint, wire.GossipStream(packet))
            case swim_events.MemberChanged(member, previous):
                self._have_members_changed = True
                outbox.put(output)
                if previous is not None and previous.is_live != member.status.is_live:
                    outbox.log(logging.WARNING, _status_change(member))
            case swim_events.MemberForgotten():
                self._have_members_changed = True
                outbox.put(output)
            case swim_events.EpochSeen():
                state.log.fetch_map(output, state.now)
            case swim_events.ForeignCluster():
                self._others.on_foreign_gossip(output)
            case swim_events.IdentityConflict():
                self._duplicates.on_conflict(output)
            case swim_events.SelfRemoved():
                self._verify_removal()
            case swim_events.JoinFailed(endpoint):
                # An answer comes from the announced endpoint, so SWIM cannot match it to an alias.
                if state.aliases.get(endpoint) not in {m.node for m in state.live_members()}:
                    outbox.log(logging.WARNING, f"No node answers at the gossip port {endpoint}")
            case swim_events.LeaveFinished():
                while self._leave_requests:
                    outbox.answer(self._leave_requests.pop(), requests.Done())

    def _verify_removal(self) -> None:
        """Requests a newer map: gossip alone does not prove that a member was removed."""
        state, current = self.state, self.state.map
        state.outbox.log(logging.WARNING, "Other nodes report that this node was removed")
        if current is None:
            bootstrap = state.bootstrap
            if bootstrap.stage is Stage.UNFORMED and not bootstrap.durable.claim.slots.ranges:
                state.leave_cluster("it was removed before it had joined")
            return
        for member in state.live_members():
            if member.node != state.own_id:
                source = swim_events.EpochSeen(
                    member.node, member.endpoint, current.epoch + 1, current.cluster
                )
                state.log.fetch_map(source, state.now)


def _status_change(member: swim_events.MemberView) -> str:
    texts = {gossip.MemberStatus.LEFT: "has left", gossip.MemberStatus.DEAD: "is dead"}
    return f"Node {member.node} at {member.endpoint} {texts.get(member.status, 'is back')}"


def _without_claims_about_members(packet: gossip.Packet, current: ClusterMap) -> gossip.Packet:
    """Drops an untrusted sender's claims about members, except its `Alive` about itself.

    A sender with a member's id may also announce a newer map. That map is requested at the
    member's known address, so a node that was down can catch up safely.
    """
    members, sender = current.members, packet.sender
    epoch = min(packet.map_epoch, current.epoch + 1) if sender in members else 0
    kept: list[gossip.Message] = []
    for message in packet.messages:
        match message:
            case gossip.Alive():
                if message.node == sender or message.node not in members:
                    kept.append(message)
            case gossip.Suspect() | gossip.Dead() | gossip.Left() | gossip.Removed():
                if message.node not in members:
                    kept.append(message)
            case gossip.SyncStates(entries, _, wanted):
                rows = [
                    r for r in entries if r.alive.node == sender or r.alive.node not in members
                ]
                kept.append(gossip.SyncStates(tuple(rows), (), wanted))
            case _:
                kept.append(message)
    return replace(packet, map_epoch=epoch, messages=tuple(kept))
