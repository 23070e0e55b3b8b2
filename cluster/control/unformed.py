"""Requests to a node that is in no cluster yet: claims and contacts."""

from __future__ import annotations

from cluster.bootstrap import events as birth_events
from cluster.control import requests as r
from cluster.control.parts import Parts
from cluster.identity import NodeId

#: For so long a contact that was forgotten by hand is not taken up again, as in Redis.
FORGOTTEN_CONTACT_S = 60.0
NO_CLUSTER_TEXT = "ERR this node is in no cluster yet; CLUSTER MEET it with another node first"


def ask_unformed(parts: Parts, token: int, request: r.Request) -> None:
    """Do what a request asks of an unformed node, or refuse it."""
    bootstrap, now = parts.bootstrap, parts.now
    match request:
        case r.AddSlots(slots):
            bootstrap.handle(birth_events.ClaimSlots(token, slots), now)
        case r.DelSlots(slots):
            bootstrap.handle(birth_events.UnclaimSlots(token, slots), now)
        case r.FlushSlots():
            bootstrap.handle(birth_events.UnclaimSlots(token, None), now)
        case r.SetConfigEpoch(config_epoch):
            bootstrap.handle(birth_events.SetClaimEpoch(token, config_epoch), now)
        case r.Form():
            bootstrap.handle(birth_events.FormNow(token), now)
        case r.Forget(node):
            _forget(parts, token, node)
        case _:
            parts.answer(token, r.RequestRefused(NO_CLUSTER_TEXT))


def _forget(parts: Parts, token: int, node: NodeId) -> None:
    if parts.swim.member(node) is None:
        parts.answer(token, r.RequestRefused(f"ERR Unknown node {node}"))
        return
    parts.swim.remove(node, parts.now, quarantine_s=FORGOTTEN_CONTACT_S)
    parts.answer(token, r.Done())
