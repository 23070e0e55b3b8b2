"""The task that syncs the log according to the fsync policy.

* `always`: the log is synced whenever it has grown. One sync in a thread covers all appends before
  it. `on_synced` then releases the replies that wait for it.
* `everysec`: the log is synced once a second, and when a segment is sealed, because unsynced
  records are kept in memory.
* `no`: sealed segments are synced, so that their files can be closed. The open one is synced only
  to limit the unsynced records in memory.

When the log has been idle for a second, one more sync makes the durable mark itself durable.

After a failed sync, no record is synced or appended until the unsynced records have been written
again to a new segment (see `write_ahead_log`). This is retried every second. Reads continue.
Writes are also refused while a sync hangs, because they would only pile up in memory.
"""

import logging
from contextlib import suppress
from typing import TYPE_CHECKING

import trio

from storage.errors import WriteRefusedError
from storage.options import FsyncPolicy

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from storage.blocking import BlockingRunner
    from storage.store import Store

logger = logging.getLogger(__name__)

SYNC_INTERVAL_S = 1.0
RETRY_INTERVAL_S = 1.0
#: With the policy `no`, more unsynced bytes than this cause a sync within `SYNC_INTERVAL_S`.
UNSYNCED_BYTES_MAX = 8 << 20
#: A sync that has run for this long counts as hanging.
STALL_S = 20


class Syncer:
    """Syncs the log.

    Attributes:
        syncs: number of successful syncs.
        failures: number of failed syncs.
    """

    def __init__(
        self,
        store: Store,
        run_blocking: BlockingRunner,
        list_segments: Callable[[], Awaitable[None]],
        on_synced: Callable[[], None],
    ) -> None:
        """Creates a syncer.

        Args:
            store: the store whose log is synced.
            run_blocking: runs blocking calls.
            list_segments: called when a segment got its first durable records, before callers are
                notified of them.
            on_synced: called in the Trio thread when `synced_offset` has grown.
        """
        self._on_synced = on_synced
        self.syncs = 0
        self.failures = 0
        self._store = store
        self._run_blocking = run_blocking
        self._list_segments = list_segments
        self._lock = trio.Lock()
        self._is_requested = False
        self._syncs_seen = self._running_s = 0

    def request(self) -> None:
        """Makes `run` sync the log soon, whatever the policy."""
        self._is_requested = True
        self._store.sync_wakeup.ring()

    def check_progress(self) -> None:
        """Call it once a second. It counts calls, so a pause of the process is left out."""
        was_stalled = self._running_s >= STALL_S
        is_running = self._lock.locked() and self.syncs == self._syncs_seen
        self._syncs_seen, self._running_s = self.syncs, self._running_s + 1 if is_running else 0
        if self._running_s == STALL_S:
            reason = f"an fsync has not returned within {STALL_S} s"
            logger.error("%s; writes are refused until it does. Check the disk", reason)
            self._store.note_stall(reason)
        elif was_stalled and not is_running:
            logger.warning("the fsync has returned")
            self._store.note_stall(None)

    async def run(self) -> None:
        """Syncs until cancelled. Cancellation lets a running sync finish."""
        while True:
            # Read each time, because the policy may change at runtime.
            policy = self._store.options.fsync
            if self._store.log.sync_failed:
                if not await self._rewrite():
                    await trio.sleep(RETRY_INTERVAL_S)
            elif policy is FsyncPolicy.ALWAYS:
                is_marked = self._store.log.marked_offset == self._store.log.synced_offset
                await self._store.sync_wakeup.wait(None if is_marked else SYNC_INTERVAL_S)
                await self._sync_once()
                while self._store.log.has_unsynced() and not self._store.log.sync_failed:
                    await self._sync_once()
                await self._forget()
            elif policy is FsyncPolicy.EVERYSEC:
                await self._store.sync_wakeup.wait(SYNC_INTERVAL_S)
                # Drop the copies that the last sync made unnecessary, if appends have not dropped
                # them.
                await self._forget()
                if self._store.log.sync_target() is not None:
                    await self._sync_once()
            else:
                await self._store.sync_wakeup.wait(SYNC_INTERVAL_S)
                await self._forget()
                log = self._store.log
                is_long = log.appended_offset - log.synced_offset > UNSYNCED_BYTES_MAX
                if is_long or self._is_requested or log.has_sealed_unsynced():
                    await self._sync_once()

    async def sync_now(self) -> None:
        """Waits until everything appended so far is durable.

        Raises:
            WriteRefusedError: the log cannot be synced at present.
        """
        log = self._store.log
        wanted = log.appended_offset
        while log.synced_offset < wanted:
            if log.sync_failed and not await self._rewrite():
                raise WriteRefusedError(self._store.refusal or "the log cannot be synced")
            await self._sync_once()

    async def _forget(self) -> None:
        """Drops the copies of records that are durable now, in small steps."""
        while self._store.log.forget_durable():
            await trio.lowlevel.checkpoint()

    async def _sync_once(self) -> None:
        async with self._lock:
            log = self._store.log
            self._is_requested = False
            target = log.sync_target()
            if target is None:
                return
            try:
                await self._run_blocking(target.sync)
            except OSError as error:
                self.failures += 1
                logger.error("the write-ahead log could not be synced: %s", error)
                self._store.note_sync_error(error)
                self._store.sync_wakeup.ring()  # `run` repairs the log
                return
            self.syncs += 1
            if log.synced(target):
                await self._list_segments()
            self._on_synced()

    async def _rewrite(self) -> bool:
        """Writes the unsynced records again; returns whether that worked or was not needed."""
        async with self._lock:
            log = self._store.log
            if not log.sync_failed:
                return True
            if log.spare is None:
                self._store.keeper_wakeup.ring()
                return False
            rewrite = self._store.prepare_rewrite()
            try:
                writer = await self._run_blocking(rewrite.run)
            except OSError as error:
                rewrite.file.close()
                # Each attempt takes a new segment, and no flush would remove this one.
                with suppress(OSError):
                    await self._run_blocking(self._store.files.unlink, rewrite.file.name)
                self._store.note_sync_error(error)
                return False
            self._store.install_rewrite(rewrite, writer)
            logger.warning("the unsynced records were written again to %s", rewrite.file.name)
            await self._list_segments()
            self._on_synced()
            return True
