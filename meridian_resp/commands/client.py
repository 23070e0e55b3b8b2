"""The subcommands of CLIENT about the client's own connection.

Listing, killing, pausing and unblocking other clients is in `client_control.py`, and client-side
caching in `tracking.py`.
"""

from typing import TYPE_CHECKING

from meridian_resp.commands.arguments import shown, switch_argument
from meridian_resp.commands.connection import NAME_REFUSED, check_client_attribute
from meridian_resp.commands.declarations import ON_ALL_NODES
from meridian_resp.commands.help_lines import help_reply, refuse_subcommand
from meridian_resp.errors import SYNTAX, CommandError
from meridian_resp.protocol.replies import OK, Reply, Verbatim, bulk, integer
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Argument, Flag, Group
from meridian_resp.session.session import ReplyMode

if TYPE_CHECKING:
    from meridian_resp.session.context import Context
    from meridian_resp.session.session import Session


OWN = Flag.NOSCRIPT | Flag.LOADING | Flag.STALE

HELP = (
    ("CACHING (YES|NO)", "Set whether the next command is tracked, with OPTIN or OPTOUT."),
    ("GETREDIR", "Id of the client that gets the invalidations of this connection."),
    ("GETNAME", "Name of this connection."),
    ("ID", "Id of this connection."),
    ("INFO", "Properties of this connection."),
    ("KILL <ip:port>", "Disconnect the client with this address."),
    (
        "KILL <option> <value> [<option> <value> [...]]",
        "Close all connections that match all filters:\n"
        "* ID <id>, USER <name>\n"
        "* ADDR (<ip:port>|<unixsocket>:0), LADDR (the server's address)\n"
        "* TYPE (NORMAL|MASTER|REPLICA|PUBSUB)\n"
        "* MAXAGE <seconds>, connected for at least this time\n"
        "* SKIPME (YES|NO), skip this connection (default: yes)",
    ),
    (
        "LIST [TYPE (NORMAL|MASTER|REPLICA|PUBSUB)|ID <id> [<id> ...]]",
        "Properties of all connections, or of those of a type, or of some ids.",
    ),
    ("UNPAUSE", "End a pause."),
    ("PAUSE <timeout> [WRITE|ALL]", "Hold all commands, or writes, for <timeout> milliseconds."),
    ("REPLY (ON|OFF|SKIP)", "Set whether commands of this connection are answered."),
    ("SETINFO (LIB-NAME|LIB-VER) <value>", "Set the name or version of the client library."),
    ("SETNAME <name>", "Name this connection."),
    ("UNBLOCK <clientid> [TIMEOUT|ERROR]", "End the blocking command of a client."),
    (
        "TRACKING (ON|OFF) [REDIRECT <id>] [BCAST] [PREFIX <prefix> [...]]\n"
        "         [OPTIN] [OPTOUT] [NOLOOP]",
        "Set whether this connection gets invalidations for the keys that it has read.",
    ),
    ("TRACKINGINFO", "State of client-side caching on this connection."),
    ("NO-EVICT (ON|OFF)", "Set a flag without effect: clients are never evicted."),
    ("NO-TOUCH (ON|OFF)", "Set whether the reads of this connection are ignored for eviction."),
)


@command(
    "CLIENT", arity=-2, group=Group.CONNECTION, since="2.4.0",
    summary="Container for commands about client connections.",
    complexity="That of the subcommand",
)  # fmt: skip
def client(context: Context, arguments: list[bytes]) -> Reply:
    """CLIENT without one of its subcommands."""
    refuse_subcommand("CLIENT", arguments)


@command(
    "ID", container="client", arity=2, flags=OWN, group=Group.CONNECTION, since="5.0.0",
    summary="Id of this connection.", complexity="O(1)", categories=["@connection"],
)  # fmt: skip
def client_id(context: Context, arguments: list[bytes]) -> Reply:
    """CLIENT ID."""
    return integer(context.session.identifier)


@command(
    "INFO", container="client", arity=2, flags=OWN, group=Group.CONNECTION, since="6.2.0",
    summary="Properties of this connection.", complexity="O(1)", categories=["@connection"],
    tips=["nondeterministic_output"],
)  # fmt: skip
def client_info(context: Context, arguments: list[bytes]) -> Reply:
    """CLIENT INFO."""
    line = client_line(context.session, context.server.monotonic(), running=arguments)
    return Verbatim(line.encode("utf-8", "surrogateescape") + b"\n")


@command(
    "GETNAME", container="client", arity=2, flags=OWN, group=Group.CONNECTION, since="2.6.9",
    summary="Name of this connection.", complexity="O(1)", categories=["@connection"],
)  # fmt: skip
def client_getname(context: Context, arguments: list[bytes]) -> Reply:
    """CLIENT GETNAME."""
    name = context.session.name
    return bulk(name) if name else None


@command(
    "SETNAME", container="client", arity=3, flags=OWN, group=Group.CONNECTION, since="2.6.9",
    summary="Names this connection.", complexity="O(1)", categories=["@connection"],
    arguments=[Argument("connection-name")], tips=ON_ALL_NODES,
)  # fmt: skip
def client_setname(context: Context, arguments: list[bytes]) -> Reply:
    """CLIENT SETNAME name; an empty name removes the name."""
    check_client_attribute(arguments[2], NAME_REFUSED)
    context.session.name = arguments[2]
    return OK


@command(
    "SETINFO", container="client", arity=4, flags=OWN, group=Group.CONNECTION, since="7.2.0",
    summary="Sets the name or version of the client library.", complexity="O(1)",
    categories=["@connection"],
    tips=ON_ALL_NODES,
    arguments=[
        Argument("attr", "oneof", arguments=(
            Argument("libname", token="LIB-NAME"), Argument("libver", token="LIB-VER"),
        )),
    ],
)  # fmt: skip
def client_setinfo(context: Context, arguments: list[bytes]) -> Reply:
    """CLIENT SETINFO LIB-NAME|LIB-VER value, as in Redis 7.2, because all libraries send it."""
    option, value = arguments[2], arguments[3]
    word = option.upper()
    if word not in (b"LIB-NAME", b"LIB-VER"):
        raise CommandError(f"ERR Unrecognized option '{shown(option)}'")
    check_client_attribute(
        value, f"ERR {shown(option)} cannot contain spaces, newlines or special characters."
    )
    if word == b"LIB-NAME":
        context.session.library_name = value
    else:
        context.session.library_version = value
    return OK


@command(
    "REPLY", container="client", arity=3, flags=OWN, group=Group.CONNECTION, since="3.2.0",
    summary="Sets whether this connection receives replies.", complexity="O(1)",
    categories=["@connection"],
    arguments=[
        Argument("on_off_skip", "oneof", arguments=(
            Argument("on", "pure-token", token="ON"),
            Argument("off", "pure-token", token="OFF"),
            Argument("skip", "pure-token", token="SKIP"),
        )),
    ],
)  # fmt: skip
def client_reply(context: Context, arguments: list[bytes]) -> Reply:
    """CLIENT REPLY ON|OFF|SKIP; OFF and SKIP get no reply, because dispatch drops it."""
    session = context.session
    word = arguments[2].upper()
    if word == b"ON":
        session.reply_mode = ReplyMode.ON
        context.note_connection_change()
    elif word == b"OFF":
        session.reply_mode = ReplyMode.OFF
    elif word != b"SKIP":
        raise CommandError(SYNTAX)
    elif session.reply_mode is not ReplyMode.OFF:
        session.reply_mode = ReplyMode.SKIP_NEXT
    context.server.change_state(session)
    return OK


@command(
    "NO-EVICT", container="client", arity=3, flags=OWN | Flag.ADMIN, group=Group.CONNECTION,
    since="7.0.0", summary="Sets a flag without effect: clients are never evicted.",
    complexity="O(1)", categories=["@connection"],
    arguments=[
        Argument("enabled", "oneof", arguments=(
            Argument("on", "pure-token", token="ON"),
            Argument("off", "pure-token", token="OFF"),
        )),
    ],
)  # fmt: skip
def client_no_evict(context: Context, arguments: list[bytes]) -> Reply:
    """CLIENT NO-EVICT ON|OFF."""
    context.session.is_no_evict = switch_argument(arguments[2], b"ON", b"OFF")
    return OK


@command(
    "NO-TOUCH", container="client", arity=3, flags=OWN, group=Group.CONNECTION, since="7.2.0",
    summary="Sets whether the reads of this connection are ignored for eviction.",
    complexity="O(1)", categories=["@connection"],
    arguments=[
        Argument("enabled", "oneof", arguments=(
            Argument("on", "pure-token", token="ON"),
            Argument("off", "pure-token", token="OFF"),
        )),
    ],
)  # fmt: skip
def client_no_touch(context: Context, arguments: list[bytes]) -> Reply:
    """CLIENT NO-TOUCH ON|OFF."""
    context.session.is_no_touch = switch_argument(arguments[2], b"ON", b"OFF")
    context.server.change_state(context.session)
    return OK


@command(
    "HELP", container="client", arity=2, flags=Flag.LOADING | Flag.STALE,
    group=Group.CONNECTION, since="5.0.0", summary="Lists the subcommands.",
    complexity="O(1)", categories=["@connection"],
)  # fmt: skip
def client_help(context: Context, arguments: list[bytes]) -> Reply:
    """CLIENT HELP."""
    return help_reply("CLIENT", HELP)


#: Estimated memory of a connection without its buffers: session, parser and socket.
SESSION_BYTES = 4096


def client_line(session: Session, now_s: float, *, running: list[bytes] | None = None) -> str:
    """All properties of a client on one line, without a line break.

    `now_s` is monotonic time. `running` is the current CLIENT command if this session is the
    caller.
    """
    queue = session.queue
    input_bytes, argument_bytes, queued_bytes, output_bytes = _buffer_bytes(session, running)
    name = f"client|{running[1].decode().lower()}" if running else session.last_command or "NULL"
    fields = (
        ("id", session.identifier),
        ("addr", session.address),
        ("laddr", session.local_address),
        ("fd", session.fd),
        ("name", session.name.decode("utf-8", "surrogateescape")),
        ("age", max(int(now_s - session.created_at_s), 0)),
        ("idle", max(int(now_s - session.last_active_s), 0)),
        ("flags", client_flags(session, is_asking=running is not None)),
        ("db", session.database.index),
        ("sub", len(session.channels)),
        ("psub", len(session.patterns)),
        ("ssub", len(session.shard_channels)),
        ("multi", -1 if queue is None else len(queue)),
        ("qbuf", input_bytes),
        ("qbuf-free", 0),
        ("argv-mem", argument_bytes),
        ("multi-mem", queued_bytes),
        ("rbs", 0),
        ("rbp", 0),
        ("obl", 0),
        ("oll", len(session.replies.waiting)),
        ("omem", output_bytes),
        ("tot-mem", SESSION_BYTES + input_bytes + argument_bytes + queued_bytes + output_bytes),
        ("events", "rw" if session.is_writing else "r"),
        ("cmd", name),
        ("user", session.user),
        ("redir", -1 if session.tracking is None else session.tracking.options.redirect),
        ("resp", session.protocol),
        ("lib-name", session.library_name.decode("utf-8", "surrogateescape")),
        ("lib-ver", session.library_version.decode("utf-8", "surrogateescape")),
    )
    return " ".join([f"{name}={value}" for name, value in fields])


def client_bytes(session: Session) -> int:
    """Returns the estimated memory of a client, as in `tot-mem`."""
    return SESSION_BYTES + sum(_buffer_bytes(session, None))


def _buffer_bytes(session: Session, running: list[bytes] | None) -> tuple[int, int, int, int]:
    """Returns the sizes of the input, the current command, the transaction and the output."""
    queued_bytes = sum(len(part) for _, parts in session.queue or () for part in parts)
    # Redis reports the arguments of the current command, whether it runs or is paused. Later
    # commands count as buffered bytes. The bytes of a command stay in its buffer until the command
    # is executed.
    waiting = session.backlog[session.backlog_at :]
    current = running or (waiting.pop(0) if session.is_waiting else [])
    input_bytes = session.parser.buffered + len(session.unparsed)
    input_bytes += sum(map(_request_bytes, waiting))
    if running:
        input_bytes += _request_bytes(running)
    return input_bytes, sum(map(len, current)), queued_bytes, session.replies.size


def _request_bytes(arguments: list[bytes]) -> int:
    """The size of a command as clients send it."""
    count = len(b"*%d\r\n" % len(arguments))
    return count + sum([len(b"$%d\r\n\r\n" % len(part)) + len(part) for part in arguments])


def client_flags(session: Session, *, is_asking: bool = False) -> str:
    """The `flags` of CLIENT LIST; N if none is set. The caller itself never counts as blocked."""
    tracking = session.tracking
    letters = (
        ("O", session.is_monitor),
        ("S", session.is_replica),
        ("P", session.is_subscriber),
        ("x", session.queue is not None),
        ("b", session.is_busy and not is_asking),
        ("t", tracking is not None),
        ("R", tracking is not None and tracking.is_redirect_broken),
        ("B", tracking is not None and tracking.options.is_broadcast),
        ("d", session.watch_dirty),
        ("c", session.is_closing),
        ("U", session.is_unix),
        ("e", session.is_no_evict),
        ("T", session.is_no_touch),
    )
    return "".join([letter for letter, is_set in letters if is_set]) or "N"
