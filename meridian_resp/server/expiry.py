"""Active expiry: deletes expired keys in the background, with limited CPU time.

Keys come from two sources. The expiry index (keyspace/expiry_index.py) has the keys whose expiry
was set or read since the start. A sweep of storage finds all others and adds them to the index.
The sweep runs once after the start, for each partition that this node begins to lead, and again
for the keys that a full index has dropped. Each deletion is a logged effect, so replicas and
recovery do not depend on a clock.

Each write of an expiring key adds an item to the index, and the item stays when the key is
deleted. So outdated items are pruned, or the index could take far more memory than the keys.

Hashes with expiring fields have an index of their own. They are processed one at a time, in
slices, so at most one large hash is being loaded for this purpose.

A cycle takes `CYCLE_S`, or more with a higher `active-expire-effort`. It also deletes the elements
of long ranges that commands have removed. There are `hz` cycles per second, as part of the
server's periodic work. While more is due, the next cycle follows after `BUSY_S` at the latest.
Back-pressure adds to that pause. In a cluster, no cycle runs while earlier ones make up over half
of the uncommitted bytes of a full partition. With a smaller share, writers could outpace them.

Writers can add work faster than that. When work has been due for a second, expiry is *behind*, and
the pause is `CYCLE_S`. A cycle then takes as many items from each index as writers have added, for
up to `_EXTRA_S_MAX`. If a long tick has delayed the cycle, removed ranges get extra slices for the
length of that delay.
"""

import math
from collections import deque
from collections.abc import Callable, Container, Generator
from functools import partial
from itertools import filterfalse
from typing import Final

import trio

from meridian_resp.config.settings import Settings
from meridian_resp.keyspace.database import Database
from meridian_resp.keyspace.expiry_index import BUCKET_MS, ExpiryIndex
from meridian_resp.keyspace.jobs import NotInMemory
from meridian_resp.keyspace.keyspace import TICK_BATCH_BYTES_MAX, Keyspace
from meridian_resp.keyspace.scanning import walk_expiring
from meridian_resp.keyspace.values import has_expired_fields
from meridian_resp.server.beats import next_beat
from meridian_resp.server.conditions import Conditions
from meridian_resp.server.reactor import Reactor
from storage import StorageError
from storage.engine import Engine
from storage.group_log import GroupLog
from storage.keys import SHORT_KEY_BYTES_MAX
from storage.wakeup import Wakeup

CYCLE_S: Final = 0.002
BUSY_S: Final = 0.010
_BEHIND_AFTER_S: Final = 1.0
#: Limit of the extra time of a cycle while expiry is behind.
_EXTRA_S_MAX: Final = 0.25
#: The time for a slice of a removed range. Its share of the commit takes about as long again.
_SLICE_S: Final = 0.00025
_KEYS_PER_STEP: Final = 50
_FORGOTTEN_PER_STEP: Final = 2000
#: An index is pruned if it has twice the necessary number of items, and this many more.
_OUTDATED_ITEMS_MIN: Final = 20_000


class Expiry:
    """Deletes expired keys in `beat`, and in a task if that is not enough.

    Args:
        has_all_keys: returns whether a key that is not in the cache does not exist.
    """

    def __init__(
        self,
        engine: Engine,
        keyspace: Keyspace,
        reactor: Reactor,
        conditions: Conditions,
        settings: Settings,
        monotonic: Callable[[], float],
        has_all_keys: Callable[[], bool],
    ) -> None:
        self._engine = engine
        self._keyspace = keyspace
        self._reactor = reactor
        self._conditions = conditions
        self._settings = settings
        self._monotonic = monotonic
        self._has_all_keys = has_all_keys
        self._sweep: Generator[None] | None = None
        keyspace.expiry_index.ask_for_sweep()
        self._pruning: Generator[None] | None = None
        #: The smallest size of each index since it was last pruned.
        self._pruned_sizes = {keyspace.state.field_index: 0, keyspace.expiry_index: 0}
        #: Set by DEBUG SET-ACTIVE-EXPIRE.
        self.is_active = True
        #: Seconds spent in cycles since the start or CONFIG RESETSTAT.
        self.spent_s = 0.0
        self._has_more = True
        #: Since when each cycle has left work that was due.
        self._due_since_s = math.inf
        #: The size of each index after the last cycle.
        self._last_sizes = dict(self._pruned_sizes)
        #: The uncommitted entries of cycles in each log, as (index, size).
        self._entries: dict[GroupLog, deque[tuple[int, int]]] = {}
        self._next_at_s = 0.0
        self._wakeup = Wakeup()
        #: The hash whose expired fields are being removed, as (keyspace id, key).
        self._hash: tuple[int, bytes] | None = None
        #: When it was taken from the index (Unix ms).
        self._hash_taken_ms = 0

    async def run(self) -> None:
        """Runs further cycles while more keys are due, until cancelled."""
        while True:
            while self._has_more:
                now_s = self._monotonic()
                pause_s = CYCLE_S if self._is_behind(now_s) else min(BUSY_S, 1 / self._settings.hz)
                pause_s += self._engine.delay_s()
                await trio.sleep(pause_s)
                self._has_more = self._try_cycle(late_s=self._monotonic() - now_s - pause_s)
            await self._wakeup.wait()

    def _is_behind(self, now_s: float) -> bool:
        return now_s - self._due_since_s > _BEHIND_AFTER_S

    def beat(self, now_s: float) -> None:
        """Runs one of the `hz` cycles per second if it is due and `run` is not busy."""
        if now_s < self._next_at_s or self._has_more:
            return
        self._next_at_s = next_beat(now_s, 1 / self._settings.hz)
        self._has_more = self._try_cycle()
        if self._has_more:
            self._wakeup.ring()

    def _try_cycle(self, late_s: float = 0.0) -> bool:
        """Runs a cycle if possible; returns whether more keys are due."""
        shortage = self._conditions.shortage
        # During a pause, keys would be removed from the index but could not be deleted.
        if (
            not self.is_active
            or self._engine.refusal is not None
            or (shortage is not None and shortage.is_acute)  # a compaction needs the room
            or self._keyspace.state.is_paused
        ):
            self._due_since_s = math.inf
            return False
        if self._conditions.cramped:
            # Deletions would use up the logs of the followers. The sweep deletes nothing, and
            # eviction needs it to find the expiring keys of the other partitions.
            self._due_since_s = math.inf
            return self._sweep_step()
        started, databases = self._monotonic(), self._keyspace.state.all_databases
        indexes = {one.log: one.log.last for one in databases if one.log is not None}
        if self._keeps_a_log_full(indexes):
            return True
        has_more = self._cycle(started, late_s)
        for log, before in indexes.items():
            if log.last > before and log.waiting:
                self._entries.setdefault(log, deque()).append((log.last, len(log.waiting[-1])))
        self._last_sizes = {index: len(index) for index in self._last_sizes}
        self.spent_s += self._monotonic() - started
        return has_more

    def _keeps_a_log_full(self, led: Container[GroupLog]) -> bool:
        """Forgets committed entries; returns whether the others exceed the share of cycles."""
        for log, entries in list(self._entries.items()):
            while entries and entries[0][0] <= log.applied:
                entries.popleft()
            if not entries or log not in led:
                del self._entries[log]
            elif log.full_index and 2 * sum([size for _, size in entries]) > log.waiting_bytes:
                return True
        return False

    def _cycle(self, started: float, late_s: float = 0.0) -> bool:
        """Runs a cycle; returns whether more keys are due."""
        share = min(1 + (self._settings.active_expire_effort - 1) / 6, 2.5)
        deadline, extra_s, slices = started + CYCLE_S * share, 0.0, 1
        if self._is_behind(started):
            extra_s = _EXTRA_S_MAX
            slices = round((CYCLE_S + min(max(late_s, 0.0), extra_s)) / _SLICE_S)
        keyspace = self._keyspace
        self._reactor.begin_tick()
        if keyspace.state.keeps_expired:
            has_more = self._forget_due() | keyspace.large.clean_up(slices)
            self._due_since_s = min(self._due_since_s, started) if has_more else math.inf
            if keyspace.has_changes:
                self._reactor.end_tick()
            return self._prune(deadline) or has_more
        has_fields = self._hash or keyspace.state.field_index.has_due(keyspace.state.now_ms)
        keys_deadline = (started + deadline) / 2 if has_fields else deadline
        is_due = self._expire_keys(keys_deadline, extra_s)
        has_more = is_due or self._sweep_step()
        is_due |= self._expire_fields(deadline, extra_s) | keyspace.large.clean_up(slices)
        self._due_since_s = min(self._due_since_s, started) if is_due else math.inf
        has_more |= is_due
        if keyspace.has_changes:
            self._reactor.end_tick()
        has_more |= self._prune(deadline)
        if self._engine.refusal is not None:
            # The log could not be written, so the deletions were undone. The keys are no longer in
            # the expiry index, and a new sweep must add them again.
            self._sweep = None
            keyspace.expiry_index.ask_for_sweep()
        return has_more

    def _expire_keys(self, deadline: float, extra_s: float) -> bool:
        """Deletes keys that are due; returns whether there may be more."""
        state = self._keyspace.state
        owed = len(state.expiry_index) - self._last_sizes[state.expiry_index]
        while due := state.expiry_index.take_due(state.now_ms, _KEYS_PER_STEP):
            self._look_at(due)
            owed -= len(due)
            if self._must_end(deadline + extra_s if owed > 0 else deadline):
                return True
        return False

    def _must_end(self, deadline: float) -> bool:
        is_full = self._keyspace.state.long_bytes > TICK_BATCH_BYTES_MAX
        return is_full or self._monotonic() > deadline

    def _prune(self, deadline: float) -> bool:
        """Removes outdated items of the indexes; returns whether there are more.

        Must be called between ticks, because an undone tick may need an outdated item again.
        """
        if self._pruning is None:
            expiring = sum([database.expiring for database in self._keyspace.state.databases])
            for index, size in self._pruned_sizes.items():
                size = self._pruned_sizes[index] = min(size, len(index))
                if len(index) > 2 * max(expiring, size) + _OUTDATED_ITEMS_MIN:
                    self._pruning = self._pruning_steps(index)
        if self._pruning is None:
            return False
        for _ in self._pruning:
            if self._monotonic() > deadline:
                return True
        self._pruning = None
        return False

    def _pruning_steps(self, index: ExpiryIndex) -> Generator[None]:
        state = self._keyspace.state
        for _ in index.prune(partial(self._is_needed, index is state.field_index)):
            if state.keeps_expired:
                # The keys of a snapshot are in no database until it is loaded completely.
                index.ask_for_sweep()
            yield
        self._pruned_sizes[index] = len(index)

    def _is_needed(self, is_for_fields: bool, bucket: int, keyspace_id: int, key: bytes) -> bool:
        """Returns whether a key or field may expire in a bucket. This is not a use of the key."""
        if bucket <= self._keyspace.state.now_ms // BUCKET_MS:
            return True  # compaction reports expired keys under the time of the report
        database = self._find(keyspace_id, key)
        if database is None:
            return False
        live = database.find_cached(key)
        if live is None:  # reading storage would be too slow to keep up with evictions
            return not self._has_all_keys()
        if isinstance(live, bytes):
            return False
        return (live.fields_due_ms if is_for_fields else live.expire_at_ms) // BUCKET_MS == bucket

    def _forget_due(self) -> bool:
        """Keeps the indexes of a replica small. After a promotion, a sweep finds these keys."""
        state, has_more = self._keyspace.state, False
        for index in (state.expiry_index, state.field_index):
            if index.take_due(state.now_ms, _FORGOTTEN_PER_STEP):
                index.ask_for_sweep()
                has_more |= index.has_due(state.now_ms)
        return has_more

    def _look_at(self, due: list[tuple[int, bytes]]) -> None:
        """Deletes the keys that have really expired, as far as their tombstones fit in a batch."""
        keyspace, state = self._keyspace, self._keyspace.state
        for keyspace_id, key in due:
            if state.long_bytes > TICK_BATCH_BYTES_MAX:
                state.expiry_index.add(state.now_ms - BUCKET_MS, keyspace_id, key)
                continue
            deletions = len(state.pending)
            database = self._find(keyspace_id, key)
            try:
                live = None if database is None else database.get(key)
            except StorageError:
                continue  # commands that read this key report the damage
            if len(key) > SHORT_KEY_BYTES_MAX and len(state.pending) > deletions:
                state.long_bytes += len(key)
            if has_expired_fields(live, state.now_ms):  # reported by compaction
                state.field_index.add(state.now_ms, keyspace_id, key)
        if keyspace.effects.pending:
            keyspace.apply()

    def _find(self, keyspace_id: int, key: bytes) -> Database | None:
        """Returns the database for an item of an index; None if it is flushed or not led here."""
        state = self._keyspace.state
        for database in [state.find_database(0, key)] if state.by_slot else state.databases:
            if database is not None and database.keyspace_id == keyspace_id:
                return database
        return None

    def _expire_fields(self, deadline: float, extra_s: float) -> bool:
        """Removes expired fields, at least one slice of them; returns whether more are due."""
        state = self._keyspace.state
        owed = len(state.field_index) - self._last_sizes[state.field_index]
        while state.may_log:
            if self._hash is None:
                due = state.field_index.take_due(state.now_ms, 1)
                if not due:
                    break
                self._hash, self._hash_taken_ms = due[0], state.now_ms
            if not self._step_hash(self._hash):
                if state.now_ms < self._hash_taken_ms:  # the clock went back; fields may remain
                    state.field_index.ask_for_sweep()
                self._hash = None
            owed -= 1  # for each slice, or one large hash could take all the extra time
            if self._must_end(deadline + extra_s if owed > 0 else deadline):
                return True
        return False

    def _step_hash(self, item: tuple[int, bytes]) -> bool:
        """Loads a slice of a hash, or removes a slice of its fields; returns whether to go on."""
        database, key = self._find(*item), item[1]
        if database is None:
            return False
        try:
            live = database.get(key)
            if live is None:
                self._keyspace.apply()
            elif has_expired_fields(live, database.state.now_ms):
                database.value_of(key, live)
        except NotInMemory as missing:
            if missing.job is not None:
                if not missing.job.waiters:  # a job without waiters ends with the tick
                    missing.job.waiters.append(lambda: self._hash is item)
                next(missing.load, None)
            return True
        except StorageError:
            pass  # commands that read this key report the damage
        return False

    def _sweep_step(self) -> bool:
        """Runs one slice of the sweep; returns whether there are more."""
        keyspace = self._keyspace
        if self._sweep is None:
            state, indexes = keyspace.state, (keyspace.expiry_index, keyspace.state.field_index)
            # Eviction would take the keys of a cramped partition out of the index again.
            opened = set(filterfalse(keyspace.memory_limit.is_cramped, state.unswept))
            state.unswept -= opened
            if any(index.needs_sweep(state.now_ms) for index in indexes):
                from_ms = state.expiry_index.begin_sweep()
                state.field_index.begin_sweep()
                cramped = set(filter(keyspace.memory_limit.is_cramped, state.all_databases))
                state.unswept |= cramped
                only = set(state.all_databases) - cramped if cramped else None
                # New partitions need all their keys. The others are then indexed twice.
                self._sweep = self._sweep_from(0 if opened else from_ms, only)
            elif opened:
                self._sweep = self._sweep_from(0, opened)
            else:
                return False
        try:
            next(self._sweep)
        except StopIteration:
            self._sweep = None
        return self._sweep is not None

    def _sweep_from(self, from_ms: int, only: set[Database] | None) -> Generator[None]:
        for keyspace_id in [one.keyspace_id for one in self._keyspace.databases if one.expiring]:
            yield from walk_expiring(self._keyspace.state, keyspace_id, from_ms, only)
