"""Replies that wait until enough replicas have acknowledged the tick that produced them."""

import enum
import math
from bisect import insort
from collections import deque
from collections.abc import Collection

import attrs

from cluster.replication.group import Group
from cluster.replication.state import NodeState

#: Added to a need that counts remote copies too, and requires at least one of them.
WITH_REMOTE = 1 << 10
#: Added to a need that the voters can meet alone, or a majority of them with remote copies.
_OR_REMOTE = 2 * WITH_REMOTE


class Failure(enum.Enum):
    """Why a reply will not be sent. Its command may or may not take effect."""

    LEADERSHIP_LOST = "another node may lead the partition"
    TIMEOUT = "not enough replicas have acknowledged it in time"
    NOT_APPENDED = "the log refuses writes"


@attrs.define(eq=False)
class Wait:
    """A pending reply. It is released when all its groups have their quorum.

    Each item of `needs` is a group and its *need*: the number of voters that must have appended
    the tick. A need of -n means that n voters must have fsynced the tick. `place` is the caller's
    handle for the reply.
    """

    place: object
    tick: int
    needs: list[tuple[Group, int]]
    since: float = math.inf


@attrs.frozen
class Failed:
    """A reply that must become an error, with the acknowledgements that it got."""

    place: object
    reason: Failure
    group: Group
    needed: int = 0
    acknowledged: int = 0
    unmet: Collection[tuple[Group, int]] | None = None
    """The needs that were not met; None if the whole tick is undone."""


def need_of_copies(group: Group, count: int) -> int:
    """Returns the need for `count` copies, or -`count` fsynced ones; 0 if there are not so many.

    More copies than the home has voters always include one in another datacenter. Beyond a
    majority, such copies can stand in for voters that are down.
    """
    target, copies, sign = group.target, abs(count), 1 if count > 0 else -1
    if target.remote and copies > min(len(target.wanted), len(group.replicas)):
        if copies > len(target.wanted) + len(target.remote):
            return 0
        return count + sign * WITH_REMOTE
    if copies > len(group.replicas):
        return 0
    return count + sign * _OR_REMOTE if target.remote and copies > group.majority else count


def count_replicas(state: NodeState, group: Group, tick: int, *, is_fsynced: bool) -> int:
    """Returns how many voters have appended, or fsynced, all that a tick wrote and read.

    Call it after this node has appended the tick.
    """
    if is_fsynced:
        own = state.fsynced_tick >= tick
        return own + sum([link.acked_fsynced >= tick for link in group.in_sync])
    own = state.fsynced_tick >= tick or not state.options.is_fsync_always
    return own + sum([link.acked >= tick for link in group.in_sync])


def has_copies(state: NodeState, group: Group, tick: int, count: int) -> bool:
    """Whether `count` copies have the tick, or -`count` have fsynced it. Learners count too."""
    ticks = [link.acked_fsynced if count < 0 else link.acked for link in group.learners_in_sync]
    voters = count_replicas(state, group, tick, is_fsynced=count < 0)
    return voters + sum([one >= tick for one in ticks]) >= abs(count)


def has_quorum(state: NodeState, group: Group, tick: int, need: int) -> bool:
    """Whether enough voters have the tick."""
    if group.is_joint:
        return _has_joint_quorum(state, group, tick, need)
    if need == 2 and not state.options.is_fsync_always:
        for link in group.in_sync:  # the common case: this node and one of the others
            if link.acked >= tick:
                return True
    if abs(need) > WITH_REMOTE:
        return _has_remote_quorum(state, group, tick, need)
    # Voters may have been removed since the reply began to wait.
    needed = min(abs(need), len(group.replicas))
    return count_replicas(state, group, tick, is_fsynced=need < 0) >= needed


def _has_joint_quorum(state: NodeState, group: Group, tick: int, need: int) -> bool:
    """Like `has_quorum` during a joint change: each set needs at least its majority."""
    if need == 1:
        return count_replicas(state, group, tick, is_fsynced=False) > 0
    if abs(need) > WITH_REMOTE:
        return _has_remote_quorum(state, group, tick, need)
    ticks = state.fsynced_ticks(group) if need < 0 else state.appended_ticks(group)
    needed = abs(need) if abs(need) > group.majority else 0
    return group.quorum.reached(ticks, needed) >= tick


def _has_remote_quorum(state: NodeState, group: Group, tick: int, need: int) -> bool:
    """Whether a majority has the tick, and enough copies in at least two datacenters.

    For a need with `_OR_REMOTE`, enough voters suffice too.
    """
    copies, sign = abs(need) % WITH_REMOTE, 1 if need > 0 else -1
    if abs(need) > _OR_REMOTE and has_quorum(state, group, tick, sign * copies):
        return True
    if not has_quorum(state, group, tick, sign * group.majority):
        return False
    ticks = state.fsynced_ticks(group) if need < 0 else state.appended_ticks(group)
    for link in group.learners_in_sync:
        ticks[link.peer] = link.acked_fsynced if need < 0 else link.acked
    names, target = {name for name in ticks if ticks[name] >= tick}, group.target
    at_home, elsewhere = names.intersection(target.wanted), names.intersection(target.remote)
    return bool(at_home and elsewhere) and len(at_home | elsewhere) >= copies


def _unmet(state: NodeState, wait: Wait, lost: Collection[Group]) -> list[tuple[Group, int]]:
    return [
        (group, need)
        for group, need in dict.fromkeys(wait.needs)
        if group in lost or not has_quorum(state, group, wait.tick, need)
    ]


def _awaits_busy_peer(state: NodeState, wait: Wait) -> bool:
    """Whether a reply gets more time, because a voter is busy and will answer later."""
    timeout_s = state.options.quorum_timeout_s
    return state.now < wait.since + timeout_s * state.options.busy_timeouts_max and any(
        link.acked < wait.tick and state.now < link.busy_at + timeout_s
        for group, _ in wait.needs
        for link in group.in_sync
    )


class QuorumWaits:
    """All waiting replies of a node.

    New replies are queued in tick order. If the first acknowledgement does not release a reply, it
    moves to a queue per group and need. These are in tick order too, so only the head of each
    queue is checked.

    Attributes:
        joint_tick: the last tick with a reply that needs a group whose voters are changing.
            Replies up to this tick are checked without an acknowledgement, because this node may
            become the only voter.
    """

    def __init__(self) -> None:
        self.joint_tick = 0
        self._local: deque[Wait] = deque()
        self._new: deque[Wait] = deque()
        self._blocked: dict[tuple[Group, int], deque[Wait]] = {}

    @property
    def is_empty(self) -> bool:
        return not (self._new or self._blocked or self._local)

    def _queues(self) -> tuple[deque[Wait], ...]:
        return (self._local, self._new, *self._blocked.values())

    def groups(self) -> set[Group]:
        """Returns the groups that replies wait for."""
        return {group for queue in self._queues() for wait in queue for group, _ in wait.needs}

    def add(self, wait: Wait, *, is_local: bool) -> None:
        """Registers a reply of the running tick; a local one needs no other replica."""
        (self._local if is_local else self._new).append(wait)

    def start_clock(self, now: float) -> None:
        """Starts the timeouts of the replies of the tick that ends now."""
        for wait in reversed(self._new):
            if wait.since != math.inf:
                return
            wait.since = now

    def delay(self, seconds: float) -> None:
        """Gives all replies more time."""
        for queue in self._queues():
            for wait in queue:
                wait.since += seconds

    def release(self, state: NodeState) -> list[object]:
        """Returns the replies that have their quorum. Call it after the tick was appended."""
        released: list[object] = []
        if self._local:
            released += [wait.place for wait in self._local]
            self._local.clear()
        for key, queue in list(self._blocked.items()) if self._blocked else ():
            while queue and has_quorum(state, key[0], queue[0].tick, key[1]):
                self._settle(state, queue.popleft(), released)
            if not queue:
                del self._blocked[key]
        new = self._new
        if not new:
            return released
        acked = state.fsynced_tick
        if self.joint_tick > acked:
            acked = self.joint_tick
        for link in state.links.values():
            if link.acked > acked:
                acked = link.acked
        while new and new[0].tick <= acked:
            self._settle(state, new.popleft(), released)
        return released

    def _settle(self, state: NodeState, wait: Wait, released: list[object]) -> None:
        needs = wait.needs
        while needs:
            group, need = needs[-1]
            if not has_quorum(state, group, wait.tick, need):
                queue = self._blocked.setdefault((group, need), deque())
                if queue and queue[-1].tick > wait.tick:  # it has waited for another need
                    insort(queue, wait, key=lambda one: one.tick)
                else:
                    queue.append(wait)
                return
            needs.pop()
        released.append(wait.place)

    def fail(self, state: NodeState, groups: Collection[Group]) -> list[Failed]:
        """Gives up the replies that wait for groups which this node leads no longer."""
        failed = []
        for queue in self._queues():
            for _ in range(len(queue)):
                wait = queue.popleft()
                group = next((group for group, _ in wait.needs if group in groups), None)
                if group is None:
                    queue.append(wait)
                else:
                    unmet = _unmet(state, wait, groups)
                    failed.append(Failed(wait.place, Failure.LEADERSHIP_LOST, group, unmet=unmet))
        return failed

    def fail_tick(self, tick: int) -> list[Failed]:
        """Gives up the replies of the running tick, which could not be appended."""
        failed = []
        for queue in (self._local, self._new):
            while queue and queue[-1].tick == tick:
                wait = queue.pop()
                failed.append(Failed(wait.place, Failure.NOT_APPENDED, wait.needs[0][0]))
        return failed

    def expire(self, state: NodeState) -> list[Failed]:
        """Gives up the replies that have timed out. Call it after `fail` and `release`."""
        failed = []
        since_min = state.now - state.options.quorum_timeout_s
        for queue in self._queues():
            while queue and queue[0].since <= since_min and not _awaits_busy_peer(state, queue[0]):
                wait = queue.popleft()
                unmet = _unmet(state, wait, ()) or wait.needs
                group, need = unmet[-1]
                count = count_replicas(state, group, wait.tick, is_fsynced=need < 0)
                needed = abs(need) % WITH_REMOTE
                failure = Failed(wait.place, Failure.TIMEOUT, group, needed, count, unmet)
                failed.append(failure)
        if failed:
            self._blocked = {key: queue for key, queue in self._blocked.items() if queue}
        return failed
