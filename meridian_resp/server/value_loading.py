"""Loads all values into memory, which `maxmemory` requires.

Runs once after the start, and after each change of the limit. When the limit is reached, keys are
evicted while loading continues. With `noeviction`, loading stops and the other keys stay on disk.
So loading stays within the limit, however much data is on disk.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

import trio
import trio.lowlevel

from meridian_resp.keyspace.scanning import walk_in_slices
from storage import StorageError
from storage.wakeup import Wakeup

if TYPE_CHECKING:
    from meridian_resp.keyspace.database import Database
    from meridian_resp.keyspace.keyspace import Keyspace
    from meridian_resp.server.reactor import Reactor


class ValueLoading:
    """A task that loads values in slices between the ticks."""

    def __init__(self, keyspace: Keyspace, reactor: Reactor) -> None:
        self._keyspace = keyspace
        self._reactor = reactor
        self._wakeup = Wakeup()

    def wake(self) -> None:
        """Requests loading all values if `maxmemory` is set. This is cheap if they are cached."""
        if self._keyspace.memory_limit.bytes_max:
            self._wakeup.ring()

    async def run(self) -> None:
        """Loads values on request, until cancelled."""
        while True:
            await self._wakeup.wait()
            await self.load()

    async def load(self) -> None:
        """Loads all values, and returns when they are within the limit."""
        limit = self._keyspace.memory_limit
        for _ in limit.forget_earlier():
            await trio.lowlevel.checkpoint()
        if limit.is_exceeded:
            self._end_tick()  # there may be room now
        for database in list(self._keyspace.state.all_databases):
            await self._load(database)
        while limit.bytes_max and limit.excess_bytes > 0 and not limit.is_exceeded:
            self._end_tick()
            await trio.lowlevel.checkpoint()

    def _end_tick(self) -> None:
        """Runs an empty tick, whose end evicts keys."""
        self._reactor.begin_tick()
        self._reactor.end_tick()

    async def _load(self, database: Database) -> None:
        limit, effects = self._keyspace.memory_limit, self._keyspace.effects
        try:
            for _ in walk_in_slices(database, lambda key, _kind: database.cache(key)):
                if database not in self._keyspace.state.all_databases:
                    return  # another node leads the partition now
                effects.clear()
                if limit.excess_bytes > 0:
                    self._end_tick()
                if not limit.bytes_max or limit.is_exceeded:
                    return
                await trio.lowlevel.checkpoint()
        except StorageError:
            return  # commands that read this table report the damage
        finally:
            # Drop the deletions of expired keys that loading has recorded, because no command will
            # apply them.
            effects.clear()
