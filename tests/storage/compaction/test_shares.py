"""The shared memory with the CPU shares of workers."""

import os

import pytest
from hypothesis import given
from hypothesis import strategies as st

from storage.compaction.job import CompactionJob, FlushJob
from storage.compaction.shares import WAIT_S_MAX, WHOLE_PERCENT, Shares, Throttle
from storage.options import TableOptions

FLUSH = FlushJob("sim", (), 1, TableOptions())
COMPACTION = CompactionJob("sim", (), 1, TableOptions(), 1 << 20)


@pytest.mark.parametrize("lacks_memfd", [False, True])
def test_a_worker_sees_each_change(lacks_memfd: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    if lacks_memfd:
        monkeypatch.delattr(os, "memfd_create", raising=False)
    shares = Shares()
    shares.set(20, 30)
    shares.set_throughput(1 << 40)
    shares.open()
    worker = Shares.attach(shares.descriptor)
    assert (worker.percent(FLUSH), worker.percent(COMPACTION)) == (20, 30)
    assert (worker.throughput(FLUSH), worker.throughput(COMPACTION)) == (0, 1 << 40)
    shares.set(60, WHOLE_PERCENT)
    shares.set_throughput(5)
    for _ in range(2):
        for side in (shares, worker):
            assert (side.percent(FLUSH), side.percent(COMPACTION)) == (60, 100)
            assert side.throughput(COMPACTION) == 5
        shares.close()
    shares.set(1, 1)
    assert worker.percent(FLUSH) == 60


def test_closing_gives_the_descriptor_back() -> None:
    shares = Shares()
    shares.open()
    descriptor = shares.descriptor
    shares.close()
    assert shares.descriptor == -1
    with pytest.raises(OSError, match="Bad file descriptor"):
        os.fstat(descriptor)


@pytest.mark.parametrize("percent", [0, 101])
def test_shares_are_between_1_and_100_percent(percent: int) -> None:
    with pytest.raises(AssertionError):
        Shares().set(percent, 50)


@given(
    st.integers(1, 1000),
    st.lists(st.tuples(st.integers(0, 2000), st.floats(0, 3)), min_size=1, max_size=30),
)
def test_a_compaction_keeps_to_its_throughput(rate: int, slices: list[tuple[int, float]]) -> None:
    shares = Shares()
    shares.set_throughput(rate)
    now = 0.0
    throttle = Throttle(shares, COMPACTION, now)
    total = 0
    for written, working_s in slices:
        now += working_s
        total += written
        while wait_s := throttle.wait_s(written, now):
            assert wait_s <= WAIT_S_MAX
            written = 0
            now += wait_s
    assert total <= rate * (now + 0.0011)


def test_a_new_throughput_shortens_a_running_wait() -> None:
    shares = Shares()
    throttle = Throttle(shares, COMPACTION, 0.0)
    assert throttle.wait_s(1 << 40, 1.0) == 0.0
    shares.set_throughput(1000)
    assert throttle.wait_s(10_000, 1.0) == WAIT_S_MAX
    shares.set_throughput(100_000)
    assert throttle.wait_s(0, 1.0) == pytest.approx(0.1)
    shares.set_throughput(0)
    assert throttle.wait_s(0, 1.0) == 0.0
    assert Throttle(shares, FLUSH, 0.0).wait_s(1 << 40, 0.0) == 0.0
