"""`meridian-ctl repair` succeeds only when it has seen equal copies."""

import itertools
from collections.abc import Callable
from types import SimpleNamespace

import msgspec
import pytest

from cluster.replication.messages import Comparison
from tools.ctl.cluster import ClusterMap, Document
from tools.ctl.commands.repair import repair
from tools.ctl.output import Failure
from tools.ctl.progress import Pace

EQUAL = Comparison(equal=("a", "b", "c"))
WRONG = Comparison(equal=("a", "b"), wrong=("c",))
MISSING = Comparison(equal=("a", "b"), missing=("c",))


class Answers:
    """A cluster that repeats its last answer."""

    def __init__(self, *answers: Comparison) -> None:
        self._answers = list(answers)

    def document(self, question: str, *_: int) -> Document:
        if question == "MAP":
            value = ClusterMap(
                cluster="", epoch=1, home_datacenter="", replicas=3, partitions=[],
                names={"c": "db3"}, unowned="",
            )  # fmt: skip
        else:
            value = self._answers.pop(0) if self._answers[1:] else self._answers[0]
        return Document(msgspec.json.encode(value).decode())


def run(*answers: Comparison) -> list[str]:
    pauses: list[float] = []
    pace = Pace(sleep=pauses.append, clock=lambda: sum(pauses))
    return [line.text for line in repair(Answers(*answers), [7], pace) if not line.is_progress]


def test_it_waits_for_the_repair() -> None:
    assert run(WRONG, Comparison(), *[MISSING] * 8, EQUAL) == [
        "partition 7: damaged or different on db3",
        "a node whose copy was different may have left DIR/safety-copy-N, which you must remove"
        " later",
        "all copies of 1 partition are equal; 1 repaired",
    ]


@pytest.mark.parametrize("answer", [WRONG, MISSING, Comparison(), Comparison(disputed=("a", "b"))])
def test_it_fails_if_the_copies_do_not_become_equal(answer: Comparison) -> None:
    with pytest.raises(Failure, match="not known to be equal"):
        run(answer)


class Scripted:
    """A cluster with a clock. `compare` gives the result for a partition."""

    def __init__(self, compare: Callable[[int], Comparison], compare_s: float = 0.0) -> None:
        self.partitions = [7]
        self._compare, self._compare_s, self._now = compare, compare_s, 0.0

    def document(self, question: str, number: int = 0) -> SimpleNamespace:
        assert self._now < 1000, "the repair does not end"
        if question == "MAP":
            partitions = [SimpleNamespace(partition=n) for n in self.partitions]
            value = SimpleNamespace(partitions=partitions, names={"c": "db3"})
        else:
            self._sleep(self._compare_s)
            value = self._compare(number)
        return SimpleNamespace(shaped=lambda _: value)

    def _sleep(self, seconds: float) -> None:
        self._now += seconds

    def run(self) -> list[str]:
        pace = Pace(sleep=self._sleep, clock=lambda: self._now)
        return [line.text for line in repair(self, [], pace)]


def test_it_ends_although_the_findings_keep_changing() -> None:
    answers = itertools.cycle([MISSING, Comparison(), Comparison(("b", "a"), missing=("c",))])
    with pytest.raises(Failure, match="not known to be equal"):
        Scripted(lambda _: next(answers)).run()


def test_it_asks_again_if_the_leader_fails_during_a_long_comparison() -> None:
    answers = iter([Comparison(), EQUAL])
    assert "are equal" in Scripted(lambda _: next(answers), compare_s=60).run()[-1]


@pytest.mark.parametrize(("compare_s", "shown"), [(0.01, []), (1, [2, 4]), (60, [1, 2, 3, 4])])
def test_a_long_comparison_shows_its_progress(compare_s: float, shown: list[int]) -> None:
    cluster = Scripted(lambda _: EQUAL, compare_s)
    cluster.partitions = [1, 2, 3, 4]
    assert [text.partition("] ")[2] for text in cluster.run()[:-1]] == [
        f"comparing: {count} of 4 partitions found equal" for count in shown
    ]


def test_it_compares_partitions_that_are_split_off_meanwhile() -> None:
    """The wrong records of partition 7 are in partition 8 afterwards."""
    answers = {7: [WRONG, EQUAL], 8: [WRONG, EQUAL]}

    def compare(number: int) -> Comparison:
        cluster.partitions = [7, 8]
        return answers[number].pop(0)

    cluster = Scripted(compare)
    assert cluster.run()[-1] == "all copies of 2 partitions are equal; 2 repaired"
