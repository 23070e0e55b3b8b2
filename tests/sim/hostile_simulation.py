"""Sends forged messages to each control plane of a running cluster.

    python -m tests.sim.hostile_simulation --messages 200000 --seed 7

Afterwards, and after a restart, all nodes must agree on a map with exactly the real members, and
be able to change it.
"""

import argparse
import sys
import time
from collections import Counter
from collections.abc import Sequence
from random import Random

from attrs import frozen

from cluster import events
from cluster.data_plane import DATA_MESSAGES
from cluster.identity import Endpoint, NodeId
from cluster.metadata.commands import SetSetting
from cluster.metadata.values import ClusterMap
from cluster.requests import Form
from tests.cluster.control.calm_world import CalmWorld, map_of
from tests.sim.cluster_checkers import Violation
from tests.sim.cluster_world import SimulatedMachine
from tests.sim.forged_messages import Forger, Known

#: Virtual time per message, and how many arrive together.
_PAUSE_S = 0.002
_BURST = 20
_CALM_S = 60.0


@frozen
class Outcome:
    sent: Counter[str]
    refused: Counter[str]


class HostileWorld(CalmWorld):
    def __init__(self, count: int, seed: int, *, other: ClusterMap | None = None) -> None:
        """Forms a cluster. With `other`, the nodes stay unformed and forgeries use that map."""
        super().__init__(count, seed)
        self._other = other
        self.world.is_honest = False
        self._forger = Forger(Random(seed))
        self._rng = Random(seed + 1)
        self.sent: Counter[str] = Counter()
        self.refused: Counter[str] = Counter()
        if other is None:
            self.meet()
            self.run(5.0)

    def attack(self, count: int) -> None:
        for first in range(0, count, _BURST):
            for machine in self.machines:
                self._send(machine, min(_BURST, count - first))
            self.run(_BURST * _PAUSE_S)

    def _send(self, machine: SimulatedMachine, count: int) -> None:
        process = machine.process
        if process is None:
            raise Violation(f"{machine.name} has stopped: {machine.stopped_for}")
        held = process.plane.state.map or self._other
        if held is None:
            raise Violation(f"{machine.name} has left its cluster")
        status = process.plane.state.log.status
        endpoints = tuple(other.port.endpoint for other in self.machines)
        known = Known(process.node, held, status.term, status.last_index, endpoints)
        now = self.world.local(machine)
        for _ in range(count):
            kind, event = self._draw(machine, known)
            self.sent[kind] += 1
            process.plane.handle(event, now)
        self.world._act(machine)

    def _draw(self, machine: SimulatedMachine, known: Known) -> tuple[str, events.Input]:
        rng, source = self._rng, Endpoint("10.66.6.6", 7400)
        chance = rng.random()
        if chance < 0.3:
            node, start, payload = self._forger.packet(known)
            return "datagram", events.DatagramReceived(source, payload, node, start)
        if chance < 0.4:
            others = [other for other in self.machines if other is not machine]
            member = rng.choice(others).process
            if member is not None:
                message = self._forger.of_member(known, member.node)
                event = events.MessageReceived(member.node, source, message, member.start)
                return "RaftMessage of a member", event
        forged = self._forger.message(known)
        while isinstance(forged.message, DATA_MESSAGES):
            forged = self._forger.message(known)
        event = events.MessageReceived(forged.node, source, forged.message, forged.start)
        return type(forged.message).__name__, event

    def check(self) -> None:
        real = {machine.node for machine in self.machines}
        self.run(_CALM_S)
        for machine in self.machines:
            if machine.process is None:
                raise Violation(f"{machine.name} has stopped: {machine.stopped_for}")
            machine.process.plane.check_invariants()
        self.run_until(self.is_agreed)
        maps = [map_of(machine) for machine in self.machines]
        if len({held.digest() for held in maps}) != 1:
            raise Violation("the maps differ")
        if set(maps[0].members) != real:
            raise Violation(f"the map has other members: {set(maps[0].members) ^ real}")
        self.run_until(lambda: self._all_alive(real))
        value = str(maps[0].epoch)
        for machine in self.machines:
            self.must(machine, SetSetting("after", f"{value}-{machine.name}"))
        self.run_until(self.is_agreed)

    def _all_alive(self, real: set[NodeId | None]) -> bool:
        ends = {machine.node: machine.port.endpoint for machine in self.machines}
        for machine in self.machines:
            assert machine.process is not None
            rows = {m.node: m for m in machine.state.swim.members() if m.node in real}
            if rows.keys() != real or any(
                not row.status.is_live or row.endpoint != ends[node] for node, row in rows.items()
            ):
                return False
        return True

    def restart(self) -> None:
        for machine in self.machines:
            assert machine.process is not None
            for reason, count in machine.process.plane.statistics().counts.items():
                self.refused[reason] += count
            self.world.crash(machine, "kept")
        for machine in self.machines:
            self.world.start(machine)


def play(seed: int, *, nodes: int, messages: int) -> Outcome:
    world = HostileWorld(nodes, seed)
    world.attack(messages)
    world.check()
    world.restart()
    world.check()
    return Outcome(world.sent, world.refused)


def play_unformed(seed: int, *, nodes: int, messages: int) -> None:
    former = CalmWorld(1, seed)
    former.must(former.machines[0], Form())
    world = HostileWorld(nodes, seed, other=map_of(former.machines[0]))
    world.attack(messages)
    world.run(4 * _CALM_S)  # forged proposals are given up
    world.meet()
    world.check()


def main(arguments: Sequence[str] | None = None) -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.sim.hostile_simulation",
        description="Send forged messages to each control plane of a cluster.",
    )
    parser.add_argument("--messages", type=int, default=10_000, help="per node (default 10000)")
    parser.add_argument("--nodes", type=int, default=3, help="default 3")
    parser.add_argument("--seed", type=int, default=1, help="default 1")
    given = parser.parse_args(arguments)
    started = time.perf_counter()
    try:
        outcome = play(given.seed, nodes=given.nodes, messages=given.messages)
    except BaseException:
        sys.stderr.write(f"seed {given.seed}, {given.nodes} nodes, {given.messages} messages\n")
        raise
    for title, counts in (("sent", outcome.sent), ("refused", outcome.refused)):
        sys.stdout.write(f"{title}:\n")
        for name, count in counts.most_common():
            sys.stdout.write(f"  {count:8} {name}\n")
    took = time.perf_counter() - started
    total = outcome.sent.total()
    sys.stdout.write(f"{total} messages, all nodes serve and agree, {took:.0f} s\n")
    return 0


if __name__ == "__main__":
    sys.exit(main())
