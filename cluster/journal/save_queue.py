"""Records that wait to be written to the journal, and the actions that wait for them.

All cores of a node share this queue. Saves become durable in order, so a crash leaves a prefix of
them. A save stays in the queue until it is durable, which makes a failed write easy to repeat.
"""

from collections import deque
from collections.abc import Callable, Sequence

from attrs import frozen

from cluster.journal.records import Record

#: Called with the current time.
OnDurable = Callable[[float], None]

_SAVE_OVERHEAD_BYTES = 64


@frozen
class Write:
    """The records of the first `saves` entries of the queue, for one fsync.

    With `is_rewrite` they replace the whole journal atomically.
    """

    records: tuple[Record, ...]
    is_rewrite: bool
    saves: int


@frozen
class _Save:
    records: Sequence[Record]
    on_durable: OnDurable | None
    is_rewrite: bool = False

    @property
    def size_bytes(self) -> int:
        return _SAVE_OVERHEAD_BYTES + sum(len(record.payload) for record in self.records)


class SaveQueue:
    def __init__(self) -> None:
        self.queued_bytes = 0
        #: The last write has failed or hangs, or the journal file has lost its records.
        self.is_failing = False
        self._saves: deque[_Save] = deque()
        self._rewritten_bytes = 0
        self._grown_bytes = 0
        self._is_rewrite_requested = False

    def __len__(self) -> int:
        return len(self._saves)

    def add(self, records: Sequence[Record], on_durable: OnDurable | None = None) -> None:
        assert records
        self._grown_bytes += self._push(_Save(records, on_durable))

    def count_recovered(self, records: Sequence[Record]) -> None:
        """Counts the journal's records as growth, or a node that restarts often never rewrites."""
        self._grown_bytes += _Save(records, None).size_bytes

    def when_durable(self, action: OnDurable, now: float) -> None:
        """Calls `action` when everything added so far is durable, possibly at once."""
        if self._saves:
            self._push(_Save((), action))
        else:
            action(now)

    def request_rewrite(self) -> None:
        self._is_rewrite_requested = True

    def needs_rewrite(self, bytes_min: int) -> bool:
        """Returns whether a rewrite was requested, the journal has grown enough, or it is failing.

        A retry without a rewrite must read the current file, which may be damaged.
        """
        if self.is_failing and not any(save.is_rewrite for save in self._saves):
            return True
        is_large = self._grown_bytes > max(bytes_min, 2 * self._rewritten_bytes)
        return is_large or self._is_rewrite_requested

    def rewrite(self, records: Sequence[Record]) -> None:
        """Replaces the journal. The records must include the changes that are still queued."""
        self._grown_bytes = 0
        self._is_rewrite_requested = False
        self._rewritten_bytes = self._push(_Save(records, None, is_rewrite=True))

    def next_write(self) -> Write:
        """Returns everything that is queued. Only one write may be in progress."""
        records: list[Record] = []
        is_rewrite = False
        for save in self._saves:
            if save.is_rewrite:
                records, is_rewrite = [], True
            records += save.records
        return Write(tuple(records), is_rewrite, len(self._saves))

    def complete(self, write: Write, now: float) -> None:
        """Runs the actions that waited for a write, which is durable now."""
        saves = self._saves
        for _ in range(write.saves):
            self._pop(now)
        while saves and not (saves[0].records or saves[0].is_rewrite):
            self._pop(now)

    def _push(self, save: _Save) -> int:
        self._saves.append(save)
        self.queued_bytes += save.size_bytes
        return save.size_bytes

    def _pop(self, now: float) -> None:
        save = self._saves.popleft()
        self.queued_bytes -= save.size_bytes
        if save.on_durable is not None:
            save.on_durable(now)
