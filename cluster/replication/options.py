"""Timeouts and limits of replication."""

import attrs

from cluster.errors import OptionError
from storage.group_log import READABLE_TERMS_MAX


@attrs.frozen(kw_only=True)
class ReplicationOptions:
    """The same on all nodes, except for `is_fsync_always`."""

    election_timeout_s: float = 1.0
    """A node that was silent for this long is considered dead: its partitions elect leaders."""
    keepalive_s: float = 0.25
    """Nodes that share a partition send each other a message after this time, or a bit later."""
    campaign_interval_s: float = 0.15
    """Time between the first campaigns of two replicas, in the order of the replica list."""
    retry_s: float = 1.0
    """How often the leader tries to bring the same replica in sync."""
    commit_delay_s: float = 0.005
    """How long a new commit index waits to be piggybacked on another message."""
    hand_back_after_s: float = 5.0
    """How long all replicas must be in sync before the preferred leader takes over again."""
    hand_overs_max: int = 8
    """Partitions that a node hands over at the same time, except when it stops."""
    quorum_timeout_s: float = 1.0
    """How long a reply waits for other replicas before it becomes an error."""
    busy_timeouts_max: int = 4
    """A reply waits this many times as long while a replica that it needs is busy."""
    message_bytes_max: int = 4 << 20
    """Size limit for the entries in one message; a single larger entry travels alone."""
    tail_bytes_max: int = 1 << 20
    """Size limit for the part of a log tail that a peer has not acknowledged yet."""
    uncommitted_bytes_max: int = 1 << 20
    """Size limit for the uncommitted entries of one partition; beyond it, writes wait."""
    probe_terms_max: int = READABLE_TERMS_MAX
    """Number of recent terms that a probe lists to find where two logs match."""
    is_fsync_always: bool = False
    """Acknowledge entries only after an fsync (`appendfsync always`)."""

    def validate(self) -> None:
        """Checks bounds and relations.

        Raises:
            OptionError: names the first option that is invalid.
        """
        for field in attrs.fields(ReplicationOptions):
            value = getattr(self, field.name)
            if not isinstance(value, bool) and value <= 0:
                raise OptionError(field.name, value, "greater than 0")
        if self.keepalive_s * 2 > self.election_timeout_s:
            # One late message must not cause elections.
            allowed = "at most half of election_timeout_s"
            raise OptionError("keepalive_s", self.keepalive_s, allowed)
