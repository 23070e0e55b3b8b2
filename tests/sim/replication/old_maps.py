"""Histories in which the metadata log is recovered from an old map, or nodes from old copies.

Some nodes get no more maps, while the others split and move partitions. These others are then
lost, and so are their maps. Each slot must be served again, with the newest marker that a
remaining node has applied.
"""

from collections.abc import Callable
from random import Random

import attrs
from msgspec.structs import replace

from cluster.metadata.commands import AcceptOldCopy, SetHome
from cluster.metadata.later_changes import with_later_changes
from cluster.slots import ALL_SLOTS, SlotSet
from tests.sim.replication.checkers import Violation
from tests.sim.replication.datacenters import reports_of
from tests.sim.replication.disk import Disk
from tests.sim.replication.missed_splits import MARKER, MissedSplitWorld
from tests.sim.replication.server import Process
from tests.sim.replication.world import World


class OldMapWorld(MissedSplitWorld):
    """One history."""

    homes = ("ABCD", "ABCDE", "ABCDEHI")

    def run(self) -> None:
        random, faulty, maps = self.random, self.mixture, self.maps
        self._write_markers()
        self.kept, self.marked = {}, SlotSet()
        self._change_partitions(random.choice((0, 0, 1, 2)))
        left = self._choose_remaining()
        known = maps.newest.epoch
        self.run_until(lambda: all(self.disks[name].epoch >= known for name in left), 1)
        self.behind = tuple(left)
        if random.random() < 0.5:
            self._begin_faults(faulty)
        self._change_partitions(random.randint(1, 5))
        lost = [name for name in self.names if name not in left]
        self._keep_down(lost)
        self._calm_down()
        self.run_until(lambda: self.processes.keys() == set(left), 5)
        self.run_steps(100)
        del maps.all[max(self.disks[name].epoch for name in left) :]
        newest = dict(sorted(marker for name in left for marker in self._find_markers(name)))
        lost = self._forget_members(lost)
        recovered = with_later_changes(maps.newest, lost, reports_of(self.processes))
        recovered.check_invariants()
        maps.all.append(replace(recovered, epoch=recovered.epoch + 1))
        self.behind = ()
        self._accept_loss(lost)
        for name in left:  # the control plane restarts with the new map
            self.kill(name, "")
            self.disks[name].epoch = maps.newest.epoch
        self._restart_clients()
        self._check_end(newest)

    def _choose_remaining(self) -> list[str]:
        random, home = self.random, self.maps.nodes_in("dc1")
        left = random.sample(home, random.randint(1, max(3, len(home) - 2)))
        return left + self.maps.nodes_in("dc2")

    def _check_end(self, newest: dict[int, int]) -> None:
        """Runs the rest of the history, and checks the markers by slot."""
        World.run(self)
        for slot, value in newest.items():
            if (found := int(self.read(slot, MARKER) or 0)) < value:
                raise Violation(f"the marker of slot {slot} went back from {value} to {found}")

    def _change_partitions(self, count: int) -> None:
        random, maps = self.random, self.maps
        for _ in range(count):
            random.choice(self._list_changes())()
            self.run_until(
                lambda: not (maps.newest.has_moves or maps.newest.splitting()),
                random.choice((0.01, 0.05, 1, 1)),
            )
            self._request_markers(ALL_SLOTS, maps.newest.epoch)
            self.run_steps(random.choice((0, 10, 30)))

    def _list_changes(self) -> list[Callable[[], None]]:
        return [self.split, self.move]

    def _forget_members(self, lost: list[str]) -> list[str]:
        """Some lost nodes have joined after the remaining map. Returns the others."""
        current, random = self.maps.newest, Random(f"unknown {self.now}")
        placed = {node for partition in current.partitions.values() for node in partition.nodes()}
        placed.update(current.cancelled_moves)
        unknown = [name for name in lost[1:] if name not in placed and random.random() < 0.5]
        members = {name: it for name, it in current.members.items() if name not in unknown}
        self.maps.all[-1] = replace(current, members=members)
        self.names = "".join(name for name in self.names if name not in unknown)
        self.checkers.ignored = "".join(unknown)
        return [name for name in lost if name not in unknown]

    def _calm_down(self) -> None:
        self.is_healing, self.stalled, self.paused = True, {}, {}
        self.mixture = attrs.evolve(self.mixture, requests=0.0)
        for disk in self.disks.values():
            disk.is_full, disk.error_chance, disk.kill_chance = False, 0.0, 0.0

    def _restore(self, backups: dict[str, Disk]) -> None:
        """Replaces the disks of stopped nodes, and accepts all of them."""
        for name, disk in backups.items():
            self._replace_disk(name, disk)
            assert self.maps.apply(AcceptOldCopy(name))
        for disk in backups.values():
            disk.epoch = self.maps.newest.epoch  # a node serves only after the map has its start

    def _replace_disk(self, name: str, disk: Disk) -> None:
        self._forget_logs()
        self.checkers.has_old_copies = True
        disk.is_full, disk.error_chance, disk.kill_chance = False, 0.0, 0.0
        self.disks[name], self.stores[name] = disk, disk.open_store()

    def _find_voters_markers(self, slots: SlotSet) -> dict[int, int] | None:
        """Returns the newest marker of each slot on its voters; None if a slot has none."""
        current = self.maps.newest
        markers = [
            (slot, value)
            for partition in current.partitions.values()
            for name in current.voters_of(partition)
            for slot, value in self._find_markers(name)
            if slot in partition.slots & slots
        ]
        newest = dict(sorted(markers))
        return newest if SlotSet.of(newest) == slots else None

    def _find_markers(self, name: str) -> list[tuple[int, int]]:
        """Returns the slot and the value of each marker on a node."""
        store = self.stores[name]
        records = [item for log in store.logs.values() for item in store.scan(log.slots).items()]
        return [(int.from_bytes(key[:2]), int(it[9:])) for key, it in records if MARKER in key]

    def _check_markers(self, process: Process) -> None:
        """Only the end is checked."""


class LaggingWorld(OldMapWorld):
    """Some of the remaining nodes stop during the changes, most with a split in their log."""

    stopping: frozenset[str] = frozenset()
    """These nodes stop when they have logged a split and not yet applied it."""

    def _change_partitions(self, count: int) -> None:
        if not self.behind:
            super()._change_partitions(count)
            return
        random = self.random
        away = random.sample(self.behind, random.randint(1, len(self.behind)))
        self.stopping = frozenset(name for name in away if random.random() < 0.7)
        others = [name for name in away if name not in self.stopping]
        for _ in range(count):
            self._keep_down([name for name in others if random.random() < 0.4])
            super()._change_partitions(1)
        self.stopping = frozenset()
        self.absent -= set(away)
        self._is_trimmed = random.random() < 0.8
        for name in self.names if self._is_trimmed else ():
            self.trim(name, "")

    def step(self) -> None:
        super().step()
        for name in sorted(self.stopping & self.processes.keys()):
            if any(list(log.waiting_splits()) for log in self.stores[name].logs.values()):
                self._keep_down([name])


class SwitchoverWorld(OldMapWorld):
    """The home changes too, before or after the remaining map. Any nodes may remain."""

    homes = ("ABC", "ABCD")
    remote_nodes, remote_copies = "FGJK", 3

    def _choose_remaining(self) -> list[str]:
        random = self.random
        names = random.choice((self.names, self.names, *map(self.maps.nodes_in, ("dc1", "dc2"))))
        return random.sample(names, random.randint(1, min(len(names), len(self.names) - 2)))

    def _list_changes(self) -> list[Callable[[], None]]:
        return [self.split, self.move, self._switch_over, self._switch_over]

    def _switch_over(self) -> None:
        name = "dc2" if self.maps.newest.home_datacenter == "dc1" else "dc1"
        if self.maps.apply(SetHome(name)):
            self.log(f"{name} should be the home")
            self.counts["switchovers"] += 1


class OldCopyWorld(OldMapWorld):
    """Some nodes are restored from backups that were made between splits and moves."""

    def run(self) -> None:
        random, faulty = self.random, self.mixture
        self._write_markers()
        if random.random() < 0.3:
            self._begin_faults(faulty)
        backups = {}
        for name in random.sample(self.names, random.randint(1, len(self.names) - 1)):
            self._change_partitions(random.choice((0, 0, 1)))
            backups[name] = self.back_up(name)
        self._change_partitions(random.choice((0, 1, 2)))
        self._keep_down(list(backups))
        self._calm_down()
        self._restore(backups)
        newest = self._find_voters_markers(self.marked)
        if newest is None:
            self.counts["histories with a partition in no backup"] = 1
            return
        self.absent.clear()
        self._restart_clients()
        self._check_end(newest)


class RestoredFailoverWorld(OldMapWorld):
    """The home is lost. Nodes of the new home are then restored to a time before the failover."""

    homes = ("ABC", "ABCD")
    remote_nodes, remote_copies = "FGJK", 3

    def run(self) -> None:
        random, maps = self.random, self.maps
        self._write_markers()
        home, remote, backups = maps.nodes_in("dc1"), maps.nodes_in("dc2"), {}
        for name in random.sample(remote, random.randint(2, len(remote))):
            self._change_partitions(random.choice((0, 0, 1)))
            backups[name] = self.back_up(name)
        self._change_partitions(random.choice((0, 1)))
        self._keep_down(home)
        self._accept_loss(home)
        while maps.newest.orphans():
            self._run_without_clients()
        self._keep_down(random.sample(remote, random.choice((0, 0, 1))))
        self.run_until(lambda: False, random.choice((0.01, 0.1, 1)))
        self._request_markers(ALL_SLOTS, maps.newest.epoch + 1)
        self.run_steps(30)
        self._change_partitions(random.choice((0, 0, 1)))
        self._keep_down(list(backups))
        self._calm_down()
        self._restore(backups)
        newest = self._find_voters_markers(self.marked)
        if newest is None:
            self.counts["histories with a partition in no backup"] = 1
            return
        self.absent -= set(remote)
        self._restart_clients()
        self._check_end(newest)
