"""The options of a Raft group. All members should use the same timeouts."""

import attrs

from cluster.errors import OptionError


@attrs.frozen(kw_only=True)
class RaftOptions:
    election_timeout_s: float = 1.0
    """A follower campaigns after a random time of 1 to 2 timeouts without a leader."""
    heartbeat_interval_s: float = 0.15
    """Time between two heartbeats of the leader."""
    is_pre_vote: bool = True
    """Check that an election can be won before raising the term (Raft thesis §9.6)."""
    is_check_quorum: bool = True
    """A leader steps down if no majority replies for an election timeout (Raft thesis §6.2).

    Followers deny votes for that long after they heard from the leader (Raft paper §6); this is
    the leader's lease.
    """
    append_bytes_max: int = 1 << 20
    """Size of the entries in one message. A larger entry is sent alone."""
    inflight_messages_max: int = 64
    """Unacknowledged append messages per follower."""
    inflight_bytes_max: int = 16 << 20
    """Unacknowledged bytes per follower."""
    uncommitted_bytes_max: int = 64 << 20
    """The leader refuses proposals while it has this many uncommitted bytes."""
    apply_bytes_max: int = 4 << 20
    """Size of one batch in `Ready.committed`."""
    snapshot_timeout_s: float = 60.0
    """An unacknowledged snapshot is sent again after this time."""

    def validate(self) -> None:
        """Raises `OptionError` for the first invalid option."""
        positive = (
            "election_timeout_s",
            "heartbeat_interval_s",
            "append_bytes_max",
            "inflight_messages_max",
            "inflight_bytes_max",
            "uncommitted_bytes_max",
            "apply_bytes_max",
            "snapshot_timeout_s",
        )
        for name in positive:
            if getattr(self, name) <= 0:
                raise OptionError(name, getattr(self, name), "greater than 0")
        if self.heartbeat_interval_s * 2 > self.election_timeout_s:
            # One lost heartbeat must not cause an election.
            allowed = "at most half of election_timeout_s"
            raise OptionError("heartbeat_interval_s", self.heartbeat_interval_s, allowed)
