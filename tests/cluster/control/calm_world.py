"""Control planes on a simulated network without faults."""

from collections.abc import Callable

from cluster.metadata.values import ClusterMap
from cluster.options import ControlOptions
from cluster.requests import Answer, Done, Meet, Request, RequestRefused
from tests.harness.crashable_files import CrashableFileSystem
from tests.sim.cluster_checkers import LogsMatch, MapsNeverGoBack, OneLeaderPerTerm, OneMapPerEpoch
from tests.sim.cluster_network import Network, NetworkOptions
from tests.sim.cluster_world import SimulatedMachine, World

CALM = NetworkOptions(loss=0.0, duplication=0.0, delay_s=(0.0005, 0.002))


class CalmWorld:
    def __init__(self, count: int, seed: int = 1, options: ControlOptions | None = None) -> None:
        self.network = Network(seed, CALM)
        self.world = World(self.network, (0.001, 0.005))
        self.options = options or ControlOptions()
        self.machines = [self.world.add(self.options) for _ in range(count)]

    def run(self, seconds: float) -> None:
        self.network.run_until(self.network.now + seconds)

    def run_until(self, condition: Callable[[], bool], within_s: float = 30.0) -> None:
        end = self.network.now + within_s
        while not condition():
            assert self.network.now < end, "timed out"
            self.run(0.1)

    def meet(self, *machines: SimulatedMachine) -> None:
        """Connects machines with the first one, and waits until all have the same map."""
        others = machines or tuple(self.machines[1:])
        for machine in others:
            self.ask(machine, Meet((self.machines[0].port.endpoint,)))
        self.run_until(self.is_agreed)

    def responsive(self) -> list[SimulatedMachine]:
        """Returns the machines that run and are not paused."""
        return [it for it in self.world.running() if it.paused_until <= self.network.now]

    def is_agreed(self) -> bool:
        maps = [machine.map for machine in self.responsive()]
        first = maps[0]
        return first is not None and all(
            m is not None and (m.cluster, m.epoch) == (first.cluster, first.epoch) for m in maps
        )

    def ask(self, machine: SimulatedMachine, request: Request) -> Answer:
        answers: list[Answer] = []
        self.world.ask(machine, request, answers.append)
        self.run_until(lambda: bool(answers))
        return answers[0]

    def must(self, machine: SimulatedMachine, request: Request) -> Done:
        """Sends a request that must succeed."""
        answer = self.ask(machine, request)
        assert isinstance(answer, Done), answer
        return answer

    def refused(self, machine: SimulatedMachine, request: Request) -> str:
        """Sends a request that must fail, and returns the error."""
        answer = self.ask(machine, request)
        assert isinstance(answer, RequestRefused), answer
        return answer.text


def map_of(machine: SimulatedMachine) -> ClusterMap:
    assert machine.map is not None, machine.name
    return machine.map


def formed(count: int = 3, *, is_stop_expected: bool = False) -> CalmWorld:
    world = CalmWorld(count)
    world.world.is_stop_expected = is_stop_expected
    world.meet()
    world.run(5.0)
    return world


def restart(world: CalmWorld, machine: SimulatedMachine) -> None:
    world.world.crash(machine, "kept")
    world.world.start(machine)


def restart_all(world: CalmWorld, machines: list[SimulatedMachine]) -> None:
    for machine in machines:
        restart(world, machine)
        world.run(5.0)


def restore(world: CalmWorld, copies: list[CrashableFileSystem]) -> None:
    """Stops all machines, and gives these disks to the first ones."""
    for machine in world.world.running():
        world.world.crash(machine, "kept")
    for machine, copy in zip(world.machines, copies, strict=False):
        machine.disk = copy
    reset_checkers(world)


def reset_checkers(world: CalmWorld) -> None:
    """Allows restored nodes to use epochs and terms again."""
    world.world.one_map, world.world.logs_match = OneMapPerEpoch(), LogsMatch()
    world.world.one_leader = OneLeaderPerTerm()
    world.world.never_back = MapsNeverGoBack()
