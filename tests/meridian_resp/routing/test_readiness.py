"""After a lost disk, a worker is ready only when the other workers of its machine have copies."""

import pytest
from attrs import evolve
from msgspec.structs import replace
from trio.abc import Clock

from cluster.membership.messages import MemberStatus
from meridian_resp.server.http_wiring import Readiness
from tests.harness.fake_cluster import member, node_id
from tests.harness.joined_servers import KEYS, JoinedServers


@pytest.mark.parametrize("is_join_known", [True, False], ids=["new_gossip", "old_gossip"])
async def test_a_worker_waits_for_another_live_one(
    servers: JoinedServers, autojump_clock: Clock, is_join_known: bool
) -> None:
    """Server 4 is on the machine of server 1, and has the name but not the copies of server 3."""
    members = dict(servers.map.members)
    for number, name in (1, "first"), (3, "second"), (4, "second"):
        members[node_id(number)] = replace(members[node_id(number)], machine="m", name=name)
    servers.set_map(replace(servers.map, epoch=servers.map.epoch + 1, members=members))
    for key in KEYS.values():
        assert await servers.ask(1, f"CONSISTENCY ALL SET {key} 1") == "OK"
    first = servers[1]
    first.node.settings.workers = 2
    other = evolve(member(4), cluster=servers.map.cluster if is_join_known else None)
    readiness = Readiness(first.node)

    first.cluster.views = [member(1), other]
    (reason,) = readiness.reasons()
    assert "the name or the address of second" in reason

    first.cluster.views = [member(1), member(4, MemberStatus.DEAD)]
    assert not readiness.reasons()
