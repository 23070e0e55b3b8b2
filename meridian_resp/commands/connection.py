"""Commands about the client's own connection: PING, ECHO, AUTH, HELLO, SELECT, QUIT, RESET."""

from typing import TYPE_CHECKING

from meridian_resp import REDIS_VERSION
from meridian_resp.commands.arguments import database_argument, integer_argument, shown
from meridian_resp.config.users import DEFAULT_USER, RuleParser, to_text
from meridian_resp.errors import (
    DB_INDEX,
    NO_PROTOCOL,
    SYNTAX,
    WRONG_PASSWORD,
    CommandError,
    not_in_clusters,
    wrong_arguments,
)
from meridian_resp.protocol.replies import (
    EMPTY_ARRAY,
    OK,
    PONG,
    Map,
    Reply,
    bulk,
    bulks,
    integer,
    simple,
    text,
)
from meridian_resp.session.handlers import command
from meridian_resp.session.permissions import Reason, permissions_of
from meridian_resp.session.registry import Argument, Flag, Group
from meridian_resp.session.session import ReplyMode

if TYPE_CHECKING:
    from meridian_resp.config.settings import Settings
    from meridian_resp.session.context import Context
    from meridian_resp.session.session import Session


NAME_REFUSED = "ERR Client names cannot contain spaces, newlines or special characters."


def check_client_attribute(value: bytes, refusal: str) -> None:
    """Refuses a name that would break the format of CLIENT LIST. Raises CommandError."""
    if any(not 0x21 <= byte <= 0x7E for byte in value):
        raise CommandError(refusal)


def authenticate(context: Context, user: bytes, password: bytes) -> bool:
    """Authenticates the client. Returns False, and changes nothing, if the password is wrong."""
    name, settings = to_text(user), context.settings
    found = settings.default_user if name == DEFAULT_USER else settings.user.get(name)
    if found is None or not found.accepts(password):
        return False
    context.session.user, context.session.permissions = name, permissions_of(name, found)
    _set_authenticated(context.session, True)
    return True


def forget_user(session: Session, settings: Settings) -> None:
    """Resets the authentication of a client to that of a new connection."""
    user = settings.default_user
    session.user, session.permissions = DEFAULT_USER, permissions_of(DEFAULT_USER, user)
    _set_authenticated(session, user.is_free)


def disconnect_user(context: Context, session: Session) -> None:
    """Closes a client whose user is deleted. The rest of its transaction is denied."""
    session.permissions = permissions_of(session.user, RuleParser().new_user())
    context.server.change_state(session)
    context.server.pubsub.forget(session)
    context.server.close_session(session)


def _log_in(context: Context, command: bytes, user: bytes, password: bytes) -> None:
    """Authenticates the client, or logs the failure and raises CommandError."""
    if not authenticate(context, user, password):
        place = "multi" if context.server.is_in_transaction else "toplevel"
        context.server.access_log.add(context.session, Reason.AUTH, place, command, user)
        raise CommandError(WRONG_PASSWORD)
    context.note_connection_change()
    context.server.change_state(context.session)


def _set_authenticated(session: Session, is_authenticated: bool) -> None:
    session.is_authenticated = is_authenticated
    # The parser accepts only small requests before the authentication.
    session.parser.authenticated = is_authenticated


NO_PASSWORD_SET = (
    "ERR AUTH <password> called without any password configured for the default user. "
    "Are you sure your configuration is correct?"
)
HELLO_NEEDS_AUTH = (
    "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO "
    "AUTH <user> <pass> option can be used to authenticate the client and select the RESP "
    "protocol version at the same time"
)
HANDSHAKE = Flag.NOSCRIPT | Flag.LOADING | Flag.STALE | Flag.FAST | Flag.NO_AUTH | Flag.ALLOW_BUSY


@command(
    "PING", arity=-1, flags=Flag.FAST, group=Group.CONNECTION, since="1.0.0",
    summary="Returns PONG, or the given message.", complexity="O(1)",
    categories=["@connection"], arguments=[Argument("message", optional=True)],
    tips=["request_policy:all_shards", "response_policy:all_succeeded"],
)  # fmt: skip
def ping(context: Context, arguments: list[bytes]) -> Reply:
    """PING [message]; RESP2 subscribers get an array, like their messages."""
    if context.session.protocol == 2 and context.session.is_subscriber and len(arguments) < 3:
        return bulks([b"pong", *(arguments[1:] or [b""])])
    if len(arguments) == 1:
        return PONG
    if len(arguments) > 2:
        raise CommandError(wrong_arguments("ping"))
    return bulk(arguments[1])


@command(
    "ECHO", arity=2, flags=Flag.LOADING | Flag.STALE | Flag.FAST, group=Group.CONNECTION,
    since="1.0.0", summary="Returns the given message.", complexity="O(1)",
    categories=["@connection"], arguments=[Argument("message")],
)  # fmt: skip
def echo(context: Context, arguments: list[bytes]) -> Reply:
    """ECHO message."""
    return bulk(arguments[1])


@command(
    "AUTH", arity=-2, flags=HANDSHAKE, group=Group.CONNECTION, since="1.0.0",
    summary="Authenticates the connection.",
    complexity="O(N) for N passwords",
    categories=["@connection"],
    arguments=[Argument("username", optional=True, since="6.0.0"), Argument("password")],
    history=[("6.0.0", "A user name can be given before the password.")],
)  # fmt: skip
def auth(context: Context, arguments: list[bytes]) -> Reply:
    """AUTH [username] password."""
    if len(arguments) > 3:
        raise CommandError(SYNTAX)
    if len(arguments) == 2:
        if not context.settings.default_user.needs_password:
            raise CommandError(NO_PASSWORD_SET)
        user = b"default"
    else:
        user = arguments[1]
    _log_in(context, arguments[0], user, arguments[-1])
    return OK


@command(
    "HELLO", arity=-1, flags=HANDSHAKE, group=Group.CONNECTION, since="6.0.0",
    summary="Negotiates the protocol version; can authenticate and name the client too.",
    complexity="O(1)", categories=["@connection"],
    arguments=[
        Argument("arguments", "block", optional=True, arguments=(
            Argument("protover", "integer"),
            Argument("username_password", "block", token="AUTH", optional=True, arguments=(
                Argument("username"), Argument("password"),
            )),
            Argument("clientname", token="SETNAME", optional=True),
        )),
    ],
    history=[("6.2.0", "`protover` is optional; without it, the protocol does not change.")],
)  # fmt: skip
def hello(context: Context, arguments: list[bytes]) -> Reply:
    """HELLO [protover [AUTH username password] [SETNAME clientname]]."""
    session = context.session
    protocol = 0
    if len(arguments) > 1:
        refusal = "ERR Protocol version is not an integer or out of range"
        protocol = integer_argument(arguments[1], refusal)
        if protocol not in (2, 3):
            raise CommandError(NO_PROTOCOL)
    credentials, name = _hello_options(arguments)
    if credentials is not None:
        _log_in(context, arguments[0], *credentials)
    if not session.is_authenticated:
        raise CommandError(HELLO_NEEDS_AUTH)
    if name is not None:
        session.name = name
    if protocol:
        session.protocol = protocol
    context.note_connection_change()
    context.server.change_state(session)
    return Map([
        (text("server"), text("redis")),
        (text("version"), text(REDIS_VERSION)),
        (text("proto"), integer(session.protocol)),
        (text("id"), integer(session.identifier)),
        (text("mode"), text("cluster" if context.settings.cluster_enabled else "standalone")),
        (text("role"), text("replica" if context.settings.replicaof else "master")),
        (text("modules"), EMPTY_ARRAY),
    ])  # fmt: skip


def _hello_options(
    arguments: list[bytes],
) -> tuple[tuple[bytes, bytes] | None, bytes | None]:
    """Returns the credentials and the name in HELLO's options; each may be None."""
    credentials: tuple[bytes, bytes] | None = None
    name: bytes | None = None
    at = 2
    while at < len(arguments):
        word = arguments[at].upper()
        if word == b"AUTH" and at + 2 < len(arguments):
            credentials = (arguments[at + 1], arguments[at + 2])
            at += 3
        elif word == b"SETNAME" and at + 1 < len(arguments):
            name = arguments[at + 1]
            check_client_attribute(name, NAME_REFUSED)
            at += 2
        else:
            raise CommandError(f"ERR Syntax error in HELLO option '{shown(arguments[at])}'")
    return credentials, name


@command(
    "SELECT", arity=2, flags=Flag.LOADING | Flag.STALE | Flag.FAST, group=Group.CONNECTION,
    since="1.0.0", summary="Chooses the database of the following commands.", complexity="O(1)",
    categories=["@connection"], arguments=[Argument("index", "integer")],
)  # fmt: skip
def select(context: Context, arguments: list[bytes]) -> Reply:
    """SELECT index."""
    is_clustered = context.settings.cluster_enabled
    refusal = not_in_clusters("SELECT") if is_clustered else DB_INDEX
    database = database_argument(context, arguments[1], refusal)
    if is_clustered and database.index:
        raise CommandError(refusal)
    context.session.database = context.database = database
    if not is_clustered:
        context.note_connection_change()
    return OK


@command(
    "QUIT", arity=-1, flags=HANDSHAKE, group=Group.CONNECTION, since="1.0.0",
    summary="Closes the connection after sending pending replies.", complexity="O(1)",
    categories=["@connection"],
)  # fmt: skip
def quit_(context: Context, arguments: list[bytes]) -> Reply:
    """QUIT."""
    context.server.close_session(context.session)
    return OK


@command(
    "RESET", arity=1, flags=HANDSHAKE, group=Group.CONNECTION, since="6.2.0",
    summary="Resets the connection to its initial state.", complexity="O(1)",
    categories=["@connection"],
)  # fmt: skip
def reset(context: Context, arguments: list[bytes]) -> Reply:
    """RESET: no transaction, watch, subscription or name, database 0, protocol 2, replies on."""
    session = context.session
    session.queue = None
    session.queue_error = False
    context.keyspace.watches.forget(session)
    session.watch_dirty = False
    context.server.remove_monitor(session)
    context.server.pubsub.forget(session)
    if session.tracking is not None:
        context.server.tracking.stop(session)
    session.database = context.keyspace.databases[0]
    session.protocol = 2
    session.name = b""
    session.consistency = ""
    session.is_readonly = session.is_no_touch = False
    session.watch_requests.clear()
    if session.reply_mode is not ReplyMode.SKIP:  # as in Redis, SKIP applies to RESET too
        session.reply_mode = ReplyMode.ON
    forget_user(session, context.settings)
    context.note_connection_change()
    context.server.change_state(session)
    return simple("RESET")
