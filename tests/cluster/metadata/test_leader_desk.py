"""Proposals that arrive: into the leader's log once, or away to who leads."""

from __future__ import annotations

from random import Random

from cluster.identity import NodeId
from cluster.metadata.commands import Proposal, SetSetting
from cluster.metadata.group import CommandApplied, MetadataGroup, first_durable
from cluster.metadata.initial_map import initial_map
from cluster.metadata.leader_desk import NOT_LEADER, LeaderDesk, result_reply
from cluster.metadata.options import MetadataOptions
from cluster.metadata.saving import SaveQueue
from cluster.metadata.values import CommandResult
from cluster.transport.messages import ProposalReply
from tests.sim.metadata_world import CLUSTER, initial_of, node_id

N1, N2, N3 = (node_id(number) for number in range(1, 4))
COMMAND = SetSetting("name", "value")


class LoneDesk:
    """A desk over the group of one voter, or of one of three that does not lead."""

    def __init__(self, *, voters: int = 1) -> None:
        self.answers: list[tuple[NodeId, ProposalReply]] = []
        self.refused: list[int] = []
        self.saves = SaveQueue()
        initial = initial_of(voters, 3)
        self.group = MetadataGroup(
            N1,
            MetadataOptions(),
            first_durable(CLUSTER, initial.voters, initial_map(initial)),
            saves=self.saves,
            send=lambda node, message: None,
            rng=Random(1),
            now=1.0,
        )
        self.desk = LeaderDesk(
            answer=lambda node, reply: self.answers.append((node, reply)),
            refuse=lambda identifier, now: self.refused.append(identifier),
        )
        self.settle()

    def settle(self) -> list[int]:
        """Let the group and its disk finish; return the ids of commands that were applied."""
        self.group.settle(1.0)
        while saves := self.saves.take():
            self.saves.saved(saves[-1].number, 1.0)
            self.group.settle(1.0)
        news, self.group.news = self.group.news, []
        return [item.identifier for item in news if isinstance(item, CommandApplied)]

    def request(self, asker: NodeId) -> None:
        """A proposal of another node arrives."""
        self.desk.take(self.group, Proposal(7, COMMAND), 1.0, asker)


def test_a_repetition_is_not_put_into_the_log_again() -> None:
    """All who asked are told."""
    lone = LoneDesk()
    for asker in (N2, N2, N3):
        lone.request(asker)
    lone.desk.take(lone.group, Proposal(7, COMMAND), 1.0)
    assert lone.settle() == [7]
    assert lone.desk.applied(7) == {N2, N3}
    assert lone.desk.is_empty


def test_who_does_not_lead_sends_the_asker_away() -> None:
    """And puts nothing into its log."""
    lone = LoneDesk(voters=3)
    lone.request(N2)
    ((asker, reply),) = lone.answers
    assert (asker, reply.status, reply.leader) == (N2, NOT_LEADER, None)


def test_lost_leadership_is_told_to_everybody_who_waits() -> None:
    """They turn to the next leader, this node's own proposer too."""
    lone = LoneDesk()
    lone.request(N3)
    lone.request(N2)
    lone.desk.take(lone.group, Proposal(8, COMMAND), 1.0)
    lone.desk.leadership_lost(N2, 1.0)
    assert [(asker, reply.leader) for asker, reply in lone.answers] == [
        (N2, N2),
        (N3, N2),
    ]
    assert lone.refused == [7, 8]
    assert lone.desk.is_empty


def test_an_answer_carries_the_result() -> None:
    """Status, text and epoch as the state machine gave them."""
    assert result_reply(7, CommandResult(True, "BUMPED 3", 9)) == ProposalReply(
        7, 0, "BUMPED 3", 9
    )
    assert result_reply(7, CommandResult(False, "no", 9)) == ProposalReply(7, 1, "no", 9)
