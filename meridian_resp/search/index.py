"""Keeps a table equal to the keys of one database.

No command updates an index. The keyspace reports each changed key, which is then *marked*. A
marked key is read again, as a command would read it, so the reason of the change does not matter.
The first scan and expiry mark keys too. A query first waits for all marks that are older than it.

One generator does this work. Waiting queries and a background task take turns to advance it, and
must do so within a tick, because a read may delete what has expired.
"""

from collections import OrderedDict
from collections.abc import Iterable
from typing import TYPE_CHECKING, Final

from meridian_resp.errors import CommandError
from meridian_resp.keyspace.jobs import NotInMemory, Steps, finish
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.on_disk import Need
from meridian_resp.keyspace.scanning import SLICE_RECORDS, walk_in_slices
from meridian_resp.keyspace.values import Entry
from meridian_resp.search.arguments import Budget
from meridian_resp.search.records import FILTERED, Content, Record, extract, left_out
from meridian_resp.search.table import Table
from meridian_resp.types.hashes.value import Hash
from meridian_resp.types.json.value import Document
from storage.keys import SLOT_COUNT, slot_of

if TYPE_CHECKING:
    from meridian_resp.keyspace.database import Database
    from meridian_resp.search.schema import Schema

_MARK_BYTES: Final = 170
#: A larger hash is returned only in part, because its copy is made at once.
_WHOLE_FIELDS_MAX: Final = 100_000
#: A load that writes have interrupted this often runs to its end without a pause.
_RESTARTS_MAX: Final = 3
#: Limit of the work for one attribute of a key. It is only reached by paths such as `$..*..*..*`.
_STEPS_MAX: Final = 1_000_000
_STEPS_PER_BYTE: Final = 4
#: The work on a key counts as long after this many steps.
_LONG_KEY_STEPS: Final = 1000
#: If the clock goes back further, the index is built again, because expired keys may exist again.
_CLOCK_STEP_MS_MAX: Final = 1000
_TOO_MUCH_WORK: Final = "ERR The paths of the index need too much work for one document"


class Index:
    """The contents of an index for one database or partition.

    Attributes:
        keyspace_id: of the database, when this object was made.
        marks: the number of the newest mark.
        is_closed: changes are no longer reported, so the table is of no use.
    """

    def __init__(self, schema: Schema, database: Database) -> None:
        self.schema = schema
        self.database = database
        self.keyspace_id = database.keyspace_id
        self.table = Table(schema)
        self.is_built = self.is_closed = False
        self._kind = Kind.JSON if schema.is_json else Kind.HASH
        #: Marked keys with the number of their oldest mark, in that order.
        self._marked: OrderedDict[bytes, int] = OrderedDict()
        self.marks = self._marked_bytes = 0
        #: The key that was read and is not in the table yet, with the number of its mark.
        self._current: tuple[bytes, int] | None = None
        #: The steps that the budget had spent when that key was read.
        self._current_since = 0
        self._visited: bytes | None = None
        #: The latest time at which a key may have been left out because it had expired.
        self._expired_until_ms = 0
        self._budget = Budget(0, _TOO_MUCH_WORK)
        self._worker = self._work()

    @property
    def size_bytes(self) -> int:
        return self.table.size_bytes + self._marked_bytes

    @property
    def is_open(self) -> bool:
        """Whether the table still follows the keys of the database."""
        return (
            not self.is_closed
            and self.keyspace_id == self.database.keyspace_id
            and self._expired_until_ms <= self.database.state.now_ms + _CLOCK_STEP_MS_MAX
        )

    @property
    def has_work(self) -> bool:
        return not self.is_current(self.marks, self.database.state.now_ms)

    @property
    def is_in_long_key(self) -> bool:
        """Whether an unfinished key may hold much memory, which `size_bytes` does not include."""
        steps = self._budget.steps - self._current_since
        return self._current is not None and steps > _LONG_KEY_STEPS

    @property
    def built_share(self) -> float:
        """About how much of the first scan is done, from 0 to 1. It visits the slots in order."""
        if self.is_built or self._visited is None:
            return float(self.is_built)
        return slot_of(self._visited) / SLOT_COUNT

    def is_current(self, marks: int, now_ms: int) -> bool:
        """Returns whether the table has all changes up to this mark and this time."""
        if not self.is_built or self._is_due(min(now_ms, self.database.state.now_ms)):
            return False
        if self._current is not None and self._current[1] <= marks:
            return False
        return next(iter(self._marked.values()), marks + 1) > marks

    def is_stale(self, record: Record) -> bool:
        """Returns whether the key may have changed since the record was made."""
        key, state = record.key, self.database.state
        return (
            not self.is_open
            or key in self._marked
            or self._is_reading(key)
            or self.table.records.get(key) is not record
            or 0 < record.due_ms <= state.now_ms
        )

    def accepts(self, key: bytes, budget: Budget) -> Steps[bool]:
        """Returns whether a key is a valid document now; False if it changes during the check."""
        first = yield from read(self.database, key, self.schema, self.schema.identifiers)
        if first is None or (yield from extract(self.schema, key, first, budget)).problem:
            return False
        last = yield from read(self.database, key, self.schema, self.schema.identifiers)
        return last is not None and (last.fields, last.text) == (first.fields, first.text)

    def note_change(self, key: bytes) -> bool:
        """Must follow each change of a key with a prefix; returns whether it is marked."""
        live = self.database.find_cached(key)
        may_belong = live is None or (isinstance(live, Entry) and live.kind == self._kind)
        if may_belong or self._is_reading(key) or self.table.find(key) is not None:
            self._mark(key)
            return True
        self._unmark(key)
        return False

    def step(self) -> None:
        """Works for a slice. After CommandError or StorageError, the index must be closed."""
        if self.database.expiring:
            self._expired_until_ms = max(self._expired_until_ms, self.database.state.now_ms)
        next(self._worker)

    def close(self) -> Steps[None]:
        """Stops the work; returns the steps that free the memory."""
        self.is_closed = True
        self._worker.close()
        return self._free()

    def _free(self) -> Steps[None]:
        while self._marked:
            self._marked.popitem()
            if not len(self._marked) % 1000:
                yield
        yield from self.table.free()

    def _is_reading(self, key: bytes) -> bool:
        return self._current is not None and self._current[0] == key

    def _is_due(self, now_ms: int) -> bool:
        return bool(self.table.due) and self.table.due[0][0] <= now_ms

    def _mark(self, key: bytes) -> None:
        if key not in self._marked:
            self.marks += 1
            self._marked[key] = self.marks
            self._marked_bytes += _MARK_BYTES + len(key)

    def _unmark(self, key: bytes) -> int:
        if key not in self._marked:
            return 0
        self._marked_bytes -= _MARK_BYTES + len(key)
        return self._marked.pop(key)

    def _visit(self, key: bytes, kind: int) -> None:
        self._visited = key
        if kind == self._kind and key.startswith(self.schema.prefixes):
            self._mark(key)

    def _work(self) -> Steps[None]:
        for _ in walk_in_slices(self.database, self._visit):
            yield
            # Waiting for all marks after each slice would take quadratic time under steady writes.
            yield from self._update_marked(SLICE_RECORDS)
        yield from self._update_marked()
        self.is_built = True
        while True:
            while self._is_due(self.database.state.now_ms):
                yield from self._update(self.table.due[0][1], 0)
            yield from self._update_marked()
            yield

    def _update_marked(self, keys_max: int | None = None) -> Steps[None]:
        """Updates at most as many keys as are marked now, so that it ends under any load."""
        for _ in range(keys_max or len(self._marked)):
            if self._marked:
                yield from self._update(*next(iter(self._marked.items())))

    def _update(self, key: bytes, mark: int) -> Steps[None]:
        content = yield from read(self.database, key, self.schema, self.schema.identifiers)
        self._unmark(key)
        self._current, budget, record = (key, mark), self._budget, None
        self._current_since = budget.steps
        if content is not None:
            steps_max = _STEPS_MAX + _STEPS_PER_BYTE * content.size_bytes
            try:
                record = yield from extract(self.schema, key, content, budget, steps_max)
            except CommandError as refusal:
                record = left_out(self.schema, key, content, refusal.text.removeprefix("ERR "))
            if record.problem == FILTERED and not record.due_ms:
                record = None
        budget.renew(1 << 62)
        yield from self.table.replace(key, record, budget)
        # The other indexes have waited for a long key, and get their turns before the next one.
        was_long, self._current, content = self.is_in_long_key, None, None
        if budget.spend(40) or was_long:
            yield


def read(
    database: Database, key: bytes, schema: Schema, names: Iterable[bytes] | None
) -> Steps[Content | None]:
    """Returns the content that a key has in the last slice; None if it has another type.

    `names` are the wanted fields of a hash; None for all.
    """
    restarts = 0
    while True:
        try:
            return _read_now(database, key, Kind.JSON if schema.is_json else Kind.HASH, names)
        except NotInMemory as missing:
            load, job = missing.load, missing.job
        restarts += 1
        if restarts > _RESTARTS_MAX:
            finish(load)
            continue
        waiting = [True]
        if job is not None:
            job.waiters.append(waiting.__len__)  # type: ignore[arg-type] # only tested for truth
        try:
            yield from load
        finally:
            waiting.clear()


def _read_now(
    database: Database, key: bytes, kind: Kind, names: Iterable[bytes] | None
) -> Content | None:
    live = database.get(key)
    if not isinstance(live, Entry) or live.kind != kind:
        return None
    value = database.value_of(key, live, Need.WHOLE if names is None else Need.FEW_ELEMENTS)
    if isinstance(value, Document):
        return Content({}, value.text, live.expire_at_ms)
    assert isinstance(value, Hash)
    if database.state.now_ms < live.fields_due_ms != value.first_expiry_ms:
        # The clock was set back, and storage still has fields that the cached hash has dropped.
        database.state.with_hidden_fields.add((database, key))
    if names is not None:
        fields = {name: one for name in names if (one := value.fields.get(name)) is not None}
    elif len(value) <= _WHOLE_FIELDS_MAX:
        fields = dict(value.fields.items())
    else:
        raise CommandError(f"ERR A hash has over {_WHOLE_FIELDS_MAX} fields. Name those to return")
    due_ms = min(filter(None, (live.expire_at_ms, value.first_expiry_ms)), default=0)
    return Content(fields, b"", due_ms)
