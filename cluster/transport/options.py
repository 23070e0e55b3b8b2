"""The limits and timeouts of the transport."""

from attrs import frozen

from cluster.errors import OptionError
from cluster.transport.frames import FRAME_BYTES_MAX


@frozen
class TransportOptions:
    """Options of links and datagrams.

    Attributes:
        queue_bytes_max: size of a link's send queue. Further messages are dropped.
        read_bytes: usual size of a read.
        read_bytes_max: size of a read after one that filled its buffer, and the limit per link and
            tick.
        send_bytes: approximate size of a send.
        connect_timeout_s: for resolving and connecting.
        handshake_timeout_s: for TLS and the handshake.
        back_off_min_s, back_off_max_s: first and longest delay before a new attempt to connect.
        jitter: the largest fraction by which that delay is randomly shortened.
        keepalive_s: time without output after which a keepalive is sent.
        silence_s: time without input after which a link is considered broken.
        stall_s: publishers do not wait for a peer that has shown no progress for this long.
        idle_s: time without messages after which an outgoing link is closed.
        pause_s: a timer that is this late means that this process was paused.
        forget_s: how long the backoff state of an unused endpoint is kept.
        check_interval_s: minimum time between two checks of all links.
        pending_max: limit for unauthenticated inbound connections. Beyond it, the oldest is
            closed.
        links_max: limit for all connections. Beyond it, new ones are refused.
        accepts_max: connections accepted per tick.
        accept_pause_s: pause after an accept error.
        log_interval_s: each reason for a refusal is logged once per interval.
        receives_max: datagrams received before other tasks run.
    """

    queue_bytes_max: int = 64 << 20
    read_bytes: int = 64 << 10
    read_bytes_max: int = 256 << 10
    send_bytes: int = 256 << 10
    connect_timeout_s: float = 5.0
    handshake_timeout_s: float = 5.0
    back_off_min_s: float = 0.1
    back_off_max_s: float = 10.0
    jitter: float = 0.5
    keepalive_s: float = 5.0
    silence_s: float = 20.0
    stall_s: float = 3.0
    idle_s: float = 300.0
    pause_s: float = 1.0
    forget_s: float = 60.0
    check_interval_s: float = 0.1
    pending_max: int = 64
    links_max: int = 4096
    accepts_max: int = 16
    accept_pause_s: float = 1.0
    log_interval_s: float = 60.0
    receives_max: int = 64

    def validate(self) -> None:
        """Raises `OptionError` for the first invalid option."""
        longest = self.back_off_max_s
        for name, is_right, allowed in (
            (
                "queue_bytes_max",
                self.queue_bytes_max >= FRAME_BYTES_MAX,
                f"at least a frame ({FRAME_BYTES_MAX})",
            ),
            ("read_bytes", 0 < self.read_bytes <= self.read_bytes_max, "1 to read_bytes_max"),
            ("send_bytes", self.send_bytes > 0, "more than 0"),
            ("connect_timeout_s", self.connect_timeout_s > 0, "more than 0"),
            ("handshake_timeout_s", self.handshake_timeout_s > 0, "more than 0"),
            ("back_off_min_s", 0 < self.back_off_min_s <= longest, "above 0, to back_off_max_s"),
            ("jitter", 0 <= self.jitter < 1, "0 to below 1"),
            ("keepalive_s", 0 < self.keepalive_s < self.silence_s / 2, "below half silence_s"),
            ("stall_s", 0 < self.stall_s < self.keepalive_s, "above 0, below keepalive_s"),
            ("idle_s", self.idle_s > 0, "more than 0"),
            ("pause_s", self.pause_s > 0, "more than 0"),
            ("forget_s", self.forget_s > 0, "more than 0"),
            ("check_interval_s", self.check_interval_s > 0, "more than 0"),
            ("pending_max", 1 <= self.pending_max < self.links_max, "1 to below links_max"),
            ("accepts_max", self.accepts_max >= 1, "at least 1"),
            ("accept_pause_s", self.accept_pause_s > 0, "more than 0"),
            ("log_interval_s", self.log_interval_s > 0, "more than 0"),
            ("receives_max", self.receives_max >= 1, "at least 1"),
        ):
            if not is_right:
                raise OptionError(name, getattr(self, name), allowed)
