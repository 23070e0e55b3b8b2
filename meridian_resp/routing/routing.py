"""Decides which node serves a request: this one, another one, or none.

This module has no I/O. The plain path of dispatch reads only the list `here`, which tells whether
this node serves a slot unconditionally. It is False for slots of other nodes, slots without an
owner, and slots that are about to move; `decide` distinguishes these cases. So a request for a key
of this node needs one slot computation and one lookup.

The checks have the order of Redis Cluster: whether all keys have one slot, whether the slot has an
owner, whether the cluster serves requests at all, and then who the owner is.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Final, Union

from attrs import frozen

from cluster.metadata.values import ClusterMap
from cluster.slots import SLOT_COUNT, SlotSet, slot_of
from meridian_resp.errors import CommandError

if TYPE_CHECKING:
    from cluster.identity import Endpoint, NodeId
    from cluster.metadata.views import SlotView

CROSS_SLOT: Final = "CROSSSLOT Keys in request don't hash to the same slot"
NOT_SERVED: Final = "CLUSTERDOWN Hash slot not served"
CLUSTER_DOWN: Final = "CLUSTERDOWN The cluster is down"


def slot_held(slot: int) -> str:
    """Returns the error for adding a key to a slot that is about to move."""
    return f"TRYAGAIN Slot {slot} is about to move to another node"


@frozen
class Here:
    """This node serves the slot."""


@frozen
class Elsewhere:
    """Another node serves the slot. Has its addresses for nodes and for clients."""

    slot: int
    node: NodeId
    endpoint: Endpoint
    client_port: int

    @property
    def moved(self) -> str:
        """The error with which Redis Cluster redirects clients to this node."""
        return f"MOVED {self.slot} {self.endpoint.host}:{self.client_port}"

    @property
    def named(self) -> str:
        """A description of the node for error messages."""
        return f"The node that serves slot {self.slot} ({self.endpoint.host}:{self.client_port})"


@frozen
class Nowhere:
    """The slot is not served at present. Has the error for the client."""

    text: str


Decision = Union[Here, Elsewhere, Nowhere]
HERE: Final = Here()


def common_slot(keys: Sequence[bytes]) -> int | None:
    """Returns the common slot of all keys; None if there are no keys.

    Raises:
        CommandError: CROSSSLOT, the keys have several slots.
    """
    slot: int | None = None
    for key in keys:
        found = slot_of(key)
        if slot is None:
            slot = found
        elif found != slot:
            raise CommandError(CROSS_SLOT)
    return slot


class Routing:
    """The leaders of slots according to the newest map.

    Attributes:
        here: for each slot, whether this node serves all its requests unconditionally. The list
            object never changes.
        epoch: epoch of the map, 0 without one.
    """

    def __init__(self) -> None:
        self.here = [False] * SLOT_COUNT
        self.epoch = 0
        self._own: NodeId | None = None
        self._map: ClusterMap | None = None
        self._view: SlotView | None = None
        self._needs_coverage = False
        #: Cached decisions about slots of other nodes.
        self._elsewhere: dict[int, Elsewhere] = {}
        #: Slots to which the current step of a move forbids adding keys.
        self._held: frozenset[int] = frozenset()
        #: Slots blocked by `hold`, with the epoch of the map at that time.
        self._held_at: dict[int, int] = {}

    # --- what is known ---

    def change_map(
        self, own: NodeId, cluster_map: ClusterMap | None, view: SlotView | None
    ) -> None:
        """Replaces the map."""
        self._own, self._map, self._view = own, cluster_map, view
        self.epoch = 0 if cluster_map is None else cluster_map.epoch
        self._keep_holds()
        self._elsewhere.clear()
        self._derive()

    def require_coverage(self, needs_coverage: bool) -> None:
        """Sets whether all requests are refused while some slots have no owner."""
        self._needs_coverage = needs_coverage
        self._elsewhere.clear()
        self._derive()

    def hold(self, slots: Iterable[int], epoch: int) -> None:
        """Refuses to add keys to these slots until their partitions have a newer epoch.

        A newer map alone is not sufficient, because it may have other changes, and the command
        that moves the slots may follow. Nor is a timeout, because this command may be late.
        """
        for slot in slots:
            self._held_at[slot] = max(epoch, self._held_at.get(slot, epoch))
            self.here[slot] = False

    def _keep_holds(self) -> None:
        cluster_map, view = self._map, self._view
        if cluster_map is None or view is None:
            self._held_at = {}
            return
        kept = {}
        for slot, epoch in self._held_at.items():
            number = view.partition_of[slot]
            if number is None or view.leaders[slot] != self._own:
                continue
            if cluster_map.partitions[number].epoch <= epoch:
                kept[slot] = epoch
        self._held_at = kept

    def _derive(self) -> None:
        self.here[:] = [False] * SLOT_COUNT
        if self._map is None or self._view is None or self._own is None:
            return
        if self._is_down(self._view):
            return
        for first, last in self._view.ranges_of(self._own).ranges:
            self.here[first : last + 1] = [True] * (last - first + 1)
        for slot in (*self._held, *self._held_at):
            self.here[slot] = False

    def _is_down(self, view: SlotView) -> bool:
        return self._needs_coverage and not view.is_covered

    # --- decisions ---

    def decide(self, slot: int, *, adds_keys: bool) -> Decision:
        """Returns which node serves requests for keys of a slot."""
        if self.here[slot]:
            return HERE
        known = self._elsewhere.get(slot)
        if known is not None:
            return known
        if self._map is None or self._view is None:
            return Nowhere(NOT_SERVED)
        leader = self._view.leaders[slot]
        if leader is None:
            return Nowhere(NOT_SERVED)
        if self._is_down(self._view):
            return Nowhere(CLUSTER_DOWN)
        if leader != self._own:
            member = self._map.members[leader]
            made = Elsewhere(slot, leader, member.endpoint, member.client_port)
            self._elsewhere[slot] = made
            return made
        if adds_keys and (slot in self._held_at or slot in self._held):
            return Nowhere(slot_held(slot))
        return HERE

    def other_nodes(self) -> list[Elsewhere]:
        """Returns all other nodes that lead slots, each with one of its slots."""
        found: dict[NodeId, Elsewhere] = {}
        for entry in self._view.ranges if self._view is not None else ():
            if entry.leader != self._own and entry.leader not in found:
                decision = self.decide(entry.first, adds_keys=False)
                if isinstance(decision, Elsewhere):
                    found[entry.leader] = decision
        return list(found.values())

    def other_members(self) -> list[Endpoint]:
        """Endpoints of all other nodes of the cluster, also of those without slots."""
        members = {} if self._map is None else self._map.members
        return [member.endpoint for node, member in members.items() if node != self._own]

    @property
    def own_slots(self) -> SlotSet:
        """The slots that this node leads according to the map."""
        if self._view is None or self._own is None:
            return SlotSet()
        return self._view.ranges_of(self._own)
