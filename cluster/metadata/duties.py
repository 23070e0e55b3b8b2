"""Changes that the leader of the metadata log proposes by itself.

* It adds live nodes that belong to no cluster.
* It records the address, the metadata and the newest generation of each member.
* It chooses the voters.
"""

from collections.abc import Collection, Mapping

from attrs import frozen

from cluster.identity import NodeId
from cluster.membership.events import MemberView
from cluster.membership.messages import MemberStatus
from cluster.metadata.commands import AddMember, MapCommand, UpdateMember
from cluster.metadata.options import MetadataOptions
from cluster.metadata.values import ClusterMap, MapMember
from cluster.metadata.voters import Condition, VoterStep, VoterView, next_voter_step
from cluster.raft import RaftStatus, TransferLeadership

_IDLE_INTERVAL_S = 30.0


@frozen
class Actions:
    commands: tuple[MapCommand, ...]
    voter_step: VoterStep | None


class Duties:
    """Created for each term in which this node leads. `run` is due at `due_at`."""

    def __init__(self, node: NodeId, options: MetadataOptions, now: float) -> None:
        self.due_at = now
        self._node = node
        self._options = options
        self._absent_since: dict[NodeId, float] = {}
        self._handovers = 0

    def run_soon(self, now: float) -> None:
        self.due_at = min(self.due_at, now + self._options.duties_interval_s)

    def postpone(self, now: float) -> None:
        self.due_at = now + self._options.duties_interval_s

    def members_changed(
        self, current: ClusterMap, members: Mapping[NodeId, MemberView], now: float
    ) -> None:
        self.run_soon(now)
        for node, view in members.items():
            if node in current.members and view.generation.nonce != current.members[node].start:
                self.due_at = now  # a restarted node serves nothing until the map has its nonce

    def run(
        self,
        current: ClusterMap,
        members: Mapping[NodeId, MemberView],
        status: RaftStatus,
        former_voters: Collection[NodeId],
        now: float,
    ) -> Actions:
        conditions = self._conditions(current, members, now)
        view = VoterView(
            node=self._node,
            status=status,
            map=current,
            conditions=conditions,
            former_voters=frozenset(current.members).intersection(former_voters),
            caught_up_entries=self._options.caught_up_entries,
        )
        commands = (*self._admitted(current, members, now), *_updated(current, members, status))
        step, configuration = next_voter_step(view), status.configuration
        is_idle = (
            not (commands or step or configuration.learners or configuration.is_joint)
            and self._node in view.eligible
            and all(condition is Condition.HEALTHY for condition in conditions.values())
            and all(node in conditions for node, each in members.items() if each.status.is_live)
        )
        self.due_at = now + (_IDLE_INTERVAL_S if is_idle else self._options.duties_interval_s)
        return Actions(commands[: self._options.admissions_max], step)

    def hand_over(
        self, members: Mapping[NodeId, MemberView], status: RaftStatus, now: float
    ) -> VoterStep | None:
        """Replaces `run` while the journal fails. This node then gets no newer map to act on."""
        self.postpone(now)
        alive = {node for node, view in members.items() if view.status is MemberStatus.ALIVE}
        voters = (alive - {self._node}) & status.configuration.voters
        ready = [p.node for p in status.progress if p.node in voters and p.match >= status.commit]
        self._handovers += 1  # the voters take turns, because another journal may fail too
        return TransferLeadership(ready[self._handovers % len(ready)]) if ready else None

    def _admitted(
        self, current: ClusterMap, members: Mapping[NodeId, MemberView], now: float
    ) -> list[MapCommand]:
        return [
            AddMember(member_of(view))
            for _, view in sorted(members.items())
            if view.cluster is None
            and view.status is MemberStatus.ALIVE
            and view.is_met
            and view.metadata.supports(current.protocol)
            and now - view.changed_at >= self._options.admit_after_s
            and view.node not in current.members
            and view.node not in current.removed
        ]

    def _conditions(
        self, current: ClusterMap, members: Mapping[NodeId, MemberView], now: float
    ) -> dict[NodeId, Condition]:
        for node in [n for n in self._absent_since if n in members or n not in current.members]:
            del self._absent_since[node]
        conditions: dict[NodeId, Condition] = {}
        for node in sorted(current.members):
            view = members.get(node)
            if node == self._node:
                conditions[node] = Condition.HEALTHY
            elif view is None:
                since = self._absent_since.setdefault(node, now)
                conditions[node] = self._after_outage(since, now)
            elif not view.status.is_live:
                conditions[node] = self._after_outage(view.changed_at, now)
            elif view.status is MemberStatus.ALIVE and view.cluster == current.cluster:
                conditions[node] = Condition.HEALTHY
            else:
                conditions[node] = Condition.UNREACHABLE
        return conditions

    def _after_outage(self, since: float, now: float) -> Condition:
        is_long = now - since >= self._options.voter_dead_s
        return Condition.DEAD if is_long else Condition.UNREACHABLE


def member_of(view: MemberView) -> MapMember:
    metadata = view.metadata
    return MapMember(
        view.node,
        view.endpoint,
        client_port=metadata.plain_port,
        datacenter=metadata.datacenter,
        rack=metadata.rack,
        machine=metadata.machine,
        capacity_weight=metadata.capacity_weight,
        roles=metadata.roles,
        name=metadata.name,
        protocol_max=metadata.protocol_max,
        start=view.generation.nonce,
    )


def _updated(
    current: ClusterMap, members: Mapping[NodeId, MemberView], status: RaftStatus
) -> list[MapCommand]:
    commands: list[MapCommand] = []
    for node, member in sorted(current.members.items()):
        view = members.get(node)
        if (
            view is None
            or view.status is not MemberStatus.ALIVE
            or view.cluster != current.cluster
        ):
            continue
        announced = member_of(view)
        if announced.start != member.start and not _is_next_start(member, view, status):
            continue
        if member.with_metadata_of(announced) != member and view.metadata.supports(
            current.protocol
        ):
            commands.append(UpdateMember(announced))
    return commands


def _is_next_start(member: MapMember, view: MemberView, status: RaftStatus) -> bool:
    """Returns whether a process directly succeeds the one in the map.

    A member that was restored from an old copy has forgotten its votes, so its new process is
    accepted only after the member has been removed from the voters.
    """
    if member.is_set_back and status.configuration.is_voter(member.node):
        return False
    return member.start in (0, view.metadata.follows)
