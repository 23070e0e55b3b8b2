"""ACL: shows and changes the users of this node; see docs/users.md."""

import itertools
import logging
import secrets
from pathlib import Path
from typing import TYPE_CHECKING, Final

from meridian_resp.commands.access_checks import find_request_denial
from meridian_resp.commands.arguments import integer_argument, shown
from meridian_resp.commands.connection import disconnect_user
from meridian_resp.commands.consistency import split_level
from meridian_resp.commands.declarations import ON_ALL_NODES, word
from meridian_resp.commands.help_lines import help_reply, refuse_call, refuse_subcommand
from meridian_resp.config.choices import NewChannels
from meridian_resp.config.errors import RefusedChangeError, ValueRefusedError
from meridian_resp.config.rewrite import replace_file
from meridian_resp.config.user_files import Users, acl_lines, read_acl_file
from meridian_resp.config.users import (
    DEFAULT_USER,
    OpenSelectorError,
    RuleError,
    RuleParser,
    Selector,
    has_spaces,
    to_bytes,
    to_text,
)
from meridian_resp.errors import CommandError, as_c_string, wrong_arguments
from meridian_resp.protocol.replies import (
    OK,
    Array,
    Double,
    Map,
    Reply,
    SetReply,
    array,
    bulk,
    bulks,
    integer,
    text,
)
from meridian_resp.session.handlers import command
from meridian_resp.session.permissions import Reason, permissions_of, rule_names
from meridian_resp.session.registry import CATEGORY_ORDER, Argument, Flag, Group
from meridian_resp.session.replies import LastingReply

if TYPE_CHECKING:
    from meridian_resp.session.context import Context

logger = logging.getLogger(__name__)

ACL_FLAGS = Flag.NOSCRIPT | Flag.LOADING | Flag.STALE
MANAGEMENT = ACL_FLAGS | Flag.ADMIN
USERS_COST = "O(N) for N users"
#: ACL SETUSER creates no further user beyond this number.
USERS_MAX: Final = 10_000
_PASSWORD_BITS_MAX: Final = 4096
_NO_FILE: Final = (
    "ERR This Redis instance is not configured to use an ACL file. You may want to specify users "
    "via the ACL SETUSER command and then issue a CONFIG REWRITE (assuming you have a Redis "
    "configuration file set) in order to store users in the Redis configuration."
)
_NOT_SAVED: Final = (
    "ERR There was an error trying to save the ACLs. Please check the server logs for more "
    "information"
)

HELP = (
    ("CAT [<category>]", "Names of all categories, or of the commands in one."),
    ("DELUSER <username> [<username> ...]", "Delete users and disconnect their clients."),
    ("DRYRUN <username> <command> [<arg> ...]", "Return whether a user may run a command."),
    ("GETUSER <username>", "The permissions of a user."),
    ("GENPASS [<bits>]", "A random password, by default of 256 bits."),
    ("LIST", "All users in the form of an ACL file."),
    ("LOAD", "Replace all users by those of the ACL file."),
    ("LOG [<count> | RESET]", "Show or clear the denied commands and failed logins."),
    ("SAVE", "Write all users to the ACL file."),
    ("SETUSER <username> <rule> [<rule> ...]", "Create or change a user."),
    ("USERS", "Names of all users."),
    ("WHOAMI", "Name of this connection's user."),
)


@command(
    "ACL", arity=-2, group=Group.SERVER, since="6.0.0",
    summary="Container for commands about access control.", complexity="That of the subcommand",
)  # fmt: skip
def acl(context: Context, arguments: list[bytes]) -> Reply:
    """ACL without one of its subcommands."""
    refuse_subcommand("ACL", arguments)


@command(
    "WHOAMI", container="acl", arity=2, flags=ACL_FLAGS, group=Group.SERVER, since="6.0.0",
    summary="Name of this connection's user.", complexity="O(1)",
)  # fmt: skip
def acl_whoami(context: Context, arguments: list[bytes]) -> Reply:
    """ACL WHOAMI."""
    return text(context.session.user)


@command(
    "USERS", container="acl", arity=2, flags=MANAGEMENT, group=Group.SERVER,
    since="6.0.0", summary="Names of all users.", complexity=USERS_COST,
)  # fmt: skip
def acl_users(context: Context, arguments: list[bytes]) -> Reply:
    """ACL USERS."""
    return bulks(sorted(map(to_bytes, context.settings.all_users)))


@command(
    "LIST", container="acl", arity=2, flags=MANAGEMENT, group=Group.SERVER,
    since="6.0.0", summary="All users in the form of an ACL file.", complexity=USERS_COST,
)  # fmt: skip
def acl_list(context: Context, arguments: list[bytes]) -> Reply:
    """ACL LIST."""
    return bulks(acl_lines(context.settings.all_users))


@command(
    "GETUSER", container="acl", arity=3, flags=MANAGEMENT, group=Group.SERVER,
    since="6.0.0", summary="The permissions of a user.",
    complexity="O(N) for N rules",
    history=[
        ("6.2.0", "Patterns of channels."),
        ("7.0.0", "Selectors; patterns are given as one text instead of a list."),
    ],
    arguments=[Argument("username")],
)  # fmt: skip
def acl_getuser(context: Context, arguments: list[bytes]) -> Reply:
    """ACL GETUSER username; null for a user that does not exist."""
    user = context.settings.all_users.get(to_text(arguments[2]))
    if user is None:
        return None
    return Map([
        (text("flags"), SetReply([text(flag) for flag in user.flags()])),
        (text("passwords"), array([text(digest) for digest in user.password_hashes])),
        *_describe(user.selectors[0]),
        (text("selectors"), Array([Map([*_describe(one)]) for one in user.selectors[1:]])),
    ])  # fmt: skip


def _describe(selector: Selector) -> list[tuple[bytes, bytes]]:
    return [
        (text("commands"), text(" ".join(selector.commands))),
        (text("keys"), text(" ".join(selector.key_rules()))),
        (text("channels"), text(" ".join(selector.channel_rules()))),
    ]


@command(
    "SETUSER", container="acl", arity=-3, flags=MANAGEMENT, group=Group.SERVER, since="6.0.0",
    summary="Creates or changes a user. If a rule is refused, nothing changes.",
    complexity="O(N) for N users and connected clients", tips=ON_ALL_NODES,
    history=[("6.2.0", "Patterns of channels."), ("7.0.0", "Selectors; `%R` and `%W`.")],
    arguments=[Argument("username"), Argument("rule", optional=True, multiple=True)],
)  # fmt: skip
def acl_setuser(context: Context, arguments: list[bytes]) -> Reply:
    """ACL SETUSER username [rule ...]."""
    name, *rules = map(to_text, arguments[2:])
    if not name or has_spaces(name):
        raise CommandError("ERR Usernames can't contain spaces or null characters")
    users, parser = context.settings.all_users, _parser(context)
    if name not in users and len(users) >= USERS_MAX:
        raise CommandError(f"ERR There can be at most {USERS_MAX} users")
    try:
        user = parser.apply(users.get(name) or parser.new_user(), rules)
    except RuleError as error:
        rule = error.rule.partition("\0")[0]
        if isinstance(error, OpenSelectorError):
            reason = f"Unmatched parenthesis in acl selector starting at '{rule}'."
        else:
            reason = f"Error in ACL SETUSER modifier '{rule}': {error.reason}"
        raise CommandError(f"ERR {reason}") from None
    _change_users(context, {**context.settings.user, name: user})
    return LastingReply(OK)


@command(
    "DELUSER", container="acl", arity=-3, flags=MANAGEMENT, group=Group.SERVER, since="6.0.0",
    summary="Deletes users and disconnects their clients.",
    complexity="O(N) for N users and connected clients", tips=ON_ALL_NODES,
    arguments=[Argument("username", multiple=True)],
)  # fmt: skip
def acl_deluser(context: Context, arguments: list[bytes]) -> Reply:
    """ACL DELUSER username [username ...]: how many existed."""
    names, before = set(map(to_text, arguments[2:])), context.settings.user
    if DEFAULT_USER in names:
        raise CommandError("ERR The 'default' user cannot be removed")
    _change_users(context, {name: user for name, user in before.items() if name not in names})
    return LastingReply(integer(len(names.intersection(before))))


@command(
    "LOAD", container="acl", arity=2, flags=MANAGEMENT, group=Group.SERVER, since="6.0.0",
    summary="Replaces all users by those of the ACL file.", complexity=USERS_COST,
)  # fmt: skip
def acl_load(context: Context, arguments: list[bytes]) -> Reply:
    """ACL LOAD; as in Redis 7.0, only the clients of the user default stay connected."""
    try:
        users = read_acl_file(_acl_file(context), _parser(context))
    except ValueRefusedError as error:
        raise CommandError(f"ERR {error.reason}") from None
    _require_startable(context, users)
    _change_users(context, users)
    for session in context.server.sessions():
        if session.user != DEFAULT_USER:
            disconnect_user(context, session)
    return LastingReply(OK)


@command(
    "SAVE", container="acl", arity=2, flags=MANAGEMENT, group=Group.SERVER, since="6.0.0",
    summary="Writes all users to the ACL file.", complexity=USERS_COST, tips=ON_ALL_NODES,
)  # fmt: skip
def acl_save(context: Context, arguments: list[bytes]) -> Reply:
    """ACL SAVE; the file is replaced atomically and fsynced."""
    path, settings = _acl_file(context), context.settings
    _require_startable(context, settings.user)
    try:
        replace_file(Path(path), b"\n".join([*acl_lines(settings.all_users), b""]))
    except OSError as error:
        logger.warning("ACL SAVE cannot write %s: %s", path, error.strerror)
        raise CommandError(_NOT_SAVED) from None
    return LastingReply(OK)


def _require_startable(context: Context, users: Users) -> None:
    """Refuses an ACL file that would cancel `requirepass`, as the start does."""
    default = users.get(DEFAULT_USER)
    if context.settings.requirepass and default is not None and not default.needs_password:
        raise CommandError(
            "ERR The server would not start with this file, because requirepass is set and the "
            "user default has nopass. Clear requirepass first"
        )


def _parser(context: Context) -> RuleParser:
    has_all_channels = context.settings.acl_pubsub_default is NewChannels.ALL
    return RuleParser(has_all_channels, rule_names(context.commands))


def _change_users(context: Context, users: Users) -> None:
    try:
        context.settings.change_users(users)
    except RefusedChangeError as refusal:
        raise CommandError(f"ERR No user was changed, because {refusal.reason}") from None


def _acl_file(context: Context) -> str:
    if not context.settings.aclfile:
        raise CommandError(_NO_FILE)
    return context.settings.located(context.settings.aclfile)


@command(
    "DRYRUN", container="acl", arity=-4, flags=MANAGEMENT, group=Group.SERVER, since="7.0.0",
    summary="Returns whether a user may run a command, without running it.",
    complexity="O(N) for N rules",
    arguments=[
        Argument("username"), Argument("command"), Argument("arg", optional=True, multiple=True),
    ],
)  # fmt: skip
def acl_dryrun(context: Context, arguments: list[bytes]) -> Reply:
    """ACL DRYRUN username command [arg ...]: OK, or a text with the reason."""
    name, given = to_text(arguments[2]), arguments[3:]
    user = context.settings.all_users.get(name)
    if user is None:
        raise CommandError(f"ERR User '{shown(arguments[2])}' not found")
    called = split_level(given)[1]
    spec = context.commands.find(called[0])
    if spec is not None and spec.subcommands and len(called) > 1:
        spec = context.commands.find_subcommand(spec, called[1])
    if spec is None:
        raise CommandError(f"ERR Command '{shown(called[0])}' not found")
    if not spec.accepts(len(called)):
        raise CommandError(wrong_arguments(spec.full_name))
    permissions = permissions_of(name, user)
    denial = find_request_denial(context, permissions, spec, given) if permissions else None
    if denial is None:
        return OK
    verb = "run" if denial.reason is Reason.COMMAND else "access"
    subject = f"'{shown(denial.subject)}' {denial.reason.name.lower()}"
    return text(f"This user has no permissions to {verb} the {subject}")


@command(
    "LOG", container="acl", arity=-2, flags=MANAGEMENT, group=Group.SERVER, since="6.0.0",
    summary="Shows or clears the denied commands and failed logins.",
    complexity="O(N) for N entries",
    arguments=[
        Argument("operation", "oneof", optional=True, arguments=(
            Argument("count", "integer"), word("reset"),
        )),
    ],
)  # fmt: skip
def acl_log(context: Context, arguments: list[bytes]) -> Reply:
    """ACL LOG [count | RESET]; the newest entry comes first."""
    entries, now_s = context.server.access_log.entries, context.server.monotonic()
    if len(arguments) > 3:
        refuse_call("ACL", arguments)
    if len(arguments) == 3 and arguments[2].upper() == b"RESET":
        entries.clear()
        return OK
    count = max(integer_argument(arguments[2]), 0) if len(arguments) == 3 else 10
    return Array([
        Map([
            (text("count"), integer(entry.count)),
            (text("reason"), text(entry.reason.name.lower())),
            (text("context"), text(entry.place)),
            (text("object"), bulk(entry.subject)),
            (text("username"), bulk(entry.user)),
            (text("age-seconds"), Double(round(now_s - entry.at_s, 3))),
            (text("client-info"), text(entry.client)),
            (text("entry-id"), integer(entry.identifier)),
            (text("timestamp-created"), integer(entry.created_ms)),
            (text("timestamp-last-updated"), integer(entry.updated_ms)),
        ])
        for entry in itertools.islice(entries, count)
    ])  # fmt: skip


@command(
    "GENPASS", container="acl", arity=-2, flags=ACL_FLAGS, group=Group.SERVER, since="6.0.0",
    summary="Returns a random password.", complexity="O(1)",
    arguments=[Argument("bits", "integer", optional=True)],
)  # fmt: skip
def acl_genpass(context: Context, arguments: list[bytes]) -> Reply:
    """ACL GENPASS [bits]; not from `context.random`, whose output can be predicted."""
    if len(arguments) > 3:
        refuse_call("ACL", arguments)
    bits = integer_argument(arguments[2]) if len(arguments) == 3 else 256
    if not 0 < bits <= _PASSWORD_BITS_MAX:
        raise CommandError(
            "ERR ACL GENPASS argument must be the number of bits for the output password, a "
            f"positive number up to {_PASSWORD_BITS_MAX}"
        )
    return text(secrets.token_hex(bits // 8 + 1)[: (bits + 3) // 4])


@command(
    "CAT", container="acl", arity=-2, flags=ACL_FLAGS, group=Group.SERVER, since="6.0.0",
    summary="Names of all categories, or of the commands in one.",
    complexity="O(1)",
    arguments=[Argument("categoryname", optional=True)],
)  # fmt: skip
def acl_cat(context: Context, arguments: list[bytes]) -> Reply:
    """ACL CAT [category]."""
    if len(arguments) > 3:
        refuse_call("ACL", arguments)
    if len(arguments) == 2:
        return bulks([name[1:].encode() for name in CATEGORY_ORDER])
    category = "@" + shown(arguments[2]).lower()
    if category not in CATEGORY_ORDER:
        raise CommandError(f"ERR Unknown category '{as_c_string(arguments[2])}'")
    return bulks([
        spec.full_name.encode()
        for parent in context.commands.originals.values()
        for spec in (parent, *parent.subcommands)
        if category in spec.categories
    ])  # fmt: skip


@command(
    "HELP", container="acl", arity=2, flags=Flag.LOADING | Flag.STALE, group=Group.SERVER,
    since="6.0.0", summary="Lists the subcommands.", complexity="O(1)",
)  # fmt: skip
def acl_help(context: Context, arguments: list[bytes]) -> Reply:
    """ACL HELP."""
    return help_reply("ACL", HELP)
