"""Elections and changes of role."""

import attrs
import pytest
from msgspec.structs import replace

from cluster.raft import Campaign, Configuration, Propose, RaftOptions, Role
from cluster.raft.messages import TimeoutNow, VoteReply, VoteRequest
from tests.sim.raft_member import PLAIN, LoneMember, only

PRE_VOTE = attrs.evolve(PLAIN, is_pre_vote=True)


def test_own_vote_counts_when_it_is_durable() -> None:
    member = LoneMember(voters=1)
    member.is_disk_held = True
    member.tell(Campaign())
    assert member.group.role is Role.CANDIDATE
    member.finish_disk()
    assert member.group.role is Role.LEADER


def test_votes_of_others_before_the_own_one() -> None:
    member = LoneMember(voters=3)
    member.is_disk_held = True
    member.tell(Campaign())
    member.tell(member.vote("2"))
    assert member.group.role is Role.CANDIDATE
    member.finish_disk()
    assert member.group.role is Role.LEADER


def test_a_lost_election_ends_at_once() -> None:
    member = LoneMember()
    member.wait(2.1)
    member.tell(member.vote("2", granted=False), member.vote("3", granted=False))
    assert (member.group.role, member.group.term) == (Role.FOLLOWER, 1)


def test_the_timeout_grows_with_each_term_without_a_leader() -> None:
    """Otherwise no election would end if two fsyncs take longer than the timeout."""
    member = LoneMember()
    for factor in (1, 1, 2, 4, 8, 8):
        timeout_s = member.group.deadline() - member.now
        assert factor <= timeout_s / PLAIN.election_timeout_s <= 2 * factor
        member.wait(timeout_s)
    member.tell(member.heartbeat(member.group.term))
    assert member.group.deadline() - member.now <= 2 * PLAIN.election_timeout_s


def test_a_pre_vote_changes_no_state() -> None:
    member = LoneMember(terms=(1, 2), options=PRE_VOTE)
    before = (member.hard_state, member.group.deadline())
    asked = [((2, 2), 3, True), ((1, 1), 3, False), ((2, 1), 2, False)]
    for end, term, is_granted in asked:
        request = replace(member.vote_request("3", term, end), is_pre=True)
        [reply] = only(member.tell(request), VoteReply)
        assert (reply.is_granted, reply.is_pre) == (is_granted, True)
        assert reply.term == (term if reply.is_granted else 2)
    assert (member.hard_state, member.group.deadline()) == before


def test_a_refused_pre_vote_can_raise_the_term() -> None:
    member = LoneMember(term=2, options=PRE_VOTE)
    member.wait(2.1)
    reply = VoteReply(source="2", target="1", term=7, is_granted=False, is_pre=True)
    member.tell(reply)
    assert (member.group.role, member.group.term) == (Role.FOLLOWER, 7)


def test_learners_and_strangers_do_not_campaign() -> None:
    for configuration in (Configuration.of("2", learners=("1",)), Configuration.of("2", "3")):
        member = LoneMember()
        member.disk.install(replace(member.disk.snapshot(), configuration=configuration))
        member.start()
        assert member.group.deadline() is None
        assert member.tell(Campaign()) == []
        assert member.group.role is Role.FOLLOWER


def test_learners_are_not_asked() -> None:
    member = LoneMember()
    members = Configuration.of("1", "2", learners=("3",))
    member.disk.install(replace(member.disk.snapshot(), configuration=members))
    member.start()
    assert [r.target for r in only(member.wait(2.1), VoteRequest)] == ["2"]


def test_timeout_now_skips_the_pre_vote() -> None:
    member = LoneMember(options=RaftOptions())
    member.tell(member.heartbeat(1))
    requests = only(member.tell(TimeoutNow(source="2", target="1", term=1)), VoteRequest)
    assert [(r.term, r.is_pre, r.is_transfer) for r in requests] == [(2, False, True)] * 2


def test_a_learned_term_does_not_restart_a_followers_timer() -> None:
    member = LoneMember(terms=(1, 2))
    before = member.group.deadline()
    member.now += 0.5
    member.tell(member.vote_request("3", 9, (1, 1)))
    assert (member.group.term, member.group.deadline()) == (9, before)


def test_granting_a_vote_restarts_the_timer() -> None:
    member = LoneMember()
    member.now += 0.9
    member.tell(member.vote_request("3", 9, (0, 0)))
    deadline = member.group.deadline()
    assert deadline is not None
    assert deadline >= member.now + 1.0


def test_the_end_of_a_leadership_leaves_nothing_behind() -> None:
    member = LoneMember()
    member.win()
    member.tell(Propose(1, b"x"))
    member.tell(member.append(9, (0, 0)))
    state = member.group._state
    assert member.group.role is Role.FOLLOWER
    assert (state.progress, state.uncommitted_bytes) == ({}, 0)
    state.check_invariants()


def test_terms_never_fall() -> None:
    member = LoneMember(term=4)
    with pytest.raises(AssertionError):
        member.group._state.become_follower(3, None)


def test_the_saved_vote_of_an_earlier_term_does_not_count() -> None:
    member = LoneMember(voters=1)
    member.is_disk_held = True
    member.tell(Campaign(), Campaign())
    member.save(member.held.pop(0))
    assert (member.group.role, member.group.term) == (Role.CANDIDATE, 2)
