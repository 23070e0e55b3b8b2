"""A client connection: its socket, parser, replies and protocol state.

A session is passive: the reactor reads and sends for it, and dispatch executes its commands.
"""

import enum
from typing import TYPE_CHECKING, Any, Final, Protocol

import attrs

from meridian_resp.config.users import DEFAULT_USER
from meridian_resp.protocol.replies import Parts, Reply, encode
from meridian_resp.protocol.request_limits import RequestLimits
from meridian_resp.protocol.requests import RequestParser
from meridian_resp.session.replies import MUTED, LongReply, PendingReply, PushedMessage, ReplyQueue

if TYPE_CHECKING:
    from cluster.metadata.values import MapPartition
    from cluster.replication.group import Group
    from meridian_resp.keyspace.database import Database
    from meridian_resp.keyspace.jobs import Job
    from meridian_resp.protocol.requests import ProtocolError
    from meridian_resp.session.permissions import Permissions
    from meridian_resp.session.registry import CommandSpec

#: Identifies a client in a cluster: the peer that has forwarded its request or None, and its id.
Origin = tuple[object, int]


class ReplyMode(enum.Enum):
    """The mode of CLIENT REPLY."""

    ON = "on"
    OFF = "off"
    #: Suppress the replies of this command and the next.
    SKIP_NEXT = "skip-next"
    #: Suppress the reply of the next command, then return to ON.
    SKIP = "skip"


#: Initial size of reads. Python allocates objects of up to 512 bytes, including a header, from its
#: own pools, which is 0.13 us faster (2026-11-29). Most requests fit.
SMALL_READ_BYTES: Final = 478


class Connection(Protocol):
    """The methods of a non-blocking stream socket that the reactor uses."""

    def fileno(self) -> int:
        """Returns the file descriptor."""

    def recv(self, size: int, /) -> bytes:
        """Returns the received bytes, b"" at the end of the stream. Raises BlockingIOError if
        there are none.
        """

    def send(self, data: bytes | memoryview, /) -> int:
        """Returns the number of sent bytes. Raises BlockingIOError if the buffer is full."""

    def close(self) -> None:
        """Closes the socket. Its descriptor may be reused immediately."""


class Outlet(Protocol):
    """Sends the replies of a session to its socket, or to another node."""

    def end_tick(self, session: Session, wait_offset: int | None) -> None:
        """Sends the session's replies of this tick, if necessary after the log is fsynced up to
        an offset.
        """


@attrs.frozen
class TrackingOptions:
    """The arguments of CLIENT TRACKING ON, except prefixes. `redirect` is a client id, or 0."""

    redirect: int = 0
    is_broadcast: bool = False
    is_opt_in: bool = False
    is_opt_out: bool = False
    is_no_loop: bool = False


@attrs.define(eq=False)
class TrackingClient:
    """The state of a client with CLIENT TRACKING ON; see tracking.py.

    Attributes:
        is_caching_given: CLIENT CACHING applies to the next command or transaction.
        has_read: it may have cached a value since the last invalidation of all keys.
        reading: the tracked keys of the running command.
        reading_bytes: an estimate of their memory.
        overtaken: those of them that were invalidated while the command was running.
        due: invalidations to send, each an encoded array of keys, or None for all keys.
        held: redirected invalidations that wait for the replies in `awaited`.
    """

    session: Session
    options: TrackingOptions
    prefixes: set[bytes] = attrs.Factory(set)
    is_caching_given: bool = False
    is_redirect_broken: bool = False
    has_read: bool = False
    reading: set[bytes] = attrs.Factory(set)
    reading_bytes: int = 0
    overtaken: set[bytes] = attrs.Factory(set)
    due: list[bytes | None] = attrs.Factory(list)
    due_bytes: int = 0
    held: list[bytes | None] = attrs.Factory(list)
    awaited: list[PendingReply] = attrs.Factory(list)


@attrs.define(eq=False)
class ReplicaState:
    """What a client has sent with REPLCONF, and how far its SYNC or PSYNC has got.

    Attributes:
        host, port: where it says that it listens.
        is_server: it has sent a port, as Redis does, so the file replaces its data.
        has_all_types: it is a Meridian server, so it can load every value.
        is_rdb_only: it wants no commands after the RDB file.
        is_online: it has got the file, or continues without one.
        offset: the last one that it has acknowledged.
        streamed_bytes: the total size of the commands that were queued for it. The file and
            the backlog are not included, so they do not count towards its output limit.
    """

    host: str = ""
    port: int = 0
    is_server: bool = False
    is_psync: bool = False
    has_all_types: bool = False
    is_rdb_only: bool = False
    wants_keys: bool = True
    wants_functions: bool = True
    is_online: bool = False
    offset: int = 0
    acknowledged_at_s: float = 0.0
    streamed_bytes: int = 0


class Session:
    """The state of a client, hashed by identity. Its times are on the monotonic clock."""

    __slots__ = (
        "address",
        "backlog",
        "backlog_at",
        "changed_by_exec_in_tick",
        "changed_in_tick",
        "channels",
        "close_reason",
        "command_count",
        "connection",
        "consistency",
        "created_at_s",
        "database",
        "fd",
        "forwarded",
        "forwarded_bytes",
        "has_hung_up",
        "identifier",
        "info",
        "input_failure",
        "is_authenticated",
        "is_blocked",
        "is_blocked_elsewhere",
        "is_blocked_here",
        "is_busy",
        "is_closing",
        "is_direct",
        "is_dirty",
        "is_gone",
        "is_monitor",
        "is_muted",
        "is_no_evict",
        "is_no_touch",
        "is_parked",
        "is_plain",
        "is_queued_to_run",
        "is_reading",
        "is_reading_ahead",
        "is_readonly",
        "is_replica",
        "is_stopped",
        "is_tls",
        "is_unix",
        "is_waiting",
        "is_writing",
        "last_active_s",
        "last_command",
        "library_name",
        "library_version",
        "loading_since_s",
        "loading_since_tick",
        "loads",
        "local_address",
        "may_read_ahead",
        "must_finish",
        "name",
        "needs",
        "outlet",
        "owes_turn",
        "parser",
        "patterns",
        "permissions",
        "plain",
        "protocol",
        "queue",
        "queue_bytes",
        "queue_error",
        "read_bytes",
        "replica",
        "replies",
        "reply_bytes",
        "reply_mode",
        "scanned",
        "shard_channels",
        "soft_limit_since_s",
        "tracking",
        "unfsynced",
        "unparsed",
        "user",
        "watch_dirty",
        "watch_requests",
        "watched",
        "written",
    )  # fmt: skip

    def __init__(
        self,
        identifier: int,
        connection: Connection,
        parser: RequestParser,
        database: Database,
        outlet: Outlet,
        *,
        address: str,
        local_address: str,
        is_unix: bool,
        now_s: float,
    ) -> None:
        self.identifier = identifier
        self.connection = connection
        self.fd = connection.fileno()
        self.parser = parser
        self.database = database
        self.outlet = outlet
        self.address = address
        self.local_address = local_address
        self.is_unix = is_unix
        self.is_tls = False
        self.created_at_s = now_s
        self.last_active_s = now_s
        self._begin_protocol()
        self._begin_input()
        self._begin_output()
        self._begin_routing()

    def _begin_protocol(self) -> None:
        """Initializes the protocol state."""
        self.protocol = 2
        self.user = DEFAULT_USER
        #: None if the user may do everything. A change needs `ServerPort.change_state`.
        self.permissions: Permissions | None = None
        self.is_authenticated = False
        self.name = b""
        self.library_name = b""
        self.library_version = b""
        self.consistency = ""
        #: See `Context.note_connection_change`.
        self.changed_in_tick = self.changed_by_exec_in_tick = -1
        self.reply_mode = ReplyMode.ON
        self.is_no_evict = False
        self.is_no_touch = False
        self.is_monitor = False
        #: It has sent SYNC or PSYNC. `replica` is also set by REPLCONF.
        self.is_replica = False
        self.replica: ReplicaState | None = None
        #: Commands queued by MULTI; None outside a transaction.
        self.queue: list[tuple[CommandSpec, list[bytes]]] | None = None
        #: Estimated memory of the commands that were sent for `queue`.
        self.queue_bytes = 0
        #: A command was refused in MULTI, so EXEC returns EXECABORT.
        self.queue_error = False
        #: Watched keys as (database index, key).
        self.watched: set[tuple[int, bytes]] = set()
        self.watch_dirty = False
        # Subscriptions, changed by `PubSub`.
        self.channels: dict[bytes, None] = {}
        self.patterns: dict[bytes, None] = {}
        self.shard_channels: dict[bytes, None] = {}
        #: None unless CLIENT TRACKING is on.
        self.tracking: TrackingClient | None = None
        #: Whether its commands may run on the plain path; set by `Conditions`.
        self.is_plain = False
        #: The part of `Runnables.plain` that needs no check of permissions; set by `Conditions`.
        self.plain: dict[bytes, Any] = {}
        # Totals.
        self.last_command = ""
        self.command_count = 0
        self.info = ""

    def _begin_input(self) -> None:
        """Initializes the state of received input."""
        self.backlog: list[list[bytes]] = []
        #: Index of the next command in `backlog`; 0 if the backlog is empty.
        self.backlog_at = 0
        #: Size of the next read.
        self.read_bytes = SMALL_READ_BYTES
        self.is_queued_to_run = False
        self.is_reading = True
        #: Input that was read ahead (server/output.py). It precedes the input in the socket.
        self.unparsed = bytearray()
        self.is_reading_ahead = False
        #: False if `unparsed` is full, or reaches to the end of the stream.
        self.may_read_ahead = True
        #: A protocol error, to be returned after the replies of the commands before it.
        self.input_failure: ProtocolError | None = None
        #: A command of this client takes several ticks, so later ones must wait.
        self.is_busy = False
        #: The current command waits for elements of a key or for replicas, so it is dropped if
        #: the client disconnects.
        self.is_blocked = False
        #: The blocking command waits for keys on this node.
        self.is_blocked_here = False
        #: The blocking command was forwarded, so its leader may have popped an element already.
        self.is_blocked_elsewhere = False
        #: The current command takes several ticks, and must finish even if the input ends.
        self.must_finish = False
        #: The reply of the current command is suppressed (CLIENT REPLY).
        self.is_muted = False
        #: The client writes much data and is slowed down by back-pressure.
        self.is_parked = False
        #: Too many of the client's requests are waiting for other nodes, so nothing more is read.
        self.is_stopped = False
        #: The next command must wait, because of CLIENT PAUSE or data that is being loaded.
        self.is_waiting = False
        #: The job of each load that the current command has waited for; None for a load without.
        self.loads: tuple[Job | None, ...] = ()
        #: When the first of these loads began. The time is infinite if the input ended early.
        self.loading_since_s, self.loading_since_tick = 0.0, 0
        #: A command has taken long, so other clients are served before the next such command.
        self.owes_turn = False

    def _begin_output(self) -> None:
        """Initializes the state of replies and of closing the connection."""
        self.replies = ReplyQueue()
        self.is_dirty = False
        self.is_writing = False
        self.soft_limit_since_s = 0.0
        #: The client has left, but some of its commands have yet to run; see `Output.hang_up`.
        self.has_hung_up = False
        #: Close the connection when all replies are sent.
        self.is_closing = False
        #: The connection will be closed at the end of the tick.
        self.is_gone = False
        self.close_reason = ""

    def _begin_routing(self) -> None:
        """Initializes the state that only cluster nodes use."""
        #: The client uses a worker's own port, so it is served as with `cluster-redirects`.
        self.is_direct = False
        #: After READONLY, any replica may answer reads.
        self.is_readonly = False
        #: The partitions that the latest SCAN with cursor 0 has covered.
        self.scanned: list[MapPartition] = []
        #: The quorums that the replies of this tick need, as in `Replicator.wait`.
        self.needs: list[tuple[Group, int]] = []
        #: The newest pending request of each slot (`routing.forwarding.Request`).
        self.forwarded: dict[int, Any] = {}
        #: Size of all pending requests, with their expected replies.
        self.forwarded_bytes = 0
        #: Expected size of a reply. It starts high, and then follows the real replies.
        self.reply_bytes = 1 << 16
        #: For the keys of each WATCH, the first request for their versions.
        self.watch_requests: dict[tuple[bytes, ...], Any] = {}
        #: The partitions that this client has written to, for WAIT. Each value is the term of the
        #: first write that was answered before a majority had acknowledged it, or 0 if there is
        #: none.
        self.written: dict[int, int] = {}
        #: For WAITAOF, by partition: the term of the first write that a power failure could lose.
        self.unfsynced: dict[int, int] = {}

    def put(self, reply: Reply) -> None:
        """Adds the reply of a long command."""
        if isinstance(reply, Parts):
            self.replies.put(LongReply(reply.pieces))
        else:
            self.replies.ready.append(self.encode(reply))

    def end_muted(self, mark: int) -> bool:
        """Ends a command whose reply CLIENT REPLY suppresses; returns whether replies are on now.

        Args:
            mark: the length of `replies.ready` before the command. Its pushed messages stay.
        """
        ready = self.replies.ready
        ready[mark:] = [one for one in ready[mark:] if isinstance(one, PushedMessage)]
        if self.needs:
            ready.append(MUTED)
        self.replies.sweep_muted()
        if self.reply_mode is ReplyMode.SKIP_NEXT:
            self.reply_mode = ReplyMode.SKIP
        elif self.reply_mode is ReplyMode.SKIP:
            self.reply_mode = ReplyMode.ON
        return self.reply_mode is ReplyMode.ON

    def encode(self, reply: Reply) -> bytes:
        """Encodes a reply for this session's protocol version."""
        return encode(reply, self.protocol)

    def take_backlog(self) -> tuple[list[list[bytes]], int]:
        """Removes and returns the remaining commands, and the index of the first one."""
        taken = self.backlog, self.backlog_at
        self.backlog, self.backlog_at = [], 0
        return taken

    @property
    def origin(self) -> Origin:
        return None, self.identifier

    @property
    def is_subscriber(self) -> bool:
        """Returns whether the client has subscriptions."""
        return bool(self.channels or self.patterns or self.shard_channels)

    @property
    def must_stop(self) -> bool:
        """Returns whether no further command may run now."""
        return self.is_held_up or self.is_closing or self.is_stopped

    @property
    def is_held_up(self) -> bool:
        """Returns whether the next command must wait, even if it is the client's turn."""
        return self.is_busy or self.is_waiting

    def __repr__(self) -> str:
        return f"<Session {self.identifier} {self.address}>"


class InternalSession(Session):
    """The session of a script or of a forwarded request. It has no socket."""

    __slots__ = ()

    def __init__(self, database: Database, outlet: Outlet, name: str) -> None:
        super().__init__(
            0, NoSocket(), RequestParser(RequestLimits()), database, outlet,
            address=name, local_address=name, is_unix=False, now_s=0.0,
        )  # fmt: skip
        self.is_authenticated = True


class NoSocket:
    def fileno(self) -> int:
        return -1

    def recv(self, size: int, /) -> bytes:
        raise BlockingIOError

    def send(self, data: bytes | memoryview, /) -> int:
        raise BlockingIOError

    def close(self) -> None:
        pass
