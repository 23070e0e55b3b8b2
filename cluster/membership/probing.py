"""Probes one member per interval (SWIM, section 3.1; Lifeguard, section 3.1).

1. The node pings the target. A suspected target also gets the Suspect, so that it can refute in
   its reply (Lifeguard's buddy system).
2. After the probe timeout, the node asks three relays to ping the target. It also pings over the
   reliable link, in case the network drops only datagrams.
3. Without any ack by the end of the interval, it suspects the target.

A relay sends a Nack after 80 % of the timeout. Missing nacks suggest that the fault is local. They
raise the health score, which stretches interval and timeout.
"""

from collections.abc import Sequence

from attrs import define

from cluster.identity import Endpoint, NodeId
from cluster.membership.claims import SEQUENCE_BITS, Claims
from cluster.membership.local_node import LocalNode
from cluster.membership.messages import (
    Ack,
    Alive,
    IndirectPing,
    MemberStatus,
    Message,
    Nack,
    Ping,
    Suspect,
)
from cluster.membership.table import Member
from cluster.membership.timers import Action


@define(eq=False)
class _Probe:
    target: NodeId
    on_timeout: Action
    nacks_expected: int = 0
    nacks: int = 0


@define(eq=False)
class _Relay:
    asker: Endpoint
    sequence: int
    target: NodeId


class Prober:
    """Probes of this node, and probes that it relays for others."""

    def __init__(self, local: LocalNode, claims: Claims, now: float) -> None:
        self._local = local
        self._claims = claims
        self._sequence = local.rng.getrandbits(SEQUENCE_BITS)
        self._probes: dict[int, _Probe] = {}
        self._relays: dict[int, _Relay] = {}
        # Jitter, for nodes that start together.
        first = now + local.rng.random() * local.options.probe_interval_s
        local.timers.at(first, self._begin)

    def ping(
        self, ping: Ping, source: Endpoint, *, newer: Sequence[Alive], is_stream: bool
    ) -> None:
        """Replies on the same transport, unless the ping is for a former node at this address.

        A datagram also carries the claims in `newer`.
        """
        local = self._local
        if ping.target != local.node:
            local.count("pings_misdirected")
        elif is_stream:
            local.send_stream(source, Ack(ping.sequence))
        else:
            local.send_packet(source, (Ack(ping.sequence), *newer))

    def indirect_ping(self, asked: IndirectPing, source: Endpoint, now: float) -> None:
        """Pings the target on behalf of another node."""
        local, options = self._local, self._local.options
        if len(self._relays) >= options.relays_max:
            local.count("relays_refused")
            return
        sequence = self._next_sequence()
        self._relays[sequence] = _Relay(source, asked.sequence, asked.target)
        local.send_packet(asked.endpoint, (Ping(sequence, asked.target),))

        def send_nack(_now: float) -> None:
            relay = self._relays.get(sequence)
            if relay is not None:
                local.send_packet(relay.asker, (Nack(relay.sequence),))

        def end(_now: float) -> None:
            self._relays.pop(sequence, None)

        local.timers.at(now + options.probe_timeout_s * options.nack_share, send_nack)
        # Forward even a late ack: the requester waits for a whole interval.
        local.timers.at(now + options.probe_interval_s, end)

    def ack(self, ack: Ack, sender: NodeId) -> None:
        """Handles the ack of this node's probe or of a relayed one. They share a counter."""
        greeted = self._local.greetings.get(ack.sequence)
        if greeted is not None:
            if greeted == sender:
                self._claims.met(greeted)
            return
        relay = self._relays.get(ack.sequence)
        if relay is not None:
            if relay.target == sender:
                del self._relays[ack.sequence]
                self._local.send_packet(relay.asker, (Ack(relay.sequence),))
            return
        if (probe := self._probes.pop(ack.sequence, None)) is not None:
            self._local.timers.cancel_if_next(probe.on_timeout)
            self._local.awareness.apply(-1)

    def nack(self, nack: Nack) -> None:
        """Counts a nack, which shows that this node can still reach the relay."""
        probe = self._probes.get(nack.sequence)
        if probe is not None and probe.nacks < probe.nacks_expected:
            probe.nacks += 1

    def _begin(self, now: float) -> None:
        local, options = self._local, self._local.options
        interval = local.awareness.scale(options.probe_interval_s)
        local.timers.at(now + interval, self._begin)
        target = None if local.is_leaving else local.table.next_to_probe(local.node)
        if target is None:
            return
        sequence = self._next_sequence()
        probe = self._probes[sequence] = _Probe(target.node, lambda _: self._ask_others(sequence))
        messages: list[Message] = [Ping(sequence, target.node)]
        if target.status is MemberStatus.SUSPECTED:
            messages.append(Suspect(target.node, target.precedence, local.node))
        local.send_packet(target.endpoint, messages)
        local.count("probes")
        # The first greetings may all have been lost. Unlike a probe, a greeting cannot be guessed.
        self._claims.greet(target, 1, now)
        timeout = local.awareness.scale(options.probe_timeout_s)
        local.timers.at(now + timeout, probe.on_timeout)
        local.timers.at(now + interval, lambda at: self._conclude(sequence, at))

    def _ask_others(self, sequence: int) -> None:
        local = self._local
        probe = self._probes.get(sequence)
        target = None if probe is None else local.table.get(probe.target)
        if probe is None or target is None:
            return

        def can_relay(member: Member) -> bool:
            return member.status is MemberStatus.ALIVE and member.node not in (
                local.node,
                target.node,
            )

        relays = local.table.pick(local.options.indirect_probes, can_relay)
        probe.nacks_expected = len(relays)
        for relay in relays:
            question = IndirectPing(sequence, target.node, target.endpoint)
            local.send_packet(relay.endpoint, (question,))
        local.send_stream(target.endpoint, Ping(sequence, target.node))
        local.count("probes_indirect")

    def _conclude(self, sequence: int, now: float) -> None:
        probe = self._probes.pop(sequence, None)
        if probe is None:
            return
        local = self._local
        missed = probe.nacks_expected - probe.nacks
        # Without relays, the failed probe itself counts against local health.
        local.awareness.apply(missed if probe.nacks_expected else 1)
        local.count("probes_failed")
        target = local.table.get(probe.target)
        if target is not None and target.status.is_live:
            self._claims.suspect(Suspect(target.node, target.precedence, local.node), now)

    def _next_sequence(self) -> int:
        self._sequence = (self._sequence + 1) % (1 << SEQUENCE_BITS)
        return self._sequence
