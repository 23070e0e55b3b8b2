"""The background task of replication: transfers snapshots, counts keys, frees dropped copies.

The receiver drives a transfer, and repeats unanswered requests:

    receiver    SnapshotRequest -->               FileRequest ... -->          TransferEnd -->
    sender                    <-- SnapshotOffer                 <-- FileData ...

So a transfer resumes at its offset after a broken connection. It is cancelled if the sender loses
its leadership, or if the receiver no longer needs the copy. A complete snapshot may have to wait
for others (cluster/replication/installs.py).
"""

import logging
from collections import deque
from collections.abc import Callable
from contextlib import nullcontext
from itertools import islice
from typing import Final

import attrs
import trio

from cluster.errors import SafetyCopyError
from cluster.repairs import Repairs
from cluster.replication import copies, installs
from cluster.replication.copies import Need
from cluster.replication.group import Group
from cluster.replication.messages import (
    FileData,
    FileRequest,
    SnapshotOffer,
    SnapshotRequest,
    TransferEnd,
    TransferMessage,
)
from cluster.replication.state import NodeState
from cluster.reports import FAILED_COPY
from cluster.safety_copies import ContradictedCopies
from storage.codec import checksum
from storage.engine import Engine
from storage.errors import CorruptionError, GroupChangedError, StorageError
from storage.group_state import Slots
from storage.snapshots import PartitionSnapshot
from storage.sstable.metadata import decode_metadata, encode_metadata
from storage.wakeup import Wakeup

logger = logging.getLogger(__name__)

#: Snapshots are sent in pieces of this size. Larger pieces would delay the client traffic that
#: shares the link.
PIECE_BYTES: Final = 128 << 10
_PIECES_IN_FLIGHT: Final = 4
#: Pieces that are read or written at once, because each call needs a thread.
_PIECES_PER_CALL: Final = 8
#: Limit for concurrent transfers in each direction. A waiting snapshot may be tried in addition.
TRANSFERS_MAX: Final = 2
_POLL_S: Final = 0.25
#: Pause after each try of a waiting snapshot, so that many of them do not keep the processor busy.
_WAITING_PAUSE_S: Final = 0.2
_REPEAT_S: Final = 2.0
#: While the connection lasts, missing pieces are probably queued, and a repetition would only add
#: to that queue. So they are requested again only after this long without a piece.
_REPEAT_PIECES_S: Final = 60.0
#: The sender gives up a transfer whose receiver was silent for this long.
_SILENCE_S: Final = 15.0
#: How long the sender keeps its log after the last piece, at most.
_CATCH_UP_S: Final = 300.0
_AFTER_ERROR_S: Final = 5.0
#: A node whose snapshots keep failing declines leadership for this multiple of the time since the
#: first failure. The periods grow, because its return restarts the transfers of other leaders.
_DECLINE_FACTOR: Final = 4
_DECLINE_MAX_S: Final = 600.0
#: A failure is the first one if it comes this long after the end of the last such period.
_FAILURE_MEMORY_S: Final = 30.0
#: Delay before the space of dropped copies is freed. Freeing rewrites most tables, so the delay is
#: repeated while partitions are still moving.
RECLAIM_AFTER_S: Final = 10.0
_RECLAIM_WAITS_MAX: Final = 30


@attrs.define(eq=False)
class Transfer:
    """One end of a transfer. The sizes are 0 until the snapshot is made."""

    number: int
    group: int
    term: int
    peer: str
    keys: int = 0
    done_bytes: int = 0
    total_bytes: int = 0
    snapshot: PartitionSnapshot | None = None
    """The receiver's files, until they are installed or removed."""
    heard_at: float = attrs.field(factory=trio.current_time)
    inbox: deque[TransferMessage] = attrs.field(
        factory=lambda: deque(maxlen=4 * _PIECES_IN_FLIGHT)
    )
    wakeup: Wakeup = attrs.field(factory=Wakeup)
    scope: trio.CancelScope = attrs.field(factory=trio.CancelScope)

    def measure(self, snapshot: PartitionSnapshot) -> None:
        self.keys = max(0, snapshot.state.counts.keys)
        self.total_bytes = sum([table.size for table in snapshot.tables])

    async def take(self) -> TransferMessage | None:
        """Return the peer's next message; None if it is time to ask again."""
        with trio.move_on_after(_REPEAT_S):
            while not self.inbox:
                await self.wakeup.wait()
        return self.inbox.popleft() if self.inbox else None


class Transfers:
    """The slow work of one `Replicator`.

    Attributes:
        sending: by receiver and group.
        receiving: by group.
        sent_bytes, received_bytes, installed, repaired: totals since the start.
    """

    def __init__(
        self,
        state: NodeState,
        engine: Engine,
        wakeup: Wakeup,
        request_tick: Callable[[], None],
        bytes_per_s: Callable[[], int],
        compare_interval_s: Callable[[], float],
    ) -> None:
        """Args:
        wakeup: the `Replicator` rings it (`on_background_work`).
        request_tick: makes the server call `Replicator.finish` soon.
        bytes_per_s: the limit for all that is sent and received; 0 for none.
        compare_interval_s: see `Repairs`.
        """
        self.sending: dict[tuple[str, int], Transfer] = {}
        self.receiving: dict[int, Transfer] = {}
        self.sent_bytes = self.received_bytes = self.installed = self.repaired = 0
        self._contradicted = ContradictedCopies(state, engine)
        self.repairs = Repairs(state, engine.snapshots, request_tick, compare_interval_s)
        self._state = state
        self._engine = engine
        self._snapshots = engine.snapshots
        self._wakeup = wakeup
        self._request_tick = request_tick
        self._bytes_per_s = bytes_per_s
        self._free_at = float("-inf")
        self._senders = trio.Semaphore(TRANSFERS_MAX)
        #: Separate, so that a slow link to another datacenter delays no transfer at home.
        self._remote_senders = trio.Semaphore(1)
        self._has_transfer_failed = False
        #: The last error of each group that still needs a snapshot.
        self._troubles: dict[Group, str] = {}
        self._failing_since = 0.0
        #: Complete snapshots that wait for others. They are tried again in turn.
        self._waiting: dict[Need, Transfer] = {}
        self._waiting_due_at = float("-inf")
        self._retry_at: dict[int, float] = {}
        self._count_wakeup = Wakeup()
        self._reclaim_wakeup = Wakeup()

    @property
    def trouble(self) -> str | None:
        """A `DiskReport.trouble` if a needed snapshot or safety copy could not be stored."""
        if (held := self._state.held_drops) and (failure := self._contradicted.failure):
            return f"{FAILED_COPY} {min(held)} and will retry: {failure}"
        return next(iter(self._troubles.values()), None)

    async def run(self) -> None:
        """Work until cancelled."""
        state = self._state
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._count_keys)
            nursery.start_soon(self._reclaim)
            nursery.start_soon(self.repairs.run)
            while True:
                self._engine.limit_snapshots(self._bytes_per_s())
                self._read_inbox(nursery)
                self._cancel_obsolete(nursery)
                self._contradicted.release_drops()
                if self.sending and self._engine.flush_failure:
                    self._decline_leadership()  # a snapshot may wait for that flush
                if state.needing and len(self.receiving) < TRANSFERS_MAX:
                    self._start_receiving(nursery)
                # A retry may exceed the limit by one, because long downloads must not delay it.
                if self._waiting and len(self.receiving) <= TRANSFERS_MAX:
                    self._retry_waiting(nursery)
                for number in state.installing.keys() & self.receiving.keys():
                    self.receiving[number].wakeup.ring()  # its journal record may be durable now
                self._count_wakeup.ring()
                self._reclaim_wakeup.ring()
                is_busy = self.sending or self.receiving or self._waiting or state.needing
                await self._wakeup.wait(_POLL_S if is_busy or state.held_drops else None)

    def _read_inbox(self, nursery: trio.Nursery) -> None:
        state = self._state
        while state.inbox:
            peer, message = state.inbox.popleft()
            if isinstance(message, TransferMessage):
                self._dispatch(nursery, peer, message)
            elif peer in state.links:
                self.repairs.receive(nursery, state.links[peer], message)
        if state.is_apply_paused:
            state.is_apply_paused = False
            self._request_tick()

    def _dispatch(self, nursery: trio.Nursery, peer: str, message: TransferMessage) -> None:
        for transfer in (*self.sending.values(), *self.receiving.values()):
            if (transfer.peer, transfer.number) == (peer, message.transfer):
                transfer.heard_at = trio.current_time()
                # After a long pause, repetitions must not push other messages out of the inbox.
                if not transfer.inbox or transfer.inbox[-1] != message:
                    transfer.inbox.append(message)
                transfer.wakeup.ring()
                if isinstance(message, TransferEnd):
                    transfer.scope.cancel()
                return
        if isinstance(message, SnapshotRequest) and copies.may_send(
            self._state, peer, message.group, message.term
        ):
            key = peer, message.group
            if key in self.sending:
                self.sending[key].scope.cancel()  # the receiver has begun again
            self.sending[key] = Transfer(message.transfer, message.group, message.term, peer)
            nursery.start_soon(self._send, self.sending[key])
        elif isinstance(message, SnapshotRequest | FileRequest):
            self._post(peer, TransferEnd(message.transfer))

    def _cancel_obsolete(self, nursery: trio.Nursery) -> None:
        state, now = self._state, trio.current_time()
        self._troubles = {
            group: it for group, it in self._troubles.items() if group in state.needing
        }
        for transfer in self.sending.values():
            is_wanted = copies.may_send(state, transfer.peer, transfer.group, transfer.term)
            if not is_wanted or now > transfer.heard_at + _SILENCE_S:
                transfer.scope.cancel()
        for transfer in self.receiving.values():
            if not self._is_needed(transfer):
                transfer.scope.cancel()
        for need, transfer in list(self._waiting.items()):
            if need.group in state.needing:
                transfer.heard_at = now
            if not self._is_needed(transfer):
                nursery.start_soon(self._remove_files, self._waiting.pop(need))

    def _is_needed(self, transfer: Transfer) -> bool:
        # A leader that is silent may be back soon, and then the transfer goes on.
        group = self._state.groups[transfer.group]
        is_silent = group.leader is None and trio.current_time() < transfer.heard_at + _SILENCE_S
        return group.term == transfer.term and (group in self._state.needing or is_silent)

    def _post(self, peer: str, message: TransferMessage) -> None:
        link = self._state.links.get(peer)
        if link is not None:
            link.messages.append(message)
            self._request_tick()

    async def _throttle(self, size: int) -> None:
        bytes_per_s = self._bytes_per_s()
        if bytes_per_s:
            # Allow 20 ms of credit, because each sleep ends late.
            self._free_at = max(self._free_at, trio.current_time() - 0.02) + size / bytes_per_s
            await trio.sleep_until(self._free_at)

    # The sender.

    async def _send(self, transfer: Transfer) -> None:
        peer, number = key = transfer.peer, transfer.group
        group = self._state.groups[number]
        with self._engine.groups.backlog.hold():
            try:
                with transfer.scope:
                    is_remote = peer in group.target.remote
                    async with self._remote_senders if is_remote else self._senders:
                        index = copies.snapshot_index_min(self._state, peer, group)
                        await self._serve(transfer, await self._snapshots.make(group.log, index))
            except GroupChangedError as error:
                logger.info("The transfer to %s starts again: %s", peer, error)
            except (StorageError, OSError) as error:
                logger.error("Partition %d cannot be sent to %s: %s", number, peer, error)
                self._has_transfer_failed = True
                self._decline_leadership()
            if self.sending.get(key) is transfer:
                del self.sending[key]
            self._post(peer, TransferEnd(transfer.number))
            with trio.move_on_after(_CATCH_UP_S):
                while key not in self.sending and self._is_catching_up(transfer, group):
                    await transfer.wakeup.wait(_REPEAT_S)

    def _decline_leadership(self) -> None:
        """Lets other voters send the snapshots that this node cannot, such as on a full disk."""
        state = self._state
        if state.now > state.declines_until + _FAILURE_MEMORY_S:
            self._failing_since = state.now
        failing_s = state.now - self._failing_since
        state.declines_until = state.now + min(_DECLINE_FACTOR * failing_s, _DECLINE_MAX_S)

    def _is_catching_up(self, transfer: Transfer, group: Group) -> bool:
        state, peer = self._state, transfer.peer
        is_wanted = copies.may_send(state, peer, group.number, transfer.term)
        return is_wanted and state.links.get(peer) not in group.receivers

    async def _serve(self, transfer: Transfer, snapshot: PartitionSnapshot) -> None:
        """Answer the receiver until the transfer is cancelled."""
        tables = snapshot.tables
        pieces: dict[tuple[int, int], bytes] = {}
        try:
            transfer.measure(snapshot)
            transfer.inbox.clear()
            self._has_transfer_failed = False
            offer = SnapshotOffer(transfer.number, snapshot.state, [*map(encode_metadata, tables)])
            self._post(transfer.peer, offer)
            while True:
                match await transfer.take():
                    case SnapshotRequest():
                        self._post(transfer.peer, offer)
                    case FileRequest(number, file, offset) if file < len(tables):
                        if (file, offset) not in pieces:
                            pieces = await self._read_ahead(snapshot, file, offset)
                        data = pieces.pop((file, offset), b"")
                        await self._throttle(len(data))
                        self._post(
                            transfer.peer, FileData(number, file, offset, checksum(data), data)
                        )
                        transfer.done_bytes = (
                            sum([t.size for t in tables[:file]]) + offset + len(data)
                        )
                        self.sent_bytes += len(data)
        finally:
            await self._snapshots.remove(snapshot)

    async def _read_ahead(
        self, snapshot: PartitionSnapshot, file: int, offset: int
    ) -> dict[tuple[int, int], bytes]:
        """Returns the next pieces of a file, by file and offset."""
        length = _PIECES_PER_CALL * PIECE_BYTES
        data = await self._snapshots.read(snapshot.tables[file], offset, length)
        starts = range(0, len(data), PIECE_BYTES)
        return {(file, offset + start): data[start : start + PIECE_BYTES] for start in starts}

    # The receiver.

    def _start_receiving(self, nursery: trio.Nursery) -> None:
        state = self._state
        needs = [need for need in self._find_due_needs() if need not in self._waiting]
        while needs and len(self.receiving) < TRANSFERS_MAX:
            # A node makes one snapshot at a time, so two senders are faster than one.
            busy = {transfer.peer for transfer in self.receiving.values()}
            need = next((need for need in needs if need.leader not in busy), needs[0])
            needs.remove(need)
            if installs.has_room(state, need, self._waiting):
                token = state.random.getrandbits(62)
                transfer = Transfer(token, need.group.number, need.term, need.leader)
                self._begin_receiving(nursery, transfer, need)

    def _retry_waiting(self, nursery: trio.Nursery) -> None:
        if trio.current_time() < self._waiting_due_at:
            return
        due = set(self._find_due_needs())
        for need in self._waiting:
            if need in due and installs.has_room(self._state, need, self._waiting):
                self._begin_receiving(nursery, self._waiting.pop(need), need)
                return

    def _find_due_needs(self) -> list[Need]:
        now = trio.current_time()
        return [
            need
            for need in copies.find_needs(self._state)
            if need.group.number not in self.receiving
            and self._retry_at.get(need.group.number, now) <= now
        ]

    def _begin_receiving(self, nursery: trio.Nursery, transfer: Transfer, need: Need) -> None:
        self.receiving[transfer.group] = transfer
        nursery.start_soon(self._receive, transfer, need)

    async def _receive(self, transfer: Transfer, need: Need) -> None:
        pause_s = self._state.options.retry_s
        try:
            self._contradicted.save()  # if this fails, the download would be in vain
            with self._engine.groups.backlog.hold() if need.group.is_damaged else nullcontext():
                if transfer.snapshot is None:
                    with transfer.scope:
                        offered = await self._ask(transfer)
                        transfer.snapshot = await self._snapshots.receive(offered)
                        await self._download(transfer, transfer.snapshot)
                    self._post(transfer.peer, TransferEnd(transfer.number))
                if transfer.scope.cancelled_caught or not await self._use(transfer, need):
                    await self._remove_files(transfer)
        except (StorageError, OSError, SafetyCopyError) as error:
            logger.error(
                "Partition %d cannot be copied from %s: %s", transfer.group, transfer.peer, error
            )
            self._post(transfer.peer, TransferEnd(transfer.number))
            pause_s, self._has_transfer_failed = _AFTER_ERROR_S, True
            self._troubles[need.group] = f"{FAILED_COPY} {transfer.group} and will retry: {error}"
            await self._remove_files(transfer)
        self._retry_at[transfer.group] = trio.current_time() + pause_s
        del self.receiving[transfer.group]
        self._wakeup.ring()

    async def _remove_files(self, transfer: Transfer) -> None:
        snapshot, transfer.snapshot = transfer.snapshot, None
        if snapshot is not None:
            await self._snapshots.remove(snapshot)

    async def _ask(self, transfer: Transfer) -> PartitionSnapshot:
        while True:
            self._post(
                transfer.peer, SnapshotRequest(transfer.number, transfer.group, transfer.term)
            )
            offer = await transfer.take()
            if isinstance(offer, SnapshotOffer):
                return PartitionSnapshot(offer.state, tuple(map(decode_metadata, offer.tables)))
            await trio.lowlevel.checkpoint()

    async def _download(self, transfer: Transfer, snapshot: PartitionSnapshot) -> None:
        transfer.measure(snapshot)
        unasked = (
            FileRequest(transfer.number, file, offset)
            for file, table in enumerate(snapshot.tables)
            for offset in range(0, table.size, PIECE_BYTES)
        )
        asked: deque[FileRequest] = deque()
        unwritten: list[FileData] = []
        link, advanced_at = self._state.links.get(transfer.peer), trio.current_time()
        while transfer.done_bytes < transfer.total_bytes:
            for request in islice(unasked, _PIECES_IN_FLIGHT - len(asked)):
                asked.append(request)
                self._post(transfer.peer, request)
            piece = await transfer.take()
            if piece is None:
                former, link = link, self._state.links.get(transfer.peer)
                if link is former and trio.current_time() < advanced_at + _REPEAT_PIECES_S:
                    # There is no such file, so this only keeps the sender from giving up.
                    self._post(
                        transfer.peer, FileRequest(transfer.number, len(snapshot.tables), 0)
                    )
                    continue
                advanced_at = trio.current_time()
                for request in asked:
                    self._post(transfer.peer, request)
            elif isinstance(piece, FileData) and (piece.file, piece.offset) == (
                asked[0].file,
                asked[0].offset,
            ):
                table = snapshot.tables[asked.popleft().file]
                size = min(PIECE_BYTES, table.size - piece.offset)
                if len(piece.data) != size or checksum(piece.data) != piece.checksum:
                    raise CorruptionError("", piece.offset, "a piece of the snapshot is damaged")
                unwritten.append(piece)
                if len(unwritten) == _PIECES_PER_CALL or piece.offset + size == table.size:
                    data = b"".join([part.data for part in unwritten])
                    await self._snapshots.write(table, unwritten[0].offset, data)
                    unwritten.clear()
                transfer.done_bytes += size
                self.received_bytes += size
                await self._throttle(size)
                advanced_at = trio.current_time()

    async def _use(self, transfer: Transfer, need: Need) -> bool:
        """Installs a complete snapshot, or lets it wait. Returns False if it is of no use."""
        state, waiting = self._state, self._waiting
        assert transfer.snapshot is not None
        if not installs.is_usable(state, need, transfer.snapshot.state):
            return False
        self._contradicted.save()
        waiting[need] = transfer
        snapshots = {one: it.snapshot for one, it in waiting.items() if it.snapshot is not None}
        install = installs.begin_install(state, need, {n: it.state for n, it in snapshots.items()})
        if install is None:
            self._waiting_due_at = trio.current_time() + _WAITING_PAUSE_S
            return True
        parts = [waiting.pop(one) for one in install.needs]
        damaged = [one.group for one in install.needs if one.group.is_damaged]
        try:
            self._request_tick()
            if install.keeps_log:
                await self._snapshots.repair(need.group.log, transfer.snapshot, self._sole_slots)
            else:
                while state.saved_number < install.save:
                    await transfer.wakeup.wait()
                chosen = {one.group.number: snapshots[one] for one in install.needs}
                await self._snapshots.install(
                    chosen, install.dropped, install.remainders, self._sole_slots
                )
        except StorageError, OSError:
            for part in parts:
                await self._remove_files(part)
            raise
        else:
            self._note_installed(parts, damaged)
        finally:
            installs.end_install(state, install)
            self._request_tick()
        return True

    def _sole_slots(self) -> Slots:
        """Returns the slots of this node's copies that no reachable node could replace."""
        copies = [group for group in self._state.copies.values() if not self._is_repairable(group)]
        return tuple([span for group in copies for span in group.log.slots])

    def _is_repairable(self, group: Group) -> bool:
        # Only a leader is known to have all records. This copy must be marked first, because two
        # nodes could otherwise rely on each other.
        state, number = self._state, group.number
        leaders = [link for link in state.links.values() if number in link.led]
        intact = [link.peer for link in leaders if number not in link.damaged]
        return group.is_damaged and any(map(state.is_alive, intact))

    def _note_installed(self, parts: list[Transfer], damaged: list[Group]) -> None:
        self._has_transfer_failed = False
        for part in parts:
            self.installed += 1
            text = "Partition %d was copied from %s: %d keys, %d bytes"
            logger.info(text, part.group, part.peer, part.keys, part.total_bytes)
            if (group := self._state.groups[part.group]) in damaged:
                group.is_damaged = False
                self.repaired += 1
                text = "The copy of partition %d was repaired from %s"
                logger.warning(text, part.group, part.peer)

    # Work on this node alone.

    async def _count_keys(self) -> None:
        """Count the keys of the groups led here whose counts are estimates."""
        state = self._state
        while True:
            await self._count_wakeup.wait()
            for group in list(state.copies.values()):
                if group.log.is_estimate and group.is_serving and group not in state.corrections:
                    await self._count(group)
            await trio.sleep(_POLL_S)

    async def _count(self, group: Group) -> None:
        leadership = group.term, group.first
        try:
            correction = await self._snapshots.count_error(group.log)
        except GroupChangedError as error:
            logger.info("The keys are counted again: %s", error)
        except (StorageError, OSError) as error:
            logger.error("The keys of partition %d cannot be counted: %s", group.number, error)
            await trio.sleep(_AFTER_ERROR_S)
        else:
            if leadership == (group.term, group.first):
                self._state.corrections[group] = correction
        self._state.review()
        self._request_tick()

    async def _reclaim(self) -> None:
        """Free the space of dropped copies, also of those that were dropped before the start."""
        group_logs = self._engine.store.group_logs
        reclaimed = -1, 0
        while True:
            # A damaged table is skipped, so its repair is a reason to look again.
            repaired = self.repaired + self._snapshots.recovered
            offset = group_logs.reshaped_offset
            is_done = not group_logs.has_dropped or (offset, repaired) == reclaimed
            if is_done or self._state.layout is None:
                await self._reclaim_wakeup.wait()
                continue
            for _ in range(_RECLAIM_WAITS_MAX):
                offset = group_logs.reshaped_offset
                await trio.sleep(RECLAIM_AFTER_S)
                if self._is_space_needed or not self._state.layout.map.has_moves:
                    break
            try:
                while offset == group_logs.reshaped_offset and self._may_reclaim():
                    if not await self._snapshots.reclaim():
                        reclaimed = offset, repaired
                        break
            except (StorageError, OSError) as error:
                logger.error("The space of dropped partitions cannot be freed: %s", error)

    @property
    def _is_space_needed(self) -> bool:
        return self._has_transfer_failed or self._engine.refusal is not None

    def _may_reclaim(self) -> bool:
        """Returns whether the space of dropped copies may be freed now.

        Running transfers have priority, unless space is short. Freeing also waits while a group
        has this node as its only voter and has no copy yet. Its new copy may take over keys that
        were stored before the node formed a cluster, and freeing would delete those keys.
        """
        state = self._state
        alone = [g for g in state.groups.values() if g.target.reported == (state.name,)]
        is_busy = (self.sending or self.receiving) and not self._is_space_needed
        return not is_busy and all(group.has_copy for group in alone)
