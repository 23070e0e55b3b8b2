"""Facts: what a node says about itself and everybody should know.

Facts travel with the claim that the node is alive and change only by a new incarnation of it, so
two nodes that hold the same precedence hold the same facts. They are small on purpose: a claim
with facts must fit many times into a datagram of 1400 bytes.
"""

from __future__ import annotations

import enum
from typing import Annotated

from msgspec import Meta

from cluster.encoding import Value
from cluster.identity import Nonce

TEXT_CHARACTERS_MAX = 64
WEIGHT_MIN = 0.001
WEIGHT_MAX = 1000.0


class Role(enum.Flag):
    """What a node does besides gossip, which all do. The numbers are on the wire."""

    NONE = 0
    COORDINATOR = 1
    STORAGE = 2
    REBALANCER = 4


ALL_ROLES = Role.COORDINATOR | Role.STORAGE | Role.REBALANCER


Name = Annotated[str, Meta(max_length=TEXT_CHARACTERS_MAX)]
Weight = Annotated[float, Meta(ge=WEIGHT_MIN, le=WEIGHT_MAX)]
Port = Annotated[int, Meta(ge=0, le=65535)]
_Version = Annotated[int, Meta(ge=0, le=255)]


class NodeMetadata(Value, frozen=True):
    """Where a node stands, how much it can take, and what it speaks.

    Attributes:
        datacenter, rack, machine: names of failure domains, widest first, at most 64 characters;
            a machine name is meant within its rack, a rack within its datacenter.
        capacity_weight: 0.001 to 1000; 1.0 is an ordinary node.
        roles: what it does.
        client_port: where Redis clients are served; 0 when they are not.
        software_version: version of the program, for people.
        protocol_min, protocol_max: peer protocol versions it speaks, both included.
        follows: the start (nonce of its boot) that the cluster map held for it before this one;
            0 for none.
    """

    datacenter: Name = "dc1"
    rack: Name = ""
    machine: Name = ""
    capacity_weight: Weight = 1.0
    roles: Role = ALL_ROLES
    client_port: Port = 7401
    software_version: Name = ""
    protocol_min: _Version = 1
    protocol_max: _Version = 1
    follows: Nonce = 0
