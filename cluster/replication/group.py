"""The election and replication state of one replica of a partition."""

import attrs

from cluster.metadata.values import ERA
from cluster.raft import Role
from cluster.replication.configuration import Configuration, Quorum, decode_configuration
from cluster.replication.layout import Target
from cluster.replication.link import Link
from cluster.slots import SlotSet
from storage.group_log import GroupLog


@attrs.define(eq=False)
class Group:
    """This node's part in a group. Without a copy of the data, it only votes.

    Invariants (`check_invariants`): a leader follows no link; at most one of `matched` and
    `follows` is set; `in_sync` is a part of `receivers`; `next` is `log.last + 1`, except while
    the replica catches up or a tick's entries wait to be appended.
    """

    number: int
    name: str
    """Id of this node."""
    log: GroupLog
    """Empty, and unknown to the store, while there is no copy."""
    target: Target
    has_copy: bool = False
    is_damaged: bool = False
    """Records of the copy are wrong or unreadable. Its log is intact, so it still votes."""
    slots: SlotSet = attrs.field(factory=SlotSet)
    """The slots of the local copy."""
    configuration: Configuration = attrs.field(init=False)
    """The newest configuration in the log."""
    configuration_index: int = 0
    quorum: Quorum = attrs.field(init=False)
    is_joint: bool = False
    """The voters are changing: `quorum` decides, and counting `in_sync` is not enough."""
    replicas: tuple[str, ...] = ()
    """All voters, the preferred leader first."""
    members: tuple[str, ...] = ()
    """The voters and the learners, including the remote copies."""
    majority: int = 0
    """How many voters a reply at QUORUM waits for. At least 2 while `is_joint`."""
    term: int = 0
    vote: str | None = None
    is_recovering: bool = False
    """Entries that this node has acknowledged may have been lost in a power failure."""
    floor: tuple[int, int] = (0, 0)
    """(term, index) at which the log ended when it was dropped or replaced by a snapshot.

    Until it is in sync again, the node votes as if it still had that log.
    """
    role: Role = Role.FOLLOWER
    leader: str | None = None
    """Leader of `term`, as far as it is known."""
    votes: dict[str, bool] = attrs.field(factory=dict)
    """Votes for this candidate; True if the voter is recovering."""
    voted_at: float | None = None
    """When this node has voted, as long as it waits for the result of that election."""
    unanswered_campaigns: int = 0
    """How often this node has timed out as a candidate since it last knew a leader."""
    was_in_sync: bool = True
    """The log was in sync with the last known leader, so this replica is a good successor."""

    # Follower.
    probed_by: Link | None = None
    """The link on which the leader's probe arrived."""
    can_catch_up: bool = False
    """At the last probe, the leader's log continued the applied entries of this copy."""
    is_contradicted: bool = False
    """A leader's log lacked committed entries of this copy, and no later one had them.

    Also set if another voter may have been restored, and the logs can no longer be compared.
    """
    has_proof: bool = False
    """A probe has shown to this process that the copy is contradicted."""
    starts: tuple[int, ...] = ()
    """The `Layout.starts` of the other voters when this copy last had a leader."""
    is_different: bool = False
    """A comparison found other records here than in the majority, and no safety copy has them."""
    snapshot_term: int = 0
    """The term of the leader whose snapshot this process has last installed."""
    blocked_term: int = 0
    """The term of the leader whose last snapshot lacked a split that this node has."""
    matched: Link | None = None
    """Catch-up entries (log tails) are accepted from this link."""
    follows: Link | None = None
    """The entries of each tick are accepted from this link."""
    next: int = 0
    """Index of the next entry to be accepted or created."""
    is_split_delayed: bool = False
    """A committed split waits for a newer map or a safety copy, or its append has failed."""
    is_released: bool = False
    """The leader does not need this copy."""

    # Leader.
    receivers: list[Link] = attrs.field(factory=list)
    """The links to which each tick's entries are sent."""
    in_sync: list[Link] = attrs.field(factory=list)
    """Voters whose acknowledgements count."""
    learners_in_sync: list[Link] = attrs.field(factory=list)
    """Learners that are in sync. Their acknowledgements do not count towards a quorum."""
    in_sync_at: float = 0.0
    """When a replica last got in sync."""
    ends: list[int] = attrs.field(factory=list)
    """tick, index, tick, index ...: where the log ended in each tick that wrote something."""
    last_tick: int = 0
    """The last tick that wrote something."""
    deferred_tick: int = 0
    """The last tick whose entries may be sent late to some followers."""
    first: int = 0
    """The leader starts serving, with an empty cache, once the entry at this index is applied.

    That entry is the first of the leader's term, or a later split or recount. The index is 0 until
    the first entry is appended.
    """
    fsync_tick: int = 0
    """This tick is committed only when a majority has fsynced it; 0 if there is none."""
    successor: Link | None = None
    """The target of a running leadership transfer. No command may run meanwhile."""
    awaits_repair: bool = False
    """A change of voters waits, because it would leave only damaged copies."""

    def __attrs_post_init__(self) -> None:
        self.use_log(self.log, has_copy=False)

    @property
    def needs_safety_copy(self) -> bool:
        return self.is_contradicted or self.is_different

    def use_log(self, log: GroupLog, *, has_copy: bool) -> None:
        self.is_damaged &= log is self.log
        if self.has_copy and log is not self.log:  # without a copy, the marks are from the journal
            self.is_contradicted = self.has_proof = self.is_different = False
        self.log, self.has_copy = log, has_copy
        self.slots, self.next = SlotSet(log.slots), log.last + 1
        self.configure()

    def configure(self) -> None:
        """Derives the voters and learners from the log and the map."""
        index, data = self.log.configuration
        self.configuration = decode_configuration(data) if data else Configuration(())
        self.configuration_index = index
        quorum = self.quorum = self._find_quorum()
        target = self.target
        self.members = tuple(
            dict.fromkeys(target.wanted + quorum.voters + target.remote + target.cancelled)
        )
        self.replicas = tuple([name for name in self.members if name in quorum.voters])
        self.is_joint = (
            len(quorum.sets) > 1 or index > self.log.applied or self.name not in self.replicas
        )
        self.majority = max([1 + self.is_joint, *[majority for _, majority in quorum.sets]])
        links = self.in_sync + self.learners_in_sync
        self.in_sync = [link for link in links if link.peer in self.replicas]
        self.learners_in_sync = [link for link in links if link.peer not in self.replicas]

    def _find_quorum(self) -> Quorum:
        target = self.target
        reported = Quorum.of(Configuration(target.reported), target.removed)
        if self.is_void:
            quorum = reported
        elif self.is_outdated:
            quorum = reported
            if not quorum.has_lost_majority:
                # The removed voters may have left by a regular move, so keep the full quorum.
                return Quorum.of(self.configuration)
        else:
            quorum = Quorum.of(self.configuration, target.removed)
        if not quorum.sets:
            quorum = Quorum((((self.name,), 1),), has_lost_majority=True)
        if self.has_copy and quorum.has_lost_majority and {*reported.voters} - {*quorum.voters}:
            # The map's voters may have missed a move that was never reported. They can elect a
            # leader of their own until they have this log.
            return Quorum(quorum.sets + reported.sets, has_lost_majority=True)
        return quorum

    @property
    def is_outdated(self) -> bool:
        """Whether the map has a newer configuration than the log."""
        return self.configuration.number < self.target.configuration

    @property
    def has_lost_majority(self) -> bool:
        """Whether the majority is lost in the log, or in a map that is at least as new.

        An uncommitted entry can have the same number as the configuration that a restore has made.
        """
        target = self.target
        is_lost = target.has_lost_majority and self.configuration.number <= target.configuration
        return is_lost or self.quorum.has_lost_majority

    @property
    def has_restored_voter(self) -> bool:
        """Whether a voter in the log or the map was once restored from an older copy."""
        target = self.target
        return not target.restored.isdisjoint(target.reported + target.wanted + self.replicas)

    @property
    def newest_configuration(self) -> int:
        """The number of the newest configuration in the log or the map."""
        return max(self.configuration.number, self.target.configuration)

    @property
    def is_void(self) -> bool:
        """Whether the log's configuration is from before a failover, and no longer counts."""
        return self.configuration.number // ERA < self.target.configuration // ERA

    @property
    def is_source(self) -> bool:
        """Whether a failover has chosen this copy, which has yet to append its configuration."""
        target = self.target
        return self.is_void and target.reported == (self.name,) and not target.configuration % ERA

    @property
    def remote_in_sync(self) -> list[Link]:
        """The remote copies that are in sync. During a switchover, they may still be voters."""
        links = self.in_sync + self.learners_in_sync
        return [link for link in links if link.peer in self.target.remote]

    @property
    def is_settled(self) -> bool:
        """Whether this node leads the group, and no change of voters or slots is under way."""
        return self.is_serving and not (self.is_joint or self.configuration.outgoing)

    @property
    def end(self) -> tuple[int, int]:
        """(term, index) that the log of a candidate must reach to get this node's vote."""
        end, target = (self.log.last_term, self.log.last), self.target
        if Quorum.of(Configuration(target.reported), target.removed).has_lost_majority:
            return end  # the removed nodes may have had the only copies up to the floor
        return max(self.floor, end)

    @property
    def is_serving(self) -> bool:
        """Whether this node may run commands for the partition.

        If so, all writes of earlier leaders are applied, but this leader's own may not be. That
        matters after a failed hand-over: a server that has dropped its cache must wait until these
        writes are applied, because reads from storage would miss them.
        """
        return 0 < self.first <= self.log.applied and self.successor is None

    def is_sent_to(self, link: Link) -> bool:
        """Whether this leader has the peer in sync, or is bringing it in sync."""
        return link in self.receivers or self.number in link.probes or self.number in link.tails

    def check_invariants(self) -> None:
        """Asserts the invariants of the class."""
        self.log.check_invariants()
        assert self.role is not Role.LEADER or self.follows is self.matched is None
        assert self.follows is None or self.matched is None
        assert all(link in self.receivers for link in self.in_sync + self.learners_in_sync)
        assert self.role is Role.LEADER or not (self.receivers or self.ends or self.first)
        assert self.next == self.log.last + 1 or self.matched is not None
        assert self.configuration_index == self.log.configuration[0]
