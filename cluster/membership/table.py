"""The member table, which includes the local node.

Members are probed in a random order that is reshuffled after each pass. This bounds the time until
a failed member is probed (SWIM, section 4.3).

For table exchanges, the first byte of its id assigns each member to a bucket with a checksum. The
checksum treats a suspected member as alive, because short-lived suspicions would make equal tables
look different.
"""

import hashlib
from collections.abc import Callable, Iterable, Iterator
from random import Random

from attrs import define

from cluster.identity import ClusterId, Endpoint, Generation, NodeId, Precedence
from cluster.membership.events import MemberView
from cluster.membership.messages import Alive, MemberStatus, Removed, SyncEntry
from cluster.membership.node_metadata import NodeMetadata
from cluster.membership.suspicion import Suspicion

BUCKETS = 32


@define(eq=False)
class Member:
    """One row of the table. `changed_at` is in core time (see `timers`)."""

    node: NodeId
    endpoint: Endpoint
    generation: Generation
    incarnation: int
    cluster: ClusterId | None
    metadata: NodeMetadata
    status: MemberStatus
    changed_at: float
    suspicion: Suspicion | None = None
    #: The node is in the cluster map or has replied at its endpoint.
    is_met: bool = True

    @property
    def precedence(self) -> Precedence:
        return Precedence(self.generation.number, self.incarnation)

    @property
    def claim(self) -> Alive:
        """The node's newest Alive."""
        return Alive(
            self.node,
            self.endpoint,
            self.generation,
            self.incarnation,
            self.cluster,
            self.metadata,
        )

    def view(self, paused_s: float) -> MemberView:
        """Returns an immutable copy, with times on the caller's clock."""
        return MemberView(
            self.node,
            self.endpoint,
            self.generation,
            self.incarnation,
            self.cluster,
            self.metadata,
            self.status,
            self.changed_at + paused_s,
            self.is_met,
        )

    def digest(self) -> int:
        """Returns a checksum of the fields on which all tables must agree."""
        status = MemberStatus.ALIVE if self.status.is_live else self.status
        key = f"{self.node}/{status:d}/{self.generation.number}/{self.incarnation}"
        return row_hash(key)


def row_hash(text: str) -> int:
    """Returns 32 bits of BLAKE2b. With a CRC, equal changes of two rows could cancel out."""
    return int.from_bytes(hashlib.blake2b(text.encode(), digest_size=4).digest(), "big")


def bucket_of(node: NodeId) -> int:
    return int(node[:2], 16) % BUCKETS


class MemberTable:
    """All members, and the ids that were removed."""

    def __init__(self, rng: Random) -> None:
        self._rng = rng
        self._members: dict[NodeId, Member] = {}
        self._ring: list[Member] = []
        self._next = 0
        self._removed: dict[NodeId, float] = {}
        self._live_count = 0

    def __len__(self) -> int:
        return len(self._members)

    def __iter__(self) -> Iterator[Member]:
        return iter(self._members.values())

    def __contains__(self, node: object) -> bool:
        return node in self._members

    @property
    def live_count(self) -> int:
        """How many members are alive or suspected, the node itself included."""
        return self._live_count

    def get(self, node: NodeId) -> Member | None:
        return self._members.get(node)

    def insert(self, member: Member) -> None:
        """Adds a member at a random position of the probe order."""
        assert member.node not in self._members, member.node
        self._members[member.node] = member
        self._live_count += member.status.is_live
        place = self._rng.randrange(len(self._ring) + 1)
        self._ring.append(member)
        self._ring[place], self._ring[-1] = self._ring[-1], self._ring[place]

    def forget(self, node: NodeId) -> None:
        member = self._members.pop(node)
        self._live_count -= member.status.is_live
        self._ring.remove(member)

    def set_status(self, member: Member, status: MemberStatus, now: float) -> None:
        assert self._members.get(member.node) is member, member.node
        self._live_count += status.is_live - member.status.is_live
        member.status = status
        member.changed_at = now
        if status is not MemberStatus.SUSPECTED:
            member.suspicion = None

    def next_to_probe(self, own: NodeId) -> Member | None:
        """Returns the next live member in the probe order; None if this node is alone."""
        for _ in range(len(self._ring) + 1):
            if self._next >= len(self._ring):
                self._rng.shuffle(self._ring)
                self._next = 0
            member = self._ring[self._next]
            self._next += 1
            if member.status.is_live and member.node != own:
                return member
        return None

    def pick(self, count: int, wanted: Callable[[Member], bool]) -> list[Member]:
        """Returns up to `count` distinct random members for which `wanted` is true.

        Usually most members qualify, so it samples first and scans the table only if necessary.
        """
        size = len(self._ring)
        found: dict[NodeId, Member] = {}
        for _ in range(min(3 * count, size)):
            member = self._ring[int(self._rng.random() * size)]
            if member.node not in found and wanted(member):
                found[member.node] = member
                if len(found) == count:
                    return list(found.values())
        rest = [m for m in self._ring if m.node not in found and wanted(m)]
        missing = min(count - len(found), len(rest))
        return [*found.values(), *self._rng.sample(rest, missing)]

    def quarantine(self, node: NodeId, until: float) -> None:
        """Rejects an id until at least this time."""
        self._removed[node] = max(until, self._removed.get(node, until))

    def is_quarantined(self, node: NodeId, now: float) -> bool:
        """Returns whether the id is rejected, and deletes an expired quarantine."""
        until = self._removed.get(node)
        if until is None:
            return False
        if until <= now:
            del self._removed[node]
            return False
        return True

    def removed(self, now: float) -> tuple[Removed, ...]:
        """Returns the ids in quarantine with the whole seconds that remain, at least 1."""
        nodes = sorted(node for node in list(self._removed) if self.is_quarantined(node, now))
        return tuple(Removed(n, max(1, round(self._removed[n] - now))) for n in nodes)

    def digests(self, now: float) -> tuple[int, ...]:
        """Returns a checksum per bucket, followed by a checksum of the removed ids."""
        sums = [0] * (BUCKETS + 1)
        for member in self._members.values():
            sums[bucket_of(member.node)] += member.digest()
        for removed in self.removed(now):
            sums[BUCKETS] += row_hash(removed.node)
        return tuple(total & 0xFFFFFFFF for total in sums)

    def entries(self, buckets: Iterable[int], now: float) -> tuple[SyncEntry, ...]:
        """Returns the rows of these buckets."""
        wanted = set(buckets)
        return tuple(
            SyncEntry(member.claim, member.status, max(0, int(now - member.changed_at)))
            for member in self._members.values()
            if bucket_of(member.node) in wanted
        )

    def forgettable(self, before: float) -> list[NodeId]:
        """Returns the dead and left members whose status is older than `before`."""
        return [
            member.node
            for member in self._members.values()
            if not member.status.is_live and member.changed_at < before
        ]

    def check_invariants(self) -> None:
        assert len(self._ring) == len(self._members)
        assert {member.node for member in self._ring} == self._members.keys()
        assert self._live_count == sum(m.status.is_live for m in self._members.values())
        for member in self._members.values():
            is_suspected = member.status is MemberStatus.SUSPECTED
            assert (member.suspicion is not None) == is_suspected, member
