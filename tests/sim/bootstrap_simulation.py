"""Simulates the bootstrap under random faults, and with a crash at each of its steps.

The neighbours of the bootstrap are models:

* Membership shows the reachable nodes, with a delay.
* The metadata log has one entry. A voter commits it when it reaches a majority that has saved it.
* A voter that reaches a majority adds unformed nodes to the map, and members spread the map.
"""

from collections import Counter
from collections.abc import Callable, Collection
from functools import partial
from random import Random

from cluster.bootstrap.core import Bootstrap, BootstrapMessage
from cluster.bootstrap.options import BootstrapOptions
from cluster.events import LogLine, SendMessage
from cluster.identity import ClusterId, NodeId
from cluster.journal.save_queue import Write
from cluster.metadata.commands import AssignSlots
from cluster.requests import Form
from cluster.slots import SlotSet
from tests.sim.bootstrap_nodes import BootstrapProcess, endpoint, node_id, number_of, view
from tests.sim.virtual_time import VirtualTime

_FAULTS_S = 90.0
_HEALING_S = 600.0


class BootstrapWorld(VirtualTime):
    """Nodes 1 to `count`.

    Args:
        downtime: called before each output and each completed write of a node, with its number
            and its count of such steps. A result other than None crashes it for that many seconds.
    """

    def __init__(
        self,
        count: int,
        seed: int = 1,
        downtime: Callable[[int, int], float | None] = lambda number, step: None,
        members_min: int = 0,
    ) -> None:
        super().__init__()
        self.rng = Random(seed)
        self.numbers = range(1, count + 1)
        self.running: dict[int, BootstrapProcess] = {}
        #: The members of each formed cluster.
        self.clusters: dict[ClusterId, set[NodeId]] = {}
        self.steps: Counter[int] = Counter()
        self.loss = self.duplication = 0.0
        self.delay_max_s = self.save_max_s = 0.01
        self.trace: list[str] = []
        self._downtime = downtime
        self._options = BootstrapOptions(members_min=members_min)
        self._crashed = {number: BootstrapProcess(number) for number in self.numbers}
        self._side: Collection[int] = ()
        #: The voters that have saved the entry, by cluster.
        self._entries: dict[ClusterId, set[int]] = {}
        self._writing: set[BootstrapProcess] = set()
        self._timers: dict[BootstrapProcess, float | None] = {}
        for number in self.numbers:
            self.start(number)
            self.after(self.rng.random() / 2, partial(self._run_log, number))

    def start(self, number: int) -> None:
        if crashed := self._crashed.pop(number, None):
            process = self.running[number] = BootstrapProcess(
                number, crashed.journal, now=self.now, options=self._options
            )
            if initial := process.log.initial:
                process.log.has_entries = number in self._entries.get(initial.identifier, ())
            self._note(f"{number} starts")

    def crash(self, number: int, downtime_s: float) -> None:
        """Ends a process. A random prefix of its queued records survives."""
        if process := self.running.pop(number, None):
            queued = process.outbox.saves.next_write().records
            process.journal += queued[: self.rng.randint(0, len(queued))]
            self._crashed[number] = process
            self._note(f"{number} crashes")
            self.after(downtime_s, partial(self.start, number))

    def partition(self, side: Collection[int]) -> None:
        self._side = side
        self._note(f"partition {side}" if side else "healed")

    def call(self, number: int, method: Callable[..., None], *arguments: object) -> None:
        """Calls a method of a running core with the current time, and acts on its outputs."""
        if process := self.running.get(number):
            method(process.core, *arguments, self.now)
            self._act(process)

    def clusters_of(self, numbers: Collection[int]) -> set[ClusterId | None]:
        return {self.running[n].core.cluster if n in self.running else None for n in numbers}

    def wait_formed(self, numbers: Collection[int], *, is_single: bool = True) -> None:
        self.run_for(_HEALING_S, lambda: None not in self.clusters_of(numbers))
        clusters = self.clusters_of(numbers)
        trace = "\n".join(self.trace[-80:])
        assert None not in clusters, f"a node is in no cluster\n{trace}"
        assert len(clusters) == 1 or not is_single, f"several clusters\n{trace}"

    def _act(self, process: BootstrapProcess) -> None:
        number = process.number
        for output in process.outbox.take():
            if self._crashes(number):
                return
            if isinstance(output, LogLine):
                self.trace.append(f"{self.now:.3f} {number}: {output.text}")
            elif isinstance(output, SendMessage):
                message = output.message
                assert isinstance(message, BootstrapMessage)
                target = number_of(output.endpoint)
                self._send(
                    number, target, Bootstrap.receive, node_id(number), endpoint(number), message
                )
        if process.outbox.saves and process not in self._writing:
            self._writing.add(process)
            saved = partial(self._saved, process, process.outbox.saves.next_write())
            self.after(self.rng.random() * self.save_max_s, saved)
        deadline = process.core.deadline()
        if deadline is not None and deadline != self._timers.get(process):
            self._timers[process] = deadline
            self.at(deadline, partial(self.call, number, Bootstrap.on_deadline))
        self._check(process)

    def _crashes(self, number: int) -> bool:
        self.steps[number] += 1
        downtime_s = self._downtime(number, self.steps[number])
        if downtime_s is not None:
            self.crash(number, downtime_s)
        return downtime_s is not None

    def _saved(self, process: BootstrapProcess, write: Write) -> None:
        self._writing.remove(process)
        if self.running.get(process.number) is process and not self._crashes(process.number):
            process.journal += write.records
            process.outbox.saves.complete(write, self.now)
            if process.core.cluster is not None:
                self._note(f"{process.number} has joined")
            if not self._crashes(process.number):
                self._act(process)

    def _send(
        self, source: int, target: int, method: Callable[..., None], *arguments: object
    ) -> None:
        def deliver() -> None:
            if target in self._reachable(source):
                self.call(target, method, *arguments)

        for _ in range(1 + (self.rng.random() < self.duplication)):
            if self.rng.random() >= self.loss:
                self.after(self.rng.random() * self.delay_max_s, deliver)

    def _reachable(self, number: int) -> set[int]:
        return {n for n in self.running if (n in self._side) == (number in self._side)}

    def _note(self, change: str) -> None:
        """Records a change, which each node's membership notices a little later."""
        self.trace.append(f"{self.now:.3f} {change}")
        for number in self.numbers:
            self.after(self.rng.random() / 2, partial(self._show_members, number))

    def _show_members(self, number: int) -> None:
        views = [view(n, cluster=self.running[n].core.cluster) for n in self._reachable(number)]
        self.call(number, Bootstrap.set_members, views)

    def _run_log(self, number: int) -> None:
        self.after(0.5, partial(self._run_log, number))
        process = self.running.get(number)
        if process is None:
            return
        reachable, initial = self._reachable(number), process.log.initial
        cluster = process.core.cluster
        if initial is not None:
            active = {n for n in reachable if self.running[n].log.initial == initial}
            saved = self._entries.setdefault(initial.identifier, set())
            if 2 * len(active) > len(initial.voters):  # a leader can be elected
                process.log.has_entries = True
                saved.add(number)
            if 2 * len(active & saved) > len(initial.voters):
                cluster = initial.identifier
                members = self.clusters.setdefault(cluster, {m.node for m in initial.members})
                members |= {node_id(n) for n in reachable if not self.running[n].bound_to}
        for other in sorted(reachable):
            if cluster is not None and self.running[other].core.cluster is None:
                self._send(number, other, Bootstrap.join, cluster, set(self.clusters[cluster]))

    def _check(self, process: BootstrapProcess) -> None:
        process.core.check_invariants()
        cluster, initial = process.core.durable.cluster, process.log.initial
        assert cluster is None or node_id(process.number) in self.clusters[cluster]
        assert initial is None or initial.identifier == process.bound_to, "votes after an abort"
        for formed in self.clusters:
            if process.number in self._entries[formed]:
                assert process.bound_to == formed, "a voter has left a formed cluster"


def run_seed(seed: int) -> BootstrapWorld:
    """Applies random faults, then heals.

    With an even seed, `seeds` names all nodes, and nothing may split them. Otherwise crashes,
    partitions and long delays may.
    """
    rng = Random(seed)
    crash_chance, end = rng.choice((0.0, 0.01, 0.05)), _FAULTS_S * rng.random()

    def downtime(number: int, step: int) -> float | None:
        is_hit = world.now < end and rng.random() < crash_chance
        return rng.choice((0.1, 5.0, 70.0)) * (0.5 + rng.random()) if is_hit else None

    count, knows_all = rng.randrange(3, 8), seed % 2 == 0
    world: BootstrapWorld = BootstrapWorld(count, seed, downtime, count * knows_all)
    world.loss, world.duplication = rng.choice((0.0, 0.05, 0.3)), rng.choice((0.0, 0.2))
    world.delay_max_s, world.save_max_s = rng.choice((0.01, 0.3, 3)), rng.choice((0.01, 0.5, 4))
    for number in rng.sample(world.numbers, rng.randrange(4)):
        claim = AssignSlots(node_id(number), SlotSet.of([number]))
        world.after(rng.random() * 3, partial(world.call, number, Bootstrap.request, 1, claim))
    if rng.random() < 0.5 and not knows_all:
        form = partial(world.call, rng.choice(world.numbers), Bootstrap.request, 2, Form())
        world.after(rng.uniform(0.5, 30), form)
    while world.now < end:
        match rng.randrange(5):
            case 0:
                world.partition([n for n in world.numbers if rng.random() < 0.5])
            case 1:
                world.partition(())
            case 2:
                world.crash(rng.choice(world.numbers), rng.choice((1.0, 10.0, 80.0)))
        world.run_for(rng.choice((0.5, 3.0, 20.0)) * rng.random())
    is_split = any("crashes" in line or "partition" in line for line in world.trace)
    is_split |= world.delay_max_s > BootstrapOptions().claims_timeout_s  # like a partition
    world.loss = world.duplication = 0.0
    world.delay_max_s = world.save_max_s = 0.01
    world.partition(())
    for number in world.numbers:
        world.start(number)
    world.wait_formed(world.numbers, is_single=knows_all or not is_split)
    return world
