"""Executes commands called by scripts, with the checks of Redis in the same order.

They run in their own session, so a script can select another database or protocol version without
changing its client. Otherwise they run as in a transaction: no command waits, and all effects are
in the batch of the tick.
"""

from typing import TYPE_CHECKING, Final

from cluster.slots import slot_of
from meridian_resp import errors
from meridian_resp.commands.access_checks import find_denial, refuse_in_script
from meridian_resp.commands.tracking import track_read
from meridian_resp.errors import CommandError
from meridian_resp.protocol.replies import NULL_ARRAY
from meridian_resp.routing.forward_execution import ProxySession
from meridian_resp.scripting.interpreter import MEMORY_BYTES_MAX, OUT_OF_MEMORY, Raised
from meridian_resp.session.outcomes import Later, Slices, WaitForKeys
from meridian_resp.session.registry import NO_FLAGS, WRITING, Flag
from meridian_resp.session.runnable import AllowedCommands
from meridian_resp.session.session import InternalSession, Session

if TYPE_CHECKING:
    from meridian_resp.routing.routed_commands import RoutedCommands
    from meridian_resp.scripting.scripts import Run
    from meridian_resp.server.busy_serving import BusyServing
    from meridian_resp.server.conditions import Conditions
    from meridian_resp.server.dispatch import Dispatcher
    from meridian_resp.session.context import Context
    from meridian_resp.session.outcomes import Outcome
    from meridian_resp.session.runnable import Runnable, Runnables

UNKNOWN: Final = "ERR Unknown Redis command called from script"
WRONG_ARGUMENTS: Final = "ERR Wrong number of args calling Redis command from script"
NOT_ALLOWED: Final = "ERR This Redis command is not allowed from script"
READ_ONLY: Final = "ERR Write commands are not allowed from read-only scripts."
STALE: Final = "ERR Can not execute the command on a stale replica"
WAITS: Final = "ERR This command must wait, which is not possible in a script"

#: While `Conditions.is_plain` is true, the SLOWLOG threshold is at least this high. Scripts that
#: take less time can then skip the SLOWLOG check.
_SLOW_S: Final = 0.001
#: Limits the keys that a script reads for a tracking client. None is evicted while it runs.
TRACKED_BYTES_MAX: Final = MEMORY_BYTES_MAX


class ScriptCalls:
    """Implements `scripting.scripts.Caller`.

    Args:
        router: checks which node serves the keys; None on a node without a cluster.
    """

    def __init__(
        self,
        context: Context,
        runnables: Runnables,
        dispatcher: Dispatcher,
        conditions: Conditions,
        busy: BusyServing,
        router: RoutedCommands | None,
    ) -> None:
        self._context = context
        self._keyspace = context.keyspace
        self._pending = context.effects.pending
        self._dispatcher = dispatcher
        self._conditions = conditions
        self._busy = busy
        self._router = router
        #: Commands that most scripts call; they need none of the checks of `_call_checked`.
        usual = {
            name: runnable
            for name, runnable in runnables.plain.items()
            if not runnable.spec.flags & (Flag.NOSCRIPT | Flag.MAY_REPLICATE)
            and (router is None or runnable.spec.has_one_key)
        }
        self._allowed = AllowedCommands(usual)
        #: The part of them that the user of the running script may call with any arguments. Empty
        #: for a tracking client, whose reads must be recorded.
        self._unchecked: dict[bytes, Runnable] = {}
        self.allows_debug = False
        self._client: Session
        self._run: Run
        self._was_in_transaction = False
        #: The slot of the declared keys; None without keys or without a cluster.
        self._slot: int | None = None
        self._session = InternalSession(context.keyspace.databases[0], busy.output, "lua")

    def begin(self, run: Run) -> None:
        context, session = self._context, self._session
        client = context.session
        session.permissions = (
            client.find_permissions() if isinstance(client, ProxySession) else client.permissions
        )
        if not context.server.is_in_transaction:
            self._keyspace.begin_transaction()
        if self._conditions.monitors:
            self._dispatcher.accounting.feed_monitors(client, run.command)
            self._dispatcher.accounting.scripts_shown += 1
        self._run = run
        self._client = context.script_client = client
        self._unchecked = self._allowed.of(session.permissions) if client.tracking is None else {}
        if self._router is not None:
            sender = client
            if isinstance(client, ProxySession) and client.is_from_this_node:
                sender = context.server.find_session(client.request.client) or client
            session.is_tls, session.is_direct = sender.is_tls, sender.is_direct
            self._slot = self._router.begin_script(run.command[3 : 3 + run.key_count])
        self._was_in_transaction = context.server.is_in_transaction
        context.server.is_in_transaction = True
        session.database = self._client.database
        session.protocol = 2
        context.enter(session)

    def end(self, run: Run, took_s: float) -> None:
        context, client = self._context, self._client
        context.server.is_in_transaction = self._was_in_transaction
        context.script_client = None
        if run.is_busy:
            self._busy.end()
        if not self._was_in_transaction:
            self._keyspace.end_transaction()
            if self._keyspace.ready:
                self._dispatcher.serve_blocked()
        context.enter(client)
        if took_s > _SLOW_S or not self._conditions.is_plain:
            self._dispatcher.accounting.report_slow(client, NO_FLAGS, run.command, took_s)

    def set_protocol(self, version: int) -> None:
        self._session.protocol = version

    def may_call(self, arguments: list[bytes]) -> bool | None:
        try:
            spec = self._dispatcher.find(arguments).spec
        except CommandError:
            return None
        permissions = self._session.permissions
        return permissions is None or find_denial(permissions, spec, arguments) is None

    def serve_others(self) -> None:
        self._busy.serve(self._client)
        self._context.enter(self._session)

    def call(self, arguments: list[bytes]) -> bytes:
        runnable = self._unchecked.get(arguments[0])
        if runnable is None and self._client.tracking is None:
            runnable = self._allowed.find(self._session, arguments)
        run = self._run
        if (
            runnable is None
            or not runnable.least <= len(arguments) <= runnable.most
            or (runnable.is_write and run.is_read_only)
            or not self._conditions.is_plain
            or (self._router is not None and slot_of(arguments[1]) != self._slot)
        ):
            return self._call_checked(arguments)
        if runnable.is_write:
            run.has_written = True
        # As in `Dispatcher.run`: timed with the tick, not individually, for speed.
        outcome: Outcome
        try:
            outcome = runnable.handler(self._context, arguments)
            if self._pending:
                self._keyspace.apply()
        except Exception as failure:
            given_up = self._dispatcher.fail(runnable, failure)
            if given_up is None:
                return self._call_checked(arguments)
            outcome = given_up
        if not runnable.tick_calls:
            self._dispatcher.accounting.touched.append(runnable)
        runnable.tick_calls += 1
        if isinstance(outcome, bytes):
            return outcome
        return self._encoded(runnable, arguments, outcome)

    def _call_checked(self, arguments: list[bytes]) -> bytes:
        """Executes a command after all checks. Raises Raised if the script must end."""
        tracking = self._client.tracking
        if tracking and tracking.reading_bytes > TRACKED_BYTES_MAX:
            raise Raised(OUT_OF_MEMORY, is_final=True)
        try:
            runnable = self._dispatcher.find(arguments)
        except CommandError:
            return self._dispatcher.accounting.count_error(UNKNOWN)
        refusal = self._refusal(runnable, arguments)
        if refusal is not None:
            runnable.rejected += 1
            return self._dispatcher.accounting.count_error(refusal)
        if runnable.is_write:
            self._run.has_written = True
        outcome = self._dispatcher.call(self._session, runnable, arguments)
        self._context.database = self._session.database
        if tracking and track_read(self._context, self._client, runnable.spec, arguments):
            declared = self._run.command[3 : 3 + self._run.key_count]  # as in Redis 7.0
            self._context.server.tracking.remember(tracking, declared)
        return self._encoded(runnable, arguments, outcome)

    def _encoded(self, runnable: Runnable, arguments: list[bytes], outcome: Outcome) -> bytes:
        session = self._session
        if isinstance(outcome, Slices):
            outcome = self._dispatcher.complete(session, runnable, arguments, outcome)
        if isinstance(outcome, WaitForKeys):
            outcome = NULL_ARRAY
        if isinstance(outcome, Later):
            return self._dispatcher.accounting.count_error(WAITS)
        return session.encode(outcome)

    def _refusal(self, runnable: Runnable, arguments: list[bytes]) -> str | None:
        """Returns why a command must not be executed; None if it may."""
        if not runnable.least <= len(arguments) <= runnable.most:
            return WRONG_ARGUMENTS
        flags = runnable.spec.flags
        if Flag.NOSCRIPT in flags and not (self.allows_debug and runnable.name == "debug"):
            return NOT_ALLOWED
        run, permissions = self._run, self._session.permissions
        if permissions and (denial := find_denial(permissions, runnable.spec, arguments)):
            self._client.last_command = self._dispatcher.find(run.command).name
            return refuse_in_script(self._context, self._client, permissions, denial)
        if run.is_read_only and flags & WRITING:
            return READ_ONLY
        is_out = self._conditions.is_out_of_memory and not run.has_written
        if is_out and Flag.DENYOOM in flags and not run.script.allows_oom:
            return errors.OUT_OF_MEMORY
        is_first_write = runnable.is_write and not run.has_written
        if is_first_write and (
            refusal := self._dispatcher.write_refusal(self._session, runnable.spec, arguments)
        ):
            return refusal
        if self._conditions.has_role_checks and (
            refusal := self._conditions.role_refusal(self._session, runnable.spec)
        ):
            is_declared = refusal == errors.PRIMARY_DOWN and run.script.flags is not None
            return STALE if is_declared else refusal
        if self._router is not None:
            try:
                self._router.check_call(self._client, runnable.spec, arguments, self._slot)
            except CommandError as failure:
                return failure.text
        return None
