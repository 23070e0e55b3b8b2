"""What a worker has beyond a cluster node: the channel to the main process, and its clients."""

import ctypes
import errno
import itertools
import logging
import os
import signal
import socket
from collections.abc import Callable, Generator
from functools import partial
from typing import TYPE_CHECKING, Final

import attrs
import trio

from cluster.slots import SLOT_COUNT, SlotSet
from meridian_resp import __version__
from meridian_resp.commands.access_checks import refuse_request
from meridian_resp.config.component_options import seed_endpoints
from meridian_resp.config.errors import StartError
from meridian_resp.config.workers import (
    SOCKETS_VARIABLE,
    become_worker,
    machines_needed,
    worker_name,
)
from meridian_resp.errors import CommandError
from meridian_resp.protocol.replies import OK, encode, error
from meridian_resp.routing.replicas import count_stored_keys
from meridian_resp.server.io import SocketListener
from meridian_resp.session.outcomes import Later, Outcome, Slices, WaitForKeys
from meridian_resp.session.session import InternalSession
from meridian_resp.workers.channel import (
    Accept,
    Channel,
    Message,
    Report,
    Result,
    Results,
    Run,
    State,
    Stop,
    pack_settings,
    read_start,
    unpack_settings,
)
from meridian_resp.workers.shared_commands import KEYSPACE_TITLE, KILLS, RULES, is_for_one_worker
from storage import StorageError

if TYPE_CHECKING:
    from cluster.node import ClusterNode
    from cluster.options import ClusterOptions
    from meridian_resp.config.settings import Settings
    from meridian_resp.protocol.replies import Reply
    from meridian_resp.server.node import Node
    from meridian_resp.session.context import Context
    from meridian_resp.session.handlers import Handler
    from meridian_resp.session.session import Session

logger = logging.getLogger("meridian")

_PR_SET_PDEATHSIG: Final = 1
#: Each start of a worker has this many client ids, so that an id names one client of the server.
_CLIENT_IDS: Final = 10**10
#: How often the state is checked, before and after the worker is ready.
_STARTING_S: Final = 0.05
_READY_S: Final = 0.5
#: May be refused on the shared port. SYNC would send only a part of the keys.
_FOR_ONE: Final = ("monitor", "sync", "psync", "client|tracking")


class _PassedClients(socket.socket):
    """Acts as a listening socket, but gets its connections from the main process."""

    def accept(self) -> tuple[socket.socket, tuple[str, int]]:
        _, numbers, _, _ = socket.recv_fds(self, 1, 1)
        if not numbers:
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE))
        client = socket.socket(fileno=numbers[0])
        try:
            return client, client.getpeername()
        except OSError:  # the client has left
            client.close()
            raise BlockingIOError from None


@attrs.frozen
class Assignment:
    """What a worker has got from the main process."""

    settings: Settings
    serial: int
    channel: socket.socket
    plain_clients: socket.socket
    tls_clients: socket.socket

    def listener(self, *, is_tls: bool) -> SocketListener:
        clients = self.tls_clients if is_tls else self.plain_clients
        clients.setblocking(False)
        return SocketListener(clients, keepalive_s=lambda: self.settings.tcp_keepalive_s)

    def adjust(self, options: ClusterOptions) -> ClusterOptions:
        """Lets a new cluster wait for all workers of this machine, and for the other machines."""
        server = self.settings.as_configured()
        # A single worker gets `cluster-bootstrap` itself, and waits briefly for the seeds.
        ignores_seeds = server.cluster_bootstrap and server.workers > 1
        bootstrap = attrs.evolve(
            options.control.bootstrap,
            members_min=server.workers,
            machines_min=machines_needed(server),
            seeds=frozenset(() if ignores_seeds else seed_endpoints(server)),
        )
        return attrs.evolve(options, control=attrs.evolve(options.control, bootstrap=bootstrap))


def take_assignment() -> Assignment:
    """Must be called first in a worker. From then on, the end of the main process kills it.

    Raises:
        StartError: the main process has ended, or is another release.
    """
    if ctypes.CDLL(None).prctl(_PR_SET_PDEATHSIG, ctypes.c_ulong(signal.SIGKILL)):
        raise StartError(("this worker cannot be tied to the main process",))
    numbers = [int(number) for number in os.environ.pop(SOCKETS_VARIABLE).split(",")]
    channel = socket.socket(fileno=numbers[0])
    start = read_start(channel)
    if start is None or start.parent != os.getppid():
        raise StartError(("the main process has ended",))
    if start.version != __version__:
        raise StartError(("another release was installed; restart the whole server",))
    settings = unpack_settings(start.settings)
    become_worker(settings, start.number, addresses=start.addresses, secret=start.secret)
    plain, tls = (_PassedClients(fileno=number) for number in numbers[1:])
    return Assignment(settings, start.serial, channel, plain, tls)


@attrs.define(eq=False)
class _Call:
    """A client's command that is running on all workers."""

    session: Session
    done: trio.Event = attrs.Factory(trio.Event)
    results: Results | None = None
    #: The command has closed its own connection, which must wait for the reply.
    closes: bool = False


class Worker:
    """Connects a node to the main process, and wraps the handlers of `shared_commands`."""

    def __init__(self, assignment: Assignment, node: Node, cluster: ClusterNode) -> None:
        self.assignment = assignment
        self._node, self._cluster = node, cluster
        self._channel = Channel(assignment.channel)
        self._state = State.LISTENING
        self._must_stop = False
        self._calls: dict[int, _Call] = {}
        self._call_numbers = itertools.count(1)
        self._session = InternalSession(node.keyspace.databases[0], node.output, "main process")
        node.registry.last_identifier = assignment.serial * _CLIENT_IDS
        for name, runnable in node.runnables.by_full_name.items():
            if name in RULES:
                runnable.handler = partial(self._on_all, name, runnable.handler)
            elif name in _FOR_ONE or name.startswith("cluster|"):
                runnable.handler = partial(self._on_one, name, runnable.handler)

    async def run(self) -> None:
        """Serves the main process until cancelled."""
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._report_changes)
            on_message = partial(self._on_message, nursery)
            poll = partial(self._serve_during_script, on_message)
            self._node.busy.pollers.append(poll)
            try:
                await self._channel.run(on_message)
            finally:
                self._node.busy.pollers.remove(poll)

    def report_stop(self) -> None:
        """Lets the other workers stop too."""
        self._state = State.STOPPING
        self._channel.send(Report(self._state))

    async def _report_changes(self) -> None:
        reported = None
        while self._state is not State.STOPPING:
            self._state, current = self._find_state(), self._cluster.map()
            report = Report(self._state, str(current.cluster) if current else "")
            if report != reported:
                reported = report
                self._channel.send(report)
                if report.state is State.READY and current is not None:
                    self._check_copies(current.replicas)
            elif self._channel.is_idle:
                self._channel.send(report)
            if self._state is State.RETIRED:
                self._release_clients()
            await trio.sleep(_STARTING_S if self._state is State.LISTENING else _READY_S)

    def _release_clients(self) -> None:
        """Closes the clients of the shared ports, so that they reconnect to another worker."""
        for session in self._node.sessions():
            # `meridian-ctl decommission --wait` may be connected here, and does not reconnect.
            # It sends only these commands.
            is_operator = session.last_command.startswith(("meridian", "config|get"))
            if not (session.is_direct or session.is_closing or is_operator):
                self._node.output.close_after_output(session, "this worker has left the cluster")
                self._node.output.request_tick()

    def _find_state(self) -> State:
        node, current = self._node, self._cluster.map()
        assert node.serving is not None
        if current is None:
            if not self._cluster.is_detached:
                return State.LISTENING
            has_keys = count_stored_keys(node.engine, node.keyspace)
            return State.REMOVED if has_keys else State.RETIRED
        # It stays ready, because the failure of one worker must not take clients from the others.
        if self._state is State.READY or not (
            node.serving.replicas.map is None
            or node.serving.routing.leaderless
            or current.unassigned_slots()
            or node.functions.store.is_sharing
            or node.search.store.is_sharing
        ):
            return State.READY
        return State.LISTENING

    def _check_copies(self, copies: int) -> None:
        settings = self._node.settings
        if settings.worker == 1 and copies < settings.cluster_replicas:
            text = "cluster-replicas is %d, but the cluster was formed with %d and keeps that"
            logger.warning(text, settings.cluster_replicas, copies)

    # --- commands of this worker's clients ---

    def _on_one(
        self, name: str, handler: Handler, context: Context, arguments: list[bytes]
    ) -> Outcome:
        is_shared = not (context.script_client or context.session).is_direct
        if is_shared and is_for_one_worker(name, arguments):
            command, settings = name.replace("|", " ").upper(), context.settings
            if name == "client|tracking":
                raise CommandError(
                    "ERR REDIRECT cannot be used on the port that workers share, because the other"
                    " connection may have another worker. Use RESP3 without REDIRECT"
                )
            raise CommandError(
                f"ERR {command} applies to one worker. Send it to that worker's own port, such as"
                f" {settings.port or settings.tls_port} for {worker_name(settings.worker)}"
            )
        return handler(context, arguments)

    def _on_all(
        self, name: str, handler: Handler, context: Context, arguments: list[bytes]
    ) -> Outcome:
        rule, session = RULES[name], context.script_client or context.session
        is_atomic = context.server.is_in_transaction
        if (
            (session.is_direct and not rule.is_change)
            or (name == "info" and is_atomic)
            or (name in KILLS and context.server.scripts.is_running)
            or (name == "acl|log" and arguments[-1].upper() != b"RESET")
        ):
            return handler(context, arguments)
        if is_atomic:
            raise CommandError(
                "ERR A transaction or script cannot reach the other workers. Send"
                f" {name.replace('|', ' ').upper()} on its own"
            )
        assert self._node.serving is not None
        self._node.serving.forwarding.require_idle(session)
        call, number = _Call(session), next(self._call_numbers)
        run = Run(number, name, arguments, number, rule.timeout_s, rule.is_change)

        async def work() -> None:
            self._calls[number] = call
            try:
                self._channel.send(run)
                await call.done.wait()
            finally:
                del self._calls[number]

        def conclude() -> Reply:
            assert call.results is not None
            if call.closes:
                context.server.close_session(session)
            return rule.reply(call.results)

        return Later(work, conclude=conclude)

    # --- messages of the main process ---

    def _serve_during_script(self, on_message: Callable[[Message], None]) -> None:
        """Takes the place of the channel's tasks, which cannot run until the script ends."""
        self._channel.receive(on_message)
        self._channel.flush()
        if self._must_stop:
            self._node.scripts.abandon()

    def _on_message(self, nursery: trio.Nursery, message: Message) -> None:
        match message:
            case Accept():
                self._node.turns.run_soon(self._node.listeners.resume)  # after earlier commands
            case Stop():
                self._must_stop = True
                self._node.shutdown()
            case Results() if call := self._calls.get(message.call):
                call.results = message
                call.done.set()
            case Run() if message.name in KILLS:
                self._channel.send(Result(message.call, self._kill(message.name)))
            case Run():
                # Commands run within a tick, in the order of their arrival.
                outcomes, outcome = trio.open_memory_channel[Result | Slices | Later](1)
                self._node.turns.run_soon(lambda: outcomes.send_nowait(self._execute(message)))
                nursery.start_soon(self._answer, message, outcome)

    def _kill(self, name: str) -> bytes:
        """Does not wait for a tick, because the script delays the next one."""
        try:
            self._node.scripts.kill(is_function=name == "function|kill")
        except CommandError as failure:
            return error(failure.text)
        return OK

    def _execute(self, run: Run) -> Result | Slices | Later:
        context, call = self._node.context, self._calls.get(run.origin) if run.is_first else None
        context.enter(self._session if call is None else call.session)
        runnable = self._node.runnables.by_full_name[run.name]
        try:
            if run.is_change and run.is_first:
                self._require_permission(run, call)
            if run.name == "dbsize" and self._state is State.LISTENING:
                raise CommandError("CLUSTERDOWN Not all keys are served yet")
            outcome = runnable.spec.handler(context, run.arguments)
        except Exception as failure:
            refusal = self._node.dispatcher.fail(runnable, failure)
            assert refusal is not None, "these commands load no data"
            return Result(run.call, refusal)
        if call is not None and call.session.is_closing and not call.session.is_gone:
            call.session.is_closing, call.closes = False, True
        assert not isinstance(outcome, WaitForKeys)
        if isinstance(outcome, (Slices, Later)):
            return outcome
        settings = pack_settings(context.settings) if run.is_change and run.is_first else b""
        reply = bytes(encode(outcome, 2))  # msgspec refuses subclasses, such as LastingReply
        if run.name == "dbsize" or (run.name == "info" and KEYSPACE_TITLE.encode() in reply):
            return self._with_slots(run, reply)
        return Result(run.call, reply, settings)

    def _require_permission(self, run: Run, call: _Call | None) -> None:
        """A change waits for earlier ones, which may have deleted or restricted its user."""
        if call is None or call.session.is_gone:
            raise CommandError("ERR The client was disconnected")
        session, spec = call.session, self._node.runnables.by_full_name[run.name].spec
        if session.permissions and (
            refusal := refuse_request(self._node.context, session, spec, run.arguments)
        ):
            raise CommandError(refusal)

    def _with_slots(self, run: Run, reply: bytes) -> Result:
        assert self._node.serving is not None
        replicas, wanted = self._node.serving.replicas, 0
        if (current := replicas.map) and len(current.members) <= self._node.settings.workers:
            machines = {member.machine for member in current.members.values()}
            wanted = SLOT_COUNT - len(current.unassigned_slots()) if len(machines) == 1 else 0
        served = replicas.served.values()
        slots = str(SlotSet.union(partition.slots for partition in served))
        is_estimate = any(partition.group.log.is_estimate for partition in served)
        return Result(run.call, reply, slots=slots, slots_wanted=wanted, is_estimate=is_estimate)

    async def _answer(
        self, run: Run, outcomes: trio.MemoryReceiveChannel[Result | Slices | Later]
    ) -> None:
        outcome = await outcomes.receive()
        if not isinstance(outcome, Result):
            work = outcome.work() if isinstance(outcome, Later) else _finish(outcome.steps)
            try:
                outcome = Result(run.call, encode(await work, 2))
            except StorageError as failure:
                outcome = Result(run.call, error(f"ERR {failure}"))
        self._channel.send(outcome)


async def _finish(steps: Generator[None, None, Reply]) -> Reply:
    try:
        while True:
            next(steps)
            await trio.lowlevel.checkpoint()
    except StopIteration as stop:
        reply: Reply = stop.value
        return reply
