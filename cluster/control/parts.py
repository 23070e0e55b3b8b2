"""What the parts of the control plane share: the cores, the order of saves, the outputs.

As in the membership core: the plane is cut by subject (`incoming` sorts what arrives, `belonging`
knows what a new map means, `proposals` and `rebalancing` change it), all of them look at the same
cores and leave outputs in the same list. That is all this class holds.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from random import Random

from attrs import define, field

from cluster.bootstrap.machine import Bootstrap
from cluster.control import outputs as out
from cluster.control.data_port import DataPort
from cluster.control.group_records import GroupRecords
from cluster.control.heartbeats import Heartbeats
from cluster.control.options import ControlOptions
from cluster.control.requests import Answer
from cluster.control.saves import Saves
from cluster.identity import Endpoint, NodeId
from cluster.identity_store import Identity
from cluster.journal.records import Record, RecordKind
from cluster.membership.events import MemberView
from cluster.membership.node_metadata import NodeMetadata
from cluster.membership.swim import Swim
from cluster.metadata.group import INITIAL_INDEX
from cluster.metadata.metadata_log import MetadataLog
from cluster.metadata.records import recover
from cluster.metadata.values import ClusterMap
from cluster.metadata.views import SlotView
from cluster.transport.messages import PeerMessage
from cluster.transport.refusals import Refusals

#: The node that was here was removed or reset: make no contact until an operator asks for it.
SENT_AWAY = Record(RecordKind.SENT_AWAY, b"")
#: Between two lines in the log about messages that were dropped for the same reason.
_REFUSALS_SAID_S = 60.0
KEYS_OF_NOBODY = (
    "The node that was here was removed from its cluster, and its keys are still in this "
    "directory; nobody is served them. To have them, let this node form a cluster of its own "
    "(meridian-ctl form) and copy them; to be taken in, start with an empty directory"
)


@define(eq=False, kw_only=True)
class Parts:
    """The cores of one node and what they say together. `now` is the time of the event at hand."""

    own_id: NodeId
    endpoint: Endpoint
    metadata: NodeMetadata
    options: ControlOptions
    data: DataPort
    rng: Random
    now: float
    swim: Swim
    bootstrap: Bootstrap
    log: MetadataLog
    heartbeats: Heartbeats
    saves: Saves
    groups: GroupRecords
    outputs: list[out.Output] = field(factory=list)
    counts: dict[str, int] = field(factory=dict)
    refusals: Refusals = field(factory=lambda: Refusals(_REFUSALS_SAID_S))
    #: The map that this node routes by, and who leads what by it.
    map: ClusterMap | None = None
    view: SlotView | None = None
    is_retired: bool = False
    #: Another process may have this node's id: it serves nothing (see `duplicates`).
    is_disputed: bool = False
    #: CLUSTER RESET found no keys, and none may be added until it has finished.
    is_resetting: bool = False
    #: When this start looks again whether the cluster knows it; it serves nothing until then.
    confirm_at: float | None = None
    #: The node that was here was removed or reset: make no contact until it is invited.
    is_sent_away: bool = False

    def put(self, output: out.Output) -> None:
        """Say something to the shell."""
        self.outputs.append(output)

    @property
    def is_withheld(self) -> bool:
        """Whether this process must not serve now, although it has a map."""
        return self.is_disputed or self.is_resetting or self.confirm_at is not None

    def show_map(self) -> None:
        """Let the server route by the map, unless this process must not serve now."""
        self.outputs.append(out.MapChanged(None if self.is_withheld else self.map))

    def send(self, endpoint: Endpoint, message: PeerMessage) -> None:
        """Send over a link."""
        self.outputs.append(out.SendMessage(endpoint, message))

    def answer(self, token: int, answer: Answer) -> None:
        """Answer a request."""
        self.outputs.append(out.Answered(token, answer))

    def notice(self, level: int, text: str) -> None:
        """Say something to people."""
        self.outputs.append(out.Notice(level, text))

    def count(self, what: str) -> None:
        """Count something for the statistics."""
        self.counts[what] = self.counts.get(what, 0) + 1

    def refuse(self, node: NodeId, reason: str) -> None:
        """Count a message that was dropped because no correct node could have sent it."""
        counter = f"messages_refused_{reason}"
        count = self.refusals.count(counter, self.now)
        if count:
            text = (
                f"A message from node {node} was dropped, because no member could have sent it "
                f"({reason}); {count} like it since this was last said"
            )
            self.notice(logging.WARNING, text)

    def knows(self, node: NodeId, start: int) -> bool:
        """Whether a process is the one that the map or membership holds for its id.

        A node that has just started again is unknown for a moment: its peers repeat themselves.
        """
        held = None if self.map is None else self.map.members.get(node)
        if held is not None and held.start:
            return start in (held.start, self.swim.start_of(node))
        return self.swim.start_of(node) in (None, start)

    def endpoint_of(self, node: NodeId) -> Endpoint | None:
        """Where a node is: as membership says, or else as the map does."""
        member = self.swim.member(node)
        if member is not None:
            return member.endpoint
        held = None if self.map is None else self.map.members.get(node)
        return None if held is None else held.endpoint

    def live_members(self) -> list[MemberView]:
        """Everybody whom membership holds for alive or suspected, this node too."""
        return [member for member in self.swim.members() if member.status.is_live]


def make_parts(
    identity: Identity,
    endpoint: Endpoint,
    *,
    metadata: NodeMetadata,
    recovered: Sequence[Record],
    options: ControlOptions,
    data: DataPort,
    rng: Random,
    now: float,
) -> Parts:
    """Return the cores of a life that begins, as the journal left them."""
    own = identity.node
    is_sent_away = was_sent_away(recovered)
    log = MetadataLog(own, options.metadata, recover(recovered), rng=rng, now=now)
    bootstrap = Bootstrap(
        own,
        endpoint,
        recovered=recovered,
        options=options.bootstrap,
        rng=rng,
        now=now,
        has_data=data.key_count() > 0,
        is_sent_away=is_sent_away,
        holds_entries=lambda: log.status.last_index > INITIAL_INDEX,
    )
    swim = Swim(
        own,
        endpoint,
        generation=identity.generation,
        metadata=metadata,
        cluster=bootstrap.cluster,
        options=options.swim,
        rng=rng,
        now=now,
    )
    parts = Parts(
        own_id=own,
        endpoint=endpoint,
        metadata=metadata,
        options=options,
        data=data,
        rng=rng,
        now=now,
        swim=swim,
        bootstrap=bootstrap,
        log=log,
        heartbeats=Heartbeats(own, options.phi, now),
        saves=Saves(options.journal_rewrite_bytes),
        groups=GroupRecords(recovered),
    )
    if log.map is not None and log.map.members.keys() - {own}:
        parts.confirm_at = now
    if is_sent_away and bootstrap.cluster is None:
        parts.is_sent_away = True
        if data.key_count():
            parts.notice(logging.WARNING, KEYS_OF_NOBODY)
    return parts


def was_sent_away(recovered: Sequence[Record]) -> bool:
    """Say whether the journal ends with a removal or reset, and no invitation since."""
    is_sent_away = False
    for record in recovered:
        if record.kind in (RecordKind.BOOTSTRAP_PREPARED, RecordKind.CLUSTER_ADOPTED):
            is_sent_away = False  # somebody has invited it since
        elif record == SENT_AWAY:
            is_sent_away = True
    return is_sent_away
