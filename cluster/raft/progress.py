"""The leader's view of one follower, and flow control for it. The states are those of etcd:

* probe: the match index is unknown. The leader sends one message and waits for the reply.
* replicate: the leader pipelines messages, up to the limits of `Inflights`.
* snapshot: the follower needs compacted entries. The leader waits until the snapshot is installed
  or has failed.
"""

import enum
from collections import deque


class Inflights:
    """Unacknowledged messages to a follower: a bounded FIFO of (last index, bytes).

    Indexes increase strictly, and `bytes` is the sum over the queue.
    """

    __slots__ = ("_bytes_max", "_messages_max", "_queue", "bytes")

    def __init__(self, messages_max: int, bytes_max: int) -> None:
        assert messages_max > 0, messages_max
        assert bytes_max > 0, bytes_max
        self._messages_max = messages_max
        self._bytes_max = bytes_max
        self._queue: deque[tuple[int, int]] = deque()
        self.bytes = 0

    def __len__(self) -> int:
        return len(self._queue)

    @property
    def is_full(self) -> bool:
        """Whether a limit is reached. The last message may exceed the limit in bytes."""
        return len(self._queue) >= self._messages_max or self.bytes >= self._bytes_max

    def add(self, last_index: int, size_bytes: int) -> None:
        assert not self.is_full
        assert not self._queue or self._queue[-1][0] < last_index, (self._queue[-1], last_index)
        self._queue.append((last_index, size_bytes))
        self.bytes += size_bytes

    def free_to(self, index: int) -> None:
        """Removes the messages whose last index is at most `index`."""
        while self._queue and self._queue[0][0] <= index:
            self.bytes -= self._queue.popleft()[1]

    def free_first(self) -> None:
        """Removes the oldest message, which may have been lost, to make room for a probe."""
        if self._queue:
            self.free_to(self._queue[0][0])

    def clear(self) -> None:
        self._queue.clear()
        self.bytes = 0

    def check_invariants(self) -> None:
        indexes = [index for index, _ in self._queue]
        assert indexes == sorted(set(indexes)), indexes
        assert self.bytes == sum(size for _, size in self._queue)
        assert len(self._queue) <= self._messages_max


class ProgressState(enum.Enum):
    PROBE = "probe"
    REPLICATE = "replicate"
    SNAPSHOT = "snapshot"


class Progress:
    """The replication state of one member.

    Invariants: 0 <= match < next. Messages are in flight only in the replicate state, and
    `snapshot_index` is 0 outside the snapshot state.
    """

    __slots__ = (
        "inflights",
        "is_probe_sent",
        "is_recently_active",
        "match",
        "next",
        "sent_commit",
        "snapshot_index",
        "snapshot_sent_at",
        "state",
    )

    def __init__(self, next_index: int, inflights: Inflights) -> None:
        assert next_index >= 1, next_index
        self.state = ProgressState.PROBE
        self.match = 0
        """Last entry known to be durable on the member and to match the leader's log."""
        self.next = next_index
        """First entry of the next message; runs ahead of `match` while replicating."""
        self.is_probe_sent = False
        """No more entries are sent until the probe or a heartbeat is answered."""
        self.snapshot_index = 0
        self.snapshot_sent_at = 0.0
        self.is_recently_active = True
        """The member has replied since the last quorum check, or it is new."""
        self.sent_commit = 0
        """The commit index in the last append message."""
        self.inflights = inflights

    @property
    def is_paused(self) -> bool:
        """Whether no more entries may be sent now."""
        if self.state is ProgressState.REPLICATE:
            return self.inflights.is_full
        return self.state is ProgressState.SNAPSHOT or self.is_probe_sent

    def become_probe(self) -> None:
        """Starts probing after the match index, or after the snapshot that was sent."""
        next_index = self.match + 1
        if self.state is ProgressState.SNAPSHOT:
            next_index = max(next_index, self.snapshot_index + 1)
        self._reset(ProgressState.PROBE)
        self.next = next_index

    def become_replicate(self) -> None:
        """Starts pipelining after the match index."""
        self._reset(ProgressState.REPLICATE)
        self.next = self.match + 1

    def become_snapshot(self, index: int, now: float) -> None:
        """Pauses until a snapshot that ends at `index` is installed."""
        self._reset(ProgressState.SNAPSHOT)
        self.snapshot_index = index
        self.snapshot_sent_at = now

    def fail_snapshot(self) -> None:
        """Abandons the snapshot. Probing resumes with the member's next reply."""
        assert self.state is ProgressState.SNAPSHOT
        self.snapshot_index = 0
        self.become_probe()
        self.is_probe_sent = True

    def record_sent(self, count: int, size_bytes: int, commit: int) -> None:
        """Records a message with `count` entries from `next` on."""
        assert self.state is not ProgressState.SNAPSHOT
        self.sent_commit = commit
        if self.state is ProgressState.PROBE:
            self.is_probe_sent = True
        elif count:
            self.next += count
            self.inflights.add(self.next - 1, size_bytes)

    def acknowledge(self, index: int) -> bool:
        """Raises the match index; returns whether it changed."""
        if index <= self.match:
            return False
        self.match = index
        self.next = max(self.next, index + 1)
        self.is_probe_sent = False
        self.inflights.free_to(index)
        return True

    def reject(self, previous_index: int, hint_index: int) -> bool:
        """Moves `next` back after a rejection; returns False if the rejection is stale.

        Args:
            previous_index: the entry that the member lacks or has with another term.
            hint_index: its last entry that could match.
        """
        if self.state is ProgressState.REPLICATE:
            # A later reply has acknowledged this entry.
            if previous_index <= self.match:
                return False
            self.become_probe()
            return True
        if self.state is ProgressState.SNAPSHOT or self.next - 1 != previous_index:
            return False
        self.next = max(min(previous_index, hint_index + 1), self.match + 1)
        self.is_probe_sent = False
        return True

    def record_activity(self) -> None:
        self.is_recently_active = True

    def start_activity_check(self) -> None:
        self.is_recently_active = False

    def resume(self) -> None:
        """Allows one more message after a heartbeat reply, in case earlier ones were lost."""
        self.is_probe_sent = False
        if self.state is ProgressState.REPLICATE and self.inflights.is_full:
            self.inflights.free_first()

    def check_invariants(self) -> None:
        assert 0 <= self.match < self.next, (self.match, self.next)
        assert self.state is ProgressState.REPLICATE or not len(self.inflights)
        assert self.state is ProgressState.SNAPSHOT or self.snapshot_index == 0
        self.inflights.check_invariants()

    def _reset(self, state: ProgressState) -> None:
        self.state = state
        self.is_probe_sent = False
        self.snapshot_index = 0
        self.inflights.clear()
