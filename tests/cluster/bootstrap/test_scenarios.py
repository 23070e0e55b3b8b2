"""Runs the files in tests/scenarios/bootstrap."""

from pathlib import Path

import pytest

from tests.scenario import runner
from tests.scenario.verbs_bootstrap import BootstrapScenario
from tests.tidy.sources import ROOT

FILES = sorted((ROOT / "tests" / "scenarios" / "bootstrap").glob("*.txt"))


@pytest.mark.parametrize("path", FILES, ids=lambda path: path.stem)
def test_scenario(path: Path) -> None:
    runner.check(path, runner.verbs_of(BootstrapScenario()))


def test_there_are_scenarios() -> None:
    assert len(FILES) >= 20
