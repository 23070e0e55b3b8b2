"""Replication of partitions on one node, without I/O: the interface for the server.

The server calls `place` with each new cluster map, and in each tick of its reactor:

1. `receive` for what each peer has sent. Afterwards, `take_changed` says for which partitions this
   node has begun or ceased to be the leader.
2. It runs commands for partitions that it serves. Each reply that depends on a partition is
   registered with `wait`.
3. `finish`, once. It appends the tick to the log, and returns the replies that can be sent, the
   messages for the peers, and the journal records.

Time and randomness are arguments. docs/protocols/replication.md describes the protocol.
"""

from collections.abc import Callable, Mapping, Sequence
from random import Random

import attrs

from cluster.identity import NodeId
from cluster.metadata.commands import ReportCaughtUp, ReportVoters
from cluster.metadata.restores import find_kept, make_report
from cluster.metadata.values import ClusterMap
from cluster.raft import Role
from cluster.replication import catch_up, copies, elections, remote, sender
from cluster.replication.copies import Adopted
from cluster.replication.group import Group
from cluster.replication.layout import Layout
from cluster.replication.leaders import Leaders
from cluster.replication.link import Link
from cluster.replication.messages import (
    Damaged,
    DigestRequest,
    JournalRecord,
    LaterTerm,
    Leaderships,
    LogTail,
    Match,
    Message,
    Probe,
    Release,
    Replicate,
    TakeOver,
    Vote,
    VoteRequest,
)
from cluster.replication.options import ReplicationOptions
from cluster.replication.quorum_waits import Failed, QuorumWaits, Wait
from cluster.replication.receiver import take_replicate
from cluster.replication.reconfiguration import reconfigure
from cluster.replication.sender import Write
from cluster.replication.state import NodeState, Save
from cluster.replication.store import GroupStore
from cluster.replication.timers import run_timers
from cluster.slots import SlotSet
from storage.errors import StorageError

#: How late a keepalive may be, as a fraction of its interval.
_SLACK = 0.6


@attrs.define
class TickResult:
    """What the server does after a tick, in any order."""

    error: StorageError | None
    """Why the tick's writes were not appended. Its waiting replies are in `failed`."""
    released: list[object]
    """Pending replies that may be sent now."""
    failed: list[Failed]
    messages: list[tuple[Link, list[Message]]]
    save: Save | None
    """To be fsynced in the journal, in the order of the numbers; then call `saved`."""


@attrs.frozen
class GroupStatistics:
    """The replicas of a group that this node leads."""

    voters: tuple[str, ...]
    in_sync: tuple[str, ...]
    """Voters that have all entries and have answered recently, this node included."""
    learners: tuple[str, ...]


@attrs.frozen
class ReplicationStatistics:
    led: dict[int, GroupStatistics]
    copies: int
    stale_total: int
    """How often a voter of a group led here got out of sync."""


class Replicator:
    """All replicas on one node, in one cluster.

    Attributes:
        state: for the background task (cluster/transfers.py).
    """

    def __init__(
        self,
        name: str,
        options: ReplicationOptions,
        store: GroupStore,
        records: Mapping[int, JournalRecord],
        *,
        boot: str,
        random: Random,
        now: float,
        on_background_work: Callable[[], None] | None = None,
    ) -> None:
        """Start without groups and peers.

        Args:
            name: id of this node.
            records: the newest journal record of each group.
            boot: changes when unsynced writes may have been lost; see `os_files.boot_id`.
            on_background_work: wakes the task that transfers snapshots.

        Raises:
            OptionError: the options are invalid.
        """
        options.validate()
        self.state = NodeState(
            str(name), boot, options, store, random, now, dict(records), on_background_work
        )
        self.state.is_clean, self.state.timers_at = options.is_fsync_always, now
        self._waits = QuorumWaits()
        #: Equals `state.timers_at` if the next timer is only the routine check of peers.
        self._routine_at = float("inf")
        #: When `take_caught_up` looks at the copies again.
        self._caught_up_at = float("-inf")
        self._adopted: Adopted | None = None
        #: A pending change of `is_fsync_always`: the new value, and the log offset or journal save
        #: that must be durable first.
        self._fsync_change: tuple[bool, int] | None = None

    @property
    def groups(self) -> dict[int, Group]:
        """The replicas on this node, by group number. Do not change it."""
        return self.state.copies

    @property
    def leaders(self) -> Leaders:
        """Leaders of all groups, also of those without a replica here."""
        return self.state.leaders

    @property
    def peers(self) -> frozenset[str]:
        """The nodes that share a group with this one. Each change creates a new object."""
        return self.state.peers

    def statistics(self) -> ReplicationStatistics:
        state, led = self.state, {}
        for number, group in state.copies.items():
            # After the loss of a majority, a leader may wait for a voter's copy without end.
            is_waiting = group.quorum.has_lost_majority and not group.is_serving
            if group.role is Role.LEADER and not is_waiting:
                ready = {state.name, *[link.peer for link in group.in_sync]}
                led[number] = GroupStatistics(
                    group.replicas,
                    tuple([n for n in group.replicas if n in ready and state.is_alive(n)]),
                    tuple([n for n in group.members if n not in group.replicas]),
                )
        return ReplicationStatistics(led, len(state.copies), state.stale_total)

    # The cluster map.

    def place(self, cluster_map: ClusterMap, now: float, adopted: Adopted | None = None) -> None:
        """Follow a new map. Copies are opened and created at once; later ticks do the rest.

        Args:
            adopted: the keys that this node stored before it formed a cluster. The initial
                partitions take them over, if this node is their only voter.
        """
        state = self.state
        layout = Layout(cluster_map, state.name)
        assert state.layout is None or state.layout.cluster == layout.cluster
        is_comparable = state.layout is not None and state.layout.is_comparable(layout)
        before = state.layout.partitions if state.layout and is_comparable else {}
        if layout.has_restored_others(state.layout):
            for group in state.copies.values():
                state.save(group)  # or the next start would take the restore for a missed one
        earlier = state.layout
        state.now, state.layout, self._adopted = now, layout, adopted
        for number, group in state.groups.items():
            old = before.get(number)
            # The target of a partition without voters also depends on its parent.
            if old is not None and old.voters and old is layout.partitions.get(number):
                continue
            target = layout.target(number)
            if target != group.target:
                is_missed = target.configuration > group.newest_configuration
                group.target = target
                group.configure()
                if is_missed:
                    elections.take_missed_change(state, group)
                if group.leader is None and group not in state.leaderless:
                    state.lose_leader(group)
        if earlier is not None and (restored := layout.restored_since(earlier)):
            elections.take_restores(state, restored)
        for partition in layout.own:
            state.find(partition.number)
        state.attach_all()
        copies.mark_missed_moves(state, layout, earlier)
        remote.freeze(state, layout)
        copies.create_copies(state, layout, adopted)
        self._find_peers(layout)
        state.review()
        state.wake_background()

    def take_reports(self) -> ReportVoters | None:
        """Returns voter reports for the metadata log. Each is repeated until the map has it."""
        state = self.state
        if state.layout is None or not state.reports:
            return None
        reports = tuple(state.reports.values())
        state.reports.clear()
        return make_report(state.layout.map, reports)

    def take_caught_up(self) -> ReportCaughtUp | None:
        """Returns this node's progress after a restore, every `retry_s` until the map has it."""
        state, layout = self.state, self.state.layout
        if layout is None or not layout.catching_up or state.now < self._caught_up_at:
            return None
        self._caught_up_at = state.now + state.options.retry_s
        node, slots = NodeId(state.name), layout.catching_up
        for partition in find_kept(layout.map, node):
            group = state.copies.get(partition.number)
            intact = SlotSet() if group is None or group.is_recovering else group.slots
            slots -= partition.slots - intact
        return ReportCaughtUp(node, layout.set_backs, slots) if slots else None

    def _review(self, layout: Layout) -> None:
        state = self.state
        state.review_at, state.reviewed_at = float("inf"), state.now
        copies.note_starts(state, layout)
        copies.drop_copies(state, layout)
        copies.repair_copies(state)
        copies.create_copies(state, layout, self._adopted)
        for group in state.copies.values():
            if group.role is Role.LEADER:
                reconfigure(state, layout, group)
        self._find_peers(layout)

    def _find_peers(self, layout: Layout) -> None:
        state = self.state
        names: set[str] = set()
        for group in (*state.copies.values(), *[state.groups[p.number] for p in layout.own]):
            names.update(group.members, group.target.reported)
        peers = frozenset(names - layout.removed - {state.name})
        if peers != state.peers:
            state.peers = peers
            for name in sorted(peers):
                state.heard_at.setdefault(name, state.now)

    # Options and shutdown.

    def set_fsync_always(self, is_always: bool) -> None:
        """Change whether entries are acknowledged only after their fsync.

        The journal says `CLEAN` only while all acknowledged entries are fsynced. So `CLEAN` is
        saved after the option takes effect, and removed before the option is switched off.
        """
        state = self.state
        if is_always:
            state.options = attrs.evolve(state.options, is_fsync_always=True)
            self._fsync_change = True, state.store.appended_offset
        elif state.options.is_fsync_always:
            self._set_clean(False)
            self._fsync_change = False, state.save_number + bool(state.unsaved)

    def _continue_fsync_change(self, is_always: bool, awaited: int) -> None:
        state = self.state
        if awaited <= (state.store.synced_offset if is_always else state.saved_number):
            self._fsync_change = None
            self._set_clean(is_always)
            state.options = attrs.evolve(state.options, is_fsync_always=is_always)

    def _set_clean(self, is_clean: bool) -> None:
        if is_clean != self.state.is_clean:
            self.state.is_clean = is_clean
            self.state.unsaved |= dict.fromkeys(self.state.groups.values())

    def set_fsync_failed(self, has_failed: bool) -> None:
        """Sets whether the log has records whose fsync failed, and that are not written again.

        A restart in that state counts as a power failure.
        """
        state = self.state
        if has_failed != state.has_failed_fsync:
            state.has_failed_fsync = has_failed
            if not state.is_clean:
                state.unsaved |= dict.fromkeys(state.groups.values())

    def set_refusing(self, is_refusing: bool, *, is_short: bool) -> None:
        """Sets whether this node refuses all or some writes, and announces if others should lead.

        Call it periodically, because it also acts on `NodeState.declines_until`.
        """
        state = self.state
        before = state.leaderships()
        state.is_refusing, state.is_short = is_refusing, is_short
        self._update_declining(before)

    def _update_declining(self, before: Leaderships) -> None:
        """Decides whether this node declines leadership, and announces what has changed."""
        state = self.state
        if not (state.is_unfit or state.now < state.declines_until):
            state.declining_since = None
        elif state.declining_since is None:
            state.declining_since = state.now
        if (message := state.leaderships()) != before:
            for link in state.links.values():
                link.messages.append(message)

    def find_cramped(self, *, for_growth: bool) -> dict[int, bool]:
        """Returns the groups led here whose writes need a follower that refuses writes.

        More writes would use up the last room in its log. It could then not even confirm reads.
        The value says whether that follower is needed only because another one is down.
        With `for_growth`, followers whose disks are almost full count as well.
        """
        state, cramped = self.state, {}
        refusing = {
            name
            for name, link in state.links.items()
            if link.is_refusing or (for_growth and link.is_short)
        }
        for number, group in state.copies.items() if refusing else ():
            if group.role is Role.LEADER and not refusing.isdisjoint(group.replicas):
                others = [name for name in group.replicas if name not in refusing]
                if not group.quorum.reached({name: state.is_alive(name) for name in others}):
                    cramped[number] = bool(group.quorum.reached(dict.fromkeys(others, 1)))
        return cramped

    def resign(self) -> None:
        """Hand over all leaderships in the next ticks, and campaign no more."""
        before = self.state.leaderships()
        self.state.is_resigning = True
        self._update_declining(before)
        self.state.timers_at = self.state.now

    @property
    def is_resigned(self) -> bool:
        """Whether this node leads no group that another one could take over."""
        return all(
            link is None or (link.is_declining and not link.is_last_resort)
            for group in self.state.copies.values()
            for link in (group.successor, *group.in_sync)
        )

    def last_records(self) -> list[JournalRecord]:
        """Returns the records to save at a stop, after the last tick and an attempt to fsync."""
        state = self.state
        is_clean = state.is_clean or not state.has_failed_fsync
        return [state.record(group, is_clean=is_clean) for group in state.groups.values()]

    # Peers.

    def connect(self, peer: str, now: float) -> Link:
        """Begin to use a new data connection with a peer.

        Call `disconnect` for the old one first.
        """
        state = self.state
        peer = str(peer)  # subclasses cannot be encoded
        assert peer not in state.links, peer
        state.now = now
        link = state.links[peer] = Link(peer)
        state.heard_at[peer] = now
        led = [group for group in state.groups.values() if group.role is Role.LEADER]
        terms = [(group.number, group.term) for group in led]
        link.messages.append(state.leaderships(terms, is_complete=True))
        if state.damaged:
            link.messages.append(Damaged(state.damaged))
        for group in led:
            if peer in group.members:
                link.start_probe(group.number)
        elections.ask_again(state, link)
        return link

    def disconnect(self, link: Link, now: float, *, is_refused: bool = False) -> None:
        """Note that a data connection has ended.

        Args:
            is_refused: no process listens at the peer's address any more.
        """
        state = self.state
        state.now = now
        state.append_received()
        assert state.links.pop(link.peer) is link
        state.review()
        for group in state.groups.values():
            if group.probed_by is link:
                group.probed_by = None
            if link in (group.follows, group.matched):
                state.joining.pop(group, None)
                group.follows = group.matched = None
                group.next = group.log.last + 1
            state.drop_link(group, link)
            if group.successor is link:
                state.end_hand_over(group)
        if is_refused:
            self.refuse(link.peer)

    def refuse(self, peer: str) -> None:
        """Note that the peer refuses connections: its process has ended."""
        self.state.heard_at[peer] = float("-inf")
        self.state.timers_at = self.state.now

    # A tick.

    def receive(self, link: Link, messages: Sequence[Message], now: float) -> None:
        """Process what a peer has sent, in order.

        Raises:
            CorruptionError: this is not from a correct peer; close the connection.
        """
        state = self.state
        state.now = state.heard_at[link.peer] = now
        for message in messages:
            if type(message) is Replicate:
                take_replicate(state, link, message)
            else:
                self._receive_rare(link, message)

    def _receive_rare(self, link: Link, message: Message) -> None:
        state = self.state
        match message:
            case LogTail():
                catch_up.take_log_tail(state, link, message)
            case VoteRequest():
                elections.take_vote_request(state, link, message)
            case Vote():
                elections.take_vote(state, link.peer, message)
            case LaterTerm():
                elections.take_later_term(state, message)
            case Probe():
                catch_up.take_probe(state, link, message)
            case Match():
                catch_up.take_match(state, link, message)
            case TakeOver():
                elections.take_take_over(state, link, message)
            case Leaderships():
                elections.take_leaderships(state, link, message)
            case Release():
                elections.take_release(state, link, message)
            case Damaged():
                link.damaged = message.groups
            case _:
                assert not isinstance(message, Replicate)
                if isinstance(message, DigestRequest):
                    state.is_apply_paused = True
                state.inbox.append((link.peer, message))
                state.wake_background()

    def saved(self, number: int) -> None:
        """Note that a `Save` and all before it are fsynced."""
        state = self.state
        state.timers_at, state.saved_number = state.now, max(number, state.saved_number)
        if state.installing:
            state.wake_background()
        if state.dropping:
            state.review()
        while state.saves and state.saves[0][0] <= number:
            _, messages = state.saves.popleft()
            elections.send_withheld(state, messages)

    def take_changed(self) -> list[int]:
        """Returns the groups whose leader, copy, slots or `is_serving` may have changed."""
        changed = list(self.state.changed)
        if changed:
            self.state.changed = {}
        return changed

    def wait(self, place: object, needs: list[tuple[Group, int]], via: Link | None = None) -> None:
        """Hold a reply back until enough replicas have the running tick.

        Args:
            place: the caller's handle for the reply, returned in `TickResult.released` or
                `failed`.
            needs: how many voters must have appended the tick, for each group that the command
                has used. -n means that n voters must have fsynced it. This method takes ownership
                of the list.
            via: the peer that forwarded the request. If the reply needs only this peer's
                acknowledgement, only this peer gets the tick at once. The other replicas get it
                with later ticks, within `commit_delay_s`.
        """
        state = self.state
        is_local = not state.options.is_fsync_always
        for group, need in needs:
            if need == 2 and via is not None and via in group.in_sync and not group.is_joint:
                is_local = False
                via.is_ack_wanted = True
                group.deferred_tick = state.tick
                for link in group.receivers:
                    if link.deferred_until is None:
                        link.deferred_until = state.now + state.options.commit_delay_s
            elif need != 1:
                is_local = False
                if group.is_joint:
                    self._waits.joint_tick = state.tick
                for link in group.receivers:
                    link.is_ack_wanted = True
                if need < 0:
                    state.is_sync_wanted = True
                    for link in group.receivers:
                        link.is_fsync_wanted = True
        self._waits.add(Wait(place, state.tick, needs), is_local=is_local)

    def give_up_tick(self) -> list[Failed]:
        """Give up the replies of the running tick, whose writes will not be passed to `finish`."""
        return self._waits.fail_tick(self.state.tick)

    def give_up_waits(self) -> list[Failed]:
        """Give up all replies, because this object will not be used any more."""
        return self._waits.fail(self.state, self._waits.groups())

    def excuse_pause(self, seconds: float) -> None:
        """Extend the timeouts of peers by a pause in which this process read no sockets."""
        state = self.state
        for name, heard_at in state.heard_at.items():
            state.heard_at[name] = heard_at + seconds
        for link in state.links.values():
            link.receiving_at += seconds
            link.busy_at += seconds
        self._waits.delay(seconds)

    def finish(self, now: float, writes: Sequence[Write] = ()) -> TickResult:
        """End the tick.

        Args:
            writes: what commands have changed, in groups that this node served at that time.
        """
        state, waits = self.state, self._waits
        state.now = now
        waits.start_clock(now)
        failed: list[Failed] = []
        error = sender.append_tick(state, writes)
        if error is not None:
            failed += waits.fail_tick(state.tick)
        are_timers_due = now >= state.timers_at
        if are_timers_due:
            if now >= state.review_at and state.layout is not None:
                self._review(state.layout)
            if self._fsync_change is not None:
                self._continue_fsync_change(*self._fsync_change)
            if state.layout is not None and state.layout.remote_nodes:
                remote.mark_ticks(state, state.layout)
            pause_s = run_timers(state, waits)
            state.timers_at = min(now + pause_s, state.review_at)
            self._routine_at = now + state.options.keepalive_s
        # From here on, only a delayed split makes a replica stop following. Its `out_of_sync` is
        # read first, and the leader then ignores an `in_sync` in the same message.
        sender.note_sync(state)
        if state.commits and not state.is_apply_paused:
            sender.apply_commits(state)
        if state.uncommitted:
            sender.commit(state)
        if state.lost:
            failed += waits.fail(state, state.lost)
        released = waits.release(state)
        if are_timers_due:  # after the release, so that the acknowledgements of this tick count
            failed += waits.expire(state)
        if state.won or state.lost:
            sender.announce_leaderships(state)
        save = state.take_save()
        if state.withheld:
            withheld, state.withheld = state.withheld, []
            elections.send_withheld(state, withheld)
        messages = []
        for link in state.links.values():
            if link.deferred_until is not None and not link.entries and waits.is_empty:
                # The deferred ticks had only reads, which have been answered.
                link.deferred_until = None
            for_peer = sender.take_messages(state, link)
            if for_peer:
                messages.append((link, for_peer))
        state.tick += 1
        return TickResult(error, released, failed, messages, save)

    @property
    def deadline(self) -> float:
        """When `finish` must be called at the latest, even if nothing happens."""
        state = self.state
        if state.elected or state.unsaved or state.withheld:
            return state.now
        # Routine work may be late, so an idle node does it when a peer wakes it anyway.
        options = state.options
        slack_s = options.keepalive_s * _SLACK
        deadline = state.timers_at
        if deadline == self._routine_at and self._waits.is_empty:
            deadline += slack_s
        for link in state.links.values():
            due = link.sent_at + options.keepalive_s + slack_s
            if link.committed:
                due = link.committed_since + options.commit_delay_s
            if link.deferred_until is not None and link.deferred_until < due:
                due = link.deferred_until
            if due < deadline:
                deadline = due
        return deadline
