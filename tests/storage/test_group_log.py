import pytest
from hypothesis import given
from hypothesis import strategies as st
from msgspec import msgpack

from storage.entry_format import EntryKind, encode_effects, encode_empty, encode_entry
from storage.errors import CorruptionError
from storage.group_log import READABLE_TERMS_MAX, TRIMMED_TERMS_MAX, GroupLog
from storage.group_state import decode_state, encode_state

TERMS = st.lists(st.integers(1, 5), max_size=12).map(sorted)
#: (term, version); version 0 stands for an entry that is not a write.
Entries = list[tuple[int, int]]


def log_of(terms: list[int], applied: int = 0) -> GroupLog:
    """A log whose entries have these terms."""
    log = GroupLog(1)
    for index, term in enumerate(terms, 1):
        log.add(encode_empty(1, term, index, 0))
    log.take(applied)
    return log


@given(TERMS, st.data())
def test_terms_and_waiting_entries(terms: list[int], data: st.DataObject) -> None:
    """After entries were applied, forgotten and replaced, the log is what was added last."""
    applied = data.draw(st.integers(0, len(terms)))
    log = log_of(terms, applied)
    start = data.draw(st.integers(0, applied))
    log.forget(start)
    log.check_invariants()
    if len(terms) > applied:
        index = data.draw(st.integers(applied + 1, len(terms)))
        log.add(encode_empty(1, 9, index, 0))
        terms = [*terms[: index - 1], 9]
    log.check_invariants()
    expected = [0, *terms]
    assert log.last == len(terms)
    assert [log.term_at(i) for i in range(start, log.last + 1)] == expected[start:]


@given(TERMS, TERMS, st.integers(0, 12))
def test_the_match_of_two_logs(one: list[int], other: list[int], start: int) -> None:
    start = min(start, len(other))
    leader = log_of(other, start)
    leader.forget(start)
    pairs = list(zip([0, *one], [0, *other], strict=False))
    matches = [i for i, (a, b) in enumerate(pairs) if a == b and i >= start]
    match = log_of(one).find_match(leader.terms(100), leader.last)
    assert match == (matches[-1] if matches else None)


def add_entries(log: GroupLog, entries: Entries) -> GroupLog:
    """Adds and applies the entries that the log lacks."""
    for index, (term, version) in enumerate(entries[log.last :], log.last + 1):
        write = encode_effects(1, term, index, version, [(b"k", b"v")], ())
        log.add(write if version else encode_empty(1, term, index, 0))
    log.take(log.last)
    return log


def find_fork(own: GroupLog, other: GroupLog) -> int | None:
    return own.find_fork(other.history(100), other.last, other.first_writes(100))


def restarted(log: GroupLog) -> GroupLog:
    return GroupLog(1, decode_state(encode_state(log.state())))


@given(st.lists(st.tuples(st.integers(1, 4), st.integers(0, 9)), max_size=12), st.data())
def test_copies_of_one_history_have_no_fork(entries: Entries, data: st.DataObject) -> None:
    """The copies lag, are trimmed, and restart from the states of this and earlier builds."""
    entries.sort(key=lambda entry: entry[0])
    logs = []
    for _ in range(2):
        log = add_entries(GroupLog(1), entries[: data.draw(st.integers(0, len(entries)))])
        log.forget(data.draw(st.integers(0, log.last)))
        fields = msgpack.decode(encode_state(log.state()))[: data.draw(st.integers(9, 11))]
        log = GroupLog(1, decode_state(msgpack.encode(fields)))
        logs.append(add_entries(log, entries[: data.draw(st.integers(0, len(entries)))]))
    assert find_fork(*logs) is None


@pytest.mark.parametrize(
    ("one", "other", "starts"),
    [
        ([(1, 5), (2, 0), (2, 6)], [(1, 5), (2, 0), (2, 7)], (2, 2)),
        ([(1, 5), (2, 0), (2, 6), (3, 0)], [(1, 5), (2, 0), (2, 7), (3, 0)], (2, 2)),
        ([(1, 5), (1, 6), (2, 0)], [(1, 5), (2, 0), (2, 7)], (3, 2)),
        ([(1, 5), (2, 0), (2, 6)], [(1, 5), (2, 0), (2, 0)], (2, 2)),
    ],
    ids=["another first write", "in an earlier term", "another start", "a move and no write"],
)
def test_a_term_that_two_histories_have_used_is_found(
    one: Entries, other: Entries, starts: tuple[int, int]
) -> None:
    """Each log restarts between the beginning of term 2 and its first write."""
    first, second = (
        restarted(add_entries(restarted(add_entries(GroupLog(1), entries[:2])), entries))
        for entries in (one, other)
    )
    assert (find_fork(first, second), find_fork(second, first)) == starts
    for log in (first, second):
        log.forget(log.applied)
    first, second = restarted(first), restarted(second)
    assert (find_fork(first, second), find_fork(second, first)) == starts


@given(st.lists(st.integers(1, 3 * TRIMMED_TERMS_MAX), max_size=99).map(sorted), st.data())
def test_the_history_has_the_newest_trimmed_terms(terms: list[int], data: st.DataObject) -> None:
    log = log_of(terms, len(terms))
    whole, start = log.history(100), data.draw(st.integers(0, len(terms)))
    log.forget(start)
    log = restarted(log)
    log.check_invariants()
    later = [(index, term) for index, term in whole if index > start]
    assert log.terms(100) == [(start, [0, *terms][start]), *later]
    assert log.history(100) == whole[-(TRIMMED_TERMS_MAX + 1 + len(later)) :]


@pytest.mark.parametrize("applied_max", [10, 3 * READABLE_TERMS_MAX])
def test_elections_without_writes_do_not_grow_the_state_forever(applied_max: int) -> None:
    """They fill no segments, so the backlog does not trim the log. Waiting entries must stay."""
    log, last = GroupLog(1), 3 * READABLE_TERMS_MAX
    for index in range(1, last + 1):
        log.add(encode_empty(1, index, index, 0))
        log.take(min(index, applied_max))
    log.check_invariants()
    newest = range(last - READABLE_TERMS_MAX + 1, last + 1)
    assert log.terms(READABLE_TERMS_MAX) == [(index, index) for index in newest]
    assert log.start == min(newest[0], applied_max)
    assert len(restarted(log).history(last)) <= READABLE_TERMS_MAX + TRIMMED_TERMS_MAX


@pytest.mark.parametrize("trimmed", [[(1, 1)], [(4, 2)], [(2, 1), (1, 2)], [(1, 2), (2, 2)]])
def test_trimmed_terms_must_lead_to_the_start(trimmed: list[tuple[int, int]]) -> None:
    log = log_of([1, 2, 2], 3)
    log.forget(3)
    fields = msgpack.decode(encode_state(log.state()))
    with pytest.raises(CorruptionError, match="trimmed terms"):
        decode_state(msgpack.encode([*fields[:10], trimmed]))


@given(st.lists(st.booleans(), max_size=12), st.data())
def test_the_newest_configuration_is_in_force(kinds: list[bool], data: st.DataObject) -> None:
    log = GroupLog(1)
    expected = [(0, b"")]
    for index, is_configuration in enumerate(kinds, 1):
        content = b"%d" % index
        entry = encode_entry(EntryKind.CONFIGURATION, 1, 1, index, 0, content)
        log.add(entry if is_configuration else encode_empty(1, 1, index, 0))
        expected.append((index, content) if is_configuration else expected[-1])
        log.take(data.draw(st.integers(log.applied, log.last)))
        log.check_invariants()
    assert log.configuration == expected[-1]
    assert log.state().configuration == expected[log.applied]
    restarted(log).check_invariants()
    assert restarted(log).configuration == expected[log.applied]
    if log.last > log.applied:
        index = data.draw(st.integers(log.applied + 1, log.last))
        log.add(encode_empty(1, 2, index, 0))
        log.check_invariants()
        assert log.configuration == expected[index - 1]
