"""Whom to turn to with a proposal: the leader, as far as anybody said who that is.

Members of the log know its voters. All others learn of them with each map and with each answer to
a proposal, which name the voters, the leader first. That may be out of date, so it is only where
asking begins: after them come all members that could be voters, those that are alive first.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from cluster.identity import NodeId
from cluster.membership.node_metadata import Role
from cluster.metadata.values import ClusterMap
from cluster.raft import Configuration

#: Voters that are believed from one message.
VOTERS_MAX = 16


class KnownVoters:
    """The voters as this node was told of them, the leader first where it is known."""

    def __init__(self) -> None:
        self.leader: NodeId | None = None
        self.voters: tuple[NodeId, ...] = ()

    def learn(self, voters: Sequence[NodeId]) -> None:
        """Take over the voters from a message, the leader first; an empty list says nothing."""
        if voters:
            self.leader, self.voters = voters[0], tuple(voters[:VOTERS_MAX])

    def learn_group(self, configuration: Configuration, leader: NodeId | None) -> None:
        """Take over what this node knows as a member of the log."""
        self.leader = leader
        self.voters = tuple(sorted(configuration.voters))

    def told(self) -> list[NodeId]:
        """Return the voters for a message; nothing when no leader is known."""
        leader = self.leader
        if leader is None:
            return []
        return [leader, *(node for node in self.voters if node != leader)]

    def candidates(self, held: ClusterMap | None, alive: Collection[NodeId]) -> list[NodeId]:
        """Return whom to ask, in order, each node once."""
        told = [self.leader] if self.leader is not None else []
        told += self.voters
        could = sorted(
            (
                member.node
                for member in (held.members.values() if held else ())
                if Role.REBALANCER in member.roles
            ),
            key=lambda node: (node not in alive, node),
        )
        return list(dict.fromkeys([*told, *could]))

    def clear(self) -> None:
        """Forget everything."""
        self.leader, self.voters = None, ()
