"""Majorities for commits and elections.

A joint configuration needs a majority of both sets of voters (Raft paper §6).
"""

import enum
from collections.abc import Callable, Collection, Mapping

from cluster.identity import NodeId
from cluster.raft.configuration import Configuration

#: Result of `reached_by_majority` for an empty set of voters. It exceeds every log index, so in a
#: joint configuration only the other set matters.
UNBOUNDED = (1 << 63) - 1


class VoteResult(enum.Enum):
    OPEN = "open"
    WON = "won"
    LOST = "lost"


def majority_of(count: int) -> int:
    return count // 2 + 1


def reached_by_majority(voters: Collection[NodeId], value_of: Callable[[NodeId], int]) -> int:
    """Returns the largest value that a majority has reached; `UNBOUNDED` without voters."""
    if not voters:
        return UNBOUNDED
    values = sorted(map(value_of, voters))
    return values[len(values) - majority_of(len(values))]


def reached(configuration: Configuration, value_of: Callable[[NodeId], int]) -> int:
    """Returns the largest value that a majority of each set of voters has reached."""
    value = reached_by_majority(configuration.voters, value_of)
    if configuration.outgoing:
        value = min(value, reached_by_majority(configuration.outgoing, value_of))
    return value


def majority_result(voters: Collection[NodeId], votes: Mapping[NodeId, bool]) -> VoteResult:
    """Returns the result among these voters so far. An empty set counts as won."""
    if not voters:
        return VoteResult.WON
    granted = sum(votes.get(node, False) for node in voters)
    rejected = sum(not votes.get(node, True) for node in voters)
    needed = majority_of(len(voters))
    if granted >= needed:
        return VoteResult.WON
    return VoteResult.LOST if len(voters) - rejected < needed else VoteResult.OPEN


def vote_result(configuration: Configuration, votes: Mapping[NodeId, bool]) -> VoteResult:
    """An election is won if it is won in both sets of voters, and lost if it is lost in one."""
    results = {
        majority_result(configuration.voters, votes),
        majority_result(configuration.outgoing, votes),
    }
    if VoteResult.LOST in results:
        return VoteResult.LOST
    return VoteResult.OPEN if VoteResult.OPEN in results else VoteResult.WON
