"""Messages that no correct member could have sent change nothing."""

import pytest
from msgspec.structs import replace

from cluster.raft import Configuration, Entry, EntryKind, Snapshot
from cluster.raft.admission import TERM_STEP_MAX
from cluster.raft.messages import (
    AppendRequest,
    Message,
    SnapshotRequest,
    TimeoutNow,
)
from tests.sim.raft_member import LoneMember

MEMBERS = Configuration.of("1", "2", "3")


def follower() -> LoneMember:
    """Follows "2" in term 2, with entries of terms 1, 1 and 2, the first two committed."""
    member = LoneMember(terms=(1, 1, 2))
    member.tell(member.heartbeat(2, commit=2))
    return member


def leader() -> LoneMember:
    """Leads term 3 with four entries."""
    member = LoneMember(terms=(1, 1, 2))
    member.win()
    return member


def append(*entries: Entry, term: int = 2) -> AppendRequest:
    """Entries behind the last one, from the leader."""
    return replace(LoneMember().append(term, (3, 2)), entries=entries)


def after_first(*entries: Entry) -> AppendRequest:
    return replace(append(*entries), previous_index=1, previous_term=1)


def snapshot(index: int, term: int, members: Configuration) -> SnapshotRequest:
    """A snapshot from the leader."""
    held = Snapshot(index, term, members)
    return SnapshotRequest(source="2", target="1", term=2, snapshot=held)


ASKED = LoneMember(terms=(1, 1, 2))
BEAT = ASKED.heartbeat(2)

TO_FOLLOWER: dict[str, tuple[Message, str]] = {
    "for another node": (replace(BEAT, target="3"), "addressee"),
    "from itself": (replace(BEAT, source="1"), "addressee"),
    "a term that leaves none": (ASKED.heartbeat(3 + TERM_STEP_MAX), "term"),
    "a second leader": (replace(BEAT, source="3"), "leader"),
    "a commit index behind the log": (ASKED.heartbeat(2, commit=4), "index"),
    "a handover by another node": (TimeoutNow(source="3", target="1", term=2), "leader"),
    "a handover in a new term": (TimeoutNow(source="2", target="1", term=3), "leader"),
    "a candidate with entries of its own term": (ASKED.vote_request("3", 3, (9, 3)), "term"),
    "a vote for a term without election": (replace(ASKED.vote("3"), term=9), "term"),
    "entries with a hole": (append(Entry(5, 2)), "entries"),
    "entries of falling terms": (append(Entry(4, 1)), "entries"),
    "entries of a later term": (append(Entry(4, 3)), "entries"),
    "a change that leaves no voter": (
        append(Entry(4, 2, b"", EntryKind.CONFIGURATION, Configuration.of(learners=("1",)))),
        "configuration",
    ),
    "a snapshot of a later term": (snapshot(9, 3, MEMBERS), "index"),
    "another term before the entries": (replace(append(), previous_index=2), "history"),
    "another committed entry": (after_first(Entry(2, 2)), "history"),
    "another committed command in the same term": (after_first(Entry(2, 1, b"other")), "history"),
    "a snapshot with another committed entry": (snapshot(2, 2, MEMBERS), "history"),
    "a snapshot without voters": (snapshot(9, 2, Configuration()), "configuration"),
}


@pytest.mark.parametrize("case", TO_FOLLOWER)
def test_a_follower_drops_invalid_messages(case: str) -> None:
    message, flaw = TO_FOLLOWER[case]
    member = follower()
    before = (member.group.status(), member.hard_state)
    assert member.group.receive(message, member.now) == flaw
    assert member.tell(message) == []
    assert (member.group.status(), member.hard_state) == before


def test_a_leader_drops_answers_about_what_it_never_sent() -> None:
    member = leader()
    for message, flaw in (
        (member.accept("2", 5), "index"),
        (replace(member.heartbeat(3), source="2"), "leader"),
        (member.append(3, (4, 3), (3,)), "leader"),
    ):
        assert member.group.receive(message, member.now) == flaw, message
    assert member.group.status().commit == 0
    assert member.group.receive(member.accept("2", 4), member.now) == ""
    assert member.group.status().commit == 4


def test_a_member_that_begins_with_nothing_takes_over_any_term() -> None:
    member = LoneMember()
    assert member.group.receive(member.heartbeat(2 * TERM_STEP_MAX), member.now) == ""
    assert member.group.term == 2 * TERM_STEP_MAX
