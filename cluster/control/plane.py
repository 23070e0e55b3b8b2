"""The control plane: all cores of one node as one machine without input and output.

What a node does about its cluster is here and in the cores below; the shell (`cluster.node`) only
carries packets, messages, saves and answers. So the simulator runs the very same plane.

How the parts hang together:

    Swim        says who is there        -> birth, metadata log, heartbeats
    Bootstrap   says which cluster       -> membership (its id), metadata log (its first voters)
    MetadataLog says what the map is     -> birth (formed), membership (epoch), the server
    Rebalancing moves partitions on      -> metadata log, while this node leads it

The plane itself holds no rule of theirs. It orders saves (`saves`), turns requests into commands
(`asking`), and decides what leaving a cluster means: a node that its own map no longer names
retires. It gives up its id and begins another life, since an id that was removed never returns.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from random import Random

from msgspec.structs import replace

from cluster.bootstrap import events as birth_events
from cluster.control import inputs, outputs, requests
from cluster.control.belonging import Belonging
from cluster.control.data_port import DataPort
from cluster.control.duplicates import Duplicates
from cluster.control.heartbeats import HEARTBEAT, PhiReading
from cluster.control.incoming import Incoming
from cluster.control.options import ControlOptions
from cluster.control.other_clusters import OtherClusters
from cluster.control.parts import make_parts
from cluster.control.proposals import Proposals
from cluster.control.rebalancing import Rebalancing
from cluster.control.recovery import Recovery
from cluster.control.reporting import Reporting
from cluster.control.starts import Starts
from cluster.control.statistics import ControlStatistics
from cluster.control.unformed import ask_unformed
from cluster.encoding import encode
from cluster.identity import Endpoint, NodeId
from cluster.identity_store import Identity
from cluster.journal.records import Record
from cluster.membership import events as swim_events
from cluster.membership.messages import MemberStatus, Packet
from cluster.membership.node_metadata import NodeMetadata
from cluster.metadata import events as log_events
from cluster.metadata.status import MetadataStatus
from cluster.metadata.values import Claim, ClusterMap
from cluster.metadata.views import SlotView
from cluster.replication.messages import JournalRecord
from cluster.transport.messages import GossipStream


class ControlPlane:
    """The control plane of one node; a `Machine` of `inputs.Input` and `outputs.Output`."""

    def __init__(
        self,
        *,
        identity: Identity,
        endpoint: Endpoint,
        metadata: NodeMetadata,
        recovered: Sequence[Record],
        options: ControlOptions,
        data: DataPort,
        rng: Random,
        now: float,
    ) -> None:
        """Begin a life of a node; `identity` is durable, `recovered` is what its journal holds.

        Raises:
            OptionError: the options do not fit together.
            CorruptionError: the journal holds what no core has written.
        """
        options.validate()
        self._parts = parts = make_parts(
            identity,
            endpoint,
            metadata=metadata,
            recovered=recovered,
            options=options,
            data=data,
            rng=rng,
            now=now,
        )
        self._duplicates = Duplicates(parts)
        self._starts = Starts(parts, identity.generation, recovered)
        self._belonging = Belonging(parts, self._starts)
        self._others = OtherClusters(parts)
        self._reporting = Reporting(parts)
        self._proposals = Proposals(parts)
        self._rebalancing = Rebalancing(parts, self._proposals, self._reporting, now)
        self._recovery = Recovery(parts, self._belonging, self._proposals)
        self._incoming = Incoming(
            parts, self._starts, self._reporting, others=self._others, recovery=self._recovery
        )
        self._leave_tokens: list[int] = []
        self._is_spread_wanted = True
        self._check_data_at = now
        self._has_data = data.key_count() > 0
        is_given_up = parts.log.cluster not in (
            None,
            parts.bootstrap.cluster,
            parts.bootstrap.undecided,
        )
        if is_given_up and parts.log.map is None:
            # Bootstrap has dropped this genesis, and a crash came before its group was.
            parts.log.handle(log_events.Release(), now)
        self._drain()
        self._make_contact()
        self._drain()

    def _make_contact(self) -> None:
        """Look for the others: where the map says that they are, and at the seeds.

        A node that was sent away makes no contact until it is told to, or invited.
        """
        parts = self._parts
        endpoints = [] if parts.map is None else [m.endpoint for m in parts.map.members.values()]
        if not parts.is_sent_away:
            endpoints += parts.options.seeds
        others = tuple(dict.fromkeys(e for e in endpoints if e != parts.endpoint))
        if others:
            parts.swim.join(others, parts.now)

    # The four calls of a machine.

    def handle(self, event: inputs.Input, now: float) -> None:
        """Take in a packet, a message, a finished save or a request."""
        parts = self._parts
        parts.now = now
        if parts.is_retired:
            return
        match event:
            case inputs.DatagramReceived():
                self._incoming.datagram(event)
            case inputs.MessageReceived():
                self._incoming.message(event)
            case inputs.LinkFailed(endpoint, is_duplicate):
                self._duplicates.link_failed(endpoint, is_duplicate=is_duplicate)
                for member in parts.swim.members():
                    if member.endpoint == endpoint:
                        parts.log.handle(log_events.LinkFailed(member.node), now)
            case inputs.EndpointChanged(endpoint):
                parts.endpoint = endpoint
                parts.swim.set_endpoint(endpoint, now)
            case inputs.Saved(number):
                parts.saves.saved(number, now)
            case inputs.Asked(token, request):
                self._ask(token, request)
        self._drain()

    def deadline(self) -> float | None:
        """When `on_deadline` wants to be called."""
        parts = self._parts
        if parts.is_retired:
            return None
        known = (
            parts.swim.deadline(),
            parts.bootstrap.deadline(),
            parts.log.deadline(),
            parts.heartbeats.deadline(),
            self._rebalancing.deadline(),
            self._others.deadline(),
            self._recovery.deadline(),
            self._reporting.deadline(),
            self._duplicates.deadline(),
            self._starts.deadline(),
            self._check_data_at,
        )
        return min(when for when in known if when is not None)

    def on_deadline(self, now: float) -> None:
        """Let time pass."""
        parts = self._parts
        parts.now = now
        if parts.is_retired:
            return
        for endpoint in parts.heartbeats.on_deadline(now):
            epoch = 0 if parts.map is None else parts.map.epoch
            packet = Packet(parts.bootstrap.cluster, parts.own_id, epoch, HEARTBEAT)
            parts.put(outputs.SendDatagram(endpoint, encode(packet)))
        if now >= self._check_data_at:
            self._check_data_at = now + parts.options.data_check_s
            self._check_data()
        parts.swim.on_deadline(now)
        parts.bootstrap.on_deadline(now)
        parts.log.on_deadline(now)
        self._duplicates.on_deadline(now)
        self._starts.on_deadline(now)
        self._others.on_deadline(now)
        self._recovery.on_deadline(now)
        self._reporting.on_deadline(now)
        self._rebalancing.on_deadline(now)
        self._drain()

    def take(self) -> list[outputs.Output]:
        """Return the outputs since the last call, in order."""
        taken, self._parts.outputs = self._parts.outputs, []
        return taken

    # What is read from outside.

    @property
    def own_id(self) -> NodeId:
        """This node's id."""
        return self._parts.own_id

    @property
    def map(self) -> ClusterMap | None:
        """The map that this node routes by; None while it is unformed."""
        return self._parts.map

    @property
    def is_withheld(self) -> bool:
        """Whether the server must not route by the map now."""
        return self._parts.is_withheld

    @property
    def slot_view(self) -> SlotView | None:
        """Who leads which slot, by that map."""
        return self._parts.view

    @property
    def is_retired(self) -> bool:
        """Whether this life is over."""
        return self._parts.is_retired

    @property
    def is_leader(self) -> bool:
        """Whether this node leads the metadata log, as far as it knows."""
        return self._parts.log.is_leader

    def members(self) -> list[swim_events.MemberView]:
        """Everybody in the membership table, this node too, by id."""
        return self._parts.swim.members()

    def is_member(self, node: NodeId, start: int) -> bool:
        """Whether this process is a member of the map that this node routes by."""
        parts = self._parts
        return parts.map is not None and node in parts.map.members and parts.knows(node, start)

    def claims(self) -> Claim:
        """What this node claims while it is unformed."""
        return self._parts.bootstrap.claim

    def phi(self, now: float) -> Mapping[NodeId, PhiReading]:
        """Phi of the nodes whose heartbeats this node gets."""
        return self._parts.heartbeats.readings(now)

    def metadata_status(self) -> MetadataStatus:
        """What this node knows of the metadata log."""
        return self._parts.log.status

    def group_records(self) -> Mapping[int, JournalRecord]:
        """What the journal has of each replicated partition."""
        return self._parts.groups.by_group

    def save_groups(
        self, records: Sequence[JournalRecord], on_saved: Callable[[], None], now: float
    ) -> None:
        """Save terms and votes of partitions; `on_saved` is called when they are durable."""
        parts = self._parts
        parts.now = now
        if not parts.is_retired:
            record = parts.groups.add(records)
            parts.put(parts.saves.add(lambda number, now: on_saved(), 0, (record,)))
            self._drain()

    def statistics(self) -> ControlStatistics:
        """The figures of this moment."""
        parts = self._parts
        return ControlStatistics(
            stage=parts.bootstrap.stage.value,
            cluster=parts.bootstrap.cluster,
            map_epoch=0 if parts.map is None else parts.map.epoch,
            swim=parts.swim.statistics(),
            open_moves=0 if parts.map is None else len(parts.map.moves()),
            reports=self._reporting.reports,
            counts={**parts.counts, **parts.refusals.counts()},
        )

    def check_invariants(self) -> None:
        """Assert what the cores promise."""
        parts = self._parts
        parts.swim.check_invariants()
        parts.bootstrap.check_invariants()
        parts.log.check_invariants()
        assert parts.map is None or parts.map.cluster == parts.bootstrap.cluster
        assert (parts.map is None) == (parts.view is None)

    # Requests.

    def _ask(self, token: int, request: requests.Request) -> None:
        parts = self._parts
        match request:
            case requests.Meet(endpoints):
                self._others.meet(token, endpoints)
            case requests.ForceSync():
                parts.swim.force_sync(parts.now)
                parts.answer(token, requests.Done())
            case requests.Leave():
                self._leave_tokens.append(token)
                parts.swim.leave(parts.now)
            case requests.ChangeMetadata():
                self._change_metadata(request)
                parts.answer(token, requests.Done())
            case requests.ScaleSuspicions(scale):
                parts.swim.scale_suspicions(scale)
                parts.answer(token, requests.Done())
            case requests.Reset():
                self._recovery.reset(token)
            case requests.ShowLoss() | requests.AcceptLoss() if parts.map is not None:
                self._recovery.ask(token, request)
            case requests.CollectReports():
                self._reporting.collect(token)
            case requests.CommitPlan() if parts.map is not None:
                self._rebalancing.commit(token, request)
            case _ if parts.map is not None:
                self._proposals.ask(token, request)
            case _:
                ask_unformed(parts, token, request)

    def _change_metadata(self, change: requests.ChangeMetadata) -> None:
        parts = self._parts
        old, weight = parts.metadata, change.capacity_weight
        parts.metadata = replace(
            old,
            rack=old.rack if change.rack is None else change.rack,
            machine=old.machine if change.machine is None else change.machine,
            capacity_weight=old.capacity_weight if weight is None else weight,
            client_port=old.client_port if change.client_port is None else change.client_port,
        )
        parts.swim.set_metadata(parts.metadata, parts.now)

    def _check_data(self) -> None:
        """Notice the first key: a node with keys takes part in no other node's genesis."""
        parts = self._parts
        if not self._has_data and parts.data.key_count():
            self._has_data = True
            parts.bootstrap.handle(birth_events.DataChanged(has_data=True), parts.now)

    # What the cores have to say.

    def _drain(self) -> None:
        """Carry news between the cores until nobody has anything more to say."""
        parts = self._parts
        while not parts.is_retired:
            swim, bootstrap, log = parts.swim.take(), parts.bootstrap.take(), parts.log.take()
            if not (swim or bootstrap or log or self._is_spread_wanted):
                break
            for news in swim:
                self._act_on_swim(news)
            for duty in bootstrap:
                self._act_on_birth(duty)
            for change in _newest_map_only(log):
                self._act_on_log(change)
            if self._is_spread_wanted:
                self._spread_members()
        if not parts.is_retired and parts.saves.is_rewrite_wanted:
            own = (*self._starts.records(), *self._belonging.records())
            records = (
                *parts.bootstrap.compacted(),
                *parts.log.records(),
                *parts.groups.records(),
                *own,
            )
            parts.put(parts.saves.rewrite(records))

    def _spread_members(self) -> None:
        self._is_spread_wanted = False
        parts = self._parts
        members = tuple(parts.swim.members())
        parts.bootstrap.handle(birth_events.MembersChanged(members), parts.now)
        parts.log.handle(log_events.Members(members), parts.now)
        peers: set[NodeId] = set()
        if parts.map is not None:
            for partition in parts.map.partitions_with(parts.own_id):
                peers |= partition.nodes()
        parts.heartbeats.set_members(members, peers - {parts.own_id}, parts.now)

    def _act_on_swim(self, news: swim_events.Output) -> None:
        parts = self._parts
        match news:
            case swim_events.SendPacket(endpoint, packet):
                parts.put(outputs.SendDatagram(endpoint, encode(packet)))
            case swim_events.SendStream(endpoint, packet):
                parts.send(endpoint, GossipStream(packet))
            case swim_events.MemberChanged(member, previous):
                self._is_spread_wanted = True
                self._log_member_change(member, previous)
                parts.put(outputs.MemberNews(member.node, member, previous))
            case swim_events.MemberForgotten(node, _):
                self._is_spread_wanted = True
                parts.put(outputs.MemberNews(node, None, None))
            case swim_events.EpochSeen():
                parts.log.handle(news, parts.now)
            case swim_events.ForeignCluster():
                self._others.seen(news)
            case swim_events.IdentityConflict():
                self._duplicates.conflict(news)
            case swim_events.SelfRemoved():
                self._belonging.look_for_removal()
            case swim_events.JoinFailed(endpoint):
                parts.notice(logging.WARNING, f"Nobody answers at the gossip port {endpoint}")
            case swim_events.LeaveFinished():
                for token in self._leave_tokens:
                    parts.answer(token, requests.Done())
                self._leave_tokens.clear()

    def _log_member_change(
        self, member: swim_events.MemberView, previous: MemberStatus | None
    ) -> None:
        """Log when a node is lost and when it is back."""
        parts = self._parts
        if previous is None or previous.is_live == member.status.is_live:
            return
        if member.status.is_live:
            text = "is back"
        else:
            text = "has left" if member.status is MemberStatus.LEFT else "is dead"
        parts.notice(logging.WARNING, f"Node {member.node} at {member.endpoint} {text}")

    def _act_on_birth(self, duty: birth_events.Output) -> None:
        parts = self._parts
        match duty:
            case birth_events.Send(endpoint, message):
                parts.send(endpoint, message)
            case birth_events.Save(number, records):
                parts.put(parts.saves.add(self._birth_saved, number, records))
            case birth_events.Answer(token, answer):
                parts.answer(token, answer)
            case birth_events.Hold(initial):
                parts.log.handle(log_events.Hold(initial), parts.now)
            case birth_events.Release():
                parts.log.handle(log_events.Release(), parts.now)
            case birth_events.Adopt(cluster):
                self._is_spread_wanted = True
                self._belonging.adopt(cluster)
            case birth_events.Contact(endpoints):
                parts.swim.join(endpoints, parts.now)
            case birth_events.Notice(level, text):
                parts.notice(level, text)

    def _act_on_log(self, change: log_events.Output) -> None:
        parts = self._parts
        match change:
            case log_events.Send(_, endpoint, message):
                parts.send(endpoint, message)
            case log_events.Save(number, records):
                parts.put(parts.saves.add(self._log_saved, number, records))
            case log_events.MapChanged(newer):
                if newer is not None:
                    self._is_spread_wanted = True
                    self._belonging.take_map(newer)
                    self._rebalancing.map_changed(parts.now)
            case log_events.Formed():
                pass  # the map that comes with it says it too
            case log_events.Result():
                self._proposals.result(change)
            case log_events.Refused(_, "cluster"):
                parts.count("messages_refused_cluster")  # after a recovery members send some
            case log_events.Refused(node, reason):
                parts.refuse(node, reason)

    def _birth_saved(self, number: int, now: float) -> None:
        self._parts.bootstrap.handle(birth_events.Saved(number), now)

    def _log_saved(self, number: int, now: float) -> None:
        self._parts.log.handle(log_events.Saved(number), now)


def _newest_map_only(changes: Sequence[log_events.Output]) -> list[log_events.Output]:
    """Leave out maps that are out of date already: after a restart, what was held before it."""
    maps = [change for change in changes if isinstance(change, log_events.MapChanged)]
    superseded = {id(change) for change in maps[:-1]}
    return [change for change in changes if id(change) not in superseded]
