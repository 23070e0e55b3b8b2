"""Commands that take longer than a tick: in slices on the reactor, or in their own tasks.

In both cases the client's later commands wait (`Session.is_busy`), so replies stay in order. As
in Redis, a command finishes even if the input ends, unless it only waits. If the client is
killed, its slices are dropped and its task is cancelled. After a reset of the connection, only a
read in slices is dropped, and only if no command waits behind it.
"""

import gc
import itertools
import math
import time
from collections import deque
from collections.abc import Callable, Generator
from contextlib import ExitStack
from typing import TYPE_CHECKING, Final, Protocol

import attrs
import trio

from meridian_resp.commands.consistency import split_level
from meridian_resp.commands.key_extraction import keys_of
from meridian_resp.errors import CommandError
from meridian_resp.keyspace.jobs import NextTick
from meridian_resp.protocol.replies import error
from meridian_resp.server.faults import report_fault
from meridian_resp.session.outcomes import Later, RunAgain, Slices, is_blocking_pop
from meridian_resp.session.registry import WRITING
from meridian_resp.session.replies import MUTED
from meridian_resp.session.session import ReplyMode, Session
from storage.errors import CorruptionError, StorageError

if TYPE_CHECKING:
    from meridian_resp.keyspace.jobs import Job, NotInMemory
    from meridian_resp.protocol.replies import Reply
    from meridian_resp.server.accounting import Accounting
    from meridian_resp.server.blocked_clients import BlockedClients, BlockedCommand
    from meridian_resp.server.output import Output
    from meridian_resp.session.context import Context
    from meridian_resp.session.registry import CommandSpec


#: The garbage collector counts containers, not their items. Long work can fill a few lists with a
#: million items, which the collector would then visit at once. So it is forced to run after
#: this many ticks.
_COLLECTION_PERIOD_TICKS: Final = 4
#: Loads that a command may wait for in vain, besides one for each of its keys.
_WASTED_LOADS_MAX: Final = 3
#: If the input ends this soon after a load began, the client is assumed to wait for its reply, as
#: `nc -N` does.
_HALF_CLOSE_S: Final = 0.05


class TurnsPort(Protocol):
    """How a long command hands its session back to `Turns`."""

    def run_soon(self, work: Callable[[], None]) -> None:
        """Calls a function in the next tick."""

    def queue_to_run(self, session: Session) -> None:
        """Gives a session with a backlog a turn in the next tick."""

    def resume(self, session: Session) -> None:
        """Continues with a session's commands after its long command has ended."""


@attrs.define(eq=False)
class Load:
    """Loads data for a session's next command, or for its blocked command.

    Attributes:
        subject: see `NotInMemory`.
        number: increases in the order of arrival.
    """

    session: Session
    steps: Generator[None]
    job: Job | None
    subject: object
    number: int
    blocked: BlockedCommand | None = None
    _arguments: list[bytes] | None = None

    @property
    def must_wait(self) -> bool:
        """Whether this load waits for its job. Only a blocked command waits for a stalled job."""
        job = self.job
        return job is not None and job.must_wait and not (job.is_stalled and self.blocked is None)

    def is_needed(self) -> bool:
        """Returns whether the command that needs the data has yet to run.

        Must be called after each tick, because the first call records which command that is.
        """
        session = self.session
        if session.is_closing or session.backlog_at >= len(session.backlog):
            return False
        if self._arguments is None:
            self._arguments = session.backlog[session.backlog_at]
        return session.backlog[session.backlog_at] is self._arguments


@attrs.define(eq=False)
class Wait:
    """A running WAIT or WAITAOF.

    Attributes:
        timeout: cancelling it makes the command reply with what it has found so far.
        refusal: an error that replaces this reply.
    """

    timeout: trio.CancelScope = attrs.field(factory=trio.CancelScope)
    refusal: bytes | None = None


_Work = Slices | Load


class LongCommands:
    """Runs long commands. `step` is called in every tick; `run` owns the nursery of the tasks."""

    def __init__(self, context: Context, output: Output, accounting: Accounting) -> None:
        self._context = context
        self._accounting = accounting
        self._output = output
        #: Replies of commands that have ended, to be sent in this tick.
        self.ended: list[tuple[Session, Reply | RunAgain]] = []
        #: Work in slices, one slice per tick each.
        self.slices: deque[tuple[Session, _Work]] = deque()
        self._loading: set[BlockedCommand] = set()
        self._numbers = itertools.count()
        #: Consecutive ticks that have left work in `slices`.
        self._busy_ticks = 0
        # The channel needs no bound, because each client has at most one such command.
        self._tasks, self._started = trio.open_memory_channel[tuple[Session, Later]](float("inf"))
        self._scopes: dict[Session, trio.CancelScope] = {}
        self.waits: dict[Session, Wait] = {}

    def start(self, session: Session, work: Slices | Later) -> None:
        """Starts a long command of a session that is marked busy."""
        session.must_finish = isinstance(work, Slices) or not work.is_wait
        session.is_blocked = not session.must_finish
        if isinstance(work, Slices):
            self.slices.append((session, work))
        else:
            if work.can_time_out:
                self.waits[session] = Wait()
            self._tasks.send_nowait((session, work))

    def load(self, session: Session, missing: NotInMemory) -> None:
        """Loads data for a session's next command, then lets it run again."""
        load = self._new_load(session, missing)
        self._context.keyspace.jobs.add_waiter(missing, load.is_needed)
        if not isinstance(missing, NextTick):
            if not session.loads:
                session.loading_since_s = self._context.server.monotonic()
                session.loading_since_tick = self._context.ticks
            session.loads += (missing.job,)
            self._context.server.change_state(session)
        self.slices.append((session, load))

    def load_for_blocked(
        self, blocked: BlockedClients, command: BlockedCommand, missing: NotInMemory
    ) -> None:
        """Loads data for a command that stays blocked, then makes its keys ready again."""
        if command not in self._loading:
            self._loading.add(command)
            command.session.loads += (missing.job,)
            load = self._new_load(command.session, missing, command)
            if load.job is not None:
                # Ends with the load, or the job would keep its error while the command is blocked.
                load.job.waiters.append(
                    lambda: command in self._loading and blocked.is_waiting(command)
                )
            self.slices.append((command.session, load))

    def _new_load(
        self, session: Session, missing: NotInMemory, blocked: BlockedCommand | None = None
    ) -> Load:
        number = next(self._numbers)
        return Load(session, missing.load, missing.job, missing.subject, number, blocked)

    def forget_loads(self, session: Session) -> None:
        """Clears the loads of a command that has ended, so that the next one starts without."""
        if session.loads:
            session.loads = ()
            self._context.server.change_state(session)

    def abandons_pop(self, session: Session) -> bool:
        """Returns whether the end of a session's input cancels its next command.

        It cancels a blocking pop that a load or lock delays, because the element would be lost.
        An early end is recorded in the session, so that it cancels nothing later.
        """
        has_next = session.backlog_at < len(session.backlog)
        is_delayed = session.is_waiting or session.is_parked or session.is_queued_to_run
        if not (is_delayed and session.loads and has_next):
            return False
        # A slow tick may have kept the server from seeing the end sooner.
        is_first_look = self._context.ticks <= session.loading_since_tick + 1
        waited_s = self._context.server.monotonic() - session.loading_since_s
        if is_first_look or waited_s < _HALF_CLOSE_S:
            session.loading_since_s = math.inf  # the end is reported again during a second load
            return False
        _, arguments = split_level(session.backlog[session.backlog_at])
        spec = self._context.commands.find(arguments[0])
        return spec is not None and is_blocking_pop(spec, arguments)

    def forget(self, session: Session) -> None:
        """Stops the work for a session that is being closed."""
        self.waits.pop(session, None)
        scope = self._scopes.pop(session, None)
        if scope is not None:
            scope.cancel()

    @property
    def has_work(self) -> bool:
        """Whether the next tick must run a slice or send a reply."""
        return bool(self.ended or (self.slices and self._has_slice()))

    @property
    def may_run_extra_slices(self) -> bool:
        """Whether a tick that starts no commands should run slices.

        It should not while a finished job holds locks or an error, because its command needs a
        turn first. Waiting writers would cancel the job as stalled, and a blocked command would
        repeat the failed load.
        """
        jobs = self._context.keyspace.jobs.by_name.values()
        needs_turn = any(job.is_done and (job.locks or job.failure) for job in jobs)
        return self._has_slice() and not needs_turn

    def _has_slice(self) -> bool:
        return any(isinstance(work, Slices) or not work.must_wait for _, work in self.slices)

    def fail_tick(self, refusal: bytes) -> None:
        """Ends the commands in slices, which may have read changes that are now undone."""
        for session, work in list(self.slices):
            if isinstance(work, Slices):
                self.slices.remove((session, work))
                work.steps.close()
                self.end(session, refusal)

    def end(self, session: Session, reply: Reply | RunAgain) -> None:
        """Queues the reply for the end of the tick, when the session's next commands may run."""
        if isinstance(reply, RunAgain):
            session.is_blocked_here = False  # no reply is due, so the end of the input drops it
        self.ended.append((session, reply))

    def complete_ended(self, turns: TurnsPort) -> None:
        """Replies to all commands that have ended, including those that end during this call."""
        while self.ended:
            ended, self.ended = self.ended, []
            for session, reply in ended:
                self._complete(turns, session, reply)

    # --- slices ---

    def step(self, turns: TurnsPort, is_over: Callable[[], bool]) -> None:
        """Runs one slice of each command, until the time of the tick has passed."""
        advanced: set[Job] = set()
        completed: list[Load] = []
        for _ in range(len(self.slices)):
            session, work = self.slices.popleft()
            if isinstance(work, Slices):
                has_more = self._step(turns, session, work)
            else:
                has_more = self._step_load(turns, work, advanced, completed)
            if has_more:
                self.slices.append((session, work))
            if is_over():
                break
        if completed:
            self._end_in_order(turns, completed)
        self._busy_ticks = self._busy_ticks + 1 if self.slices else 0
        if self.slices and not self._busy_ticks % _COLLECTION_PERIOD_TICKS:
            gc.collect(1)

    def _step(self, turns: TurnsPort, session: Session, work: Slices) -> bool:
        """Runs one slice of a command; returns whether there are more."""
        is_unwanted = session.has_hung_up and not (session.backlog or session.unparsed)
        if is_unwanted and work.command is not None and not work.command[0].flags & WRITING:
            self._output.close_later(session, session.close_reason)
        if session.is_gone:
            work.steps.close()
            return False
        context = self._context
        context.enter(session)
        if work.command is not None:
            context.command = work.command
        reply: Reply | RunAgain = None
        has_more = True
        started = time.perf_counter()
        try:
            try:
                next(work.steps)
            except StopIteration as stop:
                reply = stop.value
                has_more = False
            if context.effects.pending:
                context.keyspace.apply()
        except Exception as failure:
            context.effects.clear()
            work.steps.close()
            reply = self._outcome_of(failure)
            has_more = False
        work.took_s += time.perf_counter() - started
        if not has_more:
            if work.on_end is not None:
                work.on_end(work.took_s)
            self._complete(turns, session, reply)
        return has_more

    def _step_load(
        self, turns: TurnsPort, load: Load, advanced: set[Job], completed: list[Load]
    ) -> bool:
        """Runs one slice of loading; returns whether there are more.

        `advanced` has the jobs that have had their slice of this tick. A load that has got its
        data is added to `completed`.
        """
        session, job = load.session, load.job
        if job is not None and not (job.is_done or session.is_gone):
            job.turns += 1
            if job in advanced or load.must_wait:
                return True
            if job.is_stalled:  # dispatch refuses the command
                self._end_load(turns, load)
                return False
            advanced.add(job)
        try:
            if not session.is_gone:
                next(load.steps)
                return True
            load.steps.close()
        except StopIteration:
            completed.append(load)
            return False
        except Exception as failure:
            reply = self._error_of(failure)
            if load.blocked is None:
                # Running the command again would cause the same error, so reply with the error and
                # skip the command.
                if session.reply_mode is ReplyMode.ON:
                    session.put(reply)
                else:
                    session.end_muted(len(session.replies.ready))
                session.backlog_at += 1
                self.forget_loads(session)
                self._end_tracked(session)
                self._output.mark_dirty(session)
        self._end_load(turns, load)
        return False

    def _end_in_order(self, turns: TurnsPort, loads: list[Load]) -> None:
        """Ends completed loads and all others of their subjects, in the order of arrival."""
        subjects = {id(load.subject) for load in loads if load.subject is not None}
        for _ in range(len(self.slices) if subjects else 0):
            session, work = self.slices.popleft()
            if isinstance(work, Load) and id(work.subject) in subjects:
                work.steps.close()
                loads.append(work)
            else:
                self.slices.append((session, work))
        for load in sorted(loads, key=lambda load: load.number):
            self._end_load(turns, load)

    def _end_load(self, turns: TurnsPort, load: Load) -> None:
        if load.blocked is not None:
            self._loading.remove(load.blocked)
            for key in load.blocked.wait.keys:
                self._context.keyspace.ready[load.blocked.database, key] = None
        elif not load.session.is_gone:
            turns.queue_to_run(load.session)

    # --- tasks ---

    async def run(
        self, turns: TurnsPort, *, task_status: trio.TaskStatus[None] = trio.TASK_STATUS_IGNORED
    ) -> None:
        """Starts a task for each `Later`, until cancelled."""
        async with trio.open_nursery() as nursery:
            task_status.started()
            async for session, later in self._started:
                nursery.start_soon(self._run_task, turns, session, later)

    async def _run_task(self, turns: TurnsPort, session: Session, later: Later) -> None:
        reply: Reply = None
        guard = ExitStack()
        with trio.CancelScope() as scope:
            if session.is_gone:
                return
            self._scopes[session] = scope
            try:
                guard.enter_context(later.guard())
                reply = await later.work()
            except Exception as failure:
                reply = self._error_of(failure)
        self._scopes.pop(session, None)
        if scope.cancelled_caught:
            guard.close()
            return

        def complete() -> None:
            guard.close()  # no other command runs between this and `conclude`
            self._complete_task(turns, session, later, reply)

        # The session's next commands run immediately, which is allowed only within a tick.
        turns.run_soon(complete)

    def _complete_task(
        self, turns: TurnsPort, session: Session, later: Later, reply: Reply | RunAgain
    ) -> None:
        wait = self.waits.pop(session, None)
        if wait is not None and wait.refusal is not None:
            reply = wait.refusal
        if later.before_reply is not None:
            try:
                later.before_reply()
            except (RunAgain, CommandError) as failure:
                self._complete(turns, session, self._outcome_of(failure))
                return
        if later.conclude is not None and reply is None and not session.is_gone:
            reply = self._conclude(session, later.conclude)
        self._complete(turns, session, reply)

    def _conclude(self, session: Session, conclude: Callable[[], Reply]) -> Reply:
        context = self._context
        context.enter(session)
        try:
            reply = conclude()
            context.keyspace.apply()
        except Exception as failure:
            context.effects.clear()
            return self._error_of(failure)
        return reply

    def _complete(self, turns: TurnsPort, session: Session, reply: Reply | RunAgain) -> None:
        """Adds the reply and lets the session's next commands run."""
        if session.is_gone:
            return
        if isinstance(reply, RunAgain):
            session.backlog.insert(session.backlog_at, reply.arguments)
            if session.is_muted and session.reply_mode is ReplyMode.ON:
                session.reply_mode = ReplyMode.SKIP
            session.is_muted = False
        elif session.is_muted:
            session.is_muted = False
            if session.needs:
                session.replies.ready.append(MUTED)
                self._output.mark_dirty(session)
        else:
            session.put(reply)
            self._output.mark_dirty(session)
        if not isinstance(reply, RunAgain):
            self._end_tracked(session)
        turns.resume(session)

    def _end_tracked(self, session: Session) -> None:
        if session.tracking is not None:
            self._context.server.tracking.end_command(session.tracking)

    def _outcome_of(self, failure: Exception) -> bytes | RunAgain:
        if isinstance(failure, RunAgain):
            # The traceback would form a reference cycle with the frame of the caller.
            return RunAgain(failure.arguments)
        return self._error_of(failure)

    def _error_of(self, failure: Exception) -> bytes:
        """Returns the error reply for an exception of a long command."""
        count = self._accounting.count_error
        if isinstance(failure, CommandError):
            return error(failure.text) if failure.is_counted else count(failure.text)
        if isinstance(failure, CorruptionError):
            return self._accounting.count_read_failure(failure)
        if isinstance(failure, StorageError):
            return count(f"ERR {failure}")
        report_fault(failure, "a long command")
        return count(f"ERR internal error ({type(failure).__name__})")


def is_starving(session: Session, spec: CommandSpec, arguments: list[bytes]) -> bool:
    """Returns whether a command must get its data at once, while other clients wait.

    Between slices, a value can be replaced or evicted, so that the command needs the same load
    again. A job is stale then. A load without a job gives no such sign, so all of them count.
    """
    excess = sum([job is None or job.is_stale for job in session.loads]) - _WASTED_LOADS_MAX
    if excess <= 0:
        return False
    commands = session.queue or [(spec, arguments)]
    return excess > sum([len(keys_of(one, split_level(given)[1])) for one, given in commands])
