"""The cores of one node, and the state that the parts of the control plane share."""

import logging
from collections.abc import Callable, Sequence
from random import Random

from msgspec.structs import replace

from cluster.bootstrap.core import Bootstrap
from cluster.bootstrap.state import DETACHED, BootstrapState, DurableState
from cluster.data_plane import DataPort
from cluster.events import Answered, MapChanged, Outbox, Restart, Stop
from cluster.identity import Endpoint, NodeId
from cluster.journal.group_records import GroupRecords
from cluster.journal.identity_file import Identity
from cluster.journal.records import Record
from cluster.membership.events import MemberView
from cluster.membership.node_metadata import TLS_PORT_PROTOCOL, NodeMetadata
from cluster.membership.swim import Swim
from cluster.metadata.commands import MapCommand, Proposal
from cluster.metadata.metadata_log import MetadataLog
from cluster.metadata.records import recover
from cluster.metadata.values import ClusterMap
from cluster.options import ControlOptions
from cluster.requests import Answer, Done, new_request_id

#: A member counts as busy for this long after a `Busy` message. Two are sent per second.
_BUSY_S = 3.0
#: A longer time between two events is a pause of this process, in which it reads no datagrams.
_PAUSE_S = 1.0


class ControlState:
    """One generation of a node, restored from the records of its journal.

    Attributes:
        now: time of the current event.
        map: the newest map; None until the node has joined a cluster.
        callbacks: receive the answers to the control plane's own proposals, by request id.
        resets: ids of `Reset` requests in progress. No key may be written meanwhile.
        is_detached: the node was removed or reset, and ignores others until a CLUSTER MEET.
        has_contact: this node has got a CLUSTER MEET, or another node has contacted it.
        aliases: the nodes that were reached at endpoints which they do not announce.
        busy_at: when the last `Busy` of each member arrived, plus the pauses since then.
        is_unverified: the data directory may be an old copy, see `old_copies`.
        is_disputed: another process may have this node's id, see `duplicates`.
        is_ended: a `Restart` or `Stop` was issued; further input is ignored.
    """

    def __init__(
        self,
        identity: Identity,
        records: Sequence[Record],
        *,
        endpoint: Endpoint,
        metadata: NodeMetadata,
        options: ControlOptions,
        data: DataPort,
        rng: Random,
        now: float,
    ) -> None:
        self.own_id = own = identity.node
        self.generation = identity.generation
        self.endpoint, self.metadata = endpoint, metadata
        self.options, self.data, self.rng, self.now = options, data, rng, now
        self.outbox = Outbox()
        self.groups = GroupRecords(records)
        durable = DurableState(own, records, options.bootstrap.aborted_max)
        data.verify_former_copies(durable.cluster)
        self.swim = Swim(
            own,
            endpoint,
            generation=identity.generation,
            metadata=replace(metadata, client_port=metadata.plain_port),
            cluster=durable.cluster,
            options=options.swim,
            rng=rng,
            now=now,
        )
        self.log = log = MetadataLog(
            own, options.metadata, recover(records), outbox=self.outbox, rng=rng, now=now
        )
        if log.cluster in durable.aborted and log.map is None:
            log.abort(now)  # the node crashed between the two records of an abort
        self.aliases: dict[Endpoint, NodeId] = {}
        self.bootstrap = Bootstrap(
            BootstrapState(
                own=own,
                durable=durable,
                options=options.bootstrap,
                outbox=self.outbox,
                log=log,
                has_data=lambda: data.key_count() > 0,
                copies=data.copies,
                contact=self.swim.contact,
                aliases=self.aliases,
                rng=rng,
                now=now,
            )
        )
        self.map: ClusterMap | None = None
        self.callbacks: dict[int, Callable[[Answer], None]] = {}
        self.resets: list[int] = []
        self.busy_at: dict[NodeId, float] = {}
        self.is_detached = durable.is_detached
        self.is_unverified = log.map is not None and any(
            node != own or member.endpoint != endpoint for node, member in log.map.members.items()
        )
        self.has_contact = self.is_disputed = self.is_ended = False

    @property
    def serving_map(self) -> ClusterMap | None:
        """The map, or None while this node must not serve keys."""
        return None if self.is_unverified or self.is_disputed or self.resets else self.map

    def advance(self, now: float) -> None:
        """Sets the time of the next event."""
        if (pause_s := now - self.now - _PAUSE_S) > 0:
            self.busy_at = {node: at + pause_s for node, at in self.busy_at.items()}
        self.now = now

    def announce_metadata(self) -> None:
        """Gossips changed metadata; a TLS port only if all members can read it."""
        metadata = self.metadata
        if self.map is None or self.map.protocol < TLS_PORT_PROTOCOL:
            metadata = replace(metadata, client_port=metadata.plain_port)
        own = self.swim.member(self.own_id)
        if own is None or own.metadata != metadata:
            self.swim.set_metadata(metadata, self.now)

    def publish_map(self) -> None:
        self.outbox.put(MapChanged(self.serving_map))

    def propose(self, request_id: int, command: MapCommand) -> None:
        """Proposes a command; its result answers the request."""
        self.log.propose(Proposal(request_id, command), self.now)

    def propose_own(self, command: MapCommand, on_answer: Callable[[Answer], None]) -> None:
        request_id = new_request_id(self.rng)
        self.callbacks[request_id] = on_answer
        self.propose(request_id, command)

    def is_known(self, node: NodeId, start: int) -> bool:
        """Returns whether `start` is the nonce that the map or gossip records for this node.

        Also true if neither records a nonce. A restarted node is unknown until its gossip arrives,
        and resends the control messages that were dropped meanwhile.
        """
        member = None if self.map is None else self.map.members.get(node)
        if member is not None and member.start:
            return start == member.start or start == self.swim.start_of(node)
        return self.swim.start_of(node) in (None, start)

    def endpoint_of(self, node: NodeId) -> Endpoint | None:
        member = self.swim.member(node) or (self.map.members.get(node) if self.map else None)
        return None if member is None else member.endpoint

    def live_members(self) -> list[MemberView]:
        """Returns the nodes that are alive or suspected, including this one."""
        return [member for member in self.swim.members() if member.status.is_live]

    def busy_members(self) -> tuple[NodeId, ...]:
        """Returns the members that are in a long script or command.

        They answer no gossip, so membership may report them as dead. They still serve afterwards.
        Datagrams reach a node without a connection; keepalives reach one whose UDP is blocked.
        """
        busy = {node for node, at in self.busy_at.items() if self.now < at + _BUSY_S}
        return tuple(sorted(busy.union(self.data.busy_peers())))

    def is_deserted(self) -> bool:
        """Whether half of the members, or of the voters, are down.

        They may have been replaced by nodes that this one never knew.
        """
        assert self.map is not None
        live = {member.node for member in self.live_members()}
        members = self.map.members
        # A former voter keeps the configuration of its time.
        voters = set(self.log.status.voters).difference(self.map.removed)
        if not voters and not self.is_unverified:
            # A restarted map follower learns the voters with the map that records its start. This
            # one has waited for that map in vain, so the members that are down may be the voters.
            return not live.issuperset(members)
        return any(it and 2 * len(live.intersection(it)) <= len(it) for it in (members, voters))

    def leave_cluster(self, reason: str) -> None:
        """Restarts under a new id, because a removed id is never accepted again."""
        if not self.is_ended:
            self.map = None
            self.outbox.log(logging.WARNING, f"This node continues under a new id: {reason}")
            self.publish_map()
            answers = tuple(Answered(each, Done("the node has a new id")) for each in self.resets)
            self.restart(Restart((DETACHED,), answers=answers))

    def restart(self, restart: Restart) -> None:
        if not self.is_ended:
            self.is_ended = True
            self.outbox.put(restart)

    def stop(self, reason: str) -> None:
        self.map, self.is_ended = None, True
        self.outbox.put(Stop(reason))
