"""Ids, endpoints and generations of nodes.

A node id is a random UUID, stored in the data directory. A `Generation` counts the node's starts,
and has a random nonce that distinguishes copies of one directory. Within a generation, the
incarnation counts refutations. `Precedence` orders gossip about a node by generation and then by
incarnation, without clocks.
"""

import re
from functools import lru_cache
from ipaddress import IPv6Address, ip_address
from random import Random
from typing import Annotated

import msgspec


class NodeId(str):
    """A UUID: 36 characters as text, 16 bytes in messages."""

    __slots__ = ()


class ClusterId(str):
    """The id of a cluster, written like that of a node."""

    __slots__ = ()


ID_BYTES = 16
#: Limit for generations and incarnations, low enough that an increment cannot overflow.
COUNTER_MAX = 1 << 48
Counter = Annotated[int, msgspec.Meta(ge=0, lt=COUNTER_MAX)]
Nonce = Annotated[int, msgspec.Meta(ge=0)]
_ID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}")
#: Size of the conversion caches. A cluster map contains the same few ids many times.
_IDS_CACHED = 4096
HOST_CHARACTERS_MAX = 255
_HOSTS_CACHED = 4096
_VERSION_4 = 0x4000 << 64
_VERSION_MASK = 0xF000 << 64
_VARIANT = 0x8000 << 48
_VARIANT_MASK = 0xC000 << 48


def new_id(rng: Random) -> str:
    """Returns a random UUID (version 4) as text."""
    number = rng.getrandbits(128) & ~_VERSION_MASK & ~_VARIANT_MASK
    return id_from_bytes((number | _VERSION_4 | _VARIANT).to_bytes(ID_BYTES, "big"))


def parse_id(text: str) -> str:
    """Returns a UUID in lower case. Raises `ValueError` for other text."""
    lowered = text.lower()
    if not _ID.fullmatch(lowered):
        raise ValueError(f"not a UUID: {text!r}")
    return lowered


@lru_cache(_IDS_CACHED)
def id_to_bytes(text: str) -> bytes:
    return bytes.fromhex(text.replace("-", ""))


@lru_cache(_IDS_CACHED)
def id_from_bytes(packed: bytes) -> str:
    """Raises `ValueError` unless there are 16 bytes."""
    if len(packed) != ID_BYTES:
        raise ValueError(f"an id of {len(packed)} bytes")
    digits = packed.hex()
    return "-".join((digits[:8], digits[8:12], digits[12:16], digits[16:20], digits[20:]))


class Endpoint(msgspec.Struct, frozen=True, array_like=True, order=True):
    """An IP address or host name, and a port."""

    host: Annotated[str, msgspec.Meta(min_length=1, max_length=HOST_CHARACTERS_MAX)]
    port: Annotated[int, msgspec.Meta(ge=1, le=65535)]

    @property
    def is_loopback(self) -> bool:
        """Whether only processes on the same machine can reach it."""
        return is_loopback(self.host)

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def is_wildcard(host: str) -> bool:
    """Returns whether an IP address means all addresses of the machine."""
    return host in ("0.0.0.0", "::")


@lru_cache(_HOSTS_CACHED)
def is_loopback(host: str) -> bool:
    """Returns whether only this machine can reach an address or host name."""
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def parse_endpoint(text: str, default_port: int) -> Endpoint:
    """Parses `host`, `host:port`, `[v6]` or `[v6]:port`.

    Raises:
        ValueError: the host is missing or the port is invalid.
    """
    if text.startswith("["):
        host, closed, rest = text[1:].partition("]")
        if not closed or (rest and not rest.startswith(":")):
            raise ValueError(f"not an endpoint: {text!r}")
        port_text = rest[1:]
    elif text.count(":") > 1:
        host, port_text = text, ""  # an IPv6 address without brackets has no port
        try:
            IPv6Address(host)
        except ValueError:
            raise ValueError(f"neither host:port nor an IPv6 address: {text!r}") from None
    else:
        host, _, port_text = text.partition(":")
    if not host:
        raise ValueError(f"no host in {text!r}")
    if not port_text:
        return Endpoint(host, default_port)
    if not (port_text.isascii() and port_text.isdigit() and 1 <= int(port_text) <= 65535):
        raise ValueError(f"not a port: {port_text!r}")
    return Endpoint(host, int(port_text))


class Generation(msgspec.Struct, frozen=True, array_like=True, forbid_unknown_fields=True):
    """One start of a node: its number, from 1, and a random nonce of 64 bits.

    It must be durable before the node sends any message.
    """

    number: Counter
    nonce: Nonce

    def next(self, rng: Random) -> Generation:
        """Returns the generation for the next start."""
        return Generation(self.number + 1, rng.getrandbits(64))


def first_generation(rng: Random) -> Generation:
    return Generation(1, rng.getrandbits(64))


class Precedence(msgspec.Struct, frozen=True, array_like=True, order=True):
    """Orders the claims about a node. The greater one wins."""

    generation: Counter
    incarnation: Counter
