from __future__ import annotations

from hypothesis import given
from hypothesis import strategies as st

from storage.entry_format import EntryKind, encode_empty, encode_entry
from storage.group_log import GroupLog
from storage.group_state import decode_state, encode_state

TERMS = st.lists(st.integers(1, 5), max_size=12).map(sorted)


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
    restarted = GroupLog(1, decode_state(encode_state(log.state())))
    restarted.check_invariants()
    assert restarted.configuration == expected[log.applied]
    if log.last > log.applied:
        index = data.draw(st.integers(log.applied + 1, log.last))
        log.add(encode_empty(1, 2, index, 0))
        log.check_invariants()
        assert log.configuration == expected[index - 1]
