"""Accepting connections; failures of it are survived."""

import errno

import pytest

from meridian_resp.server.listeners import ACCEPTS_PER_TICK
from tests.harness.simulated_server import SimulatedServer

PONG = b"+PONG\r\n"


def test_accept_errors_are_survived(caplog: pytest.LogCaptureFixture) -> None:
    """A connection that can't be accepted is logged once, not at every tick; later ones are."""
    server = SimulatedServer().open()
    server.io.listener.failure = OSError(errno.EMFILE, "Too many open files")
    server.step()
    assert caplog.text.count("could not be accepted") == 1
    server.io.listener.failure = OSError(errno.EMFILE, "Too many open files")
    server.step()
    assert caplog.text.count("could not be accepted") == 1
    server.io.listener.failure = None
    server.node.listeners.accept_again()
    assert server.ask(server.connect(), "PING") == PONG


def test_an_aborted_connection_does_not_delay_the_next() -> None:
    """Linux reports this error for a peer with the source port 0."""
    server = SimulatedServer().open()
    server.io.listener.failure = ConnectionAbortedError()
    assert server.ask(server.connect(), "PING") == PONG


def test_a_tick_accepts_a_bounded_number_of_connections() -> None:
    server = SimulatedServer().open()
    for _ in range(ACCEPTS_PER_TICK + 1):
        server.io.connect()
    server.tick()
    assert len(server.node.registry.by_number) == ACCEPTS_PER_TICK
    server.tick()
    assert len(server.node.registry.by_number) == ACCEPTS_PER_TICK + 1


def test_an_unknown_socket_is_ignored() -> None:
    server = SimulatedServer().open()
    server.node.listeners.accept(12345, 0.0)
    assert not server.node.registry.by_number
