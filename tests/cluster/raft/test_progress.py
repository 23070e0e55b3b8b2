"""Flow control for one follower."""

import pytest
from hypothesis import given
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from cluster.raft.progress import Inflights, Progress, ProgressState


def make(next_index: int = 5) -> Progress:
    """A member that was just added."""
    return Progress(next_index, Inflights(3, 1000))


def test_probe_sends_once_and_waits() -> None:
    progress = make()
    assert not progress.is_paused
    progress.record_sent(2, 10, 0)
    assert progress.is_paused
    assert progress.next == 5
    progress.resume()
    assert not progress.is_paused


def test_replicate_runs_ahead_until_the_window_is_full() -> None:
    progress = make()
    progress.acknowledge(4)
    progress.become_replicate()
    for _ in range(3):
        assert not progress.is_paused
        progress.record_sent(2, 10, 0)
    assert (progress.next, progress.is_paused) == (11, True)
    assert progress.acknowledge(6)
    assert not progress.is_paused
    assert not progress.acknowledge(6)


def test_rejection_of_old_messages_changes_nothing() -> None:
    progress = make()
    assert not progress.reject(9, 1)
    assert progress.reject(4, 2)
    assert progress.next == 3
    assert not progress.reject(4, 1)
    progress.acknowledge(2)
    progress.become_replicate()
    assert not progress.reject(2, 0)
    progress.record_sent(1, 1, 0)
    assert progress.reject(3, 2)
    assert (progress.state, progress.next) == (ProgressState.PROBE, 3)


def test_snapshot_stops_everything_until_it_is_in_or_failed() -> None:
    progress = make()
    progress.become_snapshot(20, 1.0)
    assert progress.is_paused
    progress.become_probe()
    assert progress.next == 21
    progress.become_snapshot(30, 2.0)
    progress.fail_snapshot()
    assert (progress.next, progress.is_paused) == (1, True)


class ProgressMachine(RuleBasedStateMachine):
    """Any order of sending and answers keeps the invariants."""

    def __init__(self) -> None:
        super().__init__()
        self.progress = make(1)
        self.last = 50

    @precondition(lambda self: not self.progress.is_paused)
    @rule(count=st.integers(0, 3))
    def send(self, count: int) -> None:
        count = min(count, self.last + 1 - self.progress.next)
        self.progress.record_sent(max(count, 0), count * 10, 0)

    @rule(index=st.integers(0, 50))
    def acknowledge(self, index: int) -> None:
        if self.progress.acknowledge(index) and self.progress.state is ProgressState.PROBE:
            self.progress.become_replicate()

    @rule(previous=st.integers(0, 50), hint=st.integers(0, 50))
    def reject(self, previous: int, hint: int) -> None:
        self.progress.reject(previous, hint)

    @rule(index=st.integers(1, 50))
    def snapshot(self, index: int) -> None:
        self.progress.become_snapshot(index, 0.0)

    @rule()
    def probe(self) -> None:
        self.progress.become_probe()

    @rule()
    def resume(self) -> None:
        self.progress.resume()

    @invariant()
    def holds(self) -> None:
        self.progress.check_invariants()


TestProgressMachine = ProgressMachine.TestCase


def test_full_by_number_and_by_bytes() -> None:
    window = Inflights(2, 100)
    window.add(1, 10)
    assert not window.is_full
    window.add(2, 10)
    assert window.is_full
    window.free_to(1)
    assert not window.is_full
    window.add(3, 500)
    assert window.is_full
    window.free_first()
    assert window.is_full
    window.free_to(3)
    assert (len(window), window.bytes) == (0, 0)


def test_adding_to_a_full_window_is_a_mistake() -> None:
    window = Inflights(1, 100)
    window.add(1, 1)
    with pytest.raises(AssertionError):
        window.add(2, 1)


@given(st.lists(st.one_of(st.integers(1, 30), st.none(), st.just("clear"))))
def test_only_unacknowledged_bytes_are_counted(steps: list[int | str | None]) -> None:
    window, index = Inflights(4, 64), 0
    for step in steps:
        if step is None:
            window.free_first()
        elif isinstance(step, str):
            window.clear()
        elif window.is_full:
            window.free_to(index - 1)
        else:
            index += 1
            window.add(index, step)
        window.check_invariants()
