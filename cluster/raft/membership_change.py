"""Computes membership changes and tracks the configurations in the log.

Adding or removing one voter takes one step, because old and new majorities overlap. Larger changes
use joint consensus (Raft paper §6). Learners do not vote, so they change in one step.

The newest configuration in the log is in effect, committed or not. docs/protocols/raft.md explains
why this differs from etcd.
"""

from cluster.errors import MembershipChangeError
from cluster.identity import NodeId
from cluster.raft.configuration import Configuration
from cluster.raft.events import ChangeMembership, Transition


def next_configuration(current: Configuration, change: ChangeMembership) -> Configuration:
    """Returns the configuration after a change, which may be joint.

    Raises:
        MembershipChangeError: the change is contradictory, has no effect or removes all voters, or
            a joint configuration must be left first.
    """
    voters, learners = frozenset(change.voters), frozenset(change.learners)
    removed = frozenset(change.removed)
    named = voters | learners | removed
    if current.is_joint:
        if named:
            raise MembershipChangeError("the group is in a joint configuration")
        return leave_joint(current)
    if not named:
        raise MembershipChangeError("the group is not in a joint configuration")
    if voters & learners or voters & removed or learners & removed:
        raise MembershipChangeError("a node is named twice")
    new_voters = (current.voters | voters) - learners - removed
    new_learners = (current.learners | learners) - voters - removed
    if not new_voters:
        raise MembershipChangeError("no voter would be left")
    is_small = len(new_voters ^ current.voters) <= 1
    if is_small and change.transition is Transition.AUTOMATIC:
        target = Configuration(voters=new_voters, learners=new_learners)
        if target == current:
            raise MembershipChangeError("nothing would change")
        return target
    demoted = new_learners & current.voters
    return Configuration(
        voters=new_voters,
        outgoing=current.voters,
        learners=new_learners - demoted,
        learners_next=demoted,
        is_auto_leave=change.transition is not Transition.JOINT_UNTIL_LEFT,
    )


def leave_joint(current: Configuration) -> Configuration:
    """Returns the configuration that follows a joint one."""
    assert current.is_joint, current
    return Configuration(voters=current.voters, learners=current.learners | current.learners_next)


class ConfigurationHistory:
    """The configurations in the log, by increasing index.

    It always contains the newest committed one, to which a truncation can fall back.
    """

    __slots__ = ("_history", "current", "index")

    def __init__(self, index: int, base: Configuration) -> None:
        self._history = [(index, base)]
        self.index = index
        """Log index of the current configuration."""
        self.current = base

    def append(self, index: int, configuration: Configuration) -> None:
        assert index > self.index, (index, self.index)
        self._history.append((index, configuration))
        self._use_last()

    def truncate(self, from_index: int) -> bool:
        """Removes the configurations from `from_index` on; returns whether there were any."""
        if from_index > self.index:
            return False
        while self._history[-1][0] >= from_index:
            self._history.pop()
            assert self._history, "a committed configuration was truncated"
        self._use_last()
        return True

    def restart(self, index: int, base: Configuration) -> None:
        """Replaces the history with the configuration of a snapshot."""
        self._history = [(index, base)]
        self._use_last()

    def forget_before(self, commit: int) -> None:
        """Drops the configurations that no truncation can restore."""
        while len(self._history) > 1 and self._history[1][0] <= commit:
            del self._history[0]

    def at(self, index: int) -> Configuration:
        """Returns the configuration that was in effect at an index."""
        found = self._history[0][1]
        for position, configuration in self._history:
            if position <= index:
                found = configuration
        return found

    def may_need(self, node: NodeId, commit: int) -> bool:
        """Returns whether a node is a voter now, or could be one after a truncation."""
        for index, configuration in reversed(self._history):
            if configuration.is_voter(node):
                return True
            if index <= commit:
                return False
        return False

    def check_invariants(self) -> None:
        indexes = [index for index, _ in self._history]
        assert indexes, "no configuration"
        assert indexes == sorted(set(indexes)), indexes
        assert self._history[-1] == (self.index, self.current)

    def _use_last(self) -> None:
        self.index, self.current = self._history[-1]
