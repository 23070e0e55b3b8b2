"""Commands that need the leaders of several partitions: sends a part to each, joins the replies.

Each part is atomic and has the consistency level of the command. The whole is not atomic.
"""

import re
from functools import partial
from typing import TYPE_CHECKING, Final

import trio

from cluster.metadata.values import ERA, voters_wanted
from cluster.slots import SLOT_COUNT, SlotSet, slot_of
from meridian_resp.commands.keyspace import check_flush_arguments, scan_cursor, scan_options
from meridian_resp.errors import MALFORMED_REPLY, CommandError, wrong_arguments
from meridian_resp.protocol.replies import (
    EMPTY_ARRAY,
    OK,
    Parts,
    Reply,
    array,
    bulk,
    bulks,
    error,
    integer,
)
from meridian_resp.routing.forward_execution import WAS_SPLIT
from meridian_resp.routing.messages import Kind
from meridian_resp.routing.replicas import ONE
from meridian_resp.routing.routing import NOT_SERVED
from meridian_resp.search.arguments import Budget
from meridian_resp.session.outcomes import Later
from meridian_resp.session.registry import WRITING
from meridian_resp.session.replies import PendingReply
from meridian_resp.session.reply_limit import check_reply_size, is_too_long

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
    from random import Random

    from cluster.metadata.values import MapPartition
    from meridian_resp.routing.forwarding import Forwarding, Request
    from meridian_resp.routing.replicas import Replicas
    from meridian_resp.routing.routing import Routing
    from meridian_resp.session.registry import CommandSpec
    from meridian_resp.session.session import Session

    #: Runs a command in partitions, and returns their replies. Raises CommandError.
    Ask = Callable[[list[MapPartition], list[bytes]], Awaitable[list[bytes]]]


#: Commands whose keys may have several slots.
SPLIT_COMMANDS: Final = frozenset(
    {"del", "exists", "mget", "mset", "touch", "unlink", "json.mget"}
)
_RETRY_S: Final = 0.1
#: How often a command starts again because a partition was split meanwhile.
_ATTEMPTS_MAX: Final = 50
#: SCAN asks no further partition after this time, because each one costs a round trip.
_SCAN_S: Final = 0.5
#: KEYS checks this many keys of a reply between two checkpoints.
_SLICE_KEYS: Final = 1000
_MALFORMED_WRITE: Final = "UNKNOWN Another node has sent a malformed reply"
_PARTLY_FLUSHED: Final = "UNKNOWN Some keys may be left, because a partition is being split"

_NULLS: Final = (b"$-1\r\n", b"_\r\n")
_ERROR: Final = re.compile(rb"-[^\r\n]+\r\n")
_COUNT: Final = re.compile(rb":\d{1,10}\r\n")
_ARRAY_HEAD: Final = re.compile(rb"\*(\d{1,10})\r\n")
_STRING_HEAD: Final = re.compile(rb"\$(\d{1,10})\r\n|\$-1\r\n|_\r\n")
_SCAN_HEAD: Final = re.compile(rb"\*2\r\n\$(\d\d?)\r\n(\d{1,20})\r\n")


class _WasSplit(Exception):
    """The command did not run in these partitions, because their slots differ from the map."""

    def __init__(self, partitions: list[MapPartition]) -> None:
        self.partitions = partitions


#: In `Session.written`: no leader can confirm the write.
_NO_TERM: Final = -2


class Gathering:
    def __init__(
        self, replicas: Replicas, routing: Routing, forwarding: Forwarding, random: Random
    ) -> None:
        self._replicas = replicas
        self._routing = routing
        self._forwarding = forwarding
        self._random = random
        self._cluster = ""
        #: By partition, its number of failovers. One that is running counts too.
        self._eras: dict[int, int] = {}
        #: The partitions whose failover was running in the previous map.
        self._orphans: set[int] = set()
        #: The partitions that had reported their voters in the previous map.
        self._reported: set[int] = set()

    @property
    def _partitions(self) -> Mapping[int, MapPartition]:
        if self._replicas.map is None:
            raise CommandError(NOT_SERVED)
        return self._replicas.map.partitions

    # --- keys in several slots ---

    def split(
        self,
        session: Session,
        spec: CommandSpec,
        arguments: list[bytes],
        level: str,
        bytes_max: int,
    ) -> PendingReply:
        """Sends one of `SPLIT_COMMANDS` as one request per slot. Raises CommandError.

        A read fails if its replies exceed `bytes_max`. Further replies are dropped on arrival.
        """
        # The arguments from `end` on follow the keys, and belong to each request.
        step, end = spec.keys[0].step, len(arguments) + 1 + spec.keys[0].last
        if (len(arguments) - 1) % step:
            raise CommandError(wrong_arguments(spec.name))
        slots = [slot_of(key) for key in arguments[1:end:step]]
        commands: dict[int, list[bytes]] = {}
        for index, slot in enumerate(slots):
            self._routing.partition_of(slot)
            start = 1 + index * step
            commands.setdefault(slot, [arguments[0]]).extend(arguments[start : start + step])
        is_write = bool(spec.flags & WRITING)
        # A replica would not evaluate a path in slices, so JSON.MGET prefers the leaders.
        prefers_own_copy = level in ONE and not is_write and spec.name != "json.mget"
        if prefers_own_copy:
            for slot in commands:  # before any part is sent, because the command may run again
                self._forwarding.require_no_own_read(session, slot)
        requests: dict[int, Request] = {}
        for slot, command in commands.items():
            route = self._routing.find_own_copy(slot) if prefers_own_copy else None
            requests[slot] = self._forwarding.forward(
                session, slot, [command + arguments[end:]], level, is_write, route=route
            )
        whole, left, size = PendingReply(), len(requests), 0

        def collect(part: Request) -> None:
            nonlocal left, size
            left -= 1
            size += 0 if is_write else len(part.parts[0])
            if is_too_long(size, bytes_max):
                part.parts = [b""]
            if left:
                return
            replies = {slot: request.parts[0] for slot, request in requests.items()}
            try:
                check_reply_size(size, bytes_max)
                _raise_errors(list(replies.values()), is_write=is_write)
                reply = _join(spec, slots, replies)
            except CommandError as failure:
                reply = error(failure.text)
            session.replies.settle(whole, reply)

        for request in requests.values():
            if request.is_settled:
                collect(request)
            else:
                request.on_settled = partial(collect, request)
        return whole

    # --- all keys ---

    def cover(
        self,
        session: Session,
        spec: CommandSpec,
        arguments: list[bytes],
        level: str,
        partitions: list[MapPartition],
    ) -> Later:
        """Runs KEYS, SCAN, RANDOMKEY, FLUSHALL or FLUSHDB for the slots of these partitions."""
        by_name = {"keys": self._keys, "scan": self._scan, "randomkey": self._random_key}
        gather = by_name.get(spec.name, self._flush)
        return Later(partial(self._gather, gather, session, spec, arguments, level, partitions))

    def ask_all(
        self, session: Session, spec: CommandSpec, arguments: list[bytes]
    ) -> Callable[[], Awaitable[list[bytes]]]:
        """Returns work that runs a command in all partitions, which reply with arrays of strings.

        The work returns all these strings. Raises CommandError, and so does the work.
        """
        level = self._replicas.level_of(session, bool(spec.flags & WRITING))
        level = "QUORUM" if level in ONE else level  # only leaders have indexes
        partitions = list(self._partitions.values())
        if sum([len(one.slots) for one in partitions]) != SLOT_COUNT:
            raise CommandError(NOT_SERVED)
        return partial(self._gather, _contents, session, spec, arguments, level, partitions)

    async def _gather[T](
        self,
        gather: Callable[[Ask, list[MapPartition], list[bytes]], Awaitable[T]],
        session: Session,
        spec: CommandSpec,
        arguments: list[bytes],
        level: str,
        partitions: list[MapPartition],
    ) -> T:
        """Retries after a split: a read in all partitions, a write where it has not run."""
        ask = partial(self._ask, session, level, bool(spec.flags & WRITING))
        current = partitions
        for _ in range(_ATTEMPTS_MAX):
            try:
                return await gather(ask, current, arguments)
            except _WasSplit as split:
                current = split.partitions if spec.flags & WRITING else current
            except CommandError as failure:
                if spec.flags & WRITING and current is not partitions:
                    raise CommandError(_PARTLY_FLUSHED) from failure
                raise
            await trio.sleep(_RETRY_S)
            slots = SlotSet.union([one.slots for one in current])
            current = [one for one in self._partitions.values() if one.slots & slots]
        raise CommandError(_PARTLY_FLUSHED if spec.flags & WRITING else WAS_SPLIT)

    async def _ask(
        self,
        session: Session,
        level: str,
        is_write: bool,
        partitions: list[MapPartition],
        command: list[bytes],
    ) -> list[bytes]:
        forwarding, requests = self._forwarding, []
        for partition in partitions:
            slot = partition.slots.ranges[0][0]
            request = forwarding.forward(session, slot, [command], level, is_write, Kind.PARTITION)
            request.message.count = len(partition.slots)
            requests.append(request)
        replies = [await forwarding.wait_reply(request) for request in requests]
        refusal = error(WAS_SPLIT)
        _raise_errors([reply for reply in replies if reply != refusal], is_write=is_write)
        if refusal in replies:
            raise _WasSplit([p for p, r in zip(partitions, replies, strict=True) if r == refusal])
        return replies

    async def _flush(
        self, ask: Ask, partitions: list[MapPartition], arguments: list[bytes]
    ) -> Reply:
        check_flush_arguments(arguments)
        if any(reply != OK for reply in await ask(partitions, arguments)):
            raise CommandError(_MALFORMED_WRITE)
        return OK

    async def _keys(
        self, ask: Ask, partitions: list[MapPartition], arguments: list[bytes]
    ) -> Reply:
        count, pieces = 0, []
        for reply in await ask(partitions, arguments):
            for _ in _strings(reply):
                count += 1
                if not count % _SLICE_KEYS:
                    await trio.lowlevel.checkpoint()
            pieces.append(reply.partition(b"\r\n")[2])
        return Parts([b"*%d\r\n" % count, *filter(None, pieces)])

    async def _random_key(
        self, ask: Ask, partitions: list[MapPartition], arguments: list[bytes]
    ) -> Reply:
        self._random.shuffle(partitions)
        for some in (partitions[:1], partitions[1:]):
            for reply in await ask(some, arguments):
                if reply not in _NULLS:
                    (key,) = _strings(b"*1\r\n" + reply)
                    return key
        return None

    async def _scan(
        self, ask: Ask, partitions: list[MapPartition], arguments: list[bytes]
    ) -> Reply:
        """Scans the ranges of slots in order. The upper half of a cursor is its slot."""
        cursor = scan_cursor(arguments[1])
        _, count, _ = scan_options(arguments[2:], with_type=True)
        ranges = sorted(
            (*span, n) for n, one in enumerate(partitions) for span in one.slots.ranges
        )
        found: list[bytes] = []
        ends_at = trio.current_time() + _SCAN_S
        for first, last, number in ranges:
            if cursor >> 32 > last:
                continue
            command = [arguments[0], b"%d" % max(cursor, first << 32), *arguments[2:]]
            (reply,) = await ask([partitions[number]], command)
            head = _SCAN_HEAD.match(reply)
            if head is None or int(head[1]) != len(head[2]):
                raise CommandError(MALFORMED_REPLY)
            keys = [one.partition(b"\r\n")[2][:-2] for one in _strings(reply[head.end() :])]
            # The leader's scan continues into the other slot ranges of its partition.
            found += [key for key in keys if slot_of(key) <= last]
            end = (last + 1) << 32
            cursor = min(int(head[2]) or end, end)
            # With COUNT 1, `restore --slots` scans a range although the next one is not served.
            if cursor < end or len(found) >= count or count == 1 or trio.current_time() > ends_at:
                break
        else:
            cursor = 0
        return array([bulk(b"%d" % (cursor % (SLOT_COUNT << 32))), bulks(found)])

    # --- WAIT ---

    def note_map(self, sessions: Callable[[], Iterable[Session]]) -> None:
        """Keeps WAIT from confirming writes that a failover may have lost; called for each map.

        WAIT must also ask a new partition, which may have got the writes to its parent. The parent
        can take such writes until the new partition has reported its voters. Only the parent's
        term matters, because each copy of the new partition has the writes from before the split.
        """
        current = self._replicas.map
        if current is None:
            return
        is_first = not self._eras
        if current.cluster != self._cluster:  # its partitions have the same numbers
            self._cluster = current.cluster
            for session in () if is_first else sessions():
                session.written.update(dict.fromkeys(session.written, _NO_TERM))
        eras: dict[int, int] = {}
        for number, partition in current.partitions.items():
            # Until a new partition has reported its voters, it is in the era of its parent.
            parent = None if partition.voters else partition.parent
            eras[number] = (
                partition.configuration // ERA if parent is None else eras.get(parent, 0)
            )
        orphans = {partition.number for partition in current.orphans()}
        for number in orphans:
            eras[number] += 1
        changed = {n for n, era in eras.items() if era > self._eras.get(n, era)}
        # A removed leader can take writes until its connection is dropped.
        changed |= self._orphans - orphans
        self._orphans = orphans
        reported = {number for number, one in current.partitions.items() if one.voters}
        children: dict[int, list[int]] = {}
        for number in (eras.keys() - self._eras.keys()) | (reported - self._reported):
            if (parent := current.partitions[number].parent) is not None:
                children.setdefault(parent, []).append(number)
        self._eras, self._reported = eras, reported
        if is_first:  # nothing was written yet, and a starting node cannot list its sessions
            return
        for session in sessions() if changed or children else ():
            parents = list(children.keys() & session.written.keys())
            for parent in parents:  # the list grows, because one map may bring several splits
                for number in children[parent]:
                    session.written.setdefault(number, 0)
                    if number in children and number > parent:
                        parents.append(number)
            session.written.update(dict.fromkeys(changed & session.written.keys(), _NO_TERM))

    async def wait_copies(
        self, session: Session, wanted: int, timeout: trio.CancelScope, *, is_fsynced: bool
    ) -> int:
        """Waits until this many replicas have all writes of a client; returns how many do.

        The leader counts as a replica. The result is 0 if a write may have been lost. This is the
        case if the leader changed before a majority was known to have the write or, with
        `is_fsynced`, to have fsynced it.
        """
        copies, written = 0, session.written
        unfsynced = session.unfsynced if is_fsynced else {}
        requests: list[tuple[Request, int]] = []
        try:
            with timeout:
                while copies < wanted:
                    requests = []
                    for number in session.written or list(self._partitions)[:1]:
                        if number not in self._partitions:
                            _forget_writes(session)
                            return 0
                        slot = self._partitions[number].slots.ranges[0][0]
                        one = self._forwarding.forward(
                            session, slot, [], "ALL", False, Kind.CONFIRM
                        )
                        one.message.count = -(copies + 1) if is_fsynced else copies + 1
                        requests.append((one, number))
                    if {await self._forwarding.wait_reply(one) for one, _ in requests} != {OK}:
                        await trio.sleep(_RETRY_S)
                    elif any(
                        terms.get(n) not in (None, 0, one.message.term)
                        for terms in (written, unfsynced)
                        for one, n in requests
                    ):
                        _forget_writes(session)
                        return 0
                    else:
                        copies += 1
        finally:
            for one, _ in requests:
                self._forwarding.abandon(one)
        for number, term in written.items():
            if self._is_majority(copies, number):
                written[number] = _NO_TERM if term == _NO_TERM else 0
                unfsynced.pop(number, None)
        return copies

    def _is_majority(self, copies: int, number: int) -> bool:
        """Whether `copies` are a majority of the voters in the map, and of the wanted ones.

        The voters in the map lag behind a split or a move.
        """
        current = self._replicas.map
        partition = self._partitions.get(number)
        if current is None or partition is None:
            return False
        wanted = voters_wanted(partition.placements, current.home_datacenter)
        return 2 * copies > max(len(partition.voters), len(wanted))


def _forget_writes(session: Session) -> None:
    """Reports a possible loss only once, so that the client's later writes can be confirmed."""
    session.written.clear()
    session.unfsynced.clear()


async def _contents(ask: Ask, partitions: list[MapPartition], command: list[bytes]) -> list[bytes]:
    """Asks again, one by one, the partitions whose results were too large for a first request."""
    found, memory = [], Budget(0, "")
    again = [command[0], command[1] + b"+", *command[2:]]
    for partition, first in zip(partitions, await ask(partitions, command), strict=True):
        (reply,) = await ask([partition], again) if first == EMPTY_ARRAY else [first]
        if reply == EMPTY_ARRAY:
            raise CommandError(MALFORMED_REPLY)
        memory.hold(len(reply))
        for item in _strings(reply):
            found.append(item.partition(b"\r\n")[2][:-2])
            await trio.lowlevel.checkpoint()
    return found


def _raise_errors(replies: list[bytes], *, is_write: bool) -> None:
    """Raises the first error among the replies to the parts of a command."""
    failed = [reply for reply in replies if _ERROR.fullmatch(reply)]
    if not failed:
        return
    text = failed[0][1:-2].decode("utf-8", "replace")
    is_untouched = all(reply.endswith(b"nothing was done\r\n") for reply in replies)
    if is_write and len(set(replies)) > 1 and not is_untouched:
        text = (
            f"UNKNOWN Some keys may have been changed: {len(failed)} of the {len(replies)} parts "
            f"of the command failed, the first one with: {text}"
        ).removesuffix("; nothing was done")
    raise CommandError(text)


def _join(spec: CommandSpec, slots: list[int], replies: dict[int, bytes]) -> bytes:
    """Returns the reply of a command that was split. `slots` are those of its keys."""
    if spec.name in ("mget", "json.mget"):
        by_slot = {slot: [*_strings(one, allows_null=True)] for slot, one in replies.items()}
        values = [by_slot[slot].pop() for slot in reversed(slots) if by_slot[slot]]
        if len(values) == len(slots) and not any(by_slot.values()):
            return array(reversed(values))
    elif spec.name == "mset":
        if set(replies.values()) == {OK}:
            return OK
    elif all(map(_COUNT.fullmatch, replies.values())):
        return integer(sum([int(reply[1:]) for reply in replies.values()]))
    raise CommandError(_MALFORMED_WRITE if spec.flags & WRITING else MALFORMED_REPLY)


def _strings(reply: bytes, *, allows_null: bool = False) -> Iterator[bytes]:
    """Yields the items of an array of bulk strings, still encoded.

    Raises:
        CommandError: the reply is anything else. This may be noticed only after the last item.
    """
    head = _ARRAY_HEAD.match(reply)
    if head is None:
        raise CommandError(MALFORMED_REPLY)
    end = head.end()
    for _ in range(int(head[1])):
        item = _STRING_HEAD.match(reply, end)
        if item is None or not (item[1] or allows_null):
            raise CommandError(MALFORMED_REPLY)
        start, end = item.span()
        if item[1]:
            end += int(item[1]) + 2
            if reply[end - 2 : end] != b"\r\n":
                raise CommandError(MALFORMED_REPLY)
        yield reply[start:end]
    if end != len(reply):
        raise CommandError(MALFORMED_REPLY)
