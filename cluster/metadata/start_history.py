"""The earlier starts of each member, which show whether two maps have the same history.

Older copies of data directories can elect a leader of their own. They then reuse epochs, terms and
log indexes for other content, so none of these numbers shows the fork. But a node must restart to
run on a copy, and each start has a random nonce that the map records.

The nonces are entries of `ClusterMap.settings` (docs/formats/cluster-map.md), so that maps of
earlier protocol versions keep their bytes.
"""

from collections.abc import Collection

from msgspec.structs import replace

from cluster.identity import NodeId
from cluster.metadata.values import STARTS_PREFIX, ClusterMap, MapMember

PROTOCOL = 11
STARTS_MAX = 32


def with_ended_start(current: ClusterMap, member: MapMember) -> ClusterMap:
    """Adds the member's start to its earlier ones. Call this before the start is replaced."""
    if current.protocol < PROTOCOL or not member.start:
        return current
    text = " ".join(_starts(current, member.node)[-STARTS_MAX:])
    return replace(current, settings={**current.settings, STARTS_PREFIX + member.node: text})


def without_starts(current: ClusterMap, nodes: Collection[NodeId]) -> ClusterMap:
    names = {STARTS_PREFIX + node for node in nodes}
    return replace(current, settings={n: v for n, v in current.settings.items() if n not in names})


def has_diverged(current: ClusterMap, other: ClusterMap, *, ignored: int) -> bool:
    """Returns whether `current` has a start that the history of `other` lacks.

    A member counts only if both maps share one of its starts. Otherwise `other` may just
    have dropped the old nonces.

    Args:
        ignored: a nonce of `current` that does not count.
    """
    for node in current.members.keys() & other.members.keys():
        own = [start for start in _starts(current, node) if start != _shorten(ignored)]
        known = set(_starts(other, node))
        if not known.isdisjoint(own) and own[-1] not in known:
            return True
    return False


def _starts(current: ClusterMap, node: NodeId) -> list[str]:
    earlier = current.settings.get(STARTS_PREFIX + node, "").split()
    start = current.members[node].start
    return [*earlier, _shorten(start)] if start else earlier


def _shorten(nonce: int) -> str:
    return f"{nonce:012x}"[-12:]
