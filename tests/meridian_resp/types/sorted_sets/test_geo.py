"""Geo searches with many results. compat_tests compares their replies with those of Redis."""

import cProfile
import random

import pytest

from tests.harness.simulated_server import SimulatedServer, line

AREA = "FROMLONLAT 10 50 BYRADIUS 500 km"


@pytest.mark.parametrize(
    "search",
    [
        f"GEOSEARCH k {AREA}",
        f"GEOSEARCH k {AREA} DESC WITHCOORD",
        f"GEOSEARCH k {AREA} COUNT 10",
        f"GEOSEARCHSTORE result k {AREA} STOREDIST",
    ],
)
def test_no_tick_of_a_search_grows_with_the_number_of_results(search: str) -> None:
    def most_calls_in_a_tick(members: int) -> int:
        server, rng, most = SimulatedServer().open(), random.Random(1), 0
        client = server.connect(buffer_bytes=1 << 24)
        points = [f"{10 + rng.random()} {50 + rng.random()} m{n}" for n in range(members)]
        server.ask(client, f"GEOADD k {' '.join(points)}")
        client.send(line(search))
        while not (reply := client.take()):
            with cProfile.Profile() as profile:
                server.tick()
            most = max(most, sum(entry.callcount for entry in profile.getstats()))
        assert reply.startswith((b"*10\r\n", b"*%d\r\n" % members, b":%d\r\n" % members))
        return most

    assert most_calls_in_a_tick(12_000) < 1.5 * most_calls_in_a_tick(2000)
