"""The task that keeps the store writable: preallocates segments, seals memtables, ends refusals.

It runs when it is woken, and every second while writes are refused. In that state it tries to
preallocate the next segment, which succeeds once a full disk has space again. After a failed
append, it tests the segment by writing zeros at the position of the failed record.
"""

import errno
import logging
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from storage.blocking import BlockingRunner
    from storage.store import Store

logger = logging.getLogger(__name__)

RETRY_INTERVAL_S = 1.0
PROBE_BYTES = 4096


class Keeper:
    """Keeps one store writable."""

    def __init__(self, store: Store, run_blocking: BlockingRunner) -> None:
        self._store = store
        self._run_blocking = run_blocking
        #: Why the last allocation has failed. Each refused append causes another attempt.
        self._logged_error = ""

    async def run(self) -> None:
        while True:
            await self.step()
            in_trouble = self._store.refusal is not None or self._store.log.spare is None
            await self._store.keeper_wakeup.wait(RETRY_INTERVAL_S if in_trouble else None)

    async def step(self) -> None:
        """Runs one round of the task."""
        store = self._store
        if store.log.spare is None and await self._reserve():
            # Without an open segment, the store uses the first one immediately and needs another
            # spare.
            await self._reserve()
        store.use_spare()
        if store.needs_probe():
            self._probe()
        store.seal_if_wanted()

    async def _reserve(self) -> bool:
        """Preallocates the next segment; returns whether that worked and another one is needed."""
        store = self._store
        refusal_before = store.refusal
        try:
            if self._is_room_needed_for_flush():
                store.note_no_room()
                return False
            if store.lacks_room_for_opening():
                raise OSError(errno.ENOSPC, "no space for a copy of the uncommitted entries")
            file = await self._run_blocking(store.log.reserve, store.log.spare_name())
        except OSError as error:
            if str(error) != self._logged_error:
                self._logged_error = str(error)
                logger.error("the next log segment could not be allocated: %s", error)
            store.note_reserve_error(error)
            return False
        self._logged_error = ""
        store.note_spare(file)
        if refusal_before is not None and store.refusal is None:
            logger.warning("writes are accepted again")
        return store.log.spare is None

    def _is_room_needed_for_flush(self) -> bool:
        """Returns whether there is room for a flush or a spare segment, but not for both.

        The flush goes first, because it frees a segment.
        """
        store, writer = self._store, self._store.log.writer
        if not store.seals or writer is None or writer.broken or store.log.sync_failed:
            return False
        left = store.files.free_bytes() - store.options.segment_bytes
        return 0 <= left < store.seals[0].memtable.table_bytes

    def _probe(self) -> None:
        writer = self._store.log.writer
        assert writer is not None
        zeros = bytes(min(PROBE_BYTES, self._store.log.room_bytes()))
        try:
            # Not in a thread, because a rewrite of the log could close the file meanwhile.
            writer.file.write_at(writer.file.position, zeros)
        except OSError as error:
            self._store.note_probe(error)
        else:
            self._store.note_probe(None)
