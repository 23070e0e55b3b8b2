"""Maps to test with: members by number, first maps, and commands drawn for a map at random.

Most random commands are valid, so that sequences make progress. Some are invalid: unknown nodes
and partitions, outdated epochs.
"""

from collections.abc import Callable, Sequence
from random import Random

from cluster.identity import ClusterId, Endpoint, NodeId, id_from_bytes
from cluster.membership.node_metadata import ALL_ROLES, Role
from cluster.metadata import commands
from cluster.metadata.commands import MapCommand, PlannedChange, VoterReport
from cluster.metadata.initial_map import initial_map
from cluster.metadata.libraries import command_for
from cluster.metadata.state_machine import apply_command
from cluster.metadata.values import (
    Claim,
    ClusterMap,
    CommandResult,
    InitialCluster,
    MapMember,
    MemberState,
    Placements,
    voters_wanted,
)
from cluster.slots import SLOT_COUNT, SlotSet


def node_id(number: int) -> NodeId:
    """The id of node `number`; ids are in order of numbers."""
    return NodeId(id_from_bytes(number.to_bytes(16, "big")))


CLUSTER = ClusterId(id_from_bytes(b"\xc1" * 16))


def member(
    number: int,
    datacenter: str = "dc1",
    *,
    rack: str = "",
    weight: float = 1.0,
    roles: Role = ALL_ROLES,
) -> MapMember:
    """Member `number`."""
    return MapMember(
        node_id(number),
        Endpoint("127.0.0.1", 17401 + number),
        7401,
        datacenter,
        rack,
        capacity_weight=weight,
        roles=roles,
    )


def initial_of(members: Sequence[MapMember], *claims: Claim) -> InitialCluster:
    """An initial cluster of these members, the first three of them voters."""
    nodes = tuple(m.node for m in members)
    return InitialCluster(CLUSTER, nodes[0], nodes[:3], tuple(members), claims)


def first_map(count: int, *claims: Claim) -> ClusterMap:
    """The first map of `count` members of one datacenter."""
    return initial_map(initial_of([member(i) for i in range(count)], *claims))


def run(current: ClusterMap, *given: MapCommand) -> ClusterMap:
    """Apply commands, all of which must be applied."""
    for command in given:
        current, result = apply(current, command)
        assert result.is_applied, (command, result.text)
        current.check_invariants()
    return current


def apply(current: ClusterMap, command: MapCommand) -> tuple[ClusterMap, CommandResult]:
    """Apply a command under an id that was not seen before."""
    return apply_command(current, max(current.applied_ids, default=0) + 1, command)


def refusal(current: ClusterMap, command: MapCommand) -> str:
    """The text with which a command is rejected; the map stays as it is."""
    after, result = apply(current, command)
    assert not result.is_applied, command
    assert current.published() == after.published()
    assert current.epoch == result.epoch
    return result.text


def group_reports(current: ClusterMap) -> tuple[VoterReport, ...]:
    """What the leaders of groups report when they have finished their moves and splits."""
    cancelled = SlotSet.union(current.cancelled_moves.values())
    return tuple(
        VoterReport(number, wanted, partition.configuration + 1)
        for number, partition in current.partitions.items()
        for wanted in [voters_wanted(partition.placements, current.home_datacenter)]
        if set(wanted) != set(partition.voters) or cancelled & partition.slots
    )


def finish_moves(current: ClusterMap) -> ClusterMap:
    """Complete all splits and moves of a map."""
    current = run(current, commands.ReportVoters(group_reports(current)))
    current = run(current, commands.StartMoves(tuple(current.partitions)))
    return run(current, commands.ReportVoters(group_reports(current)))


def grown_map(rng: Random) -> ClusterMap:
    """A map after random commands."""
    current = some_map(rng)
    for _ in range(rng.randrange(40)):
        current = apply(current, some_command(rng, current))[0].published()
    return current


def some_map(rng: Random) -> ClusterMap:
    """A first map of one to six members in up to three datacenters, with or without claims."""
    members = [
        member(
            number,
            rng.choice(("dc1", "dc1", "dc2", "dc3")),
            rack=rng.choice("abc"),
            weight=rng.choice((0.5, 1.0, 2.0)),
            roles=rng.choice((ALL_ROLES, ALL_ROLES, ALL_ROLES, Role.COORDINATOR)),
        )
        for number in range(rng.randint(1, 6))
    ]
    claims = [
        Claim(m.node, some_slots(rng, 3000), rng.randrange(3))
        for m in members
        if rng.random() < 0.5
    ]
    return initial_map(initial_of(members, *(claims if rng.random() < 0.5 else ())))


def some_slots(rng: Random, length_max: int = 40) -> SlotSet:
    """A range of slots, rarely none."""
    if rng.random() < 0.03:
        return SlotSet()
    first = rng.randrange(SLOT_COUNT)
    return SlotSet.span(first, min(SLOT_COUNT - 1, first + rng.randrange(length_max)))


def some_placements(rng: Random, current: ClusterMap) -> Placements:
    """Random placements of a partition, mostly valid ones."""
    count = min(len(current.members), rng.randint(1, 4))
    chosen = rng.sample(sorted(current.members), count)
    lists: dict[str, tuple[NodeId, ...]] = {}
    for node in chosen:
        datacenter = current.members[node].datacenter
        lists[datacenter] = (*lists.get(datacenter, ()), node)
    if rng.random() < 0.05:
        lists["dc9"] = (chosen[0],)
    return tuple(sorted(lists.items()))


def some_command(rng: Random, current: ClusterMap) -> MapCommand:
    """A command for a map; see above."""
    draw = _Draw(rng, current)
    return rng.choice(draw.makers())()


class _Draw:
    """Draws arguments for one map."""

    def __init__(self, rng: Random, current: ClusterMap) -> None:
        self.rng = rng
        self.map = current

    def node(self) -> NodeId:
        """Draw a node, mostly a member."""
        if self.rng.random() < 0.05:
            return node_id(self.rng.randrange(20))
        return self.rng.choice(sorted(self.map.members))

    def number(self, *, is_moving: bool = False) -> int:
        """Draw a partition, mostly one that exists."""
        known = [
            number
            for number, partition in sorted(self.map.partitions.items())
            if not is_moving or partition.planned or partition.parent or partition.configuration
        ]
        if not known or self.rng.random() < 0.05:
            return self.rng.randrange(SLOT_COUNT + 10)
        return self.rng.choice(known)

    def fresh(self) -> MapMember:
        """Draw a member that is, or may become one."""
        return member(
            self.rng.randrange(12),
            self.rng.choice(("dc1", "dc2")),
            weight=self.rng.choice((0.001, 1.0, 3.5)),
        )

    def begin(self) -> MapCommand:
        """Draw moves."""
        changes = tuple(
            PlannedChange(self.number(), some_placements(self.rng, self.map))
            for _ in range(self.rng.randint(1, 3))
        )
        behind = self.rng.random() < 0.05
        return commands.PlanMoves(changes, self.map.epoch - behind)

    def report(self) -> MapCommand:
        """Draw reports of voters, some of them old."""
        reports = [
            VoterReport(
                self.number(is_moving=self.rng.random() < 0.5),
                tuple(dict.fromkeys(self.node() for _ in range(self.rng.randint(1, 4)))),
                self.rng.randrange(20),
            )
            for _ in range(self.rng.randrange(3))
        ]
        return commands.ReportVoters(tuple(reports))

    def split(self) -> MapCommand:
        numbers = tuple(self.number() for _ in range(self.rng.randrange(3)))
        return commands.SplitPartitions(numbers, self.map.epoch)

    def accept_loss(self) -> MapCommand:
        """Draw a loss, rarely one of many members."""
        nodes = {self.node() for _ in range(self.rng.choice((1, 1, 2)))}
        at_epoch = self.map.epoch if self.rng.random() < 0.5 else 1
        return commands.AcceptLoss(tuple(sorted(nodes)), at_epoch)

    def set_state(self) -> MapCommand:
        """Draw a state."""
        state = self.rng.choice((MemberState.ACTIVE, *MemberState))
        return commands.SetMemberState(self.node(), state)

    def makers(self) -> list[Callable[[], MapCommand]]:
        """Return one maker per command, with repetitions of those that make progress."""
        rng = self.rng
        return [
            *[self.begin] * 2,
            *[lambda: commands.StartMoves((self.number(is_moving=True),))] * 2,
            lambda: commands.AddMember(self.fresh()),
            lambda: commands.UpdateMember(self.fresh()),
            self.set_state,
            lambda: commands.SetWeight(self.node(), rng.choice((0.0, 0.5, 2.0))),
            lambda: commands.RemoveMember(self.node()),
            lambda: commands.AcceptOldCopy(self.node()),
            lambda: commands.ReplaceMember(self.node(), self.node()),
            self.accept_loss,
            lambda: commands.AssignSlots(self.node(), some_slots(rng)),
            commands.ApplyWantedOwners,
            lambda: commands.MoveSlots(some_slots(rng, 400), self.node()),
            lambda: commands.SetReplicates(self.node(), rng.choice((None, self.node()))),
            lambda: commands.SetConfigEpoch(self.node(), rng.randrange(5)),
            lambda: commands.BumpEpoch(self.node()),
            lambda: commands.CancelMove(self.number(is_moving=True)),
            self.split,
            self.report,
            lambda: commands.Unpin(some_slots(rng)),
            lambda: commands.SetSetting(rng.choice(("a", "b", "")), rng.choice(("", "1"))),
            lambda: command_for(rng.choice(({}, {"a": b"1"})), rng.choice(({}, {"a": b"1"}))),
        ]
