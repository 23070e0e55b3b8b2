"""The backups that clients are reading: pins their tables, and releases them again.

A backup ends with its last block, when its client has left, or after `IDLE_S` without a request.
Only the timeout notices the end of a client on another node. Nothing is written, so a crash leaves
nothing behind. transfer/backups.py has the commands.
"""

from contextlib import AsyncExitStack
from typing import TYPE_CHECKING, Final

import attrs
import msgspec

from meridian_resp.errors import CommandError
from meridian_resp.keyspace.system_records import (
    INDEXES_KEY,
    KEYSPACES_KEY,
    LIBRARIES_KEY,
    decode_named,
    keyspace_ids,
)
from meridian_resp.protocol.replies import Reply, array, bulk, integer
from meridian_resp.session.session import InternalSession
from meridian_resp.transfer.backups import Continuation, Opened
from storage.codec import checksum
from storage.errors import CorruptionError, StorageError, WriteRefusedError
from storage.keys import SYSTEM_PREFIX
from storage.wakeup import Wakeup

if TYPE_CHECKING:
    from collections.abc import Iterator

    from meridian_resp.keyspace.jobs import Steps
    from meridian_resp.scripting.library_store import LibraryStore
    from meridian_resp.session.context import Context
    from meridian_resp.session.session import Session
    from storage.backups import BackupSource, PinnedTables
    from storage.group_log import GroupLog
    from storage.read_view import Entry

IDLE_S: Final = 60.0
OPEN_MAX: Final = 16
_CHECK_S: Final = 1.0
#: A block ends when it has reached this size, or after this many slices, which may all be empty.
_BLOCK_BYTES: Final = 256 << 10
_BLOCK_SLICES: Final = 32
_NOT_OPEN: Final = "TRYAGAIN This backup is not open here, or is at another block; open a new one"


@attrs.define(eq=False)
class _Backup:
    """`owner` is None for a client of another node, `next_number` while a block is being read.

    `slices` adds to `drafts`, which each block empties.
    """

    pin: AsyncExitStack
    slices: Iterator[list[Entry]]
    drafts: list[Entry]
    owner: Session | None
    used_at_s: float
    next_number: int | None = 0
    is_over: bool = False


class Backups:
    """Implements `BackupPort`."""

    def __init__(
        self,
        source: BackupSource,
        context: Context,
        libraries: LibraryStore,
        indexes: LibraryStore,
    ) -> None:
        self._indexes = indexes
        self._source = source
        self._context = context
        self._libraries = libraries
        self._open: dict[int, _Backup] = {}
        self._opening = 0
        self._wakeup = Wakeup()

    async def run(self) -> None:
        """Releases the tables of backups that have ended, until cancelled."""
        try:
            while True:
                await self._wakeup.wait(_CHECK_S if self._open else None)
                for identifier, backup in list(self._open.items()):
                    is_idle = self._context.server.monotonic() - backup.used_at_s > IDLE_S
                    if backup.is_over or is_idle or (backup.owner and backup.owner.is_gone):
                        await self._close(identifier)
        finally:
            while self._open:
                await self._close(next(iter(self._open)))

    async def _close(self, identifier: int) -> None:
        backup = self._open.pop(identifier)
        backup.is_over, backup.slices = True, iter(())
        await backup.pin.aclose()

    async def open(self, session: Session, log: GroupLog | None) -> bytes:
        if len(self._open) + self._opening >= OPEN_MAX:
            raise CommandError(f"TRYAGAIN {OPEN_MAX} backups are open on this node already")
        self._opening += 1
        try:
            async with AsyncExitStack() as pin:
                pinning = self._source.pin_all() if log is None else self._source.pin_group(log)
                tables = await pin.enter_async_context(pinning)
                notes = []
                # The tool takes the definitions from the part with slot 0.
                if any(first == 0 for first, _ in tables.slots):
                    notes = await self._wait_for_definitions()
                opened = msgspec.structs.replace(self.describe(tables), notes=notes)
                drafts: list[Entry] = []
                self._open[opened.identifier] = _Backup(
                    pin.pop_all(),
                    tables.slices(opened.keyspaces, drafts),
                    drafts,
                    None if isinstance(session, InternalSession) else session,
                    self._context.server.monotonic(),
                )
        except (StorageError, OSError) as failure:
            # The partition may have been split or moved meanwhile.
            code = "TRYAGAIN" if log and isinstance(failure, WriteRefusedError) else "ERR"
            raise CommandError(f"{code} The backup cannot begin: {failure}") from None
        finally:
            self._opening -= 1
        self._wakeup.ring()
        return bulk(msgspec.json.encode(opened))

    async def _wait_for_definitions(self) -> list[str]:
        """Returns notes on the members whose definitions may be missing."""
        silent: dict[str, list[str]] = {}
        for what, store in (("functions", self._libraries), ("search indexes", self._indexes)):
            if names := await store.wait_complete():
                silent.setdefault(names, []).append(what)
        return [
            f"no answer from {names}. If a node has just joined with {' or '.join(what)} of its "
            "own, the backup may lack them. Take another one when the node is back"
            for names, what in silent.items()
        ]

    def describe(self, tables: PinnedTables) -> Opened:
        """Returns the databases, libraries and indexes of pinned tables. Raises CommandError."""
        context, records = self._context, tables.system_records
        port = context.server.cluster
        cluster_map = None if port is None else port.map()
        if tables.keyspace is None:
            ids, _ = keyspace_ids(records.get(KEYSPACES_KEY), context.settings.databases)
            libraries = decode_named(records.get(LIBRARIES_KEY))
            indexes = decode_named(records.get(INDEXES_KEY))
        elif cluster_map is None:
            raise CommandError("CLUSTERDOWN This node has left its cluster")
        else:
            ids, libraries = [tables.keyspace], dict(self._libraries.all_sources())
            indexes = dict(self._indexes.all_sources())
        log: Continuation | msgspec.UnsetType = msgspec.UNSET
        if port is None and tables.position is not None:
            named = {key[len(SYSTEM_PREFIX) :].decode(): one for key, one in records.items()}
            log = Continuation(tables.position, named)
        return Opened(
            identifier=context.random.getrandbits(63),
            cluster="" if cluster_map is None else str(cluster_map.cluster),
            time_ms=context.now_ms,
            slots=tables.slots,
            keyspaces=ids,
            libraries=libraries,
            indexes=indexes,
            log=log,
        )

    def read(self, identifier: int, number: int, *, with_drafts: bool) -> Steps[Reply]:
        backup = self._open.get(identifier)
        if backup is None or backup.is_over or backup.next_number != number:
            raise CommandError(_NOT_OPEN)
        # If this block is not finished, its records are gone, so no further one may be read.
        backup.next_number, backup.used_at_s = None, self._context.server.monotonic()
        entries: list[Entry] = []
        drafts: list[Entry] = []
        size, is_last = 0, False
        try:
            for _ in range(_BLOCK_SLICES):
                more = next(backup.slices, None)
                if more is None:
                    is_last = True
                    break
                entries += more
                drafts += backup.drafts
                size += sum([len(key) + len(record) for key, record in more + backup.drafts])
                backup.drafts.clear()
                if size >= _BLOCK_BYTES:
                    break
                yield
                if backup.is_over:
                    raise CommandError(_NOT_OPEN)
            backup.next_number = number + 1
        except CorruptionError as failure:
            if failure.name in self._context.server.storage_statistics().damaged_tables:
                raise
            # Not counted: no current table has this damage, so no repair would reset the count.
            raise CommandError(f"ERR {failure}") from None
        finally:
            if is_last or backup.next_number is None:
                backup.is_over = True
                self._wakeup.ring()
        items = [integer(is_last)]
        for block in map(msgspec.msgpack.encode, [entries, drafts] if with_drafts else [entries]):
            items += integer(checksum(block)), bulk(block)
        return array(items)
