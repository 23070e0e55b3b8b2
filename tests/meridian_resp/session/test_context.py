from __future__ import annotations

import inspect

import pytest

from meridian_resp.server.node import Node
from meridian_resp.session.context import ServerPort
from tests.harness.fake_server import FakeServer
from tests.harness.simulated_server import SimulatedServer

METHODS = sorted(
    name
    for name, member in vars(ServerPort).items()
    if inspect.isfunction(member) and not name.startswith("_")
)


@pytest.mark.parametrize("name", METHODS)
def test_the_port_is_the_same_on_the_node_and_in_tests(name: str) -> None:
    port = getattr(ServerPort, name)
    for implementation in (Node, FakeServer):
        found = getattr(implementation, name)
        assert list(inspect.signature(found).parameters) == list(
            inspect.signature(port).parameters
        )
        assert inspect.iscoroutinefunction(found) == inspect.iscoroutinefunction(port)


def test_the_port_is_narrow() -> None:
    """Every method costs each implementation; more than this wants a port of its own."""
    assert 20 <= len(METHODS) <= 30


def test_all_commands_of_a_tick_see_one_time() -> None:
    server = SimulatedServer().open()
    client = server.connect()
    server.io.reading_s = 0.5
    reply = server.ask(client, "TIME", "TIME")
    assert reply[: len(reply) // 2] == reply[len(reply) // 2 :]


def test_commands_see_the_database_of_their_session() -> None:
    server = SimulatedServer().open()
    client, other = server.connect(), server.connect()
    reply = server.ask(client, "SET a 0", "SELECT 5", "SET a 5", "GET a")
    assert reply == b"+OK\r\n+OK\r\n+OK\r\n$1\r\n5\r\n"
    assert server.ask(other, "GET a") == b"$1\r\n0\r\n"
