"""The registry of connected clients, with a limit on their number."""

from collections.abc import Callable, Iterable, Sequence

from meridian_resp.config.settings import Settings
from meridian_resp.keyspace.database import Database
from meridian_resp.protocol.request_limits import RequestLimits
from meridian_resp.protocol.requests import RequestParser
from meridian_resp.server.conditions import Conditions
from meridian_resp.server.open_files import ClientLimit
from meridian_resp.server.tls import TlsConnection
from meridian_resp.session.permissions import permissions_of
from meridian_resp.session.session import Connection, Outlet, Session

_TOO_MANY = b"-ERR max number of clients reached\r\n"
#: The message of Redis, because users search for it.
_DENIED = (
    b"-DENIED Redis is running in protected mode because protected mode is enabled and no "
    b"password is set for the default user. In this mode connections are only accepted from the "
    b"loopback interface. If you want to connect from external computers to Redis you may adopt "
    b"one of the following solutions: 1) Just disable protected mode sending the command 'CONFIG "
    b"SET protected-mode no' from the loopback interface by connecting to Redis from the same "
    b"host the server is running, however MAKE SURE Redis is not publicly accessible from "
    b"internet if you do so. Use CONFIG REWRITE to make this change permanent. 2) Alternatively "
    b"you can just disable the protected mode by editing the Redis configuration file, and "
    b"setting the protected mode option to 'no', and then restarting the server. 3) If you "
    b"started the server manually just for testing, restart it with the '--protected-mode no' "
    b"option. 4) Setup a an authentication password for the default user. NOTE: You only need to "
    b"do one of the above things in order for the server to start accepting connections from "
    b"the outside.\r\n"
)
_LOOPBACKS = ("127.", "[::1]:")


class Sessions:
    """All sessions by file descriptor and by client id.

    Args:
        first_database: the initial database of clients.
        outlet: sends their replies.
        on_remove: called with each session that is closed, before it is removed.
    """

    def __init__(
        self,
        settings: Settings,
        limits: RequestLimits,
        conditions: Conditions,
        first_database: Database,
        outlet: Outlet,
        *,
        limit: ClientLimit,
        on_remove: Sequence[Callable[[Session], object]],
    ) -> None:
        self._settings = settings
        self.limit = limit
        self._limits = limits
        self._conditions = conditions
        self._first_database = first_database
        self.by_number: dict[int, Session] = {}
        self._by_identifier: dict[int, Session] = {}
        self.last_identifier = 0
        self.accepted_count = 0
        self.rejected_count = 0
        self._outlet = outlet
        self._on_remove = on_remove

    def add(self, connection: Connection, peer: str, own: str, now_s: float) -> Session | None:
        """Adds a new connection; closes it and returns None if it is refused.

        As in Redis 7, protected mode without a password accepts only clients on this machine,
        whatever addresses `bind` contains.
        """
        if not self.limit.admits(len(self.by_number)):
            self._turn_away(connection, _TOO_MANY)
            return None
        is_unix = peer.endswith(":0")
        user = self._settings.default_user
        is_protected = self._settings.protected_mode and not user.needs_password
        if is_protected and not is_unix and not peer.startswith(_LOOPBACKS):
            self._turn_away(connection, _DENIED)
            return None
        self.accepted_count += 1
        self.last_identifier += 1
        is_authenticated = user.is_free
        session = Session(
            self.last_identifier,
            connection,
            RequestParser(self._limits, authenticated=is_authenticated),
            self._first_database,
            self._outlet,
            address=peer,
            local_address=own,
            is_unix=is_unix,
            now_s=now_s,
        )
        session.is_authenticated = is_authenticated
        session.is_tls = isinstance(connection, TlsConnection)
        if self._settings.worker:
            own_ports = self._settings.port, self._settings.tls_port
            session.is_direct = not is_unix and int(own.rpartition(":")[2]) in own_ports
        session.permissions = permissions_of(session.user, user)
        self._conditions.change_state(session)
        self.by_number[session.fd] = session
        self._by_identifier[session.identifier] = session
        return session

    def _turn_away(self, connection: Connection, reason: bytes) -> None:
        self.rejected_count += 1
        try:
            connection.send(reason)
        except OSError:
            pass  # the client has disconnected or is slow, and is refused anyway
        connection.close()

    def remove(self, session: Session) -> None:
        """Removes a session whose connection is being closed."""
        for tell in self._on_remove:
            tell(session)
        self.by_number.pop(session.fd, None)
        self._by_identifier.pop(session.identifier, None)

    def all(self) -> Iterable[Session]:
        """Returns all sessions, oldest first."""
        return self._by_identifier.values()

    def find(self, identifier: int) -> Session | None:
        """Returns the session with this client id."""
        return self._by_identifier.get(identifier)
