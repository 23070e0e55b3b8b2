"""Sends the operator's requests of a profile, from `begin` until `end`."""

from collections.abc import Callable
from functools import partial

from cluster import requests as r
from cluster.metadata.commands import BumpEpoch, MoveSlots, SetMemberState, SetSetting, SetWeight
from cluster.metadata.values import ClusterMap, MemberState
from cluster.options import ControlOptions
from cluster.slots import SLOT_COUNT, SlotSet
from tests.sim.cluster_faults import Faults, Recurring
from tests.sim.cluster_world import SimulatedMachine, World

#: A cluster does not get smaller than this by decommissions.
_MEMBERS_MIN = 3
_MACHINES_MAX = 14


class Workloads:
    def __init__(
        self, world: World, faults: Faults, options: Callable[[], ControlOptions]
    ) -> None:
        self._world = world
        self._network = world.network
        self._random = world.random
        self._faults = faults
        self._options = options
        self._is_over = False
        self._works: dict[str, Callable[[], None]] = {
            "join": self._join,
            "drain": self._drain,
            "weight": self._weight,
            "slots": self._slots,
            "settings": self._settings,
            "decommission": self._decommission,
            "config": self._config,
        }

    def begin(self) -> None:
        for recurring in self._faults.recurring:
            if recurring.name in self._works:
                self._arm(recurring)

    def end(self) -> None:
        self._is_over = True

    def _arm(self, recurring: Recurring) -> None:
        self._network.after(
            self._random.uniform(*recurring.every_s), partial(self._work, recurring)
        )

    def _work(self, recurring: Recurring) -> None:
        if self._is_over:
            return
        self._works[recurring.name]()
        self._arm(recurring)

    def _member(self) -> tuple[SimulatedMachine, ClusterMap] | None:
        formed = [m for m in self._world.running() if m.map is not None]
        if not formed:
            return None
        machine = self._random.choice(formed)
        assert machine.map is not None
        return machine, machine.map

    def _join(self) -> None:
        if len(self._world.machines) >= _MACHINES_MAX:
            return
        found = self._member()
        machine = self._world.add(self._options())
        if found is not None:
            self._meet(machine, found[0])

    def _meet(self, machine: SimulatedMachine, other: SimulatedMachine) -> None:
        if machine.process is not None and machine.map is None:
            self._world.ask(machine, r.Meet((other.port.endpoint,)))
        if machine.map is None:
            self._network.after(5.0, partial(self._meet, machine, other))

    def _drain(self) -> None:
        self._ask_about_member(
            lambda node, state: SetMemberState(
                node, MemberState.DRAINING if state is MemberState.ACTIVE else MemberState.ACTIVE
            )
        )

    def _weight(self) -> None:
        weight = self._random.choice((0.5, 1.0, 2.0))
        self._ask_about_member(lambda node, state: SetWeight(node, weight))

    def _decommission(self) -> None:
        found = self._member()
        if found is not None and len(found[1].members) > _MEMBERS_MIN:
            self._ask_about_member(lambda node, state: SetMemberState(node, MemberState.LEAVING))

    def _ask_about_member(self, make: Callable[..., r.Request]) -> None:
        found = self._member()
        if found is not None:
            machine, cluster_map = found
            node = self._random.choice(sorted(cluster_map.members))
            self._world.ask(machine, make(node, cluster_map.members[node].state))

    def _slots(self) -> None:
        found = self._member()
        if found is None:
            return
        machine, cluster_map = found
        node = self._random.choice(sorted(cluster_map.members))
        first = self._random.randrange(SLOT_COUNT)
        last = min(SLOT_COUNT - 1, first + self._random.randrange(5))
        self._world.ask(machine, MoveSlots(SlotSet.span(first, last), node))

    def _settings(self) -> None:
        found = self._member()
        if found is not None:
            value = str(self._random.randrange(1000))
            self._world.ask(found[0], SetSetting("color", value))

    def _config(self) -> None:
        found = self._member()
        if found is not None:
            self._world.ask(found[0], BumpEpoch(found[0].state.own_id))
