"""One metadata log, with the test as its disk and its peers: durability and invalid input."""

import tracemalloc
from collections.abc import Sequence
from random import Random

import pytest
from msgspec.structs import replace

from cluster.encoding import encode
from cluster.events import Answered, Outbox, SendMessage
from cluster.identity import ClusterId, NodeId
from cluster.journal.records import Record, RecordKind
from cluster.membership.events import EpochSeen
from cluster.metadata.commands import ChangeLibraries, Proposal, SetSetting, SetWeight
from cluster.metadata.deltas import Delta
from cluster.metadata.initial_map import initial_map
from cluster.metadata.libraries import command_for, libraries_of
from cluster.metadata.metadata_log import LogMessage, MetadataLog
from cluster.metadata.options import MetadataOptions
from cluster.metadata.records import dropped_record, map_record, recover
from cluster.metadata.values import ClusterMap
from cluster.raft import Configuration, Entry, EntryKind, HardState, Snapshot
from cluster.raft.messages import AppendRequest, Heartbeat, SnapshotRequest, VoteRequest
from cluster.transport.messages import (
    MapReply,
    MapRequest,
    PeerMessage,
    ProposalReply,
    ProposalRequest,
    RaftMessage,
)
from tests.sim.metadata_world import CLUSTER, endpoint_of, initial_of, node_id

N1, N2, N3, STRANGER = map(node_id, range(1, 5))
OTHER = ClusterId("d" + CLUSTER[1:])
FIRST = initial_map(initial_of(1, 3))
LATER = replace(FIRST, epoch=4)
FROM_N2 = {"source": N2, "target": N1, "term": 5}
VOTE = RaftMessage(CLUSTER, VoteRequest(**FROM_N2, last_index=1, last_term=1, is_transfer=True))
BEAT = Heartbeat(**FROM_N2, commit=0)
SNAPSHOT = SnapshotRequest(**FROM_N2, snapshot=Snapshot(8, 4, Configuration.of(N1, N2, N3)))


class Node:
    """Node 1. Methods that take input return the last message sent to each node."""

    def __init__(self, journal: Sequence[Record] = (), *, voters: int = 0) -> None:
        self.now, self.outbox, self.journal = 0.0, Outbox(), list(journal)
        self.answers: list[Answered] = []
        options = MetadataOptions(kept_changes=2, proposals_max=2)
        self.log = MetadataLog(
            N1, options, recover(journal), outbox=self.outbox, rng=Random(1), now=0.0
        )
        if voters:
            self.log.start(initial_of(voters, 3), 0.0)
            self.sync()

    def process(self) -> dict[NodeId, PeerMessage]:
        self.answers += self.log.process(self.now)
        nodes = {endpoint_of(node): node for node in (N2, N3)}
        outputs = self.outbox.take()
        return {nodes[o.endpoint]: o.message for o in outputs if isinstance(o, SendMessage)}

    def sync(self, writes: int = 10) -> dict[NodeId, PeerMessage]:
        sent = self.process()
        for _ in range(writes):
            write = self.outbox.saves.next_write()
            self.journal += write.records
            self.outbox.saves.complete(write, self.now)
            sent |= self.process()
        return sent

    def receive(self, message: LogMessage, source: NodeId = N2) -> dict[NodeId, PeerMessage]:
        self.log.receive(source, endpoint_of(source), message, self.now)
        return self.process()

    def see(
        self, source: NodeId, epoch: int, cluster: ClusterId = CLUSTER
    ) -> dict[NodeId, PeerMessage]:
        self.log.fetch_map(EpochSeen(source, endpoint_of(source), epoch, cluster), self.now)
        return self.process()

    def fetch(self, whole: ClusterMap | None) -> None:
        self.receive(MapReply(CLUSTER, None, whole, token=self.see(N2, 9)[N2].token))

    def propose(self, request_id: int) -> dict[NodeId, PeerMessage]:
        self.log.propose(Proposal(request_id, SetSetting("name", str(request_id))), self.now)
        return self.process()

    def wait(self, seconds: float) -> dict[NodeId, PeerMessage]:
        self.now += seconds
        self.log.on_deadline(self.now)
        return self.process()


def follower() -> Node:
    return Node([map_record(FIRST)])


def append(previous: int, data: bytes) -> RaftMessage:
    entries = (Entry(previous + 1, 5, data),)
    request = AppendRequest(
        **FROM_N2, previous_index=previous, previous_term=previous, entries=entries, commit=0
    )
    return RaftMessage(CLUSTER, request)


def test_a_map_that_always_arrives_late_is_awaited_longer() -> None:
    node = follower()
    for _ in range(3):
        token = node.see(N2, 9)[N2].token
        node.wait(5.0)
        node.receive(MapReply(CLUSTER, None, LATER, token=token))
    node.sync()
    assert node.log.map == LATER


def test_a_restart_after_any_write_restores_the_published_map() -> None:
    node = Node(voters=1)
    for step in range(1, 20):
        if step % 3 == 0:
            node.propose(step)
        queued = node.outbox.saves.next_write().records
        assert recover(node.log.records()).group == recover([*node.journal, *queued]).group
        assert Node(node.journal).log.map == node.log.map
        node.sync(writes=1)
    assert node.log.map.epoch == 7


def test_a_cluster_forms_after_a_crash_behind_any_record() -> None:
    journal = Node(voters=1).journal
    for length in range(len(journal) + 1):
        assert Node(journal[:length], voters=1).log.map == FIRST


def test_a_vote_is_sent_when_it_is_durable() -> None:
    node = Node(voters=3)
    assert node.receive(VOTE) == {}
    assert node.sync()[N2].message.is_granted


def test_an_aborted_log_is_silent_keeps_its_vote_and_never_starts_again() -> None:
    node = Node(voters=3)
    node.receive(VOTE)
    node.log.abort(0.0)
    assert node.sync() == {}
    assert dict(recover(node.journal).past_votes)[CLUSTER].vote == N2
    assert Node(node.journal, voters=3).log.cluster is None


@pytest.mark.parametrize(
    ("source", "message", "reason"),
    [
        (N2, RaftMessage(OTHER, BEAT), "cluster"),
        (N3, RaftMessage(CLUSTER, BEAT), "addressee"),
        (STRANGER, RaftMessage(CLUSTER, replace(BEAT, source=STRANGER)), "stranger"),
        (N2, append(0, b""), "index"),
        (N2, append(1, b"garbage"), "command"),
        (N2, append(1, encode([7, [99, "of a later version"]])), "command"),
        (N2, RaftMessage(CLUSTER, SNAPSHOT), "map"),
        (N2, RaftMessage(CLUSTER, SNAPSHOT, replace(FIRST, replicas=0)), "map"),
        (N2, RaftMessage(CLUSTER, SNAPSHOT, replace(FIRST, cluster=OTHER)), "cluster"),
    ],
)
def test_invalid_raft_messages_are_counted_and_change_nothing(
    source: NodeId, message: RaftMessage, reason: str
) -> None:
    node = Node(voters=3)
    assert node.receive(message, source) == {}
    assert node.outbox.counts == {f"messages_refused_{reason}": 1}
    assert (node.log.status.term, len(node.outbox.saves)) == (1, 0)


def test_a_node_without_a_map_does_not_become_a_learner() -> None:
    node = Node()
    assert node.receive(RaftMessage(CLUSTER, BEAT)) == node.sync() == {}
    assert node.log.cluster is None


def test_a_proposal_keeps_its_id_and_is_appended_once() -> None:
    proposer, leader = follower(), Node(voters=1)
    request, before = proposer.propose(7)[N2], leader.log.status.last_index
    assert leader.receive(request) == leader.receive(request) == {}
    proposer.receive(leader.sync()[N2])
    assert (leader.log.status.last_index, leader.log.group.map.applied_ids) == (before + 1, (7,))
    assert proposer.answers == [], "the answer waits for the map"
    proposer.wait(1.0)
    assert [(each.request_id, each.answer.epoch) for each in proposer.answers] == [(7, 2)]


def test_a_proposal_goes_to_the_next_node_after_silence_a_redirect_or_a_broken_link() -> None:
    node = follower()
    request = node.propose(7)[N2]
    assert isinstance(request, ProposalRequest)
    assert node.wait(1.0) == {N3: request}
    assert node.receive(ProposalReply(7, None, N2), N3) == {}, "a pause after each round"
    assert node.wait(0.1) == {N2: request}
    node.log.link_failed(N2, node.now)
    assert node.process() == {N3: request}


def test_invalid_and_excess_proposals_are_refused() -> None:
    node = follower()
    node.log.propose(Proposal(1, SetWeight(N1, -1.0)), 0.0)
    for request_id in (2, 3, 4):
        node.propose(request_id)
    assert [(a.request_id, a.answer.is_unknown) for a in node.answers] == [(1, False), (4, False)]


@pytest.mark.parametrize("is_aborted", [False, True])
def test_a_fetched_map_is_used_when_it_is_durable(is_aborted: bool) -> None:
    node = Node()
    node.fetch(LATER)
    assert node.log.map is None
    if is_aborted:
        node.log.abort(0.0)
    node.sync()
    assert node.log.map == Node(node.journal).log.map == (None if is_aborted else LATER)


@pytest.mark.parametrize(("changes", "is_delta"), [(2, True), (3, False)])
def test_followers_get_and_pass_on_deltas_if_they_lag_little(changes: int, is_delta: bool) -> None:
    source = Node(voters=1)
    for request_id in range(1, changes + 1):
        source.propose(request_id)
        source.sync()
    for node in (follower(), follower()):
        reply = source.receive(node.see(N2, 1 + changes)[N2])[N2]
        node.receive(reply)
        node.sync()
        assert (reply.delta is not None, node.log.map) == (is_delta, source.log.map)
        source = node


def test_the_whole_map_is_requested_if_a_delta_does_not_fit() -> None:
    node = follower()
    reply = MapReply(CLUSTER, Delta(3, 4, (), b"d" * 16), None, token=node.see(N2, 4)[N2].token)
    assert node.receive(reply)[N2].known_epoch == 0


def test_maps_are_requested_from_one_node_at_a_time() -> None:
    node = follower()
    assert node.see(N2, 1) == node.see(N2, 9, OTHER) == {}
    assert node.see(N2, 4).keys() == {N2}
    assert node.see(N3, 4) == {}
    assert node.wait(2.0).keys() == {N3}
    node.log.link_failed(N3, node.now)
    assert node.log.deadline() is None


def test_foreign_invalid_old_and_unrequested_maps_are_ignored() -> None:
    node = follower()
    for wrong in (replace(LATER, cluster=OTHER), replace(LATER, replicas=0), FIRST, None):
        node.fetch(wrong)
    token = node.see(N2, 4)[N2].token
    node.receive(MapReply(CLUSTER, None, LATER, token=token), N3)
    node.receive(MapReply(CLUSTER, None, LATER, token=token + 1))
    assert not node.outbox.saves
    assert node.receive(MapRequest(OTHER, 0)) == node.receive(MapRequest(CLUSTER, 1)) == {}


def test_an_unformed_node_ignores_a_map_that_does_not_contain_it() -> None:
    node = Node()
    node.fetch(replace(LATER, members={N2: LATER.members[N2]}))
    assert not node.outbox.saves


@pytest.mark.parametrize(("silence_s", "fetches"), [(1.0, False), (3.0, True)])
def test_a_learner_fetches_a_map_only_if_its_leader_is_silent(
    silence_s: float, fetches: bool
) -> None:
    node = follower()
    node.receive(RaftMessage(CLUSTER, BEAT))
    node.now += silence_s
    assert bool(node.see(N3, 7)) == fetches


def test_a_map_that_was_requested_before_the_log_of_another_cluster_started_is_ignored() -> None:
    node = Node()
    request = node.see(N2, 4, OTHER)[N2]
    node.log.start(initial_of(3, 3), 0.0)
    node.receive(MapReply(OTHER, None, replace(LATER, cluster=OTHER), token=request.token))
    node.sync()
    message = append(1, encode(Proposal(1, SetSetting("name", "value"))))
    node.receive(replace(message, message=replace(message.message, commit=2)))
    node.sync()
    assert node.log.map.cluster == Node(node.journal).log.map.cluster == CLUSTER


@pytest.mark.parametrize(
    "message",
    [append(1, encode(Proposal(1, SetSetting("a", "b")))), RaftMessage(CLUSTER, SNAPSHOT, LATER)],
    ids=["entries", "snapshot"],
)
def test_a_voter_can_be_elected_after_a_crash_before_the_record_of_its_term(
    message: RaftMessage,
) -> None:
    node = Node(voters=3)
    node.receive(message)
    node.sync()
    assert node.journal.pop().kind is RecordKind.RAFT_HARD_STATE
    request = Node(node.journal).wait(3.0)[N3].message
    assert request.term > request.last_term, "other voters would drop the request"


def test_a_former_voter_keeps_its_vote_if_it_crashes_while_it_becomes_a_learner() -> None:
    journal = [dropped_record(CLUSTER, HardState(4, N2)), map_record(FIRST)]
    node = Node(journal)
    older = replace(SNAPSHOT.snapshot, term=3)
    node.receive(RaftMessage(CLUSTER, replace(SNAPSHOT, term=4, snapshot=older), LATER))
    node.sync()
    rival = VoteRequest(source=N3, target=N1, term=4, last_index=9, last_term=3)
    for length in range(len(journal) + 1, len(node.journal) + 1):
        restarted = Node(node.journal[:length])
        sent = restarted.receive(RaftMessage(CLUSTER, rival), N3) | restarted.sync()
        assert not sent[N3].message.is_granted


def test_saving_the_commit_index_and_compacting_keep_the_vote() -> None:
    node = Node(voters=1)
    node.propose(1)
    node.sync()
    assert recover(node.journal).group.hard_state.vote == N1
    node.log.abort(0.0)
    assert dict(recover(node.log.records()).past_votes)[CLUSTER].vote == N1


def test_a_voter_without_a_map_neither_keeps_nor_fetches_that_of_another_cluster() -> None:
    node = Node([map_record(replace(LATER, cluster=OTHER))], voters=3)
    assert node.log.cluster == CLUSTER
    assert node.see(N2, 9, OTHER) == {}


def test_a_leader_ignores_proposals_for_another_cluster() -> None:
    node = Node(voters=1)
    node.receive(ProposalRequest(OTHER, Proposal(1, SetSetting("name", "value"))))
    node.sync()
    assert node.log.map == FIRST


def entries_after(previous: Entry, *entries: Entry, commit: int) -> RaftMessage:
    request = AppendRequest(
        **FROM_N2,
        previous_index=previous.index,
        previous_term=previous.term,
        entries=entries,
        commit=commit,
    )
    return RaftMessage(CLUSTER, request)


def setting(index: int) -> Entry:
    return Entry(index, 5, encode(Proposal(index, SetSetting("name", str(index)))))


def test_a_map_is_not_used_while_its_commit_index_is_being_saved_with_later_entries() -> None:
    node = Node(voters=3)
    node.receive(append(1, setting(2).data))
    node.sync()
    node.receive(entries_after(setting(2), setting(3), commit=2))
    assert node.log.map == Node(node.journal).log.map
    node.sync()
    assert node.log.map.settings["name"] == "2"


def test_a_snapshot_lacks_a_configuration_that_is_not_committed() -> None:
    node = Node(voters=3)
    last = MetadataOptions().snapshot_entries + 1
    change = Entry(last + 1, 5, b"", EntryKind.CONFIGURATION, Configuration.of(N1, N2))
    entries = [Entry(index, 5, b"", EntryKind.EMPTY) for index in range(2, last + 1)]
    node.receive(entries_after(Entry(1, 1, b""), *entries, change, commit=last))
    node.sync()
    assert recover(node.log.records()).group.snapshot == Snapshot(
        last, 5, Configuration.of(N1, N2, N3)
    )


def test_large_entries_cause_a_snapshot_sooner() -> None:
    node = Node(voters=1)
    for request_id in range(1, 31):
        node.log.propose(Proposal(request_id, ChangeLibraries(b"", {"f": bytes(1 << 20)})), 0.0)
        node.sync()
        assert sum(len(record.payload) for record in node.log.records()) < 5 << 20
        assert node.log.status.last_index - node.log.status.first_index < 10
    assert len(node.answers) == 30


def test_a_start_does_not_keep_the_map_of_each_entry() -> None:
    node = Node(voters=1)
    for request_id in range(1, 51):
        before = libraries_of(node.log.map)
        after = {"large": bytes(1_000_000), "small": b"%d" % request_id}
        node.log.propose(Proposal(request_id, command_for(before, after)), 0.0)
        node.sync()
    tracemalloc.start()
    try:
        restarted = Node(node.journal)
        _, peak_bytes = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert restarted.log.map.epoch == 51
    assert peak_bytes < 16 << 20


def test_a_map_follower_does_not_become_a_learner_of_another_cluster() -> None:
    node = follower()
    node.receive(RaftMessage(OTHER, BEAT))
    assert node.log.status.role == "map follower"


def test_a_queued_save_of_an_aborted_log_publishes_no_map() -> None:
    node = Node(voters=3)
    node.receive(RaftMessage(CLUSTER, SNAPSHOT, LATER))
    node.log.abort(0.0)
    node.sync()
    assert node.log.map is None


def test_a_map_that_was_being_saved_at_an_abort_does_not_displace_the_next_one() -> None:
    node, other = Node(), replace(LATER, cluster=OTHER)
    node.fetch(LATER)
    node.log.abort(0.0)
    node.receive(MapReply(OTHER, None, other, token=node.see(N2, 4, OTHER)[N2].token))
    node.sync()
    assert node.log.map == Node(node.journal).log.map == other


def test_a_broken_link_to_another_node_does_not_repeat_a_proposal() -> None:
    node = follower()
    assert node.propose(7).keys() == {N2}
    node.log.link_failed(N3, node.now)
    assert node.process() == {}


def test_the_only_voter_keeps_a_log_that_has_the_changes_of_its_newer_map() -> None:
    node = Node(voters=1)
    node.propose(1)
    node.sync()
    assert node.journal.pop().kind is RecordKind.RAFT_HARD_STATE  # the commit index
    restarted = Node([*node.journal, map_record(node.log.map)])
    restarted.sync()
    assert restarted.log.is_leader


def test_an_old_copy_of_the_only_voter_drops_its_log_and_ends_the_term_of_the_leader() -> None:
    """The leader may count on entries that the node had acknowledged."""
    node = Node([*Node(voters=1).journal, map_record(LATER)])
    node.receive(RaftMessage(CLUSTER, BEAT))
    node.receive(append(1, setting(2).data))
    assert node.log.group is None
    sent = node.receive(RaftMessage(CLUSTER, BEAT)) | node.sync()
    assert sent[N2].message.term > BEAT.term
