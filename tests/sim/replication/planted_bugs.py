"""Rules of the protocol that can be switched off, to show that the simulator finds what breaks.

`planted("marked_votes")` is a context manager. The text beside each rule is the rule, not the bug.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from unittest.mock import patch

import attrs
from msgspec.structs import replace

from cluster.metadata import failover
from cluster.metadata.values import ClusterMap, MapPartition
from cluster.raft import Role
from cluster.replication import (
    catch_up,
    copies,
    elections,
    installs,
    quorum_waits,
    receiver,
    reconfiguration,
    remote,
    sender,
)
from cluster.replication.copies import Need
from cluster.replication.group import Group
from cluster.replication.layout import Layout
from cluster.replication.link import Link
from cluster.replication.messages import LogTail, Match, Message
from cluster.replication.replicator import Replicator
from cluster.replication.state import NodeState
from cluster.reports import CopyReport
from cluster.slots import SlotSet
from storage.entry_format import EntryKind
from storage.errors import StorageError
from storage.group_log import GroupLog
from storage.group_state import GroupState
from tests.sim.replication.disk import MemoryStore
from tests.sim.replication.server import Cache, Process
from tests.sim.replication.world import World

Patcher = AbstractContextManager[object]
Plant = Callable[[], Iterable[Patcher]]


@attrs.frozen
class Bug:
    """A rule that can be switched off.

    `seeds` histories are enough to find out, several times over; 0 if random histories hardly ever
    meet the case. `changes` replace parts of each history's mixture.
    """

    rule: str
    plant: Plant
    seeds: int
    changes: dict[str, object]


BUGS: dict[str, Bug] = {}


def rule(text: str, seeds: int = 0, **changes: object) -> Callable[[Plant], Plant]:
    """Register the function that switches a rule off."""

    def register(plant: Plant) -> Plant:
        BUGS[plant.__name__] = Bug(text, plant, seeds, changes)
        return plant

    return register


@contextmanager
def planted(name: str) -> Iterator[None]:
    """Switch a rule off."""
    with ExitStack() as stack:
        for patcher in BUGS[name].plant():
            stack.enter_context(patcher)
        yield


@rule("a tick is appended before it is sent or acknowledged", seeds=500)
def append_before_send() -> Iterable[Patcher]:
    end = Process.end

    def lose_last(self: Process) -> None:
        """The last record was not written yet."""
        end(self)
        if len(self.disk.records) > self.disk.synced:
            self.disk.records.pop()

    yield patch.object(Process, "end", lose_last)


@rule("a vote is saved before it is sent", seeds=1500)
def save_before_vote() -> Iterable[Patcher]:
    def send_now(self: NodeState, link: Link | None, message: Message) -> None:
        if link is None:
            self.withheld.append((link, message))
        else:
            link.messages.append(message)

    yield patch.object(NodeState, "send_after_save", send_now)


@rule(
    "entries of earlier terms are committed only together with one of the own term",
    seeds=600,
    tail_bytes_max=1,
    ambushes=0.1,
    power="none",
    power_losses=0.0,
)
def commit_own_term() -> Iterable[Patcher]:
    send_tails = catch_up.send_tails

    def count_copies(state: NodeState, link: Link) -> None:
        """Commits entries of any term once a log tail has copied them to a majority."""
        if 0 < link.tail_tick <= link.acked:
            for number, index in link.tails.items():
                if state.groups[number].majority == 2:
                    state.commits[state.groups[number]] = index - 1
        send_tails(state, link)

    yield patch.object(sender, "send_tails", count_copies)


@rule("`out_of_sync` is sent before a later acknowledgement", seeds=200)
def report_out_of_sync() -> Iterable[Patcher]:
    def silent(self: NodeState, group: Group) -> None:
        link = group.follows or group.matched
        if link is not None:
            self.joining.pop(group, None)
            group.follows = group.matched = None
            group.next = group.log.last + 1

    yield patch.object(NodeState, "stop_following", silent)


@rule("acknowledgements count only after `in_sync`", seeds=100)
def count_after_in_sync() -> Iterable[Patcher]:
    send_tails = catch_up.send_tails

    def count_early(state: NodeState, link: Link) -> None:
        numbers = list(link.tails)
        send_tails(state, link)
        for number in numbers:
            if number not in link.tails and link not in state.groups[number].in_sync:
                state.groups[number].in_sync.append(link)

    yield patch.object(sender, "send_tails", count_early)


@rule(
    "a follower fsyncs its log before it is in sync",
    seeds=1500,
    linearizable=1,
    hand_overs=0.05,
    moves=0,
    splits=0,
    trims=0,
)
def fsync_before_in_sync() -> Iterable[Patcher]:
    follow = catch_up._follow

    def at_once(state: NodeState, group: Group, link: Link) -> None:
        follow(state, group, link)
        state.joining[group] = 0

    yield patch.object(catch_up, "_follow", at_once)


@rule("a leader serves after its first entry is committed", seeds=150)
def serve_after_commit() -> Iterable[Patcher]:
    append_tick = sender.append_tick

    def serve_now(state: NodeState, writes: Sequence[sender.Write]) -> StorageError | None:
        state.changed |= {group.number: None for group in state.elected}
        return append_tick(state, writes)

    yield patch.object(sender, "append_tick", serve_now)
    yield patch.object(Group, "is_serving", property(lambda group: group.first > 0))


@rule("cached values are dropped with the leadership", seeds=500)
def drop_cache() -> Iterable[Patcher]:
    update = Process.update_caches

    kept: dict[tuple[Process, int], Cache] = {}

    def keep(self: Process) -> None:
        update(self)
        for number, cache in self.caches.items():
            cache.cached = kept.setdefault((self, number), cache).cached

    yield patch.object(Process, "update_caches", keep)


@rule(
    "a request names the term of the leader that it is for",
    hand_overs=0.1,
    power="none",
    power_losses=0.0,
)
def term_in_request() -> Iterable[Patcher]:
    run_commands = Process.run_commands

    def any_term(self: Process, *arguments: object) -> object:
        for request in self.requests:
            if request.group in self.core.groups:
                request.term = self.core.groups[request.group].term
        return run_commands(self, *arguments)

    yield patch.object(Process, "run_commands", any_term)


@rule("a term is saved before it is followed")
def save_before_match() -> Iterable[Patcher]:
    send_after_save = NodeState.send_after_save

    def match_now(self: NodeState, link: Link | None, message: Message) -> None:
        if isinstance(message, Match) and link is not None:
            link.messages.append(message)
        else:
            send_after_save(self, link, message)

    yield patch.object(NodeState, "send_after_save", match_now)


@rule(
    "votes of recovering replicas do not count, unless all vote",
    seeds=2000,
    power="minority",
    power_losses=0.02,
    linearizable=0.0,
    syncs=0.1,
)
def marked_votes() -> Iterable[Patcher]:
    count = elections._count
    yield patch.object(elections, "_count", lambda *arguments: count(*arguments[:3], False))


@rule("acknowledgements start at 0 on each connection", seeds=300)
def ticks_per_connection() -> Iterable[Patcher]:
    connect = Replicator.connect
    disconnect = Replicator.disconnect
    old: dict[tuple[Replicator, str], Link] = {}

    def remember(self: Replicator, link: Link, now: float) -> None:
        disconnect(self, link, now)
        old[self, link.peer] = link

    def go_on(self: Replicator, peer: str, now: float) -> Link:
        link = connect(self, peer, now)
        if (self, peer) in old:
            link.received = old[self, peer].received
        return link

    yield patch.multiple(Replicator, connect=go_on, disconnect=remember)


@rule("a vote is given only to a log that is at least as complete", seeds=300)
def compare_logs() -> Iterable[Patcher]:
    take = elections.take_vote_request

    def flattered(state: NodeState, link: Link, request: elections.VoteRequest) -> None:
        take(state, link, replace(request, last=1 << 60, last_term=1 << 30))

    yield patch.object(elections, "take_vote_request", flattered)


@rule(
    "`committed` counts only for groups in which the node follows the sender",
    stalls=0.05,
    hand_overs=0.1,
    power="none",
    power_losses=0.0,
)
def committed_if_following() -> Iterable[Patcher]:
    take = receiver.take_replicate

    def always(state: NodeState, link: Link, message: receiver.Replicate) -> None:
        take(state, link, message)
        for number, index in message.committed.items():
            group = state.groups.get(number)
            if group is not None and group.role is not Role.LEADER:
                state.commits[group] = index

    yield patch("cluster.replication.replicator.take_replicate", always)


MOVING = {"moves": 0.03, "steps": 500, "background": 1}


@rule("the old and the new voters decide together while they change", seeds=500, **MOVING)
def joint_configuration() -> Iterable[Patcher]:
    change = reconfiguration._change
    yield patch.object(reconfiguration, "_change", lambda *arguments: change(*arguments[:3]))


@rule("acknowledgements of learners do not count", seeds=1000, **MOVING)
def learners_do_not_count() -> Iterable[Patcher]:
    quorum_tick = sender.quorum_tick

    def with_learners(state: NodeState, group: Group) -> int:
        return max([quorum_tick(state, group), *[link.acked for link in group.learners_in_sync]])

    yield patch.object(sender, "quorum_tick", with_learners)


@rule("a leader counts itself only where it is a voter", seeds=1000, **MOVING)
def count_self_as_voter() -> Iterable[Patcher]:
    configure = Group.configure

    def as_voter(self: Group) -> None:
        configure(self)
        if len(self.quorum.sets) == 1 and len(self.replicas) == 3:
            self.is_joint = False

    yield patch.object(Group, "configure", as_voter)


@rule(
    "a change of voters or slots is committed only when a majority has fsynced it",
    seeds=1000,
    power="many",
    power_losses=0.01,
    linearizable=1,
    splits=0.01,
    **MOVING,
)
def fsync_changes() -> Iterable[Patcher]:
    yield patch.object(sender, "require_fsync", lambda *_: None)


@rule("a node votes as if it still had the log that it has dropped", seeds=1000, **MOVING)
def vote_with_floor() -> Iterable[Patcher]:
    yield patch.object(copies, "save_floor", NodeState.save)


@rule("commands wait from a split entry until it is applied", seeds=500, splits=0.02)
def pause_for_split() -> Iterable[Patcher]:
    def go_on(state: NodeState, group: Group, kind: EntryKind, body: bytes) -> None:
        first = group.first
        sender.append_change(state, group, kind, body)
        if kind == EntryKind.SPLIT:
            group.first, pending[group] = first, group.first

    def pause_afterwards(state: NodeState) -> None:
        commit(state)
        for group in list(state.copies.values()):
            if group.log.slots is not group.slots.ranges:
                group.first = pending.pop(group, group.first)
                sender._open_children(state, group)

    commit, pending = sender.commit, {}
    yield patch.object(reconfiguration, "append_change", go_on)
    yield patch.object(sender, "commit", pause_afterwards)


@rule(
    "no snapshot is installed over the slots of another copy", seeds=1000, splits=0.02, trims=0.05
)
def separate_slots() -> Iterable[Patcher]:
    def only_own(state: NodeState, first: Need, received: Mapping[Need, GroupState]) -> object:
        return {} if state.dropping else {first: SlotSet(received[first].slots)}

    yield patch.object(installs, "has_room", lambda *_: True)
    yield patch.object(installs, "_overlapping", lambda *_: [])
    yield patch.object(installs, "_choose", only_own)


@rule("a log tail carries the commit index", seeds=100)
def commit_with_tail() -> Iterable[Patcher]:
    def without_commits(
        entries: bytes, groups: list[tuple[int, int, int]], complete: list[int]
    ) -> LogTail:
        return LogTail(entries, [(number, term, 0) for number, term, _ in groups], complete)

    yield patch.object(catch_up, "LogTail", without_commits)


# Rules whose names begin with `remainder` need a `MissedSplitWorld`.


@rule("snapshots leave the records of the other parts as remainders", seeds=300, loses=False)
def remainder_at_installation() -> Iterable[Patcher]:
    begin = installs.begin_install

    def without_remainders(state: NodeState, *arguments: object) -> installs.Install | None:
        install = begin(state, *arguments)
        for number in install.remainders if install else ():
            del state.installing[number]
        return install and attrs.evolve(install, remainders={})

    yield patch.object(installs, "begin_install", without_remainders)


@rule("a dropped copy leaves remainders", seeds=300, loses=True)
def remainder_at_drop() -> Iterable[Patcher]:
    yield patch.object(copies, "find_remainders", lambda *_: {})


@rule("a split gives up slots only together with their remainders", seeds=1000, loses=True)
def remainder_before_split() -> Iterable[Patcher]:
    def apply_first(self: MemoryStore, log: GroupLog, states: Mapping[int, GroupState]) -> None:
        self.apply(log, log.applied + 1)
        self.create(states)

    yield patch.object(MemoryStore, "shed", apply_first)


# Rules whose names begin with `missed` need a `MissedMoveWorld`.


@rule("a node ignores candidates and leaders that have missed a move", seeds=500)
def missed_configuration() -> Iterable[Patcher]:
    yield patch.object(elections, "_has_missed_change", lambda *_: False)
    yield patch.object(catch_up, "may_follow", lambda *_: True)
    yield patch.object(elections, "take_missed_change", lambda *_: None)


# Several datacenters. Rules whose names begin with `remote` need a `DatacenterWorld`.

CONFIRMED: dict[str, object] = {"loses": True, "is_confirmed": True}
MISSING: dict[str, object] = {"loses": True, "prelude": "split", "switchovers": 0, "steps": 100}
TAKING_BACK: dict[str, object] = {"loses": True, "prelude": "switchover", "switchovers": 0.005}


@rule("a remote copy does not count for a quorum", seeds=100, loses=False)
def remote_copies_do_not_count() -> Iterable[Patcher]:
    def count_them(self: Group) -> None:
        configure(self)
        self.in_sync += [link for link in self.remote_in_sync if link not in self.in_sync]
        self.learners_in_sync = [one for one in self.learners_in_sync if one not in self.in_sync]

    def take_and_count(state: NodeState, link: Link, number: int, term: int) -> None:
        catch_up.take_in_sync(state, link, number, term)
        if number in state.groups and state.groups[number].role is Role.LEADER:
            count_them(state.groups[number])

    configure, compare = Group.configure, World._compare

    def ignore_counts(self: World, partition: MapPartition) -> str:
        """Leaves the bug to the checkers of safety."""
        difference = compare(self, partition)
        return "" if "not in sync" in difference else difference

    yield patch.object(receiver, "take_in_sync", take_and_count)
    yield patch.object(World, "_compare", ignore_counts)


@rule("WAIT for more copies than the voters waits for a remote one", seeds=300, **CONFIRMED)
def remote_wait() -> Iterable[Patcher]:
    def at_home(state: NodeState, group: Group, tick: int, need: int) -> bool:
        majority = group.majority if need > 0 else -group.majority
        return quorum_waits.has_quorum(state, group, tick, majority)

    yield patch.object(quorum_waits, "_has_remote_quorum", at_home)


@rule("a failover continues from the longest log", seeds=300, loses=True)
def remote_longest_log() -> Iterable[Patcher]:
    def report_no_position(state: NodeState) -> Iterator[CopyReport]:
        return (replace(copy, term=0, index=0) for copy in report(state))

    report = remote._report_copies
    yield patch.object(remote, "_report_copies", report_no_position)


@rule("copies are frozen before a failover chooses one", seeds=1000, **CONFIRMED)
def remote_frozen_copies() -> Iterable[Patcher]:
    yield patch.object(failover, "awaited_members", lambda *_: [])


@rule("a copy that missed a split stays until all its parts are replaced", seeds=300, **MISSING)
def remote_whole_copies() -> Iterable[Patcher]:
    yield patch.object(Layout, "wanted_slots", lambda *_: SlotSet())


@rule("a failover empties only the named slots", seeds=500, checks_copies=False, **MISSING)
def remote_consent() -> Iterable[Patcher]:
    yield from remote_whole_copies()  # so that a copy can vanish after the command's check
    yield patch.object(failover, "FENCING_PROTOCOL", 255)


@rule("the target of a switchover that was taken back is fenced", seeds=500, **TAKING_BACK)
def remote_taken_back() -> Iterable[Patcher]:
    yield patch.object(ClusterMap, "taken_back", property(lambda _: {}))


@rule("a configuration from before a failover is void")
def remote_void_configurations() -> Iterable[Patcher]:
    def only_at_source(self: Group) -> bool:
        return is_void(self) and self.target.reported == (self.name,)

    is_void = Group.is_void.fget
    yield patch.object(Group, "is_void", property(only_at_source))
