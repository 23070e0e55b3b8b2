"""Authenticates datagrams and detects replays. It does not encrypt them.

The *seal* is a header with sender and counter, and a BLAKE2b tag over header and payload. The key
is derived from the cluster's secret and name. The counter starts at 1 in each generation, and a
receiver accepts each value once. See docs/protocols/peer.md.
"""

from __future__ import annotations

import hmac
import struct
from hashlib import blake2b, sha256
from typing import Final

from attrs import frozen

from cluster.identity import ID_BYTES, Generation, NodeId, id_from_bytes, id_to_bytes
from cluster.transport.messages import WireError
from cluster.transport.replay_window import WINDOWS_MAX, ReplayWindows

#: On the wire.
MAGIC: Final = b"MS"
VERSION: Final = 1
TAG_BYTES: Final = 16
_HEAD: Final = struct.Struct(">2sB16s8sQ")
_PREFIX: Final = MAGIC + bytes((VERSION,))
#: How much longer a sealed datagram is than its payload.
OVERHEAD_BYTES: Final = _HEAD.size + TAG_BYTES
_SENDER: Final = slice(3, 3 + ID_BYTES + 8)


def seal_key(cluster_name: str, secret: bytes) -> bytes:
    return hmac.digest(secret, b"meridian datagram 1\x00" + cluster_name.encode(), sha256)


@frozen
class Opened:
    """The content of an authentic datagram."""

    sender: NodeId
    nonce: int
    payload: bytes


class Sealer:
    """Seals the datagrams of one generation of a node."""

    def __init__(self, key: bytes, node: NodeId, generation: Generation) -> None:
        self._key = key
        self._sender = id_to_bytes(node)
        self._nonce = generation.nonce.to_bytes(8, "big")
        self._counter = 0

    def seal(self, payload: bytes) -> bytes:
        """Returns the datagram with the next counter."""
        self._counter += 1
        head = _HEAD.pack(MAGIC, VERSION, self._sender, self._nonce, self._counter)
        text = head + payload
        return text + blake2b(text, digest_size=TAG_BYTES, key=self._key).digest()


class Opener:
    """Verifies received datagrams."""

    def __init__(self, key: bytes, own: NodeId, windows_max: int = WINDOWS_MAX) -> None:
        self._key = key
        self._own = id_to_bytes(own)
        self._windows = ReplayWindows(windows_max)

    def open(self, data: bytes) -> Opened:
        """Returns the content of a datagram.

        Raises:
            WireError: "short", "magic", "version", "seal" (wrong tag), "own" (sent by this
                process), or "replay".
        """
        if not data.startswith(_PREFIX[: len(data)]):
            raise WireError("version" if data.startswith(MAGIC) else "magic")
        if len(data) < OVERHEAD_BYTES:
            raise WireError("short")
        text, tag = data[:-TAG_BYTES], data[-TAG_BYTES:]
        expected = blake2b(text, digest_size=TAG_BYTES, key=self._key).digest()
        if not hmac.compare_digest(expected, tag):
            raise WireError("seal")
        _, _, sender, nonce, counter = _HEAD.unpack_from(text)
        if sender == self._own:
            raise WireError("own")
        if not self._windows.accept(text[_SENDER], counter):
            raise WireError("replay")
        return Opened(
            NodeId(id_from_bytes(sender)), int.from_bytes(nonce, "big"), text[_HEAD.size :]
        )
