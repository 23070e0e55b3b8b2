"""Checks that reject a command. `state_machine` turns the exception into a result."""

from cluster.errors import ClusterError
from cluster.identity import NodeId
from cluster.metadata.values import ClusterMap, MapMember, MapPartition, MemberState
from cluster.slots import SlotSet


class CommandRejected(ClusterError):
    """The command does not fit the map; `text` is the reason for operators."""

    def __init__(self, text: str) -> None:
        super().__init__(text)
        self.text = text

    def __str__(self) -> str:
        return self.text


def require(is_met: bool, text: str) -> None:
    """Rejects the command unless a condition is met."""
    if not is_met:
        raise CommandRejected(text)


def known_member(current: ClusterMap, node: NodeId) -> MapMember:
    """Returns a member, or rejects the command."""
    member = current.members.get(node)
    if member is None:
        raise CommandRejected(f"{node} is not a member")
    return member


def taking_member(current: ClusterMap, node: NodeId) -> MapMember:
    """Returns a member that may be given data, or rejects the command."""
    member = known_member(current, node)
    require(member.is_storage, f"{node} does not store data")
    require(member.state == MemberState.ACTIVE, f"{node} is {member.state.name.lower()}")
    return member


def known_partition(current: ClusterMap, number: int) -> MapPartition:
    """Returns a partition, or rejects the command."""
    require(number in current.partitions, f"there is no partition {number}")
    return current.partitions[number]


def some_slots(slots: SlotSet) -> SlotSet:
    """Returns a set of slots that is not empty, or rejects the command."""
    require(bool(slots.ranges), "no slots are named")
    return slots
