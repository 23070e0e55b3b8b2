"""Options of a cluster node."""

from attrs import field, frozen

from cluster.bootstrap.options import BootstrapOptions
from cluster.errors import OptionError
from cluster.identity import Endpoint
from cluster.membership.node_metadata import NodeMetadata
from cluster.membership.options import SwimOptions
from cluster.membership.phi import PhiOptions
from cluster.metadata.options import MetadataOptions
from cluster.transport.frames import FRAME_BYTES_MAX
from cluster.transport.options import TransportOptions

#: Upper bound of the header and authentication tag of a datagram (docs/protocols/peer.md).
SEAL_BYTES = 64
DEFAULT_CLUSTER_NAME = "meridian"


@frozen(kw_only=True)
class ControlOptions:
    """Options of the control plane and its cores.

    Attributes:
        seeds: gossip endpoints to contact at the start.
        is_auto_rebalance: default of the cluster-wide setting `auto-rebalance`.
        rebalance_settle_s: how long the members must be stable before a plan is committed.
        rebalance_interval_s: interval between the leader's checks while work is pending.
        moves_max: concurrent moves of partitions in the cluster.
        survey_timeout_s: how long a recovery waits for the replies of other members.
        partition_bytes_max: larger partitions are split.
        removal_quarantine_s: how long gossip refuses the id of a removed node.
        journal_rewrite_bytes: the journal is compacted when it has grown by this much.
        dispute_s: timeout of the search for a second process with this node's id.
        confirm_s: how long a restarted node waits for the answers of other members.
        leaderless_s: after this long without a leader, no election is expected any more.
        meet_timeout_s: how long CLUSTER MEET waits for the other node.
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
    survey_timeout_s: float = 3.0
    partition_bytes_max: int = 1 << 30
    removal_quarantine_s: float = 24 * 3600.0
    journal_rewrite_bytes: int = 4 << 20
    dispute_s: float = 10.0
    confirm_s: float = 5.0
    leaderless_s: float = 10.0
    meet_timeout_s: float = 2.0

    def validate(self) -> None:
        """Raises OptionError for the first invalid option."""
        self.swim.validate()
        self.bootstrap.validate()
        self.metadata.validate()
        for name, is_valid, allowed in (
            ("rebalance_settle_s", self.rebalance_settle_s >= 0, "at least 0"),
            ("rebalance_interval_s", self.rebalance_interval_s > 0, "more than 0"),
            ("moves_max", self.moves_max >= 1, "at least 1"),
            ("survey_timeout_s", self.survey_timeout_s > 0, "more than 0"),
            ("partition_bytes_max", self.partition_bytes_max >= 1, "at least 1"),
            ("removal_quarantine_s", self.removal_quarantine_s > 0, "more than 0"),
            ("journal_rewrite_bytes", self.journal_rewrite_bytes >= 1000, "at least 1000"),
            ("confirm_s", self.confirm_s > 0, "more than 0"),
            ("dispute_s", self.dispute_s > 0, "more than 0"),
            ("leaderless_s", self.leaderless_s > 0, "more than 0"),
            ("meet_timeout_s", self.meet_timeout_s > 0, "more than 0"),
        ):
            if not is_valid:
                raise OptionError(name, getattr(self, name), allowed)


@frozen(kw_only=True)
class NodeLimits:
    """Limits of the queues of `ClusterNode`.

    Attributes:
        inbox_count_max, inbox_bytes_max: control messages beyond these limits are dropped.
        turn_inputs_max: inputs that are handled before other tasks may run.
        requests_max: limit for pending requests; further ones are refused.
        request_timeout_s: after this long the outcome of a request is reported as unknown.
        leave_timeout_s: time for announcing a shutdown.
        unsaved_bytes_max: the process exits if more journal bytes than this wait to be written.
        save_timeout_s: the journal counts as failing when no write has finished for this long.
    """

    inbox_count_max: int = 8192
    inbox_bytes_max: int = 64 << 20
    turn_inputs_max: int = 64
    requests_max: int = 1024
    request_timeout_s: float = 15.0
    leave_timeout_s: float = 5.0
    unsaved_bytes_max: int = 256 << 20
    save_timeout_s: float = 20.0

    def validate(self) -> None:
        least = FRAME_BYTES_MAX
        for name, is_valid, allowed in (
            ("inbox_count_max", self.inbox_count_max >= 1, "at least 1"),
            ("inbox_bytes_max", self.inbox_bytes_max >= least, f"at least a frame ({least})"),
            ("turn_inputs_max", self.turn_inputs_max >= 1, "at least 1"),
            ("requests_max", self.requests_max >= 1, "at least 1"),
            ("request_timeout_s", self.request_timeout_s > 0, "more than 0"),
            ("leave_timeout_s", self.leave_timeout_s >= 0, "at least 0"),
            ("save_timeout_s", self.save_timeout_s > 0, "more than 0"),
            ("unsaved_bytes_max", self.unsaved_bytes_max > 0, "more than 0"),
        ):
            if not is_valid:
                raise OptionError(name, getattr(self, name), allowed)


@frozen
class TlsFiles:
    """Paths of the PEM files for mutual TLS."""

    certificate: str
    key: str
    authority: str


@frozen(kw_only=True)
class ClusterOptions:
    """Everything that `open_node` needs.

    Attributes:
        listening: numeric address and port for TCP and UDP.
        announced: where other nodes reach this one.
        learns_address: the announced host is a guess, which the first link corrects.
        cluster_name: nodes with another name are refused.
        secret: shared by all nodes; empty for none.
    """

    data_directory: str
    listening: Endpoint
    announced: Endpoint
    learns_address: bool = False
    cluster_name: str = DEFAULT_CLUSTER_NAME
    secret: bytes = field(default=b"", repr=False)
    tls: TlsFiles | None = None
    metadata: NodeMetadata = field(factory=NodeMetadata)
    control: ControlOptions = field(factory=ControlOptions)
    transport: TransportOptions = field(factory=TransportOptions)
    limits: NodeLimits = field(factory=NodeLimits)

    def validate(self) -> None:
        """Raises OptionError for the first invalid option."""
        self.control.validate()
        self.transport.validate()
        self.limits.validate()
        if not self.data_directory:
            raise OptionError("data_directory", self.data_directory, "a directory")
