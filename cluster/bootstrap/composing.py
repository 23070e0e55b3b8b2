"""Composing a genesis: who belongs to it, who votes, and what was claimed.

The voters run the metadata log from the first moment, so they are as many as the log wants later
(`voters_wanted`). They have the rebalancer role, and the proposer is one of them. The others are
taken from machines and racks that have no voter yet, as far as that goes.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from cluster.identity import ClusterId, NodeId
from cluster.membership.events import MemberView
from cluster.membership.node_metadata import Role
from cluster.metadata.duties import member_of
from cluster.metadata.values import Claim, InitialCluster
from cluster.metadata.voters import voters_wanted


def choose_voters(proposer: MemberView, members: Sequence[MemberView]) -> tuple[NodeId, ...]:
    """Return the voters among the members, the proposer first."""
    eligible = sorted(
        (m for m in members if Role.REBALANCER in m.metadata.roles and m.node != proposer.node),
        key=lambda member: member.node,
    )
    chosen = [proposer]
    while len(chosen) < voters_wanted(len(eligible) + 1):
        others = [member for member in eligible if member not in chosen]
        chosen.append(min(others, key=lambda member: _nearness(member, chosen)))
    return tuple(member.node for member in chosen)


def compose_initial(
    identifier: ClusterId,
    proposer: MemberView,
    *,
    others: Sequence[MemberView],
    claims: Mapping[NodeId, Claim],
    replicas: int,
) -> InitialCluster:
    """Return the genesis of these members; empty claims are left out."""
    members = sorted((proposer, *others), key=lambda member: member.node)
    return InitialCluster(
        identifier,
        proposer.node,
        choose_voters(proposer, members),
        tuple(member_of(member) for member in members),
        claims=tuple(
            claims[member.node]
            for member in members
            if member.node in claims and not _is_empty(claims[member.node])
        ),
        replicas=replicas,
    )


def claim_in(initial: InitialCluster, node: NodeId) -> Claim | None:
    """Return what the genesis takes for the claim of a node; None: nothing."""
    return next((claim for claim in initial.claims if claim.node == node), None)


def is_claim_shown(initial: InitialCluster, claim: Claim) -> bool:
    """Whether the genesis shows this claim as it is."""
    shown = claim_in(initial, claim.node)
    return _is_empty(claim) if shown is None else shown == claim


def _is_empty(claim: Claim) -> bool:
    return not claim.slots.ranges and claim.config_epoch == 0


def _nearness(member: MemberView, chosen: Sequence[MemberView]) -> tuple[int, int, NodeId]:
    """How many voters are on the same machine and in the same rack; then the id decides."""
    metadata = member.metadata
    rack = (metadata.datacenter, metadata.rack)
    in_rack = [v for v in chosen if (v.metadata.datacenter, v.metadata.rack) == rack]
    # Nodes that do not name their machine are taken to have one each.
    on_machine = [
        v for v in in_rack if metadata.machine and v.metadata.machine == metadata.machine
    ]
    return len(on_machine), len(in_rack), member.node
