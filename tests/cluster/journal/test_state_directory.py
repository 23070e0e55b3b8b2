"""Identity and journal together."""

import errno
import itertools
from pathlib import Path
from random import Random

import pytest

from cluster.journal.identity_file import read_identity
from cluster.journal.records import Record, RecordKind
from cluster.journal.state_directory import (
    OpenedState,
    cluster_files,
    open_state,
    renew_state,
)
from storage.errors import CorruptionError
from tests.harness.crashable_files import MODES, CrashableFileSystem, SimulatedCrash
from tests.harness.failing_files import FailWhile, crash_at
from tests.harness.recorded_syncs import RecordedSyncs

VOTE = Record(RecordKind.RAFT_HARD_STATE, b"term 1")
AWAY = Record(RecordKind.DETACHED, b"")


def told(state: OpenedState) -> tuple[Record, ...]:
    """What the cores have written, without the starts."""
    return tuple(record for record in state.records if record.kind is not RecordKind.STARTED)


def starts(state: OpenedState) -> list[int]:
    """The nonces of the starts before this one."""
    records = [record for record in state.records if record.kind is RecordKind.STARTED]
    return [int.from_bytes(record.payload, "big") for record in records]


def start_and_vote(files: CrashableFileSystem, seed: int) -> OpenedState:
    """Starts the node and makes a vote durable."""
    state = open_state(files, Random(seed))
    state.journal.append([VOTE])
    state.journal.sync()
    return state


def test_a_restart_finds_id_and_records() -> None:
    files = CrashableFileSystem()
    first = start_and_vote(files, 1)
    second = open_state(files, Random(2))
    assert told(first) == () and told(second) == (VOTE,)
    assert second.identity.node == first.identity.node
    assert second.identity.generation.number == 2


def test_each_start_is_remembered_by_the_next_ones() -> None:
    files = CrashableFileSystem()
    nonces = [open_state(files, Random(seed)).identity.generation.nonce for seed in range(3)]
    state = open_state(files, Random(3))
    assert starts(state) == nonces
    renewed = renew_state(files, state.records, Random(4), former=state.identity)
    assert starts(renewed) == [*nonces, state.identity.generation.nonce]
    assert starts(renew_state(files, [], Random(5))) == []


def test_an_identity_without_its_journal_is_refused() -> None:
    files = CrashableFileSystem()
    state = start_and_vote(files, 1)
    files.unlink(state.journal.name)
    with pytest.raises(CorruptionError, match=r"cluster/journal_\*\.log .* votes"):
        open_state(files, Random(2))


def test_a_journal_without_its_identity_is_refused() -> None:
    files = CrashableFileSystem()
    start_and_vote(files, 1)
    files.unlink("node")
    with pytest.raises(CorruptionError, match="cluster/node is damaged: it is missing"):
        open_state(files, Random(2))


def test_a_renewed_node_has_a_new_id_and_no_old_records() -> None:
    files = CrashableFileSystem()
    former = start_and_vote(files, 1)
    fresh = renew_state(files, [AWAY], Random(2))
    assert fresh.identity.node != former.identity.node
    assert fresh.identity.generation.number == 1
    assert files.names() == [fresh.journal.name, "node"]
    fresh.journal.append([VOTE])
    fresh.journal.sync()
    again = open_state(files, Random(3))
    assert again.identity.node == fresh.identity.node
    assert told(again) == (AWAY, VOTE)
    assert files.names() == [again.journal.name, "node"]


@pytest.mark.parametrize("operation", ["append", "sync", "rename", "sync_dir"])
@pytest.mark.parametrize("count", [1, 2])
def test_a_renewal_that_failed_is_tried_again(operation: str, count: int) -> None:
    files = CrashableFileSystem()
    former = start_and_vote(files, 1)
    calls = [0]

    def fail_once(number: int, called: str, name: str) -> None:
        calls[0] += called == operation
        if called == operation and calls[0] == count:
            raise OSError(errno.EIO, "Input/output error")

    files.on_call = fail_once
    with pytest.raises(OSError, match="Input/output"):
        renew_state(files, [AWAY], Random(2))
    files.on_call = None
    for mode in MODES:
        found = open_state(files.crash_clone(Random(1), mode), Random(4))
        is_former = found.identity.node == former.identity.node
        assert told(found) == ((VOTE,) if is_former else (AWAY,))
    fresh = renew_state(files, [AWAY], Random(3))
    found = open_state(files.crash_clone(Random(1), "dropped"), Random(4))
    assert found.identity.node == fresh.identity.node and told(found) == (AWAY,)


def test_a_repeated_renewal_remembers_the_start_that_was_in_use() -> None:
    files = CrashableFileSystem()
    used = open_state(files, Random(1)).identity

    def has_new_identity(operation: str, name: str) -> bool:
        return operation == "sync_dir" and next(calls) == 2

    calls = itertools.count(1)
    files.on_call = FailWhile(errno.EIO, has_new_identity)
    with pytest.raises(OSError, match="Input/output"):
        renew_state(files, [], Random(2), former=used)
    assert read_identity(files) != used
    assert starts(renew_state(files, [], Random(3), former=used)) == [used.generation.nonce]


def test_crash_at_every_call_of_two_starts_and_a_renewal() -> None:
    number, is_over = 0, False
    while not is_over:
        number += 1
        files = CrashableFileSystem()
        files.on_call = crash_at(number)
        voted = ""
        try:
            voted = start_and_vote(files, 1).identity.node
            open_state(files, Random(2))
            renew_state(files, [AWAY], Random(3))
            is_over = True
        except SimulatedCrash:
            files.on_call = None
        for mode in MODES:
            clone = files.crash_clone(Random(number), mode)
            state = open_state(clone, Random(4))
            if voted:
                is_former = state.identity.node == voted
                assert told(state) == ((VOTE,) if is_former else (AWAY,)), (number, mode)
                assert is_former or number > 20
            assert told(open_state(clone, Random(5))) == told(state)
    assert number > 30


def test_the_directory_is_made(tmp_path: Path) -> None:
    files = cluster_files(str(tmp_path))
    open_state(files, Random(1))
    assert (tmp_path / "cluster" / "node").read_text().startswith("meridian-node 1\nid ")


def test_the_state_in_a_replaced_directory_is_not_overwritten(tmp_path: Path) -> None:
    data = tmp_path / "data"
    files = cluster_files(str(data))
    open_state(files, Random(1))
    data.rename(tmp_path / "moved")
    open_state(cluster_files(str(data)), Random(2))
    with pytest.raises(OSError, match="moved or removed"):
        renew_state(files, [VOTE], Random(3))


@pytest.mark.parametrize("mode", MODES)
def test_a_power_failure_right_after_a_start_keeps_the_earlier_start(mode: str) -> None:
    files = CrashableFileSystem()
    nonces = [open_state(files, Random(seed)).identity.generation.nonce for seed in range(2)]
    assert starts(open_state(files.crash_clone(Random(1), mode), Random(2))) == nonces


def test_a_directory_that_a_killed_start_has_created_becomes_durable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "cluster").mkdir()
    syncs = RecordedSyncs(monkeypatch)
    cluster_files(str(tmp_path))
    assert ["cluster"] in syncs.names(tmp_path)
