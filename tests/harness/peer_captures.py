"""Golden bytes of the protocol between nodes: a handshake, every message, and a datagram.

`python -m tests.harness.peer_captures` writes the captures of the newest version, and the table of
messages in docs/protocols/peer.md. A file of a version
that was released is never written again: it shows that its bytes are still understood.
"""

import enum
import types
import typing
from functools import cache
from pathlib import Path
from typing import Annotated, Any, get_args, get_origin, get_type_hints

import msgspec

from cluster.identity import ClusterId, NodeId, id_from_bytes
from cluster.metadata.commands import Proposal, SetSetting
from cluster.metadata.deltas import Delta
from cluster.metadata.initial_map import initial_map
from cluster.metadata.values import Claim, ClusterMap, InitialCluster
from cluster.slots import SlotSet
from cluster.transport.frames import encode_frame
from cluster.transport.handshake import Handshake
from cluster.transport.messages import PeerMessage, encode_message
from cluster.transport.seal import Sealer, seal_key
from cluster.versions import PROTOCOL_MAX
from meridian_resp.routing.messages import TickMessage
from tests.cluster.metadata.maps import initial_of, member, node_id
from tests.harness.memory_peers import identity_of

_ROOT = Path(__file__).resolve().parents[2]
DIRECTORY = _ROOT / "tests" / "golden" / "peer"
DOCUMENT = _ROOT / "docs" / "protocols" / "peer.md"
_TABLE_HEAD = "| tag | message | fields |\n|---|---|---|\n"
SCHEMA = DIRECTORY / f"schema-{PROTOCOL_MAX}.txt"
SECRET = b"secret"
PAYLOAD = b"a packet of gossip"


def path_of(version: int) -> Path:
    """The file of a version."""
    return DIRECTORY / f"version-{version}.txt"


def handshakes(version: int = PROTOCOL_MAX) -> tuple[Handshake, Handshake]:
    """The two sides, before their first message: node 1 connects to node 2."""
    initiator = Handshake(
        identity_of(1, protocol_max=version), SECRET, is_outgoing=True, challenge=b"i" * 32
    )
    acceptor = Handshake(
        identity_of(2, cluster=None, protocol_max=version),
        SECRET,
        is_outgoing=False,
        challenge=b"a" * 32,
    )
    return initiator, acceptor


def conversation() -> list[tuple[str, bytes]]:
    """The messages of the handshake, with their senders."""
    initiator, acceptor = handshakes()
    steps: list[tuple[str, bytes]] = []
    for _ in range(2):
        for name, near, far in (
            ("initiator", initiator, acceptor),
            ("acceptor", acceptor, initiator),
        ):
            data = near.take()
            far.receive(data)
            steps.append((name, data))
    return steps


def kinds() -> list[type[PeerMessage]]:
    """All kinds of message in the order of their tags."""
    return sorted(get_args(PeerMessage), key=lambda kind: int(kind.__struct_config__.tag))


def samples() -> list[PeerMessage]:
    """One message of each kind, every field with a value of its own."""
    return [
        kind(*(_sample(hint, number) for number, hint in enumerate(_hints(kind), 1)))
        for kind in kinds()
    ]


def table() -> str:
    """The rows of the table of messages."""
    rows = []
    for kind in kinds():
        fields = ", ".join(kind.__struct_fields__)
        rows.append(f"| {kind.__struct_config__.tag} | {kind.__name__} | {fields} |\n")
    return "".join(rows)


def schema() -> str:
    """Lists the tag and fields of every struct that nodes exchange, and the values of enums."""
    lines: dict[type, str] = {}

    def describe(hint: Any) -> str:
        if arguments := get_args(hint):
            origin = get_origin(hint)
            name = "union" if origin is types.UnionType else origin.__name__
            return f"{name}[{', '.join(map(describe, arguments))}]"
        if not isinstance(hint, type):
            return repr(hint)
        if issubclass(hint, msgspec.Struct):
            fields = [f"{name}: {describe(part)}" for name, part in get_type_hints(hint).items()]
            lines[hint] = f"tag {hint.__struct_config__.tag}; " + "; ".join(fields)
        elif issubclass(hint, enum.Enum):
            lines[hint] = "; ".join(f"{each.name} = {each.value}" for each in hint)
        return hint.__name__

    describe(PeerMessage)
    describe(TickMessage)
    return "".join(
        sorted(f"{kind.__name__}: {text}".rstrip("; ") + "\n" for kind, text in lines.items())
    )


def captures() -> list[tuple[str, bytes]]:
    """All captures of the newest version: (name, bytes)."""
    found = [
        (f"handshake {number} {name}", data)
        for number, (name, data) in enumerate(conversation(), 1)
    ]
    found += [
        (f"frame {type(message).__name__}", encode_frame(encode_message(message)))
        for message in samples()
    ]
    identity = identity_of(1)
    sealer = Sealer(seal_key(identity.cluster_name, SECRET), identity.node, identity.generation)
    return [*found, ("datagram", sealer.seal(PAYLOAD))]


def load(version: int) -> dict[str, bytes]:
    """The captures of a version, by name."""
    lines = path_of(version).read_text(encoding="ascii").splitlines()
    pairs = (line.rsplit(" ", 1) for line in lines if not line.startswith("#"))
    return {name: bytes.fromhex(digits) for name, digits in pairs}


def write() -> None:
    """Write the file of the newest version, and the table in the document."""
    head = f"# Version {PROTOCOL_MAX} of the protocol between nodes; see docs/protocols/peer.md.\n"
    lines = [f"{name} {data.hex()}\n" for name, data in captures()]
    path_of(PROTOCOL_MAX).write_text(head + "".join(lines), encoding="ascii")
    SCHEMA.write_text(schema(), encoding="ascii")
    before, rest = DOCUMENT.read_text(encoding="utf-8").split(_TABLE_HEAD)
    behind = rest[rest.index("\n\n") + 1 :]
    DOCUMENT.write_text(before + _TABLE_HEAD + table() + behind, encoding="utf-8")


def _hints(kind: type) -> list[object]:
    return [
        hint
        for hint in get_type_hints(kind, include_extras=True).values()
        if get_origin(hint) is not typing.ClassVar
    ]


def _sample(hint: Any, number: int) -> object:
    """Returns a sample value of a type. `number` makes the values of different fields differ."""
    examples = _examples()
    if hint in examples:
        return examples[hint]
    origin, inner = get_origin(hint), get_args(hint)
    if origin is Annotated:
        return _sample(inner[0], number)
    if origin is list:
        return [_sample(inner[0], number), _sample(inner[0], number + 1)]
    if origin is tuple:
        items = [item for item in inner if item is not ...]
        return tuple(_sample(item, number + place) for place, item in enumerate(items))
    if origin is types.UnionType:
        return _sample(inner[0], number)
    if issubclass(hint, msgspec.Struct):
        parts = zip(hint.__struct_fields__, _hints(hint), strict=True)
        return hint(**{name: _sample(part, number) for name, part in parts})
    if issubclass(hint, NodeId | ClusterId):
        return hint(id_from_bytes(bytes((number,)) * 16))
    values: dict[object, object] = {
        int: 1000 * number,
        bool: number % 2 == 0,
        str: f"text {number}",
        bytes: bytes((number,)) * 16,
        float: number / 2,
    }
    return values[hint]


@cache
def _examples() -> dict[Any, object]:
    """Values whose parts must fit together."""
    initial = initial_of([member(1)], Claim(node_id(1), SlotSet.of([5]), 1))
    proposal = Proposal(7, SetSetting("a", "b"))
    return {
        SlotSet: SlotSet.parse("0-5 9"),
        InitialCluster: initial,
        ClusterMap: initial_map(initial),
        Proposal: proposal,
        Delta: Delta(1, 2, (proposal,), b"d" * 16),
    }


if __name__ == "__main__":
    write()
