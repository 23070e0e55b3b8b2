"""Loads all values into memory, which `maxmemory` requires.

Runs after the start, after each change of the limit, and after values have left the cache. When
the limit is reached, keys are evicted while loading continues. If no key may be evicted, loading
pauses until there is room. So loading stays near the limit, however much data is on disk.

A partition that this node leads in place of its preferred leader is loaded only after a minute.
"""

from typing import TYPE_CHECKING, Final

import trio
import trio.lowlevel

from meridian_resp.keyspace.scanning import walk_in_slices
from storage.wakeup import Wakeup

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from meridian_resp.keyspace.database import Database
    from meridian_resp.keyspace.keyspace import Keyspace
    from meridian_resp.server.reactor import Reactor

#: Time between two checks while evictions wait for a commit.
_COMMIT_WAIT_S: Final = 0.005


class ValueLoading:
    """A task that loads values in slices between the ticks.

    Args:
        find_borrowed: returns the partitions that this node may lead only briefly. They are loaded
            later, because they would cause evictions although the cluster has room.
    """

    def __init__(
        self,
        keyspace: Keyspace,
        reactor: Reactor,
        find_borrowed: Callable[[], Sequence[Database]],
    ) -> None:
        self._find_borrowed = find_borrowed
        self._skipped: set[Database] = set()
        self._keyspace = keyspace
        self._reactor = reactor
        self._wakeup = Wakeup()
        #: The slices that remain of a running or paused pass over all keys.
        self._slices: Iterator[bool] | None = None
        self._must_restart = False

    def has_all_keys(self) -> bool:
        """Returns whether each readable key is known to be in the cache."""
        is_pending = self._must_restart or self._is_incomplete or self._skipped
        return self._keyspace.state.has_memory_limit and not is_pending

    def wake(self) -> None:
        """Requests a new pass over all keys if `maxmemory` is set."""
        if self._keyspace.memory_limit.bytes_max:
            self._must_restart = True
            self._wakeup.ring()

    def resume(self) -> None:
        """Continues loading unless it is complete or must pause. Must be called periodically."""
        if self._skipped:
            self._skipped.intersection_update(self._keyspace.state.all_databases)
            if not self._skipped.issubset(self._find_borrowed()):
                self._skipped.clear()
                self.wake()
        if self._keyspace.memory_limit.bytes_max and self._is_incomplete and not self._must_pause:
            self._wakeup.ring()

    async def run(self) -> None:
        """Loads values on request, until cancelled."""
        while True:
            await self._wakeup.wait()
            if self._must_restart or self._is_incomplete:
                await self.load()

    async def load(self) -> None:
        """Loads values until all are cached and within the limit, or until it must pause."""
        keyspace, limit = self._keyspace, self._keyspace.memory_limit
        if self._slices is None or self._must_restart:
            self._must_restart = keyspace.state.has_uncached_keys = False
            self._slices = self._load_all()
            for _ in limit.forget_earlier():
                await trio.lowlevel.checkpoint()
        while limit.bytes_max:
            if limit.excess_bytes > 0 or limit.is_exceeded:
                self._end_tick()  # evicts keys, or finds that there is room again
            if self._must_pause:
                return
            may_load = limit.excess_bytes <= 0 or limit.may_load_excess
            if may_load and not next(self._slices, False):
                break
            # Drop the deletions of expired keys that loading has recorded, because no command will
            # apply them.
            keyspace.effects.clear()
            await trio.sleep(_COMMIT_WAIT_S if limit.awaits_commit and not may_load else 0)
        self._slices = None

    @property
    def _is_incomplete(self) -> bool:
        return self._slices is not None or self._keyspace.state.has_uncached_keys

    @property
    def _must_pause(self) -> bool:
        limit = self._keyspace.memory_limit
        return limit.is_full and not limit.may_load_excess

    def _end_tick(self) -> None:
        """Runs an empty tick, whose end evicts keys."""
        self._reactor.begin_tick()
        self._reactor.end_tick()

    def _load_all(self) -> Iterator[bool]:
        """Yields True after each slice."""
        for database in list(self._keyspace.state.all_databases):
            if database in self._find_borrowed():
                self._skipped.add(database)
                continue
            yield from self._load(database)
            yield True

    def _load(self, database: Database) -> Iterator[bool]:
        slices = walk_in_slices(
            database, lambda key, _kind: database.cache(key), skips_damage=True
        )
        # Another node may lead the partition by now.
        while database in self._keyspace.state.all_databases and next(slices, True) is None:
            yield True
