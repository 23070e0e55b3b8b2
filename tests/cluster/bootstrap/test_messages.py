"""How one node reacts to late, unexpected and missing bootstrap messages."""

from random import Random

import pytest
from attrs import evolve

from cluster.bootstrap.core import BootstrapMessage, Stage
from cluster.bootstrap.proposer import choose_voters
from cluster.events import Answered, SendMessage
from cluster.identity import ClusterId, new_id
from cluster.membership.messages import MemberStatus
from cluster.membership.node_metadata import NodeMetadata
from cluster.metadata.duties import member_of
from cluster.metadata.values import Claim, InitialCluster
from cluster.requests import Answer, Form, RequestRefused
from cluster.slots import SlotSet
from cluster.transport import messages as wire
from tests.sim.bootstrap_nodes import BootstrapProcess, endpoint, node_id, number_of, view

CLUSTER, OTHER = (ClusterId(new_id(Random(seed))) for seed in (1, 2))
VOTERS = tuple(map(node_id, (1, 2, 3)))
INITIAL = InitialCluster(CLUSTER, VOTERS[0], VOTERS, tuple(member_of(view(n)) for n in (1, 2, 3)))
PREPARE, PREPARED = wire.BootstrapPrepare(INITIAL, []), wire.BootstrapPrepared(CLUSTER)
COMMIT, ABORT = wire.BootstrapCommit(INITIAL), wire.BootstrapAbort(CLUSTER)


class Node(BootstrapProcess):
    """`receive` and `wait` return the last message that was sent to each node."""

    def __init__(self, number: int, *others: int) -> None:
        super().__init__(number)
        self.now = 0.0
        self.answers: list[Answer] = []
        self.is_disk_stuck = False
        self.see(*others)

    def see(self, *others: int) -> None:
        self.core.set_members(map(view, (self.number, *others)), self.now)

    def receive(self, source: int, message: BootstrapMessage) -> dict[int, wire.PeerMessage]:
        self.core.receive(node_id(source), endpoint(source), message, self.now)
        return self.wait(0)

    def wait(self, seconds: float) -> dict[int, wire.PeerMessage]:
        end = self.now + seconds
        while (deadline := self.core.deadline()) is not None and deadline <= end:
            self.now = max(self.now, deadline)
            self.core.on_deadline(self.now)
        self.now = end
        if not self.is_disk_stuck:
            self.sync(end)
        outputs = self.outbox.take()
        self.answers += [each.answer for each in outputs if isinstance(each, Answered)]
        return {number_of(o.endpoint): o.message for o in outputs if isinstance(o, SendMessage)}


def prepared() -> Node:
    node = Node(2, 1, 3)
    assert node.receive(1, PREPARE) == {1: PREPARED}
    return node


def claims(call: int, number: int) -> wire.ClaimsReply:
    return wire.ClaimsReply(call, Claim(node_id(number), SlotSet()), False, False)


def proposing() -> tuple[Node, ClusterId]:
    node = Node(1, 2, 3)
    node.core.request(7, Form(), 0.0)
    call = node.wait(0)[2].call
    node.receive(2, claims(call, 2))
    return node, node.receive(3, claims(call, 3))[2].initial.identifier


def test_only_a_member_prepares_and_only_for_the_proposer() -> None:
    assert Node(2, 1, 3).receive(3, PREPARE) == {}
    assert "does not include it" in Node(4, 1).receive(1, PREPARE)[1].reason


def test_a_commit_without_a_prepare_is_ignored() -> None:
    node = Node(2, 1, 3)
    node.receive(1, COMMIT)
    assert (node.core.stage, node.log.initial) == (Stage.UNFORMED, None)


def test_a_proposal_that_overlooks_a_node_is_refused_for_ten_seconds() -> None:
    node = Node(2, 1, 3, 4)
    for _ in range(10):
        assert node.receive(1, PREPARE)[1].is_incomplete
        node.wait(1.0)
    assert node.receive(1, PREPARE) == {1: PREPARED}


def test_a_proposal_may_omit_suspected_nodes_and_those_that_it_names() -> None:
    node = Node(2)
    suspected = evolve(view(5), status=MemberStatus.SUSPECTED)
    node.core.set_members([*map(view, (1, 2, 3, 4)), suspected], 0.0)
    assert node.receive(1, wire.BootstrapPrepare(INITIAL, [node_id(4)])) == {1: PREPARED}


def test_an_unknown_proposer_is_not_contacted() -> None:
    node = Node(2, 3, 4)
    assert node.receive(1, PREPARE)[1].is_incomplete
    assert node.contacted == []


def test_queries_are_answered_with_the_state_of_the_proposal() -> None:
    node, query = Node(2, 1, 3), wire.BootstrapQuery(CLUSTER)
    assert isinstance(node.receive(3, query)[3], wire.BootstrapRefused)
    assert node.receive(3, wire.BootstrapQuery(CLUSTER, is_proposer=True)) == {3: ABORT}
    for message, state in ((PREPARE, PREPARED), (COMMIT, COMMIT)):
        node.receive(1, message)
        assert node.receive(3, query) == {3: state}


def test_an_aborted_proposal_is_never_prepared_again() -> None:
    node = prepared()
    node.receive(1, ABORT)
    assert node.receive(1, PREPARE) == node.receive(1, COMMIT) == {1: ABORT}
    for journal in (node.journal, node.core.durable.records()):
        assert CLUSTER in BootstrapProcess(2, journal).core.durable.aborted


@pytest.mark.parametrize(("silent_voters", "timeout_s"), [((), 60), ((3,), 180)])
def test_a_participant_aborts_when_the_proposer_has_been_dead_for_long(
    silent_voters: tuple[int, ...], timeout_s: int
) -> None:
    node = prepared()
    node.wait(100.0)
    node.see(*silent_voters)
    node.wait(timeout_s - 1)
    assert node.bound_to == CLUSTER
    node.wait(2.0)
    assert node.bound_to is None


def test_the_log_stops_before_the_abort_is_durable() -> None:
    node = prepared()
    node.receive(1, COMMIT)
    node.is_disk_stuck = True
    for source in (1, 1, 4):
        node.receive(source, ABORT)
    assert node.log.initial == INITIAL
    assert node.receive(3, ABORT) == {}
    assert node.log.initial is None


def test_the_log_does_not_start_if_the_abort_overtakes_a_slow_commit() -> None:
    node = prepared()
    node.is_disk_stuck = True
    for source, message in ((1, COMMIT), (1, ABORT), (3, ABORT)):
        node.receive(source, message)
    node.sync(0.0)
    assert node.log.initial is None


def test_a_prepared_voter_that_gets_the_map_starts_its_log() -> None:
    node = prepared()
    node.core.join(CLUSTER, VOTERS, 0.0)
    assert (node.core.cluster, node.log.initial) == (None, None)
    node.sync(0.0)
    assert (node.core.cluster, node.log.initial) == (CLUSTER, INITIAL)


@pytest.mark.parametrize(("number", "has_data"), [(2, True), (4, False)])
def test_a_node_with_keys_or_outside_the_map_does_not_join(number: int, has_data: bool) -> None:
    node = BootstrapProcess(number, has_data=has_data)
    node.core.join(CLUSTER, VOTERS, 0.0)
    assert node.bound_to is None


def test_stale_and_foreign_claims_are_ignored() -> None:
    node = Node(1, 2)
    call = node.wait(1.0)[2].call
    for source, reply in ((2, claims(call + 1, 2)), (2, claims(call, 3)), (4, claims(call, 4))):
        assert node.receive(source, reply) == {}
    assert isinstance(node.receive(2, claims(call, 2))[2], wire.BootstrapPrepare)


def test_a_node_that_never_prepares_is_left_out_of_the_next_attempt() -> None:
    node, cluster = proposing()
    node.receive(2, wire.BootstrapPrepared(cluster))
    node.receive(3, wire.BootstrapPrepared(OTHER))
    assert node.wait(5.0)[2] == wire.BootstrapAbort(cluster)
    assert node.wait(2.0).keys() == {2}


@pytest.mark.parametrize("is_incomplete", [False, True])
def test_a_refusal_fails_the_request_unless_nodes_were_overlooked(is_incomplete: bool) -> None:
    node, cluster = proposing()
    sent = node.receive(3, wire.BootstrapRefused(cluster, "reason", is_incomplete))
    assert sent == dict.fromkeys((2, 3), wire.BootstrapAbort(cluster))
    assert bool(node.answers) != is_incomplete
    assert bool(node.wait(0.5)) == is_incomplete


def test_a_request_to_form_times_out_with_an_unknown_outcome() -> None:
    node = Node(1)
    node.core.request(7, Form(), 0.0)
    node.wait(30.0)
    (answer,) = node.answers
    assert isinstance(answer, RequestRefused) and answer.is_unknown


@pytest.mark.parametrize("domain", ["rack", "machine"])
def test_the_first_voters_are_spread_over_failure_domains(domain: str) -> None:
    first, *others = (
        evolve(view(number), metadata=NodeMetadata(**{domain: name}))
        for number, name in enumerate("aabc", 1)
    )
    assert choose_voters(first, others) == tuple(map(node_id, (1, 3, 4)))


def test_none_of_three_machines_gets_a_majority_of_the_first_voters() -> None:
    first, *others = (
        evolve(view(number), metadata=NodeMetadata(machine=name))
        for number, name in enumerate("aaabc", 1)
    )
    assert choose_voters(first, others) == tuple(map(node_id, (1, 4, 5)))


def test_a_compacted_journal_keeps_a_prepared_or_committed_proposal() -> None:
    node = Node(2, 1, 3)
    for message, stage in ((PREPARE, Stage.PREPARED), (COMMIT, Stage.COMMITTED)):
        node.receive(1, message)
        assert BootstrapProcess(2, node.core.durable.records()).core.stage is stage


def test_a_proposer_does_not_report_an_abort_while_it_prepares() -> None:
    node, cluster = proposing()
    assert node.receive(2, wire.BootstrapQuery(cluster, is_proposer=True)) == {}
