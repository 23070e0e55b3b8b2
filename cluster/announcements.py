"""Announces an epoch of the map to all live members, and waits until they use it.

In the same way, it waits until they have added their own libraries or indexes to the map. Here a
member that does not answer is left out like a dead one, so that it cannot prevent backups.
"""

from attrs import define, field

from cluster.control_state import ControlState
from cluster.encoding import encode
from cluster.events import SendDatagram
from cluster.identity import NodeId
from cluster.membership.messages import Packet
from cluster.metadata.values import MapMember
from cluster.requests import Done
from cluster.transport.messages import NodeStateReply, NodeStateRequest

#: Longer than gossip usually needs to declare a crashed member dead. Together with the last pause,
#: it must stay below `NodeLimits.request_timeout_s`, or the client gets a generic timeout instead.
TIMEOUT_S = 13.0
_SILENCE_S = 3.0
#: A node is awaited for this long after it was last seen busy, so that it can rejoin the gossip.
_REJOIN_S = 2.0
_FIRST_PAUSE_S = 0.01
_PAUSE_MAX_S = 0.5


@define
class _Announcement:
    """With a `noun`, `epoch` is the newest one of the members that have confirmed.

    `sharing` has the members that have named the noun in a reply. `busy_at` says when a member
    was last seen in a long script. An epoch waits for it, or it would serve with the old map.
    """

    epoch: int
    noun: str
    began_at: float
    ask_at: float
    pause_s: float = _FIRST_PAUSE_S
    confirmed: set[NodeId] = field(factory=set)
    sharing: set[NodeId] = field(factory=set)
    busy_at: dict[NodeId, float] = field(factory=dict)

    def note_busy(self, nodes: tuple[NodeId, ...], now: float) -> None:
        if not self.noun:
            self.busy_at.update(dict.fromkeys(nodes, now))


class Announcements:
    """Answers `AnnounceEpoch` and `AwaitShared`. A request's id is the token of its messages."""

    def __init__(self, state: ControlState) -> None:
        self._state = state
        self._pending: dict[int, _Announcement] = {}

    def begin(self, request_id: int, epoch: int, noun: str = "") -> None:
        now = self._state.now
        self._pending[request_id] = _Announcement(epoch, noun, now, now)
        self.on_deadline(now)

    def on_node_state(self, node: NodeId, reply: NodeStateReply) -> None:
        pending = self._pending.get(reply.token)
        is_ours = reply.cluster == self._state.bootstrap.cluster
        if pending is None:
            return
        pending.note_busy(reply.busy, self._state.now)
        if pending.noun in reply.unshared:
            pending.sharing.add(node)
        elif pending.noun:
            pending.epoch = max(pending.epoch, reply.epoch if is_ours else 0)
            pending.confirmed.add(node)
        elif is_ours and reply.epoch >= pending.epoch:
            pending.confirmed.add(node)

    def deadline(self) -> float | None:
        return min(one.ask_at for one in self._pending.values()) if self._pending else None

    def on_deadline(self, now: float) -> None:
        for request_id, pending in list(self._pending.items()):
            if now < pending.ask_at:
                continue
            pending.note_busy(self._state.busy_members(), now)
            lagging = self._lagging(pending)
            if lagging and now < pending.began_at + TIMEOUT_S:
                # Members that have confirmed may be the only ones that see a busy node.
                self._ask(request_id, self._reachable(pending) if pending.busy_at else lagging)
                pending.ask_at = now + pending.pause_s
                pending.pause_s = min(2 * pending.pause_s, _PAUSE_MAX_S)
                continue
            del self._pending[request_id]
            if lagging:
                self._state.outbox.refuse(request_id, self._refusal(pending, lagging[0]))
            else:
                self._state.outbox.answer(request_id, Done(self._left_out(pending)))

    def _lagging(self, pending: _Announcement) -> list[MapMember]:
        state, current = self._state, self._state.map
        assert current is not None, "the control plane ends when it loses its map"
        if current.epoch < pending.epoch or pending.noun in state.data.unshared():
            return [current.members[state.own_id]]
        awaited = {it.node for it in self._reachable(pending)} - pending.confirmed - {state.own_id}
        if pending.noun and state.now >= pending.began_at + _SILENCE_S:
            awaited &= pending.sharing
        return [member for member in current.members.values() if member.node in awaited]

    def _reachable(self, pending: _Announcement) -> list[MapMember]:
        """Returns the members that are live, or have recently been busy."""
        state = self._state
        assert state.map is not None
        nodes = {member.node for member in state.live_members()}
        nodes.update(node for node, at in pending.busy_at.items() if state.now < at + _REJOIN_S)
        return [member for member in state.map.members.values() if member.node in nodes]

    def _left_out(self, pending: _Announcement) -> str:
        state = self._state
        assert state.map is not None
        silent = state.map.members.keys() - pending.confirmed - {state.own_id}
        return ", ".join(sorted([state.map.members[node].label for node in silent]))

    def _ask(self, request_id: int, members: list[MapMember]) -> None:
        state = self._state
        assert state.map is not None
        # A node fetches the map when it sees a newer epoch in a packet.
        packet = encode(Packet(state.map.cluster, state.own_id, state.map.epoch, ()))
        for member in members:
            if member.node != state.own_id:
                endpoint = state.endpoint_of(member.node) or member.endpoint
                state.outbox.put(SendDatagram(endpoint, packet))
                state.outbox.send(endpoint, NodeStateRequest(request_id))

    def _refusal(self, pending: _Announcement, member: MapMember) -> str:
        if not pending.noun:
            return f"ERR The change is committed, but {member.label} does not use it yet"
        assert self._state.map is not None
        if self._state.map.epoch < pending.epoch:
            return f"TRYAGAIN {member.label} does not have the newest cluster map. See its log"
        return (
            f"TRYAGAIN {member.label} has not added each {pending.noun} of its own to the cluster "
            "map yet. See its log, or stop it"
        )
