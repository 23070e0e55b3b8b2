"""Proposes the changes of placement that need no operator.

The leader of the metadata log starts queued moves, applies wanted owners and removes
decommissioned members. With `auto-rebalance` it also commits plans, after the members have been
stable for a while. Every node proposes to split the oversized partitions that it leads.
"""

from __future__ import annotations

import logging

from cluster.control import requests as r
from cluster.control.parts import Parts
from cluster.control.proposals import Proposals
from cluster.control.reporting import Reporting
from cluster.identity import NodeId
from cluster.metadata import commands
from cluster.metadata.partition_changes import apply_wanted_owners, splittable
from cluster.metadata.values import ClusterMap, CommandResult, MemberState
from cluster.placement.planning import live_members, make_cluster_plan, moves_to_start, replacement

#: Cluster-wide setting, `yes` or `no`; overrides the option of the node.
AUTO_REBALANCE = "auto-rebalance"
#: `redis-cli --cluster reshard` moves one slot per command. Waiting for a pause of this length
#: gives one split per partition instead of one per slot.
OWNERS_SETTLE_S = 1.0
SIZE_CHECK_S = 10.0


class Rebalancing:
    """Has at most one proposal in flight, so that each decision sees the result of the last."""

    def __init__(
        self, parts: Parts, proposals: Proposals, reporting: Reporting, now: float
    ) -> None:
        self._parts = parts
        self._proposals = proposals
        self._reporting = reporting
        self._check_at = now + parts.options.rebalance_interval_s
        self._size_check_at = now + SIZE_CHECK_S
        self._members = _Stability()
        self._owners = _Stability()
        self._is_proposing = False
        #: Epoch and live members for which there was nothing to do.
        self._idle_for: tuple[int, frozenset[NodeId]] | None = None
        #: `_members.since` at the last plan.
        self._planned_for: float | None = None

    def map_changed(self, now: float) -> None:
        self._check_at = now

    def deadline(self) -> float:
        if self._parts.log.is_leader:
            return min(self._check_at, self._size_check_at)
        return self._size_check_at

    def on_deadline(self, now: float) -> None:
        parts = self._parts
        if now >= self._size_check_at:
            self._size_check_at = now + SIZE_CHECK_S
            if parts.map is not None and not self._is_proposing:
                self._propose(self._size_split(parts.map))
        if parts.log.is_leader and now >= self._check_at:
            self._check_at = now + parts.options.rebalance_interval_s
            if parts.map is not None and not self._is_proposing:
                self._propose(self._next_command(parts.map, now))

    def commit(self, token: int, request: r.CommitPlan) -> None:
        """Commit the plan that an operator has seen."""
        parts, current = self._parts, self._parts.map
        assert current is not None
        if current.epoch != request.at_epoch:
            text = (
                f"ERR the map has moved on from epoch {request.at_epoch} to {current.epoch}; "
                "look at the plan again (meridian-ctl plan)"
            )
            parts.answer(token, r.RequestRefused(text))
            return
        live = live_members(current, parts.swim.members())
        plan = make_cluster_plan(current, live, away_from=request.away_from)
        if plan.is_empty:
            parts.answer(token, r.Done("there is nothing to do", current.epoch))
        else:
            self._proposals.propose_for(token, plan.command)

    def _next_command(self, current: ClusterMap, now: float) -> commands.MapCommand | None:
        options = self._parts.options
        live = live_members(current, self._parts.swim.members())
        members_stable_s = self._members.observe((current.members, live), now)
        owners_stable_s = self._owners.observe(current.wanted_owners, now)
        if removal := self._removal(current, live):
            return removal
        if self._idle_for == (current.epoch, live):
            return None
        if numbers := moves_to_start(current, live, options.moves_max):
            return commands.StartMoves(numbers)
        if current.wanted_owners:
            if owners_stable_s < OWNERS_SETTLE_S:
                return None
            if apply_wanted_owners(current, commands.ApplyWantedOwners()) != current:
                return commands.ApplyWantedOwners()
        if members_stable_s < options.rebalance_settle_s:
            return None
        self._idle_for = (current.epoch, live)
        chosen = current.settings.get(AUTO_REBALANCE)
        is_automatic = options.is_auto_rebalance if chosen is None else chosen == "yes"
        return self._plan(current, live) if is_automatic else None

    def _plan(self, current: ClusterMap, live: frozenset[NodeId]) -> commands.MapCommand | None:
        if swap := replacement(current, live):
            text = f"Node {swap.new} replaces the dead node {swap.old}, whose address it has"
            self._parts.notice(logging.WARNING, text)
            return swap
        # Each finished move makes a new map, and planning for all of them would be wasted.
        if current.moves() and self._planned_for == self._members.since:
            return None
        self._planned_for = self._members.since
        plan = make_cluster_plan(current, live)
        if plan.is_empty:
            return None
        self._parts.notice(logging.INFO, f"Rebalancing: {plan}")
        return plan.command

    def _removal(self, current: ClusterMap, live: frozenset[NodeId]) -> commands.MapCommand | None:
        """Find a decommissioned member without replicas.

        A live one must confirm that. After a cancelled move it may be a voter that its group has
        not reported yet.
        """
        for node, member in current.members.items():
            if member.state is not MemberState.LEAVING or current.partitions_with(node):
                continue
            is_recent = self._reporting.epoch == current.epoch
            report = self._reporting.reports.get(node) if is_recent else None
            if node in live and (report is None or report.copies):
                self._reporting.collect()
            elif len(current.members) > 1:
                return commands.RemoveMember(node)
        return None

    def _size_split(self, current: ClusterMap) -> commands.MapCommand | None:
        limit = self._parts.options.partition_bytes_max
        large = {p.number for p in self._parts.data.report().partitions if p.size_bytes > limit}
        numbers = sorted(large & splittable(current)) if large else []
        if not numbers:
            return None
        self._parts.notice(logging.INFO, f"Splitting partitions {numbers}: over {limit} bytes")
        return commands.SplitPartitions(tuple(numbers), current.epoch)

    def _propose(self, command: commands.MapCommand | None) -> None:
        if command is not None:
            self._is_proposing = True
            self._proposals.propose(command, self._on_result)

    def _on_result(self, result: CommandResult | None, reason: str) -> None:
        self._is_proposing = False
        if result is None or not result.is_applied:
            self._idle_for = self._planned_for = None


class _Stability:
    """Measures how long a value has been the same."""

    def __init__(self) -> None:
        self._value: object = None
        self.since = 0.0

    def observe(self, value: object, now: float) -> float:
        if value != self._value:
            self._value, self.since = value, now
        return now - self.since
