"""Back-pressure: first the workers get more CPU, then writers are slowed."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from storage.compaction.pressure import (
    GENTLE_FLUSH_PERCENT,
    LEAST_FLUSH_PERCENT,
    compaction_percent,
    delay_s,
    flush_percent,
    gentle_flush_percent,
)
from storage.options import StorageOptions

OPTIONS = StorageOptions("sim")


@pytest.mark.parametrize(
    ("gentle", "percents"), [(2, [2, 2, 15, 100, 100]), (10, [10, 10, 30, 100, 100])]
)
def test_a_flush_in_the_background_uses_little_cpu(gentle: int, percents: list[int]) -> None:
    assert [flush_percent(sealed, gentle, OPTIONS) for sealed in range(5)] == percents


@pytest.mark.parametrize(
    ("cpu_s", "filling_s", "percent"),
    [
        (0.2, 20.0, LEAST_FLUSH_PERCENT),
        (0.3, 10.0, 5),
        (0.6, 7.0, 15),
        (1.2, 2.0, GENTLE_FLUSH_PERCENT),
        (1.2, 0.0, GENTLE_FLUSH_PERCENT),
        (0.0, 0.0, GENTLE_FLUSH_PERCENT),
    ],
)
def test_a_flush_gets_enough_cpu_to_end_before_the_next_memtable_is_full(
    cpu_s: float, filling_s: float, percent: int
) -> None:
    assert gentle_flush_percent(cpu_s, filling_s) == percent


@given(st.floats(0, 100), st.floats(0, 1e6))
def test_the_cpu_share_of_a_flush_stays_within_its_bounds(cpu_s: float, filling_s: float) -> None:
    percent = gentle_flush_percent(cpu_s, filling_s)
    assert LEAST_FLUSH_PERCENT <= percent <= GENTLE_FLUSH_PERCENT


@pytest.mark.parametrize(
    ("tables", "percent"), [(0, 10), (4, 10), (7, 10), (8, 40), (11, 40), (12, 100), (99, 100)]
)
def test_a_compaction_hurries_as_level_0_grows(tables: int, percent: int) -> None:
    assert compaction_percent(tables, OPTIONS) == percent


@pytest.mark.parametrize(
    ("sealed", "tables", "pause_s"),
    [
        (0, 0, 0.0),
        (2, 16, 0.0),
        (3, 0, 0.0025),
        (5, 0, 1 / 240),
        (0, 28, 0.0025),
        (6, 0, 0.05),
        (0, 40, 0.05),
    ],
)
def test_writers_are_slowed_a_little_and_then_fully(
    sealed: int, tables: int, pause_s: float
) -> None:
    assert delay_s(sealed, tables, OPTIONS) == pytest.approx(pause_s)


GENTLE = st.integers(LEAST_FLUSH_PERCENT, GENTLE_FLUSH_PERCENT)


@given(st.integers(0, 20), st.integers(0, 80), GENTLE)
def test_more_waiting_never_means_less_pressure(sealed: int, tables: int, gentle: int) -> None:
    percent = flush_percent(sealed, gentle, OPTIONS)
    for more_sealed, more_tables in ((sealed + 1, tables), (sealed, tables + 1)):
        assert delay_s(more_sealed, more_tables, OPTIONS) >= delay_s(sealed, tables, OPTIONS)
        assert flush_percent(more_sealed, gentle, OPTIONS) >= percent
        assert compaction_percent(more_tables, OPTIONS) >= compaction_percent(tables, OPTIONS)


@given(st.integers(1, 1000), st.integers(0, 1000), GENTLE)
def test_a_flush_gets_a_whole_core_before_writers_are_slowed(
    sealed_max: int, sealed: int, gentle: int
) -> None:
    options = StorageOptions("sim", sealed_memtables_max=sealed_max)
    if delay_s(sealed, 0, options) > 0.0:
        assert flush_percent(sealed, gentle, options) == 100
