"""Tests of work in slices."""

from collections.abc import Generator

from meridian_resp.protocol.replies import OK, Reply
from meridian_resp.session.outcomes import Slices, run_to_end


def test_slices_can_be_run_to_the_end() -> None:
    passed = []

    def steps() -> Generator[None, None, Reply]:
        for number in range(3):
            passed.append(number)
            yield
        return OK

    assert run_to_end(Slices(steps())) == OK
    assert passed == [0, 1, 2]


def test_work_without_a_yield_returns_its_reply() -> None:

    def steps() -> Generator[None, None, Reply]:
        yield from ()
        return None

    assert run_to_end(Slices(steps())) is None
