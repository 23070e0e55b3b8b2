"""One end of the data connection between two nodes."""

from collections import deque

import attrs

from cluster.replication.messages import Message


@attrs.define(eq=False)
class Link:
    """The replication progress of a peer, and the messages queued for it in this tick.

    A link ends with its connection: the next connection gets a new one, and all numbers start at
    0 at both ends.
    """

    peer: str
    is_declining: bool = False
    """The peer declines leadership: it is stopping, refuses writes, or cannot make snapshots."""
    is_short: bool = False
    """The peer's disk is almost full."""
    is_refusing: bool = False
    """The peer refuses writes."""
    is_last_resort: bool = False
    """The peer declines only because its snapshots have failed, so it could lead."""
    led: set[int] = attrs.field(factory=set)
    """The groups that the peer leads. `Leaders` may still name a peer that has restarted."""

    hand_back_at: float = float("-inf")
    """Until then the peer gets no leaderships back. It was too slow to take or keep one."""
    hand_back_delay_s: float = 0.0
    too_slow_at: float = float("-inf")
    """When the peer was last too slow to take or keep a leadership."""

    receiving_at: float = float("-inf")
    """When bytes of an incomplete message last arrived."""
    busy_at: float = float("-inf")
    """When the peer last sent a keepalive: in a long tick, or while receiving a long message."""

    # The newest local ticks that the peer has acknowledged.
    acked: int = 0
    acked_fsynced: int = 0

    marks: deque[tuple[int, float]] = attrs.field(factory=deque)
    """Samples of (tick, time), to measure the lag of a peer in another datacenter."""

    damaged: frozenset[int] = frozenset()
    """Groups whose copy on the peer waits for its repair."""

    # Ticks of the peer.
    received: int = 0
    """Newest tick whose entries are appended here, at the end of a tick."""
    fsynced: int = 0
    """Newest tick whose entries are fsynced here."""
    reported: int = 0
    reported_fsynced: int = 0
    fsync_wanted: int = 0
    """Newest tick for which the peer waits for an fsync."""

    # For the next `Replicate`.
    entries: list[bytes] = attrs.field(factory=list)
    committed: dict[int, int] = attrs.field(factory=dict)
    committed_since: float = 0.0
    """When the oldest unsent position was added to `committed`."""
    out_of_sync: list[tuple[int, int]] = attrs.field(factory=list)
    in_sync: list[tuple[int, int]] = attrs.field(factory=list)
    is_ack_wanted: bool = False
    is_fsync_wanted: bool = False
    deferred_until: float | None = None
    """Deferred entries go out with the next message to the peer, or at this time at the latest."""

    messages: list[Message] = attrs.field(factory=list)
    """Sent before the next `Replicate`."""
    sent_at: float = float("-inf")

    # Catch-up of the peer in groups that this node leads, by their number.
    probes: dict[int, int] = attrs.field(factory=dict)
    """Groups whose log must be compared, with the tick of the last probe, or 0."""
    probed_at: dict[int, float] = attrs.field(factory=dict)
    is_probe_due: bool = False
    awaits_snapshot: set[int] = attrs.field(factory=set)
    blocked: set[int] = attrs.field(factory=set)
    """Groups whose last `Match` in this node's current term had `is_blocked`."""
    tails: dict[int, int] = attrs.field(factory=dict)
    """The next index to send."""
    tail_tick: int = 0
    """The tick in which the last part of a log tail was sent."""
    tail_offset: int = 0
    """Where the write-ahead log ended at that time."""
    tail_at: float = 0.0
    """When the last part of the log tail was read."""

    @property
    def is_stopping(self) -> bool:
        """Whether the peer declines hand-overs and reports no cause. It will not campaign."""
        return self.is_declining and not (self.is_refusing or self.is_short or self.is_last_resort)

    def start_probe(self, group: int) -> None:
        """Schedules a `Probe`, which restarts the peer's catch-up in a group led here."""
        self.probes[group] = 0
        self.is_probe_due = True
