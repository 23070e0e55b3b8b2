"""Recognises a data directory that was set back to an older copy.

The cluster map holds the newest start of each member, by the random number that is drawn and
fsynced before each start (`Generation.nonce`). The leader of the metadata log enters a start if it
follows the one in the map. This module keeps the starts that the directory has seen. If the map
holds one that is not among them, the cluster has known a later state of this node: acknowledged
writes are missing here, and votes are forgotten. The process stops, after each start, until an
operator decides.

A node can only learn this from others. So after a start it serves nothing until the map holds
this start: then every acknowledged write belongs to a start that the cluster knows. And it takes
no part in the metadata log, whose votes it may have forgotten, until all other voters that are
alive have answered that their maps are not newer. Nodes that start at the same time confirm each
other.

Waiting has an end where no node can say. If no member answers for `confirm_s`, this node serves.
If some voters do not answer for so long, it votes; if the log still has no leader after another
`leaderless_s`, it serves.

What remains: a copy that was made in the same life as the last state, without a start between the
two, is not recognised; nor is one that misses only starts without a leader of the metadata log.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from cluster.control import outputs
from cluster.control.parts import Parts
from cluster.identity import Endpoint, Generation, NodeId
from cluster.journal.records import Record, RecordKind
from cluster.membership.events import EpochSeen
from cluster.metadata.values import ClusterMap
from cluster.transport.messages import NodeStateReply, NodeStateRequest
from storage.errors import CorruptionError

SET_BACK = (
    "this data directory is an older copy: the cluster has seen a later start of node {node}, and "
    "what was written since then is missing here. Decide on another node: `meridian-ctl recover "
    "--accept-old-copy {node}` continues with this copy, without the later writes; `meridian-ctl "
    "recover --accept-loss {node}` gives up the node, which may then join again with an empty "
    "data directory"
)
_NONCE_BYTES = 8
#: Waiting is counted in steps, so that a pause of this process does not pass for silent members.
_STEP_S = 1.0
_TOKEN_BITS = 62


class Starts:
    """The starts of one data directory since the one in the cluster map."""

    def __init__(self, parts: Parts, generation: Generation, recovered: Sequence[Record]) -> None:
        self._parts = parts
        self._own = generation.nonce
        self._former = [_read(record) for record in recovered if record.kind is RecordKind.STARTED]
        #: Repeated in answers, so that none of them is from before this start.
        self._token = parts.rng.getrandbits(_TOKEN_BITS)
        #: Members whose maps are not newer than this node's.
        self._answered: set[NodeId] = set()
        self._is_confirmed = False
        self._patience_s = parts.options.confirm_s

    def records(self) -> list[Record]:
        """Return the records that are still needed."""
        kind = RecordKind.STARTED
        return [Record(kind, nonce.to_bytes(_NONCE_BYTES, "big")) for nonce in self._former]

    @property
    def may_vote(self) -> bool:
        """Whether this node may take part in the metadata log: not with forgotten votes."""
        parts = self._parts
        if parts.map is None:
            return True
        is_confirmed = self._is_confirmed or parts.confirm_at is None
        return is_confirmed and not parts.map.members[parts.own_id].is_set_back

    def map_changed(self, newer: ClusterMap) -> None:
        """Compare the start that the map holds, and tell the leader which one this follows."""
        parts = self._parts
        start = newer.members[parts.own_id].start
        if start == self._own:
            self._former.clear()
            parts.confirm_at = None
        elif start in (0, *self._former):
            if start:
                del self._former[: self._former.index(start)]
            if parts.metadata.follows != start:
                parts.metadata = replace(parts.metadata, follows=start)
                parts.swim.set_metadata(parts.metadata, parts.now)
        elif parts.confirm_at is None:
            self._stop_if_set_back(newer)

    def state_told(self, node: NodeId, endpoint: Endpoint, reply: NodeStateReply) -> None:
        """Vote once no voter has a newer map, and fetch a newer one."""
        parts, held = self._parts, self._parts.map
        if parts.confirm_at is None or held is None or reply.token != self._token:
            return
        if reply.cluster != held.cluster:
            return
        if reply.epoch > held.epoch:
            self._patience_s = parts.options.confirm_s
            parts.log.handle(EpochSeen(node, endpoint, reply.epoch, held.cluster), parts.now)
        elif not self._stop_if_set_back(held):
            self._answered.add(node)
            if not self._is_confirmed and not any(map(self._is_awaited, parts.log.status.voters)):
                self._confirm()

    def deadline(self) -> float | None:
        """When `on_deadline` wants to be called."""
        return self._parts.confirm_at

    def on_deadline(self, now: float) -> None:
        """Serve if no node can say whether there was a later start."""
        parts, held = self._parts, self._parts.map
        if parts.confirm_at is None or now < parts.confirm_at:
            return
        if parts.log.leaderless_ms(now) == 0:
            self._patience_s = parts.options.leaderless_s
        if self._patience_s > 0:
            self._patience_s -= _STEP_S
            parts.confirm_at = now + _STEP_S
            self._ask()
        elif self._answered and not self._is_confirmed:
            self._confirm()
        else:
            parts.confirm_at = None
            if held is not None and not self._stop_if_set_back(held):
                parts.show_map()

    def _ask(self) -> None:
        """Ask the other members for their maps."""
        parts = self._parts
        for node in () if parts.map is None else parts.map.members:
            endpoint = parts.endpoint_of(node)
            if endpoint is not None and node != parts.own_id:
                parts.send(endpoint, NodeStateRequest(self._token))

    def _is_awaited(self, voter: NodeId) -> bool:
        """Whether a voter may still say that there is a newer map."""
        member = self._parts.swim.member(voter)
        is_dead = member is not None and not member.status.is_live
        return voter != self._parts.own_id and voter not in self._answered and not is_dead

    def _confirm(self) -> None:
        """Vote from now on, so that the log has a leader, which registers this start."""
        self._is_confirmed = True
        self._patience_s = self._parts.options.leaderless_s

    def _stop_if_set_back(self, held: ClusterMap) -> bool:
        """End the process if the cluster has known a later state of this directory."""
        own = self._parts.own_id
        is_set_back = held.members[own].start not in (0, self._own, *self._former)
        if is_set_back:
            self._parts.put(outputs.Stop(SET_BACK.format(node=own)))
        return is_set_back


def _read(record: Record) -> int:
    if len(record.payload) != _NONCE_BYTES:
        raise CorruptionError("cluster/journal", None, "a start is not 8 bytes")
    return int.from_bytes(record.payload, "big")
