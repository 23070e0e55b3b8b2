"""Arguments and replies that the CLUSTER commands share."""

import re
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from attrs import evolve

from cluster.redis_ids import from_redis_id
from cluster.requests import ClusterRequestRefused
from cluster.slots import SLOT_COUNT, SlotSet
from meridian_resp.commands.arguments import shown
from meridian_resp.commands.cluster.picture import picture, with_tls_ports
from meridian_resp.config.component_options import announced_tls_port
from meridian_resp.config.workers import host_for_client
from meridian_resp.errors import NOT_IN_MULTI, CommandError
from meridian_resp.protocol.numbers import parse_int64
from meridian_resp.protocol.replies import OK, Reply
from meridian_resp.session.outcomes import Later

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from cluster.identity import NodeId
    from cluster.requests import Done, Request
    from meridian_resp.commands.cluster.picture import ClusterPicture, PicturedNode
    from meridian_resp.session.cluster_port import ClusterPort, SlotMarks
    from meridian_resp.session.context import Context

DISABLED: Final = "ERR This instance has cluster support disabled"
BAD_SLOT: Final = "ERR Invalid or out of range slot"
_HAS_CODE: Final = re.compile(r"[A-Z]{2,} ")
_MAYBE: Final = "; it may still take effect, so check before you retry"


def cluster_of(context: Context) -> ClusterPort:
    """Returns the cluster of this node.

    Raises:
        CommandError: cluster support is disabled.
    """
    port = context.server.cluster
    if port is None:
        raise CommandError(DISABLED)
    return port


def picture_of(context: Context) -> ClusterPicture:
    """Returns the present state of the cluster, with the addresses that the client can use.

    Raises:
        CommandError: cluster support is disabled.
    """
    port = cluster_of(context)
    plain = picture(port, context.now_ms, context.server.slot_marks.arriving)
    if context.settings.worker:
        used = (context.script_client or context.session).local_address
        hosts = {it.host: host_for_client(context.settings, it.host, used) for it in plain.nodes}
        plain = evolve(plain, nodes=tuple(evolve(it, host=hosts[it.host]) for it in plain.nodes))
    if context.session.is_tls:
        return with_tls_ports(plain, port, announced_tls_port(context.settings))
    return plain


def marks_of(context: Context) -> SlotMarks:
    """Returns the marks of CLUSTER SETSLOT. As in Redis, a mark ends with the node it names."""
    marks, cluster_map = context.server.slot_marks, cluster_of(context).map()
    if cluster_map is not None:
        marks.forget_nodes(cluster_map.removed)
    return marks


def slot_argument(text: bytes, refusal: str = BAD_SLOT) -> int:
    """Parses a slot number.

    Raises:
        CommandError: it is not a slot number.
    """
    slot = parse_int64(text)
    if slot is None or not 0 <= slot < SLOT_COUNT:
        raise CommandError(refusal)
    return slot


def node_argument(
    context: Context, text: bytes, refusal: Callable[[str], str] = "ERR Unknown node {}".format
) -> PicturedNode:
    """Returns a known node by its id.

    Raises:
        CommandError: the id is unknown. `refusal` returns the text.
    """
    found = None
    try:
        found = picture_of(context).find(from_redis_id(shown(text)))
    except ValueError:
        pass  # a malformed id is reported as unknown
    if found is None:
        raise CommandError(refusal(shown(text)))
    return found


def node_id_argument(
    context: Context, text: bytes, refusal: Callable[[str], str] = "ERR Unknown node {}".format
) -> NodeId:
    """Like `node_argument`, but returns the id, and finds members without a `ClusterPicture`."""
    cluster_map = cluster_of(context).map()
    with suppress(ValueError):
        node = from_redis_id(shown(text))
        if cluster_map is not None and node in cluster_map.members:
            return node
    return node_argument(context, text, refusal).node


def wanted_slots(
    context: Context, spans: Iterable[tuple[int, int]], *, must_be_free: bool
) -> SlotSet:
    """Returns the slots of the spans, which must be unassigned if `must_be_free`, else assigned.

    Raises:
        CommandError: a slot is in the wrong state, or was specified twice.
    """
    owned = set(SlotSet.union(node.slots for node in picture_of(context).nodes))
    named: set[int] = set()
    for first, last in spans:
        for slot in range(first, last + 1):
            if must_be_free and slot in owned:
                raise CommandError(f"ERR Slot {slot} is already busy")
            if not must_be_free and slot not in owned:
                raise CommandError(f"ERR Slot {slot} is already unassigned")
            if slot in named:
                raise CommandError(f"ERR Slot {slot} specified multiple times")
            named.add(slot)
    return SlotSet.of(named)


def ask(
    context: Context, request: Request, answer: Callable[[Done], Reply] = lambda done: OK
) -> Later:
    """Passes a request to the control plane; replies when it is complete.

    Raises:
        CommandError: cluster support is disabled, or a transaction is running, which cannot wait.
    """
    port = cluster_of(context)
    if context.server.is_in_transaction:
        raise CommandError(NOT_IN_MULTI)

    async def work() -> Reply:
        try:
            done = await port.request(request)
        except ClusterRequestRefused as refusal:
            raise CommandError(refusal_text(refusal)) from None
        return answer(done)

    return Later(work)


def refusal_text(refusal: ClusterRequestRefused) -> str:
    """Formats a refusal as an error reply, and mentions if the outcome is unknown."""
    text = refusal.text if _HAS_CODE.match(refusal.text) else f"ERR {refusal.text}"
    return text + _MAYBE if refusal.is_unknown else text
