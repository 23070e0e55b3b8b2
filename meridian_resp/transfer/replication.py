"""REPLICAOF, and the commands with which a replica or redis-cli asks for all data."""

from typing import TYPE_CHECKING, Final

from meridian_resp.commands.arguments import bounded_integer_argument, integer_argument, shown
from meridian_resp.commands.transactions import is_no_one
from meridian_resp.config.replica_parameters import PORT_MAX, Primary, is_host
from meridian_resp.errors import NOT_IN_MULTI, SYNTAX, CommandError
from meridian_resp.protocol.numbers import parse_int64
from meridian_resp.protocol.replies import OK, Reply, simple
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Argument, Flag, Group
from meridian_resp.session.replies import LastingReply, PushedMessage
from meridian_resp.session.session import ReplicaState

if TYPE_CHECKING:
    from meridian_resp.session.context import Context

#: Unlike a reply, it does not become an error if its tick cannot be logged.
_NO_REPLY: Final = PushedMessage(b"")
_SYNCING: Final = Flag.ADMIN | Flag.NOSCRIPT | Flag.NO_ASYNC_LOADING | Flag.NO_MULTI
_HOST_BYTES_MAX: Final = 255
#: The capability that a Meridian replica announces.
ALL_TYPES: Final = b"meridian"
_FOLLOWING: Final = Flag.ADMIN | Flag.NOSCRIPT | Flag.STALE | Flag.NO_ASYNC_LOADING
_PRIMARY: Final = Argument("args", "oneof", arguments=(
    Argument("host-port", "block", arguments=(Argument("host"), Argument("port", "integer"))),
    Argument("no-one", "block", arguments=(
        Argument("no", "pure-token", token="NO"), Argument("one", "pure-token", token="ONE"),
    )),
))  # fmt: skip


@command(
    "REPLICAOF", arity=3, flags=_FOLLOWING, group=Group.SERVER, since="5.0.0",
    summary="Makes this server a replica of another one, or a primary again.", complexity="O(1)",
    arguments=[_PRIMARY],
)  # fmt: skip
@command(
    "SLAVEOF", arity=3, flags=_FOLLOWING, group=Group.SERVER, since="1.0.0",
    summary="The former name of REPLICAOF.", complexity="O(1)", arguments=[_PRIMARY],
    documentation_flags=["deprecated"], deprecated_since="5.0.0", replaced_by="`REPLICAOF`",
)  # fmt: skip
def replicaof(context: Context, arguments: list[bytes]) -> Reply:
    """REPLICAOF host port | NO ONE."""
    if context.settings.workers:
        raise CommandError("ERR REPLICAOF not allowed with the option workers.")
    if context.server.cluster is not None:
        raise CommandError("ERR REPLICAOF not allowed in cluster mode.")
    host, current = arguments[1].decode("latin-1"), context.settings.replicaof
    if is_no_one(arguments):
        if current is not None:
            if not context.server.is_in_transaction:  # otherwise EXEC has done it
                context.server.primary.prepare_promotion()
            context.server.primary.follow(None)
        return LastingReply(OK)
    if context.session.is_replica:
        raise CommandError("ERR Command is not valid when client is a replica.")
    port = parse_int64(arguments[2])
    if port is None or not 0 <= port <= PORT_MAX:
        raise CommandError("ERR Invalid master port")
    if not is_host(host):
        raise CommandError("ERR Invalid master host")
    if current is not None and (current.host.lower(), current.port) == (host.lower(), port):
        return simple("OK Already connected to specified master")
    context.server.primary.follow(Primary(host, port))
    return LastingReply(OK)


@command(
    "SYNC", arity=1, flags=_SYNCING, group=Group.SERVER, since="1.0.0",
    summary="Sends an RDB file of all data, and then all writes as commands.", complexity="",
)  # fmt: skip
def sync(context: Context, arguments: list[bytes]) -> Reply:
    """SYNC."""
    return _attach(context, "", 0)


@command(
    "PSYNC", arity=-3, flags=_SYNCING, group=Group.SERVER, since="2.8.0",
    summary="SYNC for a replica, which continues from the backlog if it can.", complexity="",
    arguments=[Argument("replicationid"), Argument("offset", "integer")],
)  # fmt: skip
def psync(context: Context, arguments: list[bytes]) -> Reply:
    """PSYNC id offset."""
    if len(arguments) > 3 and arguments[3].upper() == b"FAILOVER":
        raise CommandError("ERR PSYNC FAILOVER can't be sent to a master.")
    return _attach(context, shown(arguments[1]) or "?", integer_argument(arguments[2]) - 1)


def _attach(context: Context, identifier: str, offset: int) -> Reply:
    session = context.session
    if session.is_replica or session.is_monitor:
        return _NO_REPLY
    if context.server.is_in_transaction:
        raise CommandError(NOT_IN_MULTI)
    if session.replies.ready or session.replies.waiting:
        raise CommandError("ERR SYNC and PSYNC are invalid with pending output")
    state = session.replica = session.replica or ReplicaState()
    state.is_psync = bool(identifier)
    context.server.redis_replicas.attach(session, state, identifier, offset)
    return _NO_REPLY


@command(
    "REPLCONF", arity=-1, group=Group.SERVER, since="3.0.0", complexity="O(1)",
    flags=Flag.ADMIN | Flag.NOSCRIPT | Flag.LOADING | Flag.STALE | Flag.ALLOW_BUSY,
    summary="Sets the options of a replica, or acknowledges its offset.",
    documentation_flags=["syscmd"],
)  # fmt: skip
def replconf(context: Context, arguments: list[bytes]) -> Reply:
    """REPLCONF [option value ...]."""
    if not len(arguments) % 2:
        raise CommandError(SYNTAX)
    session = context.session
    state = session.replica = session.replica or ReplicaState()
    for given, value in zip(arguments[1::2], arguments[2::2], strict=True):
        name = given.lower()
        if name == b"ack" and session.is_replica and (offset := parse_int64(value)) is not None:
            state.offset = max(state.offset, offset)
            state.acknowledged_at_s = context.server.monotonic()
            context.server.redis_replicas.note_acknowledgement()
        if name in (b"ack", b"getack"):
            return _NO_REPLY
        _set_option(state, given, value)
    return OK


def _set_option(state: ReplicaState, given: bytes, value: bytes) -> None:
    name = given.lower()
    if name == b"listening-port":
        state.port, state.is_server = integer_argument(value), True
    elif name == b"ip-address":
        if len(value) > _HOST_BYTES_MAX:
            raise CommandError(
                "ERR REPLCONF ip-address provided by replica instance is too long:"
                f" {len(value)} bytes"
            )
        # INFO shows it, so it must not be able to add a line or a field there.
        state.host = "".join([chr(one) for one in value if 32 < one < 127 and one not in b",="])
    elif name == b"rdb-only":
        integer_argument(value)
        refusal = "ERR value is out of range, value must between 0 and 1"
        state.is_rdb_only = bool(bounded_integer_argument(value, 0, 1, refusal))
    elif name == b"rdb-filter-only":
        for word in value.split():
            if word.lower() != b"functions":
                raise CommandError(f"ERR Unsupported rdb-filter-only option: {shown(word)}")
        state.wants_keys, state.wants_functions = False, bool(value.split())
    elif name == b"capa":  # every client accepts a file whose length comes first
        state.has_all_types |= value == ALL_TYPES
    else:
        raise CommandError(f"ERR Unrecognized REPLCONF option: {shown(given)}")
