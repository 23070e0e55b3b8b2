"""Chooses the next membership change of the metadata log.

The target is 5, 3 or 1 voters, depending on the eligible members and their machines. Current
voters are preferred. New ones are spread over machines and racks, and are learners until they have
caught up. A dead or leaving voter stays until there is a replacement. If one machine has a
majority of the voters, one of them is exchanged for a member on a machine with fewer.

All voters change in one step, and only if a majority of the new set is alive. A live voter becomes
a learner before its removal, so that it learns of the change and stops campaigning.
"""

import enum
from collections import Counter
from collections.abc import Collection, Mapping, Sequence

from attrs import field, frozen

from cluster.identity import NodeId
from cluster.membership.node_metadata import Role
from cluster.metadata.values import ClusterMap, MemberState, replicas_in
from cluster.raft import ChangeMembership, RaftStatus, TransferLeadership
from cluster.raft.progress import ProgressState


class Condition(enum.Enum):
    HEALTHY = "healthy"
    UNREACHABLE = "unreachable"
    #: Unreachable for `voter_dead_s`.
    DEAD = "dead"


@frozen(kw_only=True)
class VoterView:
    """The input of the choice. `conditions` covers all members of the map."""

    node: NodeId
    status: RaftStatus
    map: ClusterMap
    conditions: Mapping[NodeId, Condition]
    former_voters: frozenset[NodeId] = frozenset()
    caught_up_entries: int = 10
    eligible: frozenset[NodeId] = field(init=False)

    @eligible.default
    def _eligible(self) -> frozenset[NodeId]:
        return eligible_members(self.map)

    def is_healthy(self, node: NodeId) -> bool:
        return self.conditions.get(node) is Condition.HEALTHY

    def is_caught_up(self, node: NodeId) -> bool:
        for progress in self.status.progress:
            if progress.node == node:
                is_near = progress.match + self.caught_up_entries >= self.status.last_index
                return is_near and progress.state is ProgressState.REPLICATE
        return False


def eligible_members(current: ClusterMap) -> frozenset[NodeId]:
    """Returns the active members with the rebalancer role.

    If other datacenters have copies, only members at home are eligible.
    A member that has restarted in another datacenter counts as long as it is placed at home.
    If there are none, the conditions are relaxed, because the log always needs a voter.
    """
    intact = [member for member in current.members.values() if not member.is_set_back]
    with_role = [member for member in intact if Role.REBALANCER in member.roles]
    staying = [member for member in with_role if member.state is MemberState.ACTIVE]
    if current.copies:
        home, partitions = current.home_datacenter, current.partitions.values()
        placed = {node for partition in partitions for node in replicas_in(partition.target, home)}
        staying = [m for m in staying if m.datacenter == home or m.node in placed] or staying
    return frozenset(m.node for m in staying or with_role or intact)


VoterStep = ChangeMembership | TransferLeadership


def next_voter_step(view: VoterView) -> VoterStep | None:
    configuration = view.status.configuration
    if configuration.is_joint:
        return None
    voters = sorted(NodeId(node) for node in configuration.voters)
    if view.node not in view.eligible:
        target = _successor(view, voters)
        if target is not None:
            return TransferLeadership(target)
    wanted = target_voters(view)
    if set(wanted) != set(voters):
        return _towards(view, voters, wanted)
    return _learners_step(view)


def voters_wanted(places: Collection[tuple[str, str, str]]) -> int:
    """Returns the number of voters, given datacenter, rack and machine of each eligible member.

    Three machines in one datacenter get five voters only if none needs to have three. A member
    without a machine name counts as a machine of its own.
    """
    counts = [*Counter(place for place in places if place[2]).values()]
    counts += [1] * (len(places) - sum(counts))
    can_spread = len(counts) >= 3 and len({place[0] for place in places}) == 1
    usable = sum(min(count, 2) for count in counts) if can_spread else len(places)
    return next(size for size in (5, 3, 1) if usable >= size or size == 1)


def target_voters(view: VoterView) -> list[NodeId]:
    count = voters_wanted([_machine(view, node) for node in view.eligible])
    voters = sorted(NodeId(node) for node in view.status.configuration.voters)
    if _needs_voter_outside_home(view, voters):
        return voters
    fit = [v for v in voters if v in view.eligible and view.conditions[v] is not Condition.DEAD]
    fit.sort(key=lambda node: (node != view.node, not view.is_healthy(node), node))
    kept = _most_spread(view, fit, count)
    new = _candidates(view, kept, count - len(kept))
    if new and (len(kept) + len(new)) % 2 == 0 and not _replaceable(view, voters, fit):
        new.pop()  # an even number of voters tolerates no additional failure
    chosen = [*kept, *new]
    wanted = [*chosen, *_replaceable(view, voters, fit)[: count - len(chosen)]]
    return _without_crowding(view, wanted) if set(wanted) == set(voters) else wanted


def _most_spread(view: VoterView, voters: Sequence[NodeId], count: int) -> list[NodeId]:
    """Returns the first `count` voters, but prefers healthy ones on different machines."""
    if len(voters) <= count:
        return list(voters)
    places = [_machine(view, node) for node in voters]
    ranks = [
        (node != view.node and not view.is_healthy(node), places[:n].count(places[n]), n)
        for n, node in enumerate(voters)
    ]
    return [voters[n] for *_, n in sorted(ranks)[:count]]


def _needs_voter_outside_home(view: VoterView, voters: Sequence[NodeId]) -> bool:
    """Whether one of three voters is outside the home, and no member at home can replace it.

    It may have restarted with a wrong `datacenter`. Without it, the log would have a single voter.
    The two at home are a majority, so they do not depend on it. But if one of the three is dead,
    the log would need both others, and a single voter at home fails less often.
    """
    if not (len(voters) == 3 and len(view.eligible) == 2 and view.eligible.issubset(voters)):
        return False
    if Condition.DEAD in map(view.conditions.get, voters):
        return False
    [node] = set(voters) - view.eligible
    third = view.map.members.get(node)
    if third is None or third.is_set_back:
        return False
    return Role.REBALANCER in third.roles and third.state is MemberState.ACTIVE


def _without_crowding(view: VoterView, voters: list[NodeId]) -> list[NodeId]:
    """Exchanges one voter if the loss of its machine would leave no majority."""
    members = view.map.members
    per_machine = Counter(_machine(view, node) for node in voters if node in members)
    for crowded, count in per_machine.most_common(1):
        if not crowded[2] or 2 * count <= len(voters) or not all(map(view.is_healthy, voters)):
            break
        others = [
            (per_machine[place], node not in view.status.configuration.learners, node)
            for node in view.eligible.difference(voters)
            if view.is_healthy(node) and (place := _machine(view, node))[0] == crowded[0]
        ]
        if others and min(others)[0] + 1 < count:
            old = max(n for n in voters if n != view.node and _machine(view, n) == crowded)
            return [min(others)[2] if node == old else node for node in voters]
    return voters


def _replaceable(view: VoterView, voters: Sequence[NodeId], fit: Sequence[NodeId]) -> list[NodeId]:
    """Returns voters that are dead or leaving, but still members of the cluster."""
    members = view.map.members
    replaceable = [
        node
        for node in voters
        if node in members and node not in fit and not members[node].is_set_back
    ]
    return sorted(replaceable, key=lambda node: (not view.is_healthy(node), node))


def _candidates(view: VoterView, kept: Sequence[NodeId], count: int) -> list[NodeId]:
    """Returns up to `count` members to become voters, spread over machines and racks."""
    configuration = view.status.configuration
    members = view.map.members
    left = [
        node
        for node in sorted(view.eligible)
        if view.is_healthy(node) and not configuration.is_voter(node)
    ]
    chosen = [node for node in kept if node in members]
    found: list[NodeId] = []
    while left and len(found) < count:
        machines = {_machine(view, node) for node in chosen}
        racks = [_machine(view, node)[:2] for node in chosen]

        def rank(
            node: NodeId,
            machines: set[tuple[str, str, str]] = machines,
            racks: list[tuple[str, str]] = racks,
        ) -> tuple[bool, bool, bool, int, NodeId]:
            place = _machine(view, node)
            return (
                node not in configuration.learners,
                members[node].datacenter != view.map.home_datacenter,
                place in machines and bool(place[2]),
                racks.count(place[:2]),
                node,
            )

        best = min(left, key=rank)
        left.remove(best)
        found.append(best)
        chosen.append(best)
    return found


def _machine(view: VoterView, node: NodeId) -> tuple[str, str, str]:
    member = view.map.members[node]
    return member.datacenter, member.rack, member.machine


def _successor(view: VoterView, voters: Sequence[NodeId]) -> NodeId | None:
    ready = [
        node
        for node in voters
        if node != view.node
        and node in view.eligible
        and view.is_healthy(node)
        and view.is_caught_up(node)
    ]
    return ready[0] if ready else None


def _towards(
    view: VoterView, voters: Sequence[NodeId], wanted: Sequence[NodeId]
) -> ChangeMembership | None:
    configuration = view.status.configuration
    promoted = sorted(set(wanted) - set(voters))
    missing = tuple(node for node in promoted if node not in configuration.learners)
    if missing:
        return ChangeMembership(token=0, learners=missing)
    if not all(view.is_caught_up(node) for node in promoted):
        return None
    alive = sum(node == view.node or view.is_healthy(node) for node in wanted)
    if 2 * alive <= len(wanted):
        return None
    leaving = sorted(set(voters) - set(wanted))
    # An old copy has lost entries. Only a removal resets the leader's progress for it.
    set_back = {node for node, member in view.map.members.items() if member.is_set_back}
    demoted = tuple(node for node in leaving if view.is_healthy(node) and node not in set_back)
    removed = tuple(node for node in leaving if node not in demoted)
    return ChangeMembership(token=0, voters=tuple(promoted), learners=demoted, removed=removed)


def _learners_step(view: VoterView) -> ChangeMembership | None:
    """Removes unneeded learners, or adds former voters that have missed their removal."""
    configuration = view.status.configuration
    done = tuple(
        node
        for node in sorted(NodeId(learner) for learner in configuration.learners)
        if view.is_caught_up(node) or not view.is_healthy(node)
    )
    if done:
        return ChangeMembership(token=0, removed=done)
    lost = tuple(
        node
        for node in sorted(view.former_voters)
        if view.is_healthy(node) and node not in configuration.members()
    )
    return ChangeMembership(token=0, learners=lost) if lost else None
