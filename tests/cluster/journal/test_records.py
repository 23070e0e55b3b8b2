"""The kinds of records."""

from cluster.journal.records import RecordKind
from tests.tidy.sources import ROOT


def test_the_numbers_on_disk() -> None:
    expected = {
        "CLAIMS": 1,
        "BOOTSTRAP_PREPARED": 2,
        "BOOTSTRAP_COMMITTED": 3,
        "BOOTSTRAP_ABORTED": 4,
        "CLUSTER_JOINED": 5,
        "MAP": 6,
        "RAFT_HARD_STATE": 7,
        "RAFT_ENTRIES": 8,
        "RAFT_SNAPSHOT": 9,
        "RAFT_DROPPED": 10,
        "DETACHED": 12,
    }
    found = {kind.name: kind.value for kind in RecordKind}
    assert {name: found[name] for name in expected} == expected


def test_every_kind_is_documented() -> None:
    text = (ROOT / "docs" / "formats" / "cluster-journal.md").read_text(encoding="utf-8")
    missing = [kind.name for kind in RecordKind if f"\n| {kind.value} | " not in text]
    assert missing == []
