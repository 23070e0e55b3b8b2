"""ASKING, READONLY and READWRITE.

ASKING has no effect, because a slot is never on two nodes with different keys. After READONLY,
reads use the level ONE unless the connection has chosen a level.
"""

from typing import TYPE_CHECKING, Final

from meridian_resp.commands.cluster.arguments import cluster_of
from meridian_resp.protocol.replies import OK, Reply
from meridian_resp.session.handlers import command
from meridian_resp.session.registry import Flag, Group

if TYPE_CHECKING:
    from meridian_resp.session.context import Context

ANY_TIME: Final = Flag.LOADING | Flag.STALE | Flag.FAST


@command(
    "ASKING", arity=1, flags=Flag.FAST, group=Group.CLUSTER, since="3.0.0",
    summary="Announces a request for a slot that is being moved here.", complexity="O(1)",
    categories=["@connection"],
)  # fmt: skip
def asking(context: Context, arguments: list[bytes]) -> Reply:
    """ASKING."""
    cluster_of(context)
    return OK


@command(
    "READONLY", arity=1, flags=ANY_TIME, group=Group.CLUSTER, since="3.0.0",
    summary="Allows reads from replicas.", complexity="O(1)", categories=["@connection"],
)  # fmt: skip
def readonly(context: Context, arguments: list[bytes]) -> Reply:
    """READONLY."""
    cluster_of(context)
    context.session.is_readonly = True
    context.note_connection_change()
    return OK


@command(
    "READWRITE", arity=1, flags=ANY_TIME, group=Group.CLUSTER, since="3.0.0",
    summary="Undoes READONLY.", complexity="O(1)", categories=["@connection"],
)  # fmt: skip
def readwrite(context: Context, arguments: list[bytes]) -> Reply:
    """READWRITE."""
    cluster_of(context)
    context.session.is_readonly = False
    return OK
