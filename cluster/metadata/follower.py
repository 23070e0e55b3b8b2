"""The newest map of a node, and how maps spread outside the Raft group.

Gossip carries the epoch of each node's map. A node that sees a newer epoch requests the changes
from that node, one request at a time. Members of the Raft group wait a moment first, because the
Raft log usually delivers the change.

A map is used only when it is durable, so the epoch of a node never decreases, even by a restart.
"""

from collections.abc import Callable, Sequence
from functools import partial
from random import Random

from attrs import frozen

from cluster.encoding import encode
from cluster.identity import ClusterId, Endpoint, NodeId
from cluster.journal.save_queue import SaveQueue
from cluster.membership.events import EpochSeen
from cluster.metadata.commands import Proposal
from cluster.metadata.deltas import Delta, DeltaLog, DeltaMismatch, follow
from cluster.metadata.options import MetadataOptions
from cluster.metadata.records import map_record
from cluster.metadata.start_history import has_diverged
from cluster.metadata.values import ClusterMap
from cluster.transport.messages import MapReply, MapRequest

_TOKEN_BITS = 63


@frozen
class Change:
    """A command that changed the map. It omits the map, so a batch does not keep 1000 maps."""

    from_epoch: int
    proposal: Proposal


@frozen
class _Fetch:
    source: EpochSeen
    token: int
    expires_at: float


class MapFollower:
    """Keeps the newest durable map, fetches newer ones, and answers requests for it."""

    def __init__(
        self,
        node: NodeId,
        options: MetadataOptions,
        recovered: ClusterMap | None,
        *,
        saves: SaveQueue,
        send: Callable[[NodeId, MapRequest, Endpoint], None],
        rng: Random,
    ) -> None:
        self.map = recovered
        #: A member whose newer map does not continue the history of this one.
        self.diverged_member: NodeId | None = None
        self._node = node
        self._options = options
        self._saves = saves
        self._send = send
        self._rng = rng
        self._deltas = DeltaLog(commands_max=options.kept_changes)
        self._map_bytes = 0
        #: Nodes with a newer map, the most recently seen one last.
        self._sources: dict[NodeId, EpochSeen] = {}
        self._fetch: _Fetch | None = None
        self._fetch_at: float | None = None
        #: Grows with each timeout, because a large map takes long on a slow link.
        self._timeout_s = options.map_request_timeout_s
        self._saving: ClusterMap | None = None

    @property
    def epoch(self) -> int:
        return 0 if self.map is None else self.map.epoch

    @property
    def newest(self) -> ClusterMap | None:
        """The newest map, even if it is still being saved."""
        saving = self._saving
        return saving if saving is not None and saving.epoch > self.epoch else self.map

    def advance(self, newer: ClusterMap, changes: Sequence[Change] = ()) -> None:
        """Uses a durable map, unless a newer one is in use."""
        assert self.map is None or self.map.cluster == newer.cluster, newer.cluster
        if newer.epoch > self.epoch:
            for change in changes:
                if change.from_epoch >= self.epoch:
                    self._deltas.note(change.from_epoch, change.proposal)
            self.map, self._map_bytes = newer, 0
            self._timeout_s = self._options.map_request_timeout_s

    def clear(self) -> None:
        """Drops the map, also one that is being saved."""
        if self.newest is not None:
            self._saves.add((map_record(None),))
        self.map = self._saving = self._fetch = self._fetch_at = None
        self._deltas = DeltaLog(commands_max=self._options.kept_changes)
        self._sources.clear()

    def reply_to(self, request: MapRequest, voters: list[NodeId]) -> MapReply | None:
        """Returns a delta or the whole map, whichever is smaller; None if neither is newer."""
        current, known = self.map, request.known_epoch
        if current is None or known >= current.epoch or request.cluster != current.cluster:
            return None
        delta = self._deltas.delta_since(known, current) if known else None
        if delta is not None:
            self._map_bytes = self._map_bytes or len(encode(current))
            if len(encode(delta)) < self._map_bytes:
                return MapReply(current.cluster, delta, None, voters, request.token)
        return MapReply(current.cluster, None, current, voters, request.token)

    def add_source(self, source: EpochSeen, *, delay_s: float, now: float) -> None:
        newest, sources = self.newest, self._sources
        if newest and (source.map_epoch <= newest.epoch or source.cluster != newest.cluster):
            return
        sources.pop(source.node, None)
        sources[source.node] = source
        if len(sources) > self._options.map_sources_max:
            del sources[next(iter(sources))]
        if self._fetch_at is None:
            self._fetch_at = now + delay_s
        self._fetch_if_due(now)

    def on_reply(self, node: NodeId, reply: MapReply, now: float) -> bool:
        """Returns False if the reply does not belong to the current request."""
        fetch, base = self._fetch, self.newest
        if fetch is None or (fetch.source.node, fetch.token) != (node, reply.token):
            return False
        self._fetch, self._timeout_s = None, self._options.map_request_timeout_s
        try:
            newer = self._checked_map(reply, base.cluster if base else fetch.source.cluster)
        except DeltaMismatch:
            self._request(fetch.source, 0, now)
            return True
        if base and newer and self._is_diverged(base, newer):
            self.diverged_member, newer = node, None  # saving it would replace the evidence
        if newer is not None:
            self._saving = newer
            saved = partial(self._saved, newer, base.epoch if base else 0, reply.delta)
            self._saves.add((map_record(newer),), saved)
        elif self._sources.get(node) is fetch.source:
            del self._sources[node]
        self._fetch_if_due(now)
        return True

    def skip_source(self, node: NodeId, now: float) -> None:
        """Stops waiting for the reply of an unreachable node."""
        if self._fetch is not None and self._fetch.source.node == node:
            self._sources.pop(node, None)
            self._fetch = None
            self._fetch_if_due(now)

    def deadline(self) -> float | None:
        return self._fetch_at if self._fetch is None else self._fetch.expires_at

    def on_deadline(self, now: float) -> None:
        if self._fetch is not None and now >= self._fetch.expires_at:
            self._timeout_s = min(2 * self._timeout_s, self._options.map_request_timeout_max_s)
            self.skip_source(self._fetch.source.node, now)
        self._fetch_if_due(now)

    def _fetch_if_due(self, now: float) -> None:
        if self._fetch_at is None:
            return
        epoch = self.newest.epoch if self.newest else 0
        self._sources = {n: seen for n, seen in self._sources.items() if seen.map_epoch > epoch}
        if not self._sources:
            self._fetch_at = None
        elif self._fetch is None and now >= self._fetch_at:
            best = max(reversed(self._sources.values()), key=lambda seen: seen.map_epoch)
            self._request(best, epoch, now)

    def _request(self, source: EpochSeen, known_epoch: int, now: float) -> None:
        assert source.cluster is not None
        token = self._rng.getrandbits(_TOKEN_BITS)
        self._fetch = _Fetch(source, token, now + self._timeout_s)
        self._send(source.node, MapRequest(source.cluster, known_epoch, token), source.endpoint)

    def _checked_map(self, reply: MapReply, cluster: ClusterId | None) -> ClusterMap | None:
        """Returns the map in a reply if it is valid and newer. Raises DeltaMismatch."""
        base, newer = self.newest, reply.whole
        if reply.delta is not None:
            newer = None if base is None else follow(base, reply.delta)
        elif newer is not None and any(newer.flaws()):
            return None
        if newer is None or not reply.cluster == newer.cluster == cluster:
            return None
        if base is None:
            return newer.published() if self._node in newer.members else None
        # An older copy from before this node joined can reach a higher epoch by itself.
        is_known = self._node in newer.members or self._node in newer.removed
        is_wanted = is_known and newer.epoch > base.epoch
        return newer.published() if is_wanted else None

    def _is_diverged(self, base: ClusterMap, newer: ClusterMap) -> bool:
        own = base.members.get(self._node)
        if own is None or self._node not in newer.members:
            return False  # a removed node must get the map and leave
        # Ignore this node's last start: a sole voter records it before any node can answer.
        return has_diverged(base, newer, ignored=own.start)

    def _saved(self, newer: ClusterMap, from_epoch: int, delta: Delta | None, now: float) -> None:
        if self._saving is None or self._saving.cluster != newer.cluster:
            return  # `clear` was called meanwhile
        if self._saving is newer:
            self._saving = None
        if delta is not None and newer.epoch > self.epoch:
            self._deltas.note_followed(from_epoch, delta)
        self.advance(newer)
        self._fetch_if_due(now)
