"""The coordinator of the two-phase commit: collects claims, then sends prepare and commit.

A *claim* has the slots and the config epoch that an operator has assigned to an unformed node.

The proposer saves nothing before its commit record, so an earlier crash aborts the proposal
(presumed abort). If two nodes propose at the same time, the one with the higher id withdraws.
"""

import enum
import logging
from collections.abc import Collection, Sequence

from cluster.bootstrap.state import BootstrapState, is_empty
from cluster.identity import ClusterId, Endpoint, NodeId, new_id
from cluster.journal.records import RecordKind
from cluster.membership.events import MemberView
from cluster.membership.node_metadata import Role
from cluster.metadata.duties import member_of
from cluster.metadata.values import Claim, InitialCluster
from cluster.metadata.voters import voters_wanted
from cluster.requests import Answer, RequestRefused
from cluster.slots import SLOT_COUNT
from cluster.transport.messages import (
    BootstrapAbort,
    BootstrapCommit,
    BootstrapPrepare,
    ClaimsReply,
    ClaimsRequest,
)

_DOUBLINGS_MAX = 4
_NO_CANDIDATE = "No cluster can be formed, because no known node has the rebalancer role"
_DATA_WITHOUT_ROLE = (
    "This node has keys, so it cannot join a cluster. It needs the {} role to form its own"
)


class Phase(enum.Enum):
    IDLE = 0
    COLLECTING = 1
    PREPARING = 2


class Proposer:
    def __init__(self, state: BootstrapState) -> None:
        self.phase = Phase.IDLE
        self._state = state
        self._call = 0
        self._asked: dict[NodeId, MemberView] = {}
        self._replies: dict[NodeId, ClaimsReply] = {}
        #: Set in the phase PREPARING only.
        self._proposal: InitialCluster | None = None
        self._unprepared: set[NodeId] = set()
        self._ends_at = self._resend_at = 0.0
        self._failures = 0
        self._retry_at = self._postponed_since = float("-inf")
        #: Nodes that did not answer a prepare, and until when they are left out.
        self._skipped: dict[NodeId, float] = {}
        #: Deadlines of `Form` requests by id.
        self._requests: dict[int, float] = {}

    def start_if_due(self) -> None:
        start_at, state = self._start_at(), self._state
        if start_at is None or state.now < start_at:
            return
        if role := self._missing_role(state.live[state.own]):
            self._retry_at = state.now + state.options.warning_interval_s
            state.warn_rarely(
                _DATA_WITHOUT_ROLE.format(role) if state.has_data() else _NO_CANDIDATE
            )
        elif state.has_data() or not state.unformed():
            self._commit(self._compose(()))
        elif self._are_enough(state.unformed()):
            self._collect_claims()
        else:
            self._retry_at = state.now + state.options.stable_s
            state.warn_rarely(
                f"No cluster is formed yet: {self._shortage(state.unformed())}. "
                "Start the others, or run meridian-ctl form"
            )
            # Gossip tries the seeds again only while a node is alone.
            for seed in self._missing_seeds(state.unformed()):
                state.contact(seed, state.now)

    def deadline(self) -> float | None:
        times = list(self._requests.values())
        if self.phase is not Phase.IDLE:
            times += [self._ends_at, self._resend_at]
        elif (start_at := self._start_at()) is not None:
            times.append(start_at)
        return min(times, default=None)

    def on_deadline(self) -> None:
        state, now = self._state, self._state.now
        for request_id in [each for each, until in self._requests.items() if now >= until]:
            del self._requests[request_id]
            text = "ERR the cluster is not formed yet, but may form later"
            state.answer(request_id, RequestRefused(text, is_unknown=True))
        if self.phase is Phase.IDLE:
            return
        if now < self._ends_at:
            if now >= self._resend_at:
                self._send()
        elif self.phase is Phase.COLLECTING:
            self._prepare()
        else:
            self._skipped |= dict.fromkeys(self._unprepared, now + state.options.abort_s)
            self._fail(f"no answer from {', '.join(sorted(self._unprepared))}")

    def form(self, request_id: int) -> None:
        """Proposes at once, unless other nodes are forming a cluster.

        The request is answered when this node is in a cluster.
        """
        state = self._state
        own = state.live.get(state.own)
        if state.durable.cluster is not None:
            error = "ERR this node is in a cluster already"
        elif own is None or not _may_vote(own):
            error = "ERR this node does not have the rebalancer role, ask one that has it"
        elif role := self._missing_role(own):
            error = f"ERR this node has keys, so it needs the {role} role to form a cluster"
        elif state.sees_cluster() and not state.has_data():
            error = "ERR this node is connected to a cluster, which will add it"
        else:
            self._requests[request_id] = state.now + state.options.form_timeout_s
            self._retry_at = state.now
            return
        state.answer(request_id, RequestRefused(error))

    def finish(self, answer: Answer) -> None:
        """Withdraws an open proposal and answers all `Form` requests."""
        self.withdraw()
        for request_id in self._requests:
            self._state.answer(request_id, answer)
        self._requests.clear()

    def withdraw(self) -> None:
        if self._proposal is not None:
            self._state.broadcast(self._proposal, BootstrapAbort(self._proposal.identifier))
        self.phase, self._proposal = Phase.IDLE, None

    def is_preparing(self, cluster: ClusterId) -> bool:
        return self._proposal is not None and self._proposal.identifier == cluster

    def on_claims(self, node: NodeId, reply: ClaimsReply) -> None:
        is_current = self.phase is Phase.COLLECTING and reply.call == self._call
        if is_current and node in self._asked and reply.claim.node == node:
            self._replies[node] = reply
            if len(self._replies) == len(self._asked):
                self._prepare()

    def on_prepared(self, node: NodeId, cluster: ClusterId) -> None:
        if self._proposal is not None and self._proposal.identifier == cluster:
            self._unprepared.discard(node)
            if not self._unprepared:
                self._commit(self._proposal)

    def on_refused(
        self, node: NodeId, cluster: ClusterId, reason: str, *, is_incomplete: bool = False
    ) -> None:
        state = self._state
        if not self.is_preparing(cluster) or node not in self._asked:
            return
        if is_incomplete:
            # The participant sends its membership table, so the next attempt can follow soon.
            self.withdraw()
            self._retry_at = state.now + state.options.resend_s
            state.outbox.log(logging.INFO, f"Bootstrap postponed by node {node}: {reason}")
        else:
            self._fail(f"node {node} refused: {reason}")

    def _start_at(self) -> float | None:
        state = self._state
        own = state.live.get(state.own)
        if own is None or state.durable.is_bound or self.phase is not Phase.IDLE:
            return None
        stable_at = state.stable_since + state.options.stable_s
        if state.has_data():
            if (state.durable.is_detached or state.copies()) and not self._requests:
                return None
            return (
                max(stable_at, self._retry_at) if self._missing_role(own) else state.stable_since
            )
        others = state.unformed()
        if state.sees_cluster() or not (others or self._may_form_alone()):
            return None
        candidates = sorted(member.node for member in (own, *others) if _may_vote(member))
        if not _may_vote(own):
            return None if candidates else max(stable_at, self._retry_at)
        if self._requests:
            return max(state.stable_since, self._retry_at)
        if not others:
            # After a lost disk, the seeds are the cluster that this node has formed before.
            is_waiting = state.options.is_bootstrap and self._missing_seeds(())
            return state.stable_since + (state.options.seed_wait_s if is_waiting else 0)
        delay_s = candidates.index(state.own) * state.options.candidate_delay_s
        return max(stable_at + delay_s, self._retry_at)

    def _missing_role(self, own: MemberView) -> str:
        """Names a role that this node lacks to form a cluster; empty if there is none."""
        if not _may_vote(own):
            return "rebalancer"
        # Its keys become part of the cluster only if it gets the first partitions.
        is_storage = Role.STORAGE in own.metadata.roles
        return "storage" if not is_storage and self._state.has_data() else ""

    def _may_form_alone(self) -> bool:
        durable = self._state.durable
        is_configured = self._state.options.is_bootstrap and not durable.is_detached
        return is_configured or bool(self._requests) or len(durable.claim.slots) == SLOT_COUNT

    def _are_enough(self, others: Collection[MemberView]) -> bool:
        """Returns whether this node may form a cluster with these others.

        Otherwise the missing nodes could form a second cluster.
        """
        return not self._shortage(others) or self._may_form_alone()

    def _shortage(self, others: Collection[MemberView]) -> str:
        """Describes what is missing to form a cluster with these others; empty if nothing is."""
        state, options = self._state, self._state.options
        if len(others) + 1 < options.members_min:
            return f"seeds names {options.members_min} nodes, and {len(others) + 1} are connected"
        places = (member.metadata for member in (state.live[state.own], *others))
        machines = len({(place.datacenter, place.rack, place.machine) for place in places})
        if machines < options.machines_min:
            return (
                f"it needs {options.machines_min} machines with different names, "
                f"and {machines} are connected"
            )
        missing = self._missing_seeds(others)
        if missing and 2 * len(missing) >= len(options.seeds):
            names = ", ".join(map(str, missing))
            return f"it needs more than half of its seeds, and has not reached {names}"
        return ""

    def _missing_seeds(self, others: Collection[MemberView]) -> list[Endpoint]:
        """Returns the seeds that are neither this node nor one of the others."""
        state = self._state
        if state.durable.is_detached:
            return []  # its seeds belong to its former cluster
        members = (state.live[state.own], *others)
        nodes = {member.node for member in members}
        found = {member.endpoint for member in members}
        found.update(alias for alias, node in state.aliases.items() if node in nodes)
        return sorted(state.options.seeds - found, key=str)

    def _collect_claims(self) -> None:
        state = self._state
        self._skipped = {node: until for node, until in self._skipped.items() if until > state.now}
        self.phase = Phase.COLLECTING
        self._call = state.rng.getrandbits(63)
        self._asked = {m.node: m for m in state.unformed() if m.node not in self._skipped}
        self._replies = {}
        self._ends_at = state.now + state.options.claims_timeout_s
        self._send()
        if not self._asked:
            self._prepare()

    def _prepare(self) -> None:
        state = self._state
        if self._must_postpone():
            self.withdraw()
            self._retry_at = state.now + state.options.resend_s
            return
        self._asked = {
            node: state.live.get(node) or self._asked[node]
            for node, reply in self._replies.items()
            if not reply.has_data and not reply.is_bound
        }
        if not self._are_enough(self._asked.values()):
            self._skipped.clear()
            self._fail("too few nodes can take part")
        elif self._asked:
            self.phase = Phase.PREPARING
            self._proposal = self._compose(list(self._asked.values()))
            self._unprepared = set(self._asked)
            self._ends_at = state.now + state.options.prepare_timeout_s
            self._send()
        elif self._may_form_alone():
            self._commit(self._compose(()))
        else:
            self._fail("no other node can take part")

    def _must_postpone(self) -> bool:
        """Returns whether to wait for a cluster that other nodes are forming.

        Gossip shows that cluster only after its first election. The wait is limited, because the
        cluster may never form.
        """
        state = self._state
        if not any(reply.is_bound for reply in self._replies.values()):
            return False
        if state.now - self._postponed_since >= state.options.abort_s:
            self._postponed_since = state.now
        return state.now - self._postponed_since < state.options.incomplete_s

    def _send(self) -> None:
        """Sends the message of the current phase to the nodes that have not answered it."""
        state = self._state
        self._resend_at = state.now + state.options.resend_s
        message: ClaimsRequest | BootstrapPrepare
        if self._proposal is None:
            message, silent = ClaimsRequest(self._call), self._asked.keys() - self._replies.keys()
        else:
            left_out = [m.node for m in state.unformed() if m.node not in self._asked]
            message, silent = BootstrapPrepare(self._proposal, left_out), self._unprepared
        for node, member in self._asked.items():
            if node in silent:
                state.send(node, member.endpoint, message)

    def _compose(self, others: Sequence[MemberView]) -> InitialCluster:
        state = self._state
        own = state.live[state.own]
        members = sorted((own, *others), key=lambda member: member.node)
        claims = {member.node: self._replies[member.node].claim for member in others}
        if not state.has_data():  # a node with keys needs all slots
            claims[state.own] = state.durable.claim
        kept = [Claim(state.own, slots) for slots in state.copies()]
        return InitialCluster(
            ClusterId(new_id(state.rng)),
            state.own,
            choose_voters(own, others),
            tuple(member_of(member) for member in members),
            claims=tuple(kept or [one for _, one in sorted(claims.items()) if not is_empty(one)]),
            replicas=state.options.replicas,
        )

    def _commit(self, initial: InitialCluster) -> None:
        state = self._state
        assert not state.durable.is_bound
        self.phase, self._proposal = Phase.IDLE, None
        state.save(RecordKind.BOOTSTRAP_COMMITTED, initial)
        state.broadcast(initial, BootstrapCommit(initial))
        state.start_log(initial)
        nodes = "1 node" if len(initial.members) == 1 else f"{len(initial.members)} nodes"
        state.outbox.log(logging.INFO, f"Forming cluster {initial.identifier} with {nodes}")

    def _fail(self, reason: str) -> None:
        state = self._state
        # The random part keeps two proposers from colliding again.
        factor = (1 + state.rng.random()) * 2 ** min(self._failures, _DOUBLINGS_MAX)
        self._failures += 1
        self._retry_at = state.now + state.options.stable_s * factor
        state.outbox.log(logging.INFO, f"Bootstrap failed and will be retried: {reason}")
        self.finish(RequestRefused(f"ERR no cluster was formed: {reason}"))


def choose_voters(proposer: MemberView, others: Sequence[MemberView]) -> tuple[NodeId, ...]:
    """Returns the first voters: the proposer, then nodes on other machines and racks."""
    eligible = [member for member in others if _may_vote(member)]
    chosen = [proposer]

    def overlap(member: MemberView) -> tuple[int, int, NodeId]:
        own, voters = member.metadata, [voter.metadata for voter in chosen]
        in_rack = [v for v in voters if (v.datacenter, v.rack) == (own.datacenter, own.rack)]
        on_machine = [v for v in in_rack if own.machine and v.machine == own.machine]
        return len(on_machine), len(in_rack), member.node

    places = (member.metadata for member in (proposer, *eligible))
    count = voters_wanted([(place.datacenter, place.rack, place.machine) for place in places])
    while len(chosen) < count:
        chosen.append(min((member for member in eligible if member not in chosen), key=overlap))
    return tuple(member.node for member in chosen)


def _may_vote(member: MemberView) -> bool:
    return Role.REBALANCER in member.metadata.roles
