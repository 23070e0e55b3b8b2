"""Executes commands, on a plain path for the common case and a gated path with all checks.

The plain path is used for sessions in the normal state (authenticated, not in MULTI, replies on)
while the node is in the normal state (writes accepted, no monitors, no pause). It consists of one
dictionary lookup, the arity check, the handler and its effects. Any other state resets a flag
`is_plain`, so that the commands take the gated path, which makes all checks in the order of
`processCommand` in redis-server. So rare features cost nothing in the common case. The dictionary
of a session has only the commands that its user may call with any arguments.
"""

import time
from functools import partial
from typing import TYPE_CHECKING, Final

from meridian_resp import errors
from meridian_resp.commands.access_checks import refuse_queued, refuse_request
from meridian_resp.commands.consistency import refusal_of_level, split_level
from meridian_resp.commands.tracking import track_read
from meridian_resp.commands.transactions import give_up, undo_after_read_failure
from meridian_resp.errors import CommandError
from meridian_resp.keyspace.jobs import NextTick, NotInMemory
from meridian_resp.keyspace.keyspace import TICK_BATCH_BYTES_MAX
from meridian_resp.keyspace.values import OVERHEAD_BYTES
from meridian_resp.protocol.replies import NULL_ARRAY, QUEUED, error
from meridian_resp.routing.forward_execution import ProxySession
from meridian_resp.server.blocked_clients import BlockedClients, BlockedCommand
from meridian_resp.server.conditions import Conditions, has_writes, needs_map, needs_memory
from meridian_resp.server.faults import report_fault
from meridian_resp.server.long_commands import LongCommands, is_starving
from meridian_resp.server.no_touch import run_without_touch
from meridian_resp.session.outcomes import (
    Later,
    NotYet,
    Outcome,
    Restarted,
    RunAgain,
    Slices,
    WaitForKeys,
    run_to_end,
    with_last_arguments,
)
from meridian_resp.session.pubsub import is_for_subscribers
from meridian_resp.session.registry import WRITING, CommandSpec, Flag
from meridian_resp.session.replies import (
    LastingReply,
    PendingReply,
    PushedMessage,
    transaction_reply,
)
from meridian_resp.session.reply_limit import UNCHECKED_BYTES, may_drop, reply_bytes_max
from meridian_resp.session.runnable import FORWARDED, Runnable, Runnables
from meridian_resp.session.session import ReplyMode, Session
from storage import StorageError

if TYPE_CHECKING:
    from collections.abc import Callable

    from meridian_resp.protocol.replies import Reply
    from meridian_resp.routing.routed_commands import RoutedCommands
    from meridian_resp.server.accounting import Accounting
    from meridian_resp.server.output import Output
    from meridian_resp.session.context import Context

#: Size of replies after which a client's turn ends.
TURN_OUTPUT_BYTES_MAX: Final = 1 << 20
#: Only replies larger than this count towards `TURN_OUTPUT_BYTES_MAX`.
_BIG_REPLY_BYTES: Final = 16384
#: A long transaction must not make the followers of this node elect another leader.
_COMMANDS_PER_KEEPALIVE: Final = 8
#: Commands that MULTI does not queue.
_NOT_QUEUED: Final = frozenset({"exec", "discard", "multi", "watch", "quit", "reset"})
#: Commands that change the level of the connection. The level of a prefix does not apply to them.
_SETTING_LEVEL: Final = frozenset({"consistency", "reset"})
_NO_TABLE: Final[dict[bytes, Runnable]] = {}
_NOT_MONITORED: Final = Flag.SKIP_MONITOR | Flag.ADMIN
#: First words of an HTTP request. A web page can make a browser send an HTTP request with commands
#: in its body to a local port, so the connection is closed before any of them runs.
_HTTP_WORDS: Final = frozenset({b"post", b"host:"})


class MustWait(Exception):
    """The command must wait, for example because of CLIENT PAUSE, and will be executed later."""


class Dispatcher:
    """Executes the commands of all sessions, one at a time.

    `router` checks commands queued by MULTI; None on a node without a cluster.
    """

    def __init__(
        self,
        context: Context,
        runnables: Runnables,
        conditions: Conditions,
        accounting: Accounting,
        output: Output,
        long_commands: LongCommands,
        *,
        router: RoutedCommands | None,
        monotonic: Callable[[], float],
    ) -> None:
        self._context = context
        self._keyspace = context.keyspace
        self._runnables = runnables
        self._find_allowed = runnables.allowed.find
        self._conditions = conditions
        self.accounting = accounting
        self._touched = accounting.touched
        self._output = output
        self._long_commands = long_commands
        self._router = router
        self._monotonic = monotonic
        self.blocked = BlockedClients(context.keyspace)
        #: Sessions whose replies of this tick must wait for an fsync of the log.
        self.must_sync: set[Session] = set()
        #: Without a cluster, sessions whose XREAD has blocked behind an id of this tick's data.
        self.new_readers: list[Session] = []

    def run_one(self, session: Session, arguments: list[bytes]) -> bool:
        """Executes one command on the plain path. Returns False if `run` must execute it.

        It has the same steps as `run`, but without the preparations for several commands. Clients
        without pipelining send one command per turn, and this saves a tenth of its cost.
        """
        if not (session.is_plain and self._conditions.is_plain):
            return False
        runnable = session.plain.get(arguments[0]) or self._find_allowed(session, arguments)
        if runnable is None or not runnable.least <= len(arguments) <= runnable.most:
            return False
        context = self._context
        context.session = session
        context.database = session.database
        try:
            reply = runnable.handler(context, arguments)
            if reply.__class__ is not bytes:
                reply = self._encode(session, runnable, arguments, reply)
            if context.effects.pending:
                self._keyspace.apply()
                if self._keyspace.ready:
                    self.serve_blocked()
        except NotInMemory as missing:
            context.effects.pending.clear()
            missing.load.close()
            return False
        except NotYet:
            return False
        except Exception as failure:
            reply = self.fail(runnable, failure)
        if reply is None:
            return True
        session.replies.ready.append(reply)
        session.command_count += 1
        session.last_command = runnable.name
        if not runnable.tick_calls:
            self._touched.append(runnable)
        runnable.tick_calls += 1
        return True

    def run(
        self, session: Session, commands: list[list[bytes]], at: int, end: int, until_s: float
    ) -> int:
        """Executes commands[at:end] in order; returns the index of the next command.

        Stops early if the session closes or must wait, has large replies or too many forwarded
        requests, or if a slow command ends after `until_s`. Client input never makes it raise.
        """
        context = self._context
        context.session, context.database = session, session.database
        state = self._keyspace.state
        pending = state.pending
        append, touched = session.replies.ready.append, self._touched
        table = session.plain if session.is_plain and self._conditions.is_plain else _NO_TABLE
        runnable: Runnable | None = None
        big_bytes = 0
        while at < end:
            arguments = commands[at]
            runnable = table.get(arguments[0]) or (
                None if table is _NO_TABLE else self._find_allowed(session, arguments)
            )
            if runnable is None:
                if not self._run_gated(session, arguments):
                    return at + (not session.is_waiting)
                at += 1
                is_plain = session.is_plain and self._conditions.is_plain
                table = session.plain if is_plain else _NO_TABLE
                big_bytes += _big_bytes(session.replies.ready)
                if big_bytes > TURN_OUTPUT_BYTES_MAX or self._is_tick_full(until_s):
                    break
                continue
            at += 1
            if not runnable.least <= len(arguments) <= runnable.most:
                append(self._refuse(session, runnable, errors.wrong_arguments(runnable.name)))
                continue
            try:
                reply = runnable.handler(context, arguments)
                if reply.__class__ is not bytes:
                    reply = self._encode(session, runnable, arguments, reply)
                    end = at if session.is_stopped else end
                if pending:
                    self._keyspace.apply()
                    if state.ready or state.long_bytes > TICK_BATCH_BYTES_MAX:
                        end = self._after_write(session, at, end)
            except Exception as failure:
                reply = self.fail(runnable, failure)
            if reply is None:
                return at - session.is_waiting  # this command will run again
            append(reply)
            if not runnable.tick_calls:
                touched.append(runnable)
            runnable.tick_calls += 1
            if len(reply) > _BIG_REPLY_BYTES:
                big_bytes += len(reply)
                end = at if big_bytes > TURN_OUTPUT_BYTES_MAX else end
            if runnable.may_be_slow and self._monotonic() > until_s:
                break
        if runnable is not None:
            session.last_command = runnable.name
        return at

    def _is_tick_full(self, until_s: float) -> bool:
        is_large = self._keyspace.state.long_bytes > TICK_BATCH_BYTES_MAX
        return is_large or self._monotonic() > until_s

    @property
    def is_script_busy(self) -> bool:
        return self._conditions.is_busy

    def _after_write(self, session: Session, at: int, end: int) -> int:
        """Serves blocked clients; returns `end`, or `at` to end the turn after large writes."""
        if self._keyspace.ready:
            self.serve_blocked()
            self._context.enter(session)
        return at if self._keyspace.state.long_bytes > TICK_BATCH_BYTES_MAX else end

    def end_long(self, session: Session) -> None:
        """Must be called when a session's long command has ended."""
        session.is_busy = session.is_blocked = session.must_finish = False
        session.is_blocked_here = session.is_blocked_elsewhere = False
        session.loads = ()
        self._conditions.change_state(session)

    def follow_memory(self) -> None:
        """Updates the out-of-memory condition. Must be called after each commit.

        Requests another tick while the search for keys to evict is unfinished.
        """
        limit = self._keyspace.memory_limit
        if limit.is_exceeded is not self._conditions.is_out_of_memory:
            self._conditions.set_out_of_memory(limit.is_exceeded)
        if limit.is_searching:
            self._output.request_tick()

    # --- blocked clients ---

    def serve_blocked(self) -> None:
        """Runs blocked commands whose keys have changed. Switches the context to other sessions.

        While writes are paused or refused, a script is running, or the tick will be undone, the
        keys stay ready.
        """
        is_script_running = self._conditions.is_busy
        if self._keyspace.state.may_log and not (
            self._keyspace.state.is_paused or is_script_running or self._keyspace.is_abandoned
        ):
            self.blocked.serve(self._run_again)

    def time_out_blocked(self) -> None:
        """Replies to blocked commands whose timeout has passed."""
        for command in self.blocked.take_due(self._context.now_ms):
            reply: Reply = NULL_ARRAY
            try:
                if self._router is not None:  # another leader may have elements by now
                    self._router.confirm_read(command.session, command.wait.keys[0], command.level)
            except CommandError as failure:
                reply = self.accounting.count_error(failure.text)
            self._end_blocked(command, reply)

    def _end_blocked(self, command: BlockedCommand, reply: Reply) -> None:
        if (command.level or self._conditions.default_level) == "LINEARIZABLE":
            self.must_sync.add(command.session)
        self._long_commands.end(command.session, reply)

    def unblock(self, session: Session, refusal: str | None) -> bool:
        """Ends a blocked command with null or an error; returns False if there is none."""
        if (command := self.blocked.remove(session)) is None:
            return False
        reply: Reply = NULL_ARRAY
        if refusal is not None:
            command.runnable.errors += 1
            reply = self.accounting.count_error(refusal)
        self._end_blocked(command, reply)
        return True

    def restart_orphans(self) -> None:
        """Restarts the blocked commands whose partitions were closed."""
        for command in self.blocked.take_orphans():
            again = RunAgain(command.remainder(self._context.now_ms))
            self._long_commands.end(command.session, again)
            self._output.request_tick()

    def _run_again(self, command: BlockedCommand) -> bool:
        """Runs a blocked command again; returns False if it must still wait."""
        session, runnable, context = command.session, command.runnable, self._context
        if session.is_closing:
            return True
        context.enter(session)
        context.command = runnable.spec, command.arguments
        started = time.perf_counter()
        usual, session.consistency = session.consistency, command.level
        try:
            outcome = self._execute(session, runnable, command.arguments)
        except NotInMemory as missing:
            context.effects.clear()
            self._long_commands.load_for_blocked(self.blocked, command, missing)
            return False
        except Exception as failure:
            outcome = self.fail(runnable, failure)
        finally:
            session.consistency = usual
        session.loads = ()
        if isinstance(outcome, WaitForKeys):
            return False
        assert not isinstance(outcome, (Slices, Later)), f"{runnable.name} blocks and is long"
        took_s = time.perf_counter() - started
        runnable.usec += took_s * 1e6
        self.accounting.report_slow(session, runnable.spec.flags, command.given_arguments, took_s)
        self._end_blocked(command, outcome)
        return True

    # --- the gated path ---

    def _run_gated(self, session: Session, arguments: list[bytes]) -> bool:
        """Runs one command with all checks; returns whether the next one may run now.

        Sets `session.is_waiting` if this command must run later.
        """
        mark = len(session.replies.ready)
        try:
            outcome = self._answer(session, arguments)
        except MustWait:
            session.is_waiting = True
            return False
        if session.tracking is not None and not isinstance(outcome, (Slices, Later, WaitForKeys)):
            _, command = split_level(arguments)
            self._context.server.tracking.end_command(session.tracking, command[0])
        if self._keyspace.ready:
            self.serve_blocked()
            self._context.enter(session)
        self._context.database = session.database
        if session.reply_mode is not ReplyMode.ON:
            # CLIENT REPLY ON has a reply; OFF, SKIP and the command after SKIP have none.
            if session.end_muted(mark):
                self._conditions.change_state(session)
            if isinstance(outcome, PushedMessage):
                session.replies.ready.append(outcome)
            elif isinstance(outcome, PendingReply):
                session.replies.put_muted(outcome)
            if not isinstance(outcome, (Slices, Later, WaitForKeys)):
                return not (session.is_closing or session.is_stopped)
            session.is_muted = True
        if isinstance(outcome, (Slices, Later, WaitForKeys)):
            self._begin_long(session, outcome)
            return False
        session.replies.ready.append(session.encode(outcome))
        return not (session.is_closing or session.is_stopped)

    def _begin_long(self, session: Session, outcome: Slices | Later | WaitForKeys) -> None:
        """Lets a command continue in later ticks. The session's next commands wait."""
        session.is_busy = True
        self._conditions.change_state(session)
        if isinstance(outcome, WaitForKeys):
            session.is_blocked = session.is_blocked_here = True
            return
        needs_sync = self._router is None and session in self.must_sync
        if needs_sync and isinstance(outcome, Later) and outcome.conclude:  # it may write later
            outcome.before_reply = partial(self.must_sync.add, session)
        self._long_commands.start(session, outcome)

    def write_refusal(
        self, session: Session, spec: CommandSpec, arguments: list[bytes]
    ) -> str | None:
        """Returns the error for a write that this node or its followers have no room for."""
        router, cramped = self._router, self._conditions.cramped_for_growth
        refusal = self._conditions.disk_refusal(session, spec)
        if refusal is not None and not (router and router.is_elsewhere(session, spec, arguments)):
            return refusal
        for one in router.find_served(session, spec, arguments) if cramped and router else ():
            if one and (refusal := self._conditions.replicas_refusal(session, spec, one.number)):
                return refusal
        return None

    def _lacks_memory(self, session: Session, spec: CommandSpec, arguments: list[bytes]) -> bool:
        """Returns whether a command must get OOM. Earlier ones of this tick may have made room."""
        is_needed = needs_memory(session, spec)
        may_run_script = spec.name == "exec" or Flag.MAY_REPLICATE in spec.flags
        if (is_needed or may_run_script) and not self._conditions.is_busy:
            self._keyspace.memory_limit.look_for_room()
            self.follow_memory()
        return (
            is_needed
            and self._conditions.is_out_of_memory
            and not (self._router and self._router.is_elsewhere(session, spec, arguments))
        )

    def _answer(self, session: Session, arguments: list[bytes]) -> Outcome:
        """Looks a command up, makes all checks, then queues or executes it."""
        given = arguments
        level, arguments = split_level(given)
        try:
            runnable = self.find(arguments)
        except CommandError as failure:
            return self._refuse_unknown(session, arguments, failure.text)
        spec = runnable.spec
        session.last_command = runnable.name
        if not runnable.least <= len(arguments) <= runnable.most:
            return self._refuse(session, runnable, errors.wrong_arguments(runnable.name))
        if not session.is_authenticated and Flag.NO_AUTH not in spec.flags:
            return self._refuse(session, runnable, errors.NO_AUTH)
        if session.permissions and (text := refuse_request(self._context, session, spec, given)):
            return self._refuse(session, runnable, text)
        if self._conditions.is_starting and needs_map(spec):
            raise MustWait
        if self._conditions.is_out_of_memory and self._lacks_memory(session, spec, arguments):
            return self._refuse(session, runnable, errors.OUT_OF_MEMORY)
        would_write = runnable.is_write or (
            spec.name == "exec" and has_writes(self._context, session)
        )
        is_probe = spec.name == "ping" and self._conditions.refusal is not None
        needs_log = would_write or (is_probe and self._context.server.redis_replicas.has_successor)
        if needs_log and (text := self.write_refusal(session, spec, arguments)):
            return self._refuse(session, runnable, text)
        if self._conditions.has_role_checks and (
            text := self._conditions.role_refusal(session, spec)
        ):
            return self._refuse(session, runnable, text)
        if session.protocol == 2 and session.is_subscriber and not is_for_subscribers(spec):
            return self._refuse(session, runnable, errors.not_for_subscribers(runnable.name))
        if self._conditions.is_busy and Flag.ALLOW_BUSY not in spec.flags:
            return self._refuse(session, runnable, self._context.server.scripts.busy_error)
        if session.queue is not None and spec.name not in _NOT_QUEUED:
            if Flag.NO_MULTI in spec.flags:
                return self._refuse(session, runnable, errors.NOT_IN_MULTI)
            return self._queue(session, runnable, given, arguments)
        if self._conditions.must_pause(self._context, session, spec, arguments) and not (
            isinstance(given, Restarted) and self._blocks_elsewhere(session, spec, arguments)
        ):
            raise MustWait
        if session.loads and (job := session.loads[-1]) is not None and job.is_stalled:
            return self._refuse(session, runnable, job.stall_error)
        call = partial(self._at_level, level=level) if level else self.call
        return call(session, runnable, arguments)

    def _blocks_elsewhere(
        self, session: Session, spec: CommandSpec, arguments: list[bytes]
    ) -> bool:
        """Returns whether a blocking command will be forwarded.

        If it was blocked before a pause, it must follow its leader at once to keep its deadline.
        """
        router = self._router if Flag.BLOCKING in spec.flags else None
        return router is not None and router.is_elsewhere(session, spec, arguments)

    def _queue(
        self, session: Session, runnable: Runnable, given: list[bytes], arguments: list[bytes]
    ) -> Outcome:
        """Queues a command for EXEC."""
        if self._router is not None:
            try:
                self._router.check_queued(session, runnable, arguments)
            except CommandError as failure:
                return self._refuse(session, runnable, failure.text)
        assert session.queue is not None, "queued outside of MULTI"
        session.queue_bytes += sum(map(len, given)) + OVERHEAD_BYTES
        bytes_max = self._keyspace.transaction_bytes_max
        if session.queue_bytes > bytes_max:
            return self._refuse(session, runnable, errors.queue_too_long(bytes_max))
        session.queue.append((runnable.spec, given))
        return QUEUED

    def _at_level(
        self, session: Session, runnable: Runnable, arguments: list[bytes], level: str
    ) -> Outcome:
        """Executes one command with its own consistency level."""
        if refusal := refusal_of_level(self._context, level):
            return self._refuse(session, runnable, refusal)
        if runnable.name in _SETTING_LEVEL:
            return self.call(session, runnable, arguments)
        usual = session.consistency
        session.consistency = level
        try:
            return self.call(session, runnable, arguments)
        finally:
            session.consistency = usual

    def find(self, arguments: list[bytes]) -> Runnable:
        """Returns the command or subcommand named by the arguments. Raises CommandError."""
        table = self._context.commands
        spec = table.find(arguments[0])
        if spec is None:
            raise CommandError(errors.unknown_command(arguments[0], arguments[1:]))
        if spec.subcommands and len(arguments) > 1:
            child = table.find_subcommand(spec, arguments[1])
            if child is None:
                name = spec.name.upper()
                raise CommandError(errors.unknown_subcommand(name, arguments[1]))
            spec = child
        return self._runnables.of(spec)

    def call(self, session: Session, runnable: Runnable, arguments: list[bytes]) -> Outcome:
        """Executes and times one command, and applies its effects."""
        context = self._context
        context.enter(session)
        context.command = runnable.spec, arguments
        scripts_shown = self.accounting.scripts_shown
        started = time.perf_counter()
        try:
            outcome = self._execute(session, runnable, arguments)
        except Exception as failure:
            given_up = self.fail(runnable, failure)
            if given_up is None:
                raise MustWait from None
            outcome = given_up
        if session.loads:
            self._long_commands.forget_loads(session)
        if session.tracking is not None:
            track_read(context, session, runnable.spec, arguments)
        if isinstance(outcome, Slices):
            self._account_at_end(session, runnable, arguments, outcome)
        else:
            took_s = time.perf_counter() - started
            is_blocked = outcome.__class__ is WaitForKeys and not context.server.is_in_transaction
            self.account(session, runnable, arguments, took_s, is_blocked=is_blocked)
        if self._conditions.monitors:
            # A script was shown when it began, unless it was refused or forwarded.
            flags, has_begun = runnable.spec.flags, self.accounting.scripts_shown > scripts_shown
            if not flags & _NOT_MONITORED or (Flag.SCRIPT in flags and not has_begun):
                self.accounting.feed_monitors(session, arguments)
        if isinstance(outcome, WaitForKeys):
            if context.server.is_in_transaction:
                return NULL_ARRAY
            self._block(session, runnable, arguments, outcome)
        return outcome

    def _execute(self, session: Session, runnable: Runnable, arguments: list[bytes]) -> Outcome:
        """Runs a handler and applies its effects. Raises NotInMemory if the command may wait."""
        context = self._context
        while True:
            try:
                if session.is_no_touch:
                    outcome = run_without_touch(context, runnable, arguments)
                else:
                    outcome = runnable.handler(context, arguments)
                if context.effects.pending:
                    self._keyspace.apply()
                return outcome
            except NotInMemory as missing:
                if not context.server.is_in_transaction and (
                    isinstance(missing, NextTick)
                    or not is_starving(session, runnable.spec, arguments)
                ):
                    raise
                context.effects.clear()
                context.server.finish_now(missing.load)
                context.enter(session)

    def _block(
        self, session: Session, runnable: Runnable, given: list[bytes], wait: WaitForKeys
    ) -> None:
        database = self._keyspace.state.find_database(session.database.index, wait.keys[0])
        assert database is not None
        arguments = restart = with_last_arguments(given, wait.last_arguments)
        if wait.last_arguments and self._router is not None:
            restart = self._router.restart_arguments(session, given, wait)
        elif wait.last_arguments:
            self.new_readers.append(session)
        level = session.consistency
        self.blocked.add(
            BlockedCommand(session, runnable, given, arguments, restart, level, database, wait)
        )

    def _account_at_end(
        self, session: Session, runnable: Runnable, arguments: list[bytes], outcome: Slices
    ) -> None:
        level = session.consistency
        outcome.command = runnable.spec, arguments
        outcome.on_end = partial(self.account, session, runnable, arguments, level=level)

    def account(
        self,
        session: Session,
        runnable: Runnable,
        arguments: list[bytes],
        took_s: float,
        *,
        level: str | None = None,
        is_blocked: bool = False,
    ) -> None:
        """Counts one execution, and adds it to SLOWLOG and LATENCY if it was slow.

        `level` is the consistency level of the command; by default that of the session. A blocked
        command is added to SLOWLOG and LATENCY when it is served.
        """
        runnable.add(took_s)
        self.accounting.total_calls += 1
        session.last_command = runnable.name
        if level is None:
            level = session.consistency
        if level:
            label = FORWARDED if session.__class__ is ProxySession else level
            runnable.calls_at_level[label] = runnable.calls_at_level.get(label, 0) + 1
        if (level or self._conditions.default_level) == "LINEARIZABLE":
            self.must_sync.add(session)
        if not is_blocked and Flag.SCRIPT not in runnable.spec.flags:
            self.accounting.report_slow(session, runnable.spec.flags, arguments, took_s)

    def execute_queued(self, session: Session) -> bytes:
        """Runs the queued commands of a transaction in one batch; returns the reply of EXEC."""
        queue = session.queue or []
        session.queue = None
        replies, size, read_failures = list[bytes](), 0, self.accounting.read_failures
        for spec, given in queue:
            runnable = self._runnables.of(spec)
            level, arguments = split_level(given)
            outcome: Outcome
            if session.permissions and (why := refuse_queued(self._context, session, spec, given)):
                outcome = self.accounting.count_error(why)
            elif self.accounting.read_failures > read_failures and spec.flags & WRITING:
                # It may delete data that the client was meant to get or to copy first.
                outcome = self.accounting.count_error(errors.AFTER_READ_FAILURE)
            elif level:
                outcome = self._at_level(session, runnable, arguments, level)
            else:
                outcome = self.call(session, runnable, arguments)
            if isinstance(outcome, Slices):
                outcome = self.complete(session, runnable, arguments, outcome)
            assert not isinstance(outcome, (Later, WaitForKeys)), f"{spec.full_name}: NO_MULTI"
            if self.accounting.read_failures > read_failures and spec.flags & WRITING:
                undo_after_read_failure(self._context, queue, replies)
            reply = session.encode(outcome)
            if (size := size + len(reply)) > UNCHECKED_BYTES:
                reply = self._limit_reply(reply, size)
            replies.append(reply)
            if refusal := self._keyspace.limit_transaction():
                if LastingReply not in map(type, replies):
                    raise CommandError(refusal)
                replies = [it if type(it) is LastingReply else error(refusal) for it in replies]
                replies += [error(refusal)] * (len(queue) - len(replies))
                break
            if not len(replies) % _COMMANDS_PER_KEEPALIVE:
                self._context.server.keep_alive()
        return transaction_reply(replies)

    def _limit_reply(self, reply: bytes, total_bytes: int) -> bytes:
        """Replaces a long reply by an error if its transaction has exceeded the output limit."""
        limit = reply_bytes_max(self._context)
        if total_bytes <= limit or not may_drop(reply):
            return reply
        return self.accounting.count_error(errors.reply_dropped(limit))

    def complete(
        self, session: Session, runnable: Runnable, arguments: list[bytes], outcome: Slices
    ) -> Reply:
        """Runs all slices of a command immediately, in a transaction or a script."""
        started = time.perf_counter()
        try:
            reply = run_to_end(outcome)
            if self._context.effects.pending:
                self._keyspace.apply()
        except Exception as failure:
            reply = self.fail(runnable, failure)
        self.account(session, runnable, arguments, time.perf_counter() - started)
        return reply

    # --- errors ---

    def _refuse(self, session: Session, runnable: Runnable | None, text: str) -> bytes:
        """Returns an error before execution. In MULTI, it makes EXEC fail."""
        self._long_commands.forget_loads(session)
        if session.queue is not None:
            session.queue_error = True
        if runnable is not None:
            runnable.rejected += 1
            if runnable.name == "exec":
                self._context.enter(session)
                give_up(self._context)
                text = errors.exec_aborted(text)
        return self.accounting.count_error(text)

    def _refuse_unknown(self, session: Session, arguments: list[bytes], text: str) -> bytes:
        if arguments[0].lower() in _HTTP_WORDS:
            self._output.close_and_warn(session, "sent an HTTP request to the client port")
            return b""
        return self._refuse(session, None, text)

    def fail(self, runnable: Runnable, failure: Exception) -> bytes | None:
        """Drops the effects of a handler that raised an exception; returns the error reply.

        Returns None if the command must run again because data was missing. If
        `session.is_waiting` is set, it must wait until the data is loaded. A transaction cannot
        wait, so its data is loaded at once.
        """
        self._context.effects.pending.clear()
        if isinstance(failure, NotYet):
            self._context.session.is_waiting = True
            return None
        if isinstance(failure, NotInMemory):
            if self._context.server.is_in_transaction:
                self._context.server.finish_now(failure.load)
            else:
                self._context.session.is_waiting = True
                self._long_commands.load(self._context.session, failure)
            return None
        runnable.errors += 1
        if isinstance(failure, CommandError):
            return (
                error(failure.text)
                if failure.is_counted
                else self.accounting.count_error(failure.text)
            )
        if isinstance(failure, StorageError):
            return self.accounting.count_read_failure(failure)
        report_fault(failure, runnable.name)
        kind = type(failure).__name__
        return self.accounting.count_error(
            f"ERR internal error ({kind}), the command changed nothing"
        )

    def _encode(
        self, session: Session, runnable: Runnable, arguments: list[bytes], outcome: Outcome
    ) -> bytes | None:
        """Returns the encoded reply on the plain path; None for a long command."""
        if not isinstance(outcome, (Slices, Later, WaitForKeys)):
            return session.encode(outcome)
        assert not isinstance(outcome, WaitForKeys), f"{runnable.name} lacks BLOCKING"
        if isinstance(outcome, Slices):
            self._keyspace.apply()  # before the slices: if it fails, the error is the reply
            self._account_at_end(session, runnable, arguments, outcome)
        else:
            self.account(session, runnable, arguments, 0.0)
        self._begin_long(session, outcome)
        return None


def _big_bytes(out: list[bytes]) -> int:
    """Returns the size of the last reply if it is above `_BIG_REPLY_BYTES`, otherwise 0."""
    last = len(out[-1]) if out else 0
    return last if last > _BIG_REPLY_BYTES else 0
