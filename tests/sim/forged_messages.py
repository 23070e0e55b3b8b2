"""Generates well-typed messages that no correct node would send to a cluster.

A message comes from a stranger or an impostor, or has a wrong cluster, term, epoch or index. Its
fields are close to the real values, so that it passes the first checks. A real member's claim to a
new term is not forged, since Raft trusts its members.
"""

from collections.abc import Sequence
from random import Random
from typing import Any, get_args, get_type_hints

from attrs import frozen
from msgspec.structs import replace

from cluster.encoding import encode
from cluster.identity import (
    COUNTER_MAX,
    ClusterId,
    Endpoint,
    Generation,
    NodeId,
    Precedence,
    new_id,
)
from cluster.membership import messages as gossip
from cluster.membership.node_metadata import NodeMetadata
from cluster.metadata.commands import AddMember, Proposal, RemoveMember, SetSetting
from cluster.metadata.deltas import Delta
from cluster.metadata.values import Claim, ClusterMap, CommandResult, InitialCluster, MapMember
from cluster.raft import Configuration, Entry, EntryKind, Snapshot
from cluster.raft import messages as raft
from cluster.reports import NodeReport
from cluster.slots import SlotSet
from cluster.transport.messages import (
    PeerMessage,
    RaftMessage,
    WireError,
    decode_message,
    encode_message,
)

HUGE = (1 << 31, (1 << 48) - 1, (1 << 62) - 1, 1 << 62, (1 << 63) - 1)
MESSAGES: tuple[type[Any], ...] = get_args(PeerMessage)
RAFT_MESSAGES: tuple[type[Any], ...] = get_args(raft.Message)
_HINTS = {kind: get_type_hints(kind) for kind in MESSAGES}
_MAPS_MAX = 8
GOSSIP_MESSAGES: tuple[type[Any], ...] = get_args(gossip.Message)


@frozen
class Forged:
    """A message, and the process that it seems to come from."""

    node: NodeId
    start: int
    message: PeerMessage


@frozen
class Known:
    """What a forger knows of the cluster: everything but the nonces of the starts."""

    target: NodeId
    map: ClusterMap
    term: int
    last_index: int
    endpoints: tuple[Endpoint, ...]


class Forger:
    """Draws messages for one node of a cluster."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._others = [NodeId(new_id(rng)) for _ in range(20)]
        self._known: Known
        self._source: NodeId
        #: Maps are large: some are made, and used many times.
        self._maps: list[ClusterMap] = []

    def message(self, known: Known, sender: NodeId | None = None) -> Forged:
        """Return a message of any type from a process that is no member."""
        self._known = known
        self._source = sender or self._sender()
        while True:
            made = self._struct(self._rng.choice(MESSAGES))
            try:
                message = decode_message(encode_message(made))
            except WireError, OverflowError:
                continue  # a number out of its bounds, which ends the link
            return Forged(self._source, self._rng.getrandbits(64), message)

    def packet(self, known: Known, sender: NodeId | None = None) -> tuple[NodeId, int, bytes]:
        """Return a membership packet, and the process that seems to send it."""
        self._known = known
        sender = sender or self._sender()
        return sender, self._rng.getrandbits(64), encode(self._packet(sender))

    def of_member(self, known: Known, member: NodeId) -> PeerMessage:
        """Return a message that a member could not send, though it seems to come from it."""
        self._known = known
        rng = self._rng
        if rng.random() < 0.5:  # all is right but the cluster
            inner = self._raft(member, self._term())
            return RaftMessage(ClusterId(rng.choice(self._others)), inner, self._map())
        old = rng.randrange(known.term) if known.term else 0
        return RaftMessage(known.map.cluster, self._raft(member, old), self._map())

    # What messages are made of.

    def _sender(self) -> NodeId:
        members = [node for node in self._known.map.members if node != self._known.target]
        return self._rng.choice([*members, *members, *self._others])

    def _node(self) -> NodeId:
        return self._rng.choice([*self._known.map.members, *self._others[:3]])

    def _endpoint(self) -> Endpoint:
        port = self._rng.choice((1, 7400, 65535))
        return self._rng.choice((*self._known.endpoints, Endpoint("10.9.9.9", port)))

    def _number(self, *near: int) -> int:
        rng = self._rng
        if near and rng.random() < 0.7:
            return max(0, rng.choice(near) + rng.randint(-2, 2))
        return rng.choice((0, 1, 2, rng.getrandbits(20), *HUGE))

    def _term(self) -> int:
        return self._number(self._known.term)

    def _index(self) -> int:
        return self._number(self._known.last_index, 1)

    def _struct(self, kind: type[Any]) -> Any:
        hints = _HINTS[kind]
        return kind(*(self._field(name, hints[name]) for name in kind.__struct_fields__))

    def _field(self, name: str, hint: object) -> object:
        """Return a value for a field: by its name where that says more than its type."""
        rng, known = self._rng, self._known
        makers = {
            "cluster": lambda: ClusterId(rng.choice((known.map.cluster, *self._others[:2]))),
            "message": lambda: self._raft(self._source, self._term()),
            "packet": lambda: self._packet(self._source),
            "initial": self._initial,
            "proposal": self._proposal,
            "claim": lambda: Claim(self._node(), self._slots(), 1),
            "map": self._map,
            "whole": self._map,
            "delta": lambda: rng.choice((None, self._delta())),
            "epoch": lambda: self._number(known.map.epoch),
            "known_epoch": lambda: self._number(known.map.epoch),
            "slots": self._slots,
            "commands": lambda: [[b"SET", b"forged", b"forged"]],
            "watched": lambda: rng.choice(([], [(b"forged", 0)])),
            "protocol": lambda: rng.choice((2, 3, 9)),
            "level": lambda: rng.choice(("", "one", "none")),
            "slot": lambda: rng.choice((0, 5, 16383, 16384, -1)),
            "result": lambda: rng.choice((None, CommandResult(True, "forged", self._number(1)))),
            "last_index": self._index,
            "report": lambda: NodeReport(self._number(1)),
            "leader": self._node,
            "busy": lambda: tuple(self._node() for _ in range(rng.randrange(4))),
            "unshared": lambda: rng.choice(((), ("library", "index"), ("forged",))),
            "messages": lambda: [(rng.random() < 0.5, rng.randbytes(16), b"forged")],
        }
        if name in makers:
            return makers[name]()
        if hint is int or hint == int | None:
            return rng.choice((self._number(1), self._number(1), -1))
        if hint is bool:
            return rng.random() < 0.5
        if hint is str:
            return rng.choice(("", "forged", "\x00" * 300))
        if hint is bytes:
            return rng.choice((b"", rng.randbytes(16), rng.randbytes(300)))
        if hint == list[bytes]:
            return [b"forged"]
        if hint == list[NodeId]:
            return [self._node() for _ in range(rng.randrange(4))]
        assert hint == list[int], (name, hint)
        return [self._number(1) for _ in range(rng.randrange(4))]

    def _slots(self) -> SlotSet:
        rng = self._rng
        return SlotSet.of(rng.randrange(16384) for _ in range(rng.choice((0, 1, 30))))

    def _member(self) -> MapMember:
        return MapMember(self._node(), self._endpoint(), start=self._rng.getrandbits(64))

    def _map(self) -> ClusterMap | None:
        """A map that could follow the real one, of this cluster or of another; or none."""
        if len(self._maps) < _MAPS_MAX or self._rng.random() < 0.01:
            self._maps = [*self._maps[1 - _MAPS_MAX :], self._new_map()]
        return self._rng.choice((None, *self._maps))

    def _new_map(self) -> ClusterMap:
        rng, held = self._rng, self._known.map
        stranger = self._member()
        members = {**held.members, stranger.node: stranger}
        cluster = ClusterId(rng.choice((held.cluster, held.cluster, self._others[0])))
        epoch = max(held.epoch, self._number(held.epoch + 1) % (1 << 60))
        return replace(held, cluster=cluster, epoch=epoch, members=members)

    def _delta(self) -> Delta:
        epoch = self._known.map.epoch
        return Delta(epoch, epoch + 1, (self._proposal(),), self._rng.randbytes(16))

    def _initial(self) -> InitialCluster:
        node, target = self._source, self._known.target
        nodes = self._rng.choice(((node,), tuple({node, target})))
        members = tuple(MapMember(each, self._endpoint()) for each in sorted(nodes))
        cluster = ClusterId(self._rng.choice(self._others))
        return InitialCluster(cluster, node, (node,), members)

    def _proposal(self) -> Proposal:
        rng = self._rng
        commands = (
            SetSetting("forged", "yes"),
            RemoveMember(self._node()),
            AddMember(self._member()),
        )
        return Proposal(self._number(7) % (1 << 62), rng.choice(commands))

    def _raft(self, source: NodeId, term: int) -> raft.Message:
        """A message of the metadata log."""
        rng, kind = self._rng, self._rng.choice(RAFT_MESSAGES)
        target = rng.choice((self._known.target, self._known.target, self._node()))
        values: dict[str, object] = {"source": source, "target": target}
        for name in kind.__struct_fields__[2:]:
            if name == "term":
                values["term"] = term
            elif name.startswith("is_"):
                values[name] = rng.random() < 0.5
            elif name == "entries":
                first = values.get("previous_index", 0)
                assert isinstance(first, int)
                values["entries"] = self._entries(first, term)
            elif name == "snapshot":
                held = Snapshot(self._index(), self._number(term), self._configuration())
                values["snapshot"] = held
            elif name == "data":
                values["data"] = encode(self._proposal())
            else:
                values[name] = self._term() if "term" in name else self._index()
        made: raft.Message = kind(**values)
        return made

    def _entries(self, previous_index: int, term: int) -> tuple[Entry, ...]:
        rng = self._rng
        entries = []
        for index in range(previous_index + 1, previous_index + 1 + rng.choice((0, 1, 1, 3))):
            if rng.random() < 0.2:
                members = self._configuration()
                entries.append(Entry(index, term, b"", EntryKind.CONFIGURATION, members))
            else:
                data = rng.choice((b"", b"garbage", encode(self._proposal())))
                entries.append(Entry(index, term, data))
        return tuple(entries)

    def _configuration(self) -> Configuration:
        return Configuration.of(*{self._node() for _ in range(self._rng.randrange(4))})

    # Membership.

    def _packet(self, sender: NodeId) -> gossip.Packet:
        rng, held = self._rng, self._known.map
        kinds: Sequence[type[Any]] = rng.choices(GOSSIP_MESSAGES, k=rng.choice((1, 1, 3)))
        cluster = rng.choice((held.cluster, held.cluster, None, self._others[0]))
        epoch = self._number(held.epoch)
        made = tuple(self._rumour(kind, sender) for kind in kinds)
        return gossip.Packet(cluster, sender, epoch, made)

    def _counter(self) -> int:
        return min(self._number(1), COUNTER_MAX - 1)

    def _rumour(self, kind: type[Any], sender: NodeId) -> gossip.Message:
        rng, sequence = self._rng, self._rng.getrandbits(28)
        about = Precedence(self._counter(), self._counter())
        if kind in (gossip.Ping,):
            return gossip.Ping(sequence, self._node())
        if kind is gossip.IndirectPing:
            return gossip.IndirectPing(sequence, self._node(), self._endpoint())
        if kind in (gossip.Ack, gossip.Nack):
            answer: gossip.Message = kind(sequence)
            return answer
        if kind in (gossip.Heartbeat, gossip.Busy):
            empty: gossip.Message = kind()
            return empty
        if kind is gossip.Alive:
            return self._alive(rng.choice((sender, self._node())))
        if kind in (gossip.Suspect, gossip.Dead):
            accusation: gossip.Message = kind(self._node(), about, sender)
            return accusation
        if kind is gossip.Left:
            return gossip.Left(self._node(), about)
        if kind is gossip.Removed:
            return gossip.Removed(self._node(), self._counter())
        if kind is gossip.SyncDigest:
            digests = tuple(rng.getrandbits(32) for _ in range(rng.choice((0, 3, 33))))
            return gossip.SyncDigest(digests)
        assert kind is gossip.SyncStates, kind
        entries = tuple(
            gossip.SyncEntry(
                self._alive(self._node()), rng.choice(tuple(gossip.MemberStatus)), self._number(1)
            )
            for _ in range(rng.randrange(4))
        )
        removed = (gossip.Removed(self._node(), self._counter()),)
        return gossip.SyncStates(entries, removed, (rng.randrange(40),))

    def _alive(self, node: NodeId) -> gossip.Alive:
        rng = self._rng
        cluster = rng.choice((self._known.map.cluster, None, self._others[0]))
        generation = Generation(self._counter(), rng.getrandbits(64))
        metadata = NodeMetadata(machine="forged", follows=rng.choice((0, rng.getrandbits(64))))
        return gossip.Alive(node, self._endpoint(), generation, self._counter(), cluster, metadata)
