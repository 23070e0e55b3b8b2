"""The interface of a Raft member."""

import typing
from random import Random
from typing import Any

import attrs
import pytest
from msgspec.structs import replace

from cluster.errors import OptionError
from cluster.raft import (
    Applied,
    ChangeMembership,
    Configuration,
    Entry,
    EntryKind,
    HardState,
    Propose,
    RaftGroup,
    RaftOptions,
    Ready,
    Refusal,
    Role,
    Saved,
    Snapshot,
    StableLog,
    core,
    events,
)
from cluster.raft.messages import (
    AppendReply,
    AppendRequest,
    HeartbeatReply,
    VoteReply,
    VoteRequest,
)
from tests.sim.raft_member import PLAIN, LoneMember, last, only


def test_an_idle_group_sends_and_allocates_nothing() -> None:
    group = LoneMember().group
    assert group.take() is group.take() == ()
    group.on_deadline(100.5)
    assert group.take() == ()
    assert not hasattr(group, "__dict__")
    assert not hasattr(group._state, "__dict__")


def test_wrong_options_are_refused_at_the_start() -> None:
    with pytest.raises(OptionError):
        LoneMember(options=RaftOptions(election_timeout_s=-1.0))


def test_restart_finds_members_term_and_place() -> None:
    disk = StableLog(Snapshot(4, 1, Configuration.of("1", "2")))
    members = Configuration.of("1", "2", "3")
    disk.append([Entry(5, 2), Entry(6, 2, b"", EntryKind.CONFIGURATION, members), Entry(7, 2)])
    group = RaftGroup(
        "1",
        PLAIN,
        disk,
        hard_state=HardState(3, "2", 7),
        applied=5,
        random=Random(1),
        now=0.0,
    )
    status = group.status()
    assert (status.term, status.commit, status.applied) == (3, 7, 5)
    assert group.configuration == members
    assert group.configuration_at(5) == Configuration.of("1", "2")
    [ready] = group.take()
    assert [entry.index for entry in ready.committed] == [6, 7]
    assert ready.hard_state is None
    group.check_invariants()


def test_messages_of_the_past_are_answered_or_dropped() -> None:
    member = LoneMember(term=5)
    reply = last(member.tell(member.heartbeat(3)), HeartbeatReply)
    assert (reply.term, reply.target) == (5, "2")
    reply_to_vote = last(member.tell(member.vote_request("3", 4, (0, 0))), VoteReply)
    assert (reply_to_vote.term, reply_to_vote.is_granted) == (5, False)
    assert member.tell(replace(member.accept("2", 9), term=2)) == []


def test_a_former_leader_drops_replies() -> None:
    member = LoneMember(term=5)
    assert member.tell(member.accept("2", 9), member.beat_back("3")) == []


def test_only_the_leader_changes_members() -> None:
    member = LoneMember()
    member.tell(ChangeMembership(token=1, voters=("4",)))
    member.tell(member.heartbeat(1), ChangeMembership(token=2, voters=("4",)))
    refused = [r for ready in member.readies for r in ready.refused]
    assert [(r.reason, r.leader) for r in refused] == [
        (Refusal.NO_LEADER, None),
        (Refusal.NOT_LEADER, "2"),
    ]


def test_the_commit_index_alone_causes_no_save() -> None:
    member = LoneMember()
    member.tell(member.append(1, (0, 0), (1,)))
    saves = sum(ready.is_saving for ready in member.readies)
    member.tell(member.heartbeat(1, commit=1))
    assert sum(ready.is_saving for ready in member.readies) == saves
    member.tell(member.append(1, (1, 1), (1,), commit=1))
    assert member.hard_state.commit == 1


def test_leadership_is_reported_only_when_it_changes() -> None:
    member = LoneMember()
    member.win()
    member.tell(member.accept("2", 1))
    told = [ready.leadership for ready in member.readies if ready.leadership]
    assert [(t.role, t.leader, t.term) for t in told] == [
        (Role.CANDIDATE, None, 1),
        (Role.LEADER, "1", 1),
    ]


def test_completions_without_a_request_fail_an_assertion() -> None:
    member = LoneMember()
    with pytest.raises(AssertionError):
        member.group.handle(Saved(99), member.now)
    with pytest.raises(AssertionError):
        member.group.handle(Applied(99), member.now)


def test_time_does_not_go_back() -> None:
    member = LoneMember()
    with pytest.raises(AssertionError):
        member.group.handle(Propose(1, b""), member.now - 1)


def test_status_shows_what_a_leader_knows() -> None:
    member = LoneMember()
    member.win()
    member.tell(member.accept("2", 1))
    status = member.group.status()
    assert (status.role, status.leader, status.commit, status.last_index) == (
        Role.LEADER,
        "1",
        1,
        1,
    )
    assert [(p.node, p.match) for p in status.progress] == [("1", 1), ("2", 1), ("3", 0)]


def test_every_event_is_handled() -> None:
    kinds = set(typing.get_args(events.Event))
    assert kinds == set(core._LOCAL) | set(core._MESSAGES)


def test_defaults_fit_together() -> None:
    RaftOptions().validate()


@pytest.mark.parametrize(
    ("name", "value"),
    [
        ("election_timeout_s", 0),
        ("heartbeat_interval_s", 0.6),
        ("heartbeat_interval_s", 0),
        ("append_bytes_max", 0),
        ("inflight_messages_max", 0),
        ("inflight_bytes_max", 0),
        ("uncommitted_bytes_max", 0),
        ("apply_bytes_max", 0),
        ("snapshot_timeout_s", 0),
    ],
)
def test_invalid_options_are_named(name: str, value: float) -> None:
    wrong: dict[str, Any] = {name: value}
    options = attrs.evolve(RaftOptions(), **wrong)
    with pytest.raises(OptionError) as caught:
        options.validate()
    assert caught.value.name == name


def test_is_saving_tells_whether_saved_is_expected() -> None:
    assert not Ready(number=1, committed=(Entry(1, 1),)).is_saving
    assert Ready(number=1, entries=(Entry(1, 1),)).is_saving
    assert Ready(number=1, hard_state=HardState(1)).is_saving
    assert Ready(number=1, snapshot=Snapshot(1, 1)).is_saving


def test_votes_and_acknowledgements_wait_for_the_disk_but_entries_do_not() -> None:
    voter, candidate = LoneMember(), LoneMember()
    voter.tell(voter.vote_request("2", 1, (0, 0)), voter.append(1, (0, 0), (1,)))
    candidate.win()
    candidate.tell(Propose(1, b"x"))
    readies = voter.readies + candidate.readies
    at_once = [message for ready in readies for message in ready.messages]
    waiting = [message for ready in readies for message in ready.messages_after_save]
    assert not any(only(at_once, kind) for kind in (VoteReply, VoteRequest, AppendReply))
    assert all(only(waiting, kind) for kind in (VoteReply, VoteRequest, AppendReply))
    assert only(at_once, AppendRequest)
    assert not only(waiting, AppendRequest)


def test_numbers_count_up() -> None:
    member = LoneMember()
    member.win()
    member.tell(Propose(1, b"x"), member.accept("2", 2))
    numbers = [ready.number for ready in member.readies]
    assert numbers == list(range(1, len(numbers) + 1))
