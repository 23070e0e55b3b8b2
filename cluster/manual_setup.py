"""Lets CLUSTER ADDSLOTS, MEET and REPLICATE set up a cluster, whatever the pauses between them.

In Redis, these commands change the node's own view, so scripts send them as soon as the nodes know
each other. Here they change the map, which a node gets a little later.
"""

import logging
from collections.abc import Callable
from typing import Final

from attrs import frozen

from cluster.control_state import ControlState
from cluster.metadata.commands import AssignSlots, SetReplicates
from cluster.metadata.values import ClusterMap
from cluster.requests import Answer, Request, RequestRefused
from cluster.slots import SlotSet

#: Below `NodeLimits.request_timeout_s`, so that the client gets the reason for a refusal.
_DELAY_MAX_S: Final = 10.0


@frozen
class _Delayed:
    request_id: int
    request: Request
    until: float


class ManualSetup:
    """Delays requests that come too early, and proposes a claim that the initial map lacks."""

    def __init__(self, state: ControlState, run: Callable[[int, Request], None]) -> None:
        self._state = state
        self._run = run
        self._delayed: list[_Delayed] = []

    def request(self, request_id: int, request: Request) -> None:
        if self._is_early(request):
            self._delayed.append(_Delayed(request_id, request, self._state.now + _DELAY_MAX_S))
        else:
            self._run(request_id, request)

    def deadline(self) -> float | None:
        state = self._state
        if state.bootstrap.late_claim and state.map is not None:
            return state.now
        return min(map(self._due_at, self._delayed)) if self._delayed else None

    def on_deadline(self, now: float) -> None:
        state = self._state
        if state.bootstrap.late_claim and state.map is not None:
            claimed, state.bootstrap.late_claim = state.bootstrap.late_claim, SlotSet()
            self._propose_claim(claimed, state.map)
        for delayed in [one for one in self._delayed if self._due_at(one) <= now]:
            self._delayed.remove(delayed)
            self._run(delayed.request_id, delayed.request)

    def _due_at(self, delayed: _Delayed) -> float:
        return delayed.until if self._is_early(delayed.request) else self._state.now

    def _is_early(self, request: Request) -> bool:
        state = self._state
        if isinstance(request, AssignSlots):
            return state.map is None and state.bootstrap.is_busy
        if not isinstance(request, SetReplicates) or request.master is None:
            return False
        is_member = state.map is not None and request.master in state.map.members
        return not is_member and request.master in [it.node for it in state.live_members()]

    def _propose_claim(self, claimed: SlotSet, current: ClusterMap) -> None:
        state = self._state
        wanted = SlotSet.union(current.wanted_owners.values())
        free = (claimed & current.unassigned_slots()) - wanted
        if ignored := len(claimed - free):
            text = f"Ignoring {ignored} claimed slots that the cluster has assigned already"
            state.outbox.log(logging.INFO, text)

        def on_answer(answer: Answer) -> None:
            if isinstance(answer, RequestRefused):
                state.outbox.log(
                    logging.WARNING,
                    f"The claimed slots {free} may be unassigned: {answer.text}. "
                    "Check CLUSTER NODES, and repeat CLUSTER ADDSLOTS",
                )

        if free:
            state.propose_own(AssignSlots(state.own_id, free), on_answer)
