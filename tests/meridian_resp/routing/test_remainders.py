"""What clients get from a replica that has only the records from before a split, or its map."""

import pytest
import trio
from trio.abc import Clock

from cluster.overview import Overview
from cluster.replication import installs
from tests.harness.fake_cluster import node_id
from tests.harness.joined_servers import JoinedServers, joined
from tests.meridian_resp.routing.test_disk_space import MANY, fill, follow, save
from tests.sim.datacenter_servers import reports_of


@pytest.mark.parametrize("is_loss_accepted", [False, True])
async def test_a_remainder_answers_only_at_one_until_a_loss_is_accepted(
    is_loss_accepted: bool, autojump_clock: Clock, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with joined(4, replication_backlog_mb=0) as servers:
        maps, key = await fill(servers), MANY[0]
        servers.kill(3)
        maps.split(1)
        maps.move(part := max(maps.newest.partitions), map(node_id, (2, 3, 4)))
        await follow(servers, maps)
        assert await servers.ask(1, f"DEL {key}") == 1
        await save(servers)
        for number in (2, 4):
            servers.kill(number)
        await servers.start(3)
        await follow(servers, maps)
        servers.kill(3, loses_power=True)
        await servers.start(3)
        assert servers[3].serving.replicas.core.groups[part].log.last_term == 0
        assert await servers.ask(3, f"CONSISTENCY ONE GET {key}") == "1"
        for command in (f"GET {key}", f"CONSISTENCY ONE SET {key} 2"):
            assert (await servers.ask(3, command)).startswith(("NOQUORUM", "CLUSTERDOWN"))
        if is_loss_accepted:
            maps.change(removed=(node_id(2), node_id(4)))
            for number in maps.newest.partitions:
                maps.move(number, map(node_id, (3, 1)))
        else:
            with monkeypatch.context() as patch:
                patch.setattr(installs, "has_room", lambda *_: False)
                for number in (2, 4):
                    await servers.start(number)
                await trio.sleep(5)
                assert servers[3].serving.replicas.core.groups[part].log.last_term == 0
                assert await servers.ask(3, f"CONSISTENCY ONE EXISTS {key}") == 0  # forwarded
        await follow(servers, maps)
        for level in ("ONE", "QUORUM"):
            assert await servers.ask(3, f"CONSISTENCY {level} EXISTS {key}") == is_loss_accepted


async def test_a_split_that_the_map_lacks_is_logged_and_shown(
    servers: JoinedServers, autojump_clock: Clock, caplog: pytest.LogCaptureFixture
) -> None:
    maps = await fill(servers)
    maps.split(1)
    await follow(servers, maps)
    servers.set_map(maps.all[0])
    await trio.sleep(10)
    assert "1 of 3 partitions have a split that this node's map lacks (1)" in caplog.text
    overview = Overview(maps.all[0], maps.all[0].members, reports_of(servers))
    assert overview.unserved() == ["1 of 3 partitions have no leader and are not served: 1"]
