"""Sequences of events that random histories seldom meet, one test for each."""

import pytest
from attrs import evolve
from msgspec.structs import replace

from cluster.raft import Role
from cluster.replication.messages import (
    LaterTerm,
    LogTail,
    Match,
    Probe,
    Release,
    Replicate,
    TakeOver,
    Vote,
    VoteRequest,
)
from tests.sim.replication.linearizability import Operation
from tests.sim.replication.script import Script


def test_increments_of_an_isolated_leader_are_lost() -> None:
    script = Script()
    script.elect("A")
    script.isolate("A")
    lost = [script.send("A", "INCR", b"n") for _ in range(3)]
    assert script.run_ticks(until=lambda: script.leads("B") or script.leads("C"))
    leader = "B" if script.leads("B") else "C"
    for number in range(1, 11):
        increment = script.send(leader, "INCR", b"n")
        assert script.is_answered(increment)
        assert increment.result == number
    script.stalled.clear()
    assert script.is_healed()
    assert script.values() == [{b"n": b"10"}] * 3
    assert all(operation.end is None for operation in lost)


def test_a_candidate_asks_again_when_its_voter_has_restarted() -> None:
    script = Script()
    script.elect("A")
    script.stop("A")
    assert script.run_ticks(until=lambda: script.group("B").role is Role.CANDIDATE)
    script.stop("C")
    script.run_ticks(seconds=0.05)
    script.start("C")
    assert script.run_ticks(until=lambda: bool(script.leader()), seconds=0.2)


def test_a_candidate_asks_a_voter_that_has_restarted_during_its_fsync() -> None:
    script = Script()
    script.elect("A")
    script.slow_journals = "B"
    script.stop("A")
    assert script.run_ticks(until=lambda: script.group("B").role is Role.CANDIDATE)
    script.stop("C")
    script.run_ticks(seconds=0.05)
    script.start("C")
    script.run_ticks(seconds=0.05)
    script.slow_journals = ""
    assert script.run_ticks(until=lambda: script.leads("B"), seconds=0.1)


def test_an_election_continues_when_the_former_leader_reconnects() -> None:
    script = Script()
    script.elect("A")
    script.slow_journals = "C"
    script.stop("A")
    assert script.run_ticks(until=lambda: script.group("C").vote == "B")
    term = script.group("B").term
    script.start("A")
    assert script.run_ticks(until=lambda: script.group("B").role is Role.LEADER, seconds=0.1)
    assert script.group("B").term == term


def test_a_read_of_an_uncommitted_write_is_not_answered() -> None:
    script = Script()
    script.elect("A")
    script.isolate("A")
    write = script.send("A", "SET", b"k", b"new")
    read = script.send("A", "GET", b"k")
    script.run_ticks("A", seconds=0.05)
    assert read.result == b"new"  # computed, but not sent
    script.drop_messages("A")
    script.stop("A")
    script.stalled.clear()
    assert script.run_ticks("BC", until=lambda: script.leads("B") or script.leads("C"))
    later = script.send("B" if script.leads("B") else "C", "GET", b"k")
    assert script.is_answered(later)
    assert later.result is None
    assert write.end is read.end is None


@pytest.mark.parametrize("order", ["AC", "CA"])
def test_a_follower_votes_and_acknowledges_in_the_same_tick(order: str) -> None:
    script = Script()
    script.elect("A")
    script.hand_over("C", "")
    script.run_ticks("C", seconds=0.01)  # asks for votes
    script.isolate("C")
    write = script.send("A", "SET", b"k", b"v")
    script.run_ticks("A", seconds=0.01)
    script.stalled.clear()
    script.deliver("B", order)
    script.cut("AC", "CA")
    script.run_ticks("BA", seconds=0.05)
    assert write.end is None
    script.stalled.clear()
    assert script.is_healed()
    assert script.values() == [{b"k": b"v"} if order == "AC" else {}] * 3


def test_a_follower_counts_again_after_it_was_out_of_sync() -> None:
    script = Script()
    script.elect("A")
    script.stop("C")
    script.disks["B"].is_full = True
    write = script.send("A", "SET", b"k", b"v")
    script.paused["C"] = float("inf")
    script.run_ticks("AB", seconds=0.2)
    link = script.processes["A"].connections["B"][1]
    assert link.acked > script.processes["A"].core.groups[1].last_tick
    assert write.end is None
    script.disks["B"].is_full = False
    assert script.is_answered(write, "AB")
    assert script.stores["B"].logs[1].last == script.stores["A"].logs[1].last


def test_a_request_for_an_earlier_term_is_refused() -> None:
    script = Script()
    a = script.elect("A")
    old = script.send("A", "SET", b"k", b"old")
    request = a.requests.pop()
    script.elect("B")
    write = script.send("B", "SET", b"k", b"new")
    assert script.is_answered(write)
    script.elect("A")
    a.requests.append(request)
    script.run_ticks(seconds=0.1)
    assert old.end is None
    assert script.values() == [{b"k": b"new"}] * 3


def test_a_failed_append_hides_no_earlier_write() -> None:
    script = Script()
    a = script.elect("A")
    script.cut("BA", "CA")  # what A has appended is not committed for a while
    first = script.send("A", "SET", b"k", b"1")
    script.run_ticks("A", seconds=0.01)
    script.disks["A"].is_full = True
    second = script.send("A", "SET", b"k", b"2")
    script.run_ticks("A", seconds=0.01)
    script.disks["A"].is_full = False
    read = script.send("A", "GET", b"k")
    script.run_ticks("A", seconds=0.01)
    assert a.caches[1].is_blocked
    script.stalled.clear()
    assert script.is_answered(read)
    assert first.end is not None
    assert second.end is None
    assert read.result == b"1"


def test_a_group_without_a_majority_stops_no_other() -> None:
    script = Script("ABC", "ADE")
    script.elect("A", 1)
    script.elect("A", 2)
    script.stop("D")
    script.stop("E")
    stuck = script.send("A", "SET", b"k", b"v", group=2)
    for number in range(5):
        write = script.send("A", "INCR", b"n", group=1)
        assert script.is_answered(write, "ABC")
        assert write.result == number + 1
    assert stuck.end is None


def test_a_recovering_vote_does_not_elect_a_leader_without_the_data() -> None:
    script = Script(power="minority")
    script.elect("A")
    script.isolate("C")
    write = script.send("A", "SET", b"k", b"v")
    assert script.is_answered(write, "AB", is_synced=False)
    script.disks["B"].records = script.disks["B"].records[: script.disks["B"].synced]
    script.stop("B", is_power_lost=True)
    script.stop("A")
    script.start("B")
    script.stop("B")  # a second restart changes nothing
    script.start("B")
    script.stalled.clear()
    assert not script.run_ticks("BC", until=lambda: script.leads("B") or script.leads("C"))
    script.start("A")
    assert script.is_healed()
    assert script.values() == [{b"k": b"v"}] * 3


def test_after_all_lost_power_the_longest_log_wins() -> None:
    script = Script(power="many")
    script.elect("A")
    for number in range(5):
        script.send("A", "SET", b"k", b"%d" % number)
        script.run_ticks(seconds=0.02, is_synced=False)
    for name in "ABC":
        script.stop(name, is_power_lost=True)
    script.checkers.acknowledged[1] = (0, 0)  # QUORUM does not survive the power loss of all
    script.start("A")
    script.start("B")
    assert not script.run_ticks("AB", until=lambda: script.leads("A") or script.leads("B"))
    script.start("C")
    longest = max(script.stores[name].logs[1].last for name in "ABC")
    assert script.is_healed()
    assert script.stores["A"].logs[1].last > longest


def run_transaction(place: int) -> tuple[tuple[bytes, bytes], ...]:
    """Kill the leader at a place of its ticks, and return what all replicas have in the end."""
    script = Script()
    script.elect("A")
    script.kill_at("A", place)
    script.send("A", "MULTI", ("SET", b"a", b"1"), ("SET", b"b", b"1"))
    assert script.run_ticks(until=script.has_kill)
    script.start("A")
    assert script.is_healed()
    (values,) = {tuple(sorted(values.items())) for values in script.values()}
    return values


def test_a_transaction_is_complete_or_absent() -> None:
    results = {run_transaction(place) for place in range(12)}
    assert results == {(), ((b"a", b"1"), (b"b", b"1"))}


def test_a_leader_that_receives_nothing_is_replaced() -> None:
    script = Script()
    script.elect("A")
    script.cut("BA", "CA")
    write = script.send("A", "SET", b"k", b"v")
    assert script.run_ticks(until=lambda: script.leads("B") or script.leads("C"))
    assert not script.leads("A")
    assert write.end is None


@pytest.mark.parametrize("full", ["A", "B"])
def test_a_full_disk_stops_only_its_node(full: str) -> None:
    script = Script()
    script.elect("A")
    script.disks[full].is_full = True
    script.send("A", "SET", b"k", b"1")
    others = [name for name in "ABC" if name != full]

    def is_served() -> bool:
        return any(script.leads(name) for name in others)

    assert script.run_ticks(until=is_served)
    leader = next(name for name in others if script.leads(name))
    write = script.send(leader, "SET", b"k", b"2")
    assert script.is_answered(write)
    script.disks[full].is_full = False
    assert script.is_healed()
    assert script.values() == [{b"k": b"2"}] * 3


@pytest.mark.parametrize("need", [2, 3])
def test_a_read_needs_an_acknowledgement_of_its_own_tick_and_group(need: int) -> None:
    script = Script("ABC", "ADE")
    script.elect("A", 1)
    script.elect("A", 2)
    write = script.send("A", "SET", b"k", b"v")
    for name in "ABC":
        script.deliver(name, "")
    script.cut("AB", "AC")
    read, other = (script.send("A", "GET", b"k", group=n, need=need) for n in (1, 2))
    script.run_ticks(seconds=0.1)
    assert write.end is not None and other.end is not None
    assert read.end is None


def test_only_the_last_message_of_a_large_tick_is_acknowledged() -> None:
    script = Script("ABC", "ABC")
    script.elect("A", 1)
    state = script.elect("A", 2).core.state
    state.options = evolve(state.options, message_bytes_max=1)
    script.run_ticks("B", seconds=0.01)
    for group in (1, 2):
        script.send("A", "SET", b"k", b"v", group=group)
    script.deliver("A", "")
    assert [bool(one.tick) for one in script.unread("AB", Replicate)] == [False, True]


def test_a_deposed_leader_cannot_commit_the_entries_of_its_successor() -> None:
    script = Script("ABCDE")
    script.elect("C")
    script.cut("CA", "CD", "CE")
    script.send("C", "SET", b"k", b"v")
    script.run_ticks(seconds=0.03)
    index = script.stores["B"].logs[1].last
    script.inject("AB", Replicate(0, False, 0, 0, [], [], {1: index}, b""))
    assert script.values() == [{}] * 5


def isolated_follower() -> tuple[Script, VoteRequest]:
    """Returns a cluster in which B is cut off, and a request that B would grant."""
    script = Script()
    script.elect("A")
    script.write(b"1")
    assert script.is_healed()
    script.isolate("B")
    log = script.group("B").log
    return script, VoteRequest(1, log.last_term + 1, log.last, log.last_term, False, True, 0)


def test_a_vote_in_a_known_term_outlasts_a_restart() -> None:
    script, request = isolated_follower()
    script.inject("AB", LaterTerm(1, request.term))
    script.inject("AB", request)
    assert script.unread("BA", Vote)
    script.stop("B")
    script.start("B")
    script.connect_all()
    script.inject("CB", request)
    assert not script.unread("BC", Vote)


def test_a_candidate_votes_only_for_itself() -> None:
    script, request = isolated_follower()
    script.inject("AB", TakeOver(1, request.term - 1))
    assert script.unread("BC", VoteRequest) == [request]
    script.inject("CB", request)
    assert not script.unread("BC", Vote)


def test_a_vote_of_an_earlier_term_does_not_count() -> None:
    script, request = isolated_follower()
    script.inject("AB", TakeOver(1, request.term - 1))
    script.inject("CB", Vote(1, request.term - 1, False, False))
    assert "B" not in script.find_leaders()
    script.inject("CB", Vote(1, request.term, False, False))
    assert "B" in script.find_leaders()


def test_each_vote_waits_for_its_own_journal_record() -> None:
    script, request = isolated_follower()
    script.slow_journals = "B"
    script.inject("AB", request)
    script.inject("CB", replace(request, term=request.term + 1))
    script.processes["B"].finish_save()
    script.run_ticks("B", seconds=0.01)
    assert script.unread("BA", Vote)
    assert not script.unread("BC", Vote)


def test_a_node_follows_a_leader_only_when_it_has_saved_the_term() -> None:
    script = Script()
    script.elect("A")
    script.slow_journals = "B"
    script.cut("BC", "CB")
    script.hand_over("C", "")
    assert script.run_ticks("AC", until=lambda: script.leads("C"))
    (probe,) = script.unread("CB", Probe)
    for _ in range(2):  # the leader repeats its probe
        script.inject("CB", probe)
    assert not script.unread("BC", Match)
    script.slow_journals = ""
    script.run_ticks("B", seconds=0.01)
    assert script.unread("BC", Match)


def test_a_single_voter_leads_only_when_it_has_saved_the_term() -> None:
    script = Script("A")
    script.slow_journals = "A"
    assert not script.run_ticks(until=lambda: script.leads("A"), seconds=0.2)
    script.slow_journals = ""
    assert script.run_ticks(until=lambda: script.leads("A"))


@pytest.mark.parametrize(
    ("terms", "entries", "is_granted"),
    [(0, 0, True), (0, -1, False), (-1, 5, False), (1, -1, True)],
    ids=["equal", "shorter", "longer with an earlier term", "shorter with a later term"],
)
def test_a_vote_compares_the_last_terms_and_then_the_lengths(
    terms: int, entries: int, is_granted: bool
) -> None:
    script = Script()
    script.elect("B")
    script.elect("A")
    script.isolate("B")
    assert script.run_ticks("B", until=lambda: script.group("B").leader is None)
    log = script.group("B").log
    end = log.last + entries, log.last_term + terms
    script.inject("CB", VoteRequest(1, log.last_term + 2, *end, False, False, 0))
    assert bool(script.unread("BC", Vote)) == is_granted


def test_a_candidate_is_elected_only_when_it_has_saved_the_term() -> None:
    """The other two voters are a majority without its own vote."""
    script = Script()
    script.elect("A")
    script.slow_journals = "B"
    script.hand_over("B", "")
    assert not script.run_ticks(until=lambda: "B" in script.find_leaders(), seconds=0.1)
    script.slow_journals = ""
    assert script.run_ticks(until=lambda: script.leads("B"), seconds=0.1)


def test_a_leader_that_has_stepped_down_gives_no_second_vote_in_its_term() -> None:
    script = Script()
    script.elect("A")
    script.isolate("A")
    assert script.run_ticks("A", until=lambda: not script.find_leaders())
    log = script.group("A").log
    script.inject("CA", VoteRequest(1, log.last_term, log.last, log.last_term, False, False, 0))
    assert not script.unread("AC", Vote)


@pytest.mark.parametrize("need", [0, -1])
@pytest.mark.parametrize("voters", ["ABC", "ABCDE"])
def test_a_follower_does_not_count_while_its_log_tail_is_on_the_way(
    voters: str, need: int
) -> None:
    script = Script(voters)
    script.elect("A")
    for name in voters[2::2]:
        script.stop(name)
    script.disks["B"].is_full = True
    write = script.send("A", "SET", b"k", b"v", need=need)
    script.run_ticks(seconds=0.05)  # B acknowledges the tick, but does not have its entry
    script.hold_log_tail("AB")
    assert write.end is None
    assert script.values()[0] == {}
    script.disks["B"].is_full = False
    script.stalled.clear()
    assert script.is_answered(write)


def wait_for_two_groups(script: Script) -> Operation:
    """Registers a reply on A that needs three voters of each of the groups 1 and 2."""
    script.elect("A", 1)
    process = script.elect("A", 2)
    read = script.send("A", "GET", b"k")
    request, group = process.requests.pop(), script.group("A")
    request.end = group.log.last, group.term
    process.core.wait(request, [(group, 3), (script.group("A", 2), 3)])
    process.waiting[request] = None
    return read


@pytest.mark.parametrize("order", ["BDEC", "DBCE"])
def test_a_reply_about_two_groups_waits_for_both(order: str) -> None:
    script = Script("ABC", "ADE")
    read = wait_for_two_groups(script)
    for name in order:
        assert read.end is None
        script.run_ticks("A" + name, seconds=0.02)
    assert read.end is not None


@pytest.mark.parametrize("lost", [1, 2])
def test_a_reply_fails_at_once_when_one_of_its_groups_has_a_later_term(lost: int) -> None:
    script = Script("ABC", "ABC")
    read = wait_for_two_groups(script)
    script.inject("BA", LaterTerm(lost, script.group("A", lost).term + 1))
    assert not script.processes["A"].waiting
    assert read.end is None


def test_a_reply_at_one_fails_when_its_tick_is_not_appended() -> None:
    script = Script()
    script.elect("A")
    script.disks["A"].is_full = True
    write = script.send("A", "SET", b"k", b"v", need=1)
    script.run_ticks(seconds=0.05)
    assert write.end is None


def test_a_log_tail_that_is_not_appended_commits_no_entry_of_a_former_leader() -> None:
    script = Script()
    script.elect("A")
    script.isolate("A")
    script.send("A", "SET", b"k", b"lost")
    script.run_ticks("A", seconds=0.01)
    script.drop_messages("A")
    assert script.run_ticks(until=lambda: script.leader() in ("B", "C"))
    script.write(b"new")
    script.disks["A"].is_full = True
    script.stalled.clear()
    script.run_ticks(seconds=0.3)
    assert script.values()[0] == {}
    script.disks["A"].is_full = False
    assert script.is_healed()
    assert script.values() == [{b"k": b"new"}] * 3


@pytest.mark.parametrize("cause", ["later term", "take-over", "lost leadership", "release"])
def test_an_entry_that_arrives_with_the_end_of_its_leadership_keeps_its_index(cause: str) -> None:
    script = Script()
    script.elect("A")
    script.send("A", "SET", b"k", b"v")
    script.deliver("A", "")
    term, process = script.group("A").term, script.processes["B"]
    process.receive("A", 99, script.now)
    message = {
        "later term": LaterTerm(1, term + 1),
        "take-over": TakeOver(1, term),
        "lost leadership": script.processes["A"].core.state.leaderships(lost=[(1, term)]),
        "release": Release(1, term),
    }[cause]
    script.inject("AB", message)
    assert script.group("B").next == script.group("A").next


def test_a_follower_applies_the_last_write_after_a_quick_catch_up() -> None:
    """The catch-up ends while an older commit index still waits for a message to C."""
    script = Script()
    script.elect("A")
    script.run_ticks(seconds=0.2)
    script.cut("BA")
    for value in (b"1", b"2"):
        script.send("A", "SET", b"k", value, need=3)
        script.deliver("A", "")
        script.deliver("B", "A")
    script.disks["C"].is_full = True
    script.deliver("C", "A")
    script.disks["C"].is_full = False
    script.cut("CA")
    script.processes["A"].receive("B", 1, script.now)
    script.deliver("A", "")  # commits the first write
    script.stalled.clear()
    script.deliver("A", "CB")  # probes C, and commits the second write
    script.deliver("C", "A")
    script.deliver("A", "C")
    assert script.unread("AC", LogTail)
    script.run_ticks(seconds=1)
    assert script.values() == [{b"k": b"2"}] * 3
