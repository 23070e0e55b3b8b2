"""The state of all groups on one node, and the operations that several modules share.

Most other modules of the package are functions over this state; `replicator` is the
interface for the server.
"""

from collections import deque
from collections.abc import Callable, Iterable, Mapping
from random import Random

import attrs

from cluster.identity import NodeId
from cluster.metadata.commands import VoterReport
from cluster.raft import Role
from cluster.replication.group import Group
from cluster.replication.layout import Layout
from cluster.replication.leaders import Leaders
from cluster.replication.link import Link
from cluster.replication.messages import (
    CLEAN,
    RECOVERING,
    JournalRecord,
    Leaderships,
    Message,
    RepairMessage,
    TransferMessage,
)
from cluster.replication.options import ReplicationOptions
from cluster.replication.store import GroupStore
from cluster.slots import SLOT_COUNT, SlotSet
from storage.entry_format import KeyCounts
from storage.errors import StorageError
from storage.group_log import GroupLog

#: A review compares all groups with the map. The pause between reviews is this time multiplied by
#: the number of groups. A group takes about 15 us, so reviews use at most 5 % CPU.
_REVIEW_PAUSE_S = 300e-6
#: A peer counts as busy for this long after a keepalive.
_BUSY_S = 3.0


@attrs.frozen
class Save:
    """Records for the journal. `Replicator.saved(number)` says that they are fsynced."""

    number: int
    records: list[JournalRecord]


@attrs.define(eq=False)
class NodeState:
    """All groups and links of a node.

    Dicts with None as value are ordered sets: the order of a set would change between processes.
    """

    name: str
    boot: str
    options: ReplicationOptions
    store: GroupStore
    random: Random
    now: float
    records: Mapping[int, JournalRecord]
    """The journal's records at startup."""
    on_background_work: Callable[[], None] | None
    layout: Layout | None = None
    is_clean: bool = False
    """Only fsynced entries are acknowledged, so all of them survive a power loss."""
    has_failed_fsync: bool = False
    """The kernel may drop acknowledged entries, so they may not even survive the process."""
    timers_at: float = float("-inf")
    tick: int = 1
    """Number of the tick that is running."""
    fsynced_tick: int = 0
    """Newest tick for which this node has fsynced the entries that it created."""

    groups: dict[int, Group] = attrs.field(factory=dict)
    copies: dict[int, Group] = attrs.field(factory=dict)
    """The groups that have a copy here."""
    peers: frozenset[str] = frozenset()
    links: dict[str, Link] = attrs.field(factory=dict)
    heard_at: dict[str, float] = attrs.field(factory=dict)
    """When something was last received from a node."""
    leaderless: dict[Group, float] = attrs.field(factory=dict)
    """Groups without a leader, and when this node will campaign in each."""
    refused_since: float | None = None
    """Since when the store refuses appends."""

    # Received in this tick.
    logs: list[GroupLog] = attrs.field(factory=list)
    """The logs to which `entries` will be appended."""
    entries: list[bytes] = attrs.field(factory=list)
    commits: dict[Group, int] = attrs.field(factory=dict)
    """Committed index as reported by the leader."""
    is_acked: bool = False
    """More was acknowledged, so more may be committed."""

    # Groups that this node leads.
    elected: dict[Group, None] = attrs.field(factory=dict)
    """Groups in which this node was elected but has not appended its first entry yet."""
    uncommitted: dict[Group, None] = attrs.field(factory=dict)
    won: dict[Group, None] = attrs.field(factory=dict)
    lost: dict[Group, int] = attrs.field(factory=dict)
    """Leaderships that ended in this tick, with their terms."""
    hand_overs: dict[Group, float] = attrs.field(factory=dict)
    """The deadline of each leadership transfer."""
    leaders: Leaders = attrs.field(factory=Leaders)
    changed: dict[int, None] = attrs.field(factory=dict)
    """Groups whose leader or `is_serving` has changed since the server last looked."""

    stale_total: int = 0
    """How often a voter got out of sync."""
    declining_since: float | None = None
    """When this node began to decline leadership; None if it accepts leadership."""
    declines_until: float = float("-inf")
    """The node declines leadership until then, because it has failed to send snapshots."""
    is_resigning: bool = False
    is_refusing: bool = False
    """This node refuses its clients' writes."""
    is_short: bool = False
    """This node refuses writes that may add data, because its disk is almost full."""

    # Changes of copies, voters and slots.
    review_at: float = float("inf")
    """When the groups are compared with the map next."""
    reviewed_at: float = float("-inf")
    reports: dict[int, VoterReport] = attrs.field(factory=dict)
    reported: dict[int, tuple[int, float]] = attrs.field(factory=dict)
    """By group: the configuration that was last reported, and when."""
    corrections: dict[Group, KeyCounts] = attrs.field(factory=dict)
    """Differences between exact and estimated key counts."""
    unverified: dict[Group, str] = attrs.field(factory=dict)
    """Groups that shrink to one copy, with its node. A comparison must read that copy first."""
    verified: dict[Group, str] = attrs.field(factory=dict)
    """The entries of `unverified` whose copy was intact. The next review uses them."""
    dropping: dict[int, int] = attrs.field(factory=dict)
    """Groups to remove from the store, each with the number of the save that it waits for."""
    held_drops: set[int] = attrs.field(factory=set)
    """Groups that stay in the store until a safety copy is made (cluster/safety_copies.py)."""
    needing: dict[Group, None] = attrs.field(factory=dict)
    """Groups that need a snapshot from their leader."""
    installing: dict[int, SlotSet] = attrs.field(factory=dict)
    """Groups whose snapshot the store is installing, with its slots."""
    inbox: deque[tuple[str, TransferMessage | RepairMessage]] = attrs.field(
        factory=lambda: deque(maxlen=4096)
    )
    """Messages for the background task, with their senders."""
    is_apply_paused: bool = False
    """Set while a `DigestRequest` is in the inbox, so that nothing beyond its index is applied."""
    frozen_offset: int = 0
    """Where the write-ahead log ended when copies were frozen for a failover."""
    damaged: frozenset[int] = frozenset()
    """The damaged copies, as last reported to the peers."""

    # What waits for an fsync of the log.
    is_sync_wanted: bool = False
    syncing: deque[tuple[int, int, list[tuple[Link, int]]]] = attrs.field(factory=deque)
    """(offset, own tick, received tick of each link), to be published after the fsync."""
    joining: dict[Group, int] = attrs.field(factory=dict)
    """Offset up to which the log must be fsynced before `in_sync` is sent."""

    # What waits for the journal.
    unsaved: dict[Group, None] = attrs.field(factory=dict)
    withheld: list[tuple[Link | None, Message]] = attrs.field(factory=list)
    """Messages that rely on the next save. A link of None addresses this node itself."""
    saves: deque[tuple[int, list[tuple[Link | None, Message]]]] = attrs.field(factory=deque)
    """Saves that are not finished, and the messages that rely on them."""
    save_number: int = 0
    saved_number: int = 0

    def find(self, number: int) -> Group | None:
        """Returns a group's state, created if needed; None if the map rules out this number."""
        group, layout = self.groups.get(number), self.layout
        if group is not None or layout is None:
            return group
        if layout.is_given_up(number) or number >= layout.map.next_partition + SLOT_COUNT:
            return None
        group = Group(number, self.name, GroupLog(number), layout.target(number))
        record = self.records.get(number)
        if record is not None and record.cluster == layout.cluster:
            group.term, group.vote, group.floor = record.term, record.vote, record.floor
            group.is_recovering = record.boot not in (CLEAN, self.boot)
            if number in self.store.logs:
                group.is_contradicted = record.is_contradicted
                group.is_different = record.is_different
                group.starts = record.starts
        # `set_backs` counts how often this node was restored from an older data directory. Check
        # it even without a record: that directory may be from before the node joined the group.
        group.is_recovering |= layout.set_backs > (record.set_backs if record else 0)
        self.groups[number] = group
        return group

    def attach(self, group: Group, log: GroupLog) -> None:
        """Begins to use a copy that the store has."""
        group.use_log(log, has_copy=True)
        self.copies[group.number] = group
        self.needing.pop(group, None)
        self.changed[group.number] = None
        self.save(group)  # records the boot id before anything is acknowledged
        if log.last_term > group.term:
            self.step_down(group, log.last_term)
        if group.leader is None:
            group.was_in_sync = not group.is_recovering
            self.lose_leader(group)
        elif group.leader in self.links:
            self.links[group.leader].out_of_sync.append((group.number, group.term))
        self.review()

    def attach_all(self) -> list[Group]:
        """Begins to use the copies that are new in the store, and returns their groups."""
        assert self.layout is not None
        groups = []
        for number, log in self.store.logs.items():
            if number in self.copies or number in self.dropping or number in self.installing:
                continue
            if log.cluster != self.layout.cluster:
                continue  # see `create_copies`
            group = self.find(number)
            if group is None:
                record = self.records.get(number)
                if record is not None and (record.is_contradicted or record.is_different):
                    self.hold_drop(number)
                self.dropping[number] = 0
            elif group.is_contradicted and group.floor >= (log.last_term, log.last):
                # This log was given up before the restart. Its configuration may list this node
                # as a voter, so it could win an election if the map wants a copy here again.
                self.hold_drop(number)
                self.dropping[number] = 0
            else:
                self.attach(group, log)
                groups.append(group)
        return groups

    def is_occupied(self, number: int, slots: SlotSet) -> bool:
        """Whether a new copy must wait: another has some of its slots, or a drop is pending."""
        # A copy that has missed a split has more slots than the snapshot that replaces it.
        taken = self.installing | {other: group.slots for other, group in self.copies.items()}
        taken.pop(number, None)
        return bool(self.dropping) or any((slots & other).ranges for other in taken.values())

    def review(self, after_s: float = 0.0) -> None:
        """Compares the groups with the map soon, or after some time."""
        due = max(self.now + after_s, self.reviewed_at + _REVIEW_PAUSE_S * len(self.groups))
        self.review_at = min(self.review_at, due)
        self.timers_at = min(self.timers_at, self.review_at)

    def wake_background(self) -> None:
        """Wakes the task that transfers snapshots and counts keys."""
        if self.on_background_work is not None:
            self.on_background_work()

    def is_alive(self, peer: str | None) -> bool:
        """Whether a node was heard from within the election timeout. Always true for this node."""
        if peer == self.name:
            return True
        heard_at = self.heard_at.get(peer or "", float("-inf"))
        return self.now - heard_at < self.options.election_timeout_s

    def busy_peers(self) -> tuple[NodeId, ...]:
        """Returns the connected nodes that send keepalives, as during a long script or command."""
        return tuple([
            NodeId(name)
            for name, link in self.links.items()
            if self.now - link.busy_at < _BUSY_S and self.is_alive(name)
        ])  # fmt: skip

    def appended_ticks(self, group: Group) -> dict[str, int]:
        """Returns the newest tick that each node has appended, for a group led here.

        Only rare cases call this, because it builds a dict.
        """
        ticks = {link.peer: link.acked for link in group.in_sync}
        ticks[self.name] = self.fsynced_tick if self.options.is_fsync_always else self.tick
        return ticks

    def fsynced_ticks(self, group: Group) -> dict[str, int]:
        """Returns the newest tick that each node has fsynced, for a group led here."""
        ticks = {link.peer: link.acked_fsynced for link in group.in_sync}
        ticks[self.name] = self.fsynced_tick
        return ticks

    def end_recovery(self, group: Group) -> None:
        """Notes that the replica has all committed entries that it ever acknowledged."""
        group.was_in_sync = True
        if group.is_recovering or group.floor != (0, 0):
            group.is_recovering, group.floor = False, (0, 0)
            self.save(group)

    def record(self, group: Group, *, is_clean: bool) -> JournalRecord:
        assert self.layout is not None
        boot = CLEAN if is_clean else RECOVERING if self.has_failed_fsync else self.boot
        return JournalRecord(
            group.number,
            group.term,
            group.vote,
            RECOVERING if group.is_recovering else boot,
            self.layout.cluster,
            group.floor,
            self.layout.set_backs,
            self.layout.restores,
            group.is_contradicted or group.number in self.held_drops,
            group.is_different,
            group.starts,
        )

    def set_backs_of(self, name: str) -> int:
        assert self.layout is not None
        return self.layout.set_backs_of(name)

    def has_missed_restart(self, group: Group) -> bool:
        """Whether another voter has restarted or left since this copy last had a leader."""
        assert self.layout is not None
        return any(start not in self.layout.starts.values() for start in group.starts)

    def set_contradicted(self, group: Group, is_contradicted: bool) -> None:
        if is_contradicted != group.is_contradicted:
            group.is_contradicted = is_contradicted
            self.save(group)

    def set_different(self, group: Group, is_different: bool) -> None:
        if is_different != group.is_different:
            group.is_different = is_different
            self.save(group)

    def hold_drop(self, number: int) -> None:
        """Keeps a log in the store, and asks for its safety copy."""
        if group := self.groups.get(number):
            group.is_contradicted = False  # `held_drops` has the mark until the copy is made
        self.held_drops.add(number)
        self.wake_background()

    def save(self, group: Group) -> None:
        """Saves term, vote and boot id with the next journal record."""
        self.unsaved[group] = None

    def send_after_save(self, link: Link | None, message: Message) -> None:
        """Queues a message until all journal records requested so far are durable."""
        self.withheld.append((link, message))

    def take_save(self) -> Save | None:
        """Returns the records to be saved since the last call.

        If no save is pending, the messages stay in `withheld`, and the caller may send them at
        once. Otherwise they wait for the newest save.
        """
        save = None
        if self.unsaved:
            self.save_number += 1
            records = [self.record(group, is_clean=self.is_clean) for group in self.unsaved]
            self.unsaved = {}
            save = Save(self.save_number, records)
            self.saves.append((self.save_number, []))
        if self.saves:
            self.saves[-1][1].extend(self.withheld)
            self.withheld = []
        return save

    def append_received(self) -> None:
        """Appends the entries received so far, so that the logs can be compared with others."""
        if self.entries:
            logs, entries = self.logs, self.entries
            self.logs, self.entries = [], []
            self.append(logs, entries)

    def append(self, logs: list[GroupLog], entries: list[bytes]) -> StorageError | None:
        """Write one record. If that fails, its groups stop following their leaders."""
        try:
            self.store.append(logs, entries)
        except StorageError as error:
            if self.refused_since is None:
                self.refused_since = self.now
            for log in logs:
                group = self.groups[log.group]
                self.stop_following(group)
                group.next = log.last + 1
            return error
        self.refused_since = None
        return None

    def stop_following(self, group: Group) -> None:
        """Accepts no more entries, and notifies the leader before the next acknowledgement."""
        link = group.follows or group.matched
        if link is not None:
            self.joining.pop(group, None)
            link.out_of_sync.append((group.number, group.term))
            group.follows = group.matched = None
            group.next = group.log.last + 1

    def drop_link(self, group: Group, link: Link) -> None:
        """Stops counting on a peer and sending entries to it, for one group led here."""
        if link in group.receivers:
            group.receivers.remove(link)
        if link in group.in_sync:
            group.in_sync.remove(link)
            self.stale_total += 1
        if link in group.learners_in_sync:
            group.learners_in_sync.remove(link)
        link.tails.pop(group.number, None)
        link.probes.pop(group.number, None)
        link.blocked.discard(group.number)

    def leaderships(
        self,
        led: Iterable[tuple[int, int]] = (),
        lost: Iterable[tuple[int, int]] = (),
        *,
        is_complete: bool = False,
    ) -> Leaderships:
        """Returns the announcement of these (group, term), and of what this node refuses."""
        is_declining = self.declining_since is not None
        is_last_resort = is_declining and not self.is_unfit
        refusals = is_declining, self.is_refusing, self.is_short, is_last_resort
        return Leaderships(is_complete, list(led), list(lost), *refusals)

    @property
    def is_unfit(self) -> bool:
        """Whether this node is stopping or refuses some writes, so that others should lead."""
        return self.is_refusing or self.is_short or self.is_resigning

    def end_hand_over(self, group: Group) -> None:
        """Ends a leadership transfer. This node resumes serving if it is still the leader."""
        group.successor = None
        self.hand_overs.pop(group, None)
        self.review()
        self.changed[group.number] = None

    def learn_leader(self, group: int, term: int, leader: str | None) -> None:
        """Notes which node leads a group, or that its leader has stepped down."""
        if self.leaders.learn(group, term, leader):
            self.changed[group] = None

    def step_down(self, group: Group, term: int) -> None:
        """Becomes a follower without a leader, in this term or a later one."""
        self.stop_following(group)
        if group.role is Role.LEADER:
            group.in_sync = []
            for link in self.links.values():
                self.drop_link(group, link)
            group.ends, group.first, group.fsync_tick = [], 0, 0
            self.corrections.pop(group, None)
            self.verified.pop(group, None)
            group.awaits_repair = False
            self.end_hand_over(group)
            self.uncommitted.pop(group, None)
            self.elected.pop(group, None)
            self.won.pop(group, None)
            self.lost[group] = group.term
            self.learn_leader(group.number, group.term, None)
        group.role = Role.FOLLOWER
        group.votes = {}
        if term > group.term:
            group.term, group.vote = term, None
            self.save(group)
        self.lose_leader(group)

    def lose_leader(self, group: Group) -> None:
        """Schedules a campaign. Replicas that were in sync go first; ties follow `replicas`."""
        others = [name for name in group.replicas if name != group.leader]
        rank = others.index(self.name) if self.name in others else len(others)
        if group.is_damaged or not group.was_in_sync:
            rank += len(group.replicas)
        interval = self.options.campaign_interval_s
        self.leaderless[group] = self.now + rank * interval * (1 + self.random.random() / 4)
        group.leader = group.voted_at = None
        self.needing.pop(group, None)
        self.timers_at = min(self.timers_at, self.leaderless[group])
        self.review()
