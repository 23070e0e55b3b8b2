"""The main process: starts and restarts workers, and distributes clients and commands.

It accepts each client and passes the socket to the next worker, so no request goes through it.
Unlike SO_REUSEPORT, this spreads few connections evenly, works for Unix sockets, and does not let
a second server share the port unnoticed.

Changes of settings and users run one at a time, first on the client's worker. That worker returns
the new settings, with which workers start from then on. So each worker either gets the command,
or starts with its result. A starting worker runs such commands before it accepts clients.
"""

import itertools
import logging
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import Final

import attrs
import trio
from msgspec.structs import replace

import meridian_resp
from cluster.transport.network import listen_failure
from meridian_resp.config.settings import Settings
from meridian_resp.config.workers import (
    SOCKETS_VARIABLE,
    local_addresses,
    worker_name,
    worker_ports,
)
from meridian_resp.server.io import listen_tcp
from meridian_resp.server.logs import set_log_level
from meridian_resp.server.signals import stop_on_signal
from meridian_resp.server.supervisor import ADDRESS_VARIABLE
from meridian_resp.workers import directories
from meridian_resp.workers.channel import (
    Accept,
    Channel,
    Message,
    Report,
    Result,
    Results,
    Run,
    Start,
    State,
    Stop,
    is_miscounted,
    pack_settings,
    unpack_settings,
)
from meridian_resp.workers.shared_commands import KILLS
from storage.os_files import require_directory

logger = logging.getLogger("meridian")

#: The pause before a restart doubles between these bounds. A long run resets it.
_PAUSE_MIN_S: Final = 0.1
_PAUSE_MAX_S: Final = 10.0
_LONG_RUN_S: Final = 60.0
#: How long clients wait for the start. Afterwards they get errors for keys that are not served.
_HOLD_S: Final = 10.0
#: How long the start waits for unserved slots. They may need an operator, and a service manager
#: would meanwhile restart a server that is not ready.
_UNSERVED_S: Final = 60.0
_REMOVED: Final = (
    "%s is no longer in the cluster, and does not serve its keys. See docs/workers.md"
)
_UNSERVED: Final = (
    "Some slots are still not served after %.0f s. Clients get errors for their keys, and can use"
    " all others. `meridian-ctl status` shows what is missing"
)
#: Time to stop beyond `shutdown-timeout`. Then a worker is killed.
_STOP_S: Final = 60.0
#: A worker without a report for this time gets no new clients, unless all are silent.
_SILENT_S: Final = 2.0
_POLL_S: Final = 0.02
#: Unanswered commands of one worker.
_CALLS_MAX: Final = 1000
#: The same limit for SCRIPT KILL and FUNCTION KILL, which a worker answers during a script.
_KILL_CALLS_MAX: Final = 2 * _CALLS_MAX
_BUSY: Final = b"-TRYAGAIN An earlier change is still running; nothing was done\r\n"
#: Imports this build, wherever it is, and nothing from the current directory.
_PROGRAM: Final = (
    "import sys; sys.path[:0] = {sys.argv.pop(1)}.difference(sys.path); "
    "from meridian_resp.__main__ import main; sys.exit(main())"
)


@attrs.define(eq=False)
class _Call:
    run: Run
    #: Set when the worker has answered or ended.
    done: trio.Event = attrs.Factory(trio.Event)
    result: Result | None = None


class _Worker:
    """One process of a worker. `state` is None until its first report."""

    def __init__(self, start: Start) -> None:
        """Starts the process. Raises OSError."""
        self.number, self.name = start.number, worker_name(start.number)
        self.state: State | None = None
        self.cluster = ""
        self.reported_s = 0.0
        self._is_closed = False
        self.calls: dict[int, _Call] = {}
        kinds = (socket.SOCK_STREAM, socket.SOCK_DGRAM, socket.SOCK_DGRAM)
        own, theirs = zip(*(socket.socketpair(type=kind) for kind in kinds), strict=True)
        numbers = [end.fileno() for end in theirs]
        environment = {**os.environ, SOCKETS_VARIABLE: ",".join(map(str, numbers))}
        environment.pop(ADDRESS_VARIABLE, None)
        root = str(Path(meridian_resp.__file__).parent.parent)
        with theirs[0], theirs[1], theirs[2]:
            # Not in a thread, whose end would kill the worker. Its own group gets no Ctrl-C.
            self.process = subprocess.Popen(
                [sys.executable, "-P", "-c", _PROGRAM, root, self.name],
                stdin=subprocess.DEVNULL, env=environment, pass_fds=numbers, process_group=0,
            )  # fmt: skip
        #: The sockets on which it gets plain clients and TLS clients.
        self.clients = own[1:]
        for end in self.clients:
            end.setblocking(False)
        self.channel = Channel(own[0])
        self.channel.send(start)

    def take(self, client: socket.socket, *, is_tls: bool) -> bool:
        """Passes a client to the worker; returns False if its queue is full or it has ended."""
        try:
            socket.send_fds(self.clients[is_tls], [b"c"], [client.fileno()])
        except OSError:
            return False
        return True

    def ask(self, run: Run) -> _Call:
        call = _Call(run)
        # A worker that is still starting has no clients, but must get changes.
        if self._is_closed or (self.state is None and not run.is_change):
            call.done.set()
        elif len(self.calls) < (_KILL_CALLS_MAX if run.name in KILLS else _CALLS_MAX):
            self.calls[run.call] = call
            self.channel.send(run)
        elif run.is_change:
            self.restart("does not answer")
            call.done.set()
        return call

    def on_result(self, result: Result) -> None:
        call = self.calls.pop(result.call)
        call.done.set()
        if self._is_closed:  # it is being killed, and its settings may lack a change
            return
        call.result = result
        if call.run.is_change and not call.run.is_first and result.reply.startswith(b"-"):
            self.restart("has refused a change")

    def restart(self, reason: str) -> None:
        logger.error("%s %s, and is restarted with the current settings", self.name, reason)
        self._is_closed = True
        self.process.kill()

    def stop(self) -> None:
        # A service manager may have sent SIGTERM too, and a second one would skip the fsync.
        if self.state is None:
            self.process.terminate()
        else:
            self.channel.send(Stop())

    def close(self) -> None:
        self.state, self._is_closed = State.STOPPING, True
        for end in self.clients:
            end.close()
        for call in self.calls.values():
            call.done.set()


class MainProcess:
    """Runs the workers of a server whose directory is locked and checked.

    Args:
        listeners: the shared sockets, each with whether it is for TLS.
        directory_id: identifies the locked directory. No worker starts if it was replaced.
    """

    def __init__(
        self,
        settings: Settings,
        listeners: Sequence[tuple[socket.socket, bool]],
        directory_id: str,
    ) -> None:
        self._settings, self._listeners, self._directory_id = settings, listeners, directory_id
        self._packed = pack_settings(settings)
        self._addresses = local_addresses(settings)
        self._secret = os.urandom(32).hex().encode()
        self._numbers = range(1, settings.workers + 1)
        self._running: dict[int, _Worker] = {}
        self._retired: set[int] = set()
        #: Workers that had left the cluster before this start, and have not reported yet.
        self._retired_before = {
            number for number in self._numbers if directories.has_retired(settings.dir, number)
        }
        self._serials, self._call_numbers = itertools.count(1), itertools.count(1)
        self._turn = 0
        self._hold_until_s = trio.current_time() + _HOLD_S
        self._changing = trio.Lock()
        self._stop_wanted = trio.Event()
        self._is_ready = False
        self._failure = ""

    async def run(self, on_ready: Callable[[], None], on_stop: Callable[[], None]) -> None:
        """Returns when all workers have stopped. Raises OSError if one could not start or stop."""
        self._require_gossip_ports()
        stop_on_signal(self._stop_wanted.set)
        async with trio.open_nursery() as workers_nursery:
            async with trio.open_nursery() as nursery:
                for number in self._numbers:
                    workers_nursery.start_soon(self._keep_running, number, workers_nursery)
                for listener, is_tls in self._listeners:
                    nursery.start_soon(self._hand_out, listener, is_tls)
                nursery.start_soon(self._wait_ready, on_ready)
                await self._stop_wanted.wait()
                nursery.cancel_scope.cancel()
            on_stop()
            for worker in self._running.values():
                worker.stop()
            with trio.move_on_after(self._settings.shutdown_timeout_s + _STOP_S):
                await _poll(lambda: not self._running)
            for worker in self._running.values():
                worker.process.kill()
        if self._failure:
            raise OSError(self._failure)

    def reopen_logs(self) -> None:
        """Passes SIGHUP on. A worker that is still starting may have no handler for it."""
        for worker in list(self._running.values()):
            if worker.state is not None:
                worker.process.send_signal(signal.SIGHUP)

    def _require_gossip_ports(self) -> None:
        """Raises OSError if one is taken. The other workers could join the cluster that has it."""
        host = self._addresses[0]
        for number in self._numbers:
            port = worker_ports(self._settings, number)["gossip-port"]
            try:
                listen_tcp(host, port, backlog=0, keepalive_s=lambda: 0).close()
            except OSError as failure:
                place = f"for {worker_name(number)} on {host} port {port}"
                raise listen_failure(
                    failure, place, port_option="gossip-port", address_option="gossip-bind"
                ) from None

    def _fail(self, reason: str) -> None:
        self._failure = self._failure or reason
        self._stop_wanted.set()

    async def _wait_ready(self, on_ready: Callable[[], None]) -> None:
        count = len(self._numbers)

        def are_all(workers: list[_Worker]) -> bool:
            # If all were removed, the server keeps running, so that an operator can reach them.
            removed = self._in_state(State.REMOVED) if workers else []
            return len(workers) + len(removed) + len(self._retired) == count

        await _poll(lambda: are_all(self._members()))
        with trio.move_on_after(_UNSERVED_S) as waiting:
            await _poll(lambda: are_all(self._in_state(State.READY)))
        await _poll(lambda: are_all(self._members()))
        members = self._members()
        if len({worker.cluster for worker in members}) != 1:
            found = ", ".join(f"{worker.name} is in {worker.cluster}" for worker in members)
            self._fail(f"the workers are not in one cluster: {found or 'all have left it'}")
            return
        if waiting.cancelled_caught:
            logger.warning(_UNSERVED, _UNSERVED_S)
        self._is_ready = True
        on_ready()

    def _members(self) -> list[_Worker]:
        """Returns the workers that have a cluster map."""
        listening = self._in_state(State.LISTENING)
        return self._in_state(State.READY) + [worker for worker in listening if worker.cluster]

    def _in_state(self, state: State) -> list[_Worker]:
        return [worker for worker in self._running.values() if worker.state is state]

    # --- processes ---

    async def _keep_running(self, number: int, nursery: trio.Nursery) -> None:
        pause_s, name = _PAUSE_MIN_S, worker_name(number)
        while not self._stop_wanted.is_set():
            began_s, code = trio.current_time(), 1
            try:
                require_directory(self._settings.dir, self._directory_id)
                directories.require_present(self._settings.dir, number)
                code = await self._run_once(number, nursery)
                how = f"was ended by signal {-code}" if code < 0 else f"has exited with {code}"
            except OSError as failure:
                how = f"cannot start: {failure}"
            if code == 0:  # SHUTDOWN, or SIGTERM to this worker
                self._stop_wanted.set()
            elif self._stop_wanted.is_set():
                if code != -signal.SIGTERM:  # before it had a handler
                    self._fail(f"{name} {how} while stopping")
            elif code > 0 and not self._is_ready:
                self._fail(f"{name} {how}")
            else:
                if trio.current_time() - began_s > _LONG_RUN_S:
                    pause_s = _PAUSE_MIN_S
                logger.error("%s %s. It is started again in %.1f s", name, how, pause_s)
                with trio.move_on_after(pause_s):
                    await self._stop_wanted.wait()
                pause_s = min(2 * pause_s, _PAUSE_MAX_S)

    async def _run_once(self, number: int, nursery: trio.Nursery) -> int:
        """Runs one process of a worker; returns its exit code. Raises OSError."""
        start = Start(
            meridian_resp.__version__, os.getpid(), number, next(self._serials), self._packed,
            self._addresses, self._secret,
        )  # fmt: skip
        worker = self._running[number] = _Worker(start)
        try:
            await worker.channel.run(partial(self._on_message, worker, nursery))
            worker.close()
            await _poll(lambda: worker.process.poll() is not None)
            return worker.process.returncode
        finally:
            del self._running[number]

    def _on_message(self, worker: _Worker, nursery: trio.Nursery, message: Message) -> None:
        match message:
            case Report(State.STOPPING):
                worker.state = State.STOPPING
                self._stop_wanted.set()
            case Report(state, cluster):
                if worker.state is None:
                    worker.channel.send(Accept())
                if state is not worker.state:
                    self._mark(worker, is_retired=state is State.RETIRED)
                    if state is State.REMOVED:
                        logger.warning(_REMOVED, worker.name)
                worker.state, worker.cluster = state, cluster
                worker.reported_s = trio.current_time()
            case Run():
                nursery.start_soon(self._run_on_all, worker, message)
            case Result():
                worker.on_result(message)

    def _mark(self, worker: _Worker, *, is_retired: bool) -> None:
        try:
            require_directory(self._settings.dir, self._directory_id)
            directories.mark(self._settings.dir, worker.number, is_retired=is_retired)
        except OSError as failure:
            self._fail(f"cannot record the state of {worker.name}: {failure}")
        self._retired.discard(worker.number)
        self._retired_before.discard(worker.number)
        if is_retired:
            self._retired.add(worker.number)
            logger.warning("%s has left the cluster, has no keys and gets no clients", worker.name)

    # --- clients ---

    async def _hand_out(self, listener: socket.socket, is_tls: bool) -> None:
        while True:
            await trio.lowlevel.wait_readable(listener)
            try:
                client, _ = listener.accept()
            except BlockingIOError, ConnectionAbortedError:  # any peer can cause the latter
                continue
            except OSError as failure:
                logger.warning("A connection could not be accepted: %s", failure)
                await trio.sleep(1)
                continue
            with client:
                await _poll(partial(self._pass_on, client, is_tls=is_tls))

    def _pass_on(self, client: socket.socket, *, is_tls: bool) -> bool:
        if not self._is_ready and trio.current_time() < self._hold_until_s:
            return False
        first, second = self._in_state(State.READY), self._in_state(State.LISTENING)
        left = self._in_state(State.REMOVED) + self._in_state(State.RETIRED)
        if len(left) == len(self._numbers):  # errors are better than waiting forever
            first = left
        # A restarted worker might not become ready while another one is silent.
        workers = _without_silent(first) or _without_silent(second) or first or second
        for _ in workers:
            self._turn += 1
            if workers[self._turn % len(workers)].take(client, is_tls=is_tls):
                return True
        return False

    # --- commands ---

    async def _run_on_all(self, origin: _Worker, request: Run) -> None:
        run = replace(request, call=next(self._call_numbers))
        first = replace(run, is_first=True)
        if not run.is_change:
            results = await self._collect(origin, origin.ask(first), run)
            with trio.move_on_after(run.timeout_s / 2):
                while results.is_miscounted and not (results.down or results.late):
                    await trio.sleep(_POLL_S)
                    run = replace(run, call=next(self._call_numbers))
                    call = origin.ask(replace(run, is_first=True))
                    results = await self._collect(origin, call, run)
        else:
            results = Results(0, {origin.number: _BUSY})
            with trio.move_on_after(run.timeout_s):
                async with self._changing:
                    # The others must follow even if the first worker answers late.
                    with trio.CancelScope(shield=True):
                        results = await self._change(origin, first, run)
        origin.channel.send(replace(results, call=request.call))

    async def _change(self, origin: _Worker, first: Run, run: Run) -> Results:
        call = origin.ask(first)
        await call.done.wait()
        if call.result is None or not call.result.settings:
            return Results(0, {origin.number: call.result.reply if call.result else _BUSY})
        self._packed = call.result.settings
        self._settings = unpack_settings(self._packed)
        set_log_level(self._settings)
        return await self._collect(origin, call, run)

    async def _collect(self, origin: _Worker, first: _Call, run: Run) -> Results:
        """Sends a command to all workers but `origin`, and waits for all replies."""
        calls = {origin.number: first}
        calls |= {n: one.ask(run) for n, one in self._running.items() if one is not origin}
        with trio.move_on_after(run.timeout_s):
            for call in calls.values():
                await call.done.wait()
        replies = {number: call.result.reply for number, call in calls.items() if call.result}
        late = [number for number, call in calls.items() if not call.done.is_set()]
        down = set(self._numbers).difference(replies, late, self._retired, self._retired_before)
        answered = [call.result for call in calls.values() if call.result]
        is_estimate = any(result.is_estimate for result in answered)
        return Results(0, replies, sorted(down), late, is_miscounted(answered), is_estimate)


def _without_silent(workers: list[_Worker]) -> list[_Worker]:
    recent_s = trio.current_time() - _SILENT_S
    return [worker for worker in workers if worker.reported_s > recent_s]


async def _poll(condition: Callable[[], bool]) -> None:
    while not condition():  # noqa: ASYNC110 (exits and full sockets have no events)
        await trio.sleep(_POLL_S)
