"""Converts a request to a member of a cluster into a command of the map."""

from __future__ import annotations

from typing import Final

from cluster.control import requests as r
from cluster.identity import NodeId
from cluster.metadata import commands as c
from cluster.metadata.values import MemberState

UNASSIGN_TEXT: Final = (
    "ERR Slots of a cluster cannot be unassigned, because their keys would be lost. "
    "CLUSTER SETSLOT <slot> NODE <node-id> moves a slot with its keys"
)


def wanted_by(request: r.Request, own: NodeId) -> c.MapCommand | r.RequestRefused:
    """Return the command for a request, or the reason why there is none.

    Raises:
        TypeError: this request is not about the map.
    """
    match request:
        case r.AddSlots(slots):
            return c.AssignSlots(own, slots)
        case r.DelSlots() | r.FlushSlots():
            return r.RequestRefused(UNASSIGN_TEXT)
        case r.MoveSlots(slots, node):
            return c.MoveSlots(slots, node)
        case r.Form():
            return r.RequestRefused("ERR this node is in a cluster already")
        case r.SetConfigEpoch():
            return r.RequestRefused(
                "ERR The user can assign a config epoch only when the "
                "node does not know any other node."
            )
        case _:
            return _plain_command(request, own)


def _plain_command(request: r.Request, own: NodeId) -> c.MapCommand:
    match request:
        case r.BumpEpoch():
            return c.BumpEpoch(own)
        case r.Replicate(node):
            return c.SetReplicates(own, node)
        case r.Forget(node):
            return c.RemoveMember(node)
        case r.Drain(node):
            return c.SetMemberState(node, MemberState.DRAINING)
        case r.Activate(node):
            return c.SetMemberState(node, MemberState.ACTIVE)
        case r.Decommission(node):
            return c.SetMemberState(node, MemberState.LEAVING)
        case r.AcceptOldCopy(node):
            return c.AcceptOldCopy(node)
        case r.Replace(old, new):
            return c.ReplaceMember(old, new)
        case r.SetWeight(node, weight):
            return c.SetWeight(node, weight)
        case r.SetSetting(name, value):
            return c.SetSetting(name, value)
        case r.Unpin(slots):
            return c.Unpin(slots)
        case r.CancelMove(partition):
            return c.CancelMove(partition)
        case c.ReportVoters():
            return request
        case _:
            raise TypeError(f"not a request about the map: {request!r}")
