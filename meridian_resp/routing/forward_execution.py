"""Executes forwarded requests on the leader of their partition.

Dispatch runs them like the commands of a local client, in a `ProxySession`. One such session
serves all requests that are answered at once. A request that takes longer keeps the session, and
opens a *lane*: a queue in which the same client's later requests for that slot wait. A lane also
holds requests while this node leads the partition but cannot run commands yet, and it holds the
blocking pops of a silent node.

A request is refused only if this node will never serve its slot in the group and term that the
request names. The order of requests depends on this (forwarding.py).

Requests run without authentication, and the sender may be faulty. So only commands that have the
same effect on every node are accepted (`is_portable`). The sender has checked the permissions of
its client, except for the commands that scripts call.
"""

import re
from collections import Counter, deque
from contextlib import suppress
from functools import partial
from itertools import chain
from typing import TYPE_CHECKING, Final, Protocol

from msgspec.structs import replace

from cluster.replication.quorum_waits import Failed, Failure, has_copies, need_of_copies
from cluster.slots import hash_tag, slot_of
from meridian_resp import errors
from meridian_resp.commands.consistency import ALL_LEVELS, split_level
from meridian_resp.commands.keyspace import scan_cursor, scan_options
from meridian_resp.config.users import RuleError
from meridian_resp.errors import CommandError
from meridian_resp.protocol.replies import NULL_ARRAY, OK, encode, error
from meridian_resp.routing.messages import (
    ANY_TERM,
    CLIENT_LEFT,
    LAST_RESORT,
    LEADER_WAIT_SHARE,
    ForwardedReply,
    Kind,
    Status,
)
from meridian_resp.routing.replicas import ONE
from meridian_resp.routing.routing import common_slot
from meridian_resp.session.outcomes import is_blocking_pop, with_last_arguments, with_less_time
from meridian_resp.session.permissions import Permissions, parse_permissions
from meridian_resp.session.registry import Flag, Group
from meridian_resp.session.replies import LongReply
from meridian_resp.session.session import InternalSession
from meridian_resp.transfer.backups import BACKUP_COMMANDS
from storage import StorageError

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable, Sequence

    from meridian_resp.routing.connections import Peer
    from meridian_resp.routing.messages import ForwardedRequest
    from meridian_resp.routing.replicas import Partition, Replicas
    from meridian_resp.session.context import Context
    from meridian_resp.session.registry import CommandSpec
    from meridian_resp.session.session import Origin, Session

#: A node's requests are paused while this many bytes are queued for it.
PEER_BYTES_MAX: Final = 8 << 20
#: Requests of a node between two checks whether the time of the tick has passed.
_REQUESTS_PER_LOOK: Final = 32
#: Slow requests end a turn after this time, however few they are. Replies and `RUNNING` are sent
#: only at the end of the tick. Each node has a turn, and all lanes share another one.
_TURN_MAX_S: Final = 0.05
#: The lanes of one client run this many bytes of arguments per tick. A partition becomes full only
#: at the end of a tick, so its whole queue would otherwise enter the log at once.
_CLIENT_TURN_BYTES: Final = 64 << 10
#: Commands without keys that a forwarded transaction may contain.
_HARMLESS: Final = frozenset({
    "asking", "echo", "ping", "publish", "select", "spublish", "time", "unwatch", "wait",
    "waitaof",
})  # fmt: skip
#: Commands that each leader executes for its partition.
FOR_PARTITIONS: Final = frozenset({"flushall", "flushdb", "keys", "randomkey", "scan"})
#: The same, but their handlers ask the partitions (search/operations.py).
FOR_INDEXES: Final = frozenset(
    {"ft.aggregate", "ft.dropindex", "ft.info", "ft.search", "ft.tagvals"}
)
WAS_SPLIT: Final = "TRYAGAIN The partition is being split"
NOT_READY: Final = "NOQUORUM the leader is still waiting for a majority; nothing was done"
#: Ends a forwarded read of a copy that would block this node. No client gets this text.
NEEDS_LEADER: Final = "NOQUORUM the read is too long for a replica"
MALFORMED: Final = "ERR The forwarded request is malformed"
TRANSFER_ENDED: Final = (
    "TRYAGAIN No key was deleted, because the partition has changed or its leader is stopping."
    " The target may have copies"
)
#: Makes WAIT ask again. No client gets this text.
_TOO_FEW_COPIES: Final = "TRYAGAIN The voters of the partition have changed"
_GLOB_SYNTAX: Final = re.compile(rb"[*?[\\]")
_ANSWERED: Final = Status.ANSWERED
_COMMAND: Final = Kind.COMMAND
_SCRIPTS: Final = Kind.SCRIPTS


def is_portable(spec: CommandSpec) -> bool:
    """Returns whether a command may be forwarded: its effect does not depend on the node."""
    if not spec.keys or spec.group is Group.PUBSUB:
        return spec.full_name in _HARMLESS or spec.full_name in BACKUP_COMMANDS
    return spec.group is not Group.TRANSACTIONS and Flag.ADMIN not in spec.flags


def check_portable(queue: list[tuple[CommandSpec, list[bytes]]], slot: int) -> None:
    """Raises CommandError if a transaction cannot run on the leader of its slot."""
    for spec, given in queue:
        try:
            is_allowed = is_portable(spec) or slot_of_pattern(spec, split_level(given)[1]) == slot
        except CommandError:
            continue  # this command fails in the same way on every node
        if not is_allowed:
            raise CommandError(
                "EXECABORT Transaction discarded because of: its keys are on another node, and "
                f"'{spec.full_name}' applies only to this node or connection"
            )


def slot_of_pattern(spec: CommandSpec, arguments: list[bytes]) -> int | None:
    """Returns the slot of all keys that KEYS or SCAN can find, if its pattern has a hash tag.

    Raises:
        CommandError: the arguments of SCAN are invalid.
    """
    pattern = b"*"
    if spec.full_name == "keys":
        pattern = arguments[1]
    elif spec.full_name == "scan":
        scan_cursor(arguments[1])
        pattern = scan_options(arguments[2:], with_type=True)[0]
    literal = _GLOB_SYNTAX.split(pattern, 1)[0]
    return None if hash_tag(literal) == literal else slot_of(literal)


class Executor(Protocol):
    """The part of the server that runs commands (`server.turns.Turns`)."""

    def execute_one(self, session: Session, arguments: list[bytes]) -> None:
        """Executes a command, if necessary over several ticks."""

    def is_late(self) -> bool:
        """Returns whether the maximum time of the tick has passed."""

    def count_read_failure(self, failure: StorageError) -> bytes:
        """Counts a request that could not read its data; returns the error reply."""


class ProxySession(InternalSession):
    """Runs one forwarded request at a time."""

    __slots__ = ("partition", "peer", "request")

    peer: Peer
    request: ForwardedRequest
    #: None for a read that any replica may answer.
    partition: Partition | None

    @property
    def origin(self) -> Origin:
        return self.peer, self.request.client

    @property
    def is_from_this_node(self) -> bool:
        return self.peer.replication is None

    def find_permissions(self) -> Permissions | None:
        """Returns the permissions for the scripts of the request. Raises CommandError."""
        try:
            return parse_permissions(self.request.user) if self.request.user else None
        except RuleError:
            raise CommandError(MALFORMED) from None

    def replace_last_arguments(self, last: Sequence[bytes]) -> None:
        """Changes the blocked request here and at its sender; see `WaitForKeys`."""
        request = self.request
        request.commands[0] = with_last_arguments(request.commands[0], last)
        self.peer.replies.append(ForwardedReply(request.number, b" ".join(last), Status.RUNNING))

    def report_write(self, partition: Partition, level: str) -> None:
        """Tells the sender that a script writes to a partition, so that WAIT covers it."""
        number, written = self.request.number, [partition.number, partition.term]
        self.peer.replies.append(ForwardedReply(number, level.encode(), Status.RUNNING, written))


class _Lane:
    """Requests of a client for a slot that cannot run yet, with their times of arrival."""

    def __init__(self) -> None:
        self.running: ProxySession | None = None
        self.running_since = 0.0
        #: When a request of the lane last ran.
        self.advanced_at = 0.0
        self.requests: deque[tuple[ForwardedRequest, float]] = deque()


class _Answer:
    """A reply that waits for its quorum. Implements `Held`."""

    __slots__ = ("_peer", "_reply")

    def __init__(self, peer: Peer, reply: ForwardedReply) -> None:
        self._peer = peer
        self._reply = reply
        peer.reply_bytes += len(reply.reply)

    def release(self) -> None:
        self._peer.reply_bytes -= len(self._reply.reply)
        self._peer.replies.append(self._reply)

    def fail(self, text: str, failed: Failed) -> None:
        self._peer.reply_bytes -= len(self._reply.reply)
        is_lost = failed.reason is Failure.LEADERSHIP_LOST
        status = Status.LEADERSHIP_LOST if is_lost else Status.ANSWERED
        self._peer.replies.append(ForwardedReply(self._reply.number, error(text), status))


class _Confirmation(_Answer):
    """The reply to `Kind.CONFIRM`. It counts the copies again, because voters may be removed."""

    __slots__ = ("_is_met",)

    def __init__(self, peer: Peer, number: int, is_met: Callable[[], bool]) -> None:
        super().__init__(peer, ForwardedReply(number, OK))
        self._is_met = is_met

    def release(self) -> None:
        super().release()
        if not self._is_met():
            self._peer.replies[-1] = ForwardedReply(self._reply.number, error(_TOO_FEW_COPIES))


_LaneKey = tuple["Peer", int, int]


class ForwardExecution:
    """Executes the requests of all peers. Implements `Outlet` for its sessions.

    Args:
        forget: cancels a session's long or blocked command.

    Attributes:
        received: unprocessed requests, by peer.
        running: sessions whose request takes several ticks.
    """

    def __init__(
        self,
        context: Context,
        replicas: Replicas,
        executor: Executor,
        *,
        forget: Callable[[Session], None],
    ) -> None:
        self._context = context
        self._replicas = replicas
        self._executor = executor
        self._forget = forget
        #: Commands that need no further check. Most requests are one of them.
        self._usual = frozenset(
            name.encode("latin-1")
            for lower, spec in context.commands.by_name.items()
            if spec.keys and not spec.subcommands and is_portable(spec)
            for name in (lower, lower.upper())
        )
        self.received: dict[Peer, deque[ForwardedRequest]] = {}
        self.running: dict[ProxySession, _LaneKey] = {}
        #: New cancellations, by peer and number. They also stay in `received`.
        self._cancels: dict[Peer, dict[int, ForwardedRequest]] = {}
        self._lanes: dict[_LaneKey, _Lane] = {}
        #: Lanes without a running request.
        self._held: dict[_LaneKey, _Lane] = {}
        #: Lanes of a stopping node that have refused a request, and so refuse all later ones.
        self._refusing: set[_LaneKey] = set()
        self._is_held_due = False
        #: A partition has room again, and the requests that wait in lanes are not retried yet.
        self.has_woken_waiters = False
        self._report_at = 0.0
        self._proxy = self._new_proxy()

    def _new_proxy(self) -> ProxySession:
        proxy = ProxySession(self._context.keyspace.databases[0], self, "cluster")
        self._context.server.change_state(proxy)
        return proxy

    # --- requests ---

    def receive(self, peer: Peer, requests: list[ForwardedRequest]) -> None:
        self.received.setdefault(peer, deque()).extend(requests)
        for request in requests:
            if request.refusal is not None and request.kind is Kind.CANCEL:
                self._cancels.setdefault(peer, {})[request.number] = request

    def refuse_unfinished(self) -> None:
        """Refuses long requests and those that have not started. No `run` may follow."""
        self.refuse_long()
        while self._held:
            key, lane = self._held.popitem()
            del self._lanes[key]
            self.receive(key[0], [request for request, _ in lane.requests])
        while self.received:
            peer, requests = self.received.popitem()
            peer.replies += [
                ForwardedReply(request.number, b"", Status.NOT_LEADER)
                for request in requests
                if request.kind not in (Kind.CANCEL, _SCRIPTS)
            ]

    def retry_held(self) -> None:
        """Lets `run` retry the requests that wait in a lane."""
        self._is_held_due |= bool(self._held)

    def report_room(self) -> None:
        """Must be called when a full partition has room again."""
        self._is_held_due = self.has_woken_waiters = bool(self._held)

    @property
    def has_work(self) -> bool:
        """Whether `run` can do something."""
        if self._is_held_due or self._cancels:
            return True
        return bool(self.received and any(map(_has_room, self.received)))

    def run(self) -> None:
        """Executes requests until the time of the tick has passed."""
        monotonic = self._context.server.monotonic
        while self._cancels:
            self._cancel_early(*self._cancels.popitem())
        if self._is_held_due:
            self._advance_held(monotonic() + _TURN_MAX_S)
        for peer, requests in list(self.received.items()):
            room = PEER_BYTES_MAX - peer.queued_bytes
            count, until = 0, monotonic() + _TURN_MAX_S
            while requests and peer.reply_bytes < room and monotonic() <= until:
                self._take(peer, requests.popleft())
                count += 1
                if not count % _REQUESTS_PER_LOOK and self._executor.is_late():
                    break
            if not requests:
                del self.received[peer]

    def _cancel_early(self, peer: Peer, cancels: dict[int, ForwardedRequest]) -> None:
        """Applies cancellations out of turn, so that no later push of another node overtakes them.

        A request that is still in `received` is tried once, unless it is cancelled with an error.
        """
        for cancel in cancels.values():
            self.cancel(peer, cancel)
        for request in self.received.get(peer, ()):
            if request.number in cancels and (refusal := cancels[request.number].refusal):
                request.refusal = refusal

    def _take(self, peer: Peer, request: ForwardedRequest) -> None:
        key = peer, request.client, request.slot
        lane = self._lanes.get(key)
        if request.refusal is not None and request.kind is Kind.CANCEL:
            self.cancel(peer, request)
        elif request.kind is _SCRIPTS:
            self._change_scripts(request.commands)
        elif lane is not None or not self._start(peer, request):
            if lane is None:
                lane = self._lanes[key] = self._held[key] = _Lane()
            lane.requests.append((request, self._context.server.monotonic()))

    def _change_scripts(self, sources: list[list[bytes]]) -> None:
        scripts = self._context.server.scripts
        if not sources:
            scripts.flush()
            return
        with suppress(CommandError):  # EVALSHA then gets NOSCRIPT, and the client sends the source
            scripts.load(sources[0][0])

    def _advance_held(self, until: float) -> None:
        self._is_held_due = self.has_woken_waiters = False
        sizes = Counter[tuple["Peer", int]]()
        for key, lane in list(self._held.items()):
            if sizes[key[:2]] <= _CLIENT_TURN_BYTES:  # the next turn begins with skipped lanes
                self._held[key] = self._held.pop(key)
            self._advance(key, lane, until, sizes)
            if lane.advanced_at > until:
                self.retry_held()
                return

    def _advance(
        self, key: _LaneKey, lane: _Lane, until: float, sizes: Counter[tuple[Peer, int]]
    ) -> None:
        """Runs the requests of a lane until one must wait, or its turn is over.

        `sizes` has the bytes that each client has run in this tick.
        """
        peer, now, count = key[0], self._context.server.monotonic(), 0
        # Answer before the sender times out. After a timeout, the sender could not tell its client
        # that the request was not executed.
        timeout_s = self._context.settings.cluster_forward_timeout_ms / 1000
        patience_s = 0.8 * timeout_s
        if peer.is_doubtful:
            lane.advanced_at = now  # this wait must not use up the patience
        while lane.requests and lane.running is None:
            request, arrived_at = lane.requests[0]
            if not _has_room(peer):
                return
            is_late = count >= _REQUESTS_PER_LOOK and self._executor.is_late()
            if is_used_up := sizes[key[:2]] > _CLIENT_TURN_BYTES:
                lane.advanced_at = now  # it must not time out behind its client's other lanes
            if is_late or is_used_up or lane.advanced_at > until:
                self._is_held_due = True
                return
            if request.kind is _COMMAND and now - arrived_at >= LEADER_WAIT_SHARE * timeout_s:
                request.count = LAST_RESORT
            if self._start(peer, request):
                lane.advanced_at, count = self._context.server.monotonic(), count + 1
                sizes[key[:2]] += sum(map(len, chain.from_iterable(request.commands)))
            elif now - max(arrived_at, lane.advanced_at) < patience_s:
                return
            else:
                peer.replies.append(ForwardedReply(request.number, error(NOT_READY)))
            lane.requests.popleft()
        del self._held[key]
        if lane.running is None:
            del self._lanes[key]

    def _start(self, peer: Peer, request: ForwardedRequest) -> bool:
        """Executes or refuses a request; returns False if it must wait in a lane."""
        if request.refusal is not None:
            null = encode(NULL_ARRAY, request.protocol)
            reply = error(request.refusal) if request.refusal else null
            peer.replies.append(ForwardedReply(request.number, reply))
            return True
        if self._refusing and (peer, request.client, request.slot) in self._refusing:
            peer.replies.append(ForwardedReply(request.number, b"", Status.NOT_LEADER))
            return True
        partition = self._replicas.by_slot[request.slot]
        if (
            partition is None
            or partition.term != request.term
            or partition.number != request.group
        ):
            if self._replicas.will_serve(request.group, request.term, request.slot):
                if not self._must_not_wait(request):
                    return False
            elif request.term != ANY_TERM or self._replicas.find_copy(request.slot) is None:
                peer.replies.append(ForwardedReply(request.number, b"", Status.NOT_LEADER))
                return True
            partition = None
        elif (partition.is_full and not self._must_not_wait(request)) or (
            peer.is_doubtful and self._is_blocking_pop(request)
        ):
            return False
        proxy = self._proxy
        proxy.peer, proxy.request, proxy.partition = peer, request, partition
        proxy.protocol, proxy.consistency = request.protocol, request.level
        commands = request.commands
        is_usual = request.kind is _COMMAND and commands and commands[0][0] in self._usual
        if is_usual and partition is not None and request.level in ALL_LEVELS:
            self._execute(proxy, commands[0])
            return True
        try:
            self._execute_unusual(proxy, request)
        except CommandError as failure:
            self._answer(proxy, error(failure.text))
        except StorageError as failure:
            self._context.effects.clear()
            self._answer(proxy, self._executor.count_read_failure(failure))
        if partition is None and peer.replies[-1:] == [_needs_leader(request)]:
            del peer.replies[-1]
            if request.term != ANY_TERM:
                return False  # this node is about to serve the partition
            peer.replies.append(ForwardedReply(request.number, b"", Status.NOT_LEADER))
        return True

    def _must_not_wait(self, request: ForwardedRequest) -> bool:
        """Whether a read at ONE would wait for a majority that this leader does not have."""
        if request.level not in ONE or request.kind is not _COMMAND or not request.commands:
            return False
        group = self._replicas.find_copy(request.slot)
        if group is None or len(group.in_sync) + 1 >= group.majority:
            return False
        try:
            flags = self._find(request.commands[0], is_portable).flags
        except CommandError:
            return False
        return Flag.READONLY in flags and Flag.SCRIPT not in flags  # scripts need the partition

    def _execute(self, proxy: ProxySession, arguments: list[bytes]) -> None:
        self._executor.execute_one(proxy, arguments)
        if proxy.replies.ready:
            self._answer(proxy, proxy.replies.ready.pop())
            return
        self._proxy = self._new_proxy()
        key = self.running[proxy] = proxy.peer, proxy.request.client, proxy.request.slot
        lane = self._lanes.setdefault(key, _Lane())
        lane.running, lane.running_since = proxy, self._context.server.monotonic()

    def _execute_unusual(self, proxy: ProxySession, request: ForwardedRequest) -> None:
        """Checks and executes any request. Raises CommandError or StorageError."""
        kind, commands, partition = request.kind, request.commands, proxy.partition
        has_one = len(commands) == 1
        if request.level not in ALL_LEVELS:
            raise CommandError(MALFORMED)
        if kind is Kind.COMMAND and has_one:
            spec = self._find(commands[0], is_portable)
            if partition is None and Flag.READONLY not in spec.flags:
                raise CommandError(NOT_READY)
            self._execute(proxy, commands[0])
        elif partition is None:
            raise CommandError(MALFORMED)
        elif kind is Kind.TRANSACTION:
            queue = [(self._find(split_level(one)[1], _may_be_queued), one) for one in commands]
            proxy.queue, proxy.queue_error = queue, False
            self._execute(proxy, [self._context.commands.names["exec"]])
            # Reset the session after EXEC, so that later requests take the plain path of dispatch.
            self._proxy.queue, self._proxy.consistency = None, ""
            self._context.server.change_state(self._proxy)
        elif kind is Kind.PARTITION and has_one:
            self._find(commands[0], lambda spec: spec.full_name in FOR_PARTITIONS | FOR_INDEXES)
            if request.count != len(partition.slots):
                raise CommandError(WAS_SPLIT)
            self._execute(proxy, commands[0])
        elif kind is Kind.VERSIONS and has_one and common_slot(commands[0]) == request.slot:
            self._replicas.use(proxy, partition, request.level, is_write=False)
            self._answer(
                proxy, OK, self._context.keyspace.look_up_versions(partition.database, commands[0])
            )
        elif kind is Kind.CONFIRM and (need := need_of_copies(partition.group, request.count)):
            core, group, peer = self._replicas.core, partition.group, proxy.peer
            is_met = partial(has_copies, core.state, group, core.state.tick, request.count)
            held = _Confirmation(peer, request.number, is_met)
            core.wait(held, [(group, need)], peer.replication)
        else:
            raise CommandError(MALFORMED)

    def _find(
        self, arguments: list[bytes], is_allowed: Callable[[CommandSpec], bool]
    ) -> CommandSpec:
        table = self._context.commands
        spec = table.find(arguments[0])
        if spec is not None and spec.subcommands and len(arguments) > 1:
            spec = table.find_subcommand(spec, arguments[1])
        if spec is None:
            raise CommandError(errors.unknown_command(arguments[0], arguments[1:]))
        if not is_allowed(spec):
            name = spec.full_name
            raise CommandError(f"ERR '{name}' is not executed for clients of other nodes")
        if len(arguments) < abs(spec.arity) or 0 < spec.arity < len(arguments):
            raise CommandError(errors.wrong_arguments(spec.full_name))
        return spec

    # --- replies ---

    def _answer(
        self, proxy: ProxySession, reply: bytes, versions: list[int] | None = None
    ) -> None:
        answer = ForwardedReply(proxy.request.number, reply, _ANSWERED, versions)
        if proxy.needs:
            peer = proxy.peer
            self._replicas.core.wait(_Answer(peer, answer), proxy.needs, peer.replication)
            proxy.needs = []
        else:
            proxy.peer.replies.append(answer)

    def report_running(self, now: float) -> None:
        """Sends `RUNNING` for long and queued requests, so that their senders keep waiting.

        A request that CLIENT PAUSE has held since its arrival times out, and so do those behind
        it. One that was already loading data waits for the end of the pause.
        """
        if now < self._report_at:
            return
        is_paused = self._context.keyspace.state.is_paused
        self._report_at = now + self._context.settings.cluster_forward_timeout_ms / 1000 / 4
        for (peer, _, _), lane in self._lanes.items():
            if (proxy := lane.running) is not None:
                if proxy.is_blocked or (is_paused and not (proxy.is_busy or proxy.loads)):
                    continue
                _report(peer, [proxy.request])
            _report(peer, [request for request, _ in lane.requests])
        for peer, requests in self.received.items():
            _report(peer, requests)

    def collect(self, sessions: Iterable[Session]) -> None:
        """Takes the replies of the long requests that have ended in this tick."""
        for session in sessions:
            if isinstance(session, ProxySession) and session.replies.ready:
                reply = session.replies.ready.pop()
                if isinstance(reply, LongReply):
                    reply = b"".join(reply.parts)
                if session.partition is None and reply == error(NEEDS_LEADER):
                    self._restart(session)  # it had to wait, for example for CLIENT PAUSE
                    continue
                self._answer(session, reply)
                self._lanes[self.running[session]].advanced_at = self._context.server.monotonic()
                self._retire(session)

    def end_tick(self, session: Session, wait_offset: int | None) -> None:
        """Does nothing: `collect` has taken the replies before the tick was appended."""

    def _retire(self, proxy: ProxySession) -> None:
        proxy.is_gone = proxy.is_closing = True
        self._forget(proxy)
        key = self.running.pop(proxy)
        lane = self._lanes[key]
        lane.running = None
        if lane.requests:
            self._held[key] = lane
            self._is_held_due = True
        else:
            del self._lanes[key]

    # --- requests that cannot go on ---

    def _restart(self, proxy: ProxySession) -> None:
        """Stops a request that has had no effect yet, and puts it back into its lane."""
        lane, request = self._lanes[self.running[proxy]], proxy.request
        now = self._context.server.monotonic()
        if proxy.is_blocked:
            spec = self._find(request.commands[0], _may_be_queued)
            if Flag.BLOCKING in spec.flags:
                left = with_less_time(spec, request.commands[0], now - lane.running_since)
                if proxy.is_from_this_node:  # the sender subtracts the time from its object, too
                    request = replace(request)
                request.commands = [left]
        lane.requests.appendleft((request, now))
        self._retire(proxy)

    def cancel(self, peer: Peer, cancel: ForwardedRequest) -> None:
        """Ends a blocking request or a waiting script, if it has arrived and has no reply yet."""
        lane = self._lanes.get((peer, cancel.client, cancel.slot))
        if lane is None:
            return
        for request, _ in lane.requests:
            if request.number == cancel.number:
                request.refusal = cancel.refusal
                self.retry_held()
        proxy = lane.running
        if proxy is not None and proxy.request.number == cancel.number:
            proxy.request.refusal = cancel.refusal
            if proxy.backlog:
                self._restart(proxy)
            else:
                refusal = None if cancel.refusal in ("", CLIENT_LEFT) else cancel.refusal
                self._context.server.unblock(proxy, refusal)

    def restart_orphans(self) -> None:
        """Stops the long requests of closed partitions, and the blocking pops of silent peers.

        A silent peer may be dead. Then each element that its clients pop would be lost.
        """
        for proxy in list(self.running):
            if proxy.partition is not None and proxy.partition.is_closed:
                self._interrupt(proxy)
            elif (
                proxy.peer.is_doubtful
                and (proxy.is_blocked or proxy.backlog)  # a paused command is in the backlog
                and self._is_blocking_pop(proxy.request)
            ):
                self._restart(proxy)

    def _is_blocking_pop(self, request: ForwardedRequest) -> bool:
        if request.kind is not _COMMAND or not request.commands:
            return False
        spec = self._context.commands.find(request.commands[0][0])
        return spec is not None and is_blocking_pop(spec, request.commands[0])

    def refuse_long(self) -> None:
        """Refuses the long requests, because a stopping node runs no slices and no tasks."""
        for proxy, key in list(self.running.items()):
            if not (proxy.is_blocked or proxy.replies.ready):
                self._refusing.add(key)
                self._interrupt(proxy)

    def _interrupt(self, proxy: ProxySession) -> None:
        if proxy.must_finish and proxy.last_command == "migrate":  # it may have sent keys
            self._answer(proxy, error(TRANSFER_ENDED))
            self._retire(proxy)
        else:
            self._restart(proxy)

    def forget_peer(self, peer: Peer) -> None:
        """Drops the requests of a connection that has ended."""
        self.received.pop(peer, None)
        for proxy in [proxy for proxy in self.running if proxy.peer is peer]:
            self._retire(proxy)
        for key in [key for key in self._held if key[0] is peer]:
            del self._held[key], self._lanes[key]


def _needs_leader(request: ForwardedRequest) -> ForwardedReply:
    return ForwardedReply(request.number, error(NEEDS_LEADER), _ANSWERED)


def _report(peer: Peer, requests: Iterable[ForwardedRequest]) -> None:
    peer.replies += [ForwardedReply(one.number, b"", Status.RUNNING) for one in requests]


def _has_room(peer: Peer) -> bool:
    return peer.reply_bytes + peer.queued_bytes < PEER_BYTES_MAX


def _may_be_queued(spec: CommandSpec) -> bool:
    """The sender forwards KEYS and SCAN if their pattern has the hash tag of the transaction."""
    return is_portable(spec) or spec.full_name in ("keys", "scan")
