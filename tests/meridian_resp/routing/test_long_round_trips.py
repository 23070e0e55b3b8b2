"""A cluster works although its messages take hundreds of milliseconds."""

import pytest
import trio
from trio.testing import MockClock

from tests.harness.joined_servers import joined
from tests.meridian_resp.routing.test_slow_disks import PARTITIONS, count_served


@pytest.mark.parametrize(
    ("timeout_ms", "round_trip_s", "within_s"), [(1000, 0.8, 9), (4000, 0.8, 5), (4000, 1.6, 10)]
)
async def test_partitions_get_leaders_after_the_loss_of_a_node(
    autojump_clock: MockClock, timeout_ms: int, round_trip_s: float, within_s: int
) -> None:
    async with joined(partitions=PARTITIONS, election_timeout_ms=timeout_ms) as servers:
        servers.latency = lambda: round_trip_s / 2
        await trio.sleep(2)
        servers.kill(1)
        await trio.sleep(within_s)
        assert count_served(servers) == PARTITIONS


async def test_each_call_of_scan_ends_soon(autojump_clock: MockClock) -> None:
    async with joined(partitions=PARTITIONS) as servers:
        client, keys = servers.connect(1), [f"k{number}" for number in range(20)]
        assert await client.ask("MSET " + " ".join(f"{key} v" for key in keys)) == "OK"
        servers.latency = lambda: 0.1
        cursor, found = "", []
        while cursor != "0":
            with trio.fail_after(1.5):
                cursor, some = await client.ask(f"SCAN {cursor or 0} COUNT 1000")
            found += some
        assert sorted(found) == sorted(keys)
