"""Who a node is: its id, where it can be reached, and which of its lives is meant.

A node id is a random UUID that is made once and kept in the data directory; 128 bits, written in
the usual 36 characters and sent as 16 bytes. A `Generation` counts its starts. It is
made durable before it is used, so what was said about an earlier life never holds for this one.
Its nonce is drawn anew at each start: a cloned directory counts the same generations, and only
the nonce tells the two processes apart. Within one life the incarnation counts refutations.

`Precedence` orders everything that is claimed about a node: a later life beats an earlier one,
and within a life a higher incarnation beats a lower one. Clocks play no part.
"""

from __future__ import annotations

import re
from functools import lru_cache
from ipaddress import IPv6Address, ip_address
from random import Random
from typing import Annotated

import msgspec


class NodeId(str):
    """The id of a node: a UUID in its 36 characters, 16 bytes in messages."""

    __slots__ = ()


class ClusterId(str):
    """The id of a cluster, written like that of a node."""

    __slots__ = ()


ID_BYTES = 16
#: A number that its owner counts up. One at the bound would leave no next one.
COUNTER_MAX = 1 << 48
Counter = Annotated[int, msgspec.Meta(ge=0, lt=COUNTER_MAX)]
Nonce = Annotated[int, msgspec.Meta(ge=0)]
_ID = re.compile(r"[0-9a-f]{8}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{4}-[0-9a-f]{12}")
#: Ids whose two forms are remembered: a map names the same few a thousand times.
_IDS_CACHED = 4096
_HOSTS_CACHED = 4096
_VERSION_4 = 0x4000 << 64
_VERSION_MASK = 0xF000 << 64
_VARIANT = 0x8000 << 48
_VARIANT_MASK = 0xC000 << 48


def new_id(rng: Random) -> str:
    """Return a random UUID (version 4) in its 36 characters; callers wrap it in its type."""
    number = rng.getrandbits(128) & ~_VERSION_MASK & ~_VARIANT_MASK
    return id_from_bytes((number | _VERSION_4 | _VARIANT).to_bytes(ID_BYTES, "big"))


def parse_id(text: str) -> str:
    """Return an id in its one spelling, lower case.

    Raises:
        ValueError: this is not a UUID in its 36 characters.
    """
    lowered = text.lower()
    if not _ID.fullmatch(lowered):
        raise ValueError(f"not a UUID: {text!r}")
    return lowered


@lru_cache(_IDS_CACHED)
def id_to_bytes(text: str) -> bytes:
    """Return the 16 bytes of an id."""
    return bytes.fromhex(text.replace("-", ""))


@lru_cache(_IDS_CACHED)
def id_from_bytes(packed: bytes) -> str:
    """Return the 36 characters of 16 bytes.

    Raises:
        ValueError: there are not 16.
    """
    if len(packed) != ID_BYTES:
        raise ValueError(f"an id of {len(packed)} bytes")
    digits = packed.hex()
    return "-".join((digits[:8], digits[8:12], digits[12:16], digits[16:20], digits[20:]))


class Endpoint(msgspec.Struct, frozen=True, array_like=True, order=True):
    """Where a node listens: a numeric address or a name, and a port of 1 to 65535."""

    host: Annotated[str, msgspec.Meta(min_length=1, max_length=255)]
    port: Annotated[int, msgspec.Meta(ge=1, le=65535)]

    @property
    def is_loopback(self) -> bool:
        """Whether only processes on the same machine reach it."""
        return is_loopback(self.host)

    def __str__(self) -> str:
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"


def is_wildcard(host: str) -> bool:
    """Whether a numeric address stands for all addresses of the machine."""
    return host in ("0.0.0.0", "::")


@lru_cache(_HOSTS_CACHED)
def is_loopback(host: str) -> bool:
    """Whether only this machine can reach an address or a host name."""
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def parse_endpoint(text: str, default_port: int) -> Endpoint:
    """Return the endpoint written as `host`, `host:port`, `[v6]` or `[v6]:port`.

    Raises:
        ValueError: the port is not a number of 1 to 65535, or there is no host.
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
    """One life of a data directory: how many starts it has seen, and a number drawn at this one.

    The generation is at least 1 and durable before the node says anything; the nonce has 64 bits.
    """

    number: Counter
    nonce: Nonce

    def next(self, rng: Random) -> Generation:
        """Return the boot that a restart of this directory makes durable."""
        return Generation(self.number + 1, rng.getrandbits(64))


def first_generation(rng: Random) -> Generation:
    """Return the boot of a directory that was never started."""
    return Generation(1, rng.getrandbits(64))


class Precedence(msgspec.Struct, frozen=True, array_like=True, order=True):
    """The age of a claim about a node; the greater one holds."""

    generation: Counter
    incarnation: Counter
