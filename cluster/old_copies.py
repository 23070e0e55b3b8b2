"""Detects a data directory that was restored from an older copy.

Each start of a node draws a nonce, and the leader of the metadata log records it in the map. The
journal keeps the nonces of earlier starts. If the map records a nonce that the journal lacks, this
directory has lost writes and votes. The process then stops, until an operator decides.

An old copy also has an old map. So a restarted node asks the other members before it resumes:

* It starts to vote once all live voters have confirmed that their maps are not newer than its own.
  If only some members answer, it starts to vote after `confirm_s`.
* If its address has changed, it may be a copy of a node that is still running. So it checks that
  no process with its id answers at the old address. Only then may the leader record its start.
  Without this check, a copy of a cluster's only voter could replace the running voter.
* It starts to serve once the map has its new nonce. Two timeouts also end this wait: `confirm_s`
  if no member answers, and `leaderless_s` if the node already votes but no leader is elected.
* These timeouts do not expire while a member reports a newer map.
* They also do not expire while a voter reports a leader, because that voter may run on a copy from
  before this node joined. This rule ends once a voter with a leader reports this node's epoch, and
  this node's map records that voter's current start.

An old copy is detected only if a start of the node was recorded in the map after the copy was
made.
"""

import logging
from collections.abc import Sequence

from msgspec.structs import replace

from cluster.control_state import ControlState
from cluster.identity import Endpoint, NodeId
from cluster.journal.records import Record, RecordKind
from cluster.membership.events import EpochSeen
from cluster.metadata.commands import AcceptOldCopy
from cluster.metadata.values import ClusterMap
from cluster.requests import new_request_id
from cluster.transport.messages import NodeStateReply, NodeStateRequest
from storage.errors import CorruptionError

_OLD_COPY = (
    "this data directory is an older copy: the cluster has seen a later start of node {node}, and "
    "the writes since then are missing here. Decide on another node: `meridian-ctl recover "
    "--accept-old-copy {node}` continues with this copy, without the later writes; `meridian-ctl "
    "recover --accept-loss {node}` removes the node, which may then join again with an empty "
    "data directory. If other nodes were restored too, name all restored nodes in one command"
)
_OTHER_MAP = (
    "This node serves no keys, because its map (epoch {own}) may differ from that of {member} "
    "(epoch {other}). If data directories were restored from copies that were made before this "
    "node joined, the cluster has two histories. Otherwise check the network and the disks "
    'of the voters. See "Diverged histories" in docs/cluster.md'
)
_OTHER_MAP_AFTER_S = 30.0
_NONCE_BYTES = 8
#: Timeouts count timer steps of this length, so they do not expire while the process is paused.
_STEP_S = 0.25


class OldCopies:
    def __init__(self, state: ControlState, records: Sequence[Record]) -> None:
        self._state = state
        self._earlier = [_nonce(record) for record in records if record.kind is RecordKind.STARTED]
        self._token = new_request_id(state.rng)
        #: Last log index of each member whose map is not newer.
        self._answered: dict[NodeId, int] = {}
        #: The highest epoch that a voter with a leader and a recorded start has reported.
        self._led_epoch = 0
        self._waited_s = 0.0
        self._warning = ""
        self._is_confirmed = False
        self._is_former_address_vacant = False
        self._probing_s = 0.0
        self._step_at = state.now
        self._remaining_s = state.options.confirm_s

    def records(self) -> list[Record]:
        kind = RecordKind.STARTED
        return [Record(kind, nonce.to_bytes(_NONCE_BYTES, "big")) for nonce in self._earlier]

    def warnings(self) -> tuple[str, ...]:
        """Says why this node is still starting, if it has waited long for another map."""
        return (self._warning,) if self._warning and self._state.is_unverified else ()

    @property
    def may_vote(self) -> bool:
        state = self._state
        if state.map is None:
            return True
        is_confirmed = self._is_confirmed or not state.is_unverified
        return is_confirmed and not state.map.members[state.own_id].is_set_back

    def accept(self, request_id: int, command: AcceptOldCopy) -> None:
        """Proposes the command, unless the metadata log would lose its majority.

        The named node stops voting until the other voters have removed it from the log.
        """
        state = self._state
        assert state.map is not None
        voters = set(state.log.status.voters)
        intact = {node for node, member in state.map.members.items() if not member.is_set_back}
        running = intact & {member.node for member in state.live_members()}
        voting = voters & running
        if command.node in running and not voters:  # a map follower learns them with its next map
            text = f"ERR {command.node} is running, and may be a voter; try again, or ask a voter"
            state.outbox.refuse(request_id, text)
        elif command.node in voting and 2 * (len(voting) - 1) <= len(voters):
            text = f"ERR {command.node} is running, and the metadata log needs its vote"
            state.outbox.refuse(request_id, text)
        else:
            state.propose(request_id, command)

    def map_changed(self, newer: ClusterMap) -> None:
        state = self._state
        start = newer.members[state.own_id].start
        if start == state.generation.nonce:
            self._earlier.clear()
            state.is_unverified = False
        elif start in (0, *self._earlier):
            if start:
                del self._earlier[: self._earlier.index(start)]
            if state.metadata.follows != start and not self._former_address():
                # The leader records a new nonce only if `follows` names the nonce in the map.
                state.metadata = replace(state.metadata, follows=start)
                state.announce_metadata()
        elif not state.is_unverified:
            self._stop_if_old(newer)

    def on_node_state(
        self, node: NodeId, start: int, endpoint: Endpoint, reply: NodeStateReply
    ) -> None:
        self.note_vacant(endpoint)
        state, current = self._state, self._state.map
        if not state.is_unverified or current is None:
            return
        if (reply.token, reply.cluster) != (self._token, current.cluster):
            return
        has_leader = reply.leaderless_ms == 0
        # A restored voter can reach the same epoch with another map, but it has a new start.
        is_recorded = node in current.members and current.members[node].start == start
        if has_leader and is_recorded:
            self._led_epoch = max(self._led_epoch, reply.epoch)
        if reply.epoch > current.epoch:
            self._keep_waiting(current, node, reply.epoch)
            state.log.fetch_map(EpochSeen(node, endpoint, reply.epoch, current.cluster), state.now)
        elif not self._stop_if_old(current):
            self._answered[node] = reply.last_index
            is_waiting = any(map(self._is_awaited, state.log.status.voters))
            if not (self._is_confirmed or is_waiting or self._former_address()):
                self._confirm()
            if self._is_confirmed and has_leader and self._led_epoch < current.epoch:
                self._keep_waiting(current, node, reply.epoch)

    def _keep_waiting(self, current: ClusterMap, node: NodeId, epoch: int) -> None:
        state = self._state
        self._remaining_s = max(self._remaining_s, state.options.confirm_s)
        if self._waited_s >= _OTHER_MAP_AFTER_S and not self._warning and node in current.members:
            member = current.members[node].label
            self._warning = _OTHER_MAP.format(own=current.epoch, member=member, other=epoch)
            state.outbox.log(logging.ERROR, self._warning)

    def note_vacant(self, endpoint: Endpoint) -> None:
        """Notes that no process with this node's id answers at an address."""
        current = self._state.map
        if current is not None and endpoint == self._former_address():
            self._is_former_address_vacant = True
            self.map_changed(current)
            if len(current.members) == 1:  # there is no other member to wait for
                self._remaining_s, self._step_at = 0.0, self._state.now

    def _former_address(self) -> Endpoint | None:
        """Returns another address at which a process with this node's id may still run."""
        state = self._state
        if state.map is None or not state.is_unverified or self._is_former_address_vacant:
            return None
        recorded = state.map.members[state.own_id].endpoint
        return None if recorded == state.endpoint else recorded

    def deadline(self) -> float | None:
        return self._step_at if self._state.is_unverified else None

    def on_deadline(self, now: float) -> None:
        state = self._state
        self._step_at = now + _STEP_S
        self._waited_s += _STEP_S
        if state.log.leaderless_ms(now) == 0:
            self._remaining_s = state.options.leaderless_s
        if former := self._former_address():
            state.outbox.send(former, NodeStateRequest(0))
            self._probing_s += _STEP_S
            if self._probing_s >= state.options.confirm_s:
                self.note_vacant(former)
        if self._remaining_s > 0:
            self._remaining_s -= _STEP_S
            for node in () if state.map is None else state.map.members:
                if node != state.own_id and (endpoint := state.endpoint_of(node)):
                    state.outbox.send(endpoint, NodeStateRequest(self._token))
        elif self._answered and not self._is_confirmed:
            self._confirm()
        else:
            state.is_unverified = False
            if state.map is not None and not self._stop_if_old(state.map):
                state.publish_map()

    def _is_awaited(self, voter: NodeId) -> bool:
        member = self._state.swim.member(voter)
        is_dead = member is not None and not member.status.is_live
        return voter != self._state.own_id and voter not in self._answered and not is_dead

    def _confirm(self) -> None:
        state = self._state
        self._is_confirmed = True
        self._remaining_s = state.options.leaderless_s
        # Campaign without waiting for the election timeout, unless another member has a longer
        # log. The extra entries may show that this directory is an old copy, and this node's
        # election could discard them.
        if self.may_vote and state.log.status.last_index >= max(self._answered.values()):
            state.log.campaign(state.now)

    def _stop_if_old(self, current: ClusterMap) -> bool:
        state = self._state
        start = current.members[state.own_id].start
        is_old = start not in (0, state.generation.nonce, *self._earlier)
        if is_old:
            state.stop(_OLD_COPY.format(node=state.own_id))
        return is_old


def _nonce(record: Record) -> int:
    if len(record.payload) != _NONCE_BYTES:
        raise CorruptionError("cluster/journal", None, "a start record does not have 8 bytes")
    return int.from_bytes(record.payload, "big")
