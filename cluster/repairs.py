"""Finds copies of partitions that are damaged or differ from the others.

The leader and its followers hash their records at the same index of the log. A copy that differs
from the majority is marked as damaged. The replication core then moves the leadership away from
that copy, and transfers.py replaces the copy with a snapshot. Damage that a read or a compaction
has found needs no comparison. A group is also compared before it shrinks to one copy.

The majority can be wrong, if its nodes were restored from older copies. So a copy that differs
although it can be read is saved before it is replaced (safety_copies.py).
"""

import logging
import math
from collections.abc import Callable, Mapping, Sequence
from typing import Final

import trio

from cluster.raft.quorum import majority_of
from cluster.replication.copies import repair_copies
from cluster.replication.group import Group
from cluster.replication.link import Link
from cluster.replication.messages import (
    Compared,
    CompareRequest,
    Comparison,
    Differs,
    Digest,
    DigestRequest,
    Message,
    RepairMessage,
)
from cluster.replication.sender import apply_commits
from cluster.replication.state import NodeState
from cluster.slots import SlotSet
from storage.errors import CorruptionError, StorageError
from storage.snapshots import FrozenCopy, Snapshots
from storage.wakeup import Wakeup

logger = logging.getLogger(__name__)

_CHECK_S: Final = 2.0
_ANSWER_S: Final = 3600.0
_AFTER_FAILURE_S: Final = 10.0
#: The digest of a leaving copy may take this long, plus twice the time of the remaining one.
_LEAVING_S: Final = 5.0
#: Limit for concurrent digests and comparisons that other nodes have requested.
_TASKS_MAX: Final = 128
_SLOTS_SHOWN: Final = 8
_UNVERIFIED: Final = (
    "Partition %d keeps its other copies, because the one on %s could not be verified."
    " Check the log and the free disk space of that node"
)


class _Question:
    """A request to a peer, and its answer."""

    def __init__(self, link: Link) -> None:
        self.link = link
        self.answer: Digest | Compared | None = None
        self.wakeup = Wakeup()


class Repairs:
    """Compares the copies of the groups led here, and answers the leaders of the others.

    Args:
        interval_s: how often each group is compared; 0 for never.

    Attributes:
        compared: number of comparisons that this node has led.
    """

    def __init__(
        self,
        state: NodeState,
        snapshots: Snapshots,
        request_tick: Callable[[], None],
        interval_s: Callable[[], float],
    ) -> None:
        self.compared = 0
        self._state = state
        self._snapshots = snapshots
        self._request_tick = request_tick
        self._interval_s = interval_s
        self._questions: dict[int, _Question] = {}
        self._comparing = trio.Lock()
        self._tasks = 0
        #: Groups in which a copy has differed. Its writes may have made the counts of keys wrong.
        self._miscounted: set[int] = set()
        #: Groups whose waiting move has been logged.
        self._waiting: set[Group] = set()

    async def run(self) -> None:
        """Looks for damage, and compares on the schedule, until cancelled."""
        state = self._state
        #: The fraction of the interval until each group is due. It starts at a random value, which
        #: spreads the work and keeps frequent restarts from postponing it forever.
        left: dict[Group, float] = {}
        # A pending move must not rely on a copy whose table could not be opened at the start.
        await self._find_damage()
        async with trio.open_nursery() as nursery:
            nursery.start_soon(self._verify_last_copies)
            while True:
                await trio.sleep(_CHECK_S)
                await self._find_damage()
                self._count_again()
                self._report_waiting_moves()
                interval_s = self._interval_s()
                led = [group for group in state.copies.values() if group.first and interval_s]
                left = {
                    g: (left.get(g) or state.random.random()) - _CHECK_S / interval_s for g in led
                }
                due = min(left, key=left.__getitem__, default=None)
                if due is not None and left[due] < 0 and not self._comparing.locked():
                    left[due] = 1.0
                    nursery.start_soon(self._compare_here, due.number)

    async def _find_damage(self) -> None:
        try:
            lost = SlotSet(await self._snapshots.find_lost_slots())
        except (StorageError, OSError) as error:
            logger.error("A damaged table cannot be examined: %s", error)
            return
        for group in self._state.copies.values() if lost else ():
            is_known = group.is_damaged or group.number in self._state.installing
            if lost & group.slots and not is_known:
                self._mark(group, "cannot be read completely")
        if lost:
            repair_copies(self._state)  # announces the damage before these copies are in sync

    async def _verify_last_copies(self) -> None:
        """Lets a group shrink to one copy once a comparison has read that copy."""
        state = self._state
        while True:
            pause_s = _CHECK_S
            for group, name in list(state.unverified.items()):
                if group.target.wanted != (name,):  # the move was cancelled
                    del state.unverified[group]
                    continue
                term, comparison = group.term, await self._compare_here(group.number, name)
                del state.unverified[group]
                if name in comparison.equal + comparison.disputed:
                    if group.is_serving and group.term == term:
                        state.verified[group] = name
                        state.review()
                        self._request_tick()
                elif name in comparison.missing:
                    logger.warning(_UNVERIFIED, group.number, name)
                    pause_s = _AFTER_FAILURE_S
                    break  # the next review adds this group again, after the others
            await trio.sleep(pause_s)

    def _report_waiting_moves(self) -> None:
        waiting = [group for group in self._state.copies.values() if group.awaits_repair]
        for group in waiting:
            if group not in self._waiting:
                text = "The move of partition %d waits for a repair: it would leave no intact copy"
                logger.warning(text, group.number)
        self._waiting = set(waiting)

    def _count_again(self) -> None:
        """Starts a recount, as after a split, as soon as this node leads with an intact copy."""
        for number in sorted(self._miscounted):
            group = self._state.copies.get(number)
            if group and group.is_serving and not (group.is_damaged or group.log.is_estimate):
                self._miscounted.remove(number)
                group.log.doubt_counts()
                self._state.review()
                self._request_tick()

    def _mark_different(self, group: Group) -> None:
        self._miscounted.add(group.number)
        if not (group.is_damaged and group.is_different):
            self._state.set_different(group, True)
            why = f"differs from the others, and needs a safety copy of the slots {group.slots}"
            self._mark(group, why)

    def _mark(self, group: Group, why: str) -> None:
        logger.warning(
            "The copy of partition %d %s. An intact one will replace it", group.number, why
        )
        group.is_damaged = True
        self._state.review()
        self._request_tick()

    # Messages.

    def receive(self, nursery: trio.Nursery, link: Link, message: RepairMessage) -> None:
        if isinstance(message, Digest | Compared):
            question = self._questions.get(message.number)
            if question is not None and question.link is link:
                question.answer = message
                question.wakeup.ring()
            return
        group = self._state.copies.get(message.group)
        has_room = self._tasks < _TASKS_MAX
        if isinstance(message, Differs):
            if group is not None and group.follows is link:
                self._mark_different(group)
        elif isinstance(message, CompareRequest):
            if has_room:
                self._tasks += 1
                nursery.start_soon(self._compare_for, link, message)
            else:
                self._post(link, Compared(message.number, Comparison()))
        elif has_room and group and group.follows is link and self._apply(group, message.index):
            self._tasks += 1
            copy = self._snapshots.freeze(group.log)
            nursery.start_soon(self._hash_for, link, message.number, copy)
        else:
            self._post(link, Digest(message.number, None))

    def _apply(self, group: Group, index: int) -> bool:
        """Applies a group's log up to exactly this index; returns whether that was possible."""
        state = self._state
        later, state.commits = state.commits, {group: index}
        apply_commits(state)
        state.commits = later
        return group.log.applied == index

    async def _hash_for(self, link: Link, number: int, copy: FrozenCopy) -> None:
        self._post(link, await self._hash(number, copy))
        self._tasks -= 1

    async def _compare_for(self, link: Link, request: CompareRequest) -> None:
        self._post(link, Compared(request.number, await self._compare_here(request.group)))
        self._tasks -= 1

    async def _hash(self, number: int, copy: FrozenCopy) -> Digest:
        try:
            return Digest(number, await self._snapshots.digest(copy))
        except (StorageError, OSError) as error:
            logger.warning("A copy cannot be compared: %s", error)
            return Digest(number, None, is_damaged=isinstance(error, CorruptionError))

    def _post(self, link: Link, message: Message) -> None:
        link.messages.append(message)
        self._request_tick()

    def _ask(self, link: Link, make: Callable[[int], Message]) -> int:
        number = self._state.random.getrandbits(62)
        self._questions[number] = _Question(link)
        self._post(link, make(number))
        return number

    async def _wait(self, number: int) -> Digest | Compared | None:
        question, links = self._questions[number], self._state.links
        with trio.move_on_after(_ANSWER_S):
            while question.answer is None and links.get(question.link.peer) is question.link:
                await question.wakeup.wait(_CHECK_S)
        return question.answer

    # Comparing.

    async def compare(self, group: int) -> Comparison:
        """Asks a group's leader to compare the copies. Without a leader, the result is empty."""
        link = self._state.links.get(self._state.leaders[group][1] or "")
        if link is None:
            return await self._compare_here(group)
        number = self._ask(link, lambda number: CompareRequest(number, group))
        try:
            answer = await self._wait(number)
        finally:
            del self._questions[number]
        return answer.comparison if isinstance(answer, Compared) else Comparison()

    async def _compare_here(self, number: int, remaining: str = "") -> Comparison:
        """`remaining` is the node that keeps its copy, if the group shrinks to one."""
        state = self._state
        async with self._comparing:
            group = state.copies.get(number)
            if group is None or not group.is_settled:
                return Comparison()
            log, voters = group.log, group.replicas
            remote = [name for name in group.target.remote if name not in voters]
            digests = await self._collect(group, remaining)
        self.compared += 1
        comparison = judge(voters, digests, remote)
        if comparison.disputed:
            names = ", ".join(comparison.disputed)
            logger.error(
                "The copies of partition %d on %s differ, and none has a majority", number, names
            )
        different = []
        if remaining in comparison.disputed:
            # A leaving copy may be the right one, so it needs a safety copy.
            kept = digests[remaining].hashes
            different = [name for name in comparison.disputed if digests[name].hashes != kept]
        for name in comparison.wrong:
            hashes = digests[name].hashes
            if hashes is None or not comparison.equal:
                continue  # that node has noticed the damage itself
            right = digests[comparison.equal[0]].hashes or {}
            slots = sorted({slot for slot, _ in hashes.items() ^ right.items()})
            text = "The copy of partition %d on %s differs in %d slots, beginning with %s"
            logger.warning(text, number, name, len(slots), slots[:_SLOTS_SHOWN])
            different.append(name)
        for name in different:
            if name in state.links:
                self._miscounted.add(number)
                self._post(state.links[name], Differs(number))
            elif name == state.name and group.log is log:
                self._mark_different(group)
        return comparison

    async def _collect(self, group: Group, remaining: str) -> dict[str, Digest]:
        """Returns the digests of the copies in sync. No copy is ahead of the leader."""
        index, started_at = group.log.applied, trio.current_time()
        asked = {
            link.peer: self._ask(link, lambda number: DigestRequest(number, group.number, index))
            for link in dict.fromkeys(group.in_sync + group.remote_in_sync)
        }
        try:
            digests = {self._state.name: await self._hash(0, self._snapshots.freeze(group.log))}
            if remaining in asked:
                await self._wait(asked[remaining])
            # A hung disk must not keep its node from leaving.
            wait_s = _LEAVING_S + trio.current_time() - started_at if remaining else math.inf
            with trio.move_on_after(wait_s):
                for number in asked.values():
                    await self._wait(number)
            for peer, number in asked.items():
                if isinstance(answer := self._questions[number].answer, Digest):
                    digests[peer] = answer
        finally:
            for number in asked.values():
                del self._questions[number]
        return digests


def judge(
    voters: Sequence[str], digests: Mapping[str, Digest], remote: Sequence[str] = ()
) -> Comparison:
    """Classifies the copies: those that agree with the majority of the voters are correct."""
    damaged = tuple([name for name, digest in digests.items() if digest.is_damaged])
    hashes = {n: d.hashes for n, d in digests.items() if d.hashes is not None and not d.is_damaged}
    missing = tuple([n for n in (*voters, *remote) if n not in hashes and n not in damaged])
    votes = [own for name, own in hashes.items() if name not in remote]
    for own in votes:
        if votes.count(own) >= min(majority_of(len(voters)), len(votes)):
            equal = tuple([name for name, other in hashes.items() if other == own])
            wrong = damaged + tuple([name for name in hashes if name not in equal])
            return Comparison(equal=equal, wrong=wrong, missing=missing)
    # If no voter is readable, a remote copy has nothing to differ from.
    return Comparison(wrong=damaged, disputed=tuple(hashes) if votes else (), missing=missing)
