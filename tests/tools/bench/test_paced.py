"""Normal clients: steady rate, latencies from the moment a request was due."""

import threading

import pytest

from tests.tools.answering_server import answering_server, like_redis
from tools.bench.client import LoadClient
from tools.bench.mixed import normal_packets
from tools.connection import ConnectionLost

PAUSE_S = 0.2


def test_rate_is_kept() -> None:
    """In half a second at 400 per second about 200 requests are sent, all of them timed."""
    with answering_server() as server:
        clients = LoadClient(server.address, 4)
        try:
            result = clients.run_paced(normal_packets(), 400, lambda seconds: seconds < 0.5)
        finally:
            clients.close()
    assert 100 <= result.latencies.total <= 201  # fewer if the process stalls near the end
    assert result.errors == 0


def test_pause_is_charged_to_every_request_that_fell_into_it() -> None:
    answers = 0
    never = threading.Event()

    def answering(command: list[bytes]) -> bytes:
        nonlocal answers
        answers += 1
        if answers == 50:
            never.wait(PAUSE_S)
        return like_redis(command)

    with answering_server(answering) as server:
        clients = LoadClient(server.address, 1)
        try:
            result = clients.run_paced(normal_packets(), 500, lambda seconds: seconds < 0.6)
        finally:
            clients.close()
    assert result.latencies.max_ns >= PAUSE_S * 1e9
    # 100 of the 300 requests were due in the pause, and waited evenly from 200 ms down to 0.
    assert result.latencies.percentile_ns(100 * (1 - 40 / 300)) >= 0.5 * PAUSE_S * 1e9


def test_errors_are_counted() -> None:
    with answering_server(lambda command: b"-ERR no\r\n") as server:
        clients = LoadClient(server.address, 2)
        try:
            result = clients.run_paced(normal_packets(), 200, lambda seconds: seconds < 0.5)
        finally:
            clients.close()
    assert result.errors == result.latencies.total > 0
    assert result.first_error == "ERR no"


def test_a_closed_connection_is_an_error() -> None:
    with answering_server(lambda command: b"") as server:
        clients = LoadClient(server.address, 1)
        try:
            with pytest.raises(ConnectionLost, match="closed a"):
                clients.run_paced(normal_packets(), 200, lambda seconds: seconds < 5)
        finally:
            clients.close()
