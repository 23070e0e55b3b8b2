"""The context of a command: everything that a handler can access.

There is one context per node, which is switched from session to session. It has the database,
effects, time and session of the running command. Everything else of the server is accessible only
through the narrow `ServerPort`, so handlers do not import the server.
"""

import random
from collections.abc import Awaitable, Callable, Iterable
from typing import TYPE_CHECKING, NamedTuple, Protocol

from cluster.overview import Event
from meridian_resp.errors import CommandError

if TYPE_CHECKING:
    from cluster.replication.messages import Comparison
    from meridian_resp.config.settings import Settings
    from meridian_resp.keyspace.database import Database
    from meridian_resp.keyspace.jobs import Steps
    from meridian_resp.keyspace.keyspace import Keyspace
    from meridian_resp.protocol.replies import Reply
    from meridian_resp.session.access_log import AccessLog
    from meridian_resp.session.cluster_port import ClusterPort, ReplicationStatus, SlotMarks
    from meridian_resp.session.latency import LatencyMonitor
    from meridian_resp.session.outcomes import Outcome
    from meridian_resp.session.primary_port import PrimaryPort
    from meridian_resp.session.pubsub import PubSub
    from meridian_resp.session.registry import CommandSpec, CommandTable
    from meridian_resp.session.script_port import FunctionPort, ScriptPort
    from meridian_resp.session.session import Origin, ReplicaState, Session
    from meridian_resp.session.slow_log import SlowLog
    from meridian_resp.session.statistics import ServerStatistics, StreamStatistics
    from meridian_resp.session.tracking import Tracking
    from storage import StorageStatistics
    from storage.group_log import GroupLog

    #: Runs a command in all partitions of a cluster; see `Gathering.ask_all`.
    AskPartitions = Callable[
        [Session, CommandSpec, list[bytes]], Callable[[], Awaitable[list[bytes]]]
    ]


class MissObserver(Protocol):
    """Receives key misses from commands. The keyspace reports all other events."""

    def missed(self, database: Database, key: bytes) -> None:
        """Must be called when a command has read a key that does not exist."""


class BackupPort(Protocol):
    """The backups that clients are reading from this node."""

    async def open(self, session: Session, log: GroupLog | None) -> bytes:
        """Pins a partition, or without `log` all databases; returns the reply of BACKUP-OPEN."""

    def read(self, identifier: int, number: int, *, with_drafts: bool) -> Steps[Reply]:
        """Returns the reply of BACKUP-READ."""


class SearchPort(Protocol):
    """The search indexes of this node or its cluster."""

    def execute(self, name: str, arguments: list[bytes]) -> Outcome:
        """Runs the FT command with this name in lower case. Raises CommandError."""

    def replace(self, encoded: bytes) -> None:
        """Replaces all definitions by those of a primary, in this tick. Raises CommandError."""

    def fail_tick(self) -> None:
        """Must be called when errors replace the replies of this tick."""


class ReplicaPort(Protocol):
    """The clients that have sent SYNC or PSYNC, and the stream of commands that they get."""

    @property
    def offset(self) -> int:
        """The length of the stream so far."""

    @property
    def is_lacking(self) -> bool:
        """Whether writes are refused because of `min-replicas-to-write`."""

    @property
    def has_successor(self) -> bool:
        """Whether Sentinel could promote a replica. It does so only if PING fails here."""

    def sessions(self) -> list[Session]:
        """Returns the replicas, oldest first."""

    def statistics(self) -> StreamStatistics: ...

    def attach(self, session: Session, state: ReplicaState, identifier: str, offset: int) -> None:
        """Makes a client without unsent replies a replica. Raises CommandError.

        The client has the stream `identifier` up to `offset`. After SYNC, the id is empty.
        """

    def note_acknowledgement(self) -> None:
        """Must be called when a replica has acknowledged an offset."""


class ServerPort(Protocol):
    """The functions of the server for commands."""

    slow_log: SlowLog
    access_log: AccessLog
    latency: LatencyMonitor
    pubsub: PubSub
    tracking: Tracking
    #: A transaction or script is running, so commands must not wait.
    is_in_transaction: bool
    scripts: ScriptPort
    functions: FunctionPort
    #: The cluster; None if this server is not a cluster node.
    cluster: ClusterPort | None
    #: Marks of CLUSTER SETSLOT.
    slot_marks: SlotMarks
    #: The history of the cluster, oldest first.
    cluster_events: list[Event]

    @property
    def backups(self) -> BackupPort:
        """The open backups."""

    @property
    def search(self) -> SearchPort:
        """The search indexes."""

    @property
    def redis_replicas(self) -> ReplicaPort:
        """The replicas in the sense of Redis, which are not nodes of a cluster."""

    @property
    def primary(self) -> PrimaryPort:
        """The server of which this one is a replica, if any."""

    @property
    def notifications(self) -> MissObserver:
        """Publishes keyspace notifications."""

    def monotonic(self) -> float:
        """Returns the time in seconds on the clock that sessions use."""

    async def sleep(self, seconds: float) -> None:
        """For `Later` work."""

    async def compute[T](self, work: Callable[[], T]) -> T:
        """Runs a long computation on immutable values in a thread; for `Later` work."""

    def sessions(self) -> Iterable[Session]:
        """All connected clients, oldest first."""

    def find_session(self, identifier: int) -> Session | None:
        """Returns the client with this id."""

    def close_session(self, session: Session) -> None:
        """Closes a client (CLIENT KILL, QUIT).

        The client of the running command gets its pending replies first. Other clients do not.
        """

    def pause(self, until_ms: int, *, writes_only: bool) -> None:
        """Delays all commands, or only writes, until a Unix time in ms (CLIENT PAUSE)."""

    def unpause(self) -> None:
        """Ends a pause (CLIENT UNPAUSE)."""

    def unblock(self, session: Session, refusal: str | None) -> bool:
        """Ends a client's blocking command with its timeout reply or an error (CLIENT UNBLOCK).

        Returns False if the client is not blocked.
        """

    def end_blocking(self, session: Session, refusal: str) -> None:
        """Like `unblock` with an error. A client that waits for keys is then closed."""

    def add_monitor(self, session: Session) -> None:
        """Sends every command from now on to this client (MONITOR)."""

    def remove_monitor(self, session: Session) -> None:
        """Stops sending commands to a monitoring client (RESET). Does nothing for other
        clients.
        """

    def set_active_expiry(self, is_enabled: bool) -> None:
        """Enables or disables the active expiry cycle (DEBUG SET-ACTIVE-EXPIRE)."""

    def change_state(self, session: Session) -> None:
        """Must be called after the state of a session has changed (AUTH, MULTI, RESET, HELLO)."""

    def finish_now(self, steps: Iterable[None]) -> None:
        """Runs all slices without serving clients, but sends keepalives to other nodes."""

    def keep_alive(self) -> None:
        """Keeps other nodes from electing new leaders during long work. May be called often."""

    def execute_queued(self, session: Session) -> bytes:
        """Runs the queued commands of the session as a transaction; returns the reply of EXEC."""

    def replication(self) -> ReplicationStatus | None:
        """Returns the state of all partitions; None without a cluster."""

    async def compare_copies(self, partition: int) -> Comparison:
        """Compares the copies of a partition in a cluster, and starts the repair of wrong ones."""

    async def wait_copies(
        self, session: Session, wanted: int, timeout_s: float, *, is_fsynced: bool
    ) -> int:
        """Waits until this many replicas, including the leader, have all writes of a client.

        Returns how many are known to have them. Raises StorageError.
        """

    def statistics(self) -> ServerStatistics:
        """Returns the current statistics of the server."""

    def storage_statistics(self) -> StorageStatistics:
        """Returns the current statistics of the storage engine."""

    def reset_statistics(self) -> None:
        """Resets the counters (CONFIG RESETSTAT)."""

    async def flush_storage(self) -> None:
        """Flushes all logged data to tables (SAVE). Raises StorageError."""

    def start_background_flush(self) -> bool:
        """Starts a flush in the background (BGSAVE); returns False if one is already running."""

    def last_save(self) -> tuple[int, bool]:
        """Returns the Unix time of the last flush, and whether it succeeded."""

    def is_saving(self) -> bool:
        """Returns whether a background flush is running."""

    def shutdown(self) -> None:
        """Stops the server gracefully, after sending pending replies."""


class MigratingKeys(NamedTuple):
    """The keys that one MIGRATE is sending. `is_copy` is its option COPY."""

    database_index: int
    keys: frozenset[bytes]
    is_copy: bool


class Context:
    """The context of the running command. There is one object per node."""

    __slots__ = (
        "command", "commands", "database", "effects", "keyspace", "migrating", "now_ms",
        "random", "script_client", "server", "session", "settings", "ticks",
    )  # fmt: skip

    session: Session
    #: The database selected by the session.
    database: Database
    #: The running command. Set only on the gated path of dispatch (server/dispatch.py).
    command: tuple[CommandSpec, list[bytes]]

    def __init__(
        self,
        keyspace: Keyspace,
        settings: Settings,
        commands: CommandTable[CommandSpec],
        server: ServerPort,
        rng: random.Random,
    ) -> None:
        self.keyspace = keyspace
        self.effects = keyspace.effects
        self.settings = settings
        self.commands = commands
        self.server = server
        self.random = rng
        #: Unix milliseconds. It may advance within a tick, but not during a command.
        self.now_ms = 0
        self.ticks = 0
        #: The client whose script is running. `session` is then that of the script.
        self.script_client: Session | None = None
        self.migrating: list[MigratingKeys] = []

    def begin_tick(self, now_ms: int) -> None:
        """Counts a tick, and sets the time for its commands."""
        self.now_ms = now_ms
        self.ticks += 1
        self.keyspace.set_time(now_ms)

    def follow_clock(self, now_ms: int) -> None:
        """Sets the time for the rest of the tick. Must not be called during a command.

        Must be called after input was read. After a stall, that input may be newer than the start
        of the tick. Its TTLs would then start too early.
        """
        if now_ms > self.now_ms:
            self.now_ms = now_ms
            self.keyspace.set_time(now_ms)

    def note_connection_change(self) -> None:
        """Must be called when a command changes the meaning of the client's later commands.

        If the tick is undone, the change stays, but its reply becomes an error. The connection is
        then closed. The same holds for a change in a transaction that misses its quorum.
        """
        self.session.changed_in_tick = self.ticks
        if self.server.is_in_transaction:
            self.session.changed_by_exec_in_tick = self.ticks

    def has_protocol(self, version: int) -> bool:
        """Returns False if the cluster uses an older protocol between nodes."""
        cluster = self.server.cluster
        current = None if cluster is None else cluster.map()
        return current is None or current.protocol >= version

    def require_protocol(self, version: int, refusal: str) -> None:
        """Raises CommandError if the cluster uses an older protocol between nodes."""
        if not self.has_protocol(version):
            raise CommandError(refusal)

    def find_writer(self) -> Origin:
        """Returns the client of the running command. Its id is negated while its script runs."""
        if self.script_client is None:
            return self.session.origin
        node, identifier = self.script_client.origin
        return node, -identifier

    def enter(self, session: Session) -> None:
        """Switches to a session."""
        self.session = session
        self.database = session.database
