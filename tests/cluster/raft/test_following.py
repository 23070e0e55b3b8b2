from msgspec.structs import replace

from cluster.raft import Propose, Refusal, Snapshot
from cluster.raft.messages import (
    AppendReply,
    HeartbeatReply,
    SnapshotRequest,
)
from tests.sim.raft_member import LoneMember, last, only


def test_messages_before_the_commit_index_are_answered_with_it() -> None:
    member = LoneMember()
    member.tell(member.append(1, (0, 0), (1, 1), commit=2))
    late = member.append(1, (0, 0), (1,))
    assert last(member.tell(late), AppendReply).index == 2


def test_a_rejection_names_the_last_index_that_could_match() -> None:
    member = LoneMember(terms=(1, 1, 3, 3))
    reply = last(member.tell(member.append(5, (9, 2))), AppendReply)
    assert (reply.is_rejected, reply.index) == (True, 9)
    assert (reply.hint_index, reply.hint_term) == (2, 1)


def test_heartbeats_are_answered_at_once_when_the_term_is_durable() -> None:
    member = LoneMember()
    member.is_disk_held = True
    assert only(member.tell(member.heartbeat(3)), HeartbeatReply) == []
    assert len(only(member.finish_disk(), HeartbeatReply)) == 1
    member.is_disk_held = True
    member.tell(member.append(3, (0, 0), (3,)))
    assert len(only(member.tell(member.heartbeat(3)), HeartbeatReply)) == 1


def test_a_second_leader_of_a_term_is_not_followed() -> None:
    member = LoneMember()
    member.tell(member.heartbeat(1))
    assert member.tell(replace(member.heartbeat(1), source="3")) == []
    assert member.group.leader == "2"


def test_an_outdated_snapshot_is_answered_but_not_installed() -> None:
    member = LoneMember()
    member.tell(member.append(2, (0, 0), (1, 1, 2), commit=3))
    snapshot = Snapshot(2, 1, member.group.configuration)
    old = SnapshotRequest(source="2", target="1", term=2, snapshot=snapshot)
    assert last(member.tell(old), AppendReply).index == 3
    assert member.terms() == [1, 1, 2]


def test_snapshot_replaces_what_was_being_written() -> None:
    member = LoneMember()
    member.is_disk_held = True
    member.tell(member.append(1, (0, 0), (1, 1)))
    members = member.group.configuration
    snapshot = Snapshot(6, 1, members)
    member.tell(SnapshotRequest(source="2", target="1", term=1, snapshot=snapshot))
    member.finish_disk()
    assert (member.disk.first_index, member.disk.last_index) == (7, 6)
    member.tell(member.append(1, (6, 1), (1,), commit=7))
    assert [entry.index for entry in member.applied] == [7]


def test_a_follower_refuses_proposals_and_names_the_leader() -> None:
    member = LoneMember()
    member.tell(Propose(1, b"x"))
    assert member.readies[-1].refused[0].reason is Refusal.NO_LEADER
    member.tell(member.heartbeat(1), Propose(2, b"x"))
    [refusal] = member.readies[-1].refused
    assert (refusal.reason, refusal.leader) == (Refusal.NOT_LEADER, "2")


def test_an_outdated_message_does_not_acknowledge_uncommitted_entries() -> None:
    member = LoneMember(terms=(1, 1, 1))
    member.tell(member.heartbeat(2, commit=2))
    snapshot = Snapshot(1, 1, member.group.configuration)
    old = SnapshotRequest(source="2", target="1", term=2, snapshot=snapshot)
    for message in (old, member.append(2, (0, 0), (1,))):
        assert last(member.tell(message), AppendReply).index == 2


def test_a_save_of_entries_that_a_snapshot_has_replaced_does_not_extend_the_log() -> None:
    member = LoneMember()
    member.is_disk_held = True
    member.tell(member.append(1, (0, 0), (1, 1, 1)))
    snapshot = Snapshot(2, 2, member.group.configuration)
    member.tell(SnapshotRequest(source="2", target="1", term=2, snapshot=snapshot))
    member.finish_disk()
    assert member.group.status().last_index == 2
