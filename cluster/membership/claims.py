"""Applies claims about nodes to the member table. All changes of status happen here.

The rules are those of SWIM (section 4.2), with a precedence (generation, incarnation) in place of
the incarnation:

* Alive overrides any status of a lower precedence.
* Suspect overrides Alive, Dead overrides both, and Left overrides all three. They need the same
  generation and at least the same incarnation.
* Removed overrides everything until its quarantine ends.

Accepted claims are gossiped; others are dropped. A second Suspect counts as a confirmation. A node
refutes a claim against itself with an Alive of a higher incarnation, unless it is leaving.

Additions to SWIM:

* Missed refutations. Gossip occasionally misses a node. So before a suspicion expires, the node
  sends it in a ping to the suspect and some others. They reply with any newer Alive.
* Duplicate ids. An Alive is rejected and reported if it has the same generation number with
  another nonce, or a newer generation at another address while the known process is live.
* Registered generations. The cluster map records the nonce of each member's last start. Only that
  generation or its direct successor is accepted, so a copy of an old data directory cannot replace
  a member. It replaces a successor at the same address only by its own claim, not by gossip.
* Nodes outside the map. If such a node is considered dead, an Alive directly from it is accepted
  with any generation. Otherwise one forged claim could keep it out of every cluster.
* Other clusters. An Alive that names another cluster is rejected. If the map allows its
  generation, the member has moved there and is forgotten.
"""

from collections.abc import Iterable

from cluster.encoding import encode
from cluster.identity import COUNTER_MAX, NodeId, Precedence
from cluster.membership.events import IdentityConflict, MemberForgotten, SelfRemoved
from cluster.membership.local_node import LocalNode
from cluster.membership.messages import (
    Alive,
    Claim,
    Dead,
    Left,
    MemberStatus,
    Message,
    Ping,
    Removed,
    Suspect,
    SyncEntry,
)
from cluster.membership.suspicion import Suspicion, confirmations_wanted, suspicion_bounds_s
from cluster.membership.table import Member

SEQUENCE_BITS = 28  # four bytes as a varint
UNTRACKED_SEQUENCE = 1 << SEQUENCE_BITS  # for pings that only ask for newer claims
#: How far an accusation may be ahead of the known incarnation. Without a limit, a forged one could
#: use the highest possible incarnation, and the accused node could never refute it.
INCARNATION_STEP_MAX = 1 << 20
_SELF_REMOVED_INTERVAL_S = 1.0
_NOTIFY_COPY_INTERVAL_S = 1.0
#: The limit for known nodes that are not in the cluster map.
STRANGERS_MAX = 256
_GREETING_S = 0.5
#: How long the answer to a greeting counts. It may come after the next greeting was sent.
_GREETING_KEPT_S = 3.0
_GREETINGS_MAX = 10
_ASK_SHARES = (0.5, 0.75)


class Claims:
    def __init__(self, local: LocalNode) -> None:
        self._local = local
        self._noticed: dict[NodeId, float] = {}
        self._notify_copy_at: dict[NodeId, float] = {}
        #: The earliest time for the next `SelfRemoved`.
        self._self_removed_at = float("-inf")

    def judge(self, claim: Claim, sender: NodeId, now: float) -> None:
        """Applies a gossiped claim."""
        match claim:  # the frequent ones first
            case Suspect():
                self.suspect(claim, now)
            case Alive():
                self.alive(claim, sender, now)
            case Dead(node, precedence, accuser):
                self.dead(node, precedence, accuser=accuser, now=now)
            case Left(node, precedence):
                self.left(node, precedence, now)
            case Removed(node, remaining_s):
                self.removal_claimed(node, remaining_s, now)

    def merge(self, entry: SyncEntry, sender: NodeId, now: float) -> None:
        """Merges a row of another node's table.

        A node that the row lists as dead is only marked as suspected here, so that it can refute.
        This matters after a network partition, when each side considers the other dead.
        """
        claim = entry.alive
        is_known = claim.node in self._local.table or claim.node == self._local.node
        if entry.status in (MemberStatus.DEAD, MemberStatus.LEFT) and not is_known:
            self._remember(entry, now)
            return
        self.alive(claim, sender, now)
        if entry.status is MemberStatus.LEFT:
            self.left(claim.node, claim.precedence, now)
        elif entry.status is not MemberStatus.ALIVE:
            self.suspect(Suspect(claim.node, claim.precedence, sender), now)

    def alive(self, claim: Alive, sender: NodeId, now: float) -> None:
        """Applies an Alive, sent by the node itself or gossiped by another."""
        local = self._local
        node = claim.node
        if node == local.node:
            self._alive_about_self(claim, now)
            return
        member = local.table.get(node)
        if member is None and local.table.is_quarantined(node, now):
            local.count("claims_quarantined")
            return
        if local.is_foreign(claim.cluster):
            local.count("claims_foreign")
            is_newer = member is not None and member.precedence < claim.precedence
            if member is not None and is_newer and self._is_allowed_by_map(claim):
                self.forget(member, is_removed=False)
            return
        if member is not None and claim.generation == member.generation:
            if claim.incarnation <= member.incarnation:
                return  # the common case: a duplicate
        elif not self._is_allowed_by_map(claim):
            local.count("claims_unfounded")
            return
        if member is None:
            self._add_member(claim, now)
            return
        replaces = self._replaces(claim, member, sender)
        if self._is_other_process(member, claim) and not replaces:
            self._notice_conflict(member, claim, now)
            is_copy = claim.generation.number == member.generation.number
            if is_copy and now >= self._notify_copy_at.get(node, now):
                # The claim comes from a process with a copied data directory. Send that process
                # the original's Alive, so that it stops. The rate limit keeps two such processes
                # from replying to each other forever.
                self._notify_copy_at[node] = now + _NOTIFY_COPY_INTERVAL_S
                local.send_packet(claim.endpoint, (member.claim,))
            return
        if claim.precedence <= member.precedence and not replaces:
            return
        previous = member.status
        member.endpoint, member.generation = claim.endpoint, claim.generation
        member.incarnation, member.cluster = claim.incarnation, claim.cluster
        member.metadata = claim.metadata
        local.table.set_status(member, MemberStatus.ALIVE, now)
        local.broadcast(claim)
        local.announce(member, previous)
        if not member.is_met and member.node not in local.greetings.values():
            self.greet(member, _GREETINGS_MAX, now)

    def suspect(self, claim: Suspect, now: float) -> None:
        """Starts or confirms a suspicion."""
        local, precedence = self._local, claim.precedence
        if claim.node == local.node:
            self._refute(precedence, now)
            return
        member = self._held(claim.node, precedence)
        if member is None or not member.status.is_live:
            return
        if member.suspicion is not None and precedence.incarnation == member.incarnation:
            if member.suspicion.confirm(claim.accuser):
                local.broadcast(claim)
                self._arm(member, member.suspicion, now)
            return
        options = local.options
        previous = member.status
        member.incarnation = precedence.incarnation
        least, greatest = suspicion_bounds_s(
            local.table.live_count,
            options.probe_interval_s * options.suspicion_scale,
            multiplier=options.suspicion_multiplier,
            max_multiplier=options.suspicion_max_multiplier,
        )
        local.table.set_status(member, MemberStatus.SUSPECTED, now)
        member.suspicion = Suspicion(
            claim.accuser,
            now,
            confirmations=confirmations_wanted(
                local.table.live_count, options.suspicion_multiplier
            ),
            min_s=least,
            max_s=greatest,
        )
        self._arm(member, member.suspicion, now)
        local.count("suspicions")
        local.broadcast(claim)
        local.announce(member, previous)

    def dead(self, node: NodeId, precedence: Precedence, *, accuser: NodeId, now: float) -> None:
        """Marks a node dead after its suspicion timeout expired, here or on the accuser."""
        if node == self._local.node:
            self._refute(precedence, now)
            return
        member = self._held(node, precedence)
        if member is None or not member.status.is_live:
            return
        self._end(member, MemberStatus.DEAD, precedence, now)
        self._local.broadcast(Dead(node, precedence, accuser))
        self._local.count("deaths")

    def left(self, node: NodeId, precedence: Precedence, now: float) -> None:
        """Marks a node as left."""
        if node == self._local.node:
            self._refute(precedence, now)
            return
        member = self._held(node, precedence)
        if member is None or member.status is MemberStatus.LEFT:
            return
        self._end(member, MemberStatus.LEFT, precedence, now)
        self._local.broadcast(Left(node, precedence))

    def removal_claimed(self, node: NodeId, remaining_s: float, now: float) -> None:
        """Applies a gossiped Removed if it names this node. Only the map removes other nodes."""
        if node == self._local.node:
            self.removed(node, remaining_s, now)

    def removed(self, node: NodeId, remaining_s: float, now: float) -> None:
        """Forgets a node and quarantines its id."""
        local = self._local
        if local.table.is_quarantined(node, now) or remaining_s <= 0:
            return
        if node == local.node:
            # The claim may be false, so the caller decides whether to stop.
            if now >= self._self_removed_at:
                self._self_removed_at = now + _SELF_REMOVED_INTERVAL_S
                local.outputs.append(SelfRemoved())
            return
        local.table.quarantine(node, now + remaining_s)
        member = local.table.get(node)
        if member is not None:
            local.unwanted.add(member.endpoint)
            self.forget(member, is_removed=True)
        local.broadcast(Removed(node, max(1, round(remaining_s))))

    def forget(self, member: Member, *, is_removed: bool) -> None:
        """Deletes a member and its queued claim."""
        local = self._local
        local.table.forget(member.node)
        local.broadcasts.drop(member.node)
        self._noticed.pop(member.node, None)
        self._notify_copy_at.pop(member.node, None)
        local.outputs.append(MemberForgotten(member.node, is_removed))

    def corrections(self, messages: Iterable[Message]) -> list[Alive]:
        """Returns the claims that refute accusations in `messages`, as many as fit in a reply."""
        local, newer = self._local, list[Alive]()
        room = local.options.packet_bytes_max - local.options.packet_reserve_bytes - 64
        for claim in messages:
            if isinstance(claim, Suspect | Dead):
                member = local.table.get(claim.node)
                if (
                    member is not None
                    and member.status.is_live
                    and claim.precedence < member.precedence
                ):
                    room -= len(encode(member.claim))
                    if room < 0:
                        break
                    newer.append(member.claim)
        return newer

    def renew(self, now: float) -> None:
        """Gossips this node's state with the next incarnation."""
        member = self._local.member
        # Other nodes could not decode a larger number.
        member.incarnation = min(member.incarnation + 1, COUNTER_MAX - 1)
        member.changed_at = now
        self._local.broadcast(member.claim)
        self._local.announce(member, MemberStatus.ALIVE)

    def met(self, node: NodeId) -> None:
        """Records that a node has replied at its endpoint."""
        member = self._local.table.get(node)
        if member is not None and not member.is_met:
            member.is_met = True
            self._local.announce(member, member.status)

    def greet(self, member: Member, tries: int, now: float) -> None:
        """Pings a node that is not in the map, to verify that it exists."""
        local = self._local
        if member.is_met or not tries or local.table.get(member.node) is not member:
            return
        sequence = local.rng.getrandbits(SEQUENCE_BITS)
        local.greetings[sequence] = member.node
        local.send_packet(member.endpoint, (Ping(sequence, member.node),))

        def again(at: float) -> None:
            self.greet(member, tries - 1, at)

        def forget(_: float) -> None:
            local.greetings.pop(sequence, None)

        local.timers.at(now + _GREETING_S, again)
        local.timers.at(now + _GREETING_KEPT_S, forget)

    def _is_in_map(self, node: NodeId) -> bool:
        """Returns whether the map contains a node. Always true while there is no map."""
        return not self._local.starts or node in self._local.starts

    def _is_crowded_out(self, node: NodeId) -> bool:
        """Returns whether a node is outside the map, and the limit for such nodes is reached."""
        local = self._local
        return not self._is_in_map(node) and len(local.table) >= len(local.starts) + STRANGERS_MAX

    def _add_member(self, claim: Alive, now: float) -> None:
        local = self._local
        if self._is_crowded_out(claim.node):
            gone = [m for m in local.table if not (m.status.is_live or self._is_in_map(m.node))]
            if not gone:
                local.count("claims_crowded")
                return
            self.forget(min(gone, key=lambda member: member.changed_at), is_removed=False)
        member = self._insert(claim, MemberStatus.ALIVE, now)
        local.broadcast(claim)
        local.announce(member, None)
        if not member.is_met and member.node not in local.greetings.values():
            self.greet(member, _GREETINGS_MAX, now)

    def _held(self, node: NodeId, precedence: Precedence) -> Member | None:
        member = self._local.table.get(node)
        if member is None or precedence.generation != member.generation.number:
            return None
        ahead = precedence.incarnation - member.incarnation
        return member if 0 <= ahead <= INCARNATION_STEP_MAX else None

    def _end(
        self, member: Member, status: MemberStatus, precedence: Precedence, now: float
    ) -> None:
        previous = member.status
        member.incarnation = precedence.incarnation
        self._local.table.set_status(member, status, now)
        self._local.announce(member, previous)

    def _arm(self, member: Member, suspicion: Suspicion, now: float) -> None:
        deadline = suspicion.deadline()

        def ask(_now: float) -> None:
            if member.suspicion is suspicion:
                self._ask(member, suspicion)

        def expire(now: float) -> None:
            if member.suspicion is suspicion and suspicion.deadline() <= now:
                self.dead(member.node, member.precedence, accuser=self._local.node, now=now)

        for share in _ASK_SHARES:
            self._local.timers.at(now + share * max(0.0, deadline - now), ask)
        self._local.timers.at(deadline, expire)

    def _ask(self, member: Member, suspicion: Suspicion) -> None:
        local = self._local
        # Name an existing accuser, so that the question does not count as a confirmation.
        claim = Suspect(member.node, member.precedence, min(suspicion.accusers))
        others = local.table.pick(
            local.options.indirect_probes,
            lambda m: m.status is MemberStatus.ALIVE and m is not local.member,
        )
        for asked in (member, *others):
            local.send_packet(asked.endpoint, (Ping(UNTRACKED_SEQUENCE, asked.node), claim))

    def _refute(self, precedence: Precedence, now: float) -> None:
        local, member = self._local, self._local.member
        if local.is_leaving:
            return
        if precedence < member.precedence:
            # If the claim is against this node's previous generation, gossip the current Alive
            # again. Nodes that rejected its new address accept it once the old process is dead.
            is_earlier_generation = precedence.generation < member.generation.number
            if is_earlier_generation and member.node not in local.broadcasts:
                local.broadcast(member.claim)
            return
        if precedence.generation > member.generation.number:
            return  # the process with that generation must refute it
        if precedence.incarnation > member.incarnation + INCARNATION_STEP_MAX:
            return  # all nodes ignore an accusation that is this far ahead
        member.incarnation = precedence.incarnation
        local.awareness.apply(1)
        local.count("refutations")
        self.renew(now)

    def _alive_about_self(self, claim: Alive, now: float) -> None:
        member = self._local.member
        is_same_generation = claim.generation == member.generation
        if is_same_generation:
            if claim.incarnation > member.incarnation:
                # This process never used that incarnation, so another node is faulty.
                self._refute(claim.precedence, now)
        elif claim.generation.number >= member.generation.number or (
            claim.endpoint != member.endpoint
        ):
            self._notice_conflict(member, claim, now)

    def _is_allowed_by_map(self, claim: Alive) -> bool:
        """Returns whether the map has registered this generation or its predecessor."""
        known = self._local.starts.get(claim.node, 0)
        return known in (0, claim.generation.nonce, claim.metadata.follows)

    def _replaces(self, claim: Alive, held: Member, sender: NodeId) -> bool:
        """Returns whether a claim overrides the known generation, whatever its precedence."""
        if sender == claim.node:
            return self._is_registered(claim, held) or self._is_unproven(held)
        # A process has ended if its successor runs at its address. The map may not have that yet.
        is_successor = held.metadata.follows == claim.generation.nonce
        has_ended = is_successor and held.endpoint == claim.endpoint
        return self._is_registered(claim, held) and not has_ended

    def _is_registered(self, claim: Alive, held: Member) -> bool:
        """Returns whether the map prefers the claimed generation to the known one."""
        known = self._local.starts.get(claim.node)
        if known == 0 and claim.generation != held.generation:
            # The operator has accepted an older copy of the directory. The process that runs on
            # that copy replaces the former process.
            return not held.status.is_live or claim.endpoint == held.endpoint
        return known == claim.generation.nonce != held.generation.nonce

    def _is_unproven(self, held: Member) -> bool:
        """Returns whether a dead or left member is known only from gossip."""
        return not held.status.is_live and held.node not in self._local.starts

    def _is_other_process(self, member: Member, claim: Alive) -> bool:
        if claim.generation.number == member.generation.number:
            return claim.generation.nonce != member.generation.nonce
        is_newer = claim.generation.number > member.generation.number
        return is_newer and member.status.is_live and claim.endpoint != member.endpoint

    def _notice_conflict(self, member: Member, claim: Alive, now: float) -> None:
        local = self._local
        local.count("identity_conflicts")
        noticed = self._noticed.get(member.node)
        if noticed is not None and now - noticed < local.options.notice_interval_s:
            return
        self._noticed[member.node] = now
        local.outputs.append(
            IdentityConflict(
                member.node, member.endpoint, member.generation, claim.endpoint, claim.generation
            )
        )

    def _remember(self, entry: SyncEntry, now: float) -> None:
        """Adds an unknown node that is dead or has left, so that all tables converge."""
        local, claim = self._local, entry.alive
        is_old = entry.age_s >= local.options.dead_retention_s
        if is_old or local.is_foreign(claim.cluster) or not self._is_allowed_by_map(claim):
            return
        if self._is_crowded_out(claim.node):
            return
        if local.table.is_quarantined(claim.node, now):
            return
        local.announce(self._insert(claim, entry.status, now - entry.age_s), None)

    def _insert(self, claim: Alive, status: MemberStatus, changed_at: float) -> Member:
        member = Member(
            claim.node,
            claim.endpoint,
            claim.generation,
            claim.incarnation,
            claim.cluster,
            claim.metadata,
            status,
            changed_at,
            is_met=self._is_in_map(claim.node),
        )
        self._local.table.insert(member)
        return member
