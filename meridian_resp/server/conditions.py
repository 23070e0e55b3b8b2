"""Node-wide conditions that affect command execution: pauses, monitors, refused writes, scripts.

The plain path of dispatch checks only the flag `is_plain`, which is updated when a condition
changes. The state of a session is summarized in `session.is_plain`, which is also set here.
"""

from typing import TYPE_CHECKING, Final

from meridian_resp import errors
from meridian_resp.commands.transactions import script_flags
from meridian_resp.session.registry import WRITING, CommandSpec, Flag
from meridian_resp.session.runnable import AllowedCommands
from meridian_resp.session.script_port import ScriptFlag
from meridian_resp.session.session import ReplyMode, Session

if TYPE_CHECKING:
    from meridian_resp.keyspace.keyspace import Keyspace
    from meridian_resp.session.context import Context
    from storage.disk_space import Shortage

#: With a lower SLOWLOG threshold in microseconds, every command is timed individually.
_FINE_THRESHOLD_USEC: Final = 2000

#: Commands that CLIENT PAUSE does not delay.
_NOT_PAUSED: Final = frozenset({"client", "auth", "hello", "quit", "reset", "ping"})


def has_writes(context: Context, session: Session) -> bool:
    """Returns whether a session's transaction has a queued command that may write."""
    return any(_may_write(context, spec, given) for spec, given in session.queue or ())


def needs_map(spec: CommandSpec) -> bool:
    """Returns whether a cluster node can run a command only if it knows the other nodes."""
    uses_data = bool(spec.keys or spec.flags & (WRITING | Flag.READONLY))
    has_messages = spec.name in ("publish", "subscribe", "psubscribe")
    return uses_data or has_messages or spec.container == "function"


def needs_memory(session: Session, spec: CommandSpec) -> bool:
    """Returns whether a command may need more memory; EXEC does if a queued command does."""
    if spec.name == "exec":
        return any(Flag.DENYOOM in queued.flags for queued, _ in session.queue or ())
    return Flag.DENYOOM in spec.flags


def _may_write(context: Context, spec: CommandSpec, given: list[bytes]) -> bool:
    is_writing = bool(spec.flags & WRITING)
    return is_writing and ScriptFlag.NO_WRITES not in script_flags(context, spec, given)


def _runs_while_loading(spec: CommandSpec) -> bool:
    """Unlike in Redis, REPLICAOF may end a load, because the old data is still there."""
    return Flag.LOADING in spec.flags or spec.name in ("replicaof", "slaveof")


class Conditions:
    def __init__(self, keyspace: Keyspace, allowed: AllowedCommands) -> None:
        self._keyspace = keyspace
        self._allowed = allowed
        self.is_plain = True
        #: `maxmemory` is reached, and no key may be deleted.
        self.is_out_of_memory = False
        #: A script is running for so long that other clients get BUSY.
        self.is_busy = False
        #: A cluster node has restarted, and has no map yet.
        self.is_starting = False
        #: Why writes are refused now, or None.
        self.refusal: str | None = None
        #: The disk is almost full.
        self.shortage: Shortage | None = None
        #: Partitions that refuse writes; see `Replicator.find_cramped`.
        self.cramped: dict[int, bool] = {}
        #: The same for writes that may add data. It includes all of `cramped`.
        self.cramped_for_growth: dict[int, bool] = {}
        #: Writes are refused because of `min-replicas-to-write`.
        self.lacks_replicas = False
        #: `role_refusal` may return an error.
        self.has_role_checks = False
        self._is_replica = self._is_read_only = self._is_stale = self._is_loading = False
        self.monitors: list[Session] = []
        #: Consistency level of requests that name none.
        self.default_level = ""
        self._pause_until_ms = 0
        self._pause_writes_only = False
        self._is_timing_all = False
        self._is_notifying = False

    def change_state(self, session: Session) -> None:
        """Updates `is_plain` and `plain` after the state of a session has changed."""
        session.plain = self._allowed.of(session.permissions)
        session.is_plain = (
            session.is_authenticated
            and session.queue is None
            and session.reply_mode is ReplyMode.ON
            and not session.consistency
            and not session.is_monitor
            and session.tracking is None
            and not session.is_busy
            and not session.loads
            and not session.is_no_touch
            and not (session.protocol == 2 and session.is_subscriber)
        )

    def set_refusal(self, reason: str | None) -> None:
        """Sets the reason why writes are refused; None accepts them again."""
        self.refusal = reason
        self._derive()

    def set_shortage(self, shortage: Shortage | None) -> None:
        self.shortage = shortage
        self._derive()

    def disk_refusal(self, session: Session, spec: CommandSpec) -> str | None:
        """Returns the error for a write that this node's disk cannot take."""
        if self.refusal is not None:
            return errors.writes_refused(self.refusal)
        if self.shortage is None:
            return None
        if needs_memory(session, spec):
            return errors.growth_refused(self.shortage.reason)
        if self.shortage.is_acute and spec.name not in ("flushall", "flushdb"):
            return errors.deletion_refused(self.shortage.reason)
        return None

    def set_cramped(self, partitions: dict[int, bool], for_growth: dict[int, bool]) -> None:
        self.cramped, self.cramped_for_growth = partitions, for_growth
        self._derive()

    def replicas_refusal(self, session: Session, spec: CommandSpec, partition: int) -> str | None:
        """Returns the error for a write that the followers' disks cannot take."""
        if partition in self.cramped:
            is_down, full = self.cramped[partition], errors.REPLICAS_FULL
        elif partition in self.cramped_for_growth and needs_memory(session, spec):
            is_down, full = self.cramped_for_growth[partition], errors.REPLICAS_ALMOST_FULL
        else:
            return None
        return errors.REPLICAS_DOWN_OR_FULL if is_down else full

    def set_out_of_memory(self, is_out: bool) -> None:
        """Sets whether commands that need memory are refused."""
        self.is_out_of_memory = is_out
        self._derive()

    def set_lacking_replicas(self, is_lacking: bool) -> None:
        self.lacks_replicas = is_lacking
        self._derive()

    def set_replica(
        self, *, is_replica: bool, is_read_only: bool, is_stale: bool, is_loading: bool
    ) -> None:
        """`is_stale`: the link is down, and reads are refused for that reason."""
        self._is_replica, self._is_loading = is_replica, is_loading
        self._is_read_only, self._is_stale = is_replica and is_read_only, is_replica and is_stale
        self._derive()

    def role_refusal(self, session: Session, spec: CommandSpec) -> str | None:
        """Returns the error of a replica, or of a primary with too few replicas.

        EXEC counts as its queued commands. Scripts are checked when they run.
        """
        specs = [queued for queued, _ in session.queue or ()] if spec.name == "exec" else [spec]
        is_write = any(Flag.WRITE in one.flags for one in specs)
        if is_write and self.lacks_replicas:
            return errors.NO_REPLICAS
        allows_stale = not self._is_stale or all(Flag.STALE in one.flags for one in specs)
        refusal = self.replica_refusal(is_write=is_write, allows_stale=allows_stale)
        if refusal is None and self._is_loading and not all(map(_runs_while_loading, specs)):
            return errors.LOADING
        return refusal

    def replica_refusal(self, *, is_write: bool, allows_stale: bool) -> str | None:
        if is_write and self._is_read_only:
            return errors.READ_ONLY_REPLICA
        return errors.PRIMARY_DOWN if self._is_stale and not allows_stale else None

    def set_busy(self, is_busy: bool) -> None:
        """Sets whether most commands are refused, because a long script is running."""
        self.is_busy = is_busy
        self._derive()

    def set_starting(self, is_starting: bool) -> None:
        """Sets whether commands about keys wait. The caller must wake waiting sessions."""
        self.is_starting = is_starting
        self._derive()

    def set_default_level(self, level: str) -> None:
        self.default_level = level
        self._derive()

    def set_slow_threshold(self, usec: int, latency_ms: int) -> None:
        """Times commands individually if SLOWLOG or LATENCY require it."""
        fine_slow_log = 0 <= usec < _FINE_THRESHOLD_USEC
        self._is_timing_all = fine_slow_log or 0 < latency_ms < _FINE_THRESHOLD_USEC // 1000
        self._derive()

    def set_notifying(self, is_notifying: bool) -> None:
        """Sets whether dispatch records the running command, for notifications."""
        self._is_notifying = is_notifying
        self._derive()

    def add_monitor(self, session: Session) -> None:
        """Starts sending all commands to a session."""
        if not session.is_monitor:
            session.is_monitor = True
            self.monitors.append(session)
            self.change_state(session)
            self._derive()

    def remove_monitor(self, session: Session) -> None:
        """Stops sending commands to a session."""
        if session.is_monitor:
            session.is_monitor = False
            self.monitors.remove(session)
            self.change_state(session)
            self._derive()

    @property
    def is_paused(self) -> bool:
        return self._pause_until_ms != 0

    def pause(self, until_ms: int, *, writes_only: bool) -> None:
        """Delays commands until this time. An active pause is never shortened or weakened."""
        if self._pause_until_ms:
            writes_only = writes_only and self._pause_writes_only
            until_ms = max(until_ms, self._pause_until_ms)
        self._pause_until_ms = until_ms
        self._pause_writes_only = writes_only
        self._keyspace.state.is_paused = True
        self._derive()

    def unpause(self) -> None:
        """Ends the pause. The caller must wake waiting sessions."""
        self._pause_until_ms = 0
        self._keyspace.state.is_paused = False
        self._derive()

    def end_pause_if_over(self, now_ms: int) -> bool:
        """Ends the pause if its time has passed; returns whether it did."""
        if self._pause_until_ms and self._pause_until_ms <= now_ms:
            self.unpause()
            return True
        return False

    def must_pause(
        self, context: Context, session: Session, spec: CommandSpec, arguments: list[bytes]
    ) -> bool:
        """Returns whether a command must wait for the end of a pause."""
        # Expired keys stay until `unpause`, so an earlier write would be lost with its key.
        if not self._pause_until_ms:
            return False
        if (spec.container or spec.name) in _NOT_PAUSED:
            return False
        if not (self._pause_writes_only or session.is_replica):
            return True
        if spec.name == "exec":
            return has_writes(context, session)
        return _may_write(context, spec, arguments)

    def _derive(self) -> None:
        self.has_role_checks = self.lacks_replicas or self._is_replica
        self.is_plain = not (
            self.refusal is not None
            or self.shortage is not None
            or self.cramped_for_growth
            or self.has_role_checks
            or self.is_busy
            or self.is_starting
            or self.is_out_of_memory
            or self.monitors
            or self._pause_until_ms
            or self._is_timing_all
            or self._is_notifying
            or self.default_level == "LINEARIZABLE"  # replies wait for the log
        )
