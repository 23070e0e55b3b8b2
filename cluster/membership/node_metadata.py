"""The metadata that a node gossips about itself.

It is part of the Alive claim and changes only with the incarnation. It must stay small, because
many claims share a datagram of 1400 bytes.
"""

import enum
from typing import Annotated

from msgspec import Meta

from cluster.encoding import Value
from cluster.identity import Nonce
from cluster.versions import PROTOCOL_MAX, PROTOCOL_MIN, Version

TEXT_CHARACTERS_MAX = 64
WEIGHT_MIN = 0.001
WEIGHT_MAX = 1000.0


class Role(enum.Flag):
    """The tasks of a node. The numbers are on the wire."""

    NONE = 0
    COORDINATOR = 1
    STORAGE = 2
    REBALANCER = 4


ALL_ROLES = Role.COORDINATOR | Role.STORAGE | Role.REBALANCER


Name = Annotated[str, Meta(max_length=TEXT_CHARACTERS_MAX)]
Weight = Annotated[float, Meta(ge=WEIGHT_MIN, le=WEIGHT_MAX)]
Port = Annotated[int, Meta(ge=0, le=65535)]
#: The first version of the protocol whose builds can read `ClientPorts`.
TLS_PORT_PROTOCOL = 4


class ClientPorts(Value, frozen=True):
    """The ports of a node with TLS. It is no tuple, since `Port | tuple` crashes msgspec 0.22."""

    plain: Port
    tls: Port


class NodeMetadata(Value, frozen=True):
    """A node's location, capacity and versions.

    Attributes:
        datacenter, rack, machine: nested failure domains. A name is unique only within its parent.
        capacity_weight: 1.0 for an ordinary node.
        client_port: the plain port, or 0. With TLS, both ports.
        software_version: for display only.
        protocol_min, protocol_max: the supported versions of the peer protocol, inclusive.
        follows: the nonce of the generation that the cluster map had registered before; 0 if none.
    """

    datacenter: Name = "dc1"
    rack: Name = ""
    machine: Name = ""
    capacity_weight: Weight = 1.0
    roles: Role = ALL_ROLES
    client_port: Port | ClientPorts = 7401
    software_version: Name = ""
    protocol_min: Version = PROTOCOL_MIN
    protocol_max: Version = PROTOCOL_MAX
    follows: Nonce = 0
    name: Name = ""

    @property
    def plain_port(self) -> int:
        return self.client_port if isinstance(self.client_port, int) else self.client_port.plain

    @property
    def tls_port(self) -> int:
        return 0 if isinstance(self.client_port, int) else self.client_port.tls

    def supports(self, version: int) -> bool:
        return self.protocol_min <= version <= self.protocol_max
