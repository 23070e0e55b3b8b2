"""The options of SWIM.

The defaults are memberlist's LAN profile. They need round trips well below the probe timeout.
"""

from attrs import frozen

from cluster.errors import OptionError


@frozen
class SwimOptions:
    """Options of the membership core.

    Attributes:
        probe_interval_s: one node is probed per interval.
        probe_timeout_s: time without an ack after which indirect probes start.
        nack_share: fraction of the probe timeout after which a relay sends a nack.
        indirect_probes: number of relays.
        gossip_interval_s: time between rounds of gossip while claims are queued.
        gossip_nodes: receivers per round.
        gossip_to_dead_s: how long a dead node still receives gossip, so that it can refute.
        retransmit_multiplier: a claim is sent this many times ceil(log10(N + 1)).
        suspicion_multiplier: minimum suspicion timeout in probe intervals, times log10(N).
        suspicion_max_multiplier: maximum suspicion timeout as a multiple of the minimum.
        suspicion_scale: factor for both timeouts; an operator can change it at run time.
        awareness_max: exclusive upper bound of the local health score.
        sync_interval_s: time between table exchanges.
        sync_scale_nodes: with more nodes, that interval grows with log2(N).
        reconnect_interval_s: time between attempts to reach dead nodes or seeds.
        join_retry_s: delay before the first retry of a join; it doubles each time.
        join_attempts_max: attempts per endpoint before a join fails.
        admission_wait_s: a new node that is not admitted in this time contacts all members.
        leave_timeout_s: longest time to gossip a leave.
        dead_retention_s: how long dead and left nodes stay in the table.
        quarantine_s: default for how long a removed id is rejected.
        pause_s: a timer that is this late means that the process was paused; see `timers`.
        packet_bytes_max: size limit of a datagram.
        packet_reserve_bytes: the part of it that the transport needs for authentication.
        notice_interval_s: an id conflict is reported once per interval.
        foreign_interval_s: a node of another cluster is reported once per interval.
        relays_max: limit for indirect probes that this node relays at once.
    """

    probe_interval_s: float = 1.0
    probe_timeout_s: float = 0.5
    nack_share: float = 0.8
    indirect_probes: int = 3
    gossip_interval_s: float = 0.2
    gossip_nodes: int = 3
    gossip_to_dead_s: float = 30.0
    retransmit_multiplier: int = 4
    suspicion_multiplier: int = 4
    suspicion_max_multiplier: int = 6
    suspicion_scale: float = 1.0
    awareness_max: int = 8
    sync_interval_s: float = 30.0
    sync_scale_nodes: int = 32
    reconnect_interval_s: float = 30.0
    join_retry_s: float = 1.0
    join_attempts_max: int = 8
    admission_wait_s: float = 4.0
    leave_timeout_s: float = 5.0
    dead_retention_s: float = 24 * 3600.0
    quarantine_s: float = 24 * 3600.0
    pause_s: float = 1.0
    packet_bytes_max: int = 1400
    packet_reserve_bytes: int = 32
    notice_interval_s: float = 60.0
    foreign_interval_s: float = 1.0
    relays_max: int = 1000

    def validate(self) -> None:
        """Raises `OptionError` for the first invalid option."""
        room = self.packet_bytes_max - self.packet_reserve_bytes
        timeout = self.probe_timeout_s
        for name, is_right, allowed in (
            ("probe_timeout_s", 0 < timeout < self.probe_interval_s, "below probe_interval_s"),
            ("nack_share", 0 < self.nack_share < 1, "between 0 and 1"),
            ("gossip_interval_s", self.gossip_interval_s > 0, "more than 0"),
            ("gossip_nodes", self.gossip_nodes >= 1, "at least 1"),
            ("retransmit_multiplier", self.retransmit_multiplier >= 1, "at least 1"),
            ("suspicion_multiplier", self.suspicion_multiplier >= 2, "at least 2"),
            ("suspicion_max_multiplier", self.suspicion_max_multiplier >= 1, "at least 1"),
            ("suspicion_scale", self.suspicion_scale > 0, "more than 0"),
            ("awareness_max", self.awareness_max >= 1, "at least 1"),
            ("sync_interval_s", self.sync_interval_s > 0, "more than 0"),
            ("reconnect_interval_s", self.reconnect_interval_s > 0, "more than 0"),
            ("packet_bytes_max", room >= 576, "576 more than packet_reserve_bytes"),
        ):
            if not is_right:
                raise OptionError(name, getattr(self, name), allowed)
