"""Serves clients while a script runs for longer than `busy-reply-threshold`.

The script runs inside a tick, so this is a small tick within it. It reads from clients and
listeners, executes their commands (most return BUSY, but SCRIPT KILL works), and sends the replies
immediately. Links to other nodes are not served.

Writes from earlier in the tick are logged only when the tick ends. Clients whose replies may
depend on those writes therefore wait until the script ends.
"""

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from collections.abc import Callable

    from meridian_resp.server.conditions import Conditions
    from meridian_resp.server.io import Io
    from meridian_resp.server.output import Output
    from meridian_resp.server.reactor import Reactor
    from meridian_resp.server.turns import Turns
    from meridian_resp.session.session import Session


class BusyServing:
    """Serves clients during a tick."""

    def __init__(
        self, io: Io, reactor: Reactor, turns: Turns, output: Output, conditions: Conditions
    ) -> None:
        self._io = io
        self._reactor = reactor
        self._turns = turns
        self.output = output
        self._conditions = conditions
        #: Called whenever clients are served, for input that does not come through the reactor.
        self.pollers: list[Callable[[], None]] = []

    def serve(self, client: Session) -> None:
        """Serves all clients except the one whose script is running."""
        output = self.output
        if not self._conditions.is_busy:
            self._conditions.set_busy(True)
        earlier, output.dirty = output.dirty, []
        if not self._reactor.must_hold_replies:
            output.dirty = [session for session in earlier if session is not client]
            earlier = [client] if client.is_dirty else []
        was_dirty, client.is_dirty = client.is_dirty, True
        self._turns.started_s = self._io.monotonic()
        # No client can write during the script. A parked one may want to send SCRIPT KILL.
        pressure_s = self._turns.pressure_s
        self._turns.release_all()
        try:
            self._take_received(client, self._reactor.receive_from_clients())
            for session in output.dirty:
                session.is_dirty = False
                session.outlet.end_tick(session, None)
                if session.backlog and not session.is_held_up:
                    self._turns.queue_to_run(session)
        finally:
            client.is_dirty = was_dirty
            output.dirty = earlier
            self._turns.pressure_s = pressure_s
        for poll in self.pollers:
            poll()

    def _take_received(self, client: Session, ready: set[int]) -> None:
        """Runs the commands of all clients except the one whose script is running.

        This includes input that was read before the script began, unless more of it waits in
        `Session.unparsed` and the socket is not in `ready`. That client may have left, and would
        not notice BUSY.
        """
        received = self._reactor.received
        for _ in range(len(received)):
            session, data = received.popleft()
            if session is client or (session.unparsed and session.fd not in ready):
                received.append((session, data))
            else:
                self._turns.take(session, data)

    def end(self) -> None:
        """Must be called when the script has ended."""
        self._conditions.set_busy(False)
