"""Detects a second process with this node's id, started from a copy of the data directory.

Gossip cannot tell a copy from a node that has moved to a new address. So the new process connects
to the old address, and serves nothing meanwhile. If a process with the same id answers there, the
new one stops. The new process resumes serving if the connection fails, or after `dispute_s`.

A copy that can reach no other node is not detected. Nor is a copy of the only member that starts
before the original.
"""

import logging

from cluster.control_state import ControlState
from cluster.identity import Endpoint
from cluster.membership.events import IdentityConflict
from cluster.transport.messages import NodeStateRequest


class Duplicates:
    def __init__(self, state: ControlState) -> None:
        self._state = state
        self._probed: Endpoint | None = None
        self._expires_at = 0.0
        #: Where a process with this node's id last answered.
        self._duplicate: Endpoint | None = None

    def deadline(self) -> float | None:
        return None if self._probed is None else self._expires_at

    def on_deadline(self, now: float) -> None:
        self._set_probed(None)

    def on_conflict(self, conflict: IdentityConflict) -> None:
        state, other = self._state, conflict.claimed_endpoint
        if conflict.node != state.own_id:
            state.outbox.log(
                logging.WARNING,
                f"Node {conflict.node} has started at {other}, and is ignored until its process "
                f"at {conflict.held_endpoint} is found dead. If that one still runs, the data "
                "directory was copied: stop the copy",
            )
            return
        if state.map is not None:
            # Only the process that the map records can displace this one.
            start = state.map.members[state.own_id].start
            is_recorded = conflict.claimed_generation.nonce == start != state.generation.nonce
            if not is_recorded or other == state.endpoint:
                return
        if other == self._duplicate:
            self._stop(other)
            return
        state.outbox.log(
            logging.WARNING,
            f"The cluster knows this node at {other}. It accepts the new address when it finds "
            "the process there dead",
        )
        self._expires_at = state.now + state.options.dispute_s
        self._set_probed(other)
        state.outbox.send(other, NodeStateRequest(0))  # the handshake reveals the peer's id

    def link_failed(self, endpoint: Endpoint, *, is_duplicate: bool) -> None:
        if is_duplicate:
            self._duplicate = endpoint
            # A copy of the only voter must not wait for gossip: it would elect itself.
            if endpoint == self._probed or self._state.is_unverified:
                self._stop(endpoint)
        elif endpoint == self._probed:
            self._set_probed(None)

    def _set_probed(self, endpoint: Endpoint | None) -> None:
        state, self._probed = self._state, endpoint
        if state.is_disputed != (endpoint is not None):
            state.is_disputed = endpoint is not None
            state.publish_map()

    def _stop(self, endpoint: Endpoint) -> None:
        self._state.stop(
            f"another process, at {endpoint}, has this node's id {self._state.own_id}: was the "
            "data directory copied? If this directory is the copy, start with an empty "
            "directory. If it is the original, stop the other process first"
        )
