"""A change of the libraries, and the wait until all live members have it."""

import pytest

from cluster.metadata.commands import SetSetting
from cluster.metadata.libraries import OUTDATED, command_for, libraries_of
from cluster.options import NodeLimits
from cluster.requests import AnnounceEpoch, AwaitShared
from tests.cluster.control.calm_world import formed, map_of

LIBRARIES = {"a": bytes(range(256))}


def test_all_live_members_have_an_announced_change() -> None:
    world = formed(7)
    *live, crashed = world.machines
    world.world.crash(crashed, "kept")
    world.run(3.0)
    done = world.must(live[0], command_for({}, LIBRARIES))
    world.must(live[0], AnnounceEpoch(done.epoch))
    assert [libraries_of(map_of(each)) for each in live] == 6 * [LIBRARIES]
    assert OUTDATED in world.refused(live[1], command_for({}, {"b": b"code"}))
    assert "no spaces" in world.refused(live[1], SetSetting("library a", ""))


@pytest.mark.parametrize("witness", [0, 1])
def test_a_change_is_not_reported_as_in_use_while_a_member_is_busy(witness: int) -> None:
    world = formed()
    first, _, busy = world.machines
    world.world.occupy(busy, 60, [world.machines[witness]])
    world.run_until(lambda: len(first.state.live_members()) == 2, 30.0)
    done = world.must(first, command_for({}, LIBRARIES))
    assert "does not use it yet" in world.refused(first, AnnounceEpoch(done.epoch))
    world.run(busy.paused_until - world.network.now - 2)
    world.must(first, AnnounceEpoch(done.epoch))
    assert libraries_of(map_of(busy)) == LIBRARIES


def test_a_busy_member_delays_no_dump_and_no_change_after_its_death() -> None:
    world = formed()
    first, _, busy = world.machines
    world.world.occupy(busy, 600, [first])
    world.run_until(lambda: len(first.state.live_members()) == 2, 30.0)
    began = world.network.now
    world.must(first, AwaitShared("library"))
    assert world.network.now - began < 1
    world.world.crash(busy, "kept")
    world.must(first, AnnounceEpoch(map_of(first).epoch))
    assert 2 < world.network.now - began < 6


def test_a_live_member_with_an_unshared_index_is_named() -> None:
    world = formed()
    first, second, third = world.machines
    third.data.unshared_nouns = ("index",)
    assert world.must(first, AwaitShared("library")).text == ""
    for machine in (first, third):
        text = world.refused(machine, AwaitShared("index"))
        assert text.startswith("TRYAGAIN") and "has not added each index" in text
    label = map_of(first).members[third.state.own_id].label
    world.world.crash(third, "kept")
    assert world.must(second, AwaitShared("index")).text == label
    world.run(60.0)
    assert len(second.state.live_members()) == 2
    assert world.must(second, AwaitShared("index")).text == label


def test_a_live_member_that_cannot_be_reached_is_left_out() -> None:
    """Gossip reaches it through the third node, so it is never declared dead."""
    world = formed()
    first, second, _ = world.machines
    world.network.blocked |= {(0, 1), (1, 0)}
    world.run(20.0)
    assert len(first.state.live_members()) == 3
    began = world.network.now
    world.must(first, AwaitShared("library"))
    world.must(second, AwaitShared("library"))
    assert world.network.now - began < 8


def test_a_node_waits_for_the_map_with_what_another_has_shared() -> None:
    world = formed(7)
    for number, machine in enumerate(world.machines[1:]):
        before = libraries_of(map_of(world.machines[0]))
        world.must(world.machines[0], command_for(before, {"a": b"%d" % number}))
        world.must(machine, AwaitShared("library"))
        assert libraries_of(map_of(machine)) == {"a": b"%d" % number}


def test_a_missing_epoch_is_reported_before_the_request_times_out() -> None:
    world = formed()
    began = world.network.now
    assert "does not use it yet" in world.refused(world.machines[0], AnnounceEpoch(1000))
    assert world.network.now - began < NodeLimits().request_timeout_s - 1
