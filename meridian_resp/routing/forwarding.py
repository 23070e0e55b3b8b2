"""Sends requests of this node's clients to the leaders of their slots.

A `Request` takes the place of its reply in the client's reply queue. It ends in one of these ways:

* The leader answers.
* No leader is found in time: NOQUORUM, and nothing was done.
* It was sent, but no answer comes: UNKNOWN if it may have changed data. A read is sent again.

**Order.** The requests of a client for one slot take effect in order. While a request is in
flight, the next one must take the same route. Otherwise it waits, and is called
*parked*. A node that refuses a request also refuses all later ones for the slot on that route, so
a refused request is never overtaken. Only reads at ONE can overtake each other: a replica refuses
the long ones, which then wait for a leader.

**Limits.** The *charge* of a request is its size plus the expected size of its reply. When the
charges of a client's pending requests exceed `CLIENT_BYTES_MAX`, its input is not read.
"""

import math
from typing import TYPE_CHECKING, Final, NoReturn

import trio
from attrs import frozen
from msgspec.structs import replace

from meridian_resp.commands.consistency import split_level
from meridian_resp.errors import CommandError
from meridian_resp.protocol.replies import NULL_ARRAY, error
from meridian_resp.routing.messages import (
    CLIENT_LEFT,
    LAST_RESORT,
    LEADER_WAIT_SHARE,
    ForwardedRequest,
    Kind,
    Status,
)
from meridian_resp.routing.replicas import ONE, note_write
from meridian_resp.session.outcomes import NotYet, with_last_arguments, with_less_time
from meridian_resp.session.replies import PendingReply

if TYPE_CHECKING:
    from collections.abc import Callable

    from meridian_resp.config.settings import Settings
    from meridian_resp.routing.connections import Peer
    from meridian_resp.routing.messages import ForwardedReply
    from meridian_resp.routing.routing import Route, Routing
    from meridian_resp.session.registry import CommandSpec
    from meridian_resp.session.session import Session

CLIENT_BYTES_MAX: Final = 4 << 20
#: Maximum size of the requests in flight to one node. Further requests are parked.
PEER_BYTES_MAX: Final = 16 << 20
#: Added to the charge of each request, so that the number of a client's requests is limited too.
_REQUEST_BYTES: Final = 1024
_ANSWERED: Final = Status.ANSWERED
_RUNNING: Final = Status.RUNNING
#: A long command may outlast this many leaders, for example in a rolling restart.
_REFUSALS_MAX: Final = 5
#: A leader that cannot serve refuses a blocking command sooner than this.
_SERVED_S: Final = 5.0
#: The client's node counts these errors. The leader counts all others.
_LATE_ERRORS: Final = (b"-NOQUORUM", b"-UNKNOWN", b"-CLUSTERDOWN")
STOPPING: Final = "CLUSTERDOWN This node is stopping; nothing was done"


@frozen
class ForwardingStatistics:
    """Counters of forwarded requests since the start.

    Attributes:
        answered: requests with a reply of a leader.
        retried: how often a request had to wait for another leader.
        unreachable: requests for which no leader was found.
        lost: requests that were sent, but not answered.
        waiting: pending requests.
        waiting_bytes: size of their arguments.
        stopped_clients: clients whose input is paused until some requests are answered.
    """

    answered: int
    retried: int
    unreachable: int
    lost: int
    waiting: int
    waiting_bytes: int
    stopped_clients: int


class Request(PendingReply):
    """A forwarded request. Defaults are class attributes, which cost nothing per request.

    Attributes:
        since: when it began to wait for a leader or, after it was sent, for the reply.
        previous: the client's pending request for the same slot before this one.
        route: where it is in flight; None while it is parked.
        refused_on: a route that will not execute it, except with `LAST_RESORT`.
        first_refused, refusals: since when and how often it was refused or lost.
        may_repeat: it only reads, and no later request for the slot can have taken effect.
        blocking: the command, if it may wait for keys without a time limit.
        versions: the answer to `Kind.VERSIONS`.
    """

    session: Session
    message: ForwardedRequest
    is_write: bool
    may_repeat: bool
    size: int
    charge: int
    since: float
    previous: Request | None
    route: Route | None = None
    refused_on: Route | None = None
    first_refused: float = math.inf
    refusals: int = 0
    blocking: CommandSpec | None = None
    versions: list[int] | None = None

    def find_previous(self) -> Request | None:
        """Returns the nearest preceding request for the slot that is still pending."""
        previous = self.previous
        while previous is not None and previous.is_settled:
            previous = previous.previous
        self.previous = previous
        return previous

    def forbid_repeating_earlier(self) -> None:
        previous = self.find_previous()
        while previous is not None and previous.may_repeat:
            previous.may_repeat = False
            previous = previous.find_previous()


def delay_next_command(request: Request) -> None:
    """Adds the whole limit to a request's charge, so that the client's next command waits."""
    if not request.is_settled:
        request.charge += CLIENT_BYTES_MAX
        request.session.forwarded_bytes += CLIENT_BYTES_MAX
        request.session.is_stopped = True


class Forwarding:
    """All pending requests of this node's clients.

    Args:
        mark_dirty: called with a session that has got a reply.
        request_tick: asks for a tick, at the end of which requests are sent.
        late_errors: error replies are appended to this list, for the statistics.

    Attributes:
        must_retry: parked requests should be tried again.
    """

    def __init__(
        self,
        routing: Routing,
        settings: Settings,
        *,
        monotonic: Callable[[], float],
        mark_dirty: Callable[[Session], None],
        request_tick: Callable[[], None],
        late_errors: list[tuple[Session, str]],
    ) -> None:
        self._late_errors = late_errors
        self._routing = routing
        self._routes = routing.by_slot
        self._settings = settings
        self._monotonic = monotonic
        self._mark_dirty = mark_dirty
        self._request_tick = request_tick
        self._in_flight: dict[int, Request] = {}
        self._parked: dict[int, Request] = {}
        self._blocking: dict[Session, Request] = {}
        #: Clients whose next command waits until they have no pending request.
        self._waiting: set[Session] = set()
        #: Clients whose next command waits for room, in order of arrival; True for publishers.
        self._without_room: dict[Session, bool] = {}
        #: Woken clients that had waited for a partition, each with its `command_count` then.
        self._woken: dict[Session, int] = {}
        self.must_retry = False
        self._is_stopping = self._is_leaving = False
        #: The last phase of a stop, in which no request waits for a leader.
        self._is_draining = False
        self._last_number = 0
        self._answered = self._retried = self._unreachable = self._lost = 0

    # --- sending ---

    def forward(
        self,
        session: Session,
        slot: int,
        commands: list[list[bytes]],
        level: str,
        is_write: bool,
        kind: Kind = Kind.COMMAND,
        user: bytes = b"",
        route: Route | None = None,
    ) -> Request:
        """Starts a request. The caller may still change its message until the tick ends.

        `route` replaces the leader's, unless the client has a pending request for the slot.
        """
        number = self._last_number = self._last_number + 1
        request = Request()
        request.message = ForwardedRequest(
            number,
            session.identifier,
            slot,
            3 if session.protocol == 3 else 2,
            level,
            commands,
            kind,
        )
        size = 0
        if user:
            request.message.user, size = user, len(user)
        for command in commands:
            size += sum(map(len, command))
        request.session = session
        request.size = size
        request.charge = charge = size + session.reply_bytes + _REQUEST_BYTES
        request.is_write = is_write
        request.may_repeat = not is_write
        request.since = self._monotonic()
        previous = request.previous = session.forwarded.get(slot)
        session.forwarded[slot] = request
        session.forwarded_bytes += charge
        if session.forwarded_bytes > CLIENT_BYTES_MAX:
            session.is_stopped = True
        session.replies.has_places = True
        route = route or self._routes[slot]
        if route and previous is None and route.peer.request_bytes < PEER_BYTES_MAX:
            self._send(request, route)
        else:
            self._parked[number] = request
            self._try_parked(request, request.since)
        return request

    def _send(self, request: Request, route: Route) -> None:
        message = request.message
        peer, message.group, message.term = request.route = route
        peer.requests.append(message)
        peer.request_bytes += request.size
        self._in_flight[message.number] = request
        if request.is_write:
            note_write(request.session, message.group, message.term, message.level)

    def _try_parked(self, request: Request, now: float) -> None:
        """Sends a parked request, ends it with an error, or leaves it parked."""
        message = request.message
        try:
            route = self._routes[message.slot]
            if not request.is_write and _is_for_copies(message):
                route = route or self._routing.find_copy(message.slot)
                if request.refused_on is not None and message.count != LAST_RESORT:
                    if self._has_waited_enough(request, now):
                        message = request.message = replace(message, count=LAST_RESORT)
                        request.refused_on = None
                    elif route == request.refused_on and not self._is_draining:
                        return
            if route is None or route == request.refused_on:
                if self._is_draining:
                    raise CommandError(STOPPING)
                route = None
                self._routing.expect_leader(message.slot, now)
            if now - request.since >= self._settings.cluster_forward_timeout_ms / 1000:
                raise CommandError(self._routing.no_leader(message.slot))
        except CommandError as failure:
            self._unreachable += 1
            self._end_parked(request, error(failure.text))
            return
        previous = request.find_previous()
        if route is None or (previous is not None and previous.route != route):
            return
        if route.peer.request_bytes < PEER_BYTES_MAX:
            del self._parked[message.number]
            if request.is_write:
                request.forbid_repeating_earlier()
            self._restart_clock(request, now)
            self._send(request, route)

    def _has_waited_enough(self, read: Request, now: float) -> bool:
        """Returns whether a refused read at ONE should no longer wait for a leader."""
        wait_s = LEADER_WAIT_SHARE * self._settings.cluster_forward_timeout_ms / 1000
        is_late = now - read.first_refused >= wait_s
        return is_late or not self._routing.reaches_majority(read.message.slot)

    def _restart_clock(self, request: Request, now: float) -> None:
        if request.blocking is not None:
            commands = request.message.commands
            commands[0] = with_less_time(request.blocking, commands[0], now - request.since)
        request.since = now

    def retry_parked(self) -> None:
        now = self._monotonic()
        for number in sorted(self._parked):
            self._try_parked(self._parked[number], now)
        self.must_retry = False

    # --- waiting ---

    async def wait_reply(self, request: Request) -> bytes:
        """Returns the reply of a request, which may have been started between two ticks."""
        if not request.is_settled:
            self._request_tick()
            event = trio.Event()
            request.on_settled = event.set
            await event.wait()
        return request.parts[0]

    def require_idle(self, session: Session) -> None:
        """Raises NotYet while a client has pending requests. Its command then runs again."""
        if session.forwarded:
            self._waiting.add(session)
            raise NotYet

    def wait_for_room(self, session: Session, *, is_publisher: bool = False) -> NoReturn:
        """Raises NotYet. The command runs again at `report_room`."""
        self._without_room[session] = is_publisher
        raise NotYet

    def report_room(self) -> None:
        """Must be called when a partition gets room or is overdue, or publishers may continue."""
        sessions, self._without_room = self._without_room, {}
        for session, is_publisher in sessions.items():
            if not is_publisher:
                self._woken[session] = session.command_count
            session.is_waiting = False
            self._mark_dirty(session)

    def find_woken_waiters(self) -> list[Session]:
        """Returns the clients that had waited for a partition, and still wait for their turn.

        Forgets the others. Must not be called between `report_room` and the end of its tick.
        """
        self._woken = {
            session: count
            for session, count in self._woken.items()
            if session.is_queued_to_run and session.command_count == count
        }
        return list(self._woken)

    def require_no_own_read(self, session: Session, slot: int) -> None:
        """Raises NotYet if the client's last request for a slot is reading this node's copy.

        The command runs again when all requests of the client have ended. It can then use the
        copy too. If it were forwarded now, it would go to the leader.
        """
        last = session.forwarded.get(slot)
        if last is not None and last.route and last.route == self._routing.find_own_copy(slot):
            self.require_idle(session)

    def abandon(self, request: Request) -> None:
        """Stops waiting for a request, which must not write, so that it delays no other one."""
        if request.is_settled:
            return
        if request.route is None:
            self._end_parked(request, b"")
        else:
            del self._in_flight[request.message.number]
            request.route.peer.request_bytes -= request.size
            self._settle(request, b"")

    def block(self, request: Request, spec: CommandSpec) -> None:
        """Lets a request wait at its leader without a time limit, until `end_wait`."""
        if not request.is_settled:
            request.blocking = spec
            self._blocking[request.session] = request
            if self._is_stopping or self._is_leaving:
                self.end_wait(request.session, STOPPING)

    def find_blocked(self, session: Session) -> tuple[CommandSpec, list[bytes]] | None:
        """Returns the command of a client's blocking request, with its arguments."""
        request = self._blocking.get(session)
        if request is None or request.blocking is None:
            return None
        return request.blocking, request.message.commands[0]

    def end_wait(self, session: Session, refusal: str = "") -> bool:
        """Ends a client's blocking request with an error or null; returns False if it has none."""
        request = self._blocking.pop(session, None)
        if request is None:
            return False
        if session.is_gone:
            refusal = CLIENT_LEFT
        elif not (refusal or session.is_closing):
            # A message that is still queued must get no refusal, so that the leader tries it once.
            request.message = replace(request.message)
        request.message.refusal = refusal
        request.since = self._monotonic()
        if request.route is None:
            self._end_parked(request, error(refusal) if refusal else session.encode(NULL_ARRAY))
        else:
            cancel = replace(request.message, kind=Kind.CANCEL, commands=[])
            request.route.peer.requests.append(cancel)
        self._request_tick()
        return True

    # --- replies ---

    def on_replies(self, peer: Peer, replies: list[ForwardedReply]) -> None:
        """Handles replies. Those to requests that are not in flight to this peer are ignored."""
        in_flight = self._in_flight
        bytes_before, errors_before = peer.request_bytes, len(self._late_errors)
        for answer in replies:
            request = in_flight.get(answer.number)
            if request is None or request.route is None or request.route.peer is not peer:
                continue
            if answer.status is _RUNNING:
                if answer.versions is not None and len(answer.versions) == 2:
                    level = answer.reply.decode("latin-1") or "ONE"
                    note_write(request.session, answer.versions[0], answer.versions[1], level)
                elif request.blocking is None:
                    request.since = self._monotonic()
                else:
                    commands = request.message.commands
                    commands[0] = with_last_arguments(commands[0], answer.reply.split())
                continue
            del in_flight[answer.number]
            peer.request_bytes -= request.size
            if answer.status is not _ANSWERED and (
                request.may_repeat or answer.status is Status.NOT_LEADER
            ):
                self._park_again(request)
                continue
            self._answered += 1
            if answer.versions is not None:
                request.versions = answer.versions
            self._settle(request, answer.reply)
        if self._parked:
            self.must_retry = True
            has_made_room = bytes_before >= PEER_BYTES_MAX and peer.request_bytes < bytes_before
            if has_made_room and len(self._late_errors) == errors_before:
                self._extend_parked(peer)

    def _extend_parked(self, peer: Peer) -> None:
        """Restarts the timeouts of the requests that wait for room at a healthy leader."""
        now = self._monotonic()
        for request in self._parked.values():
            route = self._routes[request.message.slot]
            if route is not None and route.peer is peer and route != request.refused_on:
                self._restart_clock(request, now)

    def _park_again(self, request: Request) -> None:
        self._retried += 1
        request.refused_on, request.route = request.route, None
        now, timeout_s = self._monotonic(), self._settings.cluster_forward_timeout_ms / 1000
        if request.blocking is not None and now - request.since > min(timeout_s, _SERVED_S):
            request.first_refused, request.refusals = now, 0  # it has waited at a working leader
        self._restart_clock(request, now)
        request.first_refused = min(request.first_refused, now)
        request.refusals += 1
        if now - request.first_refused > 2 * timeout_s and request.refusals > _REFUSALS_MAX:
            request.since = request.first_refused  # leaders keep changing, so it must time out
        self._parked[request.message.number] = request

    def _end_parked(self, request: Request, reply: bytes) -> None:
        del self._parked[request.message.number]
        self._settle(request, reply)

    def _settle(self, request: Request, reply: bytes) -> None:
        session, slot = request.session, request.message.slot
        if request.previous is not None:
            request.forbid_repeating_earlier()
        if session.forwarded[slot] is request:
            if request.previous is None:
                del session.forwarded[slot]
            else:
                session.forwarded[slot] = request.previous
        session.forwarded_bytes -= request.charge
        expected = session.reply_bytes * 7 >> 3
        session.reply_bytes = len(reply) if len(reply) > expected else expected
        if session.is_stopped and session.forwarded_bytes <= CLIENT_BYTES_MAX // 2:
            session.is_stopped = False
        if request.blocking is not None:
            self._blocking.pop(session, None)
        if session.is_waiting and not session.forwarded and session in self._waiting:
            self._waiting.remove(session)
            session.is_waiting = False
        if reply.startswith(_LATE_ERRORS):
            self._late_errors.append((session, reply[1:].decode("latin-1")))
        session.replies.settle(request, reply)
        if not session.is_gone:
            self._mark_dirty(session)

    # --- failures ---

    def excuse_pause(self, seconds: float, now: float) -> None:
        """Extends the timeouts of sent requests by a pause in which this node read no replies."""
        for request in self._in_flight.values():
            # The timeout of a blocking command keeps running.
            if request.blocking is None or request.message.refusal is not None:
                request.since = min(request.since + seconds, now)

    def check(self) -> None:
        """Gives up the requests that will get no answer, and tries the parked ones again."""
        now = self._monotonic()
        timeout_s = self._settings.cluster_forward_timeout_ms / 1000
        for request in list(self._in_flight.values()):
            assert request.route is not None
            peer, route = request.route.peer, self._routes[request.message.slot]
            is_blocked = request.blocking is not None and request.message.refusal is None
            # After an error, the client's next command would run here and overtake the request.
            is_here = peer.replication is None and not self._is_stopping
            if peer.is_closed:
                self._lose(request, "has closed the connection")
            elif peer.is_silent and route is not None and route != request.route:
                self._lose(request, "has stopped answering and was replaced")
            elif now - request.since >= (math.inf if is_blocked or is_here else timeout_s):
                request.may_repeat = False
                _cancel_script(request, peer)
                self._lose(request, f"did not answer within {timeout_s * 1000:.0f} ms")
        self.retry_parked()

    def _lose(self, request: Request, why: str) -> None:
        assert request.route is not None
        del self._in_flight[request.message.number]
        request.route.peer.request_bytes -= request.size
        if request.may_repeat:
            if not request.route.peer.is_closed:
                # This peer may lead again. Its late refusal must not count for the next attempt.
                self._last_number += 1
                request.message = replace(request.message, number=self._last_number)
            self._park_again(request)
            return
        self._lost += 1
        text = f"The leader of slot {request.message.slot} {why}"
        if request.is_write:
            self._settle(request, error(f"UNKNOWN {text}. The request may have been executed"))
        else:
            self._settle(request, error(f"CLUSTERDOWN {text}"))

    def stop_blocking(self) -> None:
        """Cancels current and future blocking requests."""
        self._is_stopping = True
        self.set_leaving(True)

    def set_leaving(self, is_leaving: bool) -> None:
        """Cancels blocking requests while this node is about to lose its links to the leaders."""
        self._is_leaving = is_leaving
        if is_leaving:
            for session in list(self._blocking):
                self.end_wait(session, STOPPING)

    def stop(self) -> None:
        """Ends the requests that could wait for long, because this server is stopping."""
        self.stop_blocking()
        self._is_draining = True
        for request in list(self._parked.values()):
            self._end_parked(request, error(STOPPING))

    def forget(self, session: Session) -> None:
        """Must be called when a client disconnects. Only its blocking request is cancelled."""
        self.end_wait(session)
        self._waiting.discard(session)
        self._without_room.pop(session, None)
        self._woken.pop(session, None)
        # Requests refer to their session, so these would be reference cycles.
        session.watch_requests.clear()
        session.replies.ready.clear()
        session.replies.waiting.clear()

    def statistics(self) -> ForwardingStatistics:
        pending = [*self._in_flight.values(), *self._parked.values()]
        return ForwardingStatistics(
            answered=self._answered,
            retried=self._retried,
            unreachable=self._unreachable,
            lost=self._lost,
            waiting=len(pending),
            waiting_bytes=sum([request.size for request in pending]),
            stopped_clients=len({one.session for one in pending if one.session.is_stopped}),
        )


def _cancel_script(request: Request, peer: Peer) -> None:
    """Asks the leader not to start a script that has timed out.

    Otherwise each retry of an endless script would need its own SCRIPT KILL. The script is not
    cancelled if the client has a later request for the slot, which may depend on it.
    """
    message = request.message
    has_script = message.kind in (Kind.COMMAND, Kind.TRANSACTION) and any(
        split_level(command)[1][0].lower().startswith((b"eval", b"fcall"))
        for command in message.commands
    )
    if has_script and request.session.forwarded[message.slot] is request:
        peer.requests.append(replace(message, kind=Kind.CANCEL, commands=[], refusal=CLIENT_LEFT))


def _is_for_copies(read: ForwardedRequest) -> bool:
    """Returns whether any replica can answer a read. Only a leader runs scripts."""
    if read.level not in ONE or read.kind is not Kind.COMMAND:
        return False
    return read.commands[0][0].lower() not in (b"eval_ro", b"evalsha_ro", b"fcall_ro")
