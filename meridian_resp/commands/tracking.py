"""The subcommands of CLIENT for client-side caching; see session/tracking.py."""

from typing import TYPE_CHECKING, Final

from meridian_resp.commands.arguments import integer_argument, shown, switch_argument
from meridian_resp.commands.client import OWN
from meridian_resp.commands.key_extraction import keys_of
from meridian_resp.errors import SYNTAX, CommandError
from meridian_resp.protocol.replies import OK, Map, Reply, SetReply, bulks, integer, text
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Argument, CommandSpec, Flag, Group
from meridian_resp.session.session import TrackingOptions
from meridian_resp.session.tracking import PROTOCOL

if TYPE_CHECKING:
    from meridian_resp.session.context import Context
    from meridian_resp.session.session import Session, TrackingClient

#: Each new prefix is compared with all others of its client.
PREFIXES_MAX: Final = 256

NOT_TRACKING: Final = (
    "ERR CLIENT CACHING can be called only when the client is in tracking mode with OPTIN or "
    "OPTOUT mode enabled"
)
OLD_NODES: Final = (
    f"ERR Client-side caching needs version {PROTOCOL} of the protocol between nodes. Upgrade all "
    "nodes of the cluster first"
)
_TURN_OFF_FIRST: Final = (
    "before disabling tracking for this client, and then re-enabling it with a different mode."
)
_NO_OVERLAP: Final = "Prefixes for a single client must not overlap."


def track_read(
    context: Context, session: Session, spec: CommandSpec, arguments: list[bytes]
) -> bool:
    """Tracks the keys of a call if it is a tracking client's read; returns whether it is one."""
    if session.tracking is None or Flag.READONLY not in spec.flags or Flag.SCRIPT in spec.flags:
        return False
    context.server.tracking.remember(session.tracking, keys_of(spec, arguments))
    return True


def track_forwarded(context: Context, spec: CommandSpec, arguments: list[bytes]) -> None:
    """Like `track_read`. A script on another node is assumed to read its declared keys."""
    client = context.session.tracking
    if client is not None and spec.flags & (Flag.READONLY | Flag.SCRIPT):
        context.server.tracking.remember(client, keys_of(spec, arguments))


@command(
    "TRACKING", container="client", arity=-3, flags=OWN, group=Group.CONNECTION, since="6.0.0",
    summary="Sets whether this connection gets invalidations for the keys that it has read.",
    complexity="O(1)", categories=["@connection"],
    arguments=[
        Argument("status", "oneof", arguments=(
            Argument("on", "pure-token", token="ON"),
            Argument("off", "pure-token", token="OFF"),
        )),
        Argument("client-id", "integer", token="REDIRECT", optional=True),
        Argument("prefix", token="PREFIX", optional=True, multiple=True, multiple_token=True),
        Argument("bcast", "pure-token", token="BCAST", optional=True),
        Argument("optin", "pure-token", token="OPTIN", optional=True),
        Argument("optout", "pure-token", token="OPTOUT", optional=True),
        Argument("noloop", "pure-token", token="NOLOOP", optional=True),
    ],
)  # fmt: skip
def client_tracking(context: Context, arguments: list[bytes]) -> Reply:
    """CLIENT TRACKING ON|OFF [REDIRECT id] [PREFIX prefix ...] [BCAST] [OPTIN] ..."""
    session, server = context.session, context.server
    options, prefixes = _parse_options(context, arguments[3:])
    if switch_argument(arguments[2], b"ON", b"OFF"):
        _check_modes(options, prefixes, session.tracking)
        _check_prefixes(prefixes, session.tracking)
        context.require_protocol(PROTOCOL, OLD_NODES)
        server.tracking.start(session, options, prefixes or [b""] * options.is_broadcast)
    elif session.tracking is not None:
        server.tracking.stop(session)
    context.note_connection_change()
    server.change_state(session)
    return OK


def _parse_options(context: Context, words: list[bytes]) -> tuple[TrackingOptions, list[bytes]]:
    redirect, prefixes, flags = 0, [], set()
    rest = iter(words)
    for word in map(bytes.upper, rest):
        if word in (b"BCAST", b"OPTIN", b"OPTOUT", b"NOLOOP"):
            flags.add(word)
        elif word not in (b"PREFIX", b"REDIRECT") or (value := next(rest, None)) is None:
            raise CommandError(SYNTAX)
        elif word == b"PREFIX":
            prefixes.append(value)
        elif redirect:
            raise CommandError("ERR A client can only redirect to a single other client")
        elif context.server.find_session(redirect := integer_argument(value)) is None:
            raise CommandError("ERR The client ID you want redirect to does not exist")
    options = TrackingOptions(
        redirect=redirect,
        is_broadcast=b"BCAST" in flags,
        is_opt_in=b"OPTIN" in flags,
        is_opt_out=b"OPTOUT" in flags,
        is_no_loop=b"NOLOOP" in flags,
    )
    return options, prefixes


def _check_modes(
    new: TrackingOptions, prefixes: list[bytes], client: TrackingClient | None
) -> None:
    old = new if client is None else client.options
    if prefixes and not new.is_broadcast:
        raise CommandError("ERR PREFIX option requires BCAST mode to be enabled")
    if old.is_broadcast != new.is_broadcast:
        raise CommandError(f"ERR You can't switch BCAST mode on/off {_TURN_OFF_FIRST}")
    if new.is_broadcast and (new.is_opt_in or new.is_opt_out):
        raise CommandError("ERR OPTIN and OPTOUT are not compatible with BCAST")
    if new.is_opt_in and new.is_opt_out:
        raise CommandError("ERR You can't specify both OPTIN mode and OPTOUT mode")
    if (new.is_opt_in and old.is_opt_out) or (new.is_opt_out and old.is_opt_in):
        raise CommandError(f"ERR You can't switch OPTIN/OPTOUT mode {_TURN_OFF_FIRST}")


def _check_prefixes(prefixes: list[bytes], client: TrackingClient | None) -> None:
    existing = [] if client is None else sorted(client.prefixes)
    if prefixes and len(prefixes) + len(existing) > PREFIXES_MAX:
        raise CommandError(f"ERR A client can track at most {PREFIXES_MAX} prefixes")
    for at, prefix in enumerate(prefixes):
        for kind, others in (("an existing", existing), ("another provided", prefixes[at + 1 :])):
            for other in others:
                if prefix.startswith(other) or other.startswith(prefix):
                    raise CommandError(
                        f"ERR Prefix '{shown(prefix)}' overlaps with {kind} prefix "
                        f"'{shown(other)}'. {_NO_OVERLAP}"
                    )


@command(
    "CACHING", container="client", arity=3, flags=OWN, group=Group.CONNECTION, since="6.0.0",
    summary="Sets whether the keys of the next command are tracked.", complexity="O(1)",
    categories=["@connection"],
    arguments=[
        Argument("mode", "oneof", arguments=(
            Argument("yes", "pure-token", token="YES"),
            Argument("no", "pure-token", token="NO"),
        )),
    ],
)  # fmt: skip
def client_caching(context: Context, arguments: list[bytes]) -> Reply:
    """CLIENT CACHING YES|NO."""
    client = context.session.tracking
    if client is None:
        raise CommandError(NOT_TRACKING)
    is_yes = switch_argument(arguments[2], b"YES", b"NO")
    if not (client.options.is_opt_in if is_yes else client.options.is_opt_out):
        word, mode = ("YES", "OPTIN") if is_yes else ("NO", "OPTOUT")
        raise CommandError(
            f"ERR CLIENT CACHING {word} is only valid when tracking is enabled in {mode} mode."
        )
    client.is_caching_given = True
    return OK


@command(
    "TRACKINGINFO", container="client", arity=2, flags=OWN, group=Group.CONNECTION,
    since="6.2.0", summary="State of client-side caching on this connection.",
    complexity="O(1)", categories=["@connection"],
)  # fmt: skip
def client_trackinginfo(context: Context, arguments: list[bytes]) -> Reply:
    """CLIENT TRACKINGINFO."""
    client, flags = context.session.tracking, {"off": True}
    if client is not None:
        options = client.options
        flags = {
            "on": True,
            "bcast": options.is_broadcast,
            "optin": options.is_opt_in,
            "caching-yes": options.is_opt_in and client.is_caching_given,
            "optout": options.is_opt_out,
            "caching-no": options.is_opt_out and client.is_caching_given,
            "noloop": options.is_no_loop,
            "broken_redirect": client.is_redirect_broken,
        }
    return Map([
        (text("flags"), SetReply([text(name) for name, is_set in flags.items() if is_set])),
        (text("redirect"), integer(-1 if client is None else client.options.redirect)),
        (text("prefixes"), bulks([] if client is None else sorted(client.prefixes))),
    ])  # fmt: skip


@command(
    "GETREDIR", container="client", arity=2, flags=OWN, group=Group.CONNECTION, since="6.0.0",
    summary="Id of the client that gets the invalidations of this connection.",
    complexity="O(1)", categories=["@connection"],
)  # fmt: skip
def client_getredir(context: Context, arguments: list[bytes]) -> Reply:
    """CLIENT GETREDIR: 0 without REDIRECT, -1 if tracking is off."""
    client = context.session.tracking
    return integer(-1 if client is None else client.options.redirect)
