"""Small commands about the server as a whole: TIME, ROLE, WAIT, WAITAOF, LOLWUT."""

import math
from typing import TYPE_CHECKING

import attrs

from meridian_resp import REDIS_VERSION, __version__
from meridian_resp.commands.arguments import bounded_integer_argument, integer_argument
from meridian_resp.commands.cluster.picture import tls_ports
from meridian_resp.config.workers import host_for_client
from meridian_resp.errors import CommandError
from meridian_resp.protocol.numbers import INT64_MAX
from meridian_resp.protocol.replies import (
    ZERO,
    Reply,
    Verbatim,
    array,
    bulks,
    integer,
    text,
)
from meridian_resp.session.handlers import command
from meridian_resp.session.outcomes import Later, Outcome
from meridian_resp.session.primary_port import LinkState
from meridian_resp.session.registry import Argument, Flag, Group
from meridian_resp.session.session import ReplicaState

if TYPE_CHECKING:
    from meridian_resp.session.context import Context

_WAIT_ON_REPLICA = (
    "ERR WAIT cannot be used with replica instances. Please also note that since Redis 4.0 if a"
    " replica is configured to be writable (which is not the default) writes to replicas are just"
    " local and are not propagated."
)
_WAITAOF_ON_REPLICA = (
    "ERR WAITAOF cannot be used with replica instances. Please also note that writes to replicas"
    " are just local and are not propagated."
)
FIGURE = r"""
            .   .-'''-.   .
         .   .'  .-|-.  '.   .
        .   /  .'  |  '.  \   .
       .   |--|----+----|--|   .
        .   \  '.  |  .'  /   .
         .   '.  '-|-'  .'   .
            .   '-...-'   .
"""


@command(
    "TIME", arity=1, flags=Flag.LOADING | Flag.STALE | Flag.FAST, group=Group.SERVER,
    since="2.6.0", summary="Time of the server's clock.", complexity="O(1)",
    tips=["nondeterministic_output"],
)  # fmt: skip
def time(context: Context, arguments: list[bytes]) -> Reply:
    """TIME: Unix seconds, and microseconds within the second (in steps of a millisecond)."""
    seconds, milliseconds = divmod(context.now_ms, 1000)
    return bulks([b"%d" % seconds, b"%d" % (milliseconds * 1000)])


@command(
    "ROLE", arity=1, flags=Flag.NOSCRIPT | Flag.LOADING | Flag.STALE | Flag.FAST,
    group=Group.SERVER, since="2.8.12", summary="The server's replication role.",
    complexity="O(1)", categories=["@admin", "@dangerous"],
)  # fmt: skip
def role(context: Context, arguments: list[bytes]) -> Reply:
    """ROLE."""
    if (link := context.server.primary.status()) is not None:
        state = LinkState.SYNC if link.state is LinkState.LOADING else link.state
        offset = link.offset if state is LinkState.CONNECTED else -1
        address = text(link.primary.host), integer(link.primary.port)
        return array([text("slave"), *address, text(state.value), integer(offset)])
    replicas = [
        bulks([replica.host.encode(), b"%d" % replica.port, b"%d" % replica.offset])
        for replica in replicas_of(context)
        if replica.is_online
    ]
    return array([text("master"), integer(context.server.redis_replicas.offset), array(replicas)])


def replicas_of(context: Context) -> list[ReplicaState]:
    """Returns the Redis replicas. A cluster has none, and shows other voters instead."""
    if context.server.cluster is not None:
        now_s = context.server.monotonic()
        return [
            ReplicaState(host, port, is_online=True, acknowledged_at_s=now_s)
            for host, port in _other_voters(context)
        ]
    return [
        attrs.evolve(state, host=state.host or session.address.rpartition(":")[0].strip("[]"))
        for session in context.server.redis_replicas.sessions()
        if (state := session.replica) is not None
    ]


def _other_voters(context: Context) -> list[tuple[str, int]]:
    """Returns host and client port of the other connected voters of one partition.

    Of this node's partitions, it takes the one with the fewest such voters, because clients pass
    that count to WAIT for any key.
    """
    cluster, status = context.server.cluster, context.server.replication()
    cluster_map = None if cluster is None else cluster.map()
    if cluster is None or cluster_map is None or status is None:
        return []
    connected = set(status.connected)
    groups = map(cluster_map.voters_of, cluster_map.partitions.values())
    others = [connected.intersection(voters) for voters in groups if cluster.own_id in voters]
    fewest = min(others, key=len, default=())
    members = [cluster_map.members[node] for node in sorted(fewest)]
    session, ports = context.session, tls_ports(cluster)
    return [
        (
            host_for_client(context.settings, member.endpoint.host, session.local_address),
            ports.get(member.node, 0) if session.is_tls else member.client_port,
        )
        for member in members
    ]


@command(
    "WAIT", arity=3, flags=Flag.NOSCRIPT | Flag.LONG, group=Group.GENERIC, since="3.0.0",
    summary="Waits until replicas have this connection's writes.", complexity="O(1)",
    categories=["@connection"], tips=["request_policy:all_shards", "response_policy:agg_min"],
    arguments=[Argument("numreplicas", "integer"), Argument("timeout", "integer")],
)  # fmt: skip
def wait(context: Context, arguments: list[bytes]) -> Outcome:
    """WAIT numreplicas timeout: how many replicas besides the leader have confirmed the writes."""
    if context.settings.replicaof is not None:
        raise CommandError(_WAIT_ON_REPLICA)
    wanted, timeout_s = integer_argument(arguments[1]), _timeout_s(arguments[2])
    server, session = context.server, context.session
    if wanted <= 0 or server.is_in_transaction:
        return ZERO

    async def work() -> Reply:
        copies = await server.wait_copies(session, wanted + 1, timeout_s, is_fsynced=False)
        return integer(max(copies - 1, 0))

    return Later(work, is_wait=True, can_time_out=True)


@command(
    "WAITAOF", arity=4, flags=Flag.NOSCRIPT | Flag.LONG, group=Group.GENERIC, since="7.2.0",
    summary="Waits until this connection's writes are fsynced.", complexity="O(1)",
    categories=["@connection"], tips=["request_policy:all_shards", "response_policy:agg_min"],
    arguments=[Argument(name, "integer") for name in ("numlocal", "numreplicas", "timeout")],
)  # fmt: skip
def waitaof(context: Context, arguments: list[bytes]) -> Outcome:
    """WAITAOF numlocal numreplicas timeout: the first fsynced copy counts as the local one."""
    if context.settings.replicaof is not None:
        raise CommandError(_WAITAOF_ON_REPLICA)
    local = integer_argument(arguments[1])
    if local not in (0, 1):
        raise CommandError("ERR value is out of range, value must between 0 and 1")
    refusal = "ERR value is out of range, must be positive"
    others = bounded_integer_argument(arguments[2], 0, INT64_MAX, refusal)
    server, session, timeout_s = context.server, context.session, _timeout_s(arguments[3])
    if server.is_in_transaction or not (local or others):
        return array([ZERO, ZERO])

    async def work() -> Reply:
        copies = await server.wait_copies(session, others + 1, timeout_s, is_fsynced=True)
        return array([integer(min(copies, 1)), integer(max(copies - 1, 0))])

    return Later(work, is_wait=True, can_time_out=True)


def _timeout_s(given: bytes) -> float:
    timeout_ms = integer_argument(given, "ERR timeout is not an integer or out of range")
    if timeout_ms < 0:
        raise CommandError("ERR timeout is negative")
    return timeout_ms / 1000 or math.inf


@command(
    "LOLWUT", arity=-1, flags=Flag.READONLY | Flag.FAST, group=Group.SERVER, since="5.0.0",
    summary="Returns a drawing and the server's version.", complexity="",
    arguments=[Argument("version", "integer", token="VERSION", optional=True)],
)  # fmt: skip
def lolwut(context: Context, arguments: list[bytes]) -> Reply:
    """LOLWUT [VERSION version]: there is one figure, a globe with its meridians."""
    if len(arguments) > 2 and arguments[1].upper() == b"VERSION":
        integer_argument(arguments[2])
    line = f"Meridian ver. {__version__}, Redis ver. {REDIS_VERSION}\n"
    return Verbatim(f"{FIGURE}\n{line}".encode())
