"""The voters and learners of a group.

A log entry contains a whole configuration. So a reader need not replay earlier changes, and
truncating the entry undoes the change (section 6 of the Raft paper).

While `outgoing` is not empty, the configuration is joint: elections and commits need a majority of
`voters` and a majority of `outgoing`. `learners_next` are the outgoing voters that become learners
afterwards.
"""

from cluster.encoding import Value
from cluster.identity import NodeId

_EMPTY: frozenset[NodeId] = frozenset()


class Configuration(Value, frozen=True):
    """The members of a group at one index of its log.

    A learner is in neither set of voters. `learners_next` is a subset of `outgoing` and disjoint
    from `voters`. Only a joint configuration has `learners_next` or `is_auto_leave`.
    """

    voters: frozenset[NodeId] = _EMPTY
    outgoing: frozenset[NodeId] = _EMPTY
    learners: frozenset[NodeId] = _EMPTY
    learners_next: frozenset[NodeId] = _EMPTY
    is_auto_leave: bool = False

    def __post_init__(self) -> None:
        is_apart = not self.learners & (self.voters | self.outgoing)
        is_demoted = self.learners_next <= self.outgoing - self.voters
        is_plain = not (self.learners_next or self.is_auto_leave)
        if not (is_apart and is_demoted and (self.voters if self.is_joint else is_plain)):
            raise ValueError(f"invalid configuration: {self}")

    @classmethod
    def of(cls, *voters: NodeId, learners: tuple[NodeId, ...] = ()) -> Configuration:
        return cls(voters=frozenset(voters), learners=frozenset(learners))

    @property
    def is_joint(self) -> bool:
        return bool(self.outgoing)

    def is_voter(self, node: NodeId) -> bool:
        """Returns whether the node is in either set of voters."""
        return node in self.voters or node in self.outgoing

    def members(self) -> list[NodeId]:
        """All voters and learners, sorted."""
        return sorted(self.voters | self.outgoing | self.learners | self.learners_next)

    def __str__(self) -> str:
        text = ",".join(sorted(self.voters))
        if self.outgoing:
            text += f" & {','.join(sorted(self.outgoing))}"
        if self.learners:
            text += f" learners {','.join(sorted(self.learners))}"
        if self.learners_next:
            text += f" next {','.join(sorted(self.learners_next))}"
        return text + (" auto" if self.is_auto_leave else "")
