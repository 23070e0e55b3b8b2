"""The state machine of the metadata log.

`apply_command` is deterministic and never raises, so all replicas of the log have the same map.
Each change adds 1 to the epoch; a command that is rejected or changes nothing does not. The newest
results are cached by command id, so that a retried command is applied only once.
"""

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from cluster.metadata import (
    commands,
    datacenters,
    failover,
    libraries,
    loss,
    member_changes,
    partition_changes,
    restores,
)
from cluster.metadata.commands import (
    BumpEpoch,
    MapCommand,
    SetSetting,
)
from cluster.metadata.rejection import CommandRejected, require
from cluster.metadata.values import RESULTS_MAX, ClusterMap, CommandResult, RememberedResult

__all__ = ["CommandResult", "apply_command"]

NAME_CHARACTERS_MAX = 64
VALUE_CHARACTERS_MAX = 1024
NAMES_MAX = 256


def apply_command(
    current: ClusterMap, command_id: int, command: MapCommand
) -> tuple[ClusterMap, CommandResult]:
    """Returns the next map and the result. A repeated id gets the cached result."""
    for remembered in current.results:
        if remembered.command_id == command_id:
            return current, remembered.result
    changed, result = _apply(current, command)
    results = (*current.results, RememberedResult(command_id, result))[-RESULTS_MAX:]
    return replace(changed, results=results), result


def _apply(current: ClusterMap, command: MapCommand) -> tuple[ClusterMap, CommandResult]:
    try:
        changed = _with_protocol(_HANDLERS[type(command)](current, command))
    except CommandRejected as rejected:
        return current, CommandResult(False, rejected.text, current.epoch)
    changed = current if changed == current else replace(changed, epoch=current.epoch + 1)
    text = _bump_text(current, changed, command) if isinstance(command, BumpEpoch) else ""
    return changed, CommandResult(True, text, changed.epoch)


def _with_protocol(changed: ClusterMap) -> ClusterMap:
    """Raises the protocol version to the newest one that all members support.

    Rejects the command if a member does not support the version in use.
    """
    in_use = changed.protocol
    common = min((member.protocol_max for member in changed.members.values()), default=in_use)
    require(common >= in_use, f"the node does not support protocol version {in_use}")
    return changed if common == in_use else replace(changed, protocol=common)


def _bump_text(before: ClusterMap, after: ClusterMap, command: BumpEpoch) -> str:
    word = "STILL" if after is before else "BUMPED"
    return f"{word} {after.members[command.node].config_epoch}"


def _set_setting(current: ClusterMap, command: SetSetting) -> ClusterMap:
    _check_name(command.name)
    settings = {n: v for n, v in current.settings.items() if n != command.name}
    if command.value:
        length = len(command.value)
        require(length <= VALUE_CHARACTERS_MAX, f"a value has {length} characters")
        others = libraries.settings_of(current).keys() - {command.name}
        require(len(others) < NAMES_MAX, f"there are {NAMES_MAX} settings already")
        settings[command.name] = command.value
    return replace(current, settings=settings)


def _check_name(name: str) -> None:
    is_name = 0 < len(name) <= NAME_CHARACTERS_MAX and name.isprintable() and " " not in name
    require(is_name, f"a name has 1 to {NAME_CHARACTERS_MAX} characters and no spaces")


# Each handler takes the class of its key, which the type system cannot express.
_HANDLERS: dict[type[MapCommand], Callable[[ClusterMap, Any], ClusterMap]] = {
    commands.AddMember: member_changes.add_member,
    commands.UpdateMember: member_changes.update_member,
    commands.SetMemberState: member_changes.set_member_state,
    commands.SetWeight: member_changes.set_weight,
    commands.RemoveMember: member_changes.remove_member,
    commands.AcceptLoss: loss.accept_loss,
    commands.AcceptLossOfSlots: loss.accept_loss,
    commands.AcceptOldCopy: restores.accept_old_copy,
    commands.ReportCaughtUp: restores.report_caught_up,
    commands.ReplaceMember: member_changes.replace_member,
    commands.SetConfigEpoch: member_changes.set_config_epoch,
    commands.BumpEpoch: member_changes.bump_epoch,
    commands.SetReplicates: member_changes.set_replicates,
    commands.AssignSlots: partition_changes.assign_slots,
    commands.MoveSlots: partition_changes.move_slots,
    commands.ApplyWantedOwners: partition_changes.apply_wanted_owners,
    commands.Unpin: partition_changes.unpin,
    commands.SplitPartitions: partition_changes.split_partitions,
    commands.PlanMoves: partition_changes.plan_moves,
    commands.StartMoves: partition_changes.start_moves,
    commands.CancelMove: partition_changes.cancel_move,
    commands.ReportVoters: partition_changes.report_voters,
    commands.ReportVotersSince: restores.report_voters_since,
    commands.SetSetting: _set_setting,
    commands.ChangeLibraries: libraries.change_libraries,
    commands.SetCopies: datacenters.set_copies,
    commands.SetHome: datacenters.set_home,
    commands.DropCopies: datacenters.drop_copies,
    commands.ContinueFromCopies: failover.continue_from_copies,
}
