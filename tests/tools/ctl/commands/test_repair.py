"""`meridian-ctl repair` succeeds only when it has seen equal copies."""

from __future__ import annotations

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
    return [line.text for line in repair(Answers(*answers), [7], pace)]


def test_it_waits_for_the_repair() -> None:
    assert run(WRONG, Comparison(), *[MISSING] * 8, EQUAL) == [
        "partition 7: damaged or different on db3",
        "all copies of 1 partition are equal; 1 repaired",
    ]


@pytest.mark.parametrize("answer", [WRONG, MISSING, Comparison(), Comparison(disputed=("a", "b"))])
def test_it_fails_if_the_copies_do_not_become_equal(answer: Comparison) -> None:
    with pytest.raises(Failure, match="not known to be equal"):
        run(answer)
