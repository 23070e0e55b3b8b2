"""The handshake of a link: mutual authentication with the cluster secret.

Both sides send a Hello, and then a Proof; the initiator is first each time. A proof is an
HMAC-SHA256 over the sender's role and both Hellos, which contain random challenges. So it cannot
be replayed, reflected, or used with a changed Hello. The acceptor sends its proof last, so a
client without the secret gets nothing for an offline attack.

A side that refuses sends a `Refusal` and closes, unless the magic bytes were wrong. No input
raises an exception.

Only TLS protects against a man in the middle, which could relay both proofs. See
docs/protocols/peer.md.
"""

import enum
import hmac
from hashlib import sha256
from typing import Final

from attrs import evolve

from cluster.identity import Endpoint
from cluster.transport.frames import FrameReader, encode_frame
from cluster.transport.hello import (
    CHALLENGE_BYTES,
    Hello,
    HelloError,
    PeerIdentity,
    decode_hello,
    encode_hello,
)
from storage.codec import U32

#: On the wire.
MAGIC: Final = b"\x8aMDP"
PROOF: Final = 2
REFUSAL: Final = 3
PROOF_BYTES: Final = 32
HANDSHAKE_FRAME_BYTES_MAX: Final = 4096
_INITIATOR: Final = b"meridian peer proof 1 initiator"
_ACCEPTOR: Final = b"meridian peer proof 1 acceptor"


class Refusal(enum.Enum):
    """Why a handshake failed. The values are labels of counters."""

    MAGIC = "magic"
    GARBAGE = "garbage"
    VERSION = "version"
    CLUSTER_NAME = "cluster_name"
    SECRET = "secret"
    OWN_ID = "own_id"
    DUPLICATE_ID = "duplicate_id"
    TIMEOUT = "timeout"
    TOO_MANY = "too_many"
    TLS = "tls"
    BY_PEER = "by_peer"


#: The codes of refusals on the wire.
_CODES: Final = {
    Refusal.GARBAGE: 1,
    Refusal.VERSION: 2,
    Refusal.CLUSTER_NAME: 3,
    Refusal.SECRET: 4,
    Refusal.OWN_ID: 5,
    Refusal.DUPLICATE_ID: 6,
    Refusal.TIMEOUT: 7,
    Refusal.TOO_MANY: 8,
}
_REASONS: Final = {code: reason for reason, code in _CODES.items()}


def common_version(ours: PeerIdentity, theirs: PeerIdentity) -> int | None:
    """Returns the newest protocol version that both sides support, or None."""
    newest = min(ours.protocol_max, theirs.protocol_max)
    return newest if newest >= max(ours.protocol_min, theirs.protocol_min) else None


class Handshake:
    """One side of a handshake, without I/O.

    Attributes:
        peer: the identity of the other side; authenticated only when `is_done`.
        protocol: the negotiated version; 0 until it is known.
        refusal: why the handshake failed.
        detail: optional text for the log.
        remainder: bytes that arrived after the end of the handshake.
    """

    def __init__(
        self, identity: PeerIdentity, secret: bytes, *, is_outgoing: bool, challenge: bytes
    ) -> None:
        assert len(challenge) == CHALLENGE_BYTES, len(challenge)
        self._identity = identity
        self._secret = secret
        self._is_outgoing = is_outgoing
        self._challenge = challenge
        self._own_hello = encode_hello(Hello(identity, challenge))
        self._peer_hello = b""
        self._opening = b""
        self._reader = FrameReader(HANDSHAKE_FRAME_BYTES_MAX)
        self._out: list[bytes] = []
        self.peer: PeerIdentity | None = None
        self.protocol = 0
        self.is_done = False
        self.refusal: Refusal | None = None
        self.detail = ""
        self.remainder = b""
        if is_outgoing:
            self._out.append(MAGIC + encode_frame(self._own_hello))

    @property
    def has_output(self) -> bool:
        return bool(self._out)

    def take(self) -> bytes:
        """Removes and returns the bytes to send."""
        out = b"".join(self._out)
        self._out.clear()
        return out

    def announce(self, endpoint: Endpoint) -> None:
        """Changes the endpoint in this side's Hello. Only allowed before any I/O."""
        self._identity = evolve(self._identity, endpoint=endpoint)
        self._own_hello = encode_hello(Hello(self._identity, self._challenge))
        if self._is_outgoing:
            self._out = [MAGIC + encode_frame(self._own_hello)]

    def receive(self, data: bytes) -> None:
        """Processes received bytes. They are ignored once the handshake has ended."""
        if self._is_over():
            return
        if len(self._opening) < len(MAGIC):
            missing = len(MAGIC) - len(self._opening)
            self._opening += data[:missing]
            data = data[missing:]
            if not MAGIC.startswith(self._opening):
                self.refusal = Refusal.MAGIC
                self.detail = f"it begins with {self._opening.hex()}"
                return
        self._reader.push(data)
        while not self._is_over():
            body = self._reader.next()
            if body is None:
                break
            self._receive_body(body)
        if self._reader.failure:
            self.refuse(Refusal.GARBAGE, f"frame: {self._reader.failure}")
        if self.is_done:
            self.remainder = self._reader.rest()

    def refuse(self, reason: Refusal, detail: str = "") -> None:
        """Fails the handshake, and sends the reason if it has a code."""
        assert not self.is_done, "refused after it was done"
        self.refusal = reason
        self.detail = detail
        code = _CODES.get(reason)
        if code is not None:
            opening = MAGIC if not self._is_outgoing and not self._peer_hello else b""
            self._out.append(opening + encode_frame(bytes((REFUSAL, code))))

    def _is_over(self) -> bool:
        return self.is_done or self.refusal is not None

    def _receive_body(self, body: bytes) -> None:
        if len(body) == 2 and body[0] == REFUSAL:
            self.refusal = Refusal.BY_PEER
            reason = _REASONS.get(body[1])
            self.detail = reason.value if reason is not None else f"code {body[1]}"
        elif not self._peer_hello:
            self._receive_hello(body)
        else:
            self._receive_proof(body)

    def _receive_hello(self, body: bytes) -> None:
        ours = self._identity
        try:
            theirs = decode_hello(body).identity
        except HelloError:
            self.refuse(Refusal.GARBAGE, "no hello")
            return
        version = common_version(ours, theirs)
        if version is None:
            detail = f"it supports versions {theirs.protocol_min} to {theirs.protocol_max}"
            self.refuse(Refusal.VERSION, detail)
        elif theirs.cluster_name != ours.cluster_name:
            self.refuse(Refusal.CLUSTER_NAME, f"its cluster is called {theirs.cluster_name!r}")
        elif theirs.node == ours.node:
            is_self = theirs.generation == ours.generation
            self.refuse(Refusal.OWN_ID if is_self else Refusal.DUPLICATE_ID)
        else:
            self.peer, self.protocol, self._peer_hello = theirs, version, body
            if self._is_outgoing:
                self._out.append(encode_frame(self._own_proof()))
            else:
                self._out.append(MAGIC + encode_frame(self._own_hello))

    def _receive_proof(self, body: bytes) -> None:
        if len(body) != 1 + PROOF_BYTES or body[0] != PROOF:
            self.refuse(Refusal.GARBAGE, "no proof")
            return
        expected = self._proof(is_of_initiator=not self._is_outgoing)
        if not hmac.compare_digest(expected, body[1:]):
            self.refuse(Refusal.SECRET)
            return
        if not self._is_outgoing:
            self._out.append(encode_frame(self._own_proof()))
        self.is_done = True

    def _own_proof(self) -> bytes:
        return bytes((PROOF,)) + self._proof(is_of_initiator=self._is_outgoing)

    def _proof(self, *, is_of_initiator: bool) -> bytes:
        hellos = (self._own_hello, self._peer_hello)
        first, second = hellos if self._is_outgoing else hellos[::-1]
        role = _INITIATOR if is_of_initiator else _ACCEPTOR
        text = role + U32.pack(len(first)) + first + second
        return hmac.digest(self._secret, text, sha256)
