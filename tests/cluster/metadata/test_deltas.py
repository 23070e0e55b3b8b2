import pytest
from msgspec.structs import replace

from cluster.metadata.commands import AddMember, ChangeLibraries, MapCommand, Proposal, SetSetting
from cluster.metadata.deltas import (
    Delta,
    DeltaLog,
    DeltaMismatch,
    follow,
)
from cluster.metadata.state_machine import apply_command
from cluster.metadata.values import ClusterMap
from tests.cluster.metadata.maps import first_map, member

COMMANDS: tuple[MapCommand, ...] = (
    AddMember(member(3)),
    SetSetting("", "rejected"),
    SetSetting("name", "value"),
    SetSetting("name", "value"),
    SetSetting("flag", "on"),
)


def logged(first: ClusterMap, *, commands_max: int = 10) -> tuple[ClusterMap, DeltaLog]:
    """The map after the commands above, and what was remembered of them."""
    log, current = DeltaLog(commands_max=commands_max), first
    for number, command in enumerate(COMMANDS):
        before = current
        current, _ = apply_command(current, number, command)
        if current.epoch != before.epoch:
            log.note(before.epoch, Proposal(number, command))
    return current, log


def delta_from(first: ClusterMap, known_epoch: int = 1) -> tuple[ClusterMap, Delta]:
    """The map after the commands, and the delta to it."""
    current, log = logged(first)
    delta = log.delta_since(known_epoch, current)
    assert delta is not None
    return current, delta


def test_a_delta_has_only_commands_that_changed_the_map() -> None:
    first = first_map(2)
    current, delta = delta_from(first)
    assert (delta.from_epoch, delta.to_epoch, len(delta.commands)) == (1, 4, 3)
    assert current.published() == follow(first, delta)


def test_applied_commands_of_a_delta_are_skipped() -> None:
    first = first_map(2)
    current, delta = delta_from(first)
    _, later = delta_from(first, 3)
    middle = follow(
        first,
        replace(
            delta,
            to_epoch=2,
            commands=delta.commands[:1],
            digest=apply_command(first, 0, COMMANDS[0])[0].digest(),
        ),
    )
    assert middle.epoch == 2
    assert current.published() == follow(middle, delta)
    assert current.published() == follow(follow(middle, delta), later)


def test_a_delta_that_does_not_fit_is_noticed() -> None:
    first = first_map(2)
    current, delta = delta_from(first)
    with pytest.raises(DeltaMismatch, match="from epoch 3"):
        follow(first, replace(delta, from_epoch=3))
    with pytest.raises(DeltaMismatch, match="2 commands"):
        follow(first, replace(delta, commands=delta.commands[:2]))
    with pytest.raises(DeltaMismatch, match="another map"):
        follow(replace(first, home_datacenter="dc2"), delta)
    other = replace(first, members=current.members)
    with pytest.raises(DeltaMismatch, match="no change"):
        follow(other, delta)


def test_there_is_no_delta_beyond_the_kept_commands() -> None:
    current, log = logged(first_map(2), commands_max=2)
    assert log.delta_since(1, current) is None
    assert log.delta_since(2, current) is not None
    assert log.delta_since(4, current) is None
    assert log.delta_since(7, current) is None
    assert DeltaLog().delta_since(3, current) is None
    assert log.delta_since(2, replace(current, epoch=9)) is None


@pytest.mark.parametrize("is_followed", [False, True])
def test_few_large_commands_are_kept(is_followed: bool) -> None:
    log, first = DeltaLog(), first_map(2)
    proposal = Proposal(1, ChangeLibraries(b"", {"large": bytes(1_000_000)}))
    for epoch in [*range(1, 10), *range(20, 30)]:
        if is_followed:
            log.note_followed(epoch, Delta(epoch, epoch + 1, (proposal,), first.digest()))
        else:
            log.note(epoch, proposal)
    assert log.delta_since(26, replace(first, epoch=30)) is not None
    assert log.delta_since(25, replace(first, epoch=30)) is None


def test_no_delta_spans_an_installed_snapshot() -> None:
    current, log = logged(first_map(2))
    ahead = replace(current, epoch=20)
    command = SetSetting("name", "later")
    after, _ = apply_command(ahead, 99, command)
    log.note(ahead.epoch, Proposal(99, command))
    assert log.delta_since(19, after) is None
    assert log.delta_since(20, after) is not None


def test_commands_from_before_a_whole_map_are_in_no_delta() -> None:
    current, log = logged(first_map(2))
    held = replace(current, epoch=current.epoch + 5)
    proposal = Proposal(9, SetSetting("later", "yes"))
    newer, _ = apply_command(held, 9, proposal.command)
    log.note_followed(held.epoch, Delta(held.epoch, newer.epoch, (proposal,), newer.digest()))
    assert log.delta_since(held.epoch, newer) is not None
    assert log.delta_since(held.epoch - 1, newer) is None
