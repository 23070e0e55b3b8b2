"""Options of the control plane: those of its cores, and what it does itself."""

from __future__ import annotations

from attrs import field, frozen

from cluster.bootstrap.options import BootstrapOptions
from cluster.errors import OptionError
from cluster.identity import Endpoint
from cluster.membership.options import SwimOptions
from cluster.membership.phi import PhiOptions
from cluster.metadata.options import MetadataOptions

#: What a sealed datagram takes beside its payload, with some room (docs/protocols/peer.md).
SEAL_BYTES = 64


@frozen(kw_only=True)
class ControlOptions:
    """Options of the control plane of one node.

    Attributes:
        swim, phi, birth, metadata: options of the cores.
        seeds: gossip endpoints to make contact with at the start.
        is_auto_rebalance: commit plans by itself; the cluster-wide setting `auto-rebalance`
            (yes or no) comes first.
        rebalance_settle_s: members and map must not have changed for so long before that.
        rebalance_interval_s: how often a leader looks whether something can be moved on.
        moves_max: moves of partitions that are open at once in the whole cluster.
        inquiry_timeout_s: how long a recovery waits for the replies of other members.
        partition_bytes_max: larger partitions are split.
        removal_quarantine_s: the id of a removed node is refused by gossip for so long.
        journal_rewrite_bytes: the journal is written anew when it has grown by so much.
        dispute_s: a node serves nothing for so long while it may be the second one with its id.
        confirm_s: a node that starts again waits for so long for another member to confirm that
            its data directory is the newest one.
        data_check_s: how often this node looks whether it holds keys.
        leaderless_s: without a leader of the metadata log for so long, the members that are left
            may continue as a new cluster, if an operator says so.
        meet_timeout_s: how long CLUSTER MEET waits for the other node to name its cluster.
    """

    swim: SwimOptions = SwimOptions(packet_reserve_bytes=SEAL_BYTES)
    phi: PhiOptions = field(factory=PhiOptions)
    bootstrap: BootstrapOptions = field(factory=BootstrapOptions)
    metadata: MetadataOptions = field(factory=MetadataOptions)
    seeds: tuple[Endpoint, ...] = ()
    is_auto_rebalance: bool = True
    rebalance_settle_s: float = 5.0
    rebalance_interval_s: float = 1.0
    moves_max: int = 32
    inquiry_timeout_s: float = 3.0
    partition_bytes_max: int = 1 << 30
    removal_quarantine_s: float = 24 * 3600.0
    journal_rewrite_bytes: int = 4 << 20
    dispute_s: float = 10.0
    confirm_s: float = 5.0
    data_check_s: float = 1.0
    leaderless_s: float = 10.0
    meet_timeout_s: float = 2.0

    def validate(self) -> None:
        """Check every bound and relation, those of the cores too.

        Raises:
            OptionError: with the name of the first option that does not fit.
        """
        self.swim.validate()
        self.bootstrap.validate()
        self.metadata.validate()
        for name, is_right, allowed in (
            ("rebalance_settle_s", self.rebalance_settle_s >= 0, "at least 0"),
            ("rebalance_interval_s", self.rebalance_interval_s > 0, "more than 0"),
            ("moves_max", self.moves_max >= 1, "at least 1"),
            ("inquiry_timeout_s", self.inquiry_timeout_s > 0, "more than 0"),
            ("partition_bytes_max", self.partition_bytes_max >= 1, "at least 1"),
            ("removal_quarantine_s", self.removal_quarantine_s > 0, "more than 0"),
            ("journal_rewrite_bytes", self.journal_rewrite_bytes >= 1000, "at least 1000"),
            ("confirm_s", self.confirm_s > 0, "more than 0"),
            ("dispute_s", self.dispute_s > 0, "more than 0"),
            ("data_check_s", self.data_check_s > 0, "more than 0"),
            ("leaderless_s", self.leaderless_s > 0, "more than 0"),
            ("meet_timeout_s", self.meet_timeout_s > 0, "more than 0"),
        ):
            if not is_right:
                raise OptionError(name, getattr(self, name), allowed)
