"""Commands that read or store many elements, atomically and without delaying other clients.

The functions here raise `NotInMemory` until their job has a result (keyspace/jobs.py). For
few elements they do the work at once.
"""

from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import islice
from typing import TYPE_CHECKING, Final, NamedTuple

from meridian_resp.errors import transaction_undone
from meridian_resp.keyspace.jobs import Job, JobQueue, NotInMemory, Steps, finish
from meridian_resp.keyspace.large_collections import NoRoom
from meridian_resp.keyspace.slices import is_long
from meridian_resp.keyspace.value_records import is_small
from meridian_resp.keyspace.values import Entry
from meridian_resp.protocol.replies import Parts, Reply, integer
from meridian_resp.session.outcomes import Slices
from storage.keys import SHORT_KEY_BYTES_MAX

if TYPE_CHECKING:
    from meridian_resp.keyspace.collection import Collection
    from meridian_resp.keyspace.database import Database
    from meridian_resp.session.context import Context
    from meridian_resp.session.session import Session


#: Replies with more elements are built in slices.
SLICE_ITEMS: Final = 1000
#: Elements that are encoded or compared in one slice. Even, so that pairs stay together.
_PART_ITEMS: Final = 300
#: Parts that `long_reply` copies in one slice. Copying references is faster than encoding
#: elements, but the number stays low because the garbage collector visits each copied reference.
_PARTS_COPIED: Final = 8
#: After this many restarts, a job runs to its end without serving other clients in between.
_RESTARTS_MAX: Final = 3


class _JobName(NamedTuple):
    session: Session
    database: Database
    arguments: tuple[bytes, ...]
    #: Which sources are missing. A source can expire without any write that would restart the job.
    missing: tuple[bool, ...]


def in_parts[T](items: Iterable[T]) -> Iterator[list[T]]:
    """Divides items into lists for one slice each."""
    remaining = iter(items)
    while part := list(islice(remaining, _PART_ITEMS)):
        yield part


def compute[T](
    context: Context,
    arguments: list[bytes],
    sources: Sequence[bytes],
    size: int,
    steps: Steps[T],
    queue: JobQueue | None = None,
) -> T:
    """Runs `steps`, which read about `size` elements of the keys `sources`; returns the result.

    The steps must not use the context, which belongs to other commands between the slices.
    With a `queue`, they may have to wait for earlier jobs.
    """
    if not is_long(size):
        return finish(steps)
    return _result(context, _job_name(context, arguments, sources), sources, steps, None, queue)


def long_reply(
    context: Context,
    arguments: list[bytes],
    head: bytes,
    items: Iterable[bytes],
    count: int,
    encode: Callable[[list[bytes]], bytes],
) -> Slices:
    """Replies with a consistent view of `count` items of the command's first key."""

    def copy() -> Steps[deque[list[bytes]]]:
        parts: deque[list[bytes]] = deque()
        for part in in_parts(items):
            parts.append(part)
            if not len(parts) % _PARTS_COPIED:
                yield
        return parts

    def steps(parts: deque[list[bytes]]) -> Steps[Reply]:
        pieces = [head]
        while parts:
            pieces.append(encode(parts.popleft()))
            yield
        return Parts(pieces)

    return Slices(steps(compute(context, arguments, arguments[1:2], count, copy())))


def store(
    context: Context,
    arguments: list[bytes],
    key: bytes,
    sources: Sequence[bytes],
    size: int,
    steps: Steps[Collection],
) -> Reply:
    """Like `compute`, but stores the result at a key and replies with its length."""
    database = context.database
    value, generation = compute_draft(context, arguments, key, sources, size, steps)
    if len(value):
        context.effects.put(database, key, Entry(value.kind, value), generation)
    else:
        context.effects.delete(database, key)
    return integer(len(value))


def compute_draft(
    context: Context,
    arguments: list[bytes],
    key: bytes,
    sources: Sequence[bytes],
    size: int,
    steps: Steps[Collection],
) -> tuple[Collection, int]:
    """Like `compute`, for a collection that will be stored at `key`.

    A large result is written as a draft (keyspace/large_collections.py). Returns the collection
    and the generation of the draft, which is 0 if no draft was written. With a `size` of 0, the
    command never waits.
    """
    quick = None if is_long(size) else finish(steps)
    if quick is not None and not (size and _needs_draft(key, quick)):
        return quick, 0
    database, keyspace = context.database, context.keyspace
    name = _job_name(context, arguments, sources)

    def build() -> Steps[tuple[Collection, int]]:
        built = (yield from steps) if quick is None else quick
        if not _needs_draft(key, built):
            return built, 0
        keyspace.check_draft(database, key, len(built))
        return built, (yield from keyspace.large.write_draft(name, database, key, built))

    return _result(context, name, sources, build(), database)


def draft_of(
    context: Context, arguments: list[bytes], value: Collection, target: Database, key: bytes
) -> int:
    """Writes the value of the command's first key as a draft of `key`.

    keyspace/large_collections.py explains drafts. Returns the generation of the draft for
    `Effects.put`. For a small value it returns 0, and the elements are written at the end of the
    tick.
    """
    if not _needs_draft(key, value):
        return 0
    context.keyspace.check_draft(target, key, len(value))
    name = _job_name(context, arguments, ())
    steps = context.keyspace.large.write_draft(name, target, key, value)
    return _result(context, name, arguments[1:2], steps, target)


def earlier_jobs(context: Context) -> Iterator[tuple[tuple[bytes, ...], Job]]:
    """Yields the jobs that other clients started in this database before the running command.

    Each comes with the arguments of its command. Must be called before `compute`, which ends the
    command's own job.
    """
    for name, job in context.keyspace.jobs.by_name.items():
        if isinstance(name, _JobName) and name.database is context.database:
            if name.session is context.session:
                return
            yield name.arguments, job


def _needs_draft(key: bytes, value: Collection) -> bool:
    size = value.content_bytes
    if len(key) > SHORT_KEY_BYTES_MAX and not is_small(value, 0):
        size += len(value) * len(key)  # each record repeats the key
    return is_long(len(value), size)


def _job_name(context: Context, arguments: list[bytes], sources: Sequence[bytes]) -> _JobName:
    missing = tuple([context.database.get(key) is None for key in sources])
    return _JobName(context.session, context.database, tuple(arguments), missing)


def _result[T](
    context: Context,
    name: _JobName,
    sources: Sequence[bytes],
    steps: Steps[T],
    target: Database | None,
    queue: JobQueue | None = None,
) -> T:
    places = [(context.database, key) for key in sources]
    log = None if target is None else target.log
    if target is not None and sources:
        _wait_for_first_attempt(context, name)
    while True:
        try:
            return context.keyspace.jobs.result(
                name, places, steps, target=target, log=log, locks=True, queue=queue
            )
        except NotInMemory as missing:
            if missing.job is None or missing.job.restarts <= _RESTARTS_MAX:
                raise
            context.server.finish_now(missing.load)
        except NoRoom as refusal:
            # The other commands of a transaction may rely on this one, and delete its source.
            if context.keyspace.state.is_counting:
                context.keyspace.abandon_tick(transaction_undone(refusal.text))
            raise


def _wait_for_first_attempt(context: Context, name: _JobName) -> None:
    """Raises NotInMemory, once, if another client's job already works on the same command.

    The draft of each retry after a timeout would slow down that job. The retry waits for the job
    itself, not for its lock. So it runs before the waiting writers, which would create the source
    of a RENAME again.
    """
    has_waited = any(job is not None and job.locks for job in context.session.loads)
    if has_waited or context.server.is_in_transaction or name in context.keyspace.jobs.by_name:
        return
    for arguments, job in earlier_jobs(context):
        if arguments == name.arguments and not job.is_done:
            raise NotInMemory(job.run(), job)
