"""Keyspace notifications: messages about changes of keys (`notify-keyspace-events`).

The `CommandSpec` of a command has the names of its events. Deletion, expiry and creation have the
same events for all commands. While notifications are enabled, all commands run on the gated path
(server/dispatch.py), which records the running command in the context.
"""

from functools import partial
from typing import TYPE_CHECKING, Final

from meridian_resp.config.redis_values import KeyspaceEvents
from meridian_resp.keyspace.changes import EVICTED, EXPIRED, FIELDS_EXPIRED, Elements, SetExpiry
from meridian_resp.keyspace.kinds import Kind
from meridian_resp.keyspace.values import Entry

if TYPE_CHECKING:
    from meridian_resp.keyspace.changes import Change
    from meridian_resp.keyspace.database import Database
    from meridian_resp.session.context import Context

_MESSAGES: Final = KeyspaceEvents.KEYSPACE | KeyspaceEvents.KEYEVENT
_CLASSES: Final = {
    Kind.STRING: KeyspaceEvents.STRING,
    Kind.PAGED_STRING: KeyspaceEvents.STRING,
    Kind.LIST: KeyspaceEvents.LIST,
    Kind.SET: KeyspaceEvents.SET,
    Kind.SORTED_SET: KeyspaceEvents.SORTED_SET,
    Kind.HASH: KeyspaceEvents.HASH,
    Kind.STREAM: KeyspaceEvents.STREAM,
    Kind.JSON: KeyspaceEvents.MODULE,
}
#: Events of keys of all types.
_GENERIC: Final = frozenset(
    {"del", "expire", "persist", "rename_from", "rename_to", "move_from", "move_to", "copy_to"}
    | {"restore"}
)
#: For these events, Redis deletes an existing key first.
_REPLACING: Final = frozenset({"rename_to", "copy_to", "restore"})


class Notifications:
    """Publishes notifications. Implements `Observer`."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._events = KeyspaceEvents(0)
        # Caches `KEY_MISS in self._events`, which would cost a microsecond per missing key.
        self._publishes_misses = False

    @property
    def is_on(self) -> bool:
        """Returns whether notifications are enabled."""
        return bool(self._events & _MESSAGES and self._events & ~_MESSAGES)

    def select(self, events: KeyspaceEvents) -> None:
        """Sets which events are published, and in which form."""
        self._events = events
        self._publishes_misses = KeyspaceEvents.KEY_MISS in events
        keyspace = self._context.keyspace
        (keyspace.state.observe if self.is_on else keyspace.state.unobserve)(self)

    def changed(self, database: Database, key: bytes, change: Change, *, is_new: bool) -> None:
        if change is EXPIRED:
            self._publish(KeyspaceEvents.EXPIRED, "expired", database, key)
            return
        if change is EVICTED:
            self._publish(KeyspaceEvents.EVICTED, "evicted", database, key)
            return
        if change is FIELDS_EXPIRED:
            self._publish(KeyspaceEvents.HASH, "hexpired", database, key)
            if database.is_absent(key):
                self._publish(KeyspaceEvents.GENERIC, "del", database, key)
            return
        names = self._names(key, change)
        if is_new or not _REPLACING.isdisjoint(names):
            self._publish(KeyspaceEvents.NEW, "new", database, key)
        for event in names:
            kind = KeyspaceEvents.GENERIC if event in _GENERIC else _class_of(event, change)
            self._publish(kind, event, database, key)
        if isinstance(change, Elements) and database.is_absent(key):
            self._publish(KeyspaceEvents.GENERIC, "del", database, key)

    def _names(self, key: bytes, change: Change) -> tuple[str, ...]:
        spec, arguments = self._context.command
        if callable(spec.event):
            return spec.event(arguments, key, change)
        if change is None:
            return ("del",)
        if isinstance(change, SetExpiry):
            return ("expire" if change.expire_at_ms else "persist",)
        return (spec.event,)

    def emptying(self, database: Database, replacement: Database | None) -> None:
        """See `Observer.emptying`. Redis sends no notifications when a database is emptied."""

    def missed(self, database: Database, key: bytes) -> None:
        """Must be called when a command has read a key that does not exist."""
        if self._publishes_misses:
            self._publish(KeyspaceEvents.KEY_MISS, "keymiss", database, key)

    def _publish(
        self, event_class: KeyspaceEvents, event: str, database: Database, key: bytes
    ) -> None:
        events = self._events
        if not events & event_class:
            return
        # Clients that follow redirects subscribe on each node, as with Redis Cluster.
        name, is_local = event.encode(), self._context.settings.cluster_redirects
        publish = partial(self._context.server.pubsub.notify, is_local=is_local)
        if events & KeyspaceEvents.KEYSPACE:
            publish(b"__keyspace@%d__:%b" % (database.index, key), name)
        if events & KeyspaceEvents.KEYEVENT:
            publish(b"__keyevent@%d__:%b" % (database.index, name), key)


def _class_of(event: str, change: Change) -> KeyspaceEvents:
    if isinstance(change, (Elements, Entry)):
        return _CLASSES[Kind(change.kind)]
    return KeyspaceEvents.MODULE if event == "json.del" else KeyspaceEvents.STRING
