"""Checks the commands of restricted users, and logs and describes what is denied.

| a command | is checked |
| --- | --- |
| of a client | by dispatch on the client's node, before it is queued, run or forwarded |
| of a transaction | again by EXEC, on the client's node |
| that is blocked | again when the user changes (server/user_changes.py) |
| of a script | on the node that runs the script; a forwarded script carries the permissions |

Dispatch and scripts skip the check for the calls that `AllowedCommands` finds.
"""

from typing import TYPE_CHECKING, Final

from meridian_resp.commands.consistency import split_level
from meridian_resp.commands.key_extraction import keys_with_access
from meridian_resp.config.users import to_bytes
from meridian_resp.session.outcomes import Restarted
from meridian_resp.session.permissions import Denial, Permissions, Reason

if TYPE_CHECKING:
    from meridian_resp.session.context import Context
    from meridian_resp.session.registry import CommandSpec
    from meridian_resp.session.session import Session

_FOR_CLIENTS: Final = {
    Reason.KEY: "access one of the keys used as arguments",
    Reason.CHANNEL: "access one of the channels used as arguments",
}
_FOR_TRANSACTIONS: Final = {
    Reason.COMMAND: "execute the command or subcommand",
    Reason.KEY: "touch the specified keys",
    Reason.CHANNEL: "access one of the channels used as arguments",
}
_FOR_SCRIPTS: Final = {
    Reason.COMMAND: "run this command or subcommand",
    Reason.KEY: "access at least one of the keys mentioned in the command arguments",
    Reason.CHANNEL: "publish to the channel mentioned in the command",
}


def find_denial(
    permissions: Permissions, spec: CommandSpec, arguments: list[bytes]
) -> Denial | None:
    """Returns None if a call is allowed. Its arity may be wrong."""
    return permissions.find_denial(spec, arguments, keys_with_access(spec, arguments))


def find_request_denial(
    context: Context, permissions: Permissions, spec: CommandSpec, given: list[bytes]
) -> Denial | None:
    """Like `find_denial`. `CONSISTENCY level command ...` needs the permission for both."""
    level, arguments = split_level(given)
    if level and not isinstance(given, Restarted):
        prefix = context.commands.originals["consistency"]
        if denial := find_denial(permissions, prefix, given[:2]):
            return denial
    return find_denial(permissions, spec, arguments)


def refuse_request(
    context: Context, session: Session, spec: CommandSpec, given: list[bytes]
) -> str | None:
    """Returns the error for a client's command; None if it is allowed."""
    place = "toplevel" if session.queue is None else "multi"
    denial = _check_request(context, session, spec, given, place)
    if denial is None:
        return None
    action = _FOR_CLIENTS.get(denial.reason) or f"run the '{denial.subject.decode()}' command"
    return f"NOPERM this user has no permissions to {action}"


def refuse_queued(
    context: Context, session: Session, spec: CommandSpec, given: list[bytes]
) -> str | None:
    """Returns the error for a command that EXEC is about to run; None if it is still allowed."""
    session.last_command = "exec"
    denial = _check_request(context, session, spec, given, "multi")
    if denial is None:
        return None
    return (
        "NOPERM ACLs rules changed between the moment the transaction was accumulated and the "
        "EXEC call. This command is no longer allowed for the following reason: no permission to "
        + _FOR_TRANSACTIONS[denial.reason]
    )


def refuse_in_script(
    context: Context, client: Session, permissions: Permissions, denial: Denial
) -> str:
    """Logs the denial of a `redis.call`; returns its error."""
    _log(context, client, permissions, denial, "lua")
    return f"ERR The user executing the script can't {_FOR_SCRIPTS[denial.reason]}"


def may_read_all_keys(context: Context, name: str, arguments: list[bytes]) -> bool:
    """Returns whether the running command may also read keys that its arguments do not name."""
    permissions = context.session.permissions
    if permissions is None:
        return True
    spec = context.commands.originals[name]
    return permissions.may_read_all_keys(spec, arguments, keys_with_access(spec, arguments))


def _check_request(
    context: Context, session: Session, spec: CommandSpec, given: list[bytes], place: str
) -> Denial | None:
    permissions = session.permissions
    if permissions is None:
        return None
    denial = find_request_denial(context, permissions, spec, given)
    if denial is not None:
        _log(context, session, permissions, denial, place)
    return denial


def _log(
    context: Context, client: Session, permissions: Permissions, denial: Denial, place: str
) -> None:
    user = to_bytes(permissions.user)
    context.server.access_log.add(client, denial.reason, place, denial.subject, user)
