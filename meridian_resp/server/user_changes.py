"""Applies changes of users to connected clients, before any further command runs."""

from typing import TYPE_CHECKING

from meridian_resp.commands.access_checks import refuse_request
from meridian_resp.commands.connection import disconnect_user
from meridian_resp.session.permissions import Permissions, permissions_of

if TYPE_CHECKING:
    from meridian_resp.server.blocked_clients import BlockedClients
    from meridian_resp.server.cluster_serving import ClusterServing
    from meridian_resp.session.context import Context
    from meridian_resp.session.session import Session


def follow_users(
    context: Context, blocked: BlockedClients, serving: ClusterServing | None
) -> None:
    """After each change, clients get the new permissions of their user.

    Clients of deleted users are disconnected, and so are subscribers of channels that are no
    longer allowed. A blocked command that is no longer allowed ends with an error.
    """

    def follow() -> None:
        users = context.settings.all_users
        by_user: dict[str, Permissions | None] = {}
        for session in context.server.sessions():
            name = session.user
            if name not in users:
                disconnect_user(context, session)
                continue
            if name not in by_user:
                by_user[name] = permissions_of(name, users[name])
            if session.permissions is not by_user[name]:
                session.permissions = by_user[name]
                context.server.change_state(session)
                check_waiting(session)

    def check_waiting(session: Session) -> None:
        if not _may_stay_subscribed(session):
            context.server.pubsub.forget(session)
            context.server.close_session(session)
        command = blocked.find(session) or (serving and serving.forwarding.find_blocked(session))
        if command and (refusal := refuse_request(context, session, *command)):
            context.server.unblock(session, refusal)

    context.settings.on_change("user", follow)


def _may_stay_subscribed(session: Session) -> bool:
    permissions = session.permissions
    if permissions is None:
        return True
    channels = (*session.channels, *session.shard_channels)
    return all(permissions.allows_channel(one, is_pattern=False) for one in channels) and all(
        permissions.allows_channel(one, is_pattern=True) for one in session.patterns
    )
