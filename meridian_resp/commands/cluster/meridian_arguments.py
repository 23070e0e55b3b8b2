"""Parses arguments of MERIDIAN: nodes, endpoints, slots, weights, settings.

A node is given by its name, by its id as `meridian-ctl` or CLUSTER NODES prints it, or by a unique
prefix of the id. Errors list the possible values.
"""

import re
from collections.abc import Collection, Container
from typing import TYPE_CHECKING, Final

from cluster.identity import Endpoint, NodeId, parse_endpoint
from cluster.membership.node_metadata import WEIGHT_MAX, WEIGHT_MIN
from cluster.overview import STARTING
from cluster.rebalancing import AUTO_REBALANCE
from cluster.redis_ids import from_redis_id
from cluster.slots import SlotSet
from meridian_resp.commands.arguments import shown
from meridian_resp.commands.cluster.arguments import cluster_of
from meridian_resp.errors import CommandError

if TYPE_CHECKING:
    from cluster.metadata.values import ClusterMap
    from meridian_resp.session.cluster_port import ClusterPort
    from meridian_resp.session.context import Context

UNFORMED: Final = (
    "ERR this node belongs to no cluster yet; MERIDIAN JOIN (meridian-ctl join) connects"
    " with other nodes, MERIDIAN FORM (meridian-ctl form) forms a cluster"
)
#: Settings of the whole cluster, with the values that they take.
SETTINGS: Final = {AUTO_REBALANCE: ("yes", "no")}
_SHOWN_MAX: Final = 5
#: With shorter prefixes, the name of a removed node, such as `a`, would often match another id.
_PREFIX_MIN: Final = 4
_WEIGHT: Final = re.compile(r"[0-9]{1,4}(\.[0-9]{1,3})?")


def map_of(context: Context) -> ClusterMap:
    """Returns the newest map that this node has.

    Raises:
        CommandError: it belongs to no cluster.
    """
    port = cluster_of(context)
    cluster_map = port.map()
    if cluster_map is None:
        raise CommandError(f"ERR {STARTING}" if port.is_starting else UNFORMED)
    return cluster_map


def node_argument(port: ClusterPort, text: bytes, *, also: Collection[NodeId] = ()) -> NodeId:
    """Returns the node with this name, id or unique prefix of an id.

    Args:
        also: accepted nodes besides those that are known now.

    Raises:
        CommandError: no known node has this id, or the prefix is ambiguous.
    """
    cluster_map = port.map()
    members = () if cluster_map is None else cluster_map.members.values()
    named = [member.node for member in members if text and member.name == shown(text)]
    if len(named) > 1:
        raise CommandError(f"ERR several nodes have this name, give an id: {', '.join(named)}")
    if named:
        return named[0]
    written = shown(text).strip().lower()
    known = sorted({*known_nodes(port), *also})
    try:
        exact = from_redis_id(written)
    except ValueError:
        fitting = [
            node
            for node in known
            if len(written) >= _PREFIX_MIN
            and (node.startswith(written) or node.replace("-", "").startswith(written))
        ]
    else:
        fitting = [exact] if exact in known else []
    if len(fitting) == 1:
        return fitting[0]
    if port.is_starting:
        raise CommandError(f"ERR {STARTING}")
    if not fitting:
        raise CommandError(
            f"ERR no node has this name, or an id that begins with '{written[:64]}'"
            f" (give at least {_PREFIX_MIN} characters of an id);"
            " MERIDIAN NODES (meridian-ctl nodes) lists all"
        )
    more = ", ..." if len(fitting) > _SHOWN_MAX else ""
    raise CommandError(
        f"ERR '{written}' is the beginning of {len(fitting)} ids, give more of it:"
        f" {', '.join(fitting[:_SHOWN_MAX])}{more}"
    )


def known_nodes(port: ClusterPort) -> list[NodeId]:
    """All nodes of the membership and of the map, by id."""
    cluster_map = port.map()
    members = () if cluster_map is None else cluster_map.members
    return sorted({view.node for view in port.members()} | set(members))


def endpoint_argument(port: ClusterPort, text: bytes) -> Endpoint:
    """Parses a gossip endpoint. The default port is this node's own gossip port.

    Raises:
        CommandError: the text is not an endpoint.
    """
    try:
        return parse_endpoint(shown(text), port.endpoint.port)
    except ValueError as error:
        raise CommandError(
            f"ERR {error}; give the gossip address of a node, such as 10.0.0.2:7400"
        ) from None


def slots_argument(words: list[bytes]) -> SlotSet:
    """Slots and ranges: `0-99 200`.

    Raises:
        CommandError: an argument is invalid.
    """
    slots = SlotSet()
    for word in words:
        try:
            parsed = SlotSet.parse(shown(word))
        except ValueError:
            parsed = SlotSet()
        if not parsed:
            raise CommandError(
                f"ERR '{shown(word[:64])}' is neither a slot nor a range of slots such as 0-99"
            )
        slots |= parsed
    return slots


def weight_argument(text: bytes) -> float:
    """Parses a capacity weight. With 0, the node determines its own weight.

    Raises:
        CommandError: the text is not a valid weight.
    """
    written = shown(text)
    weight = float(written) if _WEIGHT.fullmatch(written) else -1.0
    if weight != 0 and not WEIGHT_MIN <= weight <= WEIGHT_MAX:
        raise CommandError(
            f"ERR a weight is a number from {WEIGHT_MIN} to {WEIGHT_MAX:g}, or 0 for the"
            " node's own"
        )
    return weight


def setting_arguments(name: bytes, value: bytes, held: Container[str]) -> tuple[str, str]:
    """Parses the name and the value of a setting. An empty value removes the setting.

    Args:
        name: as it was written.
        value: as it was written.
        held: the present settings, possibly including settings of a later version.

    Raises:
        CommandError: this version does not support the setting or its value.
    """
    written, chosen = shown(name).lower(), shown(value).lower()
    allowed = SETTINGS.get(written)
    if not chosen and (allowed is not None or written in held):
        return written, ""
    if allowed is None:
        raise CommandError(
            f"ERR there is no setting '{written[:64]}', there are: {', '.join(SETTINGS)}"
        )
    if chosen not in allowed:
        raise CommandError(f"ERR {written} is one of: {', '.join(allowed)}")
    return written, chosen
