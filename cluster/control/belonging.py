"""Which cluster this node is in, and what a new map means for it.

A map that does not name this node any more says that it was removed: an id that was removed never
returns, so the node retires and begins another life under another one, as after a reset. It makes
no contact then, until an operator asks for it: its seeds would lead it back.
"""

from __future__ import annotations

import logging

from cluster.bootstrap import events as birth_events
from cluster.bootstrap.state import Stage
from cluster.control import outputs
from cluster.control.parts import SENT_AWAY, Parts
from cluster.control.requests import Answer, Done
from cluster.control.starts import Starts
from cluster.identity import ClusterId, NodeId
from cluster.journal.records import Record
from cluster.membership.events import EpochSeen
from cluster.metadata.values import ClusterMap
from cluster.metadata.views import SlotView


class Belonging:
    """Follows the maps of this node and the decisions of its birth core."""

    def __init__(self, parts: Parts, starts: Starts) -> None:
        self._parts = parts
        self._starts = starts
        self._removed: tuple[NodeId, ...] = ()
        self._waiting: ClusterMap | None = None
        #: Requests to reset this node; the map that removes it may come before their outcome.
        self.resets: set[int] = set()

    def records(self) -> list[Record]:
        """Return the records that are still needed."""
        return [SENT_AWAY] if self._parts.is_sent_away else []

    def take_map(self, newer: ClusterMap) -> None:
        """Take over the newest map, which is durable."""
        parts = self._parts
        if parts.own_id not in newer.members:
            self.retire("it was removed from its cluster")
        elif parts.bootstrap.cluster != newer.cluster:
            # Adopting comes first; the map counts from then on.
            self._waiting = newer
            formed = birth_events.ClusterFormed(newer.cluster, tuple(newer.members))
            parts.bootstrap.handle(formed, parts.now)
        else:
            self._route_by(newer)

    def adopt(self, cluster: ClusterId) -> None:
        """Belong to this cluster from now on, which is durable."""
        parts, waiting = self._parts, self._waiting
        parts.is_sent_away = False
        parts.swim.set_cluster(cluster, parts.now)
        held = parts.log.map
        newest = held if held is not None and held.cluster == cluster else waiting
        self._waiting = None
        if newest is not None and newest.cluster == cluster:
            self._route_by(newest)

    def look_for_removal(self) -> None:
        """Others say that this node was removed; only a newer map proves it, so ask for one."""
        parts, held = self._parts, self._parts.map
        parts.notice(logging.WARNING, "Other nodes say that this node was removed")
        if held is None:
            # It was made a member and removed again before it had heard of either.
            if parts.bootstrap.stage is Stage.UNFORMED and not parts.bootstrap.has_claims:
                self.retire("it was removed before it came to be a member")
            return
        for member in parts.live_members():
            if member.node != parts.own_id:
                seen = EpochSeen(member.node, member.endpoint, held.epoch + 1, held.cluster)
                parts.log.handle(seen, parts.now)

    def retire(self, reason: str) -> None:
        """End this life. The next one makes no contact until an operator asks for it."""
        parts = self._parts
        if parts.is_retired:
            return
        parts.is_retired = True
        parts.map = parts.view = None
        parts.notice(logging.WARNING, f"This node begins anew under another id: {reason}")
        parts.put(outputs.MapChanged(None))
        done = Done("it begins anew, under another id")
        answers = tuple((token, done) for token in sorted(self.resets))
        parts.put(outputs.Retire(reason, (SENT_AWAY,), answers=answers))

    def change_cluster(self, records: tuple[Record, ...], *answers: tuple[int, Answer]) -> None:
        """Begin the next life of the same node, as a member of the cluster in these records.

        The former map routes until then, so clients notice nothing.
        """
        self._parts.is_retired = True
        reason = "its cluster was recovered"
        records = (*records, *self._starts.records(), *self._parts.groups.records())
        self._parts.put(outputs.Retire(reason, records, is_same_node=True, answers=answers))

    def _route_by(self, newer: ClusterMap) -> None:
        parts = self._parts
        parts.map, parts.view = newer, SlotView(newer)
        parts.swim.advertise_epoch(newer.epoch)
        starts = {node: member.start for node, member in newer.members.items()}
        parts.swim.set_starts(starts, parts.now)
        for node in newer.removed:
            if node not in self._removed:
                quarantine_s = parts.options.removal_quarantine_s
                parts.swim.remove(node, parts.now, quarantine_s=quarantine_s)
        self._removed = newer.removed
        self._starts.map_changed(newer)
        parts.show_map()
