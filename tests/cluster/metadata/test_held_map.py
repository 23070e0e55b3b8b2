"""The map that a node shows: it only grows, and others are told what leads to it."""

from __future__ import annotations

import uuid

from msgspec.structs import replace

from cluster.identity import ClusterId
from cluster.metadata.commands import Proposal, SetSetting
from cluster.metadata.deltas import follow
from cluster.metadata.group import Change
from cluster.metadata.held_map import HeldMap
from cluster.metadata.initial_map import initial_map
from cluster.metadata.state_machine import apply_command
from cluster.metadata.values import ClusterMap
from cluster.transport.messages import MapRequest
from tests.sim.metadata_world import CLUSTER, initial_of, node_id

FIRST = initial_map(initial_of(1, 1))
N1 = node_id(1)


def changes_of(start: ClusterMap, count: int) -> list[Change]:
    """So many changes, one after the other."""
    changes: list[Change] = []
    current = start
    for number in range(count):
        identifier = current.epoch * 100 + number
        command = SetSetting("name", f"value{identifier}")
        after, _ = apply_command(current, identifier, command)
        changes.append(Change(current, after, Proposal(identifier, command)))
        current = after
    return changes


def grown(count: int, *, kept: int = 4) -> tuple[HeldMap, list[Change]]:
    """A held map after so many changes."""
    held = HeldMap(FIRST, kept_changes=kept)
    changes = changes_of(FIRST, count)
    for change in changes:
        assert held.advance(change.after.published(), (change,))
    return held, changes


def test_a_node_a_little_behind_is_sent_what_it_lacks() -> None:
    """The delta leads it to the same map."""
    held, changes = grown(6)
    reply = held.reply_to(MapRequest(CLUSTER, 4), [N1])
    assert reply is not None and not reply.whole
    assert reply.voters == [N1] and reply.delta is not None
    assert follow(changes[2].after, reply.delta) == held.map


def test_the_map_of_a_former_cluster_was_told_as_that_of_the_new_one() -> None:
    """Both had the same epoch, and the bytes of the former one were kept."""
    held, _ = grown(2)
    assert held.reply_to(MapRequest(CLUSTER, 0), []) is not None
    held.clear()
    other = replace(FIRST, cluster=ClusterId(str(uuid.UUID(int=7, version=4))), epoch=3)
    assert held.advance(other, ())
    reply = held.reply_to(MapRequest(other.cluster, 0), [])
    assert reply is not None and reply.whole == other


def test_a_node_far_behind_is_sent_the_whole() -> None:
    """What led there is remembered for a bounded number of changes."""
    held, _ = grown(6)
    for known in (0, 2):
        reply = held.reply_to(MapRequest(CLUSTER, known), [])
        assert reply is not None and not reply.delta
        assert reply.whole == held.map


def test_there_is_no_answer_for_strangers_and_for_those_who_are_ahead() -> None:
    """Neither a map of another cluster nor an old one is of use."""
    held, _ = grown(2)
    assert held.reply_to(MapRequest(ClusterId(N1), 0), []) is None
    assert held.reply_to(MapRequest(CLUSTER, 3), []) is None
    assert HeldMap(None, kept_changes=4).reply_to(MapRequest(CLUSTER, 0), []) is None


def test_an_older_map_is_not_taken() -> None:
    """Epochs never go back, whoever brings them."""
    held, changes = grown(3)
    assert not held.advance(FIRST)
    assert not held.follow(changes[0].after, 1, None)
    assert held.epoch == 4


def test_a_follower_passes_on_what_it_followed() -> None:
    """So maps spread among those who do not run the log."""
    leader, changes = grown(4)
    follower = HeldMap(changes[0].after.published(), kept_changes=4)
    reply = leader.reply_to(MapRequest(CLUSTER, 2), [])
    assert reply is not None and changes[0].after.epoch == 2
    delta = reply.delta
    assert delta is not None
    newer = follow(changes[0].after, delta)
    assert follower.follow(newer, 2, delta)
    passed = follower.reply_to(MapRequest(CLUSTER, 3), [])
    assert passed is not None and passed.delta
    assert follow(changes[1].after, passed.delta) == leader.map


def test_a_gap_costs_a_whole_map_once() -> None:
    """After a map that came whole, deltas begin anew there."""
    held, _ = grown(2)
    jump = changes_of(FIRST, 9)[-1].after.published()
    assert held.advance(jump)
    reply = held.reply_to(MapRequest(CLUSTER, 3), [])
    assert reply is not None and reply.whole
    (change,) = changes_of(jump, 1)
    assert held.advance(change.after.published(), (change,))
    reply = held.reply_to(MapRequest(CLUSTER, jump.epoch), [])
    assert reply is not None and reply.delta
    held.clear()
    assert held.epoch == 0
