"""Anti-entropy: two nodes compare their tables, to join and to repair what gossip missed.

1. A sends `SyncDigest`, with a checksum per bucket. A joining node asks for all buckets.
2. B sends `SyncStates`, with its rows of the buckets that differ.
3. A sends `SyncStates`, with its own rows of those buckets.

Comparing equal tables takes 200 bytes, whatever their size. Above 32 nodes, the interval grows
with log2(N), as in memberlist.

A node also contacts one dead node per interval, so that the two sides of a long network partition
find each other. A node without live peers contacts its seeds.

A join that an operator has requested is an *invitation*. A removed node answers only invitations.
"""

import math
from collections.abc import Sequence

from attrs import define

from cluster.identity import Endpoint, NodeId
from cluster.membership.claims import Claims
from cluster.membership.events import JoinFailed
from cluster.membership.local_node import LocalNode
from cluster.membership.messages import (
    Heartbeat,
    MemberStatus,
    Message,
    SyncDigest,
    SyncStates,
)
from cluster.membership.table import BUCKETS, Member

#: Both ask for the whole table, because they do not have one checksum per bucket.
INVITATION = SyncDigest(())
_SEED_CONTACT = SyncDigest((0,))
_ALL_BUCKETS = tuple(range(BUCKETS))


def sync_pause_s(node_count: int, *, interval_s: float, scale_nodes: int) -> float:
    """Returns the interval between two exchanges of one node."""
    if node_count <= scale_nodes:
        return interval_s
    return interval_s * (math.ceil(math.log2(node_count) - math.log2(scale_nodes)) + 1)


@define
class _Join:
    request: SyncDigest
    attempts: int = 0


class Exchange:
    def __init__(self, local: LocalNode, claims: Claims, now: float) -> None:
        self._local = local
        self._claims = claims
        self._seeds: dict[Endpoint, None] = {}
        self._joins: dict[Endpoint, _Join] = {}
        self._is_reminder_set = False
        random = local.rng.random
        local.timers.at(now + random() * local.options.sync_interval_s, self._begin)
        local.timers.at(now + random() * local.options.reconnect_interval_s, self._reconnect)

    def join(self, endpoints: tuple[Endpoint, ...], now: float, *, is_invitation: bool) -> None:
        """Contacts these endpoints and keeps them as seeds."""
        for endpoint in endpoints:
            self._local.unwanted.discard(endpoint)
            if endpoint != self._local.member.endpoint:
                self._seeds[endpoint] = None
                self._start_join(endpoint, INVITATION if is_invitation else _SEED_CONTACT, now)

    def withdraw_invitations(self) -> None:
        for join in self._joins.values():
            join.request = _SEED_CONTACT

    def with_all(self, now: float) -> None:
        """Starts an exchange with every live member."""
        for member in self._local.table:
            if member.status.is_live and member is not self._local.member:
                self.with_node(member.endpoint, now)

    def with_node(self, endpoint: Endpoint, now: float) -> None:
        self._local.send_stream(endpoint, SyncDigest(self._local.table.digests(now)))

    def digest(self, asked: SyncDigest, source: Endpoint, now: float) -> None:
        """Replies with the rows of the buckets that differ."""
        table = self._local.table
        own = table.digests(now)
        if len(asked.digests) == len(own):
            buckets = tuple(b for b in _ALL_BUCKETS if own[b] != asked.digests[b])
            is_removed_equal = own[BUCKETS] == asked.digests[BUCKETS]
        else:
            buckets, is_removed_equal = _ALL_BUCKETS, False
        removed = () if is_removed_equal else table.removed(now)
        rows = SyncStates(table.entries(buckets, now), removed, buckets)
        self._local.send_stream(source, rows)

    def states(self, states: SyncStates, sender: NodeId, source: Endpoint, now: float) -> None:
        """Merges the sender's rows and replies with those it asked for."""
        self._joins.pop(source, None)
        table = self._local.table
        if states.wanted:
            wanted = [bucket for bucket in states.wanted if bucket < BUCKETS]
            rows = SyncStates(table.entries(wanted, now), table.removed(now))
            self._local.send_stream(source, rows)
        for removed in states.removed:
            self._claims.removal_claimed(removed.node, removed.remaining_s, now)
        incarnation = self._local.member.incarnation
        for entry in states.entries:
            self._claims.merge(entry, sender, now)
        if self._local.member.incarnation != incarnation:
            # The sender considered this node dead, so gossip may not reach it. Send the refutation
            # directly.
            self._local.send_stream(source, self._local.member.claim)
        if not self._is_reminder_set and self._find_admitters():
            self._is_reminder_set = True
            self._local.timers.at(now + self._local.options.admission_wait_s, self._remind)
        self._local.count("syncs")

    def foreign(self, messages: Sequence[Message], source: Endpoint) -> None:
        """Stops joining a node of another cluster, and replies if it tries to join this one.

        The reply has no rows. Its header shows the sender that the clusters differ.
        """
        self._joins.pop(source, None)
        if any(isinstance(message, SyncDigest) for message in messages):
            self._local.send_stream(source, Heartbeat())

    def _begin(self, now: float) -> None:
        local, options = self._local, self._local.options
        pause = sync_pause_s(
            local.table.live_count,
            interval_s=options.sync_interval_s,
            scale_nodes=options.sync_scale_nodes,
        )
        local.timers.at(now + pause, self._begin)
        if local.is_leaving:
            return
        for member in local.table.pick(1, self._is_other_live):
            local.send_stream(member.endpoint, SyncDigest(local.table.digests(now)))

    def _remind(self, now: float) -> None:
        """Runs once. Only the metadata leader admits a node, and gossip may have missed it."""
        for member in self._find_admitters():
            self.with_node(member.endpoint, now)

    def _find_admitters(self) -> list[Member]:
        """Returns the live members of a small cluster, if this node is not in one yet."""
        local = self._local
        is_small = local.table.live_count <= local.options.sync_scale_nodes
        if local.member.cluster is not None or local.is_leaving or not is_small:
            return []
        return [one for one in local.table if one.cluster is not None and one.status.is_live]

    def _reconnect(self, now: float) -> None:
        local, options = self._local, self._local.options
        local.timers.at(now + options.reconnect_interval_s, self._reconnect)
        if local.is_leaving:
            return
        for node in local.table.forgettable(now - options.dead_retention_s):
            member = local.table.get(node)
            assert member is not None, node
            self._claims.forget(member, is_removed=False)
        for member in local.table.pick(1, lambda m: m.status is MemberStatus.DEAD):
            local.send_stream(member.endpoint, SyncDigest(local.table.digests(now)))
        if local.table.live_count == 1:
            for endpoint in self._seeds:
                if endpoint not in local.unwanted:
                    self._start_join(endpoint, _SEED_CONTACT, now)

    def _start_join(self, endpoint: Endpoint, request: SyncDigest, now: float) -> None:
        if endpoint not in self._joins or request is INVITATION:
            join = self._joins[endpoint] = _Join(request)
            self._try_join(endpoint, join, now)

    def _try_join(self, endpoint: Endpoint, join: _Join, now: float) -> None:
        options, attempts = self._local.options, join.attempts
        if self._joins.get(endpoint) is not join:
            return  # answered or replaced
        if attempts == options.join_attempts_max:
            del self._joins[endpoint]
            self._local.outputs.append(JoinFailed(endpoint))
            return
        join.attempts += 1
        self._local.send_stream(endpoint, join.request)
        # Exponential backoff with jitter.
        pause = options.join_retry_s * 2**attempts * (0.75 + self._local.rng.random() / 2)
        self._local.timers.at(now + pause, lambda at: self._try_join(endpoint, join, at))

    def _is_other_live(self, member: Member) -> bool:
        return member.status.is_live and member is not self._local.member
