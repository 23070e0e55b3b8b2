"""Proposes the changes of placement that need no operator.

The leader of the metadata log starts queued moves, applies the slot owners requested with CLUSTER
SETSLOT, and removes decommissioned members. With `auto-rebalance` it also commits plans, after the
members have been stable for a while. Every node proposes to split the oversized partitions that it
leads.

The leader also finishes moves of remote copies and failovers, for which it needs reports.
"""

import logging
import math
from collections.abc import Mapping

from cluster import requests as r
from cluster.control_state import ControlState
from cluster.identity import NodeId
from cluster.membership.messages import MemberStatus
from cluster.metadata import commands, failover
from cluster.metadata.partition_changes import apply_wanted_owners, splittable
from cluster.metadata.values import ClusterMap, MemberState, leader_in
from cluster.placement.planning import (
    copies_to_drop,
    live_members,
    make_cluster_plan,
    moves_to_start,
    needs_reports,
    predecessor,
    replacement,
    slots_to_recall,
)
from cluster.reporting import Reporting
from cluster.reports import NodeReport
from cluster.slots import SlotSet

#: Cluster-wide setting, `yes` or `no`; overrides the option of the node.
AUTO_REBALANCE = "auto-rebalance"
#: `redis-cli --cluster reshard` moves one slot per command. Waiting for a pause of this length
#: gives one split per partition instead of one per slot.
OWNERS_SETTLE_S = 1.0
SIZE_CHECK_S = 10.0
#: The leader waits this long before it removes a member that is ready to leave. Meanwhile, the
#: member cancels its clients' blocking pops and receives the elements that were already popped.
LEAVE_DELAY_S = 3.0


class Rebalancing:
    """Has at most one proposal in flight, so that each decision sees the result of the last."""

    def __init__(self, state: ControlState, reporting: Reporting) -> None:
        self._state, now = state, state.now
        self._reporting = reporting
        self._check_at = now + state.options.rebalance_interval_s
        self._size_check_at = now + SIZE_CHECK_S
        self._members = _Stability()
        self._owners = _Stability()
        #: Since when each member has been ready to leave.
        self._ready_since: dict[NodeId, float] = {}
        self._is_proposing = False
        #: Epoch and live members for which there was nothing to do.
        self._idle_for: tuple[int, frozenset[NodeId]] | None = None
        #: `_members.since` and the numbers of remote copies at the last plan.
        self._planned_for: tuple[float, Mapping[str, int]] | None = None

    def check_soon(self) -> None:
        """Must be called after every change of the membership table or of the map."""
        self._check_at = self._state.now

    def deadline(self) -> float:
        if self._state.log.is_leader:
            return min(self._check_at, self._size_check_at)
        return self._size_check_at

    def on_deadline(self, now: float) -> None:
        state = self._state
        if now >= self._size_check_at:
            self._size_check_at = now + SIZE_CHECK_S
            if state.map is not None and not self._is_proposing:
                self._propose(self._size_split(state.map))
        if state.log.is_leader and now >= self._check_at:
            self._check_at = now + state.options.rebalance_interval_s
            if state.map is not None and not self._is_proposing:
                self._propose(self._next_command(state.map, now))

    def commit(self, request_id: int, request: r.CommitPlan) -> None:
        """Commits the plan that an operator has seen."""
        state, current = self._state, self._state.map
        assert current is not None
        if current.epoch != request.at_epoch:
            text = (
                f"ERR the map has moved on from epoch {request.at_epoch} to {current.epoch}; "
                "look at the plan again (meridian-ctl plan)"
            )
            state.outbox.answer(request_id, r.RequestRefused(text))
            return
        live = live_members(current, state.swim.members())
        plan = make_cluster_plan(current, live, away_from=request.away_from)
        if plan.is_empty:
            state.outbox.answer(request_id, r.Done("there is nothing to do", current.epoch))
        else:
            state.propose(request_id, plan.command)

    def _next_command(self, current: ClusterMap, now: float) -> commands.MapCommand | None:
        options = self._state.options
        live = live_members(current, self._state.swim.members())
        members_stable_s = self._members.observe((current.members, live), now)
        owners_stable_s = self._owners.observe(current.wanted_owners, now)
        if current.orphans():
            return self._failover(current)
        if removal := self._removal(current, live, now):
            return removal
        if is_copying := needs_reports(current):
            reports = self._fresh_reports(current)
            if numbers := copies_to_drop(current, reports):
                return commands.DropCopies(numbers, current.epoch)
            if numbers := moves_to_start(current, live, options.moves_max, reports.values()):
                return commands.StartMoves(numbers)
        if self._idle_for == (current.epoch, live):
            if not is_copying and all(
                m.state is not MemberState.LEAVING for m in current.members.values()
            ):
                self._check_at = math.inf
            return None
        if numbers := moves_to_start(current, live, options.moves_max):
            return commands.StartMoves(numbers)
        if current.wanted_owners:
            if recall := slots_to_recall(current):
                text = f"Slots {recall.slots} stay in the home datacenter, despite CLUSTER SETSLOT"
                self._state.outbox.log(logging.WARNING, text)
                return recall
            if owners_stable_s < OWNERS_SETTLE_S:
                return None
            if (after := apply_wanted_owners(current, commands.ApplyWantedOwners())) != current:
                self._log_dropped_owners(current, after)
                return commands.ApplyWantedOwners()
        if members_stable_s < options.rebalance_settle_s:
            return None
        self._idle_for = (current.epoch, live)
        chosen = current.settings.get(AUTO_REBALANCE)
        is_automatic = options.is_auto_rebalance if chosen is None else chosen == "yes"
        return self._plan(current, live) if is_automatic else None

    def _log_dropped_owners(self, before: ClusterMap, after: ClusterMap) -> None:
        home, partitions = after.home_datacenter, after.partitions.values()
        for node, slots in before.wanted_owners.items():
            led = SlotSet.union(p.slots for p in partitions if leader_in(p.target, home) == node)
            if dropped := slots - led - after.wanted_owners.get(node, SlotSet()):
                text = (
                    f"Slots {dropped} do not move to node {node}, despite CLUSTER SETSLOT or "
                    "ADDSLOTS. The node is no longer active, or they would lose copies in its "
                    "datacenter. See meridian-ctl status"
                )
                self._state.outbox.log(logging.WARNING, text)

    def _fresh_reports(self, current: ClusterMap) -> Mapping[NodeId, NodeReport]:
        """Returns the reports that were collected under this map, and asks for new ones."""
        reports = self._reporting.reports if self._reporting.epoch == current.epoch else {}
        self._reporting.collect()
        return reports

    def _failover(self, current: ClusterMap) -> commands.MapCommand | None:
        reports, orphans = self._fresh_reports(current), current.orphans()
        if failover.awaited_members(current, reports):
            return None
        command = failover.choose_sources(current, orphans, reports)
        text = f"Failover: {len(command.sources)} partitions continue from their remaining copies"
        missing = failover.slots_without_source(orphans, command)
        if empty := missing & failover.slots_to_empty(current):
            text += f". No copy is left of the slots {empty}, which are now empty"
        if kept := missing - empty:
            text += f". No copy is left of the slots {kept}, which are not served until assigned"
        self._state.outbox.log(logging.WARNING, text)
        return command

    def _plan(self, current: ClusterMap, live: frozenset[NodeId]) -> commands.MapCommand | None:
        swap = replacement(current, live)
        if swap and swap.old not in self._state.busy_members():
            text = (
                f"Node {swap.new} replaces the dead node {swap.old}, whose name or address it has"
            )
            self._state.outbox.log(logging.WARNING, text)
            return swap
        suspected = {
            m.node for m in self._state.swim.members() if m.status is MemberStatus.SUSPECTED
        }
        # If a failed replacement got copies, it would hide the predecessor of the next one.
        is_failing = any(predecessor(current, n) for n in suspected & current.members.keys())
        if is_failing or replacement(current, live - suspected):
            self._idle_for = None  # the end of a suspicion does not change `live`
            return None
        endpoints = [member.endpoint for node, member in current.members.items() if node in live]
        if len(set(endpoints)) < len(endpoints):
            return None  # a member is about to be declared dead, and will be replaced
        # Each finished move makes a new map, and planning for all of them would be wasted.
        basis = self._members.since, current.copies
        if current.has_moves and self._planned_for == basis:
            return None
        self._planned_for = basis
        plan = make_cluster_plan(current, live)
        if plan.is_empty:
            return None
        self._state.outbox.log(logging.INFO, f"Rebalancing: {plan}")
        return plan.command

    def _removal(
        self, current: ClusterMap, live: frozenset[NodeId], now: float
    ) -> commands.MapCommand | None:
        """Finds a decommissioned member without replicas, and without a vote in the metadata log.

        A live member must confirm both in its report: after a cancelled move, it may be a voter of
        a partition although the map does not show this yet. Below protocol version 16, the map
        does not list such moves, so a dead member is removed all the same.
        """
        ready = filter(current.is_ready_to_leave, current.members)
        self._ready_since = {node: self._ready_since.get(node, now) for node in ready}
        for node, since in self._ready_since.items():
            is_recent = self._reporting.epoch == current.epoch
            report = self._reporting.reports.get(node) if is_recent else None
            if node in live and (report is None or report.copies or report.is_metadata_voter):
                self._reporting.collect()
            elif now - since >= LEAVE_DELAY_S and len(current.members) > 1:
                return commands.RemoveMember(node)
        return None

    def _size_split(self, current: ClusterMap) -> commands.MapCommand | None:
        limit = self._state.options.partition_bytes_max
        large = {p.number for p in self._state.data.report().partitions if p.size_bytes > limit}
        numbers = sorted(large & splittable(current)) if large else []
        if not numbers:
            return None
        self._state.outbox.log(logging.INFO, f"Splitting partitions {numbers}: over {limit} bytes")
        return commands.SplitPartitions(tuple(numbers), current.epoch)

    def _propose(self, command: commands.MapCommand | None) -> None:
        if command is not None:
            self._is_proposing = True
            self._state.propose_own(command, self._on_answer)

    def _on_answer(self, answer: r.Answer) -> None:
        self._is_proposing = False
        if isinstance(answer, r.RequestRefused):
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
