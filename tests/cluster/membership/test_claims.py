from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec.structs import replace

from cluster.identity import COUNTER_MAX, Endpoint, Generation, NodeId, new_id
from cluster.membership.claims import STRANGERS_MAX, UNTRACKED_SEQUENCE
from cluster.membership.events import (
    IdentityConflict,
    MemberChanged,
    MemberForgotten,
    SelfRemoved,
)
from cluster.membership.messages import (
    Ack,
    Alive,
    Claim,
    Dead,
    Left,
    MemberStatus,
    Ping,
    Removed,
    Suspect,
    SyncEntry,
    SyncStates,
)
from tests.cluster.membership.lone_node import (
    MINE,
    OWN,
    PEERS,
    THEIRS,
    LoneNode,
    alive,
    at,
    elsewhere,
    endpoint_of,
)

A, B, C = PEERS[:3]
ALIVE, SUSPECTED, DEAD, LEFT = MemberStatus


def judged(first: Claim, second: Claim) -> MemberStatus | None:
    """The status of A after two claims about incarnation 5."""
    node = LoneNode(3)
    node.hear(A, alive(A, 5))
    node.hear(B, first)
    node.hear(C, second)
    return node.status(A)


def suspect(incarnation: int, accuser: str = "b") -> Suspect:
    return Suspect(A, at(1, incarnation), B if accuser == "b" else C)


def dead(incarnation: int) -> Dead:
    return Dead(A, at(1, incarnation), B)


def left(incarnation: int) -> Left:
    return Left(A, at(1, incarnation))


@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        (suspect(5), alive(A, 5), SUSPECTED),
        (suspect(5), alive(A, 6), ALIVE),
        (suspect(6), alive(A, 6), SUSPECTED),
        (suspect(4), alive(A, 4), ALIVE),
        (dead(5), alive(A, 5), DEAD),
        (dead(5), suspect(9), DEAD),
        (dead(4), suspect(4), ALIVE),
        (dead(5), alive(A, 6), ALIVE),
        (dead(5), alive(A, 0, generation=2), ALIVE),
        (left(5), dead(5), LEFT),
        (left(5), alive(A, 5), LEFT),
        (left(4), suspect(4), ALIVE),
        (dead(5), left(5), LEFT),
        (suspect(5), dead(5), DEAD),
        (alive(A, 0, generation=2), dead(9), ALIVE),
        (alive(A, 0, generation=2), suspect(9), ALIVE),
    ],
)
def test_precedence_decides(first: Claim, second: Claim, expected: MemberStatus) -> None:
    """SWIM section 4.2: a claim overrides older ones, and weaker ones of the same precedence."""
    assert judged(first, second) is expected


@given(st.permutations([alive(A, 5), suspect(5), dead(5), alive(A, 6), suspect(6), left(6)]))
def test_the_order_of_arrival_does_not_matter_in_the_end(claims: list[Claim]) -> None:
    node = LoneNode(3)
    for claim in (*claims, *claims):
        node.hear(B, claim)
    assert node.status(A) is LEFT


def test_claims_about_strangers_are_dropped() -> None:
    node = LoneNode(0)
    node.hear(B, suspect(1), dead(1), left(1))
    assert node.status(A) is None


def test_a_suspicion_ends_in_death_unless_refuted() -> None:
    for is_refuted in (False, True):
        node = LoneNode(2)
        node.hear(B, suspect(0))
        node.pass_time(3.9)
        assert node.status(A) is SUSPECTED
        if is_refuted:
            node.hear(A, alive(A, 1))
        began = len(node.changes(A))
        node.hear(B, alive(B, 1))
        node.pass_time(0.2)
        assert node.changes(A)[began:] == ([] if is_refuted else [DEAD])


def test_other_nodes_are_asked_before_a_suspect_is_declared_dead() -> None:
    node = LoneNode(6)
    node.hear(B, suspect(0))
    asked: dict[float, set[Endpoint]] = {}
    for _ in range(235):
        node.forget()
        node.pass_time(0.1)
        for endpoint, ping, _ in list(node.sent(Ping)):
            if ping.sequence == UNTRACKED_SEQUENCE:
                asked.setdefault(round(node.now - 1000.0, 1), set()).add(endpoint)
                accusers = {m.accuser for e, m, _ in node.sent(Suspect) if e == endpoint}
                assert accusers == {B}
            else:
                node.hear(ping.target, Ack(ping.sequence))
    assert [pytest.approx(when, abs=0.11) for when in asked] == [12.0, 18.0]
    assert all(len(those) == 4 and endpoint_of(A) in those for those in asked.values())


def test_confirmations_shorten_the_timeout() -> None:
    """With six others known, two more accusers bring 24 s down to 4 s."""
    node = LoneNode(6)
    node.hear(B, suspect(0))
    for accuser in (PEERS[2], PEERS[3]):
        node.hear(accuser, Suspect(A, at(1, 0), accuser))
    member = node.core._local.table.get(A)
    assert member is not None
    assert member.suspicion is not None
    assert member.suspicion.deadline() == pytest.approx(1004.0)


@pytest.mark.parametrize("claim", [Suspect(OWN, at(2, 3), B), Dead(OWN, at(2, 3), B)])
def test_a_claim_against_oneself_is_refuted(claim: Claim) -> None:
    node = LoneNode(2)
    node.hear(B, claim)
    assert node.core.member(OWN) is not None
    assert node.core.statistics().awareness == 1
    node.pass_time(0.3)
    assert {m.incarnation for _, m, _ in node.sent(Alive) if m.node == OWN} == {4}
    node.hear(B, claim)
    assert node.core.statistics().counts["refutations"] == 1


def test_a_dead_node_that_sends_gets_the_claim_to_refute() -> None:
    node = LoneNode(2)
    node.hear(B, dead(0))
    node.pass_time(60.0)
    node.forget()
    node.hear(A, Ping(1, OWN))
    assert (endpoint_of(A), Dead(A, at(1, 0), OWN), False) in list(node.sent(Dead))


def test_two_processes_with_one_id_are_noticed() -> None:
    for claim in (alive(A, 9, nonce=8), elsewhere(alive(A, 0, generation=2))):
        node = LoneNode(2)
        node.hear(B, claim)
        (conflict,) = node.told(IdentityConflict)
        assert (conflict.node, conflict.claimed_generation) == (A, claim.generation)
        member = node.core.member(A)
        assert member is not None
        assert member.generation == alive(A).generation
        node.hear(B, claim)
        assert len(node.told(IdentityConflict)) == 1  # once a minute


def test_a_copy_receives_the_claim_of_the_original() -> None:
    node = LoneNode(2)
    node.hear(B, elsewhere(alive(A, 0, generation=2)))
    assert list(node.sent(Alive)) == []
    copy = elsewhere(alive(A, nonce=8))
    node.hear(B, copy)
    assert (copy.endpoint, alive(A), False) in list(node.sent(Alive))
    told = len(list(node.sent(Alive)))
    node.hear(B, copy)
    assert len(list(node.sent(Alive))) == told, "two nodes would answer each other forever"


def test_a_new_process_is_accepted_when_the_old_one_is_dead() -> None:
    node = LoneNode(2)
    newcomer = elsewhere(alive(A, 0, generation=2))
    node.hear(B, dead(0), newcomer)
    member = node.core.member(A)
    assert member is not None
    assert (member.status, member.endpoint) == (ALIVE, newcomer.endpoint)


def test_the_death_of_an_earlier_generation_triggers_an_alive() -> None:
    node = LoneNode(2)
    node.pass_time(10.0)
    node.forget()
    node.hear(B, Dead(OWN, at(1, 0), B))
    node.pass_time(0.3)
    assert {m.generation.number for _, m, _ in node.sent(Alive)} == {2}
    assert "refutations" not in node.core.statistics().counts


def test_a_clone_of_oneself_is_noticed() -> None:
    node = LoneNode(1)
    own = node.core.member(OWN)
    assert own is not None
    clone = replace(alive(A), node=OWN, generation=replace(own.generation, nonce=1))
    node.hear(A, clone)
    assert [c.node for c in node.told(IdentityConflict)] == [OWN]


def test_removed_ids_are_refused_until_the_end_of_quarantine() -> None:
    node = LoneNode(3)
    node.hear(B, Removed(A, 60))
    assert node.status(A) is ALIVE, "another node may be mistaken"
    node.core.remove(A, node.now, quarantine_s=60.0)
    node.note()
    assert [f.node for f in node.told(MemberForgotten)] == [A]
    node.hear(B, alive(A, 5, generation=9))
    assert node.status(A) is None
    node.pass_time(0.3)
    assert {m.node for _, m, _ in node.sent(Removed)} == {A}
    node.forget()
    node.hear(A, alive(A))
    assert {m.node for _, m, _ in node.sent(Removed)} == {A}, "the removed one must hear of it"
    node.pass_time(60.0)
    node.hear(B, alive(A))
    assert node.status(A) is ALIVE


def test_a_removed_node_does_not_return_as_a_dead_row() -> None:
    node = LoneNode(2)
    node.core.remove(A, node.now)
    node.hear(B, SyncStates((SyncEntry(alive(A), DEAD, 5),)), is_stream=True)
    assert node.status(A) is None


def test_a_node_reports_a_claim_of_its_removal_and_continues() -> None:
    node = LoneNode(2)
    node.hear(B, Removed(OWN, 60), Removed(OWN, 60), Dead(OWN, at(2, 0), B))
    assert node.told(SelfRemoved) == [SelfRemoved()]
    assert node.core.statistics().counts["refutations"] == 1


def test_nodes_that_removed_each_other_do_not_reply_forever() -> None:
    node = LoneNode(2)
    node.core.remove(A, node.now)
    node.forget()
    node.hear(A, Removed(OWN, 60))
    assert not list(node.sent(Removed))


def test_members_of_another_cluster_are_refused() -> None:
    node = LoneNode(1, cluster=MINE)
    node.hear(A, replace(alive(B), cluster=THEIRS), replace(alive(C), cluster=MINE))
    assert (node.status(B), node.status(C)) == (None, ALIVE)
    node.hear(C, replace(alive(A, 1), cluster=THEIRS), cluster=MINE)
    assert node.status(A) is None


def test_rows_of_other_tables() -> None:
    """A dead row makes a live member suspected. For an unknown node, it is stored as dead."""
    node = LoneNode(2)
    rows = (SyncEntry(alive(A), DEAD, 5), SyncEntry(alive(C), DEAD, 5))
    node.hear(B, SyncStates(rows), is_stream=True)
    assert (node.status(A), node.status(C)) == (SUSPECTED, DEAD)
    view = node.core.member(C)
    assert view is not None
    assert view.changed_at == pytest.approx(node.now - 5)
    old = SyncEntry(alive(PEERS[4]), DEAD, 10**6)
    gone = SyncEntry(alive(PEERS[5]), SUSPECTED, 0)
    node.hear(B, SyncStates((old, gone)), is_stream=True)
    assert (node.status(PEERS[4]), node.status(PEERS[5])) == (None, SUSPECTED)


def test_changes_are_reported_once() -> None:
    """The caller sees each change with what was before, and no repeats."""
    node = LoneNode(0)
    for _ in range(2):
        node.hear(B, alive(A), suspect(0), dead(0))
    reported = [(c.previous, c.member.status) for c in node.told(MemberChanged)]
    assert reported == [(None, ALIVE), (ALIVE, SUSPECTED), (SUSPECTED, DEAD)]


def test_an_accusation_far_ahead_is_not_believed() -> None:
    node = LoneNode(2)
    node.hear(B, Suspect(OWN, at(2, COUNTER_MAX - 1), A), Dead(A, at(1, COUNTER_MAX - 1), B))
    node.pass_time(0.3)
    assert {m.incarnation for _, m, _ in node.sent(Alive) if m.node == OWN} == {0}
    assert node.status(A) is ALIVE


KNOWN = 77


def test_a_member_is_replaced_only_by_a_start_that_follows_the_one_in_the_map() -> None:
    node = LoneNode(2)
    node.core.set_starts({A: KNOWN, B: 0}, node.now)
    for follows, nonce, is_taken in ((0, 5, False), (KNOWN, 6, True), (3, KNOWN, True)):
        word = alive(A, 0, generation=9)
        claim = replace(
            word, generation=Generation(9, nonce), metadata=replace(word.metadata, follows=follows)
        )
        node.hear(A, claim)
        held = {member.node: member.generation.nonce for member in node.core.members()}[A]
        assert (held == nonce) == is_taken, (follows, nonce)


@pytest.mark.parametrize("status", MemberStatus)
def test_an_old_row_does_not_undo_a_restart_that_the_map_lacks(status: MemberStatus) -> None:
    """The map cannot record the restart while the metadata log has no majority."""
    node = LoneNode(2)
    former, restarted = alive(A), alive(A, generation=2, nonce=8)
    node.core.set_starts({A: former.generation.nonce, B: 0}, node.now)
    metadata = replace(restarted.metadata, follows=former.generation.nonce)
    node.hear(A, replace(restarted, metadata=metadata))
    node.hear(B, SyncStates((SyncEntry(former, status, 1),)), is_stream=True)
    assert (node.core.start_of(A), node.status(A)) == (8, ALIVE)
    node.hear(A, former)
    assert node.core.start_of(A) == former.generation.nonce, "the registered process still runs"


def test_gossip_restores_the_registered_process_in_place_of_a_copy() -> None:
    node = LoneNode(2)
    original, copy = alive(A), elsewhere(alive(A, generation=2, nonce=8))
    node.core.set_starts({A: original.generation.nonce, B: 0}, node.now)
    metadata = replace(copy.metadata, follows=original.generation.nonce)
    node.hear(B, dead(0), replace(copy, metadata=metadata))
    assert node.core.start_of(A) == 8
    node.hear(B, original)
    assert node.core.start_of(A) == original.generation.nonce


def test_only_the_map_removes_other_nodes() -> None:
    node = LoneNode(2)
    node.core.set_starts({OWN: 0, A: 0, B: 0}, node.now)
    node.hear(B, Removed(A, 1000), Removed(OWN, 1000))
    assert node.status(A) is ALIVE
    assert len(node.told(SelfRemoved)) == 1
    node.pass_time(3.0)
    assert list(node.sent(Ping))


def test_nodes_outside_the_map_do_not_take_the_place_of_a_member() -> None:
    node, rng = LoneNode(1), Random(7000)
    node.core.set_starts({OWN: 0, A: 0, B: 0}, node.now)
    strangers = [NodeId(new_id(rng)) for _ in range(2 * STRANGERS_MAX)]
    node.hear(A, *(replace(alive(C), node=stranger) for stranger in strangers))
    node.hear(B, alive(B))
    assert (node.status(strangers[-1]), node.status(B)) == (None, ALIVE)


def test_dead_nodes_outside_the_map_do_not_keep_a_new_node_out() -> None:
    node, rng = LoneNode(2), Random(7000)
    node.core.set_starts({OWN: 0, A: 0, B: 0}, node.now)
    node.hear(A, Dead(B, alive(B).precedence, A))
    strangers = [replace(alive(C), node=NodeId(new_id(rng))) for _ in range(STRANGERS_MAX)]
    for claim in strangers:
        node.pass_time(0.001)
        node.hear(A, claim, Dead(claim.node, claim.precedence, A))
    node.hear(C, alive(C))
    assert (node.status(C), node.status(B)) == (ALIVE, DEAD)
    assert [node.status(claim.node) for claim in strangers[:2]] == [None, DEAD]


def test_a_node_outside_the_map_must_reply_before_it_counts() -> None:
    for status in (ALIVE, DEAD):
        node = LoneNode(1)
        node.core.set_starts({OWN: 0, A: 0}, node.now)
        node.hear(A, SyncStates((SyncEntry(alive(B), status, 1),)))
        node.hear(A, alive(B, 3))
        pings = [ping for _, ping, _ in node.sent(Ping) if ping.target == B]
        assert len(pings) == 1
        node.hear(C, Ack(pings[0].sequence))
        assert not node.core.member(B).is_met
        node.hear(B, Ack(pings[0].sequence))
        assert node.core.member(B).is_met


@pytest.mark.parametrize(("round_trip_s", "is_met"), [(0.8, True), (2.5, True), (4, False)])
def test_a_distant_node_may_reply_after_the_next_greeting(
    round_trip_s: float, is_met: bool
) -> None:
    node = LoneNode(1)
    node.core.set_starts({OWN: 0, A: 0}, node.now)
    node.hear(A, alive(B))
    (ping,) = [ping for _, ping, _ in node.sent(Ping) if ping.target == B]
    node.pass_time(round_trip_s)
    node.hear(B, Ack(ping.sequence))
    assert node.core.member(B).is_met == is_met


@pytest.mark.parametrize("generation", [1, 9])
def test_a_forged_later_generation_does_not_keep_a_node_out(generation: int) -> None:
    node = LoneNode(3)
    false = elsewhere(alive(PEERS[4], COUNTER_MAX - 1, generation, nonce=1))
    node.hear(B, false, Dead(PEERS[4], false.precedence, B))
    node.hear(B, alive(PEERS[4]))
    assert node.status(PEERS[4]) is DEAD
    node.hear(PEERS[4], alive(PEERS[4]))
    assert node.status(PEERS[4]) is ALIVE
    assert node.core.start_of(PEERS[4]) == 7


def test_a_dead_member_is_not_replaced_by_an_earlier_generation() -> None:
    node = LoneNode(3)
    node.hear(A, alive(A, 0, 5, nonce=9))
    node.core.set_starts({A: 9}, node.now)
    node.hear(B, Dead(A, at(5, 0), B))
    node.hear(A, alive(A))
    assert node.status(A) is DEAD


def test_a_claim_about_another_cluster_does_not_evict_a_member() -> None:
    node = LoneNode(1, cluster=MINE)
    node.core.set_starts({OWN: 0, A: KNOWN}, node.now)
    node.hear(B, replace(alive(A, 9, generation=9), cluster=THEIRS))
    assert node.status(A) is ALIVE


def test_rate_limits_for_conflicts_are_forgotten_with_their_member() -> None:
    node, copy = LoneNode(2), elsewhere(alive(A, nonce=8))
    node.hear(B, copy)
    node.core.remove(A, node.now, quarantine_s=0.1)
    node.pass_time(0.2)
    node.hear(B, alive(A), copy)
    assert len(node.told(IdentityConflict)) == 2
