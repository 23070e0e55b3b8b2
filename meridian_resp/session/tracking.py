"""Client-side caching: records what clients read, and sends them invalidations.

All state of a client is on its own node. A key enters the table when its read is executed or
forwarded. Changes are collected during a tick, and passed to `invalidate` when they are committed:
by `commit` on a single node, and by routing/change_feed.py in a cluster.

Invariant: when a client loses its entry for a key, it gets an invalidation after the replies of
all its earlier reads of the key. A needless invalidation only costs the client another read.
docs/client-side-caching.md describes what clients see.
"""

from typing import TYPE_CHECKING, Final

import attrs

from meridian_resp.keyspace.changes import Removed
from meridian_resp.protocol.replies import Push, bulk, bulks, encode, integer
from meridian_resp.session.replies import PushedMessage
from meridian_resp.session.session import TrackingClient
from meridian_resp.session.tracking_table import TrackingTable

if TYPE_CHECKING:
    from collections.abc import Callable, Collection, Iterable, Mapping

    from meridian_resp.config.settings import Settings
    from meridian_resp.keyspace.changes import Change
    from meridian_resp.keyspace.database import Database, KeyspaceState
    from meridian_resp.session.registry import CommandSpec, CommandTable
    from meridian_resp.session.session import Origin, Session, TrackingOptions

#: The version of the protocol between nodes that has the change feed.
PROTOCOL: Final = 4
#: Limits the invalidations that wait for a client, and the unsent output to which they are added.
#: Beyond it, the client later gets one invalidation of all keys instead.
BACKLOG_BYTES_MAX: Final = 32 << 20
#: Limits the size of the keys in the table. Any name can be read, however long it is.
TABLE_BYTES_MAX: Final = 256 << 20
#: Keys that a tick removes from a full or cleared table, besides as many as it has added.
_EVICTIONS_MAX: Final = 500
#: What a waiting invalidation or a key being read counts besides its bytes.
_OVERHEAD_BYTES: Final = 64
_INVALIDATE: Final = (bulk(b"invalidate"),)
_MESSAGE: Final = (bulk(b"message"), bulk(b"__redis__:invalidate"))
_NO_CLIENT: Final[Origin] = (None, 0)


@attrs.define(eq=False)
class Changes:
    """The changes of a tick in one log: each key with the only client that has written it."""

    writers: dict[bytes, Origin] = attrs.Factory(dict)
    is_emptied: bool = False


class Tracking:
    """The tracking clients of a node. Implements `Observer`.

    Attributes:
        clients: by id.
        by_prefix: the clients in BCAST mode.
        changes: those of this tick, by partition; under None without a cluster.
        is_active: the end of a tick must call `send`.
        waiting: clients with unsent invalidations.
    """

    def __init__(
        self,
        state: KeyspaceState,
        settings: Settings,
        commands: CommandTable[CommandSpec],
        *,
        find_writer: Callable[[], Origin],
        find_session: Callable[[int], Session | None],
        mark_dirty: Callable[[Session], None],
        request_tick: Callable[[], None],
    ) -> None:
        self._state = state
        self._settings = settings
        self._commands = commands
        self._find_writer = find_writer
        self._find_session = find_session
        self._mark_dirty = mark_dirty
        self._request_tick = request_tick
        self.clients: dict[int, TrackingClient] = {}
        self.table = TrackingTable()
        self.by_prefix: dict[bytes, dict[TrackingClient, None]] = {}
        self._prefix_lengths: set[int] | None = None
        self.changes: dict[int | None, Changes] = {}
        #: For keys changed in this tick, the clients that have read only the newest value.
        self._up_to_date: dict[bytes, set[int]] = {}
        self._added_count = 0
        self._has_subscribers = False
        self.is_active = False
        self.waiting: dict[TrackingClient, None] = {}

    # --- clients ---

    def start(self, session: Session, options: TrackingOptions, prefixes: list[bytes]) -> None:
        """Turns tracking on, or replaces the options and adds the prefixes."""
        client = session.tracking or TrackingClient(session, options)
        session.tracking = self.clients[session.identifier] = client
        client.options, client.is_redirect_broken = options, False
        client.due[:0], client.held = client.held, []
        client.prefixes.update(prefixes)
        for prefix in prefixes:
            self.by_prefix.setdefault(prefix, {})[client] = None
            self._prefix_lengths = None
        self.is_active = True
        self._observe()

    def stop(self, session: Session) -> None:
        """Turns tracking off, if it is on."""
        client, session.tracking = session.tracking, None
        if client is None:
            return
        del self.clients[session.identifier]
        self.waiting.pop(client, None)
        for prefix in client.prefixes:
            del self.by_prefix[prefix][client]
            if not self.by_prefix[prefix]:
                del self.by_prefix[prefix]
        if not self.clients:
            self.table.clear()
            self._observe()

    def remember(self, client: TrackingClient, keys: Iterable[bytes]) -> None:
        """Must be called when a read of these keys was executed or forwarded."""
        options, identifier = client.options, client.session.identifier
        if options.is_opt_out if client.is_caching_given else options.is_opt_in:
            return
        client.has_read = True
        changes = self.changes.get(None)
        for key in keys:
            if key not in client.reading:
                client.reading.add(key)
                client.reading_bytes += len(key) + _OVERHEAD_BYTES
            if not options.is_broadcast and self.table.add(key, identifier, self.clients):
                self._added_count += 1
                if changes is not None and key in changes.writers:
                    self._up_to_date.setdefault(key, set()).add(identifier)

    def end_command(self, client: TrackingClient, name: bytes = b"") -> None:
        """Must be called when a client's command has its reply, or a place for it.

        A long read may return a value that was invalidated meanwhile. So these keys are
        invalidated again.
        """
        overtaken = sorted(client.overtaken)
        client.reading.clear()
        client.reading_bytes = 0
        client.overtaken.clear()
        for key in overtaken:
            self._queue(client, [key], bulks([key]))
        if client.is_caching_given and client.session.queue is None:
            spec = self._commands.find(name)
            client.is_caching_given = spec is not None and spec.name == "client"

    def needs_leader(self, session: Session) -> bool:
        """Returns whether a client's reads may be cached, so that no follower may answer them.

        A follower could return an old value after its invalidation. With BCAST, any connection
        may do the reads.
        """
        return session.tracking is not None or bool(self.by_prefix)

    # --- changes ---

    def set_subscribed(self, has_subscribers: bool) -> None:
        """Sets whether other nodes need the changes of this one."""
        self._has_subscribers = has_subscribers
        self._observe()

    def _observe(self) -> None:
        state = self._state
        (state.observe if self.clients or self._has_subscribers else state.unobserve)(self)

    def changed(self, database: Database, key: bytes, change: Change, *, is_new: bool) -> None:
        """See `Observer.changed`."""
        del is_new
        writers = self._changes_of(database).writers
        writer = _NO_CLIENT if isinstance(change, Removed) else self._find_writer()
        if writers.setdefault(key, writer) != writer:
            writers[key] = _NO_CLIENT
        if self._up_to_date:
            self._up_to_date.pop(key, None)

    def emptying(self, database: Database, replacement: Database | None) -> None:
        """See `Observer.emptying`."""
        del replacement
        self._changes_of(database).is_emptied = True

    def _changes_of(self, database: Database) -> Changes:
        group = None if database.log is None else database.log.group
        changes = self.changes.get(group)
        if changes is None:
            changes = self.changes[group] = Changes()
        return changes

    def take_changes(self) -> dict[int | None, Changes]:
        """Returns and forgets the changes of this tick."""
        changes, self.changes, self._up_to_date = self.changes, {}, {}
        return changes

    def commit(self) -> None:
        """Invalidates the changes of this tick, which a single node has appended to its log."""
        changes = self.changes[None]
        if changes.is_emptied:
            self.invalidate_all()
        else:
            self.invalidate({key: writer for key, (_, writer) in changes.writers.items()})
        self.take_changes()

    # --- invalidations ---

    def invalidate(self, writers: Mapping[bytes, int]) -> None:
        """Reports committed changes. Each key has the id of its writer on this node, or 0.

        The id is negative for a script. As in Redis, NOLOOP hides its writes only without BCAST.
        """
        if self.table.key_count:
            for key, writer in writers.items():
                self._invalidate_key(key, abs(writer), self._up_to_date.get(key, ()))
        if self.by_prefix:
            self._broadcast(writers)

    def _invalidate_key(self, key: bytes, writer: int, up_to_date: Collection[int]) -> None:
        encoded = b""
        for identifier in self.table.take(key):
            client = self.clients.get(identifier)
            if client is None or client.options.is_broadcast:
                continue
            if identifier in up_to_date or (identifier == writer and client.options.is_no_loop):
                # The client may have read the key again since its own write.
                self.table.add(key, identifier, self.clients)
            else:
                encoded = encoded or bulks([key])
                self._queue(client, [key], encoded)

    def _broadcast(self, writers: Mapping[bytes, int]) -> None:
        if self._prefix_lengths is None:
            self._prefix_lengths = set(map(len, self.by_prefix))
        found: dict[bytes, list[bytes]] = {}
        for length in self._prefix_lengths:
            for key in writers:
                if len(key) >= length and key[:length] in self.by_prefix:
                    found.setdefault(key[:length], []).append(key)
        writing = set(writers.values())
        for prefix, keys in sorted(found.items()):
            keys.sort()
            encoded = bulks(keys)
            for client in self.by_prefix[prefix]:
                identifier = client.session.identifier
                if not (client.options.is_no_loop and identifier in writing):
                    self._queue(client, keys, encoded)
                elif others := [key for key in keys if writers[key] != identifier]:
                    self._queue(client, others, bulks(others))

    def invalidate_all(self, *, is_doubt: bool = False) -> None:
        """Invalidates all keys. A mere doubt spares the clients that cannot have cached any."""
        self.table.clear()
        for client in self.clients.values():
            if client.has_read or client.options.is_broadcast or not is_doubt:
                client.has_read = False
                self._queue(client, client.reading, None)

    def invalidate_prefixes(self) -> None:
        """Invalidates all keys of the clients in BCAST mode."""
        for client in self.clients.values():
            if client.options.is_broadcast:
                self._queue(client, client.reading, None)

    def _queue(self, client: TrackingClient, keys: Iterable[bytes], encoded: bytes | None) -> None:
        if client.reading:
            client.overtaken.update(client.reading.intersection(keys))
        self.waiting[client] = None
        if client.due and client.due[-1] is None:
            return
        client.due_bytes += len(encoded or b"") + _OVERHEAD_BYTES
        if encoded is None or client.due_bytes > BACKLOG_BYTES_MAX:
            client.overtaken.update(client.reading)
            client.due = [None]
        else:
            client.due.append(encoded)

    # --- the end of a tick ---

    @property
    def _is_full(self) -> bool:
        keys_max = self._settings.tracking_table_max_keys
        return 0 < keys_max < self.table.key_count or self.table.key_bytes > TABLE_BYTES_MAX

    def send(self) -> None:
        """Limits the table, and adds invalidations after the replies of this tick."""
        table = self.table
        allowed, self._added_count = self._added_count + _EVICTIONS_MAX, 0
        for _ in range(allowed):
            if not self._is_full:
                break
            self._invalidate_key(table.choose_old_key(), 0, ())
        freed = 0
        while table.garbage and freed < allowed:
            freed += len(table.garbage.pop())
        if self._is_full or table.garbage:
            self._request_tick()
        self.is_active = bool(self.clients or table.garbage)
        for client in list(self.waiting):
            if not client.options.redirect and self._push(client, client.due):
                client.due, client.due_bytes = [], 0
                del self.waiting[client]

    def send_redirected(self) -> bool:
        """Adds invalidations to the output of other connections; returns whether there were any.

        Must be called after the replies of this tick were sent, which they could overtake.
        """
        has_sent = False
        for client in [one for one in self.waiting if one.options.redirect]:
            while client.held or client.due:
                if not client.held:
                    client.held, client.due, client.due_bytes = client.due, [], 0
                    client.awaited = client.session.replies.find_pending()
                while client.awaited and client.awaited[-1].is_settled:
                    client.awaited.pop()
                if client.awaited or not self._push(client, client.held):
                    break
                client.held, has_sent = [], True
            else:
                del self.waiting[client]
        return has_sent

    def _push(self, client: TrackingClient, invalidations: list[bytes | None]) -> bool:
        """Returns False if the receiver must first read its output.

        The invalidations then become one of all keys, because each tick tries them again.
        """
        session, redirect = client.session, client.options.redirect
        receiver = self._find_session(redirect) if redirect else session
        if receiver is None or (redirect and receiver.is_closing):
            client.is_redirect_broken = True
            receiver = session
            broken = Push([bulk(b"tracking-redir-broken"), integer(redirect)])
            pushes = [broken] * len(invalidations) if session.protocol == 3 else []
        elif receiver.protocol == 3:
            pushes = [Push([*_INVALIDATE, keys]) for keys in invalidations]
        elif redirect and receiver.is_subscriber:
            pushes = [Push([*_MESSAGE, keys]) for keys in invalidations]
        else:
            pushes = []  # in RESP2, a push would be taken for a reply
        if pushes and not receiver.is_closing:
            if receiver.replies.size > BACKLOG_BYTES_MAX:
                invalidations[:] = [None]
                return False
            encoded = b"".join([encode(push, receiver.protocol) for push in pushes])
            receiver.replies.ready.append(PushedMessage(encoded))
            self._mark_dirty(receiver)
        return True
