"""The protocol of a link without I/O: optional TLS, the handshake, then framed messages.

Messages can be queued at any time and are sent once the peer is authenticated. The queue has a
limit in bytes. After a `failure`, only a pending refusal is still sent.

Frames are joined per flush and parsed per chunk. With real sockets, a message of 100 bytes costs
sender and receiver 11.6 us in total. In a flush of 16 messages, each costs 3.2 us.
"""

from collections import deque
from typing import Final

from cluster.identity import Endpoint
from cluster.transport.frames import FRAME_BYTES_MAX, HEADER, HEADER_BYTES, KEEPALIVE, FrameReader
from cluster.transport.handshake import Handshake, Refusal
from cluster.transport.hello import PeerIdentity
from cluster.transport.messages import PeerMessage, WireError, decode_message, encode_message
from cluster.transport.tls import TlsSession
from storage.codec import checksum

_NO_MESSAGES: Final[list[PeerMessage]] = []


class LinkCore:
    """The protocol state of one end of a link.

    Attributes:
        is_up: the peer is authenticated.
        peer, protocol: its identity and the negotiated version, once `is_up`.
        failure: why the link failed, as a label for a counter; otherwise empty.
        detail: optional text for the log.
        queued_bytes, queued: size of the send queue, and the number of messages in it.
    """

    def __init__(
        self, handshake: Handshake, *, tls: TlsSession | None, queue_bytes_max: int
    ) -> None:
        self._handshake = handshake
        self._tls = tls
        self._queue_bytes_max = queue_bytes_max
        self._reader = FrameReader()
        self._frames: deque[bytes] = deque()
        self.is_up = False
        self.peer: PeerIdentity | None = None
        self.protocol = 0
        self.failure = ""
        self.detail = ""
        self.queued_bytes = 0
        self.queued = 0

    def announce(self, endpoint: Endpoint) -> None:
        """Changes the endpoint in this side's Hello. Only allowed before any I/O."""
        self._handshake.announce(endpoint)

    # --- out ---

    def queue(self, message: PeerMessage) -> bool:
        """Queues a message; returns False if it does not fit or the link has failed."""
        body = encode_message(message)
        size = len(body)
        total = self.queued_bytes + size + HEADER_BYTES
        if total > self._queue_bytes_max or size > FRAME_BYTES_MAX or self.failure:
            return False
        self._frames.append(HEADER.pack(size, checksum(body)) + body)
        self.queued_bytes = total
        self.queued += 1
        return True

    def take_over(self, failed: LinkCore) -> None:
        """Moves the queue of a link that never came up to this new one."""
        assert not (failed.is_up or self._frames), "a frame would be out of order"
        self._frames, failed._frames = failed._frames, self._frames
        self.queued_bytes, self.queued = failed.queued_bytes, failed.queued
        failed.queued_bytes = failed.queued = 0

    def queue_keepalive(self) -> None:
        """Queues an empty frame, so that the peer does not consider an idle link broken."""
        if self.is_up and not self.failure:
            self._frames.append(KEEPALIVE)
            self.queued_bytes += HEADER_BYTES
            self.queued += 1

    @property
    def has_output(self) -> bool:
        if self.is_up and self._frames:
            return True
        return self._handshake.has_output or (self._tls is not None and self._tls.has_output)

    def take(self, bytes_max: int) -> bytes:
        """Removes and returns whole frames of about `bytes_max` in total."""
        out = self._handshake.take() if self._handshake.has_output else b""
        if self.is_up and not self.failure and self._frames:
            out += self._take_frames(bytes_max)
        tls = self._tls
        if tls is None:
            return out
        if out:
            tls.send(out)
            self._check_tls(tls)
        return tls.take()

    def _take_frames(self, bytes_max: int) -> bytes:
        frames = self._frames
        if self.queued_bytes <= bytes_max:
            out = b"".join(frames)
            frames.clear()
            self.queued_bytes = self.queued = 0
            return out
        size = 0
        taken = []
        while frames and size < bytes_max:
            frame = frames.popleft()
            size += len(frame)
            taken.append(frame)
        self.queued_bytes -= size
        self.queued -= len(taken)
        return b"".join(taken)

    # --- in ---

    def receive(self, data: bytes) -> list[PeerMessage]:
        """Returns the messages that these bytes complete, up to any failure.

        The caller must check `is_up` and `failure` afterwards.
        """
        if self.failure:
            return _NO_MESSAGES
        if self._tls is not None:
            data = self._tls.receive(data)
        if not self.is_up and data:
            data = self._feed_handshake(data)
        messages = self._read(data) if data else []
        if self._tls is not None:
            self._check_tls(self._tls)
        return messages

    @property
    def has_partial_frame(self) -> bool:
        return self._reader.buffered_bytes > 0

    def refuse(self, reason: Refusal) -> None:
        """Fails an unfinished handshake and queues the refusal."""
        assert not self.is_up, "refused after it was up"
        if not self.failure:
            self._handshake.refuse(reason)
            self._fail(reason.value, "")

    def _read(self, data: bytes) -> list[PeerMessage]:
        messages: list[PeerMessage] = []
        reader = self._reader
        try:
            for body in reader.feed(data):
                if body:  # an empty one is a keepalive
                    messages.append(decode_message(body))
        except WireError as failure:
            self._fail(failure.reason, "")
        if reader.failure:
            self._fail(reader.failure, "")
        return messages

    def _feed_handshake(self, data: bytes) -> bytes:
        """Feeds the handshake; returns the bytes after its end."""
        handshake = self._handshake
        handshake.receive(data)
        if handshake.refusal is not None:
            self._fail(handshake.refusal.value, handshake.detail)
            return b""
        if not handshake.is_done:
            return b""
        self.is_up = True
        self.peer = handshake.peer
        self.protocol = handshake.protocol
        return handshake.remainder

    def _check_tls(self, tls: TlsSession) -> None:
        if tls.failure:
            self._fail(Refusal.TLS.value, tls.failure)

    def _fail(self, reason: str, detail: str) -> None:
        if not self.failure:
            self.failure, self.detail = reason, detail
