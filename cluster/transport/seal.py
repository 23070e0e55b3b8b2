"""Authenticates datagrams and detects replays. It does not encrypt them.

The *seal* is a header with sender and counter, and a BLAKE2b tag over header and payload. The key
is derived from the cluster's secret and name. The counter starts at 1 in each generation, and a
receiver accepts each value once. See docs/protocols/peer.md.
"""

import hmac
import struct
from hashlib import blake2b, sha256
from typing import Final

from attrs import frozen

from cluster.identity import ID_BYTES, Generation, NodeId, id_from_bytes, id_to_bytes
from cluster.transport.messages import WireError

#: On the wire.
MAGIC: Final = b"MS"
VERSION: Final = 1
TAG_BYTES: Final = 16
_HEAD: Final = struct.Struct(">2sB16s8sQ")
_PREFIX: Final = MAGIC + bytes((VERSION,))
#: How much longer a sealed datagram is than its payload.
OVERHEAD_BYTES: Final = _HEAD.size + TAG_BYTES
_SENDER: Final = slice(3, 3 + ID_BYTES + 8)

WINDOW: Final = 1024
WINDOWS_MAX: Final = 4096

_MASK: Final = (1 << WINDOW) - 1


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


class ReplayWindow:
    """The last 1024 counters of one sender, as in RFC 6479. Older ones are rejected."""

    def __init__(self) -> None:
        self._newest = 0
        #: Bit n: the number `newest - n` was seen.
        self._seen = 0

    def accept(self, number: int) -> bool:
        """Records a counter of at least 1; returns whether it is new."""
        ahead = number - self._newest
        if ahead > 0:
            self._seen = ((self._seen << ahead) & _MASK if ahead < WINDOW else 0) | 1
            self._newest = number
            return True
        behind = -ahead
        if behind >= WINDOW or number < 1 or self._seen >> behind & 1:
            return False
        self._seen |= 1 << behind
        return True


class ReplayWindows:
    """A window per sender and generation. The least recently used one is evicted.

    After an eviction or a restart of the receiver, a recorded datagram is accepted once more.
    Gossip tolerates that, because an old claim never overrides a newer one.
    """

    def __init__(self, windows_max: int = WINDOWS_MAX) -> None:
        assert windows_max >= 1, windows_max
        self._windows_max = windows_max
        #: In order of their last use.
        self._windows: dict[bytes, ReplayWindow] = {}

    def __len__(self) -> int:
        return len(self._windows)

    def accept(self, sender: bytes, number: int) -> bool:
        """Records a counter; returns whether it is new. `sender` is id and nonce."""
        window = self._windows.pop(sender, None)
        if window is None:
            window = ReplayWindow()
            if len(self._windows) >= self._windows_max:
                del self._windows[next(iter(self._windows))]
        self._windows[sender] = window
        return window.accept(number)
