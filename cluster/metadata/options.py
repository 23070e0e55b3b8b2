from attrs import field, frozen

from cluster.errors import OptionError
from cluster.raft import RaftOptions


def metadata_raft_options() -> RaftOptions:
    """Returns long timeouts: nodes continue to serve while the metadata log has no leader."""
    return RaftOptions(
        election_timeout_s=1.5,
        heartbeat_interval_s=0.5,
        inflight_bytes_max=4 << 20,
        uncommitted_bytes_max=16 << 20,
        snapshot_timeout_s=10.0,
    )


@frozen(kw_only=True)
class MetadataOptions:
    """Limits and intervals of the metadata log.

    Attributes:
        snapshot_entries: applied entries between two snapshots.
        snapshot_bytes: size of applied entries that causes a snapshot sooner. A rewrite of the
            journal has all entries since the snapshot, and must fit in `unsaved_bytes_max`.
        kept_entries: entries that stay in the log after a snapshot, for lagging members. Those
            before the previous snapshot never stay.
        kept_changes: commands kept for deltas, up to 4 MB; a node that lags more gets the map.
        proposals_max: pending proposals of this node; further ones are refused.
        proposal_deadline_s: after this long the outcome of a proposal is reported as unknown.
        proposal_retry_s: an unanswered proposal goes to the next node after this long.
        proposal_pause_s: pause after all possible leaders have declined a proposal.
        result_wait_s: how long an answer waits for the map that contains the change.
        map_request_timeout_s: after this long, the map is requested from another node.
        map_request_timeout_max_s: each such timeout doubles the next one, up to this limit.
        map_sources_max: how many nodes with a newer map are remembered.
        log_wait_s: how long a voter or learner waits for its log before it fetches a map.
        duties_interval_s: interval between the leader's checks of members and voters.
        admit_after_s: how long an unformed node must be alive before it is added.
        admissions_max: commands that one check may propose.
        voter_dead_s: a voter that has been dead for this long is replaced.
        caught_up_entries: a learner that lacks at most this many entries may become a voter.
    """

    raft: RaftOptions = field(factory=metadata_raft_options)
    snapshot_entries: int = 1000
    snapshot_bytes: int = 4 << 20
    kept_entries: int = 200
    kept_changes: int = 128
    proposals_max: int = 1024
    proposal_deadline_s: float = 5.0
    proposal_retry_s: float = 1.0
    proposal_pause_s: float = 0.1
    result_wait_s: float = 1.0
    map_request_timeout_s: float = 2.0
    map_request_timeout_max_s: float = 32.0
    map_sources_max: int = 16
    log_wait_s: float = 2.0
    duties_interval_s: float = 1.0
    admit_after_s: float = 1.0
    admissions_max: int = 64
    voter_dead_s: float = 300.0
    caught_up_entries: int = 10

    def validate(self) -> None:
        """Raises OptionError for the first invalid option."""
        self.raft.validate()
        for name in (
            "snapshot_entries",
            "snapshot_bytes",
            "kept_changes",
            "proposals_max",
            "proposal_deadline_s",
            "proposal_retry_s",
            "proposal_pause_s",
            "result_wait_s",
            "map_request_timeout_s",
            "map_request_timeout_max_s",
            "map_sources_max",
            "duties_interval_s",
            "admissions_max",
            "voter_dead_s",
        ):
            if getattr(self, name) <= 0:
                raise OptionError(name, getattr(self, name), "greater than 0")
        for name in ("kept_entries", "log_wait_s", "admit_after_s", "caught_up_entries"):
            if getattr(self, name) < 0:
                raise OptionError(name, getattr(self, name), "at least 0")
