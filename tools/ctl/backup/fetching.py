"""Fetches a backup from a server, or from a cluster through one of its nodes.

The tool does not read the cluster map. It opens the lowest slot that it lacks, and the leader of
that slot says which slots its answer covers. So moves and splits cannot cause gaps. If anything
interrupts a part, that part begins again at a new point in time.
"""

import os
from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from typing import BinaryIO, Final

import msgspec

from meridian_resp.transfer.backups import Opened
from storage.codec import checksum
from storage.errors import CorruptionError
from storage.group_state import Slots, other_slots
from storage.keys import SLOT_COUNT
from tools.connection import Connection, ConnectionLost, ErrorReply, Request, as_list
from tools.ctl.backup.files import (
    DRAFTS,
    BlockWriter,
    Drafts,
    Manifest,
    Part,
    PartWriter,
    check_damaged_count,
    count_slots,
    create,
    part_name,
)
from tools.ctl.output import Failure, Line, plural, size
from tools.ctl.progress import Pace, bar_of
from tools.ctl.transfer.server import RETRY_S, Ticker, as_bytes, checked, is_passing

#: A part is tried at least this often, and for at least `RETRY_S` after its first failure.
_ATTEMPTS_MIN: Final = 5
#: The server ends a backup that is idle for a minute.
_PAUSE_S_MAX: Final = 10.0
#: A server that takes longer for a block is asked for several at once, within these limits.
_SLOW_S: Final = 0.05
_PIPELINE_BLOCKS_MAX: Final = 16
_PIPELINE_BYTES_MAX: Final = 8 << 20
_EMPTY_BLOCK: Final = msgspec.msgpack.encode([])
#: Only the leader of slot 0 makes sure that it has the definitions of all nodes.
_UNCONFIRMED: Final = "slot 0 is not served, so the newest functions and indexes may be missing"
_LOST_WRITES: Final = (
    "the server's log is shorter than when the backup began, so it may have lost writes. Check"
    " its address and its data directory, and keep your earlier backups"
)


class Fetching:
    """Writes the parts of one backup.

    Args:
        bytes_per_s: limit of the transfer, before compression; 0 for none.
        unserved: slots to leave out; not all.
    """

    def __init__(
        self,
        connect: Callable[[], Connection],
        directory: str,
        pace: Pace,
        bytes_per_s: float,
        unserved: Slots = (),
    ) -> None:
        self._unserved = unserved
        self._connect = connect
        self._directory = directory
        self._pace = pace
        self._bytes_per_s = bytes_per_s
        self._ticker = Ticker(pace)
        self._connection: Connection | None = None
        self._first: Opened | None = None
        self._parts: list[Part] = []
        self._drafts: Drafts | None = None

    def run(self) -> Generator[Line, None, Manifest]:
        """Yields progress and damage. Raises Failure, ConnectionLost, ErrorReply or OSError."""
        try:
            self._connected()  # a wrong address is not retried
            while missing := self._missing():
                self._parts.append((yield from self._fetch_with_retries(missing[0][0])))
                yield from [key.line() for key in self._parts[-1].damaged]
                check_damaged_count(sum([len(part.damaged) for part in self._parts]))
        finally:
            self._disconnect()
        first = self._first
        assert first is not None
        notes = [_UNCONFIRMED] if first.slots[0][0] else first.notes
        yield from [Line(f"note: {note}", {"event": "note", "text": note}) for note in notes]
        return Manifest(
            cluster=first.cluster,
            libraries=first.libraries,
            indexes=first.indexes,
            parts=self._parts,
            log=first.log or None,
            drafts=self._drafts,
            unserved=self._unserved,
        )

    def _missing(self) -> Slots:
        return other_slots([self._unserved, *[part.slots for part in self._parts]])

    def _connected(self) -> Connection:
        if self._connection is None:
            self._connection = self._connect()
        return self._connection

    def _disconnect(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None

    def _fetch_with_retries(self, slot: int) -> Generator[Line, None, Part]:
        attempts, deadline = 0, None
        while True:
            try:
                return (yield from self._fetch(slot))
            except CorruptionError as error:
                raise Failure(error.detail) from error
            except (ConnectionLost, ErrorReply) as error:
                if isinstance(error, ErrorReply) and not is_passing(error):
                    raise
                if isinstance(error, ConnectionLost) and not (self._first or attempts):
                    raise Failure(f"{error}. If this is a TLS port, pass --tls") from error
                self._disconnect()
                if deadline is None:
                    deadline = self._pace.clock() + RETRY_S
                    yield Line(
                        f"repeating the part with slot {slot}: {error}",
                        {"event": "retry", "slot": slot, "reason": str(error)},
                    )
                attempts += 1
                if attempts >= _ATTEMPTS_MIN and self._pace.clock() > deadline:
                    text = f"slot {slot} cannot be read: {error}"
                    if str(error) == "CLUSTERDOWN The cluster is down":
                        text += (
                            ". If slots are unassigned, set cluster-require-full-coverage to no"
                            " on all nodes, and pass --skip-unserved"
                        )
                    elif str(error).startswith(("CLUSTERDOWN", "NOQUORUM")):
                        text += ". To save the other slots, run it again with --skip-unserved"
                    raise Failure(text) from error
                self._pace.sleep(self._pace.interval_s)

    def _fetch(self, slot: int) -> Generator[Line, None, Part]:
        opened = self._open(slot)
        with self._new_file(part_name(slot)) as file, self._new_file(DRAFTS) as drafts_file:
            writer = PartWriter(file, opened.slots, opened.keyspaces, opened.time_ms)
            drafts = BlockWriter(drafts_file)
            yield from self._copy(slot, opened, writer, drafts)
            if drafts.size_bytes:
                self._drafts = Drafts(drafts.size_bytes, drafts.finish(), drafts.block_bytes_max)
            return writer.finish()

    @contextmanager
    def _new_file(self, name: str) -> Iterator[BinaryIO]:
        """Creates a file. Removes it after a failure, or if it stays empty."""
        path, is_kept = os.path.join(self._directory, name), False
        with create(path) as file:
            try:
                yield file
                is_kept = file.tell() > 0
            finally:
                if not is_kept:
                    os.unlink(path)

    def _open(self, slot: int) -> Opened:
        # At QUORUM, the reply proves that the node was still the leader after the request.
        answer = self._connected().call("CONSISTENCY", "QUORUM", "MERIDIAN", "BACKUP-OPEN", slot)
        try:
            opened = msgspec.json.decode(as_bytes(answer), type=Opened)
        except msgspec.DecodeError as error:
            raise Failure(f"the reply of the server has an unknown form: {error}") from None
        self._first = self._first or opened
        if opened.cluster != self._first.cluster:
            raise Failure("the address now belongs to another server or cluster")
        first_log, log = self._first.log, opened.log
        if first_log and log and log.position.end_offset < first_log.position.end_offset:
            raise Failure(_LOST_WRITES)
        if not opened.cluster:
            self._first = opened  # the libraries must be of the same time as the only part
        repeated = other_slots([self._missing(), other_slots([opened.slots])])
        if repeated or not opened.slots or opened.slots[0][0] != slot:
            raise ErrorReply(f"TRYAGAIN The partition of slot {slot} has changed")
        return opened

    def _copy(
        self, slot: int, opened: Opened, writer: PartWriter, drafts: BlockWriter
    ) -> Iterator[Line]:
        due_at, pace = self._pace.clock(), self._pace
        for blocks in self._blocks(slot, opened):
            writer.add(blocks[0])
            if opened.log and blocks[1] != _EMPTY_BLOCK:
                drafts.add(blocks[1])
            if self._ticker.is_due():
                yield self._progress(opened, writer)
            if self._bytes_per_s:
                due_at = max(due_at, pace.clock() - 1) + sum(map(len, blocks)) / self._bytes_per_s
                pace.sleep(min(max(due_at - pace.clock(), 0), _PAUSE_S_MAX))

    def _blocks(self, slot: int, opened: Opened) -> Iterator[list[bytes]]:
        """Yields each block, and with it one of drafts if the backup has a position in the log.

        A request waits for the turns of all other clients. A pipeline does so only once.
        """
        number, count, longest, clock = 0, 1, 1, self._pace.clock
        request: Request = "MERIDIAN", "BACKUP-READ", slot, opened.identifier
        options = ["DRAFTS"] if opened.log else []
        while True:
            asked_at, requests = clock(), [(*request, number + n, *options) for n in range(count)]
            answers = list(self._connected().pipeline(requests))
            if clock() - asked_at > _SLOW_S and not self._bytes_per_s:
                count = min(2 * count, _PIPELINE_BLOCKS_MAX)
            for answer in answers:
                is_last, *items = as_list(checked(answer))
                blocks, number = [as_bytes(block) for block in items[1::2]], number + 1
                if [checksum(block) for block in blocks] != items[::2]:
                    raise ConnectionLost("a block was damaged on its way")
                yield blocks
                if is_last:
                    return  # the requests beyond it were refused
                longest = max(longest, sum(map(len, blocks)))
            count = max(1, min(count, _PIPELINE_BYTES_MAX // longest))

    def _progress(self, opened: Opened, writer: PartWriter) -> Line:
        """Keys are sorted by slot, so the share of slots estimates the share of data."""
        at = writer.contents.slot
        slots = sum([max(min(last + 1, at) - first, 0) for first, last in opened.slots])
        slots += SLOT_COUNT - count_slots(self._missing())
        counts = [writer.contents.counts, *[part.counts for part in self._parts]]
        keys = sum([sum(one.keys) for one in counts])
        written = writer.blocks.size_bytes + sum([part.size_bytes for part in self._parts])
        return Line(
            f"{bar_of(slots, SLOT_COUNT)} backing up: {plural(keys, 'key')}, {size(written)}",
            {
                "event": "progress",
                "phase": "backup",
                "slots": slots,
                "keys": keys,
                "bytes": written,
            },
            is_progress=True,
        )
